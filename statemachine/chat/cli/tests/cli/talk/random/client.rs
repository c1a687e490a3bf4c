//! Runs the `chat` processes of one account, and checks their output with its [`Ledger`].

use std::{collections::BTreeSet, process::Stdio, sync::mpsc::RecvTimeoutError};

use replicator_proto::chat::v1::Message;
use rustix::process::Signal;
use serde_json::Value;

use super::{
    BELL,
    ledger::{Ledger, matches_room, unread},
};
use crate::{
    User,
    server::Server,
    talk::{PATIENCE, Talk, terminal::Terminal},
};

/// Enough rows for all messages of a run.
const ROWS: u16 = 200;
/// Enough columns for a status row that names all conversations.
const COLUMNS: u16 = 160;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// `chat -o json listen`, with or without `--count`.
    Listen,
    /// `chat -o json read`.
    Read,
    /// The interactive mode with `-o json`.
    Json,
    /// The interactive mode at a terminal.
    Terminal,
}

pub(super) struct Client {
    /// The process of [`Kind::Listen`] or [`Kind::Json`].
    process: Option<Talk>,
    terminal: Option<Terminal>,
    pub(super) user: User,
    pub(super) ledger: Ledger,
    kind: Kind,
    is_logged_in: bool,
    /// Whether `process` ends by itself, after `--count` messages.
    has_count: bool,
    /// The conversation that the terminal is known to show.
    room: Option<u64>,
}

impl Client {
    pub(super) fn new(server: &Server, name: &'static str, kind: Kind) -> Self {
        Self {
            process: None,
            terminal: None,
            user: User::new(server, name),
            ledger: Ledger::default(),
            kind,
            is_logged_in: false,
            has_count: false,
            room: None,
        }
    }

    fn history(&self, server: &Server) -> Vec<Message> {
        server.history(self.user.name)
    }

    /// Returns the ids of the conversations that have messages, except with [`BELL`].
    pub(super) fn conversations(&self, server: &Server) -> Vec<u64> {
        let mut history = self.history(server);
        history.retain(|message| message.from != BELL || message.notice.is_some());
        history.iter().map(|message| message.conversation).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn keeps_running(&self) -> bool {
        self.terminal.is_some() || (self.process.is_some() && !self.has_count)
    }

    fn run_json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.user.run(0, &[&["-o", "json"], args].concat()).0).unwrap()
    }

    /// Runs `chat login`. The interactive mode continues with the new login, whereas `listen` would end.
    pub(super) fn log_in_again(&mut self, server: &Server) {
        if self.kind == Kind::Listen && self.process.is_some() {
            return;
        }
        let login = self.run_json(&["login", self.user.name]);
        self.is_logged_in = true;
        if self.process.is_none() && self.terminal.is_none() {
            assert_eq!(login["unread"], unread(&self.history(server)).count(), "{login}");
        }
    }

    /// Waits until the client has shown the message `last_id`, and checks it. `count` limits the messages that one
    /// command shows, or is 0.
    pub(super) fn catch_up(&mut self, server: &Server, last_id: u64, count: u64) {
        if !self.is_logged_in {
            self.log_in_again(server);
        }
        if self.kind == Kind::Terminal {
            self.catch_up_terminal(server, last_id);
        } else {
            // Only the first command has a limit, which keeps the number of processes low.
            let mut count = count;
            while !self.ledger.has_announced(last_id) {
                match self.kind {
                    Kind::Read => self.read(server, std::mem::take(&mut count)),
                    _ if self.process.is_none() => self.start(std::mem::take(&mut count)),
                    _ => self.follow_line(server),
                }
            }
            self.ledger.check_lines(self.user.name, &self.history(server));
        }
        self.ledger.record_caught_up();
        if self.kind == Kind::Read {
            self.ledger.record_exit();
        }
    }

    fn read(&mut self, server: &Server, count: u64) {
        let (before, count) =
            (unread(&self.history(server)).collect::<Vec<_>>(), if count == 0 { 1_000 } else { count });
        let read = self.run_json(&["read", &count.to_string()]);
        let messages = read["messages"].as_array().unwrap();
        let (oldest, rest) = before.split_at(before.len().min(count as usize));
        assert_eq!(messages.iter().map(|message| message["id"].as_u64().unwrap()).collect::<Vec<_>>(), oldest, "read");
        assert_eq!(read["unread"], rest.len(), "{read}");
        assert_eq!(unread(&self.history(server)).collect::<Vec<_>>(), rest, "unread after {read}");
        messages.iter().for_each(|message| self.ledger.announce(self.user.name, message));
    }

    fn start(&mut self, count: u64) {
        self.has_count = self.kind == Kind::Listen && count % 2 == 1;
        let mut command = self.user.command(&["-o", "json"]);
        command.args((self.kind == Kind::Listen).then_some("listen")).stderr(Stdio::null());
        if self.has_count {
            command.args(["--count", &count.to_string()]);
        }
        self.process = Some(Talk::start(command));
    }

    /// Applies and returns the next line of `process`. Returns `None` at its end.
    fn next_line(&mut self) -> Option<Value> {
        let process = self.process.as_mut()?;
        let line = match process.output.recv_timeout(PATIENCE) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected) => return None,
            Err(error) => panic!("{}: {error}, after\n{}", self.user.name, process.heard.join("\n")),
        };
        let json = serde_json::from_str(&line).unwrap();
        process.heard.push(line);
        self.ledger.apply(self.user.name, &json);
        Some(json)
    }

    fn follow_line(&mut self, server: &Server) {
        if self.next_line().is_none() {
            assert_eq!((self.wait_for_exit(), self.has_count), (Some(0), true), "{} has ended", self.user.name);
            self.ledger.check_marks(self.user.name, &self.history(server));
        }
    }

    /// Applies the remaining lines of `process`, and returns its exit code.
    fn wait_for_exit(&mut self) -> Option<i32> {
        while self.next_line().is_some() {}
        self.process.take()?.child.wait().unwrap().code()
    }

    fn catch_up_terminal(&mut self, server: &Server, last_id: u64) {
        let history = self.history(server);
        let terminal = self.terminal.get_or_insert_with(|| Terminal::with_size(self.user.command(&[]), ROWS, COLUMNS));
        terminal.see(" unread · "); // Keys that are typed before the terminal is in raw mode have another meaning.
        if let Some(room) = self.room.take() {
            terminal.see(&format!(" by {BELL}"));
            terminal.wait("the room's history", |screen| matches_room(screen, &history, room));
            assert!(unread(&server.history(self.user.name)).any(|id| id == last_id), "#{last_id} wasn't on the screen");
        }
        terminal.keys("/to\r");
        let what = format!("a lobby with {:?}", self.ledger);
        terminal.wait(&what, |screen| screen.ends_with("\n> \n") && self.ledger.matches_lobby(screen, &history));
    }

    /// Opens a conversation at the terminal, if the client has one and has caught up. The room stays open.
    pub(super) fn open_room(&mut self, server: &Server, conversation: u64) {
        let history = self.history(server);
        let Some(terminal) = &mut self.terminal else { return };
        terminal.keys("/to\r");
        terminal.wait("the lobby", |screen| screen.ends_with("\n> \n"));
        terminal.keys(&format!("/to id:{conversation}\r"));
        terminal.wait(&format!("the history of conversation {conversation}"), |screen| {
            screen.ends_with(": \n") && matches_room(screen, &history, conversation)
        });
        self.room = Some(conversation);
    }

    pub(super) fn send(&mut self, to: &str, text: &str) {
        match (self.kind, &mut self.process, &mut self.terminal) {
            (Kind::Json, Some(process), _) => {
                process.say(&format!("@{to} {text}"));
                while self.next_line().unwrap()["event"] != "sent" {}
            }
            (_, _, Some(terminal)) => {
                terminal.keys(&format!("@{to} {text}\r"));
                terminal.see(&format!(" to {to}: {text}"));
            }
            _ => drop(self.user.run(0, &["send", to, text])),
        }
    }

    /// Ends a client that has caught up, which must then have marked all messages.
    pub(super) fn stop(&mut self, server: &Server) {
        if let Some(mut terminal) = self.terminal.take() {
            terminal.keys("\x04");
            assert!(terminal.talk.child.wait().unwrap().success());
        }
        match &mut self.process {
            Some(process) if self.kind == Kind::Listen => process.signal(Signal::INT),
            Some(process) => process.input = None,
            None => {}
        }
        self.wait_for_exit();
        assert_eq!(unread(&self.history(server)).next(), None, "{} has left a message unread", self.user.name);
        if self.kind != Kind::Listen {
            self.ledger.record_exit();
        }
    }

    /// `history` has the group's messages, which the account no longer sees.
    pub(super) fn record_leave(&mut self, group: u64, history: &[Message]) {
        self.ledger.record_leave(history);
        self.room.take_if(|room| *room == group);
    }

    /// After its session has ended, `listen` ends with an error, and the interactive mode logs in again.
    pub(super) fn follow_expiry(&mut self) {
        if self.kind == Kind::Listen && self.process.is_some() {
            let code = self.wait_for_exit();
            assert!(code == Some(1) || (code == Some(0) && self.has_count), "listen has ended with {code:?}");
        }
        self.is_logged_in = self.process.is_some() || self.terminal.is_some();
    }

    /// Waits until the client has noticed a restore, after which the account has `history`.
    pub(super) fn follow_restore(&mut self, history: &[Message]) {
        self.follow_expiry();
        while self.process.is_some() && self.next_line().unwrap()["event"] != "restored" {}
        if let Some(terminal) = &mut self.terminal {
            terminal.see("restored from a backup");
        }
        (self.ledger, self.room) = (Ledger::of_history(history), None);
    }
}
