//! Tests the lines of `chat listen`, and how commands mark messages as read.

use replicator_proto::chat::v1::{self as chat, chat_request::Action, chat_response::Result as Reply};
use serde_json::{Value, json};

use crate::{User, server::Server};

fn start() -> (Server, User) {
    let server = Server::start(1);
    ["alice", "bob"].into_iter().for_each(|name| server.enter(name));
    let alice = User::new(&server, "alice");
    alice.run(0, &["login", "alice"]);
    (server, alice)
}

fn listen(user: &User, count: &str) -> Vec<Value> {
    let (lines, _) = user.run(0, &["-o", "json", "listen", "--count", count, "--timeout", "60"]);
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn json_lines_name_the_change_and_its_conversation() {
    let (server, alice) = start();
    let team = server.create_group("alice", "team", &["bob"]);
    let [kept, deleted] = ["kept", "deleted"].map(|text| {
        let post = chat::Post { conversation: team, text: text.to_owned(), ..Default::default() };
        let Reply::Sent(sent) = server.request("bob", Action::Post(post)) else { panic!("{text} wasn't sent") };
        sent.message_id
    });
    let mut lines = listen(&alice, "2");
    server.request("bob", Action::Edit(chat::Edit { message_id: kept, text: "edited".to_owned(), to: String::new() }));
    server.request("bob", Action::Unsend(chat::Unsend { message_id: deleted }));
    alice.run(0, &["send", "team", "own"]);
    server.request("bob", Action::React(chat::React { message_id: deleted + 1, reaction: "ok".to_owned() }));
    server.deliver("bob", "alice", "private");
    // A new login keeps the position of `listen`.
    alice.run(0, &["login", "alice"]);
    lines.extend(listen(&alice, "1"));

    let private = lines.pop().unwrap();
    assert_eq!((&private["change"], private.get("event"), private.get("group")), (&json!("new"), None, None));
    assert_eq!(
        (&private["conversation"]["name"], &private["conversation"]["is_group"]),
        (&json!("bob"), &json!(false))
    );
    let kinds: Vec<_> = lines.iter().map(|line| (line["change"].as_str().unwrap(), line["event"].as_str())).collect();
    let changes = [("edited", Some("edited")), ("deleted", Some("unsent")), ("reaction", Some("reaction"))];
    assert_eq!(kinds, [&[("new", None); 2][..], &changes].concat());
    for line in lines {
        assert_eq!(line["conversation"], json!({ "id": team, "name": "team", "is_group": true }), "{line}");
        assert_eq!(line["group"], json!({ "id": team, "name": "team" }), "{line}");
    }
}

#[test]
fn one_request_marks_the_messages_of_many_conversations() {
    let (server, alice) = start();
    let groups: Vec<_> = (0..15).map(|n| server.create_group("bob", &format!("team {n}"), &["alice"])).collect();
    assert_eq!(alice.run(0, &["mark-read"]).0, "marked 15 messages as read\n", "the notices that added her");
    for args in [&["listen", "--count", "15"][..], &["read", "15"], &[]] {
        groups.iter().for_each(|group| server.post("bob", *group, "news"));
        let before = server.request_count();
        assert_eq!(alice.run(0, args).0.matches("news").count(), 15, "{args:?}");
        assert_eq!(server.request_count() - before, 1, "{args:?}");
        assert_eq!(alice.run(0, &["whoami"]).0, "alice; 0 unread\n", "{args:?}");
    }
}

#[test]
fn unread_counts_are_exact() {
    let (server, alice) = start();
    let team = server.create_group("alice", "team", &["bob"]);
    (0..250).for_each(|_| server.post("bob", team, "@alice"));
    assert_eq!(alice.run(0, &["whoami"]).0, "alice; 250 unread\n");
    assert!(alice.run(0, &["chats"]).0.contains("250, 250 for you"));
    assert!(alice.run(0, &["read", "2"]).0.ends_with("\n248 more unread\n"));
}

#[test]
fn mark_read_marks_more_conversations_than_one_request_can() {
    let (server, alice) = start();
    for name in (0..1_001).map(|n| format!("user{n}")) {
        server.enter_with_key(&name, &[1; 32]);
        server.deliver(&name, "alice", "news");
    }
    assert_eq!(alice.run(0, &["mark-read"]).0, "marked 1001 messages as read\n");
    assert_eq!(alice.run(0, &["whoami"]).0, "alice; 0 unread\n");
    assert_eq!(alice.run(0, &["-o", "json", "mark-read"]).0, "{\"marked\":0}\n");
}

#[test]
fn message_that_cannot_be_printed_stays_unread() {
    let (server, alice) = start();
    server.deliver("bob", "alice", "hi");
    for args in [&["listen", "--count", "1"][..], &["read"]] {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        assert_eq!(alice.command(args).stdout(full).output().unwrap().status.code(), Some(1), "{args:?}");
        assert_eq!(server.unread("alice"), 1, "{args:?}");
    }
}
