//! A property test: real `chat` processes follow a chat with random changes and faults.
//!
//! Each account has one [`Client`], of its own [`Kind`], and a second device with which the test acts. So a read mark
//! can come only from that client. Properties:
//! - A client shows each received message as new exactly once, and ends up with the contents that `ListHistory` has.
//! - A message is marked as read only if the client has shown it.
//!
//! The seed decides the steps, but not how they interleave with the processes. `CHAT_SEEDS=100..400` selects seeds.

mod client;
mod ledger;

use std::{env, thread};

use replicator_proto::chat::v1::{self as chat, chat_request::Action, chat_response::Result as Reply};

use self::client::{Client, Kind};
use crate::server::Server;

const STEPS: u64 = 80;
const CLIENTS: [(&str, Kind); 4] =
    [("lisa", Kind::Listen), ("rene", Kind::Read), ("jason", Kind::Json), ("terry", Kind::Terminal)];
/// An account without a client. A client that shows its last message has processed all earlier changes.
const BELL: &str = "bell";

#[test]
fn clients_show_each_message_once() {
    let seeds = env::var("CHAT_SEEDS").map_or(0..6, |seeds| {
        let (first, end) = seeds.split_once("..").expect("CHAT_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    seeds.for_each(|seed| World::start(seed).run());
}

/// The generator SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len().max(1) as u64) as usize).cloned()
    }
}

struct World {
    clients: Vec<Client>,
    server: Server,
    seed: u64,
    random: Random,
    groups: Vec<u64>,
    /// The steps so far, for the report of a failure.
    trace: Vec<String>,
}

impl Drop for World {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}\nrepeat with CHAT_SEEDS={}..{}", self.trace.join("\n"), self.seed, self.seed + 1);
        }
    }
}

impl World {
    fn start(seed: u64) -> Self {
        let server = Server::with_defaults();
        let clients = CLIENTS.map(|(name, kind)| Client::new(&server, name, kind)).into();
        Self { clients, server, seed, random: Random(seed), groups: Vec::new(), trace: Vec::new() }
    }

    fn run(mut self) {
        self.enter();
        self.create_groups();
        // These messages precede the first logins.
        (0..6).for_each(|_| self.send());
        let (swap_at, restore_at) = (self.random.below(STEPS), STEPS / 2 + self.random.below(STEPS / 2));
        let (backup_at, mut backup) = (self.random.below(restore_at), None);
        for step in 0..STEPS {
            if step == backup_at {
                self.trace.push("back up".to_owned());
                backup = Some((self.server.back_up(), self.groups.clone()));
            }
            if step == swap_at {
                self.swap();
            }
            if let Some((backup, groups)) = backup.take_if(|_| step == restore_at) {
                self.trace.push("restore".to_owned());
                self.server.set_paused(true);
                self.server.restore(backup);
                self.groups = groups;
                self.enter();
                let histories = CLIENTS.map(|(name, _)| self.server.history(name));
                self.server.set_paused(false);
                self.clients.iter_mut().zip(histories).for_each(|(client, history)| client.follow_restore(&history));
            }
            self.step();
        }
        for at in 0..CLIENTS.len() {
            self.catch_up(at);
            let client = &mut self.clients[at];
            for conversation in client.conversations(&self.server) {
                client.open_room(&self.server, conversation);
            }
            self.stop(at);
        }
    }

    fn enter(&self) {
        CLIENTS.iter().map(|(name, _)| *name).chain([BELL]).for_each(|name| self.server.enter(name));
    }

    fn create_groups(&mut self) {
        let names = CLIENTS.map(|(name, _)| name);
        self.groups =
            vec![self.server.create_group(BELL, "all", &names), self.server.create_group(BELL, "some", &names[2..])];
    }

    fn step(&mut self) {
        let at = self.random.below(CLIENTS.len() as u64) as usize;
        match self.random.below(100) {
            0..20 => self.send(),
            20..28 => self.send_burst(),
            28..52 => self.change_message(CLIENTS[at].0),
            52..62 => self.change_membership(at),
            62..66 => {
                self.trace.push("drop events".to_owned());
                self.server.set_dropping_events(true);
            }
            66..69 => {
                self.trace.push("repeat events".to_owned());
                self.server.repeat_events(1 + self.random.below(12) as usize, self.random.below(2) == 0);
            }
            69..73 => {
                self.trace.push("pause".to_owned());
                self.server.set_paused(true);
            }
            73..75 => {
                self.trace.push("expire the sessions".to_owned());
                self.server.set_paused(false);
                self.server.forget_sessions();
                self.clients.iter_mut().for_each(Client::follow_expiry);
            }
            75..78 => {
                self.trace.push(format!("log in {}", CLIENTS[at].0));
                self.server.set_paused(false);
                self.clients[at].log_in_again(&self.server);
            }
            78..81 => self.stop(at),
            81..85 => self.read_elsewhere(at),
            85..89 => self.type_message(at),
            _ => {
                self.catch_up(at);
                if let Some(conversation) = self.random.pick(&self.clients[at].conversations(&self.server)) {
                    self.clients[at].open_room(&self.server, conversation);
                }
            }
        }
    }

    /// Executes a request on the second device of an account. The module may refuse it.
    fn request(&mut self, name: &str, action: Action) -> Reply {
        self.trace.push(format!("{name}: {action:?}"));
        self.server.request(name, action)
    }

    /// Returns a text that no other message has.
    fn text(&self) -> String {
        format!("t{}", self.trace.len())
    }

    /// Sends a message to a group, to another account, or to the sender.
    fn send(&mut self) {
        let (from, to, group) = self.choose_recipient();
        self.send_to(from, to, group);
    }

    /// Sends three messages to one conversation. Their events may be lost, and may then come late and reversed.
    fn send_burst(&mut self) {
        let (from, to, group) = self.choose_recipient();
        for _ in 0..3 {
            let drops_events = self.random.below(2) == 0;
            self.trace.push(format!("drop events: {drops_events}"));
            self.server.set_dropping_events(drops_events);
            self.send_to(from, to, group);
        }
        self.server.repeat_events(self.random.below(6) as usize, true);
    }

    /// Returns a sender, an account, and the group to which the sender writes instead, if any.
    fn choose_recipient(&mut self) -> (&'static str, &'static str, Option<u64>) {
        let [from, to] = [(); 2].map(|()| self.random.pick(&CLIENTS).unwrap().0);
        (from, to, self.random.pick(&self.groups).filter(|_| self.random.below(3) > 0))
    }

    fn send_to(&mut self, from: &str, to: &str, group: Option<u64>) {
        let action = match group {
            Some(conversation) => Action::Post(chat::Post { conversation, text: self.text(), ..Default::default() }),
            None => Action::Send(chat::Send { to: to.to_owned(), text: self.text() }),
        };
        let to = matches!(action, Action::Send(_)).then_some(to);
        if let Reply::Sent(sent) = self.request(from, action) {
            self.record_sent(sent.message_id, from, to);
        }
    }

    /// Tells the ledgers of a new message. `to` is `None` for a group.
    fn record_sent(&mut self, id: u64, from: &str, to: Option<&str>) {
        self.trace.push(format!("  is #{id}"));
        for Client { user, ledger, .. } in &mut self.clients {
            let is_visible = self.server.history(user.name).iter().any(|message| message.id == id);
            if !is_visible {
                ledger.excuse(id);
            } else if to.map_or(from != user.name, |to| to == user.name) {
                ledger.expect(id);
            }
        }
    }

    /// Edits, deletes or reacts to one of the last messages that an account sees.
    fn change_message(&mut self, name: &str) {
        let history = self.server.history(name);
        let recent = history.iter().rev().filter(|message| message.notice.is_none() && message.from != BELL).take(6);
        let Some(message) = self.random.pick(&recent.collect::<Vec<_>>()) else { return };
        let (message_id, reaction) = (message.id, self.random.pick(&["", "yes", "no"]).unwrap().to_owned());
        let (name, action) = match self.random.below(5) {
            0 => (&*message.from, Action::Unsend(chat::Unsend { message_id })),
            1 | 2 => (&*message.from, Action::Edit(chat::Edit { message_id, text: self.text(), to: String::new() })),
            _ => (name, Action::React(chat::React { message_id, reaction })),
        };
        let is_deletion = matches!(action, Action::Unsend(_));
        if !matches!(self.request(name, action), Reply::Error(_)) {
            self.clients.iter_mut().for_each(|client| client.ledger.record_change(message_id, is_deletion));
        }
    }

    /// Lets an account join a group, or leave it, which gives the group a new topic.
    fn change_membership(&mut self, at: usize) {
        let (name, Some(conversation)) = (CLIENTS[at].0, self.random.pick(&self.groups)) else { return };
        let mut history = self.server.history(name);
        history.retain(|message| message.conversation == conversation);
        if history.is_empty() {
            self.request(BELL, Action::Invite(chat::Invite { conversation, accounts: vec![name.to_owned()] }));
            return;
        }
        match self.random.below(2) {
            0 => self.request(name, Action::LeaveGroup(chat::LeaveGroup { conversation })),
            _ => {
                self.request(BELL, Action::RemoveMember(chat::RemoveMember { conversation, account: name.to_owned() }))
            }
        };
        self.clients[at].record_leave(conversation, &history);
    }

    fn swap(&mut self) {
        self.trace.push("swap".to_owned());
        self.server.swap();
        self.clients.iter_mut().for_each(|client| client.ledger.record_swap());
    }

    /// Sends a message from [`BELL`] to a client, whose event isn't lost. The client queries the feed before it shows the
    /// message, as its poll would do.
    fn ring(&mut self, at: usize) -> chat::Sent {
        self.server.set_dropping_events(false);
        self.server.signal_changes();
        let name = CLIENTS[at].0;
        let send = Action::Send(chat::Send { to: name.to_owned(), text: self.text() });
        let Reply::Sent(sent) = self.request(BELL, send) else { panic!("{name} can't be reached") };
        self.record_sent(sent.message_id, BELL, Some(name));
        sent
    }

    /// Starts a client unless it runs, waits until it has processed all changes, and checks what it shows.
    fn catch_up(&mut self, at: usize) {
        self.trace.push(format!("catch up {}", CLIENTS[at].0));
        let (last_id, count) = (self.ring(at).message_id, self.random.below(6));
        self.server.set_paused(false);
        self.clients[at].catch_up(&self.server, last_id, count);
    }

    fn stop(&mut self, at: usize) {
        self.catch_up(at);
        self.trace.push(format!("stop {}", CLIENTS[at].0));
        self.clients[at].stop(&self.server);
    }

    /// Marks a message on the second device before the running client can fetch it. The client must still show it.
    fn read_elsewhere(&mut self, at: usize) {
        self.catch_up(at);
        if self.clients[at].keeps_running() {
            self.server.set_paused(true);
            let message_ids = vec![self.ring(at).message_id];
            self.request(CLIENTS[at].0, Action::MarkRead(chat::MarkRead { message_ids }));
            self.catch_up(at);
        }
    }

    /// Sends a message to another account with the client itself.
    fn type_message(&mut self, at: usize) {
        self.catch_up(at);
        let (from, to, text) = (CLIENTS[at].0, CLIENTS[(at + 1) % CLIENTS.len()].0, self.text());
        self.trace.push(format!("{from} types {text} to {to}"));
        self.clients[at].send(to, &text);
        let find = || self.server.history(to).into_iter().find(|message| message.text == text);
        let id = self.server.wait_for("the typed message", find).id;
        self.record_sent(id, from, Some(to));
    }
}
