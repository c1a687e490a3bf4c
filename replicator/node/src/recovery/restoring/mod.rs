//! Restores a saved snapshot as the first node of a new cluster (safety rule 3).
//!
//! [`Restore::open`] verifies the whole file, and loads its image into a state machine, before anything is written. All
//! writes are then planned, and the plan is persisted in `meta`, as for a recovery ([`super`]). No node can start from
//! the data directory before the last step. Repeating the command resumes an interrupted restore.
//!
//! The state, retained pushes, log time, digest and log position are **kept**: the log continues after the image. The
//! cluster id, lineage and disk id are **new**, so that no node, session or cursor of the old cluster is accepted by
//! the new cluster. The first entry after the image is a `Recover` command, which closes all sessions. Entries for the
//! operator's limits, for the hold of fetches and for the caller's requests to the module follow. The node starts as the
//! only voter. Its configured peers are non-voting members until they join with new disk ids.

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
use replicator_types::{Lineage, ModuleHash, Position, Seed, User, codec};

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
    /// The snapshot file or the data directory can't be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The file's checksums are valid, but the state machine can't load its image.
    #[error("{}: {source}", path.display())]
    Image { path: PathBuf, source: ImageError },
    /// The file's header contradicts its image.
    #[error("{0}")]
    Contradicts(String),
    /// The node's configuration or the requested limits are invalid for the new cluster.
    #[error("{0}. Nothing was changed")]
    Settings(String),
    /// The data directory holds an unfinished operation that differs from this restore, or can't be decoded.
    #[error("{0}")]
    Begun(String),
}

impl RestoreError {
    /// Returns true if the snapshot file or the data directory is corrupt.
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

/// A fully verified snapshot file, and the options for restoring it.
#[derive(Debug)]
pub struct Restore {
    saved: SavedSnapshot,
    modules: Vec<Bytes>,
    lineages: Vec<Lineage>,
    /// Overrides of the snapshot's limits for the new cluster.
    limits: Vec<(Limit, u64)>,
    requests: Vec<(User, Bytes)>,
}

impl Restore {
    /// Verifies the whole file, and checks that a state machine can load its image. Writes nothing.
    ///
    /// # Errors
    /// If the file is corrupt, has an unsupported version or isn't a saved snapshot, or if this program can't use its
    /// image.
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        Ok(Self::open_with_machine(path)?.0)
    }

    /// Like [`Self::open`], but also returns the state machine, so that the caller can inspect the saved state.
    ///
    /// # Errors
    /// As [`Self::open`].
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
        Ok((Self { saved, modules, lineages, limits: Vec::new(), requests: Vec::new() }, machine))
    }

    /// Checks that a new restore could create this node, so that callers can fail before a slow snapshot download.
    ///
    /// # Errors
    /// If the configuration is invalid for a new cluster, or the data directory isn't empty.
    pub fn check_target(config: &NodeConfig, witnesses: &[String]) -> Result<(), RestoreError> {
        check(config, witnesses)?;
        Ok(NodeDir::check_blank(&config.data_dir)?)
    }

    /// Overrides limits for the new cluster. Validates them by applying them to a scratch state machine with the saved
    /// state.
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

    /// Makes the new cluster begin with `requests` to the module, each with its caller. An interrupted restore keeps its
    /// own requests.
    #[must_use]
    pub fn with_requests(self, requests: Vec<(User, Bytes)>) -> Self {
        Self { requests, ..self }
    }

    #[must_use]
    pub const fn head(&self) -> &SavedSnapshotHead {
        self.saved.head()
    }

    /// Creates the data directory of the node that `config` describes, or resumes an interrupted restore. `witnesses`
    /// names the peers that hold no data. `progress` receives the image's copied and total bytes. On return, the result
    /// is durable, and the node can start.
    ///
    /// # Errors
    /// If the configuration is invalid or the directory has other contents, nothing is written. If the disk fails or is
    /// full, no node can start from the directory until the restore is repeated.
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
            let plan = Box::new(RestorePlan::make(self, asked.clone(), disk, environment));
            codec::encode(&PendingOperation::RestoreHoldingFetches(plan, self.limits.clone()))
        };
        let dir = NodeDir::open_for_restore(path, config.name.as_str(), begin)?;
        let carried_on = !dir.created();
        let begun = dir.meta().recovery.clone().unwrap_or_default();
        let refused = |why: String| RestoreError::Begun(format!("{}: {why}", path.display()));
        let begun = codec::decode(&begun).map_err(|error| {
            refused(format!("what was begun here can't be read: {error}. Restore into another directory"))
        })?;
        let other = |what: &str, instead: &str| {
            Err(refused(format!("{what} was begun here and has not ended. Nothing was changed; {instead}")))
        };
        let (plan, limits) = match begun {
            PendingOperation::Recovery(_) => return other("a recovery", "carry that on with `replicator recover`"),
            PendingOperation::Restore(_) | PendingOperation::RestoreWithLimits(..) => {
                // Its log may lack the hold of fetches. It has nothing that the snapshot doesn't have.
                let instead = "no node has run on this directory, so delete it, and repeat this command";
                return other("a restore by an earlier release", instead);
            }
            PendingOperation::RestoreHoldingFetches(plan, limits) => (plan, limits),
        };
        if plan.seal != self.saved.seal() {
            return other("the restore of another file", "name that file, or another directory");
        }
        if plan.asked != asked || limits != self.limits {
            return other(
                "a restore with other settings",
                "give the same name, addresses, peers, mode and limits, or another directory",
            );
        }
        let what = "restore a saved snapshot as a new cluster".to_owned();
        record_offline(&dir, environment.clock.now_us(), what, || {
            steps.iter().try_for_each(|step| plan.carry_out(*step, &dir, &self.saved, &self.modules, progress))
        })?;
        Ok(plan.plan.outcome(&dir.meta(), carried_on))
    }
}

/// Loads the snapshot's image into a new state machine.
fn load(saved: &SavedSnapshot, modules: &[Bytes]) -> Result<Machine, RestoreError> {
    let hashes = saved.head().modules.iter().map(|module| module.hash);
    let held = SnapshotModules(hashes.zip(modules.iter().cloned()).collect());
    let machine = Machine::from_image(&mut saved.image()?, Arc::new(held));
    machine.map_err(|source| RestoreError::Image { path: saved.path().to_owned(), source })
}

/// Returns the commands that set `limits` in the new lineage, after raising the feature level as far as that requires.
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

/// Rejects a configuration with which the node could never start or accept writes.
fn check(config: &NodeConfig, witnesses: &[String]) -> Result<(), RestoreError> {
    let refused = |why: &str| Err(RestoreError::Settings(why.to_owned()));
    if config.witness {
        return refused("a witness holds no data: restore into a replica's data directory");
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

/// Supplies the modules from a snapshot file to the state machine that loads its image.
struct SnapshotModules(Vec<(ModuleHash, Bytes)>);

impl ModuleSource for SnapshotModules {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        self.0.iter().find(|(held, _)| held == hash).map(|(_, bytes)| bytes.clone())
    }
}
