//! Runs the chat module on a thread of its own, as it isn't `Send`.

use std::sync::mpsc;

use chat_module::Chat;
use prost::Message as _;
use replicator_proto::chat::v1::ChatQuery;
use statemachine::{
    SessionId, StateMachine as _,
    testing::{Harness, Outcome},
};

/// The chunks of a snapshot.
pub(crate) struct Backup(Vec<Vec<u8>>);

type Job = Box<dyn FnOnce(Harness<Chat>) -> Harness<Chat> + Send>;

pub(super) struct Module {
    config: String,
    jobs: mpsc::Sender<Job>,
}

impl Module {
    pub(super) fn start(config: String) -> Self {
        Self::from_backup(Backup(Vec::new()), config)
    }

    fn from_backup(Backup(chunks): Backup, config: String) -> Self {
        let ((jobs, queued), bytes) = (mpsc::channel::<Job>(), config.clone().into_bytes());
        std::thread::spawn(move || {
            queued.into_iter().fold(Harness::restored(&bytes, Chat::SCHEMA, &chunks).unwrap(), |chat, job| job(chat));
        });
        Self { config, jobs }
    }

    fn call<T: Send + 'static>(&self, call: impl FnOnce(&mut Harness<Chat>) -> T + Send + 'static) -> T {
        let (sender, result) = mpsc::channel();
        let job = move |mut chat| {
            sender.send(call(&mut chat)).unwrap();
            chat
        };
        self.jobs.send(Box::new(job)).unwrap();
        result.recv().unwrap()
    }

    pub(super) fn connect(&self) -> SessionId {
        self.call(|chat| chat.connect().session)
    }

    pub(super) fn set_user(&self, session: SessionId, user: String) {
        self.call(move |chat| chat.set_user(session, Some(&user)));
    }

    pub(super) fn disconnect(&self, session: SessionId) {
        self.call(move |chat| drop(chat.disconnect(session)));
    }

    pub(super) fn request(&self, session: SessionId, request: Vec<u8>) -> Outcome {
        self.call(move |chat| chat.request(session, &request))
    }

    pub(super) fn query(&self, session: SessionId, query: ChatQuery) -> Outcome {
        self.call(move |chat| chat.query(session, &query.encode_to_vec()))
    }

    /// Swaps the module for itself, which empties its journal.
    pub(super) fn swap(&self) {
        let config = self.config.clone().into_bytes();
        self.jobs.send(Box::new(move |chat| chat.swap(&config).unwrap())).unwrap();
    }

    /// Makes the ids of further sessions belong to the next lineage.
    pub(super) fn begin_lineage(&self) {
        self.call(Harness::recover);
    }

    pub(super) fn back_up(&self) -> Backup {
        Backup(self.call(Harness::snapshot))
    }

    /// Replaces the module and its state. Log indexes and session ids begin again.
    pub(super) fn restore(&mut self, backup: Backup) {
        *self = Self::from_backup(backup, self.config.clone());
    }
}
