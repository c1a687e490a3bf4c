//! Downloads a base snapshot and the log after it, up to a target state, for offline replay.
//!
//! A corrupt object is skipped if an older base or a second writer's log piece can replace it. Otherwise the download
//! fails. It never falls back to an earlier state than the target.
//!
//! Only some entries have a digest. A digest covers all earlier entries, so a state is verified by the next digest at
//! or after it.

use futures::{FutureExt as _, StreamExt as _, stream};
use replicator_machine::{Command, Entry, with_apply_stack};
use replicator_offline::{DownloadedHistory, History as _, InMemoryHistory, OfflineError, RecordedDigest, Replay};
use replicator_storage::{SavedOrigin, SavedSnapshot};
use replicator_terminal::utc;
use replicator_types::{Digest, LogIndex};

use crate::{
    BackupError, Catalog, Fault, HistoryId, Moment, Store,
    error::fault_of,
    names::{BaseName, ObjectName, engine_id},
    piece::{Piece, find_difference, time_after},
};

/// Maximum number of concurrent downloads of log pieces. Most pieces are small, so the store's latency limits
/// throughput.
const PIECES_AT_ONCE_MAX: u64 = 64;
/// Approximate limit on the total size of the log pieces being downloaded concurrently.
const BYTES_AT_ONCE: u64 = 16 << 20;

/// A progress callback, called with the bytes received so far and the expected total.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// The target state of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    Newest,
    /// The last state whose log timestamp is at or before this time, in microseconds since the Unix epoch.
    Time(i64),
    /// The state after this entry.
    Index(u64),
}

impl Goal {
    const fn includes(self, moment: Moment) -> bool {
        match self {
            Self::Newest => true,
            Self::Time(time_us) => moment.time_us <= time_us,
            Self::Index(index) => moment.log_index <= index,
        }
    }
}

/// A downloaded base snapshot, and the log entries after it.
pub struct Download {
    /// The snapshot, the log and the cluster's recorded digests. The log may extend beyond `end`.
    pub history: DownloadedHistory,
    /// The history in the store that was read.
    pub source: HistoryId,
    pub origin: SavedOrigin,
    /// The last downloaded state at or before the restore target.
    pub end: Moment,
    /// The objects that couldn't be used.
    pub faults: Vec<Fault>,
    /// The pieces that were read.
    pub(crate) read: Vec<ObjectName>,
    /// The log positions that have a recorded digest, oldest first.
    pub(crate) recorded: Vec<Moment>,
    /// The position of the last downloaded entry.
    last: Moment,
    /// The log timestamp of the entry after `end`, if that entry was downloaded.
    next_us: Option<i64>,
    /// Whether the log ends at a wasm engine upgrade. Replay can't cross an upgrade, so later states need a later base.
    pub(crate) is_upgraded: bool,
    /// Whether the last appended entry has the timestamp 0, as when the nodes' clocks disagree after a restart.
    has_no_time: bool,
    /// Whether the real time of the last appended entry is unknown: its timestamp is 0, or it is a tick right after such
    /// an entry.
    is_unstamped: bool,
    /// Whether entries without a timestamp follow `end`. They may have been written before the target time.
    pub omits_unstamped: bool,
}

/// Downloads the base snapshot and log entries that are needed to restore the state at `goal`.
///
/// # Errors
/// [`BackupError::Damaged`] if a required object is missing or corrupt, and [`BackupError::Usage`] if that state was
/// never backed up. The message names the nearest restorable state, if any.
pub async fn download(
    store: &Store,
    history: HistoryId,
    goal: Goal,
    progress: Progress<'_>,
) -> anyhow::Result<Download> {
    let mut catalog = Catalog::without_log(store, history).await?;
    let (bases, mut faults) = (catalog.complete_bases(), Vec::new());
    for base in bases.iter().rev().filter(|base| goal.includes(base.moment())) {
        catalog.list_log(store, base.index).await?;
        let downloaded = fault_of(Download::from_base(store, &catalog, *base, goal, progress).await)?;
        let has_faults = !downloaded.as_ref().is_ok_and(|download| download.faults.is_empty());
        if has_faults && !Catalog::without_log(store, history).await?.bases.contains_key(base) {
            // The base was pruned during the download, so start over with the bases that are left.
            return Box::pin(download(store, history, goal, progress)).await;
        }
        match downloaded {
            Ok(mut download) => {
                download.faults.append(&mut faults);
                download.check_goal(&catalog, *base, goal)?;
                download.compare_next_digest()?;
                return Ok(download);
            }
            Err(message) => faults.push(Fault { needed_until: base.index, message }),
        }
    }
    if bases.is_empty() {
        catalog.list_log(store, 0).await?;
        faults = catalog.missing();
    }
    let later = match bases.iter().find(|base| !goal.includes(base.moment())) {
        Some(base) => format!("the backup begins later, at {}", base.moment()),
        None => format!("{store} has no whole base, so nothing can be restored"),
    };
    Err(match faults.first() {
        Some(fault) => BackupError::Damaged(format!("{}; {later}", fault.message)).into(),
        None => BackupError::Usage(later).into(),
    })
}

impl Download {
    /// Downloads `base`, and the log up to `goal` or the first hole. A corrupt base is an error, whereas corrupt log
    /// pieces are recorded in `faults`.
    pub(crate) async fn from_base(
        store: &Store,
        catalog: &Catalog,
        base: BaseName,
        goal: Goal,
        progress: Progress<'_>,
    ) -> anyhow::Result<Self> {
        let until = match goal {
            Goal::Newest => u64::MAX,
            Goal::Index(index) => index,
            Goal::Time(time_us) => {
                // The log's clock may have been set back, so earlier pieces can have timestamps after the target.
                let included =
                    catalog.pieces_within(base.index, u64::MAX).filter(|(piece, _)| piece.time_us <= time_us);
                included.map(|(piece, _)| piece.last).max().unwrap_or(base.index) + 1
            }
        };
        let (history, pieces) = (catalog.history, Vec::from_iter(catalog.pieces_within(base.index, until)));
        let log_bytes: u64 = pieces.iter().map(|(_, bytes)| bytes).sum();
        let (mut done, total) = (0, catalog.bases[&base].bytes + log_bytes);
        let mut received = |bytes| {
            done += bytes;
            progress(done, total);
        };
        let mut download = Self::begin(history, base, base.get(store, history, &mut received).await?)?;
        let at_once = (BYTES_AT_ONCE * pieces.len() as u64 / log_bytes.max(1)).clamp(1, PIECES_AT_ONCE_MAX) as usize;
        let get =
            |(name, bytes)| store.get(history, ObjectName::Piece(name)).map(move |content| (name, bytes, content));
        let mut contents = stream::iter(catalog.pieces_within(base.index, u64::MAX)).map(get).buffered(at_once);
        // The entries of the piece with the highest last index so far. Pieces arrive sorted by first index, so this
        // piece contains every overlap with the next.
        let mut furthest = Vec::new();
        while let Some((name, bytes, content)) = contents.next().await {
            if download.is_upgraded || name.first > until && download.next_digest().is_some() {
                break;
            }
            let object = ObjectName::Piece(name);
            download.read.push(object);
            match fault_of(content.and_then(|content| Piece::decode(history, name, &content)))? {
                Ok(_) if name.first > download.last.log_index + 1 => break,
                Ok(piece) => {
                    if let Some(index) = find_difference(&furthest, &piece.entries) {
                        let why =
                            format!("has another entry {index} than a second piece: two clusters have written here");
                        download.end_before(index, format!("{history}/{object} {why}"));
                        break;
                    }
                    if name.last > download.last.log_index {
                        furthest.clone_from(&piece.entries);
                    }
                    download.append(piece, goal, base.engine)?;
                }
                Err(message) => download.faults.push(Fault { needed_until: object.needed_until(), message }),
            }
            received(bytes);
        }
        Ok(download)
    }

    fn begin(source: HistoryId, base: BaseName, saved: SavedSnapshot) -> Result<Self, OfflineError> {
        let (origin, digest) = (saved.head().origin.clone(), Digest(base.digest));
        let mut history = DownloadedHistory::after(InMemoryHistory::from_saved_snapshot(saved)?)?;
        history.add_digest(RecordedDigest { index: LogIndex(base.index), digest, checkpoint: None });
        let end = base.moment();
        Ok(Self {
            history,
            source,
            origin,
            end,
            faults: Vec::new(),
            read: Vec::new(),
            recorded: vec![end],
            last: end,
            next_us: None,
            is_upgraded: false,
            has_no_time: false,
            is_unstamped: false,
            omits_unstamped: false,
        })
    }

    /// Appends a piece's new entries, and advances `end` over the entries at or before `goal`.
    fn append(
        &mut self,
        Piece { mut entries, digests, module }: Piece,
        goal: Goal,
        engine: u32,
    ) -> Result<(), OfflineError> {
        entries.retain(|entry| entry.position.index.0 > self.last.log_index);
        for logged in &entries {
            let (position, entry) = (logged.position, logged.entry.as_ref().map(Entry::decode).transpose());
            let entry = entry.map_err(|source| OfflineError::Entry { position, source })?;
            let time_us = time_after(self.last.time_us, entry.as_ref());
            let next = Moment { log_index: position.index.0, time_us };
            if let Some(Entry { time_us, command, .. }) = &entry {
                self.is_unstamped = *time_us == 0 || self.has_no_time && *command == Command::Tick;
                self.has_no_time = *time_us == 0;
            }
            let may_be_later = self.is_unstamped && matches!(goal, Goal::Time(wanted_us) if wanted_us >= time_us);
            self.omits_unstamped |= may_be_later;
            self.is_upgraded = entry.is_some_and(|entry| matches!(entry.command, Command::Upgrade { from, to } if engine_id(&from) == engine && from != to));
            if !goal.includes(next) || may_be_later {
                self.next_us.get_or_insert(time_us);
            } else if !self.is_upgraded {
                (self.end, self.next_us, self.omits_unstamped) = (next, None, false);
            }
            self.last = next;
            if digests.binary_search_by_key(&position.index, |recorded| recorded.index).is_ok() {
                self.recorded.push(next);
            }
            if self.is_upgraded {
                break;
            }
        }
        digests.into_iter().for_each(|recorded| self.history.add_digest(recorded));
        module.into_iter().for_each(|module| self.history.add_module(module));
        self.history.append(&entries)
    }

    /// Marks the states from `index` onwards, except the base, as unusable, and records `message` as a fault.
    fn end_before(&mut self, index: u64, message: String) {
        self.recorded.truncate(self.recorded.partition_point(|moment| moment.log_index < index).max(1));
        if self.end.log_index + 1 >= index {
            (self.end, self.next_us) = (self.recorded[self.recorded.len() - 1], None);
        }
        self.faults.push(Fault { needed_until: self.end.log_index, message });
    }

    /// Returns the index of the first recorded digest at or after `end`. `None` if the replica had already discarded
    /// it.
    #[must_use]
    pub fn next_digest(&self) -> Option<u64> {
        let earlier = self.recorded.partition_point(|moment| moment.log_index < self.end.log_index);
        self.recorded.get(earlier).map(|moment| moment.log_index)
    }

    /// Verifies `end` by replaying up to the next recorded digest. Skipped if `end` itself has a digest, which the
    /// caller's replay checks.
    fn compare_next_digest(&self) -> anyhow::Result<()> {
        let Some(index) = self.next_digest().filter(|index| *index > self.end.log_index).map(LogIndex) else {
            return Ok(());
        };
        match with_apply_stack(|| {
            Replay::begin(&self.history, index, self.history.modules())?.run_to(index, &mut |_| {})
        })? {
            Err(error) if error.is_damage() => Err(BackupError::Damaged(format!(
                "{error}. `replicator backup verify` shows which times can be restored"
            ))
            .into()),
            replayed => Ok(replayed?),
        }
    }

    /// Fails, with the reason, unless the download has reached exactly the state at `goal`.
    fn check_goal(&self, catalog: &Catalog, base: BaseName, goal: Goal) -> Result<(), BackupError> {
        let end = self.end;
        let connected = catalog.last_piece_after(base.index, u64::MAX).map_or(0, |piece| piece.last);
        let is_time_unknown =
            catalog.pieces_within(end.log_index, connected).any(|(piece, _)| Some(piece.time_us) < self.next_us);
        let (is_reached, wanted) = match goal {
            Goal::Newest => (end.log_index >= catalog.last_index(), "the newest state".to_owned()),
            Goal::Index(index) => (end.log_index == index, format!("the state after entry {index}")),
            Goal::Time(time_us) => {
                // Entries without a timestamp don't prove that the log has passed the target time.
                let is_passed = self.next_us.is_some() && (!self.omits_unstamped || self.last.time_us > time_us);
                (is_passed && !is_time_unknown || end.time_us == time_us, format!("the state of {}", utc(time_us)))
            }
        };
        if is_reached {
            return Ok(());
        }
        let next_base = catalog
            .complete_bases()
            .into_iter()
            .find(|next| next.index > end.log_index && !goal.includes(next.moment()));
        let unreached = end.log_index..next_base.map_or(u64::MAX, |next| next.index);
        let damaged = self.faults.iter().filter(|fault| fault.needed_until >= end.log_index).cloned();
        let missing =
            catalog.missing_after(base.index).into_iter().filter(|fault| unreached.contains(&fault.needed_until));
        let explain = |why: &str| {
            format!("{wanted} can't be restored: {why}. The last time before it that can be restored is {end}")
        };
        Err(match (damaged.min().or(missing.min()), next_base) {
            (Some(fault), _) => BackupError::Damaged(explain(&fault.message)),
            (None, _) if is_time_unknown => BackupError::Usage(explain("the cluster's clock was ahead then")),
            (None, _) if self.is_upgraded => {
                BackupError::Usage(explain("the wasm engine was upgraded, and no base follows at once"))
            }
            (None, Some(next)) => BackupError::Usage(explain(&format!("the backup has a gap until {}", next.moment()))),
            (None, None) => BackupError::Usage(format!(
                "{}. A backup ends at its last write, so if nothing was written since, that is the state you want: \
                 give that time, or none",
                explain("the backup ends earlier")
            )),
        })
    }
}
