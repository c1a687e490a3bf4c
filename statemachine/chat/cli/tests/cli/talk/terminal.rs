//! Tests the interactive mode at a terminal.

use std::{
    fs::File,
    io::{Read, Write},
    process::Command,
    sync::mpsc,
    thread,
    time::Instant,
};

use replicator_proto::chat::v1::{Mute, TypingNotice, Unsend, chat_push::Event, chat_request::Action};
use rustix::{
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
    termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize},
};

use super::{PATIENCE, Talk, WAIT_MAX, couple, wait_until};
use crate::{User, server::Server};

/// A running `chat` at a pseudo-terminal.
pub(crate) struct Terminal {
    pub(super) talk: Talk,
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
    fn start(command: Command) -> Self {
        Self::with_size(command, 24, 80)
    }

    /// Starts `chat` with `args` for a user who types passwords.
    pub(crate) fn attended(user: &User, args: &[&str]) -> Self {
        // `chat` asks for passwords at its controlling terminal. `setsid --ctty` makes standard input that terminal.
        let (chat, mut command) = (user.command(args), Command::new("setsid"));
        command.arg("--ctty").arg(chat.get_program()).args(args).env_clear();
        command.envs(chat.get_envs().filter_map(|(key, value)| Some((key, value?))));
        command.env("PATH", "/usr/bin:/bin").env_remove("CHAT_PASSWORD");
        Self::start(command)
    }

    pub(super) fn with_size(mut command: Command, rows: u16, columns: u16) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let slave = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
        let slave = File::options().read(true).write(true).open(slave).unwrap();
        tcsetwinsize(&slave, size(rows, columns)).unwrap();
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

    pub(super) fn keys(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for a prompt, and types a line.
    pub(crate) fn answer(&mut self, prompt: &str, line: &str) {
        self.see(prompt);
        self.keys(&format!("{line}\r"));
    }

    pub(crate) fn text(&self) -> String {
        self.screen.text()
    }

    /// Waits until the program ends, and returns whether its exit code is 0.
    pub(crate) fn succeeds(&mut self) -> bool {
        self.talk.child.wait().unwrap().success()
    }

    /// Waits until the terminal shows a text.
    pub(crate) fn see(&mut self, wanted: &str) {
        self.wait(wanted, |screen| screen.contains(wanted));
    }

    pub(super) fn wait(&mut self, what: &str, reached: impl Fn(&str) -> bool) {
        let (mut shown, mut end) = (self.screen.text(), Instant::now() + PATIENCE);
        let began = Instant::now();
        while !reached(&self.screen.text()) {
            assert!(began.elapsed() < WAIT_MAX, "{what:?} didn't come within {WAIT_MAX:?}, only\n{shown}");
            // The time limit begins again whenever the screen changes.
            if self.screen.text() != shown {
                (shown, end) = (self.screen.text(), Instant::now() + PATIENCE);
            }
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
    let mut terminal = Terminal::attended(&alice, &[]);
    terminal.see("alice · 0 unread");
    alice.run(0, &["logout"]);
    terminal.see("/login asks for the password");
    terminal.keys("@bob not lost\r/to bob\r");
    terminal.see("bob not opened");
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

#[test]
fn lines_typed_ahead_go_to_the_conversation_that_is_being_opened() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    server.enter("carl");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    server.set_paused(true);
    terminal.keys("@nobody x\r/to typo\rimportant\r/to carl\r");
    terminal.see("2 on the way");
    server.set_paused(false);
    let texts = ["to carl: ", "not sent to nobody", "called typo", "to whom?"];
    terminal.wait("all errors in carl's room", |screen| texts.iter().all(|text| screen.contains(text)));
    terminal.keys("/to bob\rone\r/group party carl\rtypo\x03two\r/quit\r");
    assert!(terminal.talk.child.wait().unwrap().success());
    assert_eq!(server.texts("bob"), ["one"]);
    assert_eq!(server.history("carl").last().unwrap().text, "two");
}

#[test]
fn line_typed_after_a_failed_group_goes_to_nobody() {
    let (server, alice) = with_backlog(0, "");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    for group in ["party nobody", "\"party bob", ""] {
        terminal.keys(&format!("/to bob\r/group {group}\rsurprise\r"));
    }
    terminal.keys("@bob last\r/quit\r");
    assert!(terminal.succeeds());
    assert_eq!(server.texts("bob"), ["last"]);
}

#[test]
fn user_can_quit_while_a_name_is_being_resolved() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    server.set_paused(true);
    terminal.keys("/to bob\rtyped ahead\x03\x03");
    terminal.see("may not have been sent");
    assert_eq!(terminal.talk.child.wait().unwrap().code(), Some(1));
}

#[test]
fn draft_survives_the_deletion_of_a_conversations_only_message() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    server.deliver("bob", "alice", "oops");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    terminal.keys("/to bob\r");
    terminal.see("to bob:");
    terminal.keys("my answer");
    terminal.see("my answer");
    server.request("bob", Action::Unsend(Unsend { message_id: 1 }));
    server.enter("eve");
    server.deliver("eve", "alice", "later");
    terminal.see("1 by eve");
    terminal.keys(" goes on\r");
    wait_until("it is sent", || !server.texts("bob").is_empty());
    assert_eq!(server.texts("bob"), ["my answer goes on"]);
}

/// Returns a chat in which bob has sent alice the messages `line 1.` to `line {count}.`, each followed by `end`.
fn with_backlog(count: u32, end: &str) -> (Server, User) {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    (1..=count).for_each(|n| server.deliver("bob", "alice", &format!("line {n}.{end}")));
    (server, alice)
}

#[test]
fn terminal_takes_lines_before_the_feed_has_answered() {
    let (server, alice) = with_backlog(3, "");
    server.set_feed_paused(true);
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("You are alice; 3 unread");
    terminal.keys("@bob at once\r");
    terminal.see("alice to bob: at once");
    server.set_feed_paused(false);
    terminal.see("line 3.");
}

#[test]
fn lobby_loads_one_screen_of_a_backlog_and_counts_the_rest() {
    let (server, alice) = with_backlog(2_000, "");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("1982 by bob");
    terminal.see("/to NAME chooses");
    let texts = ["You are alice; 2000 unread", "line 1.", "line 18.", "/mark-read", "alice · 1982 unread"];
    assert!(texts.iter().all(|text| terminal.text().contains(text)), "{}", terminal.text());
    // A mark of this message would cover the messages that were skipped.
    server.deliver("bob", "alice", "new");
    terminal.see("bob: new");
    terminal.keys("/quit\r");
    assert!(terminal.succeeds());
    assert_eq!((server.unread("alice"), server.fetched_count()), (1_983, 19));
}

#[test]
fn opened_conversation_is_marked_once_its_backlog_was_on_the_screen() {
    let (server, alice) = with_backlog(150, "");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("132 by bob");
    terminal.keys("/to bob\r");
    terminal.see("line 150.");
    server.wait_for("the lobby's marks", || (server.unread("alice") == 132).then_some(()));
    // A key scrolls by 20 rows. The fourth reaches the top of the first 100 messages, and loads the older ones.
    for top in [111, 91, 71, 51, 50, 31] {
        if top != 50 {
            terminal.keys("\x1b[5~"); // PgUp
        }
        terminal.see(&format!("line {top}."));
    }
    assert_eq!(server.unread("alice"), 132);
    terminal.keys("\x1b[5~");
    terminal.see("alice · 0 unread");
    server.wait_for("the marks", || (server.unread("alice") == 0).then_some(()));
}

#[test]
fn read_continues_after_the_lobby_and_mark_read_marks_the_rest() {
    let (server, alice) = with_backlog(51, "");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("33 by bob");
    // The feed confirms the lobby's marks before it shows this deletion.
    server.wait_for("the lobby's marks", || (server.unread("alice") == 33).then_some(()));
    server.request("bob", Action::Unsend(Unsend { message_id: 51 }));
    terminal.see("32 by bob");
    terminal.keys("/read 2\r/read 1\r");
    terminal.see("29 more unread");
    let counts = [19, 20, 21, 22].map(|n| terminal.text().matches(&format!("line {n}.")).count());
    assert_eq!(counts, [1, 1, 1, 0], "{}", terminal.text());
    server.wait_for("the marks", || (server.unread("alice") == 29).then_some(()));
    terminal.keys("/mark-read\r");
    terminal.see("marked 29 messages as read");
    terminal.see("alice · 0 unread");
    server.deliver("bob", "alice", "new");
    server.wait_for("the next mark", || (server.unread("alice") == 0).then_some(()));
}

#[test]
fn alt_a_visits_each_unread_conversation_and_muted_ones_last() {
    let server = Server::start(1);
    let (alice, _) = couple(&server);
    for name in ["builds", "team"] {
        let conversation = server.create_group("alice", name, &["bob"]);
        server.request("alice", Action::Mute(Mute { conversation, is_muted: name == "builds" }));
        (0..50).for_each(|_| server.post("bob", conversation, name));
    }
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("50 by team");
    assert!(!terminal.text().contains("by builds"), "{}", terminal.text());
    for prompt in ["to team: \n", "to builds: \n", "to team: \n"] {
        terminal.keys("\x1ba");
        terminal.wait(prompt, |screen| screen.ends_with(prompt));
    }
}

#[test]
fn running_terminal_skips_a_flood_and_leaves_it_unread() {
    let (server, alice) = with_backlog(0, "");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    server.set_feed_paused(true);
    (1..=3_000).for_each(|n| server.deliver("bob", "alice", &format!("line {n}.")));
    server.set_feed_paused(false);
    terminal.see("more is unread");
    terminal.keys("/to bob\r");
    terminal.see("line 3000.");
    let (fetched, unread) = (server.fetched_count(), server.unread("alice"));
    assert!(fetched < 1_500 && unread > 2_900, "{fetched} fetched, {unread} unread");
}

#[test]
fn backlog_stays_unread_until_it_was_on_the_screen() {
    let (server, alice) = with_backlog(15, "\nsecond row");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    terminal.see("alice · 15 unread");
    assert!(!terminal.screen.text().contains("line 1."), "{}", terminal.screen.text());
    terminal.keys("\x1b[5~"); // PgUp
    terminal.see("line 1.");
    wait_until("all are marked", || server.unread("alice") == 0);
}

#[test]
fn page_up_skips_no_message_under_a_tall_draft_and_a_command_scrolls_down() {
    let (_server, alice) = with_backlog(60, "");
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("42 by bob");
    terminal.keys("/to bob\r");
    terminal.see("line 60.");
    terminal.keys(&format!("{}end", "x".repeat(800)));
    terminal.see("end");
    let top = (1..=60).find(|n| terminal.screen.text().contains(&format!("line {n}."))).unwrap();
    terminal.keys("\x1b[5~"); // PgUp
    terminal.see(&format!("line {}.", top - 1));
    terminal.keys("\x03/read 1\r");
    terminal.see("line 19.");
}

#[test]
fn message_whose_beginning_was_not_painted_stays_unread() {
    let (server, alice) = with_backlog(0, "");
    server.enter("eve");
    // 22 rows are for messages, and the last note takes one.
    server.deliver("eve", "alice", "urgent\nits end");
    (0..10).for_each(|_| server.deliver("bob", "alice", "later\nsecond row"));
    let mut terminal = Terminal::start(alice.command(&[]));
    terminal.see("/to NAME chooses");
    assert!(terminal.text().contains("its end") && !terminal.text().contains("urgent"), "{}", terminal.text());
    terminal.keys("/who\r");
    terminal.see("Not here");
    assert!(terminal.screen.text().contains("1 by eve"), "{}", terminal.screen.text());
}
