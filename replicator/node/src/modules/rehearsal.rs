//! Rehearses a swap before its entry is proposed, so that a refusal pauses nobody and a swap halts nobody.
//!
//! The node that an operator has called runs the swap on a copy of its state, while its machine goes on. That shows
//! whether the module is refused, and how much memory the swap takes. The other replicas are then asked whether they
//! have that much. The entry still decides: the state may change between the rehearsal and the entry.
//!
//! A node runs one rehearsal at a time. A call that is repeated after its deadline waits for the same one.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, join_all},
};
use replicator_environment::catch_panic;
use replicator_machine::{
    ActivationRefusal, Genesis, Halt, ModuleSource as _, ModuleSpan, Rules, SwapError, free_host_memory, limits::Limit,
    prepare, with_apply_stack,
};
use replicator_replication::Member;
use replicator_types::ModuleHash;

use super::Modules;
use crate::{error::NodeError, folder::blocking, requests::Requests, shelf::ModuleCache};

/// How long a replica may work on reporting its free memory.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long a node that has just started may take to learn the cluster's time, for which it first waits for silent
/// voters. The measured time of a write is added.
const TIME_MAX: Duration = Duration::from_secs(5);
/// How long the result of a rehearsal is kept if its caller has stopped waiting.
const RESULT_KEPT: Duration = Duration::from_secs(60);
const MEMORY_REMEDY: &str = "Nothing was done; restart each such node with more memory, and repeat the command";

/// A change for which a new instance must take over the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Module(ModuleHash),
    Limits(Vec<(Limit, u64)>),
    Erasure,
}

/// Why a change isn't proposed.
#[derive(Debug, Clone)]
pub(super) enum RehearsalError {
    Node(NodeError),
    Refused(ActivationRefusal),
    /// A replica couldn't apply the change, for example for lack of memory. The text is for operators.
    Unable(String),
}

impl From<NodeError> for RehearsalError {
    fn from(error: NodeError) -> Self {
        Self::Node(error)
    }
}

/// How many bytes of free memory the swap needs on each replica.
type RehearsalResult = Result<u64, RehearsalError>;

/// The change of a rehearsal, and the module and limits that it starts from.
type Subject = (Change, Option<ModuleSpan>, Option<Arc<Genesis>>);

/// The result of a rehearsal, and when it has ended.
type Ending = Shared<BoxFuture<'static, (RehearsalResult, Instant)>>;

/// The rehearsal that is running, or whose result no caller has got yet.
#[derive(Default)]
pub(crate) struct CurrentRehearsal(Mutex<Option<(Subject, Ending)>>);

impl Modules {
    /// Checks that every replica that answers could apply `change` to the present state.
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
        // Programs before this level don't know the question.
        if needed == 0 || !Rules::at(self.applier.state.borrow().level).has_pipes {
            return Ok(());
        }
        let answers = join_all(peers.into_iter().filter(|member| !member.witness).map(async |member| {
            let channel = self.addresses.member(&member).ok()?;
            let free = channel.free_memory(running.envelope_to(member.disk), ANSWER_MAX).await.ok()?;
            Some((member.node, free))
        }));
        check_free_memory(needed, &Vec::from_iter(answers.await.into_iter().flatten()))
    }

    async fn rehearse_here(&self, node: &str, change: Change) -> RehearsalResult {
        loop {
            let (is_own, ending) = self.join_or_start(node, &change);
            let (result, _) = ending.clone().await;
            if is_own {
                let mut current = self.rehearsal.0.lock().unwrap_or_else(PoisonError::into_inner);
                current.take_if(|(_, current)| current.ptr_eq(&ending));
                return result;
            }
        }
    }

    /// Returns the rehearsal to wait for, and whether it is one of `change`. Starts one unless another is running.
    fn join_or_start(&self, node: &str, change: &Change) -> (bool, Ending) {
        let subject = {
            let applied = self.applier.state.borrow();
            (change.clone(), applied.modules.last().copied(), applied.genesis.clone())
        };
        let mut current = self.rehearsal.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((other, ending)) = &*current {
            match ending.peek() {
                None => return (*other == subject, ending.clone()),
                Some((_, ended)) if *other == subject && ended.elapsed() < RESULT_KEPT => {
                    return (true, ending.clone());
                }
                Some(_) => {}
            }
        }
        let rehearsal = run(node.to_owned(), self.shelf.clone(), self.requests.clone(), change.clone());
        let ending = rehearsal.map(|result| (result, Instant::now())).boxed().shared();
        self.shelf.runtime.spawn(ending.clone()); // It goes on if the caller stops waiting.
        *current = Some((subject, ending.clone()));
        (true, ending)
    }

    /// Returns how many bytes of memory this node has free for a swap.
    pub async fn free_memory(&self) -> u64 {
        // This is called on the replication thread, which mustn't wait for files.
        self.shelf.runtime.spawn_blocking(free_host_memory).await.unwrap_or_default()
    }
}

/// Rehearses `change` on this node. The thread has the usual priority: an operator waits for it, and under load a low
/// priority would make it take ten times as long.
async fn run(node: String, shelf: Arc<ModuleCache>, requests: Arc<Requests>, change: Change) -> RehearsalResult {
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
    // Waiting also lets a node that has just started date the swap's entry. Otherwise both have the log's time.
    let now_us = requests.cluster_time(requests.deadline(TIME_MAX)).await.unwrap_or_default();
    let prepared = match change {
        Change::Module(hash) => {
            let compile = move || prepare(hash, &shelf.module(&hash).ok_or(Halt::ModuleMissing(hash))?);
            let module = blocking(move || contain_panic(compile)).await.map_err(failed)?;
            requests.ask_machine(false, move |machine, _| machine.rehearse_activation(module, now_us).map(Some)).await?
        }
        Change::Erasure => {
            requests.ask_machine(false, move |machine, _| Ok(Some(machine.rehearse_erasure(now_us)?))).await?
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

/// Runs `work`, whose panic fails only the rehearsal: an uploaded module may have caused it.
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
