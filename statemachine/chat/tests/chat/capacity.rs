//! Tests that nothing is deleted by default, that a full chat rejects new data, and that a retention deletes old data.
//! `tests/e2e/tests/chat_capacity.rs` fills the module's memory, which a native test can't.

use replicator_proto::chat::v1::{ChatErrorCode as Code, ListHistory, Unsend, chat_query, chat_request::Action};
use statemachine::SessionId;

use crate::{
    files::{read_file, upload, with_file},
    world::{World, messages, post, send, sent, texts},
};

const DAY_US: i64 = 24 * 3_600 * 1_000_000;

fn oldest_text(world: &mut World, session: SessionId, conversation: u64, before_id: u64) -> String {
    let list = ListHistory { conversation, before_id, ..ListHistory::default() };
    messages(world.query(session, chat_query::Action::ListHistory(list))).messages.remove(0).text
}

#[test]
fn many_new_messages_leave_an_old_one_on_both_sides() {
    let (mut world, [ann, bob]) = World::of(["ann", "bob"]);
    let first = world.send(ann, "bob", "the door code");
    world.read_next(bob, 1);
    for _ in 0..10_001 {
        world.send(ann, "bob", "alert");
    }
    world.harness.advance(10_000 * DAY_US);
    let _ = world.harness.tick();
    for (session, conversation) in [(ann, 2), (bob, 1)] {
        assert_eq!(oldest_text(&mut world, session, conversation, first + 1), "the door code");
    }
    assert_eq!(world.conversations(bob)[0].unread, 10_001);
}

#[test]
fn file_above_the_limit_is_rejected_until_another_is_taken_back() {
    let mut world = World::with_config("max_file_bytes=65536");
    let ada = world.newcomer("ada");
    world.send(ada, "ada", "pictures");
    let mut logs = Vec::new();
    let ids = [1, 2].map(|_| {
        logs.extend(world.outcome(ada, upload(0, vec![0; 30_000])).logs);
        sent(&world.outcome(ada, with_file(1, "cat.png"))).0
    });
    assert_eq!(logs, ["the chat is nearly full: 62048 of 65536 are used; raise `chat settings max_file_bytes=…`"]);
    assert_eq!(world.refused(ada, upload(0, vec![0; 30_000])), Code::LimitReached);
    assert!(ids.iter().all(|id| read_file(&mut world, ada, *id, 0).is_ok()));
    world.send(ada, "ada", "texts still fit");
    world.ask(ada, Action::Unsend(Unsend { message_id: ids[0] }));
    world.ask(ada, upload(0, vec![0; 30_000]));
    world.ask(ada, upload(0, vec![1; 30_000])); // This replaces the unfinished upload.
}

#[test]
fn retention_deletes_only_older_messages_and_their_files() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let group = world.group(ada, &["bob"]).id;
    world.ask(ada, upload(0, vec![0; 100]));
    world.ask(ada, with_file(group, "old.png"));
    world.send(ada, "bob", "old");
    world.harness.advance(2 * DAY_US);
    world.ask(ada, post(group, "new @bob", 0));
    world.set(&[("retention_days", "3")]).unwrap();
    world.harness.advance(DAY_US - 1_000_000);
    let _ = world.harness.tick();
    assert_eq!((world.history(bob, group).len(), world.mailbox(bob).len()), (3, 1));
    world.harness.advance(2_000_000);
    let _ = world.harness.tick();
    assert_eq!(texts(&world.history(bob, group)), ["new @bob"]);
    let left: Vec<_> = world.conversations(bob).iter().map(|it| (it.id, it.unread, it.mentions)).collect();
    assert_eq!(left, [(group, 1, 1)]);
    let settings = world.set(&[("retention_days", "")]).unwrap();
    assert!(settings.iter().any(|setting| setting.key == "max_file_bytes" && setting.used == Some(0)));
    world.harness.advance(9 * DAY_US);
    let _ = world.harness.tick();
    assert_eq!(world.history(bob, group).len(), 1);
}

#[test]
fn retention_passes_a_message_with_a_future_time() {
    let mut world = World::with_config("retention_days=1");
    let ada = world.newcomer("ada");
    world.harness.advance(99 * DAY_US);
    world.ask(ada, send("ada", "from a wrong clock"));
    world.harness.advance(-99 * DAY_US);
    world.ask(ada, send("ada", "old"));
    world.harness.advance(2 * DAY_US);
    let _ = world.harness.tick();
    assert_eq!(texts(&world.mailbox(ada)), ["from a wrong clock"]);
}
