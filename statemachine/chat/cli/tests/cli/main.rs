//! Tests the program `chat` with mock servers: what it prints and saves, and which failures it survives.
#![allow(clippy::unwrap_used, reason = "clippy.toml allows it in test functions, but not in their helpers")]

mod accounts;
mod files;
mod listen;
mod names;
mod server;
mod talk;
mod vote;

use std::{
    fs,
    io::Write as _,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use server::{Fault, Server, TOO_LONG};

/// A user of `chat`, with a folder for saved logins and the addresses of the servers.
struct User {
    folder: tempfile::TempDir,
    endpoints: String,
    name: &'static str,
}

impl User {
    fn new(server: &Server, name: &'static str) -> Self {
        Self { folder: tempfile::tempdir().unwrap(), endpoints: server.addresses.join(","), name }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chat"));
        command.args(args).env_clear();
        command.env("CHAT_STATE_DIR", self.folder.path()).env("CHAT_PASSWORD", format!("secret of {}", self.name));
        command.env("CHAT_ENDPOINTS", &self.endpoints);
        command
    }

    /// Runs `chat`, expects `code`, and returns (standard output, standard error).
    fn run(&self, code: i32, args: &[&str]) -> (String, String) {
        self.run_with(code, args, "")
    }

    fn run_with(&self, code: i32, args: &[&str], input: &str) -> (String, String) {
        let mut command = self.command(args);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
        let (stdout, stderr) = (String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap());
        assert_eq!(status.code(), Some(code), "chat {args:?}\nstdout: {stdout}\nstderr: {stderr}");
        (stdout, stderr)
    }

    /// Runs a command whose first `answered` requests succeed, while the next one meets `fault` until the deadline.
    /// Returns None if the deadline has passed before any request met the fault.
    fn interrupt(&self, server: &Server, answered: usize, fault: &Fault, args: &[&str]) -> Option<()> {
        const FAULTS: usize = 1000;
        server.faults(&[vec![Fault::Nothing; answered], vec![fault.clone(); FAULTS]].concat());
        let (_, error) = self.run(1, &[&["--deadline", "1"], args].concat());
        assert!(!error.contains("panicked"), "{error}");
        if server.clear_faults() >= FAULTS {
            return None;
        }
        assert!(error.contains("Repeat just this, before any other command"), "{error}");
        Some(())
    }

    fn enter(&self) {
        self.run(0, &["register", self.name]);
        self.run(0, &["login", self.name]);
    }

    fn state(&self) -> PathBuf {
        self.folder.path().join(format!("{}.json", self.name))
    }
}

/// Repeats a scenario while it returns None: a short `--deadline` has passed before `chat` reached the situation that
/// is tested. A failed assertion isn't repeated.
fn until_reached<T>(scenario: impl Fn() -> Option<T>) -> T {
    (0..20).find_map(|_| scenario()).expect("the deadline always passes too early")
}

#[test]
fn two_users_talk() {
    let server = Server::start(3);
    let (alice, bob) = (User::new(&server, "alice"), User::new(&server, "bob"));
    let (registered, _) = alice.run(0, &["register", "alice"]);
    assert!(registered.starts_with("registered alice; next: chat login alice\n"), "{registered}");
    assert!(registered.contains("chat recovery-code"), "{registered}");
    let (_, error) = alice.run(1, &["register", "alice"]);
    assert!(error.contains("choose another name"), "{error}");
    assert_eq!(alice.run(0, &["login", "Alice"]).0, "logged in as alice; 0 unread\n");
    bob.enter();

    assert_eq!(alice.run(0, &["list"]).0, "alice\nbob\n");
    assert_eq!(alice.run(0, &["-o", "json", "list"]).0, "{\"accounts\":[\"alice\",\"bob\"]}\n");
    assert_eq!(alice.run(0, &["send", "bob", "Hello,", "Bob!"]).0, "sent 1 to bob\n");
    let (_, error) = alice.run(1, &["send", "nobody", "x"]);
    assert!(error.contains("list the accounts"), "{error}");
    assert_eq!(bob.run(0, &["whoami"]).0, "bob; 1 unread\n");
    let (read, _) = bob.run(0, &["-o", "json", "read"]);
    assert!(read.contains("\"text\":\"Hello, Bob!\"") && read.contains("\"from\":\"alice\""), "{read}");
    assert_eq!(bob.run(0, &["read"]).0, "no messages\n");
    assert_eq!(bob.run(0, &["logout"]).0, "logged out bob\n");
    let (_, error) = bob.run(1, &["read"]);
    assert!(error.contains("run `chat login bob`"), "{error}");
}

#[test]
fn saved_mark_without_a_conversation_is_sent() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    server.deliver("alice", "alice", "shown");
    let login: serde_json::Value = serde_json::from_slice(&fs::read(alice.state()).unwrap()).unwrap();
    let notes = serde_json::json!({ "session_id": login["session_id"], "unmarked": [[0, 1]] });
    fs::write(alice.state().with_extension("notes"), notes.to_string()).unwrap();
    assert_eq!(alice.run(0, &["read"]).0, "no messages\n");
    assert_eq!(server.unread("alice"), 0);
}

#[test]
fn wrong_password_is_refused() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.run(0, &["register", "alice"]);
    let mut command = alice.command(&["login", "alice"]);
    let output = command.env("CHAT_PASSWORD", "guess").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(!alice.state().exists());
}

#[test]
fn each_line_is_sent_once_while_servers_fail() {
    let server = Server::start(3);
    let (alice, bob) = (User::new(&server, "alice"), User::new(&server, "bob"));
    alice.enter();
    bob.enter();
    let lines: String = (1..=40).map(|n| format!("line {n}\n")).collect();
    for (window, first) in [("1", 1), ("8", 41)] {
        server.faults(&[Fault::Broken, Fault::ExecutesThenBroken, Fault::ExecutesThenBroken, Fault::Broken]);
        let (sent, _) = alice.run_with(0, &["send", "bob", "--stdin", "--window", window], &lines);
        let expected: String = (first..first + 40).map(|id| format!("sent {id} to bob\n")).collect();
        assert_eq!(sent, expected);
    }
    let texts: Vec<String> = (1..=40).chain(1..=40).map(|n| format!("line {n}")).collect();
    assert_eq!(server.texts("bob"), texts);
}

#[test]
fn full_mailbox_stops_sending_at_once() {
    let lines = "a\n".repeat(50);
    for window in ["1", "8"] {
        let server = Server::with_config(1, "max_mailbox_messages=1");
        let alice = User::new(&server, "alice");
        alice.enter();
        let (sent, error) = alice.run_with(1, &["send", "alice", "--stdin", "--window", window], &lines);
        assert_eq!(sent.lines().count(), 1, "{sent}");
        assert_eq!(error.lines().count(), 1, "{error}");
        assert!(error.contains("stopped at line 2; sent before it: 1") && error.contains("mailbox is full"), "{error}");
    }
}

#[test]
fn errors_are_json_in_json_mode() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    let told = |code: i32, args: &[&str], input: &str| -> Vec<serde_json::Value> {
        let (_, error) = alice.run_with(code, args, input);
        error.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}"))).collect()
    };
    let refused = told(1, &["-o", "json", "send", "nobody", "x"], "");
    assert_eq!(refused[0]["error"]["reason"], "NO_SUCH_ACCOUNT", "{refused:?}");
    assert!(refused[0]["error"]["message"].as_str().unwrap().contains("list the accounts"), "{refused:?}");
    assert_eq!(told(2, &["-o", "json", "send"], "")[0]["error"]["reason"], "USAGE");
    assert_eq!(told(2, &["--output=json", "frob"], "")[0]["error"]["reason"], "USAGE");
    assert_eq!(told(2, &["-o", "json", "delete-account"], "")[0]["error"]["reason"], "USAGE");
    let lines = told(1, &["-o", "json", "send", "alice", "--stdin"], &format!("a\n{TOO_LONG}\n"));
    assert_eq!((&lines[0]["line"], &lines[0]["error"]["reason"]), (&2.into(), &"INVALID".into()), "{lines:?}");
    server.forget_sessions();
    assert_eq!(told(1, &["-o", "json", "whoami"], "")[0]["error"]["reason"], "SESSION_EXPIRED");
    assert_eq!(told(1, &["-o", "json", "--user", "eve", "whoami"], "")[0]["error"]["reason"], "NOT_LOGGED_IN");
}

#[test]
fn usage_line_omits_options_set_by_the_environment() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    let (_, error) = alice.run(2, &["send"]);
    assert!(error.contains("Usage: chat send [OPTIONS] <TO> [TEXT]...\n"), "{error}");
}

#[test]
fn refused_line_fails_the_command_but_not_other_lines() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    let (sent, error) =
        alice.run_with(1, &["-o", "json", "send", "alice", "--stdin"], &format!("a\n\n{TOO_LONG}\nb\n"));
    assert_eq!(sent.lines().count(), 2, "{sent}");
    assert!(sent.contains("\"line\":4"), "{sent}");
    assert!(error.contains("\"line\":3"), "{error}");
    assert_eq!(server.texts("alice"), ["a", "b"]);
    let (_, error) = alice.run_with(1, &["send", "alice", "--stdin"], &format!("{TOO_LONG}\n"));
    assert!(error.contains("line 1 was not sent"), "{error}");
}

#[test]
fn command_killed_before_saving_is_not_executed_twice() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    let before = fs::read(alice.state()).unwrap();
    assert_eq!(alice.run(0, &["send", "alice", "first"]).0, "sent 1 to alice\n");

    // Restores the saved login from before the command, as if the command had been killed after its request was
    // executed.
    fs::write(alice.state(), &before).unwrap();
    assert_eq!(alice.run(0, &["send", "alice", "first"]).0, "sent 1 to alice\n", "the same command: the same message");
    fs::write(alice.state(), &before).unwrap();
    assert_eq!(alice.run(0, &["send", "alice", "second"]).0, "sent 2 to alice\n", "another command: another message");
    assert_eq!(server.texts("alice"), ["first", "second"]);
}

#[test]
fn window_is_ignored_by_a_caller_to_whom_the_servers_deny_streams() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    server.make_public();
    alice.run_with(0, &["send", "alice", "--stdin", "--window", "32"], "one\ntwo\nthree\n");
    assert_eq!(server.texts("alice"), ["one", "two", "three"]);
}

#[test]
fn listen_shows_each_message_once_and_resumes() {
    let server = Server::start(2);
    let alice = User::new(&server, "alice");
    alice.enter();
    for text in ["one", "two", "three"] {
        alice.run(0, &["send", "alice", text]);
    }
    let (shown, _) = alice.run(0, &["listen", "--count", "2"]);
    assert_eq!(shown.lines().count(), 2, "{shown}");
    assert!(shown.contains("alice: one") && shown.contains("alice: two"), "{shown}");
    let (shown, _) = alice.run(0, &["-o", "json", "listen", "--count", "1"]);
    assert_eq!(shown.lines().count(), 1, "{shown}");
    assert!(shown.contains("\"text\":\"three\""), "{shown}");
    assert_eq!(alice.run(0, &["whoami"]).0, "alice; 0 unread\n");
    let (_, error) = alice.run(1, &["listen", "--timeout", "0.2", "--count", "1"]);
    assert!(error.contains("0 of 1 messages came in time"), "{error}");
}

#[test]
fn reactions_and_edits_appear_in_all_commands() {
    let server = Server::start(2);
    let (alice, bob) = (User::new(&server, "alice"), User::new(&server, "bob"));
    alice.enter();
    bob.enter();
    alice.run(0, &["send", "bob", "helo"]);
    assert_eq!(bob.run(0, &["react", "1", "👍"]).0, "reacted to 1: 👍\n");
    assert_eq!(alice.run(0, &["edit", "bob", "1", "hello,", "Bob"]).0, "edited 1 to bob\n");
    let (shown, _) = bob.run(0, &["messages"]);
    assert!(shown.contains("hello, Bob (edited) [👍 bob]"), "{shown}");

    // Events arrive in order, so `listen` has shown them all when it ends at a later message.
    server.deliver("alice", "bob", "end");
    let (heard, _) = bob.run(0, &["listen", "--count", "2", "--timeout", "30"]);
    assert!(heard.contains("alice: hello, Bob (edited)") && heard.contains("edited: "), "{heard}");
    server.deliver("bob", "alice", "end");
    let (heard, _) = alice.run(0, &["-o", "json", "listen", "--count", "1", "--timeout", "30"]);
    let [reaction, _end] = heard.lines().collect::<Vec<_>>()[..] else { panic!("{heard}") };
    let told: serde_json::Value = serde_json::from_str(reaction).unwrap();
    assert_eq!((&told["event"], &told["from"], &told["reaction"]), (&"reaction".into(), &"bob".into(), &"👍".into()));
    let (again, _) = alice.run(0, &["listen", "--timeout", "0.2"]);
    assert_eq!(again, "", "each once");

    assert_eq!(bob.run(0, &["react", "1", "--remove"]).0, "took back the reaction to 1\n");
    let (_, error) = bob.run(1, &["react", "99", "👍"]);
    assert!(error.contains("no such message"), "{error}");
    bob.run(2, &["react", "1"]);
    bob.run(2, &["edit", "alice", "1", ""]);
}

#[test]
fn reactions_are_reported_as_unsupported_by_an_older_version() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    alice.run(0, &["send", "alice", "hi"]);
    server.roll_back();
    for args in [&["react", "1", "ok"][..], &["edit", "alice", "1", "ho"]] {
        let (_, error) = alice.run(1, args);
        assert!(error.contains("`replicator module activate chat.wasm`"), "{error}");
    }
    let (_, error) = alice.run(1, &["-o", "json", "react", "1", "ok"]);
    assert!(error.contains("\"reason\":\"UNKNOWN_ACTION\""), "{error}");
}

#[test]
fn expired_login_error_says_to_log_in_again() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    server.forget_sessions();
    let (_, error) = alice.run(1, &["send", "alice", "x"]);
    assert!(error.contains("the login of alice has expired; run `chat login alice`"), "{error}");
    fs::write(alice.state(), "{").unwrap();
    let (_, error) = alice.run(1, &["read"]);
    assert!(error.contains("damaged") && error.contains("run `chat login alice`"), "{error}");
    alice.run(0, &["login", "alice"]);
    alice.run(0, &["read"]);
}

#[test]
fn silent_servers_are_reported_by_the_deadline() {
    until_reached(|| {
        let server = Server::start(1);
        let alice = User::new(&server, "alice");
        alice.enter();
        alice.interrupt(&server, 0, &Fault::Broken, &["send", "alice", "x"])
    });
}

#[test]
fn unanswered_command_can_be_repeated_after_listening() {
    let (server, alice) = until_reached(|| {
        let server = Server::start(1);
        let alice = User::new(&server, "alice");
        alice.enter();
        alice.interrupt(&server, 0, &Fault::ExecutesThenBroken, &["send", "alice", "once"])?;
        Some((server, alice))
    });
    let listen = ["listen", "--count", "1", "--timeout", "30"];
    let (heard, told) = alice.run(0, &listen);
    assert!(heard.contains("alice: once") && told.contains("repeat that first"), "{heard}{told}");
    assert_eq!(alice.run(0, &["send", "alice", "once"]).0, "sent 1 to alice\n");
    assert_eq!(server.texts("alice"), ["once"]);
    alice.run(0, &["send", "alice", "again"]);
    alice.run(0, &listen);
    assert_eq!(server.unread("alice"), 0, "messages are marked again");
}

#[test]
fn pending_lines_are_reported_when_another_one_fails() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    alice.enter();
    server.faults(&[Fault::Nothing, Fault::MailboxFull]);
    let lines = "a\n".repeat(50);
    let (sent, error) = alice.run_with(1, &["send", "alice", "--stdin", "--window", "8"], &lines);
    assert_eq!(sent.lines().count(), server.texts("alice").len(), "{sent}{error}");
    assert!(error.contains("stopped at line 2"), "{error}");
}
