//! The chat server as a replicated state machine: accounts, the sessions that are logged in to them, and their
//! mailboxes.
//!
//! `proto/chat/v1/chat.proto` defines and documents all requests, queries, responses and events. A request is fully
//! validated before it changes anything, so a rejected request has no effect.
//!
//! ```text
//! bytes ─▶ requests ─┬▶ credentials, devices ─▶ logins   authentication: keys and logged-in sessions
//!          queries ──┼▶ posting, changes ─┬▶ capacity    rejects new data in a full chat
//!                    │                    ├▶ messages    all messages, encoded, in segments
//!                    │                    └▶ indexing    their ids in mailboxes, conversations and groups
//!                    ├▶ conversations, groups, admins    who is in them, mentions, history, search
//!                    ├▶ feed ─▶ journal, unread          what has changed since a cursor; which messages are unread
//!                    ├▶ files, notices                   pictures; events that queries push
//!                    └▶ settings, admission              limits, invitations and blocks, for the cluster's operators
//! timer ─┬▶ notifications ─▶ web_push                    for browsers whose page is closed
//!        └▶ cleaning, retention                          deletes unreferenced messages; deletes old ones if asked to
//! full chat ─▶ compaction                                merges the gaps that deletions have left in the heap
//! connect ─▶ lineage                                     ends all device keys after a restore
//! snapshot, restoring, migration: the whole state, as records; showing: requests and records as JSON, for people
//! ```
//!
//! The module's memory limits the stored data. The size of a response and the work of a call are bounded, so no client
//! can exhaust the module's fuel. Only the search for a group's next unread message grows with a conversation: it skips
//! notices and the caller's own messages.
#![forbid(unsafe_code)]

mod accounts;
mod admins;
mod admission;
mod capacity;
mod changes;
mod cleaning;
mod compaction;
mod config;
mod conversations;
mod credentials;
mod devices;
mod encode;
mod feed;
mod files;
mod groups;
mod ids;
mod indexing;
#[cfg(test)]
mod invariants;
mod journal;
mod lineage;
mod logins;
mod mailbox;
mod mentions;
mod message;
mod messages;
mod migration;
mod names;
mod notices;
mod notifications;
mod posting;
mod queries;
mod records;
mod refusal;
mod requests;
mod restoring;
mod retention;
mod search;
mod settings;
mod showing;
mod snapshot;
mod unread;
mod web_push;
mod wildcard;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use statemachine::{Context, Output, Shown, StateMachine, export, setup};

use crate::{
    accounts::Accounts, admission::Admission, cleaning::Cleaner, compaction::Compaction, config::Config, files::Files,
    groups::Group, journal::Journal, lineage::Lineage, logins::Logins, message::ConversationId, messages::Messages,
    notifications::Notifications,
};

#[derive(Debug)]
pub struct Chat {
    /// The effective settings: the genesis configuration, overridden by `changed_settings`.
    config: Config,
    /// The settings that were changed since the cluster began, with their values.
    changed_settings: BTreeMap<String, String>,
    accounts: Accounts,
    admission: Admission,
    logins: Logins,
    messages: Messages,
    groups: BTreeMap<ConversationId, Group>,
    files: Files,
    journal: Journal,
    cleaner: Cleaner,
    compaction: Compaction,
    notifications: Notifications,
    lineage: Lineage,
    /// Bytes by which texts may grow before [`Chat::check_memory`] tests the free memory again.
    credit_bytes: Cell<u64>,
    /// An unused allocation that each query frees before it builds its response, because the heap of a full chat may be
    /// too fragmented for that. The host discards a query's changes to the memory, which restores the allocation.
    query_reserve: RefCell<Vec<u8>>,
}

export!(Chat, planned);

impl StateMachine for Chat {
    const APP: &'static str = "chat";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    /// The formats are in `snapshot.rs`.
    const SCHEMA: u32 = 5;
    const ACCEPTS_FROM: &'static [u32] = &[1, 2, 3, 4];
    const TICKS: bool = true;
    const TIMERS: bool = true;
    const USERS: bool = true;

    fn show(shown: Shown<'_>) -> Option<String> {
        showing::show(shown).map(|json| json.to_string())
    }

    fn init(config: &[u8]) -> Result<Self, String> {
        let config = Config::parse(config)?;
        if !config.operators.is_empty() && !setup::is_swap() {
            return Err("operators can't be in the configuration, because anybody could register these names; \
                        register the accounts, and then run `chat settings operators=…`"
                .to_owned());
        }
        Ok(Self {
            config,
            changed_settings: BTreeMap::new(),
            accounts: Accounts::default(),
            admission: Admission::default(),
            logins: Logins::default(),
            messages: Messages::default(),
            groups: BTreeMap::new(),
            files: Files::default(),
            journal: Journal::default(),
            cleaner: Cleaner::default(),
            compaction: Compaction::default(),
            notifications: Notifications::default(),
            lineage: Lineage::default(),
            credit_bytes: Cell::new(0),
            query_reserve: RefCell::new(Vec::with_capacity(capacity::QUERY_RESERVE_BYTES)),
        })
    }

    fn apply(&mut self, context: &Context, request: &[u8], output: &mut Output) {
        self.journal.begin_entry(context.index);
        let totals = self.totals();
        let mut result = self.execute(context, request, output);
        if result.as_ref().is_err_and(|refusal| self.reclaim_memory(refusal)) {
            result = self.execute(context, request, output);
        }
        match result {
            Ok(()) => {
                self.logins.used(context.session);
                self.log_nearly_full(totals, output);
            }
            Err(refusal) => refusal.reply(output),
        }
    }

    fn query(&self, context: &Context, request: &[u8], output: &mut Output) {
        drop(self.query_reserve.take());
        if let Err(refusal) = self.answer(context, request, output) {
            refusal.reply(output);
        }
    }

    fn connect(&mut self, context: &Context, output: &mut Output) {
        self.note_lineage(context, output);
    }

    fn disconnect(&mut self, context: &Context, output: &mut Output) {
        self.note_lineage(context, output);
        self.leave(context.session, context.time_us);
    }

    /// Called instead of [`timer`](Self::timer) while the cluster's feature level has no timers. No notifications are
    /// sent then.
    fn tick(&mut self, context: &Context, output: &mut Output) {
        self.journal.begin_entry(context.index);
        self.replace_stale_topics(context, output);
        self.clean(output);
        self.delete_expired(context.time_us);
        self.compact();
    }

    fn timer(&mut self, context: &Context, output: &mut Output) {
        self.create_web_push_key(context);
        if self.send_notification(context, output) {
            output.reply(b"a notification");
        } else {
            self.tick(context, output);
        }
    }

    fn timer_failed(&mut self, _context: &Context, reason: &str, output: &mut Output) {
        self.drop_notification();
        output.log(&format!("a notification wasn't sent: {reason}"));
    }

    fn answer(&mut self, _context: &Context, fetch: [u8; 16], answer: &[u8], output: &mut Output) {
        self.take_push_answer(fetch, answer, output);
    }

    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        self.records()
    }

    fn restore(&mut self, schema: u32, record: &[u8]) -> Result<(), String> {
        self.restore_record(schema, record)
    }

    fn restored(&mut self, schema: u32) -> Result<(), String> {
        if schema < 5 {
            self.finish_migration();
        }
        self.drop_missing_operators();
        Ok(())
    }
}
