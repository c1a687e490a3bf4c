//! Implements the gRPC method `Subscribe`: delivers a module's events after a cursor without gaps, and reports progress
//! while there are none.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::Stream;
use replicator_environment::contain_panics;
use replicator_machine::{Push, PushCursor, RequestRefusal};
use replicator_node::{Node, NodeError, PushTarget, ReadConsistency, Subscription, SubscriptionEvent};
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};
use replicator_types::{Lineage, LogIndex, SessionId};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tonic::Status;

use super::{
    errors,
    live::HEARTBEAT_INTERVAL,
    memory::{CallMemory, Outbox, WATCHED_ITEM_BYTES},
    session_if_any,
};

/// How often a subscriber gets a progress message, if there was progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be without a primary before it ends its subscriptions, so that clients subscribe at another
/// node. Longer than an election takes.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// How often to check that a subscriber's session still exists.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The most topics of one subscription.
pub const TOPICS_MAX: usize = 1_000;
/// How many copies of a topic's name a stream holds, to label its events and to check its permission.
const NAME_COPIES: usize = 3;

/// Returns the push target of a topic's events: the first 16 bytes of the SHA-256 of its name (docs/reference/guest-abi.md).
fn topic_target(name: &str) -> PushTarget {
    let hash = Sha256::digest(name.as_bytes());
    hash[..16].try_into().expect("a SHA-256 has 32 bytes")
}

/// Starts a subscription, after checking its session and cursor.
pub async fn subscribe(
    node: Arc<Node>,
    memory: CallMemory,
    request: pb::SubscribeRequest,
    deadline: Instant,
) -> Result<impl Stream<Item = Result<pb::SubscribeResponse, Status>> + Send, NodeError> {
    if request.topics.len() > TOPICS_MAX {
        return Err(NodeError::Malformed(format!(
            "{} topics; at most {TOPICS_MAX} in one subscription",
            request.topics.len()
        )));
    }
    memory.grow(request.topics.iter().map(|name| WATCHED_ITEM_BYTES + NAME_COPIES * name.len()).sum())?;
    let mut names: HashMap<PushTarget, String> =
        request.topics.into_iter().map(|name| (topic_target(&name), name)).collect();
    let client = session_if_any(&request.session_id)?;
    if client.is_none() && names.is_empty() {
        return Err(NodeError::Malformed("neither a session nor a topic: nothing could ever come".into()));
    }
    let after = request.after.filter(|after| after.lineage != 0 || after.log_index != 0);
    if let Some(client) = client {
        node.requests.check_session(client)?;
    }
    // Wait until this replica is up to date. The session may have been opened at another node a moment ago, a
    // subscription to new events must not begin at an outdated position, and without a primary or a working machine no
    // event would ever come.
    node.requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
    if let Some(client) = client {
        if !node.requests.has_session(client).await? {
            return Err(NodeError::Refused(RequestRefusal::SessionExpired));
        }
        names.insert(client.0, String::new());
    }
    let lineage = node.requests.lineage()?;
    let after = match after {
        None => None,
        Some(after) => {
            node.requests.check_lineage(Lineage(after.lineage))?;
            // A replica that is behind the cursor must wait, instead of starting from a position that it hasn't reached
            // (safety rule 23).
            node.requests.wait_for_consistency(ReadConsistency::Index(LogIndex(after.log_index)), deadline).await?;
            Some(push_cursor(after))
        }
    };
    let begun = node.requests.subscribe(names.keys().copied().collect(), after).await?;
    let (events, receiver) = Outbox::new(memory);
    let subscription = SubscriptionStream { node, session: client, names, lineage, events };
    tokio::spawn(contain_panics(subscription.run(begun)));
    Ok(receiver)
}

/// Returns the position of a client's cursor. The caller checks the cursor's lineage.
pub const fn push_cursor(cursor: pb::Cursor) -> PushCursor {
    PushCursor { index: LogIndex(cursor.log_index), ordinal: cursor.ordinal }
}

/// Completes when the node has had no primary or no running machine for [`CUT_OFF_AFTER`], so that its subscribers
/// should use another node.
pub(super) async fn cut_off(node: &Node) {
    let mut health = node.requests.health();
    loop {
        let _ = health.wait_for(|health| !health.confirmed).await;
        if tokio::time::timeout(CUT_OFF_AFTER, health.wait_for(|health| health.confirmed)).await.is_err() {
            return;
        }
    }
}

struct SubscriptionStream {
    node: Arc<Node>,
    session: Option<SessionId>,
    /// The topics' names, by the push targets of their events. The name is empty for events to the session itself.
    names: HashMap<PushTarget, String>,
    lineage: Lineage,
    events: Outbox<Result<pb::SubscribeResponse, Status>>,
}

impl SubscriptionStream {
    /// Delivers events until the subscriber disconnects, or this node can't serve it any more.
    async fn run(self, mut begun: Subscription) -> Option<()> {
        let mut seen = begun.from;
        self.send_item(Ok(Item::Progress(self.cursor(seen)))).await?;
        let mut applied = self.node.requests.applied();
        let cut_off = cut_off(&self.node);
        tokio::pin!(cut_off);
        // Events don't reset this timer. Ephemeral ones don't move the cursor, so they must not suppress progress
        // messages.
        let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
        progress.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut heartbeats = tokio::time::interval_at((Instant::now() + HEARTBEAT_INTERVAL).into(), HEARTBEAT_INTERVAL);
        let mut session_checks =
            tokio::time::interval_at((Instant::now() + SESSION_CHECK_INTERVAL).into(), SESSION_CHECK_INTERVAL);
        session_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut expired = false;
        loop {
            // The applied index must be read before the queue is emptied. Then every event up to this index has been
            // delivered.
            let reached = applied.borrow_and_update().index();
            loop {
                match begun.events.try_recv() {
                    Ok(event) => self.deliver(event, &mut seen).await?,
                    Err(mpsc::error::TryRecvError::Empty) => break,
                    Err(mpsc::error::TryRecvError::Disconnected) => {
                        // The node has ended the subscription, because the subscriber was too slow or the retained
                        // events didn't all fit into the queue. They are still retained, so a new subscription gets the
                        // rest.
                        seen = seen.max(begun.scanned);
                        match self.node.requests.subscribe(self.names.keys().copied().collect(), Some(seen)).await {
                            Ok(again) => begun = again,
                            Err(error) => return self.send_item(Err(error)).await,
                        }
                    }
                }
            }
            if expired {
                // All events that were pushed to the session before it expired have been delivered.
                return self.send_item(Err(RequestRefusal::SessionExpired.into())).await;
            }
            let caught_up = PushCursor::end_of(reached.unwrap_or_default());
            tokio::select! {
                () = self.events.closed() => return None,
                () = &mut cut_off => {
                    let why = "this node has lost its primary, and may miss events; go on at another node";
                    return self.send_item(Err(NodeError::NotReady(why.to_owned()))).await;
                }
                event = begun.events.recv() => if let Some(event) = event {
                    self.deliver(event, &mut seen).await?;
                },
                _ = progress.tick(), if caught_up > seen => {
                    seen = caught_up;
                    heartbeats.reset();
                    self.send_item(Ok(Item::Progress(self.cursor(seen)))).await?;
                }
                // Without progress, the last position is repeated.
                _ = heartbeats.tick(), if caught_up <= seen => {
                    self.send_item(Ok(Item::Progress(self.cursor(seen)))).await?;
                }
                _ = applied.changed(), if caught_up <= seen => {}
                _ = session_checks.tick() => if let Some(session) = self.session {
                    expired = matches!(self.node.requests.has_session(session).await, Ok(false));
                },
            }
        }
    }

    fn cursor(&self, at: PushCursor) -> pb::Cursor {
        pb::Cursor { lineage: self.lineage.0, log_index: at.index.0, ordinal: at.ordinal }
    }

    async fn deliver(&self, event: SubscriptionEvent, seen: &mut PushCursor) -> Option<()> {
        let topic = |push: &Push| self.names.get(&push.to).cloned().unwrap_or_default();
        let item = match event {
            SubscriptionEvent::Retained(retained) => {
                *seen = retained.cursor;
                let cursor = Some(self.cursor(retained.cursor));
                Item::Push(pb::Push { cursor, topic: topic(&retained.push), payload: retained.push.payload })
            }
            SubscriptionEvent::Ephemeral(push) => {
                Item::Ephemeral(pb::EphemeralPush { topic: topic(&push), payload: push.payload })
            }
        };
        self.send_item(Ok(item)).await
    }

    /// Sends an item. Returns None if the subscriber has disconnected.
    async fn send_item(&self, item: Result<Item, NodeError>) -> Option<()> {
        let bytes = item.as_ref().map_or(0, Item::encoded_len);
        let told = item.map(|item| pb::SubscribeResponse { item: Some(item) });
        let told = told.map_err(|error| errors::error_with_details(&self.node, error).into());
        self.events.send(told, bytes, Subscription::BACKLOG_BYTES_MAX).await
    }
}
