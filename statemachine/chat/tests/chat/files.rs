//! Tests that files are uploaded and read in parts, and deleted with their message.

use replicator_proto::chat::v1::{
    ChatErrorCode as Code, File, FileData, Post, ReadFile, Unsend, Upload, chat_query, chat_request::Action,
    chat_response::Result as Answer,
};
use statemachine::SessionId;

use crate::world::{World, sent};

pub(crate) fn upload(offset: u64, data: Vec<u8>) -> Action {
    Action::Upload(Upload { offset, data })
}

pub(crate) fn with_file(conversation: u64, name: &str) -> Action {
    let file = Some(File { name: name.to_owned(), media_type: "image/png".to_owned(), ..File::default() });
    Action::Post(Post { conversation, file, ..Post::default() })
}

pub(crate) fn read_file(world: &mut World, session: SessionId, message_id: u64, offset: u64) -> Result<FileData, Code> {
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
