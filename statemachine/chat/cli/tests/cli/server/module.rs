//! Runs a version of the chat module on a thread of its own, as it isn't `Send`.

use std::sync::mpsc;

use prost::Message as _;
use replicator_proto::chat::v1::{ChatQuery, chat_query::Action};
use statemachine::{
    SessionId, StateMachine as _,
    testing::{Harness, Outcome},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Current,
    /// The current module, except that it doesn't know `ListChanges`, like the module of release 0.7.
    WithoutFeed,
    One,
}

enum Machine {
    Current(Box<Harness<chat_module::Chat>>),
    One(Box<Harness<chat_v1_module::Chat>>),
}

/// Evaluates `$call` with the harness of either version.
macro_rules! with_harness {
    ($machine:expr, $harness:ident => $call:expr) => {
        match $machine {
            Machine::Current($harness) => $call,
            Machine::One($harness) => $call,
        }
    };
}

impl Machine {
    fn restore(version: Version, config: &[u8], schema: u32, chunks: &[Vec<u8>]) -> Self {
        match version {
            Version::One => Self::One(Box::new(Harness::restored(config, schema, chunks).unwrap())),
            _ => Self::Current(Box::new(Harness::restored(config, schema, chunks).unwrap())),
        }
    }
}

/// A snapshot, and the version that wrote it.
pub(crate) struct Backup(Version, Vec<Vec<u8>>);

type Job = Box<dyn FnOnce(Machine) -> Machine + Send>;

pub(super) struct Module {
    pub(super) version: Version,
    config: String,
    jobs: mpsc::Sender<Job>,
}

impl Module {
    pub(super) fn start(version: Version, config: String) -> Self {
        Self::from_backup(Backup(version, Vec::new()), config)
    }

    fn from_backup(Backup(version, chunks): Backup, config: String) -> Self {
        let schema = if version == Version::One { chat_v1_module::Chat::SCHEMA } else { chat_module::Chat::SCHEMA };
        let ((jobs, queued), bytes) = (mpsc::channel::<Job>(), config.clone().into_bytes());
        std::thread::spawn(move || {
            queued.into_iter().fold(Machine::restore(version, &bytes, schema, &chunks), |machine, job| job(machine));
        });
        Self { version, config, jobs }
    }

    fn call<T: Send + 'static>(&self, call: impl FnOnce(&mut Machine) -> T + Send + 'static) -> T {
        let (sender, result) = mpsc::channel();
        let job = move |mut machine| {
            sender.send(call(&mut machine)).unwrap();
            machine
        };
        self.jobs.send(Box::new(job)).unwrap();
        result.recv().unwrap()
    }

    pub(super) fn connect(&self) -> SessionId {
        self.call(|machine| with_harness!(machine, chat => chat.connect().session))
    }

    pub(super) fn disconnect(&self, session: SessionId) {
        self.call(move |machine| drop(with_harness!(machine, chat => chat.disconnect(session))));
    }

    pub(super) fn request(&self, session: SessionId, request: Vec<u8>) -> Outcome {
        self.call(move |machine| with_harness!(machine, chat => chat.request(session, &request)))
    }

    pub(super) fn query(&self, session: SessionId, mut query: ChatQuery) -> Outcome {
        // A module sees no action in a query whose action it doesn't know.
        query.action.take_if(|action| self.version == Version::WithoutFeed && matches!(action, Action::ListChanges(_)));
        self.call(move |machine| with_harness!(machine, chat => chat.query(session, &query.encode_to_vec())))
    }

    pub(super) fn swap(&mut self, version: Version) {
        assert_ne!(version, Version::One, "a rollback to version 1 isn't simulated");
        self.version = version;
        let config = self.config.clone().into_bytes();
        let swap =
            move |machine| Machine::Current(Box::new(with_harness!(machine, chat => chat.swap(&config).unwrap())));
        self.jobs.send(Box::new(swap)).unwrap();
    }

    pub(super) fn back_up(&self) -> Backup {
        Backup(self.version, self.call(|machine| with_harness!(machine, chat => chat.snapshot())))
    }

    /// Replaces the module and its state. Log indexes and session ids begin again.
    pub(super) fn restore(&mut self, backup: Backup) {
        *self = Self::from_backup(backup, self.config.clone());
    }
}
