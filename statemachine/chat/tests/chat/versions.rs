//! Tests swaps between the two modules, and that snapshots of every stored schema are restored.

use chat_module::Chat;
use chat_v1_module::Chat as ChatV1;
use replicator_proto::chat::v1::{ChatErrorCode as Code, RemoveMember, chat_request::Action};
use statemachine::{
    SessionId,
    testing::{Harness, records, snapshot},
};

use crate::world::{World, edit, login, post, react, texts};

#[test]
fn each_version_reports_its_number() {
    let told = |description: statemachine::Description| String::from_utf8(description.as_bytes().to_vec()).unwrap();
    let described = [told(statemachine::describe::<ChatV1>()), told(statemachine::describe::<Chat>())];
    assert_eq!(
        described,
        [
            "app=chat version=1.3.0 schema=4 accepts_from=1,2,3,4 ticks=1 timers=1 users=1",
            "app=chat version=4.2.0 schema=4 accepts_from=1,2,3,4 ticks=1 timers=1 users=1"
        ]
        .map(|words| format!("{words} sdk={}", statemachine::SDK_VERSION))
    );
}

#[test]
fn version_1_refuses_reactions_and_edits() {
    let (mut world, [ada]) = World::<ChatV1>::running(["ada"]);
    let id = world.send(ada, "ada", "hi");
    assert_eq!(world.refused(ada, react(id, "ok")), Code::UnknownAction);
    assert_eq!(world.refused(ada, edit("ada", id, "ho")), Code::UnknownAction);
}

#[test]
fn rollback_to_version_1_and_another_upgrade_lose_nothing() {
    let (mut world, [ada, bob]) = World::<ChatV1>::running(["ada", "bob"]);
    let first = world.send(ada, "bob", "from version 1");
    world.read_next(bob, 1);
    let group = world.group(ada, &["bob"]).id;

    let mut world = world.swap::<Chat>();
    let second = world.send(ada, "bob", "from version 4");
    world.ask(bob, react(first, "\u{1f44d}"));
    world.ask(ada, edit("bob", second, "from version 4, edited"));
    world.ask(ada, post(group, "to the group", 0));
    let (mailbox, written) = (world.mailbox(bob), world.harness.snapshot());
    assert_eq!(texts(&mailbox), ["from version 1", "from version 4, edited"]);
    assert_eq!((mailbox[0].reaction.as_str(), mailbox[1].edited_us > 0), ("\u{1f44d}", true));

    let mut world = world.swap::<ChatV1>();
    assert_eq!((&world.mailbox(bob), &world.harness.snapshot()), (&mailbox, &written));
    world.ask(bob, post(group, "from version 1 again", 0));

    let mut world = world.swap::<Chat>();
    assert_eq!(world.mailbox(bob), mailbox);
    assert_eq!(texts(&world.history(ada, group))[1..], ["to the group", "from version 1 again"]);
    world.ask(bob, react(first, "ok"));
}

/// The session that is logged in as ada in [`schema_1`].
const STORED_SESSION: SessionId = SessionId([7; 16]);

/// The records of a snapshot of schema 1: ada is logged in, and has an unread message from herself.
fn schema_1() -> Vec<Vec<u8>> {
    let key = crate::world::key("ada").verifying_key().to_bytes();
    let [one, two] = [1u64, 2].map(u64::to_le_bytes);
    let records: [&[&[u8]]; 4] = [
        &[&[0], &two, &two],
        &[&[1], &one, &key, b"ada"],
        &[&[2], &STORED_SESSION.0, &one],
        &[&[3], &one, &one, &[1], &4_000i64.to_le_bytes(), &one, &[3], b"ada", b"hi"],
    ];
    records.map(<[_]>::concat).into()
}

#[test]
fn stored_chat_of_schema_1_keeps_its_login_and_its_unread_message() {
    let mut world = World { harness: Harness::<Chat>::restored(b"", 1, &snapshot(schema_1())).unwrap() };
    let written = records(&world.harness.snapshot());
    assert!(schema_1().iter().all(|record| written.contains(record)), "{written:?}");
    let ada = world.another_session("ada");
    let history = world.history(ada, 1);
    assert_eq!((texts(&history), history[0].time_us, history[0].unread), (vec!["hi"], 4_000, true));
    assert_eq!(world.send(ada, "ada", "next"), 2);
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
fn record_that_its_schema_lacks_is_refused() {
    for (schema, kind) in [(1, 16), (1, 17), (2, 18), (3, 16), (3, 32), (4, 4), (4, 16), (4, 28), (4, 200)] {
        let written = snapshot([schema_1()[0].clone(), vec![kind; 4]]);
        let expected = Some(format!("schema {schema} has no record of kind {kind}"));
        assert_eq!(Harness::<Chat>::restored(b"", schema, &written).err(), expected);
        assert_eq!(Harness::<ChatV1>::restored(b"", schema, &written).err(), expected);
    }
}

#[test]
fn damaged_additions_are_refused() {
    let mut written = schema_1();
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
