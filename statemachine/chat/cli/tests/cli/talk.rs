//! Tests the interactive mode with plain lines and with JSON.

mod listen;
mod random;
pub(crate) mod terminal;

use std::{
    io::{BufRead as _, BufReader, Read, Write},
    net::Shutdown,
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use replicator_proto::chat::v1::{Presence, PresenceNotice, TypingNotice, chat_push::Event};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{
    User,
    server::{Fault, Server, TOO_LONG},
    until_reached,
};

/// Maximum time that a test waits for an output or the program's end.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// Maximum time of a whole wait, however much other output arrives.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// A running `chat` in interactive mode.
struct Talk {
    child: Child,
    input: Option<Box<dyn Write>>,
    output: mpsc::Receiver<String>,
    heard: Vec<String>,
}

fn read(output: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || BufReader::new(output).lines().map_while(Result::ok).all(|line| sender.send(line).is_ok()));
    receiver
}

impl Talk {
    fn start(mut command: Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (input, output) = (child.stdin.take().unwrap(), read(child.stdout.take().unwrap()));
        Self { child, input: Some(Box::new(input)), output, heard: Vec::new() }
    }

    /// Starts the interactive mode with JSON output, and waits until it is ready.
    fn json(user: &User) -> Self {
        let mut talk = Self::start(user.command(&["-o", "json"]));
        talk.event("ready");
        talk
    }

    fn say(&mut self, line: &str) {
        writeln!(self.input.as_mut().unwrap(), "{line}").unwrap();
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for an output line that `wanted` accepts, as long as other lines arrive.
    fn hear(&mut self, what: &str, wanted: impl Fn(&str) -> bool) -> String {
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < WAIT_MAX, "no {what} within {WAIT_MAX:?}, only:\n{}", self.heard.join("\n"));
            match self.output.recv_timeout(PATIENCE) {
                Ok(line) => {
                    self.heard.push(line.clone());
                    if wanted(&line) {
                        return line;
                    }
                }
                Err(error) => panic!("no {what} ({error}), only:\n{}", self.heard.join("\n")),
            }
        }
    }

    fn event(&mut self, kind: &str) -> Value {
        let line = self.hear(kind, |line| serde_json::from_str::<Value>(line).unwrap()["event"] == kind);
        serde_json::from_str(&line).unwrap()
    }

    /// Closes the program's input, waits until the program ends, and returns its exit code.
    fn end(&mut self) -> i32 {
        self.input = None;
        self.ends()
    }

    /// Waits until the program ends by itself, and returns its exit code.
    fn ends(&mut self) -> i32 {
        let began = Instant::now();
        while let Ok(line) = self.output.recv_timeout(PATIENCE) {
            self.heard.push(line);
            assert!(began.elapsed() < WAIT_MAX, "no end within {WAIT_MAX:?}, only:\n{}", self.heard.join("\n"));
        }
        self.child.wait().unwrap().code().unwrap()
    }
}

impl Drop for Talk {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn message_stays_unread_if_the_reader_of_the_output_has_gone() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    // Unlike closing a pipe, a shutdown also works while another test's fork holds a copy of the descriptor.
    let (output, theirs) = UnixStream::pair().unwrap();
    let mut child = alice.command(&["-o", "json"]).stdin(Stdio::piped()).stdout(OwnedFd::from(theirs)).spawn().unwrap();
    let _input = child.stdin.take();
    assert!(BufReader::new(&output).lines().any(|line| line.unwrap().contains(r#""event":"ready""#)));
    output.shutdown(Shutdown::Read).unwrap();
    server.deliver("bob", "alice", "hi");
    child.wait().unwrap();
    assert_eq!(server.unread("alice"), 1);
}

fn wait_until(what: &str, reached: impl Fn() -> bool) {
    let began = Instant::now();
    while !reached() {
        assert!(began.elapsed() < PATIENCE, "{what}: not reached");
        thread::sleep(Duration::from_millis(5));
    }
}

fn couple(server: &Server) -> (User, User) {
    let (alice, bob) = (User::new(server, "alice"), User::new(server, "bob"));
    alice.enter();
    bob.enter();
    (alice, bob)
}

#[test]
fn script_shows_all_unread_messages_and_sends_its_lines_in_order() {
    let server = Server::start(2);
    let (alice, bob) = couple(&server);
    User::new(&server, "eve").enter();
    let sender = |n| if n < 3 { "eve" } else { "bob" };
    for n in 1..=12 {
        server.deliver(sender(n), "alice", &format!("earlier {n}"));
    }
    let mut talk = Talk::start(alice.command(&[]));
    talk.say("/to bob\none\n@alice note to self\n/say /two\n");
    // Pushes and answers aren't ordered, so the rest of the script could overtake the pushed note.
    for _ in 0..2 {
        talk.hear("note", |line| line.ends_with("alice: note to self"));
    }
    talk.say("/read 1\n/delete 3 4\n/list");
    assert_eq!(talk.end(), 0);
    let said: Vec<&str> = talk
        .heard
        .iter()
        .map(String::as_str)
        .map(|line| line.split_once(" #").map_or(line, |(_, line)| line))
        .collect();
    assert_eq!(said[0], "You are alice; 12 unread");
    let shown: Vec<String> = (1..=12).map(|n| format!("{n} {}: earlier {n} *", sender(n))).collect();
    assert_eq!(said[1..13], shown);
    assert!(said.contains(&"13 to bob: one") && said.contains(&"15 to bob: /two"), "{said:?}");
    assert_eq!(
        said.iter().filter(|line| line.ends_with("alice: note to self")).count(),
        2,
        "sent and pushed: {said:?}"
    );
    assert!(said.contains(&"no messages"), "/read has nothing left to show: {said:?}");
    assert!(said.ends_with(&["deleted 2 of 2", "alice", "bob", "eve"]), "{said:?}");
    assert_eq!(server.texts("bob"), ["one", "/two"]);
    assert_eq!(server.unread("alice"), 0, "what was shown is read");
    bob.run(0, &["read"]);
}

#[test]
fn script_stops_at_its_first_failed_line() {
    let too_long = format!("@bob {TOO_LONG}");
    for (line, expected) in [
        ("/too carl", "there is no /too"),
        ("/to carl", "no account or group called carl"),
        ("@nobody x", "not sent to nobody (\"x\")"),
        (&too_long, "1 to 30 bytes"),
        ("/file missing.png", "not sent to bob"),
    ] {
        let server = Server::start(1);
        let (alice, _) = couple(&server);
        server.deliver("bob", "alice", "shown");
        let (_, errors) = alice.run_with(1, &[], &format!("/to bob\n\nbefore\n{line}\nfor carl\n@bob after\n"));
        assert!(errors.contains(expected) && errors.contains("stopped at line 4"), "{line}: {errors}");
        assert_eq!((server.texts("bob"), server.unread("alice")), (vec!["before".to_owned()], 0), "{line}");
    }
}

#[test]
fn script_gets_all_unread_messages_of_several_pages() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    (0..1_100).for_each(|_| server.deliver("bob", "alice", "earlier"));
    assert_eq!(alice.run(0, &[]).0.matches("earlier").count(), 1_100);
    assert_eq!(server.unread("alice"), 0);
}

#[test]
fn conversation_sends_and_receives_reactions_and_edits() {
    let server = Server::start(1);
    let (alice, bob) = couple(&server);
    for (line, expected) in [("/edit 1 to nobody", "Write /to NAME first"), ("lost", "to whom?")] {
        assert!(alice.run_with(1, &[], line).1.contains(expected), "{line}");
    }
    let (mut alice, mut bob) = (Talk::json(&alice), Talk::json(&bob));
    alice.say("/to bob");
    alice.say("helo");
    bob.event("message");
    bob.say("/react 1 👍");
    assert_eq!(bob.event("reacted")["reaction"], "👍");
    let reaction = alice.event("reaction");
    assert_eq!((&reaction["from"], &reaction["message_id"]), (&"bob".into(), &1.into()), "{reaction}");
    alice.say("/edit #1 hello");
    assert_eq!(alice.event("changed")["text"], "hello");
    let edited = bob.event("edited");
    assert_eq!((&edited["text"], &edited["reaction"]), (&"hello".into(), &"👍".into()), "{edited}");
    bob.say("/react 1");
    assert_eq!(bob.event("reacted")["reaction"], Value::Null);
    server.roll_back();
    bob.say("/react 1 👍");
    assert!(bob.event("error")["message"].as_str().unwrap().contains("`replicator module activate chat.wasm`"));
    assert_eq!((alice.end(), bob.end()), (0, 1));
}

#[test]
fn messages_are_received_once_while_lines_are_sent() {
    let server = Server::start(3);
    let (alice, bob) = couple(&server);
    let mut alice = Talk::json(&alice);
    let mut bob = Talk::json(&bob);
    for (talk, to) in [(&mut alice, "bob"), (&mut bob, "alice")] {
        talk.say(&format!("/to {to}"));
    }
    server.faults(&[Fault::Broken, Fault::ExecutesThenBroken, Fault::ExecutesThenBroken, Fault::Broken]);
    for n in 0..20 {
        alice.say(&format!("a{n}"));
        bob.say(&format!("b{n}"));
    }
    for (talk, from) in [(&mut alice, "b"), (&mut bob, "a")] {
        for n in 0..20 {
            assert_eq!(talk.event("message")["text"], format!("{from}{n}"));
        }
    }
    assert_eq!((alice.end(), bob.end()), (0, 0));
    for talk in [&alice, &bob] {
        let messages = talk.heard.iter().filter(|line| line.contains("\"event\":\"message\"")).count();
        let sent = talk.heard.iter().filter(|line| line.contains("\"event\":\"sent\"")).count();
        assert_eq!((messages, sent), (20, 20), "{:?}", talk.heard);
    }
    assert_eq!((server.unread("alice"), server.unread("bob")), (0, 0));
}

#[test]
fn messages_shown_in_a_conversation_are_not_shown_again() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut talk = Talk::json(&alice);
    server.deliver("bob", "alice", "once");
    assert_eq!(talk.event("message")["text"], "once");
    wait_until("it is marked", || server.unread("alice") == 0);
    assert_eq!(talk.end(), 0);
    let (heard, _) = alice.run(0, &["listen", "--timeout", "0.5"]);
    assert_eq!(heard, "");
    server.deliver("bob", "alice", "later");
    let mut talk = Talk::json(&alice);
    assert_eq!(talk.end(), 0);
    let new: Vec<bool> = talk
        .heard
        .iter()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .filter(|event| event["event"] == "message")
        .map(|event| event["unread"] == true)
        .collect();
    assert_eq!(new, [false, true]);
}

#[test]
fn shown_messages_are_marked_once_an_interrupted_command_is_settled() {
    let (server, alice) = until_reached(|| {
        let server = Server::start(1);
        let (alice, _) = couple(&server);
        alice.interrupt(&server, 0, &Fault::ExecutesThenBroken, &["send", "bob", "once"])?;
        Some((server, alice))
    });
    let mut talk = Talk::json(&alice);
    server.deliver("bob", "alice", "now");
    assert_eq!(talk.event("message")["text"], "now");
    talk.say("@bob next");
    talk.event("sent");
    wait_until("it is marked", || server.unread("alice") == 0);
    assert_eq!(talk.end(), 0);
    assert_eq!(server.texts("bob"), ["once", "next"]);
}

#[test]
fn notices_appear_in_json_but_not_in_plain_output() {
    let server = Server::start(1);
    let (alice, bob) = couple(&server);
    let mut talk = Talk::json(&alice);
    let mut plain = bob.command(&[]);
    plain.stderr(Stdio::null());
    let mut plain = Talk::start(plain);
    plain.hear("beginning", |line| line.starts_with("You are bob"));
    plain.say("/to alice");
    plain.say("/typing");
    assert_eq!(talk.event("typing")["from"], "bob");
    assert_eq!(server.typed_to(), ["alice"]);
    let notice = |account: &str, presence: Presence| {
        Event::Presence(PresenceNotice { account: account.to_owned(), presence: presence.into(), asks: false })
    };
    server.pass("bob", Event::Typing(TypingNotice { from: "alice".to_owned(), ..Default::default() }));
    server.pass("bob", notice("alice", Presence::Here));
    let mut asked = (0..100).map(|_| {
        plain.say("/who");
        plain.hear("/who", |line| line.contains("Here: "))
    });
    // Pushed notices and typed lines aren't ordered, so only a later `/who` may show alice.
    assert!(asked.any(|who| who.contains("Here: alice. Not here: nobody")), "alice's talk has answered");
    assert_eq!(plain.end(), 0);
    let gone = talk.hear("farewell", |line| line.contains("\"gone\""));
    assert!(gone.contains("\"account\":\"bob\""), "{gone}");
    assert!(!plain.heard.iter().any(|line| line.contains("typing") || line.contains("is here")), "{:?}", plain.heard);
}

#[test]
fn expired_login_is_renewed_with_a_known_password() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut talk = Talk::json(&alice);
    server.forget_sessions();
    server.deliver("bob", "alice", "while nobody was logged in");
    assert_eq!(talk.event("login")["state"], "renewed");
    talk.event("message");
    talk.say("@bob still here");
    talk.event("sent");
    assert_eq!(talk.end(), 0);
    assert_eq!(server.texts("bob"), ["still here"]);
    let heard = talk.heard.iter().filter(|line| line.contains("while nobody was logged in"));
    assert_eq!(heard.count(), 1, "{:?}", talk.heard);
}

#[test]
fn expired_login_without_a_password_ends_the_conversation() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut command = alice.command(&["-o", "json"]);
    command.env_remove("CHAT_PASSWORD").stderr(Stdio::piped());
    let mut talk = Talk::start(command);
    talk.event("ready");
    let mut errors = talk.child.stderr.take().unwrap();
    server.forget_sessions();
    assert_eq!(talk.ends(), 1);
    let mut told = String::new();
    errors.read_to_string(&mut told).unwrap();
    assert!(told.contains("run `chat login alice`") && told.contains("NOT_LOGGED_IN"), "{told}");
}

#[test]
fn conversation_without_a_login_logs_in_or_says_how_to() {
    let server = Server::start(1);
    let alice = User::new(&server, "alice");
    let (_, error) = alice.run(1, &[]);
    assert!(error.contains("chat login NAME") && error.contains("chat register NAME"), "{error}");
    alice.run(0, &["register", "alice"]);
    let (said, _) = alice.run(0, &["--user", "alice"]);
    assert!(said.contains("You are alice; 0 unread"), "{said}");
    assert_eq!(alice.run(0, &["whoami"]).0, "alice; 0 unread\n", "the login stays");
}
