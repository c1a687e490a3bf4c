//! The module's latest log lines and faults, for `replicator logs`. They are kept in memory, and aren't replicated.
//!
//! Every replica records the same lines for a log entry, so readers merge them by [`ModuleLine::ordinal`]. Only the
//! node that has run a query has its lines. Faults have their own ring buffer, so that a talkative module can't evict a
//! fault before an operator has looked up its id.

mod ring;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use replicator_environment::Clock;
use replicator_machine::CallLog;
use replicator_types::{LogIndex, Position, User};
use sha2::{Digest as _, Sha256};

pub use self::ring::KeptLines;
use self::ring::Rings;

/// Length at which a line is truncated.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// The prefixes by which a module gives a line its level (docs/reference/guest-abi.md).
const PREFIXES: [(&str, LineLevel); 3] =
    [("error: ", LineLevel::Error), ("warning: ", LineLevel::Warning), ("debug: ", LineLevel::Debug)];

/// Identifies a failed call to its caller, who doesn't get the fault's text. It is equal on all nodes, and depends only
/// on what the caller already knows: a hash of the text would confirm guesses about the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FaultId(u64);

impl FaultId {
    /// Returns the id for the log entry at `position`.
    #[must_use]
    pub fn of_entry(position: Position) -> Self {
        Self::of(&[b"entry", &position.epoch.0.to_le_bytes(), &position.index.0.to_le_bytes()])
    }

    /// Returns the id for a query. It doesn't depend on the state, so a live query that keeps failing keeps its result.
    #[must_use]
    pub fn of_query(user: Option<&User>, request: &[u8]) -> Self {
        Self::of(&[b"query", user.map_or("", User::as_str).as_bytes(), b"\xff", request])
    }

    fn of(parts: &[&[u8]]) -> Self {
        let hash = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part)).finalize();
        Self(u64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 has 32 bytes")))
    }
}

impl fmt::Display for FaultId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineLevel {
    Debug,
    Info,
    Warning,
    Error,
    /// The text of the trap that has ended a call.
    Fault,
}

/// A log line of the module, a fault, or a node's warning for the module's author.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleLine {
    pub source: Arc<LineSource>,
    /// The line's position among the lines of its log entry, from 1. 0 if only this node has the line.
    pub ordinal: u32,
    pub level: LineLevel,
    pub text: Box<str>,
}

/// The module call that a [`ModuleLine`] comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LineSource {
    /// The log time of the entry, or else the time of this node's clock, in microseconds since 1970.
    pub time_us: i64,
    /// The index of the log entry, or of the state that a query has read.
    pub index: LogIndex,
    pub method: Option<String>,
    pub user: Option<User>,
    /// Set if the call has ended with a fault.
    pub fault: Option<FaultId>,
}

/// Returns the method that a request's payload calls. Only the server layer knows the formats of requests.
pub type NameMethod = fn(&[u8]) -> Option<String>;

/// A client's request or query: its user and its payload.
pub(crate) type ClientCall<'a> = (Option<&'a User>, &'a [u8]);

/// The module's latest lines and faults on this node.
pub struct ModuleLog {
    rings: Mutex<Rings>,
    name_method: OnceLock<NameMethod>,
    /// The index of the last applied entry.
    applied: AtomicU64,
    clock: Arc<dyn Clock>,
}

impl ModuleLog {
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { rings: Mutex::default(), name_method: OnceLock::new(), applied: AtomicU64::new(0), clock }
    }

    /// Registers the function that fills in [`LineSource::method`]. Only the first registration has an effect.
    pub fn name_methods_with(&self, name_method: NameMethod) {
        let _ = self.name_method.set(name_method);
    }

    /// Returns the lines that were recorded after the first `count` lines of this process.
    #[must_use]
    pub fn lines_after(&self, count: u64) -> KeptLines {
        self.rings().lines_after(count)
    }

    /// Records a warning for the module's author, which no module call has written.
    pub fn warn(&self, text: &str) {
        let (time_us, index) = (self.clock.now_us(), LogIndex(self.applied.load(Relaxed)));
        let source = Arc::new(LineSource { time_us, index, ..LineSource::default() });
        self.rings().push(ModuleLine { source, ordinal: 0, level: LineLevel::Warning, text: truncate(text) });
    }

    /// Records the module calls of the entry at `position`. If the entry `is_replayed`, the node's log messages have
    /// shown it before, and don't repeat it.
    #[cold]
    pub(crate) fn record_entry(
        &self,
        position: Position,
        time_us: i64,
        request: Option<ClientCall<'_>>,
        calls: &[CallLog],
        is_replayed: bool,
    ) {
        let mut ordinals = 1..;
        for call in calls {
            let (user, payload) = request.unwrap_or((None, &call.timer));
            let fault = call.fault.as_ref().map(|_| FaultId::of_entry(position));
            let (method, user) = (self.method_of(payload), user.cloned());
            let source = LineSource { time_us, index: position.index, method, user, fault };
            if !is_replayed {
                trace(&source, call, "");
            }
            self.record(source, call, &mut ordinals);
        }
    }

    /// Records a query that has read the state at `index`. A live query runs again after most log entries, so if
    /// `is_live`, a fault is recorded only if its text is new. The lines show the caller's `account`, if any.
    #[cold]
    pub(crate) fn record_query(
        &self,
        index: LogIndex,
        (user, payload): ClientCall<'_>,
        account: Option<User>,
        call: &CallLog,
        is_live: bool,
    ) {
        let fault = call.fault.as_ref().map(|trap| (FaultId::of_query(user, payload), trap));
        if is_live && fault.is_some_and(|(id, trap)| self.rings().last_text_of(id) == Some(&trap.to_string())) {
            return;
        }
        let (time_us, method, fault) = (self.clock.now_us(), self.method_of(payload), fault.map(|(id, _)| id));
        let source = LineSource { time_us, index, method, user: account.or_else(|| user.cloned()), fault };
        trace(&source, call, "query: ");
        self.record(source, call, &mut std::iter::repeat(0));
    }

    #[inline]
    pub(crate) fn set_applied(&self, index: LogIndex) {
        self.applied.store(index.0, Relaxed);
    }

    /// Deletes the lines from before the erasure at `index`, which may quote deleted data.
    pub(crate) fn erase_before(&self, index: LogIndex) {
        self.rings().erase_before(index);
    }

    fn record(&self, source: LineSource, call: &CallLog, ordinals: &mut dyn Iterator<Item = u32>) {
        let (source, fault) = (Arc::new(source), call.fault.as_ref().map(ToString::to_string));
        let lines = call.lines.iter().map(|line| split_level(line));
        let lines = lines.chain(fault.as_deref().map(|text| (LineLevel::Fault, text)));
        let mut rings = self.rings();
        for ((level, text), ordinal) in lines.zip(ordinals) {
            rings.push(ModuleLine { source: source.clone(), ordinal, level, text: truncate(text) });
        }
    }

    fn method_of(&self, payload: &[u8]) -> Option<String> {
        self.name_method.get()?(payload)
    }

    fn rings(&self) -> MutexGuard<'_, Rings> {
        self.rings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes a call's lines, each after `prefix`, and its fault to the node's log messages.
fn trace(source: &LineSource, call: &CallLog, prefix: &str) {
    let (index, method) = (source.index.0, source.method.as_deref());
    for line in &call.lines {
        match split_level(line) {
            (LineLevel::Debug, text) => tracing::debug!(target: "module", index, "{prefix}{text}"),
            _ => tracing::info!(target: "module", index, "{prefix}{line}"),
        }
    }
    if let (Some(trap), Some(fault)) = (&call.fault, source.fault) {
        tracing::warn!(target: "module", index, method, %fault, "{prefix}the module trapped, and left no effect: {trap}");
    }
}

fn split_level(line: &str) -> (LineLevel, &str) {
    let found = PREFIXES.iter().find_map(|(prefix, level)| Some((*level, line.strip_prefix(prefix)?)));
    found.unwrap_or((LineLevel::Info, line))
}

fn truncate(text: &str) -> Box<str> {
    match text.len() {
        0..=TEXT_BYTES_MAX => text.into(),
        _ => [&text[..text.floor_char_boundary(TEXT_BYTES_MAX)], "…"].concat().into(),
    }
}
