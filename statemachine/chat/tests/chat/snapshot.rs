//! Tests that snapshots restore the whole state, and that malformed ones are refused. `src/invariants.rs` tests random
//! states.

use chat_module::Chat;
use replicator_proto::chat::v1::{
    AddDevice, DeleteAccount, DeleteMessages, File, Mute, Post, ReadUpTo, Upload, chat_request::Action,
};
use statemachine::testing::{Harness, records};

use crate::world::{World, edit, post, react, recovery_code, texts};

/// The snapshot format that the module writes.
const SCHEMA: u32 = 5;

/// Creates a server whose snapshot has every kind of record.
pub(crate) fn full() -> World {
    let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
    world.send(ada, "bob", "read");
    world.send(eve, "bob", "from somebody who goes");
    world.read_next(bob, 1);
    world.send(bob, "ada", "unread");
    world.ask(bob, react(1, "\u{1f44d}"));
    world.ask(ada, react(3, "ok"));
    world.ask(bob, edit("ada", 3, "unread, and edited"));
    let group = world.group(bob, &["ada", "eve"]).id;
    world.ask(ada, post(group, "to @everyone", 0));
    world.ask(ada, Action::Mute(Mute { conversation: group, is_muted: true }));
    world.ask(ada, Action::Upload(Upload { offset: 0, data: vec![1, 2, 3] }));
    let (name, media_type) = ("a.png".to_owned(), "image/png".to_owned());
    let file = Some(File { name, media_type, ..File::default() });
    world.ask(ada, Action::Post(Post { conversation: group, reply_to: 6, file, ..Post::default() }));
    world.ask(ada, Action::Upload(Upload { offset: 0, data: vec![4] }));
    let public_key = crate::world::key("phone").verifying_key().to_bytes().to_vec();
    world.ask(bob, Action::AddDevice(AddDevice { public_key, name: "phone".to_owned() }));
    world.ask(bob, crate::notifications::subscription("https://push.example/1"));
    world.send(ada, "bob", "notified");
    world.ask(bob, Action::ReadUpTo(ReadUpTo { conversation: group, message_id: 6 }));
    world.ask(ada, recovery_code(ada, "ada", ""));
    world.ask(eve, Action::DeleteAccount(DeleteAccount {}));
    world
        .set(&[("operators", "ada"), ("web_push_contact", "mailto:ops@example.org")])
        .expect("these settings are right");
    world.newcomer("mal");
    world.operate(crate::admission::block("mal", true));
    world.operate(crate::admission::invitation(1, 60));
    let _ = world.harness.tick();
    world
}

fn restore(stream: &[u8]) -> Result<Harness<Chat>, String> {
    Harness::restored(b"", SCHEMA, &[stream.to_vec()])
}

#[test]
fn sessions_continue_after_a_restore() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    world.send(ada, "bob", "before");
    world.harness = world.harness.swap(b"").unwrap();
    world.send(ada, "bob", "after");
    assert_eq!(texts(&world.read_next(bob, 10).messages), ["before", "after"]);
}

#[test]
fn restored_server_writes_the_same_snapshot() {
    let stream = full().harness.snapshot().concat();
    assert_eq!(restore(&stream).unwrap().snapshot().concat(), stream);
}

#[test]
fn schema_5_is_unchanged() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    world.send(ada, "bob", "hi");
    world.ask(bob, react(1, "ok"));
    world.ask(ada, edit("bob", 1, "ho"));
    world.ask(bob, Action::DeleteMessages(DeleteMessages { message_ids: vec![1] }));
    world.group(ada, &[]);
    world.ask(ada, post(3, "all", 0));
    let key = |name| crate::world::key(name).verifying_key().to_bytes();
    let [none, one, two, three, four, five] = [0u64, 1, 2, 3, 4, 5].map(u64::to_le_bytes);
    let at = |after: i64| (statemachine::testing::START_TIME_US + after * 1_000).to_le_bytes();
    let written = records(&world.harness.snapshot());
    let [18, ..] = written[5][..] else { panic!("the group is the sixth record") };
    let secret = written[5][9..25].to_vec();
    let mut edited = vec![8];
    prost::encoding::encode_varint(i64::from_le_bytes(at(9)) as u64, &mut edited);
    let messages = [
        Vec::new(),
        [&[1, 2][..], &at(7), b"\x03ada", &[22], &edited, b"\x1a\x0b\x08\x02\x12\x03bob\x1a\x02ok", b"ho"].concat(),
        Vec::new(),
        [&[1, 3][..], &at(11), b"\x03ada", &[4, 0x32, 2, 8, 1], b"created the group"].concat(),
        [&[1, 3][..], &at(12), b"\x03ada", &[0], b"all"].concat(),
    ];
    let ends: [[u8; 4]; 32] =
        std::array::from_fn(|slot| (messages.iter().take(slot + 1).map(Vec::len).sum::<usize>() as u32).to_le_bytes());
    let expected: [&[&[u8]]; 18] = [
        &[&[0], &four, &five],
        &[&[1], &one, &key("ada"), b"ada"],
        &[&[1], &two, &key("bob"), b"bob"],
        &[&[2], &bob.0, &two],
        &[&[2], &ada.0, &one],
        &[&[18], &three, &secret, b"us"],
        &[&[19], &one, &two, &none, &none, b"bob"],
        &[&[19], &one, &three, &two, &four],
        &[&[36], &three, &one],
        &[&[43], &none, ends.as_flattened(), &messages[1], &messages[3], &messages[4]],
        &[&[45], &(3 * 128 + 24u64).to_le_bytes()],
        &[&[44], &three, &none, &[0], &three, &four],
        &[&[44], &three, &none, &[1], &three],
        &[&[44], &one, &two, &[0], &one],
        &[&[29], &bob.0, &two, &at(6), &none],
        &[&[29], &ada.0, &one, &at(3), &none],
        &[&[30], &none, &none, &[0], &two],
        &[&[46], &[0x5e; 4], &none],
    ];
    assert_eq!(written, expected.map(<[_]>::concat));
}

#[test]
fn unknown_schema_is_refused() {
    let chunks = full().harness.snapshot();
    for schema in [0, 6] {
        let error = Harness::<Chat>::restored(b"", schema, &chunks).err().unwrap();
        assert!(error.contains(&format!("this one is of {schema}")), "{error}");
    }
}

#[test]
fn truncated_snapshot_is_refused() {
    let stream = full().harness.snapshot().concat();
    for len in 0..stream.len() {
        assert!(restore(&stream[..len]).is_err(), "{len} of {} bytes were taken", stream.len());
    }
}

#[test]
fn operator_without_an_account_is_refused() {
    let mut stream = full().harness.snapshot().concat();
    let setting = stream.windows(12).position(|bytes| bytes == b"operatorsada").unwrap();
    stream[setting + 11] = b'm';
    assert!(restore(&stream).err().unwrap().contains("the operator \"adm\" has no account"));
}

#[test]
#[ignore = "takes long: make test-all"]
fn flipped_bit_never_panics() {
    let stream = full().harness.snapshot().concat();
    for bit in 0..8 * stream.len() {
        let mut damaged = stream.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        if let Ok(mut restored) = restore(&damaged) {
            assert_eq!(restored.snapshot().concat().len(), stream.len(), "bit {bit}");
        }
    }
}
