//! Tests which messages a running client takes from their events, and when it marks them.

use std::os::unix::process::ExitStatusExt as _;

use rustix::process::Signal;

use super::Talk;
use crate::{
    User,
    server::{Fault, Server},
};

/// Starts `listen` for alice, who is in a group with bob, and waits until it has shown and marked a first message.
fn start() -> (Server, User, Talk, u64) {
    let server = Server::start(1);
    ["alice", "bob"].into_iter().for_each(|name| server.enter(name));
    let team = server.create_group("alice", "team", &["bob"]);
    let alice = User::new(&server, "alice");
    alice.run(0, &["login", "alice"]);
    let mut listen = Talk::start(alice.command(&["listen"]));
    // The second message follows the subscription, as the first does the first query.
    for text in ["first", "second"] {
        server.post("bob", team, text);
        hear(&mut listen, &[text]);
    }
    (server, alice, listen, team)
}

/// Checks that the next lines end with `texts`.
fn hear(listen: &mut Talk, texts: &[&str]) {
    for text in texts {
        let line = listen.hear(text, |_| true);
        assert!(line.ends_with(text), "{line} in place of {text}");
    }
}

#[test]
fn messages_need_neither_a_query_nor_a_mark_each() {
    let (server, _alice, mut listen, team) = start();
    let (queries, requests) = (server.feed_query_count(), server.request_count());
    for number in 0..100 {
        let text = format!("line {number}");
        if number % 2 == 0 {
            server.post("bob", team, &text)
        } else {
            server.deliver("bob", "alice", &text)
        }
        hear(&mut listen, &[&text]);
    }
    let (queries, marks) = (server.feed_query_count() - queries, server.request_count() - requests - 100);
    assert!(queries < 20 && marks < 20, "{queries} queries and {marks} marks");
    server.wait_for("the last mark", || server.history("alice").iter().all(|message| !message.unread).then_some(()));
}

#[test]
fn message_whose_event_is_lost_or_late_is_shown_once_and_in_order() {
    let (server, _alice, mut listen, team) = start();
    server.set_dropping_events(true);
    server.post("bob", team, "lost");
    server.set_dropping_events(false);
    server.post("bob", team, "after the gap");
    hear(&mut listen, &["lost", "after the gap"]);
    server.set_dropping_events(true);
    ["overtaken", "early"].into_iter().for_each(|text| server.post("bob", team, text));
    server.repeat_events(4, true);
    server.set_dropping_events(false);
    hear(&mut listen, &["overtaken", "early"]);
    server.post("bob", team, "taken");
    server.repeat_events(2, false);
    server.signal_changes();
    server.post("bob", team, "last");
    hear(&mut listen, &["taken", "last"]);
}

#[test]
fn signal_ends_listen_after_its_marks() {
    for signal in [Signal::INT, Signal::TERM] {
        let (server, alice, mut listen, _) = start();
        listen.signal(signal);
        assert_eq!(listen.child.wait().unwrap().signal(), Some(signal.as_raw()));
        assert_eq!(alice.run(0, &["whoami"]).0, "alice; 0 unread\n", "{signal:?}");
        drop(server);
    }
}

#[test]
fn killed_listen_repeats_no_message_whose_mark_it_has_deferred() {
    let (server, alice, mut listen, team) = start();
    // `listen` saves the mark of one message before it prints the next.
    server.post("bob", team, "third");
    hear(&mut listen, &["third"]);
    listen.signal(Signal::KILL);
    listen.child.wait().unwrap();
    server.post("bob", team, "fourth");
    let (read, _) = alice.run(0, &["read"]);
    assert!(read.contains("fourth") && !read.contains("second"), "{read}");
    assert_eq!(alice.run(0, &["whoami"]).0, "alice; 0 unread\n");
}

#[test]
fn logout_sends_the_marks_that_a_killed_listen_has_deferred() {
    let (server, alice, mut listen, team) = start();
    server.post("bob", team, "third");
    hear(&mut listen, &["third"]);
    listen.signal(Signal::KILL);
    listen.child.wait().unwrap();
    alice.run(0, &["logout"]);
    let unread = Vec::from_iter(server.history("alice").into_iter().filter(|message| message.unread));
    assert!(unread.iter().all(|message| message.text == "third"), "only the last mark may be unsaved: {unread:?}");
}

#[test]
fn signal_ends_the_interactive_mode_after_its_marks() {
    let server = Server::start(1);
    ["alice", "bob"].into_iter().for_each(|name| server.enter(name));
    let alice = User::new(&server, "alice");
    alice.run(0, &["login", "alice"]);
    let mut talk = Talk::json(&alice);
    for text in ["first", "second"] {
        server.deliver("bob", "alice", text);
        talk.event("message");
    }
    talk.signal(Signal::TERM);
    assert_eq!((talk.child.wait().unwrap().signal(), server.unread("alice")), (Some(Signal::TERM.as_raw()), 0));
}

#[test]
fn message_is_not_repeated_if_listen_ends_while_its_mark_waits_for_the_servers() {
    let server = Server::start(1);
    ["alice", "bob"].into_iter().for_each(|name| server.enter(name));
    let alice = User::new(&server, "alice");
    alice.run(0, &["login", "alice"]);
    server.deliver("bob", "alice", "once");
    server.faults(&vec![Fault::Broken; 10_000]);
    let mut listen = Talk::start(alice.command(&["listen"]));
    hear(&mut listen, &["once"]);
    listen.signal(Signal::TERM);
    listen.child.wait().unwrap();
    server.clear_faults();
    assert_eq!(server.unread("alice"), 1);
    assert!(!alice.run(0, &["read"]).0.contains("once"));
    assert_eq!(server.unread("alice"), 0);
}
