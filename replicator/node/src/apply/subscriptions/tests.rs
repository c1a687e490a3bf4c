use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use replicator_machine::ModuleSource;
use replicator_types::ModuleHash;
use tokio::time::Instant;

use super::{
    queue::{BACKLOG_BYTES_MAX, BACKLOG_MAX},
    *,
};

const TOPIC: PushTarget = [7; 16];

struct NoModules;

impl ModuleSource for NoModules {
    fn module(&self, _: &ModuleHash) -> Option<Bytes> {
        None
    }
}

fn listen(hub: &mut SubscriptionHub) -> Subscription {
    hub.subscribe(HashSet::from([TOPIC]), None, &Machine::new(Arc::new(NoModules))).unwrap()
}

fn push(bytes: usize) -> Push {
    Push { to: TOPIC, payload: Bytes::from(vec![0; bytes]) }
}

fn listeners(hub: &SubscriptionHub) -> usize {
    hub.by_target.get(&TOPIC).map_or(0, Vec::len)
}

/// Takes all waiting events, and returns their number. None if the subscription has ended.
fn count(subscription: &mut Subscription) -> Option<usize> {
    subscription.take(usize::MAX).map(|events| events.len())
}

#[test]
fn end_of_a_session_ends_only_its_subscriptions_after_their_events() {
    let mut hub = SubscriptionHub::default();
    let mut other = listen(&mut hub);
    let mut own = hub.subscribe(HashSet::from([TOPIC, [8; 16]]), None, &Machine::new(Arc::new(NoModules))).unwrap();
    hub.publish(LogIndex(1), &[push(1)]);
    hub.end_sessions(&[SessionId([8; 16])]);
    hub.publish(LogIndex(2), &[push(1)]);
    assert_eq!([count(&mut own), count(&mut own)], [Some(1), None]);
    assert_eq!([count(&mut other), count(&mut other)], [Some(2), Some(0)]);
}

#[test]
fn slow_subscriber_is_disconnected_at_the_backlog_limit() {
    let mut hub = SubscriptionHub::default();
    let mut slow = listen(&mut hub);
    hub.publish(LogIndex(1), &[push(BACKLOG_BYTES_MAX + 1)]);
    hub.publish_ephemeral(&[push(1)]);
    assert_eq!((count(&mut slow), listeners(&hub)), (Some(1), 1), "one alone may have more, and is waited for");
    let quarters = vec![push(BACKLOG_BYTES_MAX / 4); 4];
    hub.publish(LogIndex(2), &quarters);
    assert_eq!(listeners(&hub), 1);
    hub.publish(LogIndex(3), &[push(1), push(0)]);
    assert_eq!((listeners(&hub), count(&mut slow), count(&mut slow)), (0, Some(4), None));
}

#[test]
fn queued_pushes_count_once_for_all_subscribers() {
    let mut hub = SubscriptionHub::new(&ClientMemory::new(2 << 20));
    let mut slow = [listen(&mut hub), listen(&mut hub)];
    hub.publish(LogIndex(1), &[push(600_000)]);
    assert_eq!(listeners(&hub), 2);
    hub.publish(LogIndex(2), &[push(600_000), push(1)]);
    assert_eq!((count(&mut slow[0]), listeners(&hub)), (Some(1), 0), "no gap");
    drop(slow);
    let mut next = listen(&mut hub);
    hub.publish(LogIndex(3), &[push(600_000)]);
    assert_eq!(count(&mut next), Some(1));
}

#[test]
fn closed_subscribers_are_removed_when_new_ones_arrive() {
    let mut hub = SubscriptionHub::default();
    let stay = [listen(&mut hub), listen(&mut hub)];
    (0..100).for_each(|_| drop(listen(&mut hub)));
    assert!(hub.subscribers.len() <= 2 * stay.len(), "{} subscribers", hub.subscribers.len());
    assert_eq!(hub.by_target[&TOPIC].len(), hub.subscribers.len());
}

#[test]
fn events_are_taken_in_order_and_in_limited_batches() {
    let mut hub = SubscriptionHub::default();
    let mut subscription = listen(&mut hub);
    hub.publish(LogIndex(1), &vec![push(10); 3]);
    hub.clear();
    let mut ordinals = || Some(subscription.take(15)?.iter().map(|event| event.cursor.unwrap().ordinal).collect());
    assert_eq!([ordinals(), ordinals(), ordinals()], [Some(vec![0, 1]), Some(vec![2]), None]);
    assert!(hub.changes.take().is_everything, "live queries are evaluated on the next machine");
}

#[test]
fn text_is_written_once_for_all_subscribers_if_it_fits_the_memory() {
    let mut hub = SubscriptionHub::new(&ClientMemory::new(2 << 20));
    let mut both = [listen(&mut hub), listen(&mut hub)];
    hub.publish(LogIndex(1), &[push(1)]);
    let [first, second] = both.each_mut().map(|subscription| subscription.take(1).unwrap().remove(0));
    assert_eq!(first.text(0, || "text".into()), "text");
    assert_eq!(second.text(0, || panic!("it is written again")), "text");
    assert_eq!(first.text(1, || "x".repeat(2 << 20)).len(), 2 << 20);
    assert_eq!(second.text(1, || "not kept".into()), "not kept");
}

#[tokio::test(start_paused = true)]
async fn listeners_of_a_large_topic_rest_between_batches() {
    let mut hub = SubscriptionHub::default();
    let mut subscription = listen(&mut hub);
    let mut wait_ms = async |hub: &mut SubscriptionHub, events| {
        let began = Instant::now();
        hub.publish(LogIndex(1), &vec![push(1); events]);
        subscription.ready().await;
        assert_eq!(count(&mut subscription), Some(events));
        assert!(subscription.ready().now_or_never().is_none());
        began.elapsed().as_millis()
    };
    assert_eq!([wait_ms(&mut hub, 1).await, wait_ms(&mut hub, 1).await], [0, 0], "a small topic");
    let _others: Vec<_> = (0..999).map(|_| listen(&mut hub)).collect();
    assert_eq!([wait_ms(&mut hub, 1).await, wait_ms(&mut hub, 2).await], [0, 40]);
    assert_eq!(wait_ms(&mut hub, BACKLOG_MAX / 2).await, 0, "the queue must not overflow");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(wait_ms(&mut hub, 1).await, 0, "an event after a pause");
}
