//! Tests the interactive mode: with plain lines, with JSON, and at a terminal.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read, Write},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use replicator_proto::chat::v1::{Presence, PresenceNotice, TypingNotice, chat_push::Event};
use rustix::{
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
    termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize},
};
use serde_json::Value;

use crate::{
    User,
    server::{Fault, Server, TOO_LONG},
    until_reached,
};

/// Maximum time that a test waits for an output or the program's end.
const PATIENCE: Duration = Duration::from_secs(20);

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

    /// Waits for an output line that `wanted` accepts.
    fn hear(&mut self, what: &str, wanted: impl Fn(&str) -> bool) -> String {
        let end = Instant::now() + PATIENCE;
        loop {
            match self.output.recv_timeout(end.saturating_duration_since(Instant::now())) {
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
        while let Ok(line) = self.output.recv_timeout(PATIENCE) {
            self.heard.push(line);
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
fn script_shows_the_latest_messages_and_sends_its_lines_in_order() {
    let server = Server::start(2);
    let (alice, bob) = couple(&server);
    User::new(&server, "eve").enter();
    for n in 1..=12 {
        server.deliver(if n < 3 { "eve" } else { "bob" }, "alice", &format!("earlier {n}"));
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
    let shown: Vec<String> = (3..=12).map(|n| format!("{n} bob: earlier {n} *")).collect();
    assert_eq!(said[1..11], shown);
    assert!(said.contains(&"13 to bob: one") && said.contains(&"15 to bob: /two"), "{said:?}");
    assert_eq!(
        said.iter().filter(|line| line.ends_with("alice: note to self")).count(),
        2,
        "sent and pushed: {said:?}"
    );
    assert!(said.iter().any(|line| line.ends_with("eve   earlier 1")), "the oldest unread one: {said:?}");
    assert!(said.ends_with(&["deleted 2 of 2", "alice", "bob", "eve"]), "{said:?}");
    assert_eq!(server.texts("bob"), ["one", "/two"]);
    assert_eq!(server.unread("alice"), 1, "what was shown is read");
    bob.run(0, &["read"]);
}

#[test]
fn failed_line_fails_the_script_but_not_the_next_line() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let (said, errors) = alice.run_with(1, &[], &format!("lost\n@nobody x\n/frob\n@bob {TOO_LONG}\n@bob kept\n"));
    assert!(said.contains("to bob: kept"), "{said}");
    for expected in
        ["to whom?", "not sent to nobody (\"x\")", "there is no /frob", "1 to 30 bytes", "lines that failed: 4"]
    {
        assert!(errors.contains(expected), "{expected}: {errors}");
    }
    assert_eq!(server.texts("bob"), ["kept"]);
}

#[test]
fn conversation_sends_and_receives_reactions_and_edits() {
    let server = Server::start(1);
    let (alice, bob) = couple(&server);
    let (mut alice, mut bob) = (Talk::json(&alice), Talk::json(&bob));
    alice.say("/edit 1 to nobody");
    assert!(alice.event("error")["message"].as_str().unwrap().contains("Write /to NAME first"));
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
    assert!(bob.event("error")["message"].as_str().unwrap().contains("older than this program"));
    assert_eq!((alice.end(), bob.end()), (1, 1));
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
fn messages_omitted_by_a_conversation_are_shown_by_listen() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    for n in 1..=12 {
        server.deliver("bob", "alice", &format!("earlier {n}"));
    }
    let mut talk = Talk::json(&alice);
    server.deliver("bob", "alice", "now");
    while talk.event("message")["text"] != "now" {}
    wait_until("they are marked", || server.unread("alice") == 2);
    assert_eq!(talk.end(), 0);
    let (heard, _) = alice.run(0, &["listen", "--count", "2", "--timeout", "30"]);
    let texts: Vec<_> = heard.lines().filter_map(|line| line.split("bob: ").nth(1)).collect();
    assert_eq!(texts, ["earlier 1", "earlier 2"]);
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

/// A running `chat` at a pseudo-terminal.
struct Terminal {
    talk: Talk,
    master: File,
    output: mpsc::Receiver<Vec<u8>>,
    screen: Screen,
}

/// A terminal emulator that knows only the escape sequences of this program.
#[derive(Default)]
struct Screen {
    rows: Vec<Vec<char>>,
    row: usize,
    column: usize,
    /// The first bytes of an escape sequence or a character, until the others have come.
    pending: Vec<u8>,
}

impl Screen {
    fn write(&mut self, bytes: &[u8]) {
        self.pending.extend(bytes);
        let bytes = std::mem::take(&mut self.pending);
        let text = match std::str::from_utf8(&bytes) {
            Ok(text) => text,
            Err(error) => {
                self.pending = bytes[error.valid_up_to()..].to_vec();
                std::str::from_utf8(&bytes[..error.valid_up_to()]).unwrap()
            }
        };
        let mut rest = text;
        while let Some(c) = rest.chars().next() {
            if rest == "\x1b" {
                self.pending.insert(0, 0x1b);
                return;
            }
            if let Some(sequence) = rest.strip_prefix("\x1b[") {
                let Some(end) = sequence.find(|c: char| c.is_ascii_alphabetic()) else {
                    self.pending.splice(0..0, rest.bytes());
                    return;
                };
                self.control(&sequence[..end], sequence.as_bytes()[end]);
                rest = &sequence[end + 1..];
                continue;
            }
            rest = &rest[c.len_utf8()..];
            match c {
                '\r' => self.column = 0,
                '\n' => self.row += 1,
                c => {
                    self.rows.resize(self.rows.len().max(self.row + 1), Vec::new());
                    let row = &mut self.rows[self.row];
                    row.resize(row.len().max(self.column + 1), ' ');
                    row[self.column] = c;
                    self.column += 1;
                }
            }
        }
    }

    fn control(&mut self, parameters: &str, end: u8) {
        match end {
            b'H' => {
                let (row, column) = parameters.split_once(';').unwrap();
                (self.row, self.column) = (row.parse::<usize>().unwrap() - 1, column.parse::<usize>().unwrap() - 1);
            }
            b'K' => self.rows.get_mut(self.row).into_iter().for_each(|row| row.truncate(self.column)),
            b'J' => self.rows.clear(),
            _ => {}
        }
    }

    fn text(&self) -> String {
        self.rows.iter().map(|row| row.iter().collect::<String>() + "\n").collect()
    }
}

impl Terminal {
    fn start(mut command: Command) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let slave = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
        let slave = File::options().read(true).write(true).open(slave).unwrap();
        tcsetwinsize(&slave, size(24, 80)).unwrap();
        command.env("TERM", "xterm").env("NO_COLOR", "1");
        let child = command.stdin(slave.try_clone().unwrap()).stdout(slave.try_clone().unwrap()).stderr(slave);
        let child = child.spawn().unwrap();
        drop(command); // Closes its copies of the terminal, so that reading ends when the program does.
        let master = File::from(master);
        let mut output = master.try_clone().unwrap();
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                if sender.send(bytes[..count].to_vec()).is_err() {
                    return;
                }
            }
        });
        let talk = Talk { child, input: None, output: mpsc::channel().1, heard: Vec::new() };
        Self { talk, master, output: receiver, screen: Screen::default() }
    }

    fn keys(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until the terminal shows a text.
    fn see(&mut self, wanted: &str) {
        self.wait(wanted, |screen| screen.contains(wanted));
    }

    fn wait(&mut self, what: &str, reached: impl Fn(&str) -> bool) {
        let end = Instant::now() + PATIENCE;
        while !reached(&self.screen.text()) {
            match self.output.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(bytes) => self.screen.write(&bytes),
                Err(error) => panic!("{what:?} didn't come ({error}), only\n{}", self.screen.text()),
            }
        }
    }
}

fn size(rows: u16, columns: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

#[test]
fn terminal_keeps_messages_and_the_draft_at_every_size() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("alice · 0 unread");
    terminal.keys("/to bob\r");
    terminal.see("to bob: ");
    terminal.keys("half a li");
    terminal.see("to bob: half a li");
    wait_until("bob is told that alice types", || server.typed_to() == ["bob"]);
    server.deliver("bob", "alice", "in between");
    terminal.see("#1 bob: in between");
    server.pass("alice", Event::Typing(TypingNotice { from: "bob".to_owned(), ..Default::default() }));
    terminal.see("bob is typing…");
    for columns in [20, 120] {
        tcsetwinsize(&terminal.master, size(10, columns)).unwrap();
        terminal.wait("another size", |screen| screen.lines().count() == 10);
        terminal.see("bob: in");
        terminal.see("half a");
    }
    terminal.keys("ne\r");
    terminal.see("#2 alice: half a line");
    assert_eq!(server.texts("bob"), ["half a line"]);
    terminal.keys("thrown away");
    terminal.see("thrown away");
    terminal.keys("\x03");
    terminal.wait("an empty line", |screen| !screen.contains("thrown away"));
    terminal.keys("\x1b[A\r");
    terminal.see("#3 alice: half a line");
    terminal.keys("\x04");
    assert!(terminal.talk.child.wait().unwrap().success());
    assert_eq!(server.texts("bob"), ["half a line", "half a line"]);
}

#[test]
fn terminal_has_a_view_for_each_conversation() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let eve = User::new(&server, "eve");
    eve.enter();
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("alice · 0 unread");
    terminal.keys("/to bbo\rfor bob only\r");
    terminal.see("there is no account or group called bbo");
    terminal.see("to whom?");
    terminal.keys("/to bob\rhello\r");
    terminal.see("alice: hello");
    terminal.keys("draft");
    terminal.see("to bob: draft");
    server.deliver("eve", "alice", "psst");
    terminal.see("1 by eve");
    assert_eq!(server.unread("alice"), 1, "it wasn't shown");
    terminal.keys("\x1ba");
    terminal.see("#2 eve: psst");
    terminal.see("to eve: ");
    assert!(!terminal.screen.text().contains("hello"));
    wait_until("it is marked", || server.unread("alice") == 0);
    terminal.keys("\x1b[200~if ready:\r    go()\x1b[201~\r");
    terminal.see("alice: if ready:\n        go()");
    terminal.keys("/to bob\r");
    terminal.see("to bob: draft");
    terminal.keys("\x15/edit #3 no code\r");
    wait_until("it goes to eve, whose message it is", || server.texts("eve") == ["no code"]);
    assert_eq!(server.texts("bob"), ["hello"]);
}

#[test]
fn terminal_asks_for_the_password_of_an_expired_login() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    // `chat` asks for passwords at its controlling terminal. `setsid --ctty` makes standard input that terminal.
    let mut command = alice.command(&[]);
    let mut with_terminal = Command::new("setsid");
    with_terminal.arg("--ctty").arg(command.get_program()).env_clear();
    with_terminal.envs(command.get_envs().filter_map(|(key, value)| Some((key, value?))));
    with_terminal.env("PATH", "/usr/bin:/bin").env_remove("CHAT_PASSWORD");
    command = with_terminal;
    let mut terminal = Terminal::start(command);
    terminal.see("alice · 0 unread");
    alice.run(0, &["logout"]);
    terminal.see("/login asks for the password");
    terminal.keys("@bob not lost\r");
    for (password, told) in [("a guess", "the password is wrong"), ("secret of alice", "logged in again")] {
        terminal.keys("/login\r");
        terminal.see("Password of alice: ");
        terminal.keys(&format!("{password}\r"));
        terminal.see(told);
    }
    terminal.see("to bob: not lost");
    // Keys that are typed before the program requests the next line aren't lost either.
    terminal.keys("@bob one\r@bob two\r/quit\r");
    assert!(terminal.talk.child.wait().unwrap().success());
    assert_eq!(server.texts("bob"), ["not lost", "one", "two"]);
}

#[test]
fn terminal_keeps_the_order_of_lines_across_a_new_login() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("alice · 0 unread");
    server.forget_sessions();
    terminal.keys("@bob one\r@bob two\r@bob three\r");
    terminal.see("to bob: three");
    assert_eq!(server.texts("bob"), ["one", "two", "three"]);
}

#[test]
fn terminal_is_restored_when_a_conversation_ends_within_a_line() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut terminal = Terminal::start(alice.command(&[]));
    let mode = |terminal: &Terminal| tcgetattr(&terminal.master).unwrap().local_modes;
    terminal.see("alice · 0 unread");
    server.deliver("bob", "alice", "the subscription is open");
    terminal.see("the subscription is open");
    terminal.keys("some words");
    terminal.see("some words");
    assert!(!mode(&terminal).contains(LocalModes::ECHO), "a line is being edited");
    server.delete_account("alice");
    terminal.see("the account alice was deleted");
    assert!(terminal.talk.child.wait().unwrap().success());
    assert!(mode(&terminal).contains(LocalModes::ECHO | LocalModes::ICANON));
}
