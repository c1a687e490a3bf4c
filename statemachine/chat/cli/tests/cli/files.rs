//! Tests that files are sent with messages, and saved by their recipients.

use std::{fs, path::PathBuf};

use serde_json::{Value, json};

use crate::{
    User,
    server::{Fault, Server},
    until_reached,
};

/// Size of the test files. An upload of this size has three parts.
const SIZE: usize = 600_000;

/// Writes a file of `SIZE` bytes into the user's folder.
fn file(user: &User, name: &str, seed: u8) -> (PathBuf, Vec<u8>) {
    let (path, content) = (user.folder.path().join(name), (0..SIZE).map(|at| (at / 1_000) as u8 ^ seed).collect());
    fs::write(&path, &content).unwrap();
    (path, content)
}

#[test]
fn file_is_sent_and_saved_without_replacing_another_one() {
    let server = Server::start(2);
    let (alice, bob) = (User::new(&server, "alice"), User::new(&server, "bob"));
    alice.enter();
    bob.enter();
    let (path, content) = file(&alice, "my cat.png", 0);
    let path = path.to_str().unwrap();
    assert_eq!(alice.run(0, &["send", "bob", "--file", path, "What", "a cat!"]).0, "sent 1 to bob\n");
    assert_eq!(alice.run(0, &["send", "bob", "--file", path]).0, "sent 2 to bob\n");
    let (shown, _) = bob.run(0, &["messages"]);
    assert!(shown.contains("[file my cat.png, image/png, 585.9 KiB] What a cat!"), "{shown}");
    let read: Value = serde_json::from_str(&bob.run(0, &["-o", "json", "read"]).0).unwrap();
    let file = json!({ "name": "my cat.png", "media_type": "image/png", "bytes": SIZE });
    assert_eq!(read["messages"][1]["file"], file);

    let folder = bob.folder.path().join("received");
    fs::create_dir(&folder).unwrap();
    for name in ["my cat.png", "my cat-2.png"] {
        let output = bob.command(&["-o", "json", "save", "1"]).current_dir(&folder).output().unwrap();
        let saved: Value = serde_json::from_slice(&output.stdout).unwrap();
        let path = folder.join(name);
        assert_eq!(saved, json!({ "message_id": 1, "path": path }));
        assert!(fs::read(&path).unwrap() == content, "{name} has another content");
    }
    let other = folder.join("other");
    fs::write(&other, "mine").unwrap();
    let other_path = other.to_str().unwrap();
    let (_, error) = bob.run(1, &["save", "1", other_path]);
    assert!(error.contains("other exists already") && error.contains("--overwrite"), "{error}");
    assert_eq!(fs::read(&other).unwrap(), b"mine");
    let (said, _) = bob.run(0, &["save", "1", other_path, "--overwrite"]);
    assert_eq!(said, format!("saved the file of 1 as {other_path}\n"));
    assert!(fs::read(&other).unwrap() == content, "it wasn't replaced");
    let (_, error) = bob.run(1, &["save", "9"]);
    assert!(error.contains("no such message"), "{error}");
}

#[test]
fn file_that_cannot_be_sent_is_refused_before_anything_is_uploaded() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    let (path, _) = file(&alice, "large.bin", 0);
    fs::File::options().write(true).open(&path).unwrap().set_len(5 << 20).unwrap();
    server.faults(&vec![Fault::Broken; 1000]);
    let (_, error) = alice.run(1, &["send", "alice", "--file", path.to_str().unwrap()]);
    assert!(error.contains("has 5.0 MiB (5242880 bytes); a file may have 4.0 MiB"), "{error}");
    let (path, _) = file(&alice, "cat.png", 0);
    let (_, error) = alice.run(1, &["send", "nobody", "--file", path.to_str().unwrap()]);
    assert!(error.contains("no account or group called nobody"), "{error}");
    assert!(server.texts("alice").is_empty());
}

#[test]
fn file_arrives_once_while_servers_fail() {
    let server = Server::start(3);
    let alice = User::new(&server, "alice");
    alice.enter();
    let (path, content) = file(&alice, "cat.png", 0);
    let path = path.to_str().unwrap();
    server.faults(&[
        Fault::ExecutesThenBroken,
        Fault::Broken,
        Fault::ExecutesThenBroken,
        Fault::Nothing,
        Fault::Broken,
    ]);
    assert_eq!(alice.run(0, &["send", "alice", "--file", path, "hi"]).0, "sent 1 to alice\n");
    assert_eq!(server.texts("alice"), ["hi"]);
    assert!(server.file(1) == content, "its content has changed");
}

#[test]
fn interrupted_message_with_a_file_is_sent_once_when_repeated() {
    until_reached(interrupt_and_repeat_each_request);
}

fn interrupt_and_repeat_each_request() -> Option<()> {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    let (path, first) = file(&alice, "cat.png", 0);
    let send = ["send", "alice", "--file", path.to_str().unwrap(), "hi"];
    let mut sent = 0;
    // The command sends three parts of the file, and then the message.
    for answered in 0..4 {
        for fault in [Fault::Broken, Fault::ExecutesThenBroken] {
            alice.interrupt(&server, answered, &fault, &send)?;
            sent += 1;
            let (said, _) = alice.run(0, &send);
            assert_eq!(said, format!("sent {sent} to alice\n"), "{fault:?} after {answered} answers");
            assert!(server.file(sent) == first, "{fault:?} after {answered} answers: another content");
        }
    }
    // If the file has changed after the interruption, the repeated command sends a second message.
    alice.interrupt(&server, 3, &Fault::ExecutesThenBroken, &send)?;
    let (_, second) = file(&alice, "cat.png", 1);
    assert_eq!(alice.run(0, &send).0, format!("sent {} to alice\n", sent + 2));
    assert!(server.file(sent + 1) == first && server.file(sent + 2) == second, "the files were mixed up");
    Some(())
}

#[test]
fn export_has_each_message_of_several_pages_once() {
    let server = Server::start(1);
    ["alice", "bob"].into_iter().for_each(|name| server.enter(name));
    let groups = ["first", "second"].map(|name| (name, server.create_group("alice", name, &["bob"])));
    let alice = User::new(&server, "alice");
    alice.run(0, &["login", "alice"]);
    // Only the first group has the chat's message 1, which needs a query of its own.
    let numbers = |group: usize| (0..2_100).filter(move |number| (number % 100 == 1) == (group == 1));
    for number in 0..2_100 {
        server.post("bob", groups[usize::from(number % 100 == 1)].1, &number.to_string());
    }
    for (group, (name, _)) in groups.into_iter().enumerate() {
        let folder = alice.folder.path().join(name);
        alice.run(0, &["export", name, folder.to_str().unwrap()]);
        let export: Value = serde_json::from_slice(&fs::read(folder.join("messages.json")).unwrap()).unwrap();
        let texts = export["messages"].as_array().unwrap().iter().filter_map(|message| message["text"].as_str());
        let exported = Vec::from_iter(texts.filter_map(|text| text.parse::<u32>().ok()));
        assert_eq!(exported, Vec::from_iter(numbers(group)), "{name}");
    }
}
