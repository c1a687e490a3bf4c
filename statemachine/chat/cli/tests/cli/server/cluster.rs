//! Lets a test act as another device of an account, disturb the clients, and swap or restore the module.

use argon2::{Algorithm, Argon2, Params};
use ed25519_dalek::{Signer as _, SigningKey};
use replicator_proto::chat::v1::{
    self as chat, chat_query::Action as Query, chat_request::Action, chat_response::Result as Reply,
};
use sha2::{Digest as _, Sha256};

use super::{Server, module::Backup};
use crate::talk::PATIENCE;

impl Server {
    /// Registers an account if it is new, with the password of a [`crate::User`]. Logs in with a session that only the
    /// test uses, so that all clients of the account get the events of the test's requests.
    pub(crate) fn enter(&self, name: &str) {
        let salt = Sha256::new().chain_update(b"chat.v1 account\0").chain_update(name).finalize();
        let mut secret = [0; 32];
        Argon2::new(Algorithm::Argon2id, argon2::Version::V0x13, Params::new(19_456, 2, 1, Some(32)).unwrap())
            .hash_password_into(format!("secret of {name}").as_bytes(), &salt[..16], &mut secret)
            .unwrap();
        self.enter_with_key(name, &secret);
    }

    /// Like [`Server::enter`], for an account without a password, which saves the key derivation.
    pub(crate) fn enter_with_key(&self, name: &str, secret: &[u8; 32]) {
        let (key, session) = (SigningKey::from_bytes(secret), self.node.state().connect());
        self.node.state().devices.insert(name.to_owned(), session);
        self.node.state().chat.set_user(session, format!("certificate:{name}"));
        let public_key = key.verifying_key().to_bytes().to_vec();
        self.request(name, Action::Register(chat::Register { account: name.to_owned(), public_key }));
        let signature = key.sign(&[b"chat.v1 login\0", &session.0[..], name.as_bytes()].concat()).to_vec();
        self.act(name, Action::Login(chat::Login { account: name.to_owned(), signature }));
    }

    /// Creates a group, and returns its id.
    pub(crate) fn create_group(&self, admin: &str, name: &str, members: &[&str]) -> u64 {
        let members = members.iter().map(ToString::to_string).collect();
        match self.request(admin, Action::CreateGroup(chat::CreateGroup { name: name.to_owned(), members })) {
            Reply::Conversation(group) => group.id,
            reply => panic!("{reply:?}"),
        }
    }

    /// Sends a message to a conversation.
    pub(crate) fn post(&self, from: &str, conversation: u64, text: &str) {
        self.act(from, Action::Post(chat::Post { conversation, text: text.to_owned(), ..Default::default() }));
    }

    /// Returns the messages of all conversations of an account, in order.
    pub(crate) fn history(&self, account: &str) -> Vec<chat::Message> {
        let mut state = self.node.state();
        let (session, page_size) = (state.session_of(account), 1_000);
        let Reply::Conversations(listed) = state.ask(session, Query::ListConversations(Default::default())) else {
            panic!("the conversations of {account} aren't listed")
        };
        let queries = (listed.conversations.iter())
            .map(|one| Query::ListHistory(chat::ListHistory { conversation: one.id, page_size, ..Default::default() }));
        let pages = queries.map(|query| match state.ask(session, query) {
            Reply::Messages(page) => page.messages,
            reply => panic!("{reply:?}"),
        });
        let mut messages: Vec<_> = pages.flatten().collect();
        messages.sort_by_key(|message| message.id);
        messages
    }

    /// Waits until `find` returns a value. Calls it again after each request.
    pub(crate) fn wait_for<T>(&self, what: &str, find: impl Fn() -> Option<T>) -> T {
        let mut changed = self.node.changed.subscribe();
        loop {
            if let Some(found) = find() {
                return found;
            }
            let waited = self.runtime.block_on(async { tokio::time::timeout(PATIENCE, changed.changed()).await });
            assert!(waited.is_ok(), "{what}: not reached");
        }
    }

    /// Holds back the calls and events of all clients, or releases them.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.node.is_paused.send_replace(is_paused);
    }

    /// Holds back the clients' queries of the feed, or releases them.
    pub(crate) fn set_feed_paused(&self, is_paused: bool) {
        self.node.is_feed_paused.send_replace(is_paused);
    }

    /// Sets whether the events of further requests are lost.
    pub(crate) fn set_dropping_events(&self, drops_events: bool) {
        self.node.state().drops_events = drops_events;
    }

    /// Delivers the last `count` events in a new log entry, also those that were dropped. With `is_reversed`, the newest
    /// comes first.
    pub(crate) fn repeat_events(&self, count: usize, is_reversed: bool) {
        let mut state = self.node.state();
        let mut events = state.emitted[state.emitted.len().saturating_sub(count)..].to_vec();
        if is_reversed {
            events.reverse();
        }
        state.connect();
        state.retain(events);
        self.node.changed.send_replace(());
    }

    /// Sends all sessions an event that says nothing, after which clients must query the feed.
    pub(crate) fn signal_changes(&self) {
        let mut state = self.node.state();
        state.connect();
        let events: Vec<_> = state.connected.iter().map(|session| (session.0, Vec::new())).collect();
        state.retain(events);
        self.node.changed.send_replace(());
    }

    pub(crate) fn swap(&self) {
        let mut state = self.node.state();
        state.connect(); // Stands for the log entry of the swap.
        state.chat.swap();
    }

    pub(crate) fn back_up(&self) -> Backup {
        self.node.state().chat.back_up()
    }

    /// Restores a backup in a new lineage, which ends all sessions. Message ids and log indexes are used again.
    pub(crate) fn restore(&self, backup: Backup) {
        let mut state = self.node.state();
        state.chat.restore(backup);
        // Use up the ids of the old sessions, and log out those that are in the backup.
        for sessions in state.connected.chunk_by(|one, next| one.lineage() == next.lineage()) {
            sessions.iter().for_each(|_| state.chat.disconnect(state.chat.connect()));
            state.chat.begin_lineage();
        }
        (state.lineage, state.log_index) = (state.lineage + 1, 2 * state.connected.len() as u64);
        (state.sessions, state.devices, state.pushes, state.emitted) = Default::default();
        self.node.changed.send_replace(());
    }
}
