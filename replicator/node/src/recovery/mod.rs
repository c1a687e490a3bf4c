//! Disaster recovery (`replicator recover`): turns a stopped node's data directory into the only voter of a new
//! *lineage*, a history that may lack acknowledged writes (safety rule 3).
//!
//! The procedure is the same in both modes. All logs are read to the end, which verifies every byte. [`FolderSummary`]
//! describes what this replica holds, and what may be lost with the other replicas. [`plan`] then computes all writes,
//! and persists the plan in `meta` before executing it. So an interrupted recovery can resume, and no node can start
//! from the directory until the recovery is complete.
//!
//! The whole application log is kept. Three things are new:
//!
//! - The disk id, so that nobody mistakes this replica for the replica that made promises to the old members.
//! - The lineage, both in `meta` and through a logged `Recover` command, after which the module's fetches are held.
//! - In chain mode, the configuration group's log.
//!
//! docs/operations/recovery.md explains what the operator must confirm.

mod account;
mod neighbours;
mod plan;
mod rejoining;
mod restoring;
#[cfg(test)]
mod tests;

use std::path::Path;

use bytes::Bytes;
use replicator_environment::Environment;
use replicator_machine::{Command, Entry};
use replicator_replication::{
    Member, UnreadableEntry,
    chain::offline::{self as group, ConfigurationHistory},
    majority::offline::{self, GroupHistory, GroupHistoryError},
};
use replicator_storage::{DiskLog, DiskLogOptions, ImageManifest, ImageStoreOptions, Log, Meta, NodeDir, StorageError};
use replicator_types::{ClusterId, DiskId, Lineage, Position, User, codec};

use self::plan::{PendingOperation, Plan, STEPS, Step};
pub use self::{
    account::{FolderSummary, KnownChain},
    neighbours::clusters_of_peers,
    rejoining::set_folder_aside,
    restoring::{Restore, RestoreError},
};
use crate::backup_stores::BackupStores;
use crate::{
    changes::record_offline,
    folder::{GROUP_LOG, IMAGES, LOG},
};

/// Why a data directory can't be recovered. Nothing was changed, unless the error comes from [`Recovery::carry_out`].
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// One of the logs can't be read.
    #[error(transparent)]
    Ledger(#[from] GroupHistoryError),
    /// A stored value outside the logs can't be decoded.
    #[error("the data directory's {what} can't be read: {source}")]
    Unreadable { what: &'static str, source: codec::CodecError },
    /// The data directory is intact, but holds nothing to recover from, or an unfinished restore.
    #[error("{0}")]
    Refused(String),
}

impl RecoveryError {
    /// Returns true if the data directory is corrupt.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Storage(StorageError::Damaged { .. })
                | Self::Ledger(GroupHistoryError::Storage(StorageError::Damaged { .. }) | GroupHistoryError::Entry(_))
                | Self::Unreadable { .. }
        )
    }
}

/// A locked and verified data directory, with the plan for its recovery.
#[derive(Debug)]
pub struct Recovery {
    dir: NodeDir,
    /// `None` when resuming an interrupted recovery.
    account: Option<FolderSummary>,
    plan: Plan,
    /// When the data directory was opened, in microseconds since 1970.
    opened_us: i64,
}

/// The result of a recovery or a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub node: String,
    pub disk: DiskId,
    /// The cluster's id, which is new after a restore.
    pub cluster: ClusterId,
    pub lineage: Lineage,
    /// The other nodes' names, and whether each is a witness. They may join with empty data directories.
    pub others: Vec<(String, bool)>,
    /// In chain mode, the minimum chain length at which writes are accepted.
    pub least_chain: u32,
    /// True if an interrupted recovery or restore was resumed.
    pub carried_on: bool,
}

impl Recovery {
    /// Locks and verifies the data directory, and plans its recovery or loads an interrupted plan. Changes nothing,
    /// except that a log's torn last record is truncated, as at any start.
    ///
    /// # Errors
    /// If the directory is locked, corrupt or not a node's, or holds an unfinished restore or nothing to recover from.
    pub fn open(path: &Path, environment: &Environment) -> Result<Self, RecoveryError> {
        Self::open_with_requests(path, &[], environment)
    }

    /// Like [`Self::open`], but the new lineage begins with `requests` to the module, each with its caller. An
    /// interrupted plan keeps its own requests.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_requests(
        path: &Path,
        requests: &[(User, Bytes)],
        environment: &Environment,
    ) -> Result<Self, RecoveryError> {
        let dir = NodeDir::open_for_recovery(path)?;
        let opened_us = environment.clock.now_us();
        let meta = dir.meta();
        if let Some(begun) = &meta.recovery {
            let begun = codec::decode(begun)
                .map_err(|source| RecoveryError::Unreadable { what: "interrupted recovery", source })?;
            return match begun {
                PendingOperation::Recovery(plan) => Ok(Self { dir, account: None, plan, opened_us }),
                PendingOperation::Restore(_)
                | PendingOperation::RestoreWithLimits(..)
                | PendingOperation::RestoreHoldingFetches(..) => Err(RecoveryError::Refused(format!(
                    "{}: a restore of a saved snapshot was begun here and has not ended; run `replicator snapshot restore` with the same file and directory \
                     again, or restore into another directory",
                    path.display()
                ))),
            };
        }
        let found = Findings::of(&dir, &meta)?;
        let plan = Plan::make(&dir, &found, requests, environment)?;
        let account = FolderSummary::of(&meta, &found, &BackupStores::read(&dir));
        Ok(Self { dir, account: Some(account), plan, opened_us })
    }

    /// Returns the summary of the data directory, or `None` when resuming an interrupted recovery.
    #[must_use]
    pub const fn account(&self) -> Option<&FolderSummary> {
        self.account.as_ref()
    }

    /// Executes or resumes the recovery. On return, the result is durable and the data directory is unlocked, so the
    /// node can start.
    ///
    /// # Errors
    /// If the disk fails. Once the plan is persisted, no node can start from the directory until the recovery is
    /// repeated.
    pub fn carry_out(self) -> Result<Recovered, RecoveryError> {
        let what = "recover the cluster from this node alone".to_owned();
        record_offline(&self.dir, self.opened_us, what, || self.run(&STEPS))?;
        Ok(self.plan.outcome(&self.dir.meta(), self.account.is_none()))
    }

    fn run(&self, steps: &[Step]) -> Result<(), StorageError> {
        steps.iter().try_for_each(|step| self.plan.carry_out(*step, &self.dir))
    }
}

/// The facts that a recovery reads from the data directory's logs, images and `meta`.
struct Findings {
    /// The last position in the application log, or the position of an image that the log doesn't reach.
    last: Position,
    lineages: Vec<Lineage>,
    /// The membership history of the Raft group: the application's group or, in chain mode, the configuration group.
    group: GroupHistory,
    /// In chain mode, the history of the chain's configurations, and the last position in the configuration group's
    /// log.
    chain: Option<(ConfigurationHistory, Option<Position>)>,
    /// This node's entry in the current or an earlier membership, even if it names an older disk id.
    own: Member,
    /// All other replicas in the membership.
    others: Vec<Member>,
}

impl Findings {
    fn of(dir: &NodeDir, meta: &Meta) -> Result<Self, RecoveryError> {
        let nothing = |why: &str| {
            RecoveryError::Refused(format!(
                "{} holds nothing to go on from: {why}. Recover the data directory of a node with the application's \
                 log, if there is one. Otherwise keep this data directory, and restore a backup into another",
                meta.node
            ))
        };
        let Some(part) = meta.mode else { return Err(nothing("it never took part in a cluster")) };
        let log = DiskLog::open(dir, LOG, DiskLogOptions::default())?.0;
        let image = newest_image(dir, log.ends().purged)?;
        if image.is_none() && log.ends().purged.is_some() {
            return Err(nothing("its log begins after an image, and none is whole"));
        }
        let mut lineages: Vec<Lineage> = image.iter().map(|image| image.info.lineage).collect();
        let mut entry = |encoded: &[u8]| codec::decode::<Entry>(encoded).map(|entry| note(&entry, &mut lineages));
        let (group, chain) = if part.is_of_chain() {
            offline::for_each(&log, |record| {
                let position = record.position;
                entry(&record.payload).map_err(|source| GroupHistoryError::Entry(UnreadableEntry { position, source }))
            })?;
            let group_log = DiskLog::open(dir, GROUP_LOG, DiskLogOptions::default())?.0;
            let mut book = group::read(&group_log)?;
            (std::mem::take(&mut book.group), Some((book, group_log.ends().last)))
        } else {
            let imaged = image.as_ref().map_or_else(|| Ok(Vec::new()), |i| offline::members_of_image(&i.info.extra));
            let imaged = imaged.map_err(|source| RecoveryError::Unreadable { what: "newest image", source })?;
            (offline::read(&log, imaged, |_, encoded| entry(encoded))?, None)
        };
        let named = |members: &mut dyn Iterator<Item = &Member>| {
            let members: Vec<&Member> = members.filter(|member| member.node == meta.node).collect();
            members.iter().find(|member| member.disk == meta.disk).or(members.first()).map(|member| (*member).clone())
        };
        let own = named(&mut group.members.iter()).or_else(|| named(&mut group.ever.values()));
        let own = own.ok_or_else(|| nothing("no entry of its log tells who the members are"))?;
        if own.witness {
            return Err(nothing("it is a witness, without application data"));
        }
        // If the log doesn't contain the image's position, the image was fetched from a peer to replace the log.
        let image = image.map(|image| image.position());
        let last = match image {
            Some(image) if !log.holds(image)? => Some(image),
            _ => log.ends().last,
        };
        let last = last.filter(|_| !lineages.is_empty());
        let last = last.ok_or_else(|| nothing("its log doesn't hold the beginning of the history"))?;
        let others = group.members.iter().filter(|member| member.disk != meta.disk).cloned().collect();
        Ok(Self { last, lineages, group, chain, own, others })
    }

    /// Returns the node name of the replica `disk`, or `disk <id>` if no known membership lists it.
    fn name(&self, disk: DiskId) -> String {
        self.group.ever.get(&disk).map_or_else(|| format!("disk {disk}"), |member| member.node.clone())
    }
}

/// Finds the newest intact image that covers all `purged` entries.
fn newest_image(dir: &NodeDir, purged: Option<Position>) -> Result<Option<ImageManifest>, StorageError> {
    let images = dir.snapshots(IMAGES, ImageStoreOptions::default())?;
    let mut whole = images.list()?.into_iter().rev().filter_map(|image| image.manifest.ok());
    Ok(whole.find(|image| Some(image.position()) >= purged && images.verify(image.position()).is_ok()))
}

/// Adds to `lineages` the lineage that `entry` starts, if any.
fn note(entry: &Entry, lineages: &mut Vec<Lineage>) {
    match &entry.command {
        Command::Genesis(genesis) if lineages.is_empty() => lineages.push(genesis.lineage),
        Command::Recover { lineage, .. } if !lineages.contains(lineage) => lineages.push(*lineage),
        _ => {}
    }
}
