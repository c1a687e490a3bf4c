//! Rehearsal: a dry run of a *swap*, in which a new module instance takes over the state, before its entry is proposed.
//!
//! A real swap pauses every replica's state machine even if it is rejected, and stalls or halts a replica that lacks
//! memory. So the node that the operator called first runs the swap on a copy of its state, while its state machine
//! keeps running. It then checks that the other replicas have the memory that the swap needed. The log entry still
//! decides the outcome, because the state may change after the rehearsal.
//!
//! A node runs one rehearsal at a time. A call that is retried after a timeout joins the running rehearsal.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, join_all},
};
use replicator_environment::catch_panic;
use replicator_machine::{
    ActivationRefusal, Genesis, Halt, ModuleSource as _, ModuleSpan, SwapError, free_host_memory, limits::Limit,
    prepare, with_apply_stack,
};
use replicator_replication::Member;
use replicator_types::ModuleHash;

use super::Modules;
use crate::{error::NodeError, folder::blocking, module_cache::ModuleCache, requests::Requests};

/// Timeout of the RPC for a replica's free memory. The transport adds the network delay.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a rehearsal waits for the cluster time, plus the measured write latency. After startup, a node learns that
/// time only after waiting for unresponsive voters.
const CLUSTER_TIME_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the uncollected result of a finished rehearsal stays valid for a retry.
const RESULT_TTL: Duration = Duration::from_secs(60);
const MEMORY_REMEDY: &str = "Nothing was done; restart each such node with more memory, and repeat the command";

/// A change that may require a swap to a new module instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Module(ModuleHash),
    Limits(Vec<(Limit, u64)>),
    Erasure,
    AppConfig(Bytes),
}

/// Why a rehearsal failed. The change is then not proposed.
#[derive(Debug, Clone)]
pub(super) enum RehearsalError {
    Node(NodeError),
    Refused(ActivationRefusal),
    /// A host problem, such as insufficient memory on a replica. Holds the message for the operator.
    Unable(String),
}

impl From<NodeError> for RehearsalError {
    fn from(error: NodeError) -> Self {
        Self::Node(error)
    }
}

/// On success, the free memory that the swap needs on each replica, in bytes. 0 if no swap is needed.
type RehearsalResult = Result<u64, RehearsalError>;

/// Identifies a rehearsal: the change, the active module, and the genesis entry with the current limits and
/// configuration. Calls with equal subjects share a rehearsal.
type Subject = (Change, Option<ModuleSpan>, Option<Arc<Genesis>>);

/// Resolves to a rehearsal's result and completion time.
type SharedRehearsal = Shared<BoxFuture<'static, (RehearsalResult, Instant)>>;

/// The rehearsal that is running, or whose result no caller has collected yet.
#[derive(Default)]
pub(crate) struct CurrentRehearsal(Mutex<Option<(Subject, SharedRehearsal)>>);

impl Modules {
    /// Dry-runs `change` on this node, then checks that every reachable replica has enough free memory for the swap.
    pub(super) async fn rehearse(&self, change: Change, deadline: Instant) -> Result<(), RehearsalError> {
        let running = self.replica.running()?;
        let (own, peers): (Vec<Member>, Vec<Member>) =
            running.members().iter().cloned().partition(|member| member.disk == running.envelope.from);
        let node = own.first().map_or("this node", |member| &member.node);
        let Ok(rehearsed) = tokio::time::timeout_at(deadline.into(), self.rehearse_here(node, change)).await else {
            let why = "it is still rehearsing the swap, which takes long for a large state. Nothing was done; repeat \
                       the command to go on waiting";
            return Err(NodeError::NotReady(why.into()).into());
        };
        let needed = rehearsed?;
        if needed == 0 {
            return Ok(());
        }
        let answers = join_all(peers.into_iter().filter(|member| !member.witness).map(async |member| {
            let channel = self.addresses.member(&member).ok()?;
            let free = channel.free_memory(running.envelope_to(member.disk), RPC_TIMEOUT).await.ok()?;
            Some((member.node, free))
        }));
        check_free_memory(needed, &Vec::from_iter(answers.await.into_iter().flatten()))
    }

    /// Rehearses `change` locally, after any running rehearsal of another subject. `node` names this node in errors.
    async fn rehearse_here(&self, node: &str, change: Change) -> RehearsalResult {
        loop {
            let (is_same_subject, ending) = self.join_or_start(node, &change);
            let (result, _) = ending.clone().await;
            if is_same_subject {
                let mut current = self.rehearsal.0.lock().unwrap_or_else(PoisonError::into_inner);
                current.take_if(|(_, current)| current.ptr_eq(&ending));
                return result;
            }
        }
    }

    /// Returns `(is_same_subject, rehearsal)`. Starts a rehearsal of `change`, unless any rehearsal is running or a
    /// valid result is cached. If `is_same_subject` is false, await the rehearsal and call again.
    fn join_or_start(&self, node: &str, change: &Change) -> (bool, SharedRehearsal) {
        let subject = {
            let applied = self.applier.state.borrow();
            (change.clone(), applied.modules.last().copied(), applied.genesis.clone())
        };
        let mut current = self.rehearsal.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((other, ending)) = &*current {
            match ending.peek() {
                None => return (*other == subject, ending.clone()),
                Some((_, ended)) if *other == subject && ended.elapsed() < RESULT_TTL => {
                    return (true, ending.clone());
                }
                Some(_) => {}
            }
        }
        let rehearsal = run(node.to_owned(), self.module_cache.clone(), self.requests.clone(), change.clone());
        let ending = rehearsal.map(|result| (result, Instant::now())).boxed().shared();
        self.module_cache.runtime.spawn(ending.clone()); // Keeps running if the caller times out.
        *current = Some((subject, ending.clone()));
        (true, ending)
    }

    /// Describes the swap that this node is executing or rehearsing, as a predicate for the node's name.
    #[must_use]
    pub fn describe_swap(&self) -> Option<String> {
        let current = self.rehearsal.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_rehearsing = current.as_ref().is_some_and(|(_, ending)| ending.peek().is_none());
        let rehearsal = || is_rehearsing.then(|| "is rehearsing a swap, and serves calls meanwhile".to_owned());
        self.requests.swap().map(|swap| swap.to_string()).or_else(rehearsal)
    }

    /// Returns how many bytes of memory this node has free for a swap.
    pub async fn free_memory(&self) -> u64 {
        // The caller runs on the replication thread, which must not block on file I/O.
        self.module_cache.runtime.spawn_blocking(free_host_memory).await.unwrap_or_default()
    }
}

/// Rehearses `change` on this node, at normal thread priority: an operator is waiting, and under load a low priority
/// would take ten times as long.
async fn run(node: String, module_cache: Arc<ModuleCache>, requests: Arc<Requests>, change: Change) -> RehearsalResult {
    let failed = |error| match error {
        SwapError::Refused(refusal) => RehearsalError::Refused(refusal),
        SwapError::Halt(Halt::HostMemory(why)) => {
            RehearsalError::Unable(format!("{node} lacks the memory for the swap: {why}. {MEMORY_REMEDY}"))
        }
        SwapError::Halt(Halt::ModuleMissing(_)) => {
            NodeError::NotReady("it doesn't have the module yet; try again, or another node".into()).into()
        }
        SwapError::Halt(halt) => {
            RehearsalError::Unable(format!("{node} can't rehearse the swap: {halt}. Nothing was done"))
        }
    };
    // After startup, this wait also lets the node timestamp the real entry. On timeout, `now_us` is 0, and the
    // rehearsal runs at the log's time.
    let now_us = requests.cluster_time(requests.deadline(CLUSTER_TIME_TIMEOUT)).await.unwrap_or_default();
    let prepared = match change {
        Change::Module(hash) => {
            let compile = move || prepare(hash, &module_cache.module(&hash).ok_or(Halt::ModuleMissing(hash))?);
            let module = blocking(move || contain_panic(compile)).await.map_err(failed)?;
            requests.ask_machine(false, move |machine, _| machine.rehearse_activation(module, now_us).map(Some)).await?
        }
        Change::Erasure => {
            requests.ask_machine(false, move |machine, _| Ok(Some(machine.rehearse_erasure(now_us)?))).await?
        }
        Change::AppConfig(config) => {
            requests.ask_machine(false, move |machine, _| Ok(machine.rehearse_app_config(&config, now_us)?)).await?
        }
        Change::Limits(changes) => {
            requests.ask_machine(false, move |machine, _| Ok(machine.rehearse_limits(&changes, now_us)?)).await?
        }
    };
    let Some(rehearsal) = prepared.map_err(failed)? else { return Ok(0) };
    let no_thread = |error| Halt::HostMemory(format!("the system gives no thread: {error}"));
    let run = move || with_apply_stack(|| rehearsal.run()).map_err(no_thread)?;
    blocking(move || contain_panic(run)).await.map_err(failed)
}

/// Runs `work`, and converts a panic to an error: an uploaded module may cause the panic, and must not crash the node.
fn contain_panic<T, E: Into<SwapError>>(work: impl FnOnce() -> Result<T, E>) -> Result<T, SwapError> {
    catch_panic(work).map_err(|panicked| Halt::Engine(panicked.to_string()))?.map_err(Into::into)
}

/// Fails if a replica has fewer than `needed` bytes free.
fn check_free_memory(needed: u64, replicas: &[(String, u64)]) -> Result<(), RehearsalError> {
    let lacking = replicas.iter().filter(|(_, free)| *free < needed);
    let lacking: Vec<String> = lacking.map(|(node, free)| format!("{node} has only {} MiB", free >> 20)).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let (needed, lacking) = (needed.div_ceil(1 << 20), lacking.join(", and "));
    Err(RehearsalError::Unable(format!(
        "the swap needs {needed} MiB of free memory on each replica, but {lacking}. {MEMORY_REMEDY}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_without_enough_memory_are_named() {
        let replicas = [("n2".to_owned(), 300 << 20), ("n3".to_owned(), 99 << 20)];
        assert!(check_free_memory(99 << 20, &replicas).is_ok());
        let Err(RehearsalError::Unable(why)) = check_free_memory(100 << 20, &replicas) else { panic!("accepted") };
        assert!(why.contains("needs 100 MiB") && why.contains("but n3 has only 99 MiB."), "{why}");
    }
}
