//! Stores a node's identity, votes and promises in `meta` and `meta.copy`, two identical files that are replaced
//! atomically.
//!
//! No peer has this data, so each file is the other's backup. An update replaces both before it returns, so either file
//! alone contains every promise made. If they differ, the higher generation is newer. Votes are latency-critical, and
//! go to a third file ([`crate::vote`]).

use std::{collections::BTreeMap, path::Path};

use replicator_types::{ClusterId, DiskId, Epoch, Incarnation, Lineage, LogIndex, codec::Format};
use serde::{Deserialize, Serialize};

use crate::{NodeKind, StorageError, atomic_file, sealed_file, spare};

pub(crate) const META_FILE: &str = "meta";
pub(crate) const META_FILES: [&str; 2] = [META_FILE, "meta.copy"];

const MAGIC: [u8; 8] = *b"RPLMETA\n";

/// A node's durable identity, and the votes and promises that it has given to other nodes. Read it with
/// [`crate::NodeDir::meta`], and change it with [`crate::NodeDir::update`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Meta {
    /// The node's name in the configuration. Invariant: never changes.
    pub node: String,
    /// The replica's random id, chosen when the data directory is created (safety rule 1). Invariant: changes only when
    /// a recovery ends.
    pub disk: DiskId,
    /// How often a node has started in this data directory (safety rule 2). Invariant: never decreases.
    pub incarnation: Incarnation,
    /// The cluster's id and lineage (the id of its history). `None` until the node has joined a cluster.
    pub cluster: Option<(ClusterId, Lineage)>,
    /// The node's role, which also determines the cluster's replication mode. `None` until the node has joined a
    /// cluster.
    pub mode: Option<NodeKind>,
    /// The strategy's last vote, or a *ceiling* that is an upper bound for it, in the strategy's own encoding (safety
    /// rule 4). [`crate::NodeDir::vote`] returns the actual last vote. The strategy must ensure that votes never
    /// regress.
    pub vote: Option<Vec<u8>>,
    /// The highest chain epoch that this replica has sealed: it acknowledges nothing more in that epoch (safety rule
    /// 8). Invariant: never decreases.
    pub sealed_epoch: Option<Epoch>,
    /// The highest reconfiguration attempt, as `(epoch, attempt number)`, that this replica has promised to obey. Like
    /// a Paxos promise, it rules out lower attempts (safety rule 6). Invariant: never decreases.
    pub seal_attempt: Option<(Epoch, u64)>,
    /// The last known state of each peer, to detect a peer that starts from a stale copy of its data directory (safety
    /// rule 2).
    pub peers: BTreeMap<DiskId, KnownDisk>,
    /// The last known members of the cluster. A starting node contacts them before it has read its log.
    pub members: Vec<KnownMember>,
    /// The plan of an unfinished recovery or restore, encoded by the node. While it is set, no node can start in this
    /// data directory, whose files may belong to different histories.
    pub recovery: Option<Vec<u8>>,
    /// The tag of each log in the data directory, by name, to detect a missing or foreign log.
    pub(crate) logs: BTreeMap<String, LogTag>,
}

/// What a node remembers about a peer, to detect a stale or duplicated data directory (safety rule 2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDisk {
    /// The peer's highest known incarnation (its count of starts).
    pub incarnation: Incarnation,
    /// The nonce that the peer drew at that start. A message with the same incarnation but another nonce comes from a
    /// copy of the peer's data directory.
    pub start: u64,
    /// The highest log index that the peer reported as both committed and durable.
    pub durable: LogIndex,
}

impl KnownDisk {
    /// Merges the peer's `report` into this record. Neither the incarnation nor the log length ever decreases.
    pub fn advance(&mut self, report: Self) {
        if self.incarnation < report.incarnation {
            (self.incarnation, self.start) = (report.incarnation, report.start);
        }
        // A different nonce means another start, possibly of a copy of the peer's data directory.
        if self.start == report.start {
            self.durable = self.durable.max(report.durable);
        }
    }
}

/// A member of the cluster, as last known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    pub node: String,
    pub disk: DiskId,
    pub peer_address: String,
    pub voter: bool,
}

/// A log's random id. It seeds the checksums of all records, so that another log's records never validate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct LogTag(pub(crate) u64);

/// The content of a `meta` file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// Increases with each update, and so shows which of the two files is newer.
    generation: u64,
    meta: Meta,
}

impl Format for Stored {
    const WHAT: &'static str = "meta file";
    const VERSION: u8 = 3;
}

impl Meta {
    /// Returns the last log index at which this replica restarted without knowing another voter, if no member has
    /// validated any of its starts since (safety rule 2).
    ///
    /// The index is stored in `peers`, under this replica's own id. The record is valid only for the current
    /// incarnation and without a nonce, because a stored `meta` may have this node's own `Hello` there.
    #[must_use]
    pub fn lone_start(&self) -> Option<LogIndex> {
        self.peers
            .get(&self.disk)
            .filter(|own| (own.incarnation, own.start) == (self.incarnation, 0))
            .map(|own| own.durable)
    }

    /// Sets or clears [`Self::lone_start`].
    pub fn set_lone_start(&mut self, index: Option<LogIndex>) {
        self.peers.remove(&self.disk);
        let record = |durable| (self.disk, KnownDisk { incarnation: self.incarnation, start: 0, durable });
        self.peers.extend(index.map(record));
    }

    /// Returns the highest log index that any peer has reported as committed and durable.
    #[must_use]
    pub fn peers_durable(&self) -> Option<LogIndex> {
        self.peers.iter().filter(|(disk, _)| **disk != self.disk).map(|(_, peer)| peer.durable).max()
    }

    /// Returns true if this replica is the only voter in `members`.
    #[must_use]
    pub fn is_lone_voter(&self) -> bool {
        self.members.iter().filter(|member| member.voter).map(|member| member.disk).eq([self.disk])
    }

    /// Returns true if `members` lists the replica `disk`.
    #[must_use]
    pub fn has_member(&self, disk: DiskId) -> bool {
        self.members.iter().any(|member| member.disk == disk)
    }

    /// Creates the identity of a new node, which has given no votes or promises yet.
    pub(crate) fn new(node: &str, disk: DiskId) -> Self {
        Self { node: node.to_owned(), disk, ..Self::default() }
    }

    /// The names of the logs in the directory.
    pub fn logs(&self) -> impl Iterator<Item = &str> {
        self.logs.keys().map(String::as_str)
    }

    /// Checks that the transition to `next` keeps the invariants of `Meta`. The error describes the violated invariant.
    pub(crate) fn may_become(&self, next: &Self) -> Result<(), String> {
        let require = |kept: bool, what: &str| if kept { Ok(()) } else { Err(what.to_owned()) };
        require(self.node == next.node, "a data directory keeps its node")?;
        if self.recovery.is_some() && next.recovery.is_none() {
            // A recovery starts a new history. With a new replica id and lineage, no promise from the old history can
            // be mistaken for a promise in the new history (safety rules 1 and 3).
            require(self.disk != next.disk, "a recovery ends with another disk id")?;
            require(self.cluster != next.cluster, "a recovery ends with another lineage")?;
        } else {
            require(self.disk == next.disk, "a data directory keeps its disk id")?;
        }
        let (old, new) = (self.incarnation, next.incarnation);
        require(old <= new, &format!("incarnation {new} after {old}"))?;
        let (old, new) = (self.sealed_epoch, next.sealed_epoch);
        require(old <= new, &format!("sealed epoch {new:?} after {old:?}"))?;
        let (old, new) = (self.seal_attempt, next.seal_attempt);
        require(old <= new, &format!("seal attempt {new:?} after {old:?}"))
    }
}

/// The combined content of a node's two `meta` files.
#[derive(Debug, Default)]
pub(crate) struct FoundMeta {
    pub(crate) meta: Meta,
    /// The generation of the newer file, or 0 if there are none yet.
    pub(crate) generation: u64,
    /// The error for a corrupt, missing or stale `meta` file, whose content the other file still has.
    pub(crate) damages: Vec<StorageError>,
    /// True if both files must be rewritten although neither is corrupt: an update was interrupted, or they don't exist
    /// yet.
    pub(crate) outdated: bool,
}

impl FoundMeta {
    /// Returns the initial state for a new data directory, whose `meta` files are yet to be written.
    pub(crate) fn blank(meta: Meta) -> Self {
        Self { meta, outdated: true, ..Self::default() }
    }
}

/// Reads both `meta` files, and returns the content of the newest intact file, or `None` if neither exists.
///
/// # Errors
/// [`StorageError::Damaged`] if neither file is intact or they contradict each other, [`StorageError::Io`] if a read
/// failed and a retry may succeed, or [`StorageError::Version`] for an unsupported format version.
pub(crate) fn read(dir: &Path) -> Result<Option<FoundMeta>, StorageError> {
    let paths = META_FILES.map(|name| dir.join(name));
    let mut found = Vec::new();
    let mut damages = Vec::new();
    let mut damaged = Vec::new();
    for path in &paths {
        let missing = || StorageError::damaged(path, None, "the file is missing");
        let read = atomic_file::read(path).and_then(|bytes| bytes.ok_or_else(missing));
        let stored = read.and_then(|bytes| {
            let damage = |what| StorageError::damaged(path, 0, what);
            sealed_file::decode::<Stored>(&MAGIC, path, &bytes, damage).inspect_err(|_| damaged = bytes)
        });
        match stored {
            Ok(stored) => found.push(stored),
            Err(error) if error.is_unread() || matches!(error, StorageError::Damaged { .. }) => damages.push(error),
            Err(error) => return Err(error),
        }
    }
    found.sort_by_key(|stored| stored.generation);
    let Some(newest) = found.pop() else {
        // Neither file is intact. Prefer a read error, which may be transient, to corruption, and that to a missing
        // file.
        let is_missing = |damage: &StorageError| matches!(damage, StorageError::Damaged { offset: None, .. });
        damages.sort_by_key(|damage| (!damage.is_unread(), is_missing(damage)));
        let first = damages.swap_remove(0);
        return if is_missing(&first) { Ok(None) } else { Err(first) };
    };
    let mut damages: Vec<_> = damages.into_iter().map(StorageError::unread_is_damage).collect();
    // Compare with the intact file, to report where the corruption begins.
    let whole = sealed_file::encode(&MAGIC, &newest);
    let differing = whole.iter().zip(&damaged).position(|(whole, damaged)| whole != damaged);
    let place = differing.unwrap_or(damaged.len().min(whole.len())) as u64;
    if let Some(StorageError::Damaged { offset: offset @ Some(_), .. }) = damages.first_mut() {
        *offset = Some(place);
    }
    // Two intact files differ after an interrupted update, or if one is a stale copy. Anything else is a conflict.
    let mut outdated = false;
    if let Some(other) = found.pop().filter(|other| *other != newest) {
        let interrupted = other.generation + 1 == newest.generation && other.meta.may_become(&newest.meta).is_ok();
        let older = (&other.meta.node, other.meta.disk) == (&newest.meta.node, newest.meta.disk)
            && other.generation < newest.generation;
        if interrupted {
            outdated = true;
        } else if older {
            damages.push(StorageError::damaged(dir, None, "one of the two meta files is an older copy of the other"));
        } else {
            let what = "its two copies contradict each other, so it isn't known which one is this disk's";
            return Err(StorageError::damaged(&paths[0], None, what));
        }
    }
    Ok(Some(FoundMeta { meta: newest.meta, generation: newest.generation, damages, outdated }))
}

/// True if the directory has at least one of the two `meta` files.
pub(crate) fn exists(dir: &Path) -> bool {
    META_FILES.iter().any(|name| dir.join(name).is_file())
}

/// Durably replaces both `meta` files. On a full disk, uses the space of the spare file. A crash leaves each file with
/// either its old or its new content.
pub(crate) fn write(dir: &Path, generation: u64, meta: &Meta) -> Result<(), StorageError> {
    let bytes = sealed_file::encode(&MAGIC, &Stored { generation, meta: meta.clone() });
    spare::with_reserved_space(dir, || atomic_file::replace_all(&META_FILES.map(|name| dir.join(name)), &bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Other<const VERSION: u8>(Meta);

    impl<const VERSION: u8> Format for Other<VERSION> {
        const WHAT: &'static str = "meta file";
        const VERSION: u8 = VERSION;
    }

    fn check_refused<const VERSION: u8>() {
        let scratch = tempfile::tempdir().expect("a folder");
        let other = sealed_file::encode(&MAGIC, &Other::<VERSION>(Meta::new("a", DiskId(5))));
        std::fs::write(scratch.path().join(META_FILE), &other).expect("a file");
        let refused = crate::NodeDir::open(scratch.path(), "a").expect_err("it is of another version");
        assert!(matches!(refused, StorageError::Version { .. }), "{refused}");
        let told = refused.to_string();
        assert!(told.contains(&format!("format version {VERSION}, this program reads 3")), "{told}");
        assert_eq!(std::fs::read(scratch.path().join(META_FILE)).expect("a file"), other, "it is left as it was");
        assert!(!scratch.path().join(META_FILES[1]).exists());
    }

    #[test]
    fn older_and_newer_versions_are_refused_with_their_numbers() {
        check_refused::<2>();
        check_refused::<4>();
    }
}
