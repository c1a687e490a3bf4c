//! Tests `--vote`, which asks every server and compares the answers.

use std::net::SocketAddr;

use serde_json::Value;
use tokio::net::TcpSocket;

use crate::{User, server::Server, until_reached};

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn vote_reports_agreeing_servers() {
    let server = Server::start(3);
    let alice = User::new(&server, "alice");
    alice.enter();
    let (sent, verdict) = alice.run(0, &["--vote", "send", "alice", "hi"]);
    assert_eq!((sent.as_str(), verdict.as_str()), ("sent 1 to alice\n", "AGREED 3/3\n"));
    assert_eq!(server.texts("alice"), ["hi"], "three requests of one number: once");
    let (me, quiet) = alice.run(0, &["--vote", "-o", "json", "whoami"]);
    assert_eq!((&json(&me)["vote"], &json(&me)["unread"], quiet.as_str()), (&"AGREED 3/3".into(), &1.into(), ""));
    let (_, verdict) = alice.run(0, &["list", "--vote"]);
    assert_eq!(verdict, "AGREED 3/3\n", "of all pages together");
    let (_, refused) = alice.run(1, &["--vote", "send", "nobody", "x"]);
    assert!(refused.contains("AGREED 3/3") && refused.contains("no account of this name"), "{refused}");
    let (lines, _) = alice.run_with(0, &["--vote", "-o", "json", "send", "alice", "--stdin"], "a\nb\n");
    assert!(lines.lines().all(|line| json(line)["vote"] == "AGREED 3/3"), "{lines}");
}

#[test]
fn wrong_server_is_outvoted_and_shown() {
    let server = Server::start(3);
    let alice = User::new(&server, "alice");
    alice.enter();
    server.let_lie(&[1]);
    let (me, verdict) = alice.run(0, &["--vote", "whoami"]);
    assert_eq!(me, "alice; 0 unread\n");
    assert!(verdict.starts_with("MAJORITY 2/3\n") && verdict.contains("unread: 2"), "{verdict}");
    let marked: Vec<_> = verdict.lines().filter(|line| line.starts_with("shown")).collect();
    assert!(matches!(marked[..], [row] if !row.contains("unread: 2")), "{verdict}");
}

#[test]
fn disagreement_of_all_servers_exits_3() {
    let server = Server::start(3);
    let alice = User::new(&server, "alice");
    alice.enter();
    server.let_lie(&[0, 1, 2]);
    let (_, verdict) = alice.run(3, &["--vote", "whoami"]);
    assert!(verdict.starts_with("DISAGREE\n") && verdict.lines().count() == 5, "{verdict}");
    for difference in ["unread: 1", "unread: 2", "unread: 3"] {
        assert!(verdict.contains(difference), "{verdict}");
    }
    let (sent, _) = alice.run(3, &["--vote", "-o", "json", "send", "alice", "hi"]);
    let sent = json(&sent);
    assert_eq!((&sent["vote"], sent["ballots"].as_array().map(Vec::len)), (&"DISAGREE".into(), Some(3)), "{sent}");
}

#[test]
fn too_few_answers_are_unconfirmed() {
    let server = Server::start(1);
    let mut alice = User::new(&server, "alice");
    alice.enter();
    // Adds the addresses of two servers that are down. A socket that doesn't listen keeps other tests from its port.
    let sockets = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
    let closed = sockets.each_ref().map(|socket| {
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        socket.local_addr().unwrap()
    });
    alice.endpoints = format!("{},{},{}", alice.endpoints, closed[0], closed[1]);
    let (me, verdict) = until_reached(|| {
        let (me, verdict) = alice.run(1, &["--vote", "--deadline", "1", "whoami"]);
        (!me.is_empty()).then_some((me, verdict))
    });
    assert_eq!(me, "alice; 0 unread\n");
    assert!(verdict.starts_with("UNCONFIRMED 1/3\n"), "{verdict}");
    let is_silent = |address: &SocketAddr| {
        verdict.lines().any(|line| line.contains(&address.to_string()) && line.contains("no answer: "))
    };
    assert!(closed.iter().all(is_silent), "{verdict}");
}

#[test]
fn vote_is_refused_for_commands_without_votes() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    for args in [&["--vote"][..], &["--vote", "listen"], &["--vote", "send", "alice", "--stdin", "--window", "8"]] {
        let (_, error) = alice.run(2, args);
        assert!(error.contains("--vote"), "{error}");
    }
}
