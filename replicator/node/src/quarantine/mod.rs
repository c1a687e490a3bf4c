//! Tracks whether this replica's state is trusted (safety rule 20). [`crate::comparison`] decides that, by comparing
//! this replica's [`digests`] with its peers' digests.
//!
//! A replica that differs from a larger group of agreeing replicas is **quarantined**. In a tie, such as one against
//! one, both sides are **disputed**, and wait for another replica to break the tie. In either state a replica still
//! replicates, acknowledges and applies its log, which contains requests and no results. It serves no clients and takes
//! no images, and only a disputed replica still serves images from before the divergence.
//!
//! A file in the data directory preserves the state across restarts. A quarantined replica deletes the images that may
//! contain the divergent state, so a restart rebuilds its state machine.

mod digests;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use replicator_storage::StorageError;
use replicator_types::{Digest, DiskId, LogIndex, Sequence, SessionId, codec, codec::Format};
use serde::{Deserialize, Serialize};

use self::digests::Digests;
use crate::{
    error::NodeError,
    folder::{NodeFolder, blocking},
};

/// The end of the log message that reports a quarantine. Tools search the log for this text.
pub const DIVERGENCE_MESSAGE: &str = "this node answers no client from now on";
/// Delay between attempts to write the quarantine file on a full disk.
const STORE_RETRY: Duration = Duration::from_millis(500);

/// A detected divergence of this replica from its peers. Persisted in the quarantine file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// True if this replica is outvoted. False for a tie, in which it is unknown which side is right.
    pub outvoted: bool,
    /// Names and replica ids of the nodes that have the other state.
    pub against: Vec<(String, DiskId)>,
    /// True if the running digests (of outcomes and pushes) differ. False if only the state hashes differ.
    pub answers: bool,
    /// The last index at which the states were found to be equal.
    pub equal: Option<LogIndex>,
    /// The first index at which a difference was found.
    pub index: LogIndex,
    /// Whether `index` is exactly the first entry with a different result.
    pub exact: bool,
    /// This node's digest or state hash after the entry at `index`.
    pub here: Digest,
    /// The other replicas' digest or state hash after the entry at `index`.
    pub there: Digest,
    /// The request in the entry at `index`, if `exact` is true and the entry has one.
    pub request: Option<DivergentRequest>,
    /// When the difference was found, in microseconds since 1970.
    pub found_us: i64,
    /// Images up to this log index are trusted, because a majority had the same state there. `None` if no image is
    /// trusted.
    pub(crate) good: Option<LogIndex>,
    /// Whether all images after the index `good` were deleted.
    pub(crate) cleaned: bool,
}

impl Format for Divergence {
    const WHAT: &'static str = "quarantine note";
}

/// The first request with a different result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DivergentRequest {
    pub session: SessionId,
    /// The request's number in its session.
    pub sequence: Sequence,
    pub sha256: [u8; 32],
    pub bytes: u64,
    /// The beginning of the request, as text.
    pub preview: String,
}

impl Divergence {
    pub(crate) fn names(&self) -> String {
        let names: Vec<_> = self.against.iter().map(|(name, _)| name.as_str()).collect();
        match names.split_last() {
            None => "other replicas".into(),
            Some((last, [])) => (*last).to_owned(),
            Some((last, first)) => format!("{} and {last}", first.join(", ")),
        }
    }

    /// Describes the divergence for anybody who sees the status. Leaves out the request, which may be private, and its
    /// session, whose id is a secret.
    pub(crate) fn describe(&self) -> String {
        let names = self.names();
        let whose = match (self.outvoted, self.answers) {
            (true, true) => format!("quarantined: its answers differ from those of {names}"),
            (true, false) => format!("quarantined: its state differs from that of {names}, behind equal answers"),
            (false, true) => {
                format!("its answers differ from those of {names}, and no third replica tells whose are right")
            }
            (false, false) => {
                format!(
                    "its state differs from that of {names}, behind equal answers, and no third replica tells whose is right"
                )
            }
        };
        let (here, there) = (self.here, self.there);
        let place = match (self.exact, self.equal) {
            _ if self.here == self.there => return whose,
            (true, _) => format!("the first entry with another result is {}", self.index),
            (false, Some(equal)) => format!("they are equal up to entry {equal}, and differ at {}", self.index),
            (false, None) => format!("they differ at entry {}, or sooner", self.index),
        };
        format!("{whose}; {place}: {here} here, {there} there")
    }
}

/// Whether this replica's state is trusted, and the digests for checking it. Shared by all components that serve
/// clients or peers.
pub(crate) struct Quarantine {
    pub(crate) folder: NodeFolder,
    pub(crate) digests: Digests,
    /// True while the state is untrusted. Set as soon as a divergence is detected, before its details are recorded.
    silent: AtomicBool,
    known: Mutex<DivergenceState>,
}

struct DivergenceState {
    divergence: Option<Arc<Divergence>>,
    /// False from the detection of a divergence until the state machine is replaced.
    renewed: bool,
    /// The last log index at which a majority was found to have the same state as this node.
    confirmed: Option<LogIndex>,
    /// Describes for `status` what is being done about the divergence.
    remedy: String,
    /// Number of times that this process has marked its state machine as divergent.
    wrong_states: u64,
}

impl Quarantine {
    /// Loads the quarantine state from the data directory. A corrupt or undecodable quarantine file counts as a
    /// quarantine.
    pub(crate) fn open(folder: NodeFolder) -> Result<Self, StorageError> {
        let note = match folder.dir.quarantine() {
            Ok(note) => note.map(|note| codec::decode(&note).map_err(|error| error.to_string())),
            Err(error @ StorageError::Damaged { .. }) => Some(Err(error.to_string())),
            Err(error) => return Err(error),
        };
        let unreadable = |error: String| {
            tracing::error!(error, "can't read this node's quarantine file, so its state isn't trusted");
            Divergence { outvoted: true, ..Divergence::default() }
        };
        let note = note.map(|note| note.unwrap_or_else(unreadable));
        if let Some(divergence) = &note {
            tracing::error!("{}; it answers nothing until a comparison agrees", divergence.describe());
        }
        let silent = AtomicBool::new(note.is_some());
        let known = DivergenceState {
            divergence: note.map(Arc::new),
            renewed: true, // Each start rebuilds the machine, from the trusted images and the log.
            confirmed: None,
            remedy: "its state is rebuilt from the log, and compared".into(),
            wrong_states: 0,
        };
        Ok(Self { folder, digests: Digests::default(), silent, known: Mutex::new(known) })
    }

    fn known(&self) -> MutexGuard<'_, DivergenceState> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Acquire)
    }

    /// Stops serving clients immediately, even before a divergence is recorded.
    pub(crate) fn silence(&self) {
        self.silent.store(true, Ordering::Release);
    }

    /// Returns an error if this node's state isn't trusted.
    pub(crate) fn check(&self) -> Result<(), NodeError> {
        self.why_silent().map_or(Ok(()), |told| Err(NodeError::Quarantined(told)))
    }

    /// Returns why this replica's state is untrusted, or `None` if it is trusted.
    pub(crate) fn why_silent(&self) -> Option<String> {
        if !self.is_silent() {
            return None;
        }
        let DivergenceState { divergence, remedy, .. } = &*self.known();
        let told = divergence
            .as_ref()
            .map_or_else(|| "its state differs from that of other replicas".into(), |found| found.describe());
        Some(format!("{told}. It answers no clients; {remedy}"))
    }

    pub(crate) fn divergence(&self) -> Option<Arc<Divergence>> {
        self.known().divergence.clone()
    }

    /// Resets the digests for a new state machine, and marks it as rebuilt. `at` is its applied index and running
    /// digest.
    pub(crate) fn on_machine_replaced(&self, at: Option<(LogIndex, Digest)>) {
        self.digests.begin(at);
        self.known().renewed = true;
    }

    pub(crate) fn is_renewed(&self) -> bool {
        self.known().renewed
    }

    /// Marks the current state machine as divergent. Returns false if it was already marked.
    pub(crate) fn mark_machine_wrong(&self) -> bool {
        let mut known = self.known();
        known.wrong_states += 1;
        std::mem::replace(&mut known.renewed, false)
    }

    pub(crate) fn wrong_states(&self) -> u64 {
        self.known().wrong_states
    }

    /// Returns the highest log index of an image that may be served to peers, or `None` if no image may be served.
    pub(crate) fn gives_images_to(&self) -> Option<LogIndex> {
        match &self.known().divergence {
            _ if !self.is_silent() => Some(LogIndex(u64::MAX)),
            Some(found) if !found.outvoted => found.good,
            _ => None,
        }
    }

    /// Returns `Some(good)` if the images after the index `good` are untrusted, and not yet deleted. `Some(None)` means
    /// that all images must be deleted, and `None` that there is nothing to delete.
    pub(crate) fn to_be_cleaned(&self) -> Option<Option<LogIndex>> {
        self.divergence().filter(|found| found.outvoted && !found.cleaned).map(|found| found.good)
    }

    /// Records, durably, that the untrusted images were deleted.
    pub(crate) fn cleaned(&self) -> Result<(), StorageError> {
        let Some(found) = self.divergence() else { return Ok(()) };
        self.record_divergence(Divergence { cleaned: true, ..(*found).clone() })
    }

    /// Persists `found` in the quarantine file, without changing the in-memory state.
    fn store_divergence(&self, found: &Divergence) -> Result<(), StorageError> {
        self.folder.dir.set_quarantine(Some(codec::encode(found)))
    }

    /// Like [`Self::store_divergence`], but waits while the disk is full. Giving up would leave a silenced node without
    /// a recorded divergence, and comparisons that agree only end a recorded divergence.
    pub(crate) async fn store_divergence_when_possible(
        self: &Arc<Self>,
        found: &Divergence,
    ) -> Result<(), StorageError> {
        let mut has_warned = false;
        loop {
            let (quarantine, divergence) = (self.clone(), found.clone());
            match blocking(move || quarantine.store_divergence(&divergence)).await {
                Err(error) if error.is_full() => {
                    if !std::mem::replace(&mut has_warned, true) {
                        self.set_remedy("its repair needs free space on its disk".into());
                        let found = found.describe();
                        tracing::error!(%error, "{found}; {DIVERGENCE_MESSAGE}, and its repair needs free space");
                    }
                }
                stored => return stored,
            }
            tokio::time::sleep(STORE_RETRY).await;
        }
    }

    /// Stops serving clients, persists `found`, and only then publishes it, so that a reported divergence survives a
    /// crash. If persisting fails, `found` is still published, but may be forgotten at a restart.
    pub(crate) fn record_divergence(&self, found: Divergence) -> Result<(), StorageError> {
        self.silence();
        let noted = self.store_divergence(&found);
        self.known().divergence = Some(Arc::new(found));
        noted
    }

    /// Records, durably, that the state is trusted again.
    pub(crate) fn end_quarantine(&self) -> Result<(), StorageError> {
        self.folder.dir.set_quarantine(None)?;
        self.known().divergence = None;
        self.silent.store(false, Ordering::Release);
        Ok(())
    }

    pub(crate) fn confirmed_index(&self) -> Option<LogIndex> {
        self.known().confirmed
    }

    pub(crate) fn record_confirmed(&self, index: LogIndex) {
        let mut known = self.known();
        known.confirmed = known.confirmed.max(Some(index));
    }

    pub(crate) fn set_remedy(&self, what: String) {
        self.known().remedy = what;
    }
}

#[cfg(test)]
mod tests {
    use replicator_storage::NodeDir;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn divergence_found_on_a_full_disk_is_stored_once_there_is_space() {
        let scratch = tempfile::tempdir().expect("a folder");
        let folder = NodeFolder::new(NodeDir::open(scratch.path(), "n1").expect("it is blank"));
        let quarantine = Arc::new(Quarantine::open(folder.clone()).expect("it has no file"));
        // The first write fails with ENOSPC, and removes this link as its temporary file.
        let link = scratch.path().join("quarantine.new");
        std::os::unix::fs::symlink("/dev/full", &link).expect("a link");
        let found = Divergence { index: LogIndex(17), ..Divergence::default() };
        quarantine.store_divergence_when_possible(&found).await.expect("the second write succeeds");
        assert!(!link.is_symlink(), "no write has met the full disk");
        assert_eq!(Quarantine::open(folder).expect("it is readable").divergence().as_deref(), Some(&found));
    }

    #[test]
    fn public_divergence_report_omits_the_request() {
        let (session, preview) = (SessionId([0xab; 16]), "pay ann 5".to_owned());
        let request = DivergentRequest { session, sequence: Sequence(3), sha256: [0xcd; 32], bytes: 9, preview };
        let place = Divergence { index: LogIndex(17), exact: true, here: Digest(1), ..Divergence::default() };
        let found = Divergence { request: Some(request), ..place.clone() };
        assert!(found.describe().contains("the first entry with another result is 17"), "{}", found.describe());
        assert_eq!(found.describe(), place.describe());
    }
}
