//! Tests what upgrades from earlier versions to version 4 keep, and what a rollback loses.

use chat_module::Chat;
use chat_v1_module::Chat as ChatV1;
use replicator_proto::chat::v1::{ChatErrorCode as Code, RemoveMember, chat_request::Action};
use statemachine::testing::{Harness, records, snapshot};

use crate::world::{World, edit, login, post, react, texts};

#[test]
fn each_version_reports_its_number() {
    let told = |description: statemachine::Description| String::from_utf8(description.as_bytes().to_vec()).unwrap();
    let described = [told(statemachine::describe::<ChatV1>()), told(statemachine::describe::<Chat>())];
    assert_eq!(
        described,
        [
            "app=chat version=1.2.0 schema=1 accepts_from=1,2,3,4",
            "app=chat version=4.2.0 schema=4 accepts_from=1,2,3,4 ticks=1 timers=1 users=1"
        ]
        .map(|words| format!("{words} sdk={}", statemachine::SDK_VERSION))
    );
}

#[test]
fn version_1_refuses_later_requests() {
    let (mut world, [ada]) = World::<ChatV1>::running(["ada"]);
    let id = world.send(ada, "ada", "hi");
    assert_eq!(world.refused(ada, react(id, "ok")), Code::UnknownAction);
    assert_eq!(world.refused(ada, edit("ada", id, "ho")), Code::UnknownAction);
}

#[test]
fn conversation_continues_after_an_upgrade_and_a_rollback() {
    let (mut world, [ada, bob]) = World::<ChatV1>::running(["ada", "bob"]);
    let first = world.send(ada, "bob", "from version 1");
    world.read_next(bob, 1);

    let mut world = world.swap::<Chat>();
    let second = world.send(ada, "bob", "from version 4");
    world.ask(bob, react(first, "\u{1f44d}"));
    world.ask(ada, edit("bob", second, "from version 4, edited"));
    let edited = world.mailbox(bob);
    assert_eq!((edited[0].reaction.as_str(), edited[1].edited_us > 0), ("\u{1f44d}", true));

    let group = world.group(ada, &["bob"]).id;
    world.ask(ada, post(group, "to the group", 0));
    assert_eq!(texts(&world.history(ada, 2)), ["from version 1", "from version 4, edited"], "sent messages are there");

    // The rollback loses groups, reactions, and whether messages were edited, but keeps the texts.
    let mut world = world.swap::<ChatV1>();
    assert_eq!(world.send(ada, "bob", "from version 1 again"), 6);
    let mailbox = world.mailbox(bob);
    assert_eq!(texts(&mailbox), ["from version 1", "from version 4, edited", "from version 1 again"]);
    assert!(mailbox.iter().all(|message| message.reaction.is_empty() && message.edited_us == 0));
    assert!(mailbox.iter().all(|message| message.conversation == 0), "version 1 has no conversations");
    assert_eq!(mailbox.len(), 3);
    assert_eq!(mailbox.iter().map(|message| message.unread).collect::<Vec<_>>(), [false, true, true]);

    let mut world = world.swap::<Chat>();
    let mut upgraded = world.mailbox(bob);
    upgraded.iter_mut().for_each(|message| message.conversation = 0);
    assert_eq!(upgraded, mailbox, "they don't come back");
    world.ask(bob, react(first, "ok"));
}

#[test]
fn schema_1_is_unchanged() {
    let (mut world, [ada]) = World::<ChatV1>::running(["ada"]);
    world.send(ada, "ada", "hi");
    let key = crate::world::key("ada").verifying_key().to_bytes();
    let (one, two) = (1u64.to_le_bytes(), 2u64.to_le_bytes());
    let sent = (statemachine::testing::START_TIME_US + 4_000).to_le_bytes();
    let expected: [&[&[u8]]; 4] = [
        &[&[0], &two, &two],
        &[&[1], &one, &key, b"ada"],
        &[&[2], &ada.0, &one],
        &[&[3], &one, &one, &[1], &sent, &one, &[3], b"ada", b"hi"],
    ];
    let expected = expected.map(<[_]>::concat);
    let written = world.harness.snapshot();
    assert_eq!(records(&written), expected);
    // An upgrade to version 4 and a rollback leave the state unchanged.
    let mut back = world.swap::<Chat>().swap::<ChatV1>();
    assert_eq!(back.harness.snapshot(), written);
}

/// A snapshot of version 2, as it was released: ada has sent two messages to bob, who has read one of them and reacted
/// to it.
#[test]
fn stored_chats_of_version_2_become_conversations() {
    let key = |name| crate::world::key(name).verifying_key().to_bytes();
    let [one, two, three] = [1u64, 2, 3].map(u64::to_le_bytes);
    let records: [&[&[u8]]; 7] = [
        &[&[0], &three, &three],
        &[&[1], &one, &key("ada"), b"ada"],
        &[&[1], &two, &key("bob"), b"bob"],
        &[&[3], &two, &one, &[0], &[0; 8], &one, &[3], b"ada", b"first"],
        &[&[3], &two, &two, &[1], &[0; 8], &one, &[3], b"ada", b"second"],
        &[&[16], &two, &one, b"ok"],
        &[&[17], &two, &one, &one],
    ];
    let restored = Harness::<Chat>::restored(b"", 2, &snapshot(records.map(<[_]>::concat))).unwrap();
    let mut world = World { harness: restored };
    let [ada, bob] = ["ada", "bob"].map(|name| world.another_session(name));
    for (session, peer, unread) in [(ada, 2, 0), (bob, 1, 1)] {
        let conversations = world.conversations(session);
        let found: Vec<_> = conversations.iter().map(|found| (found.id, found.unread)).collect();
        assert_eq!(found, [(peer, unread)]);
        let history = world.history(session, peer);
        assert_eq!(texts(&history), ["first", "second"]);
        assert_eq!((history[0].reaction.as_str(), history[0].edited_us), ("ok", 1));
    }
    assert_eq!(texts(&world.read_next(bob, 10).messages), ["second"]);
    assert_eq!(world.send(bob, "ada", "third"), 3);
}

/// A snapshot of version 3, as it was released: bob has read a message on his phone, and another one on no device. Two
/// accounts have names that look alike.
#[test]
fn stored_chats_of_version_3_continue() {
    let key = |name| crate::world::key(name).verifying_key().to_bytes();
    let [none, one, two, three, four] = [0u64, 1, 2, 3, 4].map(u64::to_le_bytes);
    let records: [&[&[u8]]; 12] = [
        &[&[0], &four, &three],
        &[&[1], &one, &key("ada"), b"ada"],
        &[&[1], &two, &key("bob"), b"bob"],
        &[&[1], &three, &key("Bob"), b"Bob"],
        &[&[19], &one, &two, &two, &none, b"bob"],
        &[&[19], &two, &one, &none, &one, b"ada"],
        &[&[3], &two, &one, &[0], &[0; 8], &one, &[3], b"ada", b"read"],
        &[&[3], &two, &two, &[1], &[0; 8], &one, &[3], b"ada", b"unread"],
        &[&[27], &two, &one, &key("phone"), &[0; 16], &one, b"phone"],
        &[&[28], &two, &one, &one, &one],
        &[&[27], &two, &two, &key("laptop"), &[0; 16], &one, b"laptop"],
        &[&[30], &none, &none, &[0], &two],
    ];
    let restored = Harness::<Chat>::restored(b"", 3, &snapshot(records.map(<[_]>::concat))).unwrap();
    let mut world = World { harness: restored };
    let [bob, other] = ["bob", "Bob"].map(|name| world.another_session(name));
    let conversation = &world.conversations(bob)[0];
    assert_eq!((conversation.unread, conversation.read_up_to), (1, 1));
    world.send(other, "bob", "exact names are still told apart");
    assert_eq!(texts(&world.mailbox(bob)), ["read", "unread", "exact names are still told apart"]);
}

/// Version 3 had no admins. Its snapshot is made from one of version 4, without the records that only version 4 writes:
/// their kinds are above 31.
#[test]
fn first_writer_becomes_admin_of_a_group_of_version_3() {
    let (mut world, [ada, _bob]) = World::<Chat>::running(["ada", "bob"]);
    let id = world.group(ada, &["bob"]).id;
    let mut written = records(&world.harness.snapshot());
    written.retain(|record| record[0] <= 31);
    let mut world = World { harness: Harness::<Chat>::restored(b"", 3, &snapshot(written)).unwrap() };
    let [ada, bob] = ["ada", "bob"].map(|name| world.another_session(name));
    let remove = |account: &str| Action::RemoveMember(RemoveMember { conversation: id, account: account.to_owned() });
    assert_eq!(world.refused(bob, remove("ada")), Code::NotAdmin);
    world.ask(ada, remove("bob"));
}

#[test]
fn older_names_with_invisible_characters_are_kept() {
    let key = crate::world::key("a").verifying_key().to_bytes();
    let counters = [&[0][..], &2u64.to_le_bytes(), &1u64.to_le_bytes()].concat();
    let account = [&[1][..], &1u64.to_le_bytes(), &key, "a\u{200b}".as_bytes()].concat();
    let restored = Harness::<Chat>::restored(b"", 2, &snapshot([counters, account])).unwrap();
    let mut world = World { harness: restored };
    let session = world.connect();
    world.ask(session, login(session, "a\u{200b}", "a"));
    world.send(session, "a\u{200b}", "hi");
}

#[test]
fn version_1_ignores_additions_of_later_schemas() {
    let counters = [&[0][..], &1u64.to_le_bytes(), &1u64.to_le_bytes()].concat();
    let with = |kind: u8| snapshot([counters.clone(), vec![kind; 4]]);
    for kind in [16, 17, 200] {
        for schema in [2, 3, 4] {
            let mut restored = Harness::<ChatV1>::restored(b"", schema, &with(kind)).unwrap();
            assert_eq!(records(&restored.snapshot()), std::slice::from_ref(&counters));
        }
        let error = Harness::<ChatV1>::restored(b"", 1, &with(kind)).err().unwrap();
        assert_eq!(error, format!("schema 1 has no record of kind {kind}"));
        for schema in [1, 2] {
            let damaged = Harness::<Chat>::restored(b"", schema, &with(kind));
            assert!(damaged.is_err(), "version 2 knows all kinds of schema {schema}, and {kind} isn't like this");
        }
    }
    for kind in 4..16 {
        assert!(Harness::<ChatV1>::restored(b"", 2, &with(kind)).is_err(), "kind {kind} can't be skipped");
    }
}

#[test]
fn damaged_additions_are_refused() {
    let (mut world, [ada]) = World::<ChatV1>::running(["ada"]);
    world.send(ada, "ada", "hi");
    let mut written = records(&world.harness.snapshot());
    let addition =
        |kind: u8, message: u64, what: &[u8]| [&[kind][..], &1u64.to_le_bytes(), &message.to_le_bytes(), what].concat();
    let base = written.len();
    for (additions, why) in [
        (vec![addition(16, 2, b"ok")], "belongs to message 2"),
        (vec![addition(16, 1, b"")], "no reaction"),
        (vec![addition(16, 1, b"a b")], "white space"),
        (vec![addition(16, 1, b"ok"), addition(16, 1, b"no")], "not the only one"),
        (vec![addition(17, 1, &0i64.to_le_bytes())], "is no time"),
        (vec![addition(17, 1, &[1; 9])], "too long"),
        (vec![addition(17, 1, &[1; 7])], "truncated"),
    ] {
        written.truncate(base);
        written.extend(additions);
        let error = Harness::<Chat>::restored(b"", 2, &snapshot(&written)).err().unwrap();
        assert!(error.contains(why), "{error}");
    }
}
