//! An operator's recovery: turns a stopped node's folder into the first node of a new lineage, with itself as the only
//! member (safety rule 3).
//!
//! The procedure is the same in both modes. All logs are read to their ends, which verifies every byte.
//! [`FolderSummary`] describes what this disk contains, and what may be lost with the others. Then [`plan`] decides
//! everything that will be written, and stores this plan in `meta` first. So an interrupted recovery can be continued,
//! and no node can start with the folder before the recovery is complete.
//!
//! The whole application log is kept. Three things are new: the disk id, so that nobody mistakes this disk for the one
//! that made promises to the old members; the lineage, in `meta` and by a logged `Recover` command; and in chain mode
//! the configuration group's log. docs/operations/recovery.md explains what the operator must confirm.

mod account;
mod neighbours;
mod plan;
mod rejoining;
mod restoring;
#[cfg(test)]
mod tests;

use std::path::Path;

use replicator_environment::Environment;
use replicator_machine::{Command, Entry};
use replicator_replication::{
    Member, UnreadableEntry,
    chain::offline::{self as group, ConfigurationHistory},
    majority::offline::{self, GroupHistory, GroupHistoryError},
};
use replicator_storage::{DiskLog, DiskLogOptions, ImageManifest, ImageStoreOptions, Log, Meta, NodeDir, StorageError};
use replicator_types::{ClusterId, DiskId, Lineage, Position, codec};

use self::plan::{PendingOperation, Plan, STEPS, Step};
pub use self::{
    account::{FolderSummary, KnownChain},
    neighbours::clusters_of_peers,
    rejoining::set_folder_aside,
    restoring::{Restore, RestoreError},
};
use crate::{
    changes::record_offline,
    folder::{GROUP_LOG, IMAGES, LOG},
};

/// Why a folder can't be recovered. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// One of the folder's logs can't be read.
    #[error(transparent)]
    Ledger(#[from] GroupHistoryError),
    /// A stored value outside the logs can't be decoded.
    #[error("the folder's {what} can't be read: {source}")]
    Unreadable { what: &'static str, source: codec::CodecError },
    /// The folder is undamaged, but contains nothing to recover.
    #[error("{0}")]
    Refused(String),
}

impl RecoveryError {
    /// Whether the folder's content is damaged.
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

/// A locked and verified folder, with the plan for its recovery.
#[derive(Debug)]
pub struct Recovery {
    dir: NodeDir,
    /// The description of the folder. None if an interrupted recovery will be continued.
    account: Option<FolderSummary>,
    plan: Plan,
    /// When the folder was opened, in microseconds since 1970.
    opened_us: i64,
}

/// The result of a recovery or a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub node: String,
    pub disk: DiskId,
    /// The cluster's id, which is new after a restore.
    pub cluster: ClusterId,
    /// The new lineage.
    pub lineage: Lineage,
    /// The other nodes' names, and whether each is a witness. They may join with new disks.
    pub others: Vec<(String, bool)>,
    /// In chain mode, the length of the shortest chain that accepts writes.
    pub least_chain: u32,
    /// Whether an interrupted recovery or restore was continued.
    pub carried_on: bool,
}

impl Recovery {
    /// Locks the folder and reads all of it. Changes nothing, except that the incomplete last record of a log is
    /// truncated, as at any start.
    ///
    /// # Errors
    /// If the folder is in use, damaged, not a node's, or contains nothing to continue from.
    pub fn open(path: &Path, environment: &Environment) -> Result<Self, RecoveryError> {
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
                    "{}: a restore of a saved snapshot was begun here and has not ended; run `replicator snapshot restore` with the same file and folder \
                     again, or restore into another folder",
                    path.display()
                ))),
            };
        }
        let found = Findings::of(&dir, &meta)?;
        let plan = Plan::make(&meta, &found, environment)?;
        Ok(Self { dir, account: Some(FolderSummary::of(&meta, &found)), plan, opened_us })
    }

    /// Describes the folder. None if an earlier recovery will be continued.
    #[must_use]
    pub const fn account(&self) -> Option<&FolderSummary> {
        self.account.as_ref()
    }

    /// Carries the recovery out, or continues it. Durable on return, and the folder is unlocked, so that the node can
    /// start.
    ///
    /// # Errors
    /// If the disk fails. Then no node can start with the folder; recover it again.
    pub fn carry_out(self) -> Result<Recovered, RecoveryError> {
        let what = "recover the cluster from this node alone".to_owned();
        record_offline(&self.dir, self.opened_us, what, || self.run(&STEPS))?;
        Ok(self.plan.outcome(&self.dir.meta(), self.account.is_none()))
    }

    fn run(&self, steps: &[Step]) -> Result<(), StorageError> {
        steps.iter().try_for_each(|step| self.plan.carry_out(*step, &self.dir))
    }
}

/// What the folder's logs, images and `meta` contain.
struct Findings {
    /// The last position in the application's log, or the position of an image that the log doesn't reach.
    last: Position,
    lineages: Vec<Lineage>,
    /// The history of the Raft group that defines the members: the application's group, or in chain mode the
    /// configuration group.
    group: GroupHistory,
    /// In chain mode, the history of the chain's configurations, and the last position in the configuration group's
    /// log.
    chain: Option<(ConfigurationHistory, Option<Position>)>,
    /// This node's entry in the membership, even if that names an older disk of the node.
    own: Member,
    /// All other disks in the membership.
    others: Vec<Member>,
}

impl Findings {
    fn of(dir: &NodeDir, meta: &Meta) -> Result<Self, RecoveryError> {
        let nothing = |why: &str| {
            RecoveryError::Refused(format!(
                "{} holds nothing to go on from: {why}. Recover the folder of a node with the application's log, if there is one",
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
        // If the log ends before the image, the image was fetched to replace the log.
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

    /// Returns the name of a disk's node, if any log entry mentions it.
    fn name(&self, disk: DiskId) -> String {
        self.group.ever.get(&disk).map_or_else(|| format!("disk {disk}"), |member| member.node.clone())
    }
}

/// Finds the newest undamaged image from which on the log is complete.
fn newest_image(dir: &NodeDir, purged: Option<Position>) -> Result<Option<ImageManifest>, StorageError> {
    let images = dir.snapshots(IMAGES, ImageStoreOptions::default())?;
    let mut whole = images.list()?.into_iter().rev().filter_map(|image| image.manifest.ok());
    Ok(whole.find(|image| Some(image.position()) >= purged && images.verify(image.position()).is_ok()))
}

fn note(entry: &Entry, lineages: &mut Vec<Lineage>) {
    match &entry.command {
        Command::Genesis(genesis) if lineages.is_empty() => lineages.push(genesis.lineage),
        Command::Recover { lineage, .. } if !lineages.contains(lineage) => lineages.push(*lineage),
        _ => {}
    }
}
