//! Invariants of the whole state, checked after every step of random scripts.

use std::collections::BTreeSet;

use ed25519_dalek::{Signer, SigningKey};
use proptest::prelude::*;
use prost::Message;
use replicator_proto::chat::v1::{
    AddDevice, Announce, ChatQuery, ChatRequest, CreateGroup, DeleteAccount, DeleteMessages, Edit, EndLogin,
    EraseAccount, File, GetAccount, Invite, LeaveGroup, ListAccounts, ListConversations, ListHistory, ListMessages,
    Login, Logout, MarkRead, Mute, Post, Presence, React, ReadMany, ReadNext, ReadUpTo, Register, RemoveMember, Send,
    SetAdmin, Typing, Unsend, Upload, WhoAmI, chat_query, chat_request::Action,
};
use statemachine::{SessionId, testing::Harness};

use crate::{Chat, accounts::Account, mentions::EVERYONE, message::StoredMessage};

/// Small limits, so that scripts reach them.
const CONFIG: &[u8] = b"max_text_bytes=1000\nmax_mailbox_messages=4\nmax_accounts=3\nmax_account_sessions=2\n\
                        max_stored_bytes=65536\nmax_answer_bytes=1024\nmax_conversation_messages=9\nmax_file_bytes=65536\n\
                        registration=open";
const NAMES: [&str; 5] = ["ada", "bob", "eve", "no such", "zoë"];
const SESSIONS: usize = 4;

impl Chat {
    fn check(&self) {
        let mut sessions = 0;
        for account in self.accounts.by_name() {
            self.check_account(account);
            sessions += account.sessions.len();
        }
        assert_eq!(sessions, self.logins.by_use().count());
        assert!(self.accounts.len() as u64 <= self.config.accounts_max);
        for (id, group) in &self.groups {
            assert!(*id < self.accounts.next_id && self.accounts.get(*id).is_none() && !group.members.is_empty());
            assert!(group.messages.len() as u64 <= self.config.conversation_messages_max);
            assert!(group.members.iter().all(|member| self.accounts.get(*member).unwrap().seats.contains_key(id)));
            assert!(group.admins.is_subset(&group.members) && !group.admins.is_empty());
            let having = |has: fn(&StoredMessage<'_>) -> bool| {
                self.messages.since(0).filter(move |(_, message)| message.to == *id && has(message)).map(|(id, _)| id)
            };
            assert!(group.messages.after(0).eq(having(|_| true)));
            assert!(group.notices.after(0).eq(having(|message| message.extras.notice.is_some())));
            assert!(group.to_everyone.after(0).eq(having(|message| message.extras.mentions.contains(&EVERYONE))));
        }
        self.check_messages();
        let files = self.files.sent().map(|(_, data)| data).chain(self.files.uploads().map(|(_, data)| data));
        assert_eq!(files.map(|data| data.len() as u64 + 1_024).sum::<u64>(), self.files.bytes());
        assert!(self.files.bytes() <= self.config.file_bytes_max);
        assert!(self.files.uploads().all(|(session, _)| self.logins.get(session).is_ok()));
    }

    fn check_account(&self, account: &Account) {
        let id = account.identity.id;
        assert!(id < self.accounts.next_id);
        assert_eq!(self.accounts.get(id).unwrap().identity, account.identity);
        assert!(account.sessions.is_sorted() && account.sessions.len() as u64 <= self.config.account_sessions_max);
        for session in &account.sessions {
            let login = self.logins.login(*session).unwrap();
            assert_eq!(login.identity, account.identity);
            assert!(login.device.is_none_or(|device| account.devices.iter().any(|known| known.id == device)));
        }
        assert!(account.mailbox.unread.len() as u64 <= self.config.mailbox_messages_max);
        let direct = account.seats.values().filter(|seat| seat.peer.is_some());
        let unread: BTreeSet<u64> = direct.flat_map(|seat| seat.unread.after(0)).collect();
        assert!(account.mailbox.unread.after(0).eq(unread));
        for message in account.mailbox.received.after(0) {
            let from = self.messages.get(message).unwrap().from;
            assert!(self.holds(id, from, message), "a mailbox's messages are in conversations");
            assert!(self.accounts.is_deleted(from) || self.holds(from, id, message), "and their senders have them");
        }
        for (conversation, seat) in &account.seats {
            match self.groups.get(conversation) {
                Some(group) => assert!(group.members.contains(&id) && seat.held.is_empty() && seat.peer.is_none()),
                None => assert!(!seat.held.is_empty() && seat.peer.is_some()),
            }
            assert!(seat.held.len() as u64 <= self.config.conversation_messages_max);
            self.check_unread(account, *conversation);
            for message in seat.held.after(0) {
                let stored = self.messages.get(message).expect("messages that are held exist");
                assert_eq!(stored.conversation(id), *conversation);
                assert!(
                    stored.from == id || account.mailbox.received.contains(message),
                    "what was received is in the mailbox"
                );
            }
        }
    }

    /// Compares the unread counts with those that a visit of each message gives.
    fn check_unread(&self, account: &Account, conversation: u64) {
        let (own, seat) = (&account.identity, &account.seats[&conversation]);
        let thread = self.thread(account, conversation).unwrap().after(0);
        let messages = thread.map(|id| (id, self.messages.get(id).unwrap()));
        let is_unread = |(id, message): &(u64, StoredMessage<'_>)| match seat.peer {
            Some(_) => account.mailbox.unread.contains(*id),
            None if message.extras.notice.is_none() => *id > seat.read_id && message.from != own.id,
            None => *id > seat.read_id && message.added_names().iter().any(|name| **name == *own.name),
        };
        let expected: Vec<_> = messages.filter(is_unread).collect();
        let mentions = expected.iter().filter(|(_, message)| message.mentions_account(own.id)).count();
        let unread = self.unread(account, conversation);
        assert_eq!((unread.count(), unread.count_mentions()), (expected.len() as u32, mentions as u32));
        let found = std::iter::successors(unread.first_after(0), |id| unread.first_after(*id));
        assert!(found.eq(expected.iter().map(|(id, _)| *id)));
    }

    fn check_messages(&self) {
        let mut bytes = 0;
        for (id, message) in self.messages.since(0) {
            assert!(id > 0 && id < self.messages.next_id);
            bytes += message.stored_bytes();
            let (from, to) = (message.from, message.to);
            let group = self.groups.get(&to);
            let is_held = group.is_some_and(|group| group.messages.contains(id))
                || self.holds(from, to, id)
                || self.holds(to, from, id);
            assert!(is_held || !self.cleaner.is_idle(), "message {id} is lost for ever");
        }
        assert_eq!(bytes, self.messages.stored_bytes);
        assert!(bytes <= self.config.stored_bytes_max);
    }
}

/// One step of a random script. The numbers are indexes into `Run::sessions` and `NAMES`.
#[derive(Debug, Clone)]
enum Step {
    Register(usize),
    Login(usize, usize),
    Act(usize, Action),
    Reconnect(usize),
    Tick,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let name = 0..NAMES.len();
    let session = 0..SESSIONS;
    let ids = || prop::collection::vec(0..20u64, 0..4);
    let action = prop_oneof![
        8 => (name.clone(), 0..1_100usize).prop_map(|(to, len)| {
            Action::Send(Send { to: NAMES[to].to_owned(), text: "x".repeat(len) })
        }),
        2 => (0..4u32).prop_map(|limit| Action::ReadNext(ReadNext { limit })),
        1 => ids().prop_map(|message_ids| Action::MarkRead(MarkRead { message_ids })),
        2 => ids().prop_map(|message_ids| Action::DeleteMessages(DeleteMessages { message_ids })),
        2 => (0..20u64, prop_oneof![Just(""), Just("\u{1f44d}"), Just("a b")]).prop_map(|(message_id, reaction)| {
            Action::React(React { message_id, reaction: reaction.to_owned() })
        }),
        2 => (name.clone(), 0..20u64, 0..1_100usize).prop_map(|(to, message_id, len)| {
            Action::Edit(Edit { to: if to < 2 { NAMES[to].to_owned() } else { String::new() }, message_id, text: mentioning(len) })
        }),
        1 => Just(Action::Logout(Logout {})),
        1 => Just(Action::DeleteAccount(DeleteAccount {})),
        12 => later_action(),
    ];
    let step = prop_oneof![
        2 => name.clone().prop_map(Step::Register),
        4 => (session.clone(), name).prop_map(|(session, name)| Step::Login(session, name)),
        10 => (session.clone(), action).prop_map(|(session, action)| Step::Act(session, action)),
        1 => session.prop_map(Step::Reconnect),
        1 => Just(Step::Tick),
    ];
    prop::collection::vec(step, 0..80)
}

/// Generates a request about conversations. Ids of conversations are small numbers, which accounts and groups share.
fn later_action() -> impl Strategy<Value = Action> {
    let names = || prop::collection::vec((0..NAMES.len()).prop_map(|name| NAMES[name].to_owned()), 0..3);
    let group = || prop_oneof![Just(3), 1..9u64];
    prop_oneof![
        6 => (group(), 0..20u64, 0..600usize, any::<bool>()).prop_map(|(conversation, reply_to, len, has_file)| {
            let reply_to = if reply_to % 3 == 0 { reply_to } else { 0 };
            let file = has_file.then(|| File { name: "a.png".to_owned(), ..File::default() });
            Action::Post(Post { conversation, text: mentioning(2 * len), reply_to, file, ..Post::default() })
        }),
        2 => (0..20u64).prop_map(|message_id| Action::Unsend(Unsend { message_id })),
        2 => (group(), 0..20u64).prop_map(|(conversation, message_id)| Action::ReadUpTo(ReadUpTo { conversation, message_id })),
        1 => (0..20u64).prop_map(|all_up_to| Action::ReadMany(ReadMany { all_up_to, ..ReadMany::default() })),
        2 => names().prop_map(|members| Action::CreateGroup(CreateGroup { name: "us".to_owned(), members })),
        1 => (group(), names()).prop_map(|(conversation, accounts)| Action::Invite(Invite { conversation, accounts })),
        1 => group().prop_map(|conversation| Action::LeaveGroup(LeaveGroup { conversation })),
        1 => (group(), 0..NAMES.len()).prop_map(|(conversation, name)| {
            Action::RemoveMember(RemoveMember { conversation, account: NAMES[name].to_owned() })
        }),
        2 => (group(), 0..NAMES.len(), any::<bool>()).prop_map(|(conversation, name, is_admin)| {
            Action::SetAdmin(SetAdmin { conversation, account: NAMES[name].to_owned(), is_admin })
        }),
        1 => (group(), any::<bool>()).prop_map(|(conversation, is_muted)| Action::Mute(Mute { conversation, is_muted })),
        2 => (any::<bool>(), 1..40_000usize).prop_map(|(is_begin, len)| {
            Action::Upload(Upload { offset: if is_begin { 0 } else { 1 }, data: vec![7; if is_begin { 1 } else { len }] })
        }),
        2 => Just(Action::AddDevice(AddDevice { public_key: key("x").verifying_key().to_bytes().to_vec(), name: "x".to_owned() })),
        1 => (1..9u64).prop_map(|login_id| Action::EndLogin(EndLogin { login_id })),
        1 => Just(Action::EraseAccount(EraseAccount {})),
    ]
}

/// Returns a text of about `len` bytes, which mentions an account or everyone.
fn mentioning(len: usize) -> String {
    format!("@{} {}", NAMES.get(len % 7).unwrap_or(&"everyone"), "z".repeat(len))
}

fn key(name: &str) -> SigningKey {
    let mut bytes = [1; 32];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    SigningKey::from_bytes(&bytes)
}

fn encode(action: Action) -> Vec<u8> {
    ChatRequest { action: Some(action) }.encode_to_vec()
}

fn register(name: &str) -> Vec<u8> {
    let public_key = key(name).verifying_key().to_bytes().to_vec();
    encode(Action::Register(Register { account: name.to_owned(), public_key }))
}

fn login(session: SessionId, name: &str) -> Vec<u8> {
    let message = [b"chat.v1 login\0", &session.0[..], name.as_bytes()].concat();
    let signature = key(name).sign(&message).to_bytes().to_vec();
    encode(Action::Login(Login { account: name.to_owned(), signature }))
}

struct Run {
    harness: Harness<Chat>,
    sessions: Vec<SessionId>,
}

impl Run {
    fn new() -> Self {
        let mut harness = Harness::new(CONFIG).unwrap();
        let sessions = (0..SESSIONS).map(|_| harness.connect().session).collect();
        let mut run = Self { harness, sessions };
        // Two members of a group are logged in from the start, as random steps seldom get so far.
        let group = Action::CreateGroup(CreateGroup { name: "us".to_owned(), members: vec![NAMES[1].to_owned()] });
        for step in [Step::Register(0), Step::Register(1), Step::Login(0, 0), Step::Login(1, 1), Step::Act(0, group)] {
            run.step(&step);
        }
        run
    }

    /// Executes a step. Returns all answers and events, and then the answers to all queries.
    fn step(&mut self, step: &Step) -> Vec<Vec<u8>> {
        let outcome = match step {
            Step::Register(name) => self.harness.request(self.sessions[0], &register(NAMES[*name])),
            Step::Login(session, name) => {
                let session = self.sessions[*session];
                self.harness.request(session, &login(session, NAMES[*name]))
            }
            Step::Act(session, action) => self.harness.request(self.sessions[*session], &encode(action.clone())),
            Step::Reconnect(session) => {
                let closed = self.harness.disconnect(self.sessions[*session]);
                self.sessions[*session] = self.harness.connect().session;
                closed
            }
            Step::Tick => self.harness.tick(),
        };
        self.harness.machine().check();
        let mut said = vec![outcome.reply().to_vec()];
        said.extend(outcome.pushes.into_iter().map(|push| [&push.to[..], &push.payload].concat()));
        for session in &self.sessions {
            for action in [
                chat_query::Action::ListAccounts(ListAccounts::default()),
                chat_query::Action::ListMessages(ListMessages::default()),
                chat_query::Action::ListMessages(ListMessages { last: true, page_size: 2, ..Default::default() }),
                chat_query::Action::WhoAmI(WhoAmI {}),
                chat_query::Action::ListConversations(ListConversations::default()),
                chat_query::Action::ListHistory(ListHistory { conversation: 1, ..Default::default() }),
                chat_query::Action::GetAccount(GetAccount {}),
                chat_query::Action::Typing(Typing { to: NAMES[0].to_owned() }),
                chat_query::Action::Announce(Announce {
                    presence: Presence::Here.into(),
                    to: NAMES.map(str::to_owned).to_vec(),
                    asks: true,
                }),
            ] {
                let query = ChatQuery { action: Some(action) }.encode_to_vec();
                let answer = self.harness.query(*session, &query);
                said.push(answer.reply().to_vec());
                said.extend(answer.pushes.into_iter().map(|push| [&push.to[..], &push.payload].concat()));
            }
        }
        said
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn scripts_keep_the_invariants_and_are_deterministic(steps in steps()) {
        let (mut one, mut other) = (Run::new(), Run::new());
        for step in &steps {
            prop_assert_eq!(one.step(step), other.step(step), "{:?}", step);
        }
        prop_assert_eq!(one.harness.snapshot(), other.harness.snapshot());
    }

    #[test]
    fn restored_machine_answers_like_the_original(steps in steps(), at in 0..80usize, max in 1..200usize) {
        let (before, after) = steps.split_at(at.min(steps.len()));
        let (mut one, mut other) = (Run::new(), Run::new());
        for step in before {
            one.step(step);
            other.step(step);
        }
        let chunks = one.harness.snapshot_in_chunks(max);
        let mut restored = Harness::<Chat>::restored(CONFIG, <Chat as statemachine::StateMachine>::SCHEMA, &chunks).unwrap();
        prop_assert_eq!(restored.snapshot_in_chunks(max), chunks);
        one.harness = one.harness.swap(CONFIG).unwrap();
        one.harness.machine().check();
        for step in after {
            prop_assert_eq!(one.step(step), other.step(step), "{:?}", step);
        }
    }
}
