//! Tests that files are uploaded and read in parts, and deleted with their message.

use replicator_proto::chat::v1::{
    ChatErrorCode as Code, File, FileData, GetAccount, ListExpiringFiles, Post, ReadFile, Unsend, Upload, chat_query,
    chat_request::Action, chat_response::Result as Answer,
};
use statemachine::SessionId;

use crate::world::{World, messages, sent};

fn upload(offset: u64, data: Vec<u8>) -> Action {
    Action::Upload(Upload { offset, data })
}

fn with_file(conversation: u64, name: &str) -> Action {
    let file = Some(File { name: name.to_owned(), media_type: "image/png".to_owned(), ..File::default() });
    Action::Post(Post { conversation, file, ..Post::default() })
}

fn read_file(world: &mut World, session: SessionId, message_id: u64, offset: u64) -> Result<FileData, Code> {
    match world.query(session, chat_query::Action::ReadFile(ReadFile { message_id, offset })) {
        Answer::FileData(data) => Ok(data),
        Answer::Error(error) => Err(error.code()),
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn file_is_sent_and_read_in_parts() {
    let (mut world, [ada, bob, eve]) = World::of(["ada", "bob", "eve"]);
    world.send(ada, "bob", "look");
    let whole: Vec<u8> = (0..300_000u32).map(|i| i as u8).collect();
    let (first, rest) = whole.split_at(262_144);
    assert_eq!(world.refused(ada, with_file(2, "cat.png")), Code::Invalid, "nothing was uploaded");
    world.ask(ada, upload(0, first.to_vec()));
    assert_eq!(world.refused(ada, upload(5, rest.to_vec())), Code::Invalid);
    world.ask(ada, upload(262_144, rest.to_vec()));
    assert_eq!(world.refused(ada, with_file(2, "../cat.png")), Code::Invalid);
    let outcome = world.outcome(ada, with_file(2, "cat.png"));
    let (id, _) = sent(&outcome);
    assert_eq!(world.refused(ada, with_file(2, "cat.png")), Code::Invalid, "a file is sent once");
    assert_eq!(world.history(bob, 1)[1].file.as_ref().unwrap().bytes, 300_000);

    let one = read_file(&mut world, bob, id, 0).unwrap();
    let other = read_file(&mut world, bob, id, one.data.len() as u64).unwrap();
    assert_eq!([one.data, other.data].concat(), whole);
    assert_eq!(read_file(&mut world, bob, id, u64::MAX).unwrap().data, b"");
    assert_eq!(read_file(&mut world, eve, id, 0), Err(Code::NoSuchMessage));
    assert_eq!(read_file(&mut world, ada, 1, 0), Err(Code::NoSuchFile));
    world.ask(ada, Action::Unsend(Unsend { message_id: id }));
    assert_eq!(read_file(&mut world, bob, id, 0), Err(Code::NoSuchMessage));
}

#[test]
fn too_large_files_are_refused() {
    let (mut world, [ada]) = World::of(["ada"]);
    assert_eq!(world.refused(ada, upload(0, vec![0; 262_145])), Code::Invalid);
    assert_eq!(world.refused(ada, upload(0, vec![])), Code::Invalid);
    for part in 0..16 {
        world.ask(ada, upload(part * 262_144, vec![0; 262_144]));
    }
    assert_eq!(world.answer(ada, upload(16 * 262_144, vec![0])), world.answer(ada, upload(16 * 262_144, vec![1])));
}

#[test]
fn oldest_files_are_marked_before_they_are_deleted() {
    let mut world = World::with_config("max_file_bytes=65536");
    let ada = world.newcomer("ada");
    world.send(ada, "ada", "pictures");
    let logs = (0..8).flat_map(|_| {
        let uploaded = world.outcome(ada, upload(0, vec![0; 7_000]));
        world.ask(ada, with_file(1, "cat.png"));
        uploaded.logs
    });
    assert_eq!(logs.count(), 1, "the nodes' logs tell once that the room gets short");
    let expiring = |world: &mut World| {
        let files = world.history(ada, 1).into_iter().filter_map(|message| message.file);
        files.map(|file| file.is_expiring).collect::<Vec<_>>()
    };
    let mut expected = [false; 8];
    expected[0] = true;
    assert_eq!(expiring(&mut world), expected);
    world.harness = world.harness.swap(b"max_file_bytes=65536").unwrap();
    assert_eq!(expiring(&mut world), expected);
    let listed = |world: &mut World, after_id| {
        let list = chat_query::Action::ListExpiringFiles(ListExpiringFiles { after_id });
        let page = messages(world.query(ada, list));
        page.messages.iter().map(|message| message.id).collect::<Vec<_>>()
    };
    let first = world.history(ada, 1)[1].id;
    assert_eq!((listed(&mut world, 0), listed(&mut world, first)), (vec![first], vec![]));
    let last = world.history(ada, 1)[8].id;
    world.ask(ada, Action::Unsend(Unsend { message_id: last }));
    assert_eq!(expiring(&mut world), [false; 7]);
}

#[test]
fn files_use_the_room_that_messages_leave() {
    let mut world = World::with_config("max_stored_bytes=65536");
    let ada = world.newcomer("ada");
    let room = |world: &mut World| match world.query(ada, chat_query::Action::GetAccount(GetAccount {})) {
        Answer::AccountDetails(details) => (details.file_bytes, details.file_bytes_max - (128 << 20)),
        answer => panic!("{answer:?}"),
    };
    assert_eq!(room(&mut world), (0, 65_536));
    world.send(ada, "ada", &"x".repeat(10_000));
    world.ask(ada, upload(0, vec![0; 1_000]));
    assert_eq!(room(&mut world), (2_024, 65_536 - 10_128));
}

#[test]
fn oldest_files_make_room() {
    let mut world = World::with_config("max_file_bytes=65536");
    let ada = world.newcomer("ada");
    world.send(ada, "ada", "pictures");
    let ids = [1, 2, 3].map(|_| {
        world.ask(ada, upload(0, vec![0; 30_000]));
        sent(&world.outcome(ada, with_file(1, "cat.png"))).0
    });
    assert_eq!(read_file(&mut world, ada, ids[0], 0), Err(Code::NoSuchFile));
    assert!(read_file(&mut world, ada, ids[1], 0).is_ok() && read_file(&mut world, ada, ids[2], 0).is_ok());
    assert_eq!(world.refused(ada, upload(0, vec![0; 65_536])), Code::LimitReached);
}
