//! Bootstraps ("founds") a cluster: validates the operator's settings, and proposes the genesis entry, which names the
//! first module.

use std::{
    collections::BTreeSet,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_environment::{Environment, catch_panic};
use replicator_machine::{Command, Entry, Genesis, Limits, Machine, Outcome, engine_fingerprint, with_apply_stack};
use replicator_replication::Member;
use replicator_types::{ClusterId, FEATURE_LEVEL, Lineage, LogIndex, ModuleHash, Position, Seed};

use crate::{
    config::{Mode, NODES_MAX},
    error::NodeError,
    identity::NodeIdentity,
    module_cache::ModuleCache,
    replica::RunningReplica,
};

/// Base timeout for the new group to elect a primary and commit the genesis entry. [`FOUND_WRITES`] times the estimated
/// write latency is added.
const FOUND_MAX: Duration = Duration::from_secs(30);
/// Allowance for a bootstrap's sequential writes: the other nodes persist their cluster id, the membership, their votes
/// and three entries.
const FOUND_WRITES: u32 = 8;
/// Timeout for submitting the genesis entry. It is long enough that the timeout based on [`FOUND_MAX`] fires first.
const SUBMIT_MAX: Duration = Duration::from_hours(1);
/// Interval for polling whether the first primary is elected.
const POLL: Duration = Duration::from_millis(50);
/// How long the bootstrap waits for the cluster to reach this program's feature level. Three times the estimated write
/// latency is added.
const LEVEL_MAX: Duration = Duration::from_secs(1);

/// The settings of a new cluster, chosen by `replicator init`.
#[derive(Debug, Clone)]
pub struct ClusterSettings {
    pub cluster: ClusterId,
    /// The initial voters, including this node.
    pub members: Vec<Member>,
    pub module: ModuleHash,
    /// The application's configuration, which is passed to the module.
    pub app_config: Bytes,
    pub limits: Limits,
}

/// Why a cluster couldn't be bootstrapped.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The nodes or the settings failed validation. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The nodes may have formed a group, but the genesis entry isn't known to be committed. Repeating the bootstrap
    /// with the same settings completes it.
    #[error("{0}. The nodes form a group without a first entry: the same `init`, run again, goes on with it")]
    Incomplete(String),
    /// This node is stopping, so the outcome is unknown.
    #[error("this node is stopping")]
    Stopping,
}

fn refused(why: impl fmt::Display) -> FoundingError {
    FoundingError::Refused(why.to_string())
}

impl ClusterSettings {
    /// Validates the settings, and checks connectivity between the members, before anything is written. Mistakes can't
    /// be corrected later: if the state machine rejected the genesis entry, every replica would halt permanently.
    pub(crate) async fn check(
        &self,
        identity: &NodeIdentity,
        module_cache: &Arc<ModuleCache>,
        environment: &Environment,
    ) -> Result<(), FoundingError> {
        let (config, name) = (&identity.config, &identity.config.name);
        if config.witness {
            return Err(refused(format!("{name} is a witness, and has no log to begin the history in; ask a replica")));
        }
        if !self.members.iter().any(|member| member.disk == identity.disk) {
            return Err(refused(format!("{name} (disk {}) is not among the founding members", identity.disk)));
        }
        if let Some(Member { node, .. }) = self.members.iter().find(|member| member.never_votes()) {
            return Err(refused(format!(
                "{node} has `votes = false`, and only voters found a cluster. Leave it out of --endpoints and of the \
                 others' `peers`, and add it afterwards with `replicator member add`"
            )));
        }
        let names: BTreeSet<&str> = self.members.iter().map(|member| member.node.as_str()).collect();
        let peers = config.peers.iter().map(|peer| peer.name.as_str());
        let configured: BTreeSet<&str> = peers.chain([name.as_str()]).collect();
        if names != configured {
            let list = |names: &BTreeSet<&str>| names.iter().copied().collect::<Vec<_>>().join(", ");
            return Err(refused(format!(
                "{name} is configured with the nodes {}, and `init` names {}; give --endpoints of all of them, each once",
                list(&configured),
                list(&names)
            )));
        }
        let replicas = self.members.iter().filter(|member| !member.witness).count();
        match (config.mode, self.members.len()) {
            (Mode::Majority, n) if replicas < n => return Err(refused("a majority cluster has no witnesses")),
            (Mode::Majority, n) if !matches!(n, 1 | 3 | 5) => {
                return Err(refused(format!("{n} nodes: a majority cluster begins with 1, 3 or 5")));
            }
            (Mode::Chain, n) if replicas == 0 || n > NODES_MAX => {
                return Err(refused(format!(
                    "{replicas} replicas of {n} nodes: a chain has at least 1 replica, and at most {NODES_MAX} nodes"
                )));
            }
            _ => {}
        }
        if config.mode == Mode::Chain {
            config.check_chain_of(replicas).map_err(refused)?;
        }
        // Without full connectivity, the bootstrap could stop halfway, or the next election could fail.
        let parted = identity.find_failed_connections(&self.members).await;
        if !parted.is_empty() {
            return Err(refused(format!(
                "{}. Nodes speak to each other at their peer addresses: open those ports, or correct the configurations, and run `init` again. Nothing \
                 was done",
                parted.join("; ")
            )));
        }
        // Dry-run the genesis entry on a scratch state machine.
        let command = self.genesis(self.cluster, Lineage(0));
        let entry = Entry { time_us: environment.clock.now_us(), seed: Seed(environment.random()), command };
        let module_cache = module_cache.clone();
        let tried = tokio::task::spawn_blocking(move || {
            catch_panic(|| with_apply_stack(|| Machine::new(module_cache).apply(Position::new(1, 1), &entry).map(drop)))
        });
        tried.await.map_err(refused)?.map_err(refused)?.map_err(refused)?.map_err(refused)
    }

    fn genesis(&self, cluster: ClusterId, lineage: Lineage) -> Command {
        Command::Genesis(Box::new(Genesis {
            cluster,
            lineage,
            module: self.module,
            app_config: self.app_config.clone(),
            limits: self.limits.clone(),
            engine: engine_fingerprint(),
        }))
    }

    /// Proposes the genesis entry through whichever primary the new group elects, and waits until it is applied.
    pub(crate) async fn begin_history(
        &self,
        running: &RunningReplica,
        identity: &NodeIdentity,
    ) -> Result<LogIndex, FoundingError> {
        let genesis = self.genesis(running.envelope.cluster, running.envelope.lineage);
        let NodeIdentity { requests, replica, .. } = identity;
        let submitting = async {
            let deadline = Instant::now() + SUBMIT_MAX;
            // After a restart, the cluster time is unknown at first. Wait for it, or the module would be initialised at
            // time 0 (1970).
            requests.cluster_time(deadline).await?;
            // The first election can outlast the time for which a request waits for a primary.
            while replica.check_primary().is_err() && replica.refusal().is_none() {
                tokio::time::sleep(POLL).await;
            }
            requests.submit(genesis, deadline).await
        };
        // A new group has no latency measurements yet, so the timeout must adapt during the wait.
        let submitted = tokio::select! {
            biased;
            submitted = submitting => submitted,
            () = replica.sleep(FOUND_MAX, |delays| FOUND_WRITES * delays.write) => {
                replica.check_primary().and(Err(NodeError::OutcomeUnknown))
            }
        };
        match submitted {
            Ok(done) if done.outcome == Outcome::Genesis => {
                // The primary raises the feature level immediately. Wait for that, so that this node serves clients
                // when the bootstrap returns.
                let mut applied = requests.applied();
                let raised = applied.wait_for(|state| state.level >= FEATURE_LEVEL);
                let _ = tokio::time::timeout(LEVEL_MAX + 3 * running.delays().write, raised).await;
                Ok(done.position.index)
            }
            Ok(done) => Err(FoundingError::Incomplete(format!("the genesis entry became {:?}", done.outcome))),
            Err(error) => Err(FoundingError::Incomplete(error.to_string())),
        }
    }
}
