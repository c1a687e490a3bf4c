//! Restores a saved snapshot as the first node of a new cluster (safety rule 3).
//!
//! [`Restore::open`] verifies the whole file before anything is written, and even loads the image into a machine. Then
//! everything that will be written is decided, and the plan is stored in `meta`, as for a recovery ([`super`]). Until
//! the last step no node can start with the folder, and an interrupted restore is continued by the same command.
//!
//! **Kept** are the state, retained pushes, time, digest and position: the log continues after the image. **New** are
//! the cluster, lineage and disk id, so that no node, session or cursor of the old cluster is mistaken for one of the
//! new. The first entry after the image is a `Recover` command, which closes all sessions; entries that set the
//! operator's limits follow. The node starts as the only voter. The other nodes in its configuration are members
//! without a vote until they join with new disks.

mod plan;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use replicator_environment::Environment;
use replicator_machine::{Command, Entry, ImageError, Machine, ModuleSource, Outcome, Rules, limits::Limit};
use replicator_storage::{NodeDir, SavedSnapshot, SavedSnapshotHead, StorageError};
use replicator_types::{Lineage, ModuleHash, Position, Seed, codec};

pub(super) use self::plan::RestorePlan;
use self::plan::{RestoreChoices, Step};
use super::{Recovered, plan::PendingOperation};
use crate::{
    changes::record_offline,
    config::{Mode, NodeConfig},
};

/// Why a snapshot can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file or the folder can't be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The file is undamaged, but the machine can't load its image.
    #[error("{}: {source}", path.display())]
    Image { path: PathBuf, source: ImageError },
    /// The file's head contradicts its image.
    #[error("{0}")]
    Contradicts(String),
    /// The node's settings don't allow such a cluster.
    #[error("{0}. Nothing was changed")]
    Settings(String),
    /// The folder contains an unfinished operation that isn't this restore, or can't be read.
    #[error("{0}")]
    Begun(String),
}

impl RestoreError {
    /// Whether the file or the folder is damaged.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_damage(),
            Self::Image { source, .. } => !matches!(source, ImageError::Refused(_)),
            Self::Contradicts(_) => true,
            Self::Settings(_) | Self::Begun(_) => false,
        }
    }
}

/// A fully verified saved snapshot.
#[derive(Debug)]
pub struct Restore {
    saved: SavedSnapshot,
    modules: Vec<Bytes>,
    lineages: Vec<Lineage>,
    /// The limits that the new cluster begins with, where they differ from the saved ones.
    limits: Vec<(Limit, u64)>,
    /// Whether the new cluster sends no requests to other servers until an operator releases them.
    holds_fetches: bool,
}

impl Restore {
    /// Reads and verifies the whole file, and loads its image into a machine as a test. Writes nothing.
    ///
    /// # Errors
    /// If the file is damaged, has another version or isn't a saved snapshot, or if this program can't use its image.
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        Ok(Self::open_with_machine(path)?.0)
    }

    /// Like [`Self::open`], and also returns the machine, so that the caller can look at the saved state.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    pub fn open_with_machine(path: &Path) -> Result<(Self, Machine), RestoreError> {
        let saved = SavedSnapshot::open(path)?;
        saved.verify()?;
        let modules = saved.modules()?;
        let machine = load(&saved, &modules)?;
        let info = &saved.head().manifest.info;
        let (position, digest) = (machine.applied().unwrap_or_default(), machine.digest());
        let module = machine.active_module().unwrap_or_default();
        let contradiction = if position != info.position {
            Some(format!("position is {}, and it is {position}", info.position))
        } else if u128::from(digest.0) != info.digest {
            Some(format!("digest is {:016x}, and it is {digest}", info.digest))
        } else if module != info.module {
            Some(format!("module is {}, and it is {module}", info.module))
        } else {
            None
        };
        if let Some(what) = contradiction {
            return Err(RestoreError::Contradicts(format!(
                "{}: its head says that the image's {what}. Nothing was changed; save the snapshot again",
                path.display()
            )));
        }
        let lineages = machine.lineages().to_vec();
        Ok((Self { saved, modules, lineages, limits: Vec::new(), holds_fetches: false }, machine))
    }

    /// Checks that a new restore could create this node, for callers that need long to get the snapshot.
    ///
    /// # Errors
    /// If the settings allow no cluster, or the folder isn't blank.
    pub fn check_target(config: &NodeConfig, witnesses: &[String]) -> Result<(), RestoreError> {
        check(config, witnesses)?;
        Ok(NodeDir::check_blank(&config.data_dir)?)
    }

    /// Sets whether the new cluster begins by holding the module's requests to other servers.
    #[must_use]
    pub fn holding_fetches(self, holds_fetches: bool) -> Self {
        Self { holds_fetches, ..self }
    }

    /// Sets the limits with which the new cluster begins. First applies them to a machine with the saved state, as a
    /// test.
    ///
    /// # Errors
    /// If a limit is out of range, or the saved state exceeds it.
    pub fn with_limits(self, limits: Vec<(Limit, u64)>) -> Result<Self, RestoreError> {
        if limits.is_empty() {
            return Ok(Self { limits, ..self });
        }
        let mut machine = load(&self.saved, &self.modules)?;
        let mut position = machine.applied().unwrap_or_default();
        // Close the saved sessions first, as the restore will. Then they don't count towards the new limits.
        let lineage = |old: &Lineage| Lineage(!old.0);
        let recover = self.lineages.last().map(|old| Command::Recover { replaces: *old, lineage: lineage(old) });
        let mut outcome = None;
        for (number, command) in (1..).zip(recover.into_iter().chain(commands(&limits))) {
            position = Position { index: position.index.next(), ..position };
            let entry = Entry { time_us: 0, seed: Seed([number; 16]), command };
            let applied = machine.apply(position, &entry).map_err(|halt| RestoreError::Settings(halt.to_string()))?;
            outcome = Some(applied.outcome);
        }
        match outcome {
            Some(Outcome::LimitsRefused(refusal)) => Err(RestoreError::Settings(refusal.to_string())),
            _ => Ok(Self { limits, ..self }),
        }
    }

    #[must_use]
    pub const fn head(&self) -> &SavedSnapshotHead {
        self.saved.head()
    }

    /// Creates the folder of the node that `config` describes, or continues an interrupted restore. `witnesses` names
    /// the peers that hold no data. `progress` receives the copied and the total bytes of the image. Durable on return,
    /// so that the node can start.
    ///
    /// # Errors
    /// If the settings don't allow such a cluster, or the folder has other content; then nothing was written. If the
    /// disk fails or is full, no node can start with the folder; restore again.
    pub fn carry_out(
        &self,
        config: &NodeConfig,
        witnesses: &[String],
        environment: &Environment,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Recovered, RestoreError> {
        self.run(config, witnesses, environment, &Step::ALL, progress)
    }

    fn run(
        &self,
        config: &NodeConfig,
        witnesses: &[String],
        environment: &Environment,
        steps: &[Step],
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Recovered, RestoreError> {
        let asked = RestoreChoices::of(config, witnesses);
        check(config, witnesses)?;
        let path = &config.data_dir;
        let begin = |disk| {
            let mut commands = commands(&self.limits);
            if self.holds_fetches {
                let level = Rules::level_of(|rules| rules.holds_fetches);
                commands.extend([Command::RaiseLevel { level }, Command::HoldFetches { is_held: true }]);
            }
            let plan =
                Box::new(RestorePlan::make(&self.saved, &self.lineages, asked.clone(), commands, disk, environment));
            codec::encode(&match self.limits.as_slice() {
                limits if self.holds_fetches => PendingOperation::RestoreHoldingFetches(plan, limits.to_vec()),
                [] => PendingOperation::Restore(plan),
                limits => PendingOperation::RestoreWithLimits(plan, limits.to_vec()),
            })
        };
        let dir = NodeDir::open_for_restore(path, config.name.as_str(), begin)?;
        let carried_on = !dir.created();
        let begun = dir.meta().recovery.clone().unwrap_or_default();
        let refused = |why: String| RestoreError::Begun(format!("{}: {why}", path.display()));
        let begun = codec::decode(&begun).map_err(|error| {
            refused(format!("what was begun here can't be read: {error}. Restore into another folder"))
        })?;
        let other = |what: &str, instead: &str| {
            Err(refused(format!("{what} was begun here and has not ended. Nothing was changed; {instead}")))
        };
        let (plan, limits, holds_fetches) = match begun {
            PendingOperation::Recovery(_) => return other("a recovery", "carry that on with `replicator recover`"),
            PendingOperation::Restore(plan) => (plan, Vec::new(), false),
            PendingOperation::RestoreWithLimits(plan, limits) => (plan, limits, false),
            PendingOperation::RestoreHoldingFetches(plan, limits) => (plan, limits, true),
        };
        if plan.seal != self.saved.seal() {
            return other("the restore of another file", "name that file, or another folder");
        }
        if plan.asked != asked || limits != self.limits || holds_fetches != self.holds_fetches {
            return other(
                "a restore with other settings",
                "give the same name, addresses, peers, mode, limits and --hold-fetches, or another folder",
            );
        }
        let what = "restore a saved snapshot as a new cluster".to_owned();
        record_offline(&dir, environment.clock.now_us(), what, || {
            steps.iter().try_for_each(|step| plan.carry_out(*step, &dir, &self.saved, &self.modules, progress))
        })?;
        Ok(plan.plan.outcome(&dir.meta(), carried_on))
    }
}

/// Loads the image in the file into a machine.
fn load(saved: &SavedSnapshot, modules: &[Bytes]) -> Result<Machine, RestoreError> {
    let hashes = saved.head().modules.iter().map(|module| module.hash);
    let held = SnapshotModules(hashes.zip(modules.iter().cloned()).collect());
    let machine = Machine::from_image(&mut saved.image()?, Arc::new(held));
    machine.map_err(|source| RestoreError::Image { path: saved.path().to_owned(), source })
}

/// The commands that set limits at the beginning of the new history.
fn commands(limits: &[(Limit, u64)]) -> Vec<Command> {
    match limits {
        [] => Vec::new(),
        limits => {
            vec![
                Command::RaiseLevel { level: Rules::level_of(|rules| rules.changes_limits) },
                Command::SetLimits { changes: limits.to_vec() },
            ]
        }
    }
}

/// Refuses settings with which the node could never start or accept writes.
fn check(config: &NodeConfig, witnesses: &[String]) -> Result<(), RestoreError> {
    let refused = |why: &str| Err(RestoreError::Settings(why.to_owned()));
    if config.witness {
        return refused("a witness holds no data: restore into a replica's folder");
    }
    let peers: BTreeSet<&str> = config.peers.iter().map(|peer| peer.name.as_str()).collect();
    if let Some(stranger) = witnesses.iter().find(|name| !peers.contains(name.as_str())) {
        let own = if *stranger == config.name.as_str() { "it is this node" } else { "no peer is called so" };
        return refused(&format!("--witness names {stranger:?}: {own}"));
    }
    match config.mode {
        Mode::Majority if !witnesses.is_empty() => {
            refused("only a chain has witnesses; set mode = \"chain\", or leave --witness out")
        }
        Mode::Chain => {
            let witnesses: BTreeSet<&str> = witnesses.iter().map(String::as_str).collect();
            let checked = config.check_chain_of(1 + peers.len() - witnesses.len());
            checked.map_err(|error| RestoreError::Settings(error.to_string()))
        }
        Mode::Majority => Ok(()),
    }
}

/// The modules in a saved snapshot's file, for the machine that loads its image.
struct SnapshotModules(Vec<(ModuleHash, Bytes)>);

impl ModuleSource for SnapshotModules {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        self.0.iter().find(|(held, _)| held == hash).map(|(_, bytes)| bytes.clone())
    }
}
