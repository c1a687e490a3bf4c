//! Tests how commands resolve the names of accounts and groups.

use crate::{User, server::Server};

/// Starts a chat with alice, who is logged in, and the accounts `others`.
fn start(others: &[&str]) -> (Server, User) {
    let server = Server::start(1);
    others.iter().chain(&["alice"]).for_each(|name| server.enter(name));
    let alice = User::new(&server, "alice");
    alice.run(0, &["login", "alice"]);
    (server, alice)
}

/// Returns the names that an error about an ambiguous name offers.
fn choices(error: &str) -> Vec<&str> {
    assert!(error.contains("has several meanings"), "{error}");
    error.split(' ').filter(|word| word.starts_with("id:") || word.starts_with("account:")).collect()
}

/// Returns the texts that an account sees, without the notices of groups.
fn texts(server: &Server, account: &str) -> Vec<String> {
    server.history(account).into_iter().filter(|message| message.notice.is_none()).map(|message| message.text).collect()
}

#[test]
fn name_of_a_group_and_an_account_is_rejected_with_working_choices() {
    let (server, alice) = start(&["bob"]);
    server.create_group("alice", "ops", &["bob"]);
    server.enter("Ops");
    let (_, error) = alice.run(2, &["send", "ops", "secret"]);
    for args in [&["send", "ops", "--stdin"][..], &["history", "OPS"], &["edit", "ops", "1", "x"], &["mute", "ops"]] {
        assert_eq!(choices(&alice.run(2, args).1), choices(&error), "{args:?}");
    }
    let [group, account] = choices(&error)[..] else { panic!("{error}") };
    for (to, text) in [(group, "by id"), (account, "private"), ("group:OPS", "by kind")] {
        alice.run(0, &["send", to, text]);
        assert!(alice.run(0, &["history", to]).0.contains(text), "{to}");
    }
    assert_eq!(texts(&server, "bob"), ["by id", "by kind"]);
    assert_eq!(texts(&server, "Ops"), ["private"]);
    assert!(alice.run(0, &["group", "members", "ops"]).0.contains("bob"), "only a group has members");
}

#[test]
fn two_groups_of_one_name_are_chosen_by_id() {
    let (server, alice) = start(&["bob", "eve"]);
    let ids = ["bob", "eve"].map(|admin| format!("id:{}", server.create_group(admin, "team", &["alice"])));
    for args in [&["send", "team", "x"][..], &["send", "group:team", "x"], &["group", "leave", "team"]] {
        let (_, error) = alice.run(2, args);
        assert_eq!(choices(&error), [&ids[1], &ids[0]], "{args:?}");
    }
    alice.run(0, &["send", &ids[0], "for bob"]);
    assert_eq!((texts(&server, "bob"), texts(&server, "eve").len()), (vec!["for bob".to_owned()], 0));
    alice.run(0, &["group", "leave", &ids[0]]);
    alice.run(0, &["send", "team", "for eve"]);
    assert_eq!(texts(&server, "eve"), ["for eve"]);
}

#[test]
fn edit_and_history_take_the_names_that_send_takes() {
    let (server, alice) = start(&["bob"]);
    server.create_group("alice", "team", &["bob"]);
    let ids = ["team", "Bob"].map(|name| {
        let (sent, _) = alice.run(0, &["send", name, "helo"]);
        let id = sent.split(' ').nth(1).unwrap().to_owned();
        alice.run(0, &["edit", name, &id, "hello", name]);
        assert!(alice.run(0, &["history", name]).0.contains(&format!("hello {name} (edited)")));
        id
    });
    alice.run(2, &["edit", "team", &ids[1], "of another conversation"]);
    alice.run(1, &["edit", "bob", &ids[0], "of another conversation"]);
    assert_eq!(texts(&server, "bob"), ["hello team", "hello Bob"]);
}

#[test]
fn interactive_mode_resolves_names_like_commands() {
    let (server, alice) = start(&["bob", "Ops"]);
    server.create_group("alice", "team", &["bob"]);
    let ops = server.create_group("alice", "ops", &["bob"]);
    let lines = format!("@TEAM 1\n@Bob 2\n/to Team\n3\n@account:ops 4\n@id:{ops} 5\n/to group:ops\n6\n");
    alice.run_with(0, &[], &lines);
    for lines in ["@ops lost\n", "/to team\n/to ops\nlost\n"] {
        let (_, errors) = alice.run_with(1, &[], lines);
        assert!(errors.contains("ops has several meanings"), "{errors}");
    }
    assert_eq!(texts(&server, "bob"), ["1", "2", "3", "5", "6"]);
    assert_eq!(texts(&server, "Ops"), ["4"]);
}

#[test]
fn line_after_a_failed_group_goes_to_nobody() {
    let (server, alice) = start(&["bob", "carl"]);
    for group in ["party carl nobody", "\"party carl", ""] {
        alice.run_with(1, &[], &format!("/to bob\n/group {group}\nsurprise\n"));
    }
    assert_eq!(texts(&server, "bob"), [""; 0]);
}

#[test]
fn name_with_a_kind_never_means_another_account() {
    let (server, alice) = start(&["bob", "group:ops", "id:99"]);
    for to in ["group:ops", "id:99"] {
        assert!(alice.run(1, &["send", to, "secret"]).1.contains("no account or group"), "{to}");
        alice.run_with(1, &[], &format!("@{to} secret\n"));
        assert_eq!(texts(&server, to), [""; 0]);
    }
    server.deliver("bob", "alice", "bye");
    server.delete_account("bob");
    server.enter("bob");
    let (chats, _) = alice.run(0, &["-o", "json", "chats"]);
    let old = &serde_json::from_str::<serde_json::Value>(&chats).unwrap()["conversations"][0]["id"];
    alice.run(1, &["send", &format!("id:{old}"), "for the old bob"]);
    assert_eq!(texts(&server, "bob"), [""; 0]);
}
