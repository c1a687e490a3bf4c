//! Clients that write and read at a node while it is the primary, and report all answers to the [`history`].

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use replicator_replication::{ProposalOutcome, ReplicaRole, Strategy};

use crate::{
    bugs::is_planted,
    events,
    history::{self, Holders, Question},
    machine::Machine,
};

/// How many clients each node has. Enough that a primary that is cut off has entries which others must not keep.
static CLIENTS: AtomicU64 = AtomicU64::new(8);

/// Sets how many clients each node has.
pub(crate) fn set_count(clients: u64) {
    CLIENTS.store(clients, Relaxed);
}

/// A write that a client has sent. If it is dropped without an answer, it may still be executed.
struct OpenWrite(Option<Question>);

impl Drop for OpenWrite {
    fn drop(&mut self) {
        if let Some(question) = self.0 {
            history::on_interrupted(question);
        }
    }
}

/// Starts the clients of a node.
pub(crate) fn start(host: usize, strategy: &Arc<dyn Strategy>, machine: &Arc<Machine>) {
    for _ in 0..CLIENTS.load(Relaxed) {
        tokio::spawn(run(host, strategy.clone(), machine.clone()));
    }
}

async fn run(host: usize, strategy: Arc<dyn Strategy>, machine: Arc<Machine>) {
    let mut view = strategy.view();
    // A new primary knows least about what was committed, so its clients ask at once.
    while view.wait_for(|view| view.role == ReplicaRole::Primary).await.is_ok() {
        let question = history::ask(host);
        if events::one_in(3) {
            read(question, &*strategy, &machine).await;
        } else {
            write(question, &*strategy, 0).await;
        }
        tokio::time::sleep(events::random_ms(1..=400)).await;
    }
}

/// Writes an entry with the question's number and `padding` more bytes.
pub(crate) async fn write(question: Question, strategy: &dyn Strategy, padding: usize) -> ProposalOutcome {
    let repeated = if is_planted("repeated-write") { history::take_interrupted() } else { None };
    let question = repeated.unwrap_or(question);
    let before = holders(strategy);
    let mut open = OpenWrite(Some(question));
    let entry = [&question.number.to_le_bytes()[..], &vec![0; padding]].concat();
    let outcome = strategy.propose(vec![Bytes::from(entry)]).await;
    let outcome = outcome.await;
    if outcome == ProposalOutcome::Unknown {
        return outcome;
    }
    open.0 = None;
    match outcome {
        ProposalOutcome::Applied => {
            let holders = holders(strategy);
            history::on_written(question, Some(holders).filter(|now| *now == before));
        }
        _ => history::on_refused(question),
    }
    outcome
}

/// Returns the nodes that must hold an entry before it counts as committed.
fn holders(strategy: &dyn Strategy) -> Holders {
    if let Some(chain) = strategy.chain() {
        return Holders::Chain(chain.epoch, chain.members.iter().map(|member| member.disk).collect());
    }
    let view = strategy.view();
    let voters: BTreeSet<_> =
        view.borrow().members.iter().filter(|member| member.voter).map(|member| member.disk).collect();
    Holders::Majority(voters)
}

/// Makes a linearizable read. Returns whether it was answered.
pub(crate) async fn read(question: Question, strategy: &dyn Strategy, machine: &Machine) -> bool {
    let Some(index) = strategy.read_index().await else { return false }; // The node isn't the primary any more.
    let mut applied = machine.applied();
    let reached = applied.wait_for(|applied| applied.is_some_and(|applied| applied.index >= index));
    if let Ok(Ok(seen)) = tokio::time::timeout(Duration::from_secs(60), reached).await
        && let Some(seen) = *seen
    {
        history::on_read(question, seen.index.0);
        return true;
    }
    false
}
