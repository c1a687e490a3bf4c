//! Tests swaps between the two modules, and that snapshots of every stored schema are restored.

use std::collections::BTreeSet;

use chat_module::Chat;
use chat_v1_module::Chat as ChatV1;
use replicator_proto::chat::v1::{
    ChangeCursor, ChatErrorCode as Code, ListChanges, Message, RemoveMember, chat_query, chat_request::Action,
    chat_response::Result as Answer,
};
use serde_json::Value;
use statemachine::{
    SessionId, Shown, StateMachine,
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
            "app=chat version=1.4.0 schema=5 accepts_from=1,2,3,4,5 ticks=1 timers=1 users=1",
            "app=chat version=5.0.0 schema=5 accepts_from=1,2,3,4,5 ticks=1 timers=1 users=1"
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
    let second = world.send(ada, "bob", "from version 5");
    world.ask(bob, react(first, "\u{1f44d}"));
    world.ask(ada, edit("bob", second, "from version 5, edited"));
    world.ask(ada, post(group, "to the group", 0));
    let (mailbox, written) = (world.mailbox(bob), world.harness.snapshot());
    assert_eq!(texts(&mailbox), ["from version 1", "from version 5, edited"]);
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
const STORED_SESSION: SessionId = SessionId([0x5e; 16]);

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
    assert!(schema_1()[..3].iter().all(|record| written.contains(record)), "{written:?}");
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

/// The records of a snapshot of schema 4. ada has added bob to group 3, and has sent him a message that he has deleted.
/// bob's seat in the group has `answered_id` 4 and `read_id` 3.
fn schema_4() -> Vec<Vec<u8>> {
    let key = |name| crate::world::key(name).verifying_key().to_bytes();
    let [none, one, two, three, four, five, six, seven, eight] = [0u64, 1, 2, 3, 4, 5, 6, 7, 8].map(u64::to_le_bytes);
    let records: [&[&[u8]]; 23] = [
        &[&[0], &four, &eight],
        &[&[1], &one, &key("ada"), b"ada"],
        &[&[1], &two, &key("bob"), b"bob"],
        &[&[37], b"\x09operators", b"eve,bob"],
        &[&[18], &three, &[9; 16], b"us"],
        &[&[19], &one, &two, &none, &none, b"bob"],
        &[&[19], &one, &three, &five, &five],
        &[&[19], &two, &three, &four, &three],
        &[&[36], &three, &two],
        &[&[20], &three, &one, &[0], &none, &one, b"\x03ada", b"before bob"],
        &[&[20], &three, &three, &[0], &none, &one, b"\x03ada", b"added bob"],
        &[&[33], &three, b"\x08\x02\x12\x03bob"],
        &[&[20], &three, &four, &[0], &none, &one, b"\x03ada", b"question"],
        &[&[20], &three, &five, &[0], &none, &one, b"\x03ada", b"@bob look"],
        &[&[17], &three, &five, &one],
        &[&[21], &five, &four],
        &[&[22], &five, &two, b"\x03bob", b"ok"],
        &[&[23], &five, &one, b"\x05a.png", b"image/png"],
        &[&[32], &five, &two],
        &[&[20], &three, &six, &[0], &none, &two, b"\x03bob", b"@everyone yes"],
        &[&[32], &six, &none],
        &[&[20], &two, &seven, &[1], &none, &one, b"\x03ada", b"deleted by bob"],
        &[&[24], &five, b"!"],
    ];
    records.map(<[_]>::concat).into()
}

#[test]
fn stored_chat_of_schema_4_keeps_all_parts_of_its_messages_and_its_unread_counts() {
    let mut world = World { harness: Harness::<Chat>::restored(b"", 4, &snapshot(schema_4())).unwrap() }.swap::<Chat>();
    let [ada, bob] = ["ada", "bob"].map(|name| world.another_session(name));
    let mut counts =
        |session| world.conversations(session).iter().map(|it| (it.id, it.unread, it.mentions)).collect::<Vec<_>>();
    assert_eq!((counts(ada), counts(bob)), (vec![(2, 0, 0), (3, 1, 1)], vec![(3, 1, 1)]));
    let history = world.history(bob, 3);
    assert_eq!(texts(&history), ["before bob", "added bob", "question", "@bob look", "@everyone yes"]);
    let Message { edited_us, reply_to, reactions, file, mentions, .. } = history[3].clone();
    assert_eq!((edited_us, reply_to.unwrap().text, file.unwrap().name), (1, "question".into(), "a.png".into()));
    assert_eq!((&reactions[0].reaction[..], &mentions[0][..]), ("ok", "bob"));
    assert_eq!(crate::files::read_file(&mut world, bob, 5, 0).unwrap().data, b"!");
    let from_start = ListChanges { after: Some(ChangeCursor::default()), ..ListChanges::default() };
    let Answer::Changes(feed) = world.query(bob, chat_query::Action::ListChanges(from_start)) else { panic!() };
    let ids: Vec<u64> = feed.changes.iter().map(|change| change.message_id).collect();
    assert_eq!(ids, [3, 4, 5, 6], "bob's feed begins where he joined, and has the messages that are read");
    assert!(
        world.set(&[]).unwrap().iter().any(|setting| (&setting.key[..], &setting.value[..]) == ("operators", "bob"))
    );
}

#[test]
fn migration_from_schema_4_shows_the_same_rows_of_messages() {
    let rows = |records: Vec<Vec<u8>>| {
        let shown = records.iter().map(|record| Chat::show(Shown::Record(record)).unwrap());
        let rows = shown.flat_map(|shown| match serde_json::from_str(&shown).unwrap() {
            Value::Array(rows) => rows,
            row => vec![row],
        });
        // A migration changes these rows.
        let rows = rows.filter(|row| ["members", "settings", "cleaning"].iter().all(|name| row[name].is_null()));
        rows.map(|row| row.to_string()).collect::<BTreeSet<_>>()
    };
    let mut migrated = Harness::<Chat>::restored(b"", 4, &snapshot(schema_4())).unwrap();
    assert_eq!(rows(records(&migrated.snapshot())), rows(schema_4()));
}

/// Schema 3 has no admins, and no kinds of record above 31.
#[test]
fn first_writer_becomes_admin_of_a_group_of_version_3() {
    let (id, mut written) = (3, schema_4());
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
    for (schema, kind) in
        [(1, 16), (1, 17), (2, 18), (3, 16), (3, 32), (4, 4), (4, 16), (4, 28), (4, 43), (5, 3), (5, 33), (5, 200)]
    {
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
