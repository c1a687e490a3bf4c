//! Detects divergence between replicas, and rebuilds this replica if it is outvoted (safety rule 20).
//!
//! Twice a second, each node requests digests from the other voting replicas and compares them ([`judging`]): running
//! digests, which cover all outcomes and pushes, and state hashes at checkpoints. A node that is outvoted or tied stops
//! serving clients ([`crate::quarantine`]), and searches for the first differing entry ([`naming`]). An outvoted node
//! rebuilds its state machine ([`rebuilding`]). A node serves clients again once a comparison agrees.
//!
//! Each round covers a few indexes: this node's applied indexes of recent rounds, which slower replicas have reached by
//! now, and its newest checkpoints. The request also makes the peers pin their digests at this node's newest image. A
//! response has 10 to 40 bytes per index, whatever the load, and the replication thread isn't involved. An idle cluster
//! with equal replicas compares only every two seconds.
//!
//! There are no false positives: only digests of committed entries are compared, in the same lineage and at the same
//! index.

mod judging;
mod naming;
mod rebuilding;

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use replicator_environment::Clock;
use replicator_replication::{
    Images as _, Member,
    transport::{DigestAt, DigestsAnswer},
};
use replicator_storage::{DiskLog, StorageError};
use replicator_types::{ClusterId, DiskId, Lineage, LogIndex};
use tokio::task::JoinHandle;

use self::{
    judging::{ComparisonResult, Difference, compare_digests},
    naming::value,
    rebuilding::RebuildResult,
};
use crate::{
    addresses::Addresses,
    apply::{ApplyHandle, Work},
    error::EnvelopeError,
    folder::{NodeFolder, blocking},
    images::NodeImages,
    quarantine::{DIVERGENCE_MESSAGE, Divergence, Quarantine},
    replica::RunningReplica,
};

/// Maximum number of indexes in one digest request, including the indexes to pin.
const ASKED_MAX: usize = 64;
/// Delay between comparison rounds.
const PERIOD: Duration = Duration::from_millis(500);
/// Base timeout of a digest RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of consecutive rounds that are skipped while the cluster is idle and all replicas were equal.
const IDLE_ROUNDS_SKIPPED: u32 = 3;
/// Number of recent applied indexes that each round compares. Lagging replicas can only answer for the older indexes.
const PROBES: usize = 6;
const CHECKPOINTS: usize = 8;
/// Number of consecutive rounds with a tie after which this node stops serving clients.
const TIED_ROUNDS: u32 = 2;
/// Number of rounds for which a tie is tolerated while a lagging replica, which could break it, hasn't reached its
/// index.
const TIED_ROUNDS_AWAITED: u32 = 8;

/// Compares this replica with the others periodically, and quarantines or rebuilds it if its state differs.
pub(crate) struct Comparison {
    pub(crate) folder: NodeFolder,
    pub(crate) log: Arc<DiskLog>,
    pub(crate) addresses: Addresses,
    pub(crate) running: Arc<RunningReplica>,
    pub(crate) applier: ApplyHandle,
    pub(crate) images: Arc<NodeImages>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rounds: Rounds,
}

/// State carried from one comparison round to the next.
#[derive(Default)]
pub(crate) struct Rounds {
    /// This node's distinct applied indexes in recent rounds, oldest first.
    probes: VecDeque<LogIndex>,
    /// Number of consecutive rounds that found a tie.
    tied: u32,
    /// The task that is rebuilding the state machine.
    rebuilding: Option<JoinHandle<RebuildResult>>,
    /// Number of rebuilds that failed or diverged again. Determines the backoff.
    attempts: u32,
    /// Earliest time for the next rebuild. `None` means immediately.
    rebuild_at: Option<Instant>,
    /// This node's progress in the last round, if all peers had the same applied index and no difference was found.
    settled: Option<OwnProgress>,
    /// Number of consecutive skipped rounds.
    skipped: u32,
}

/// This node's applied index and newest image. While they are unchanged, another round would find nothing new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OwnProgress {
    /// Generation of the state machine, which changes when it is replaced.
    machine: u64,
    applied: LogIndex,
    image: Option<LogIndex>,
}

impl Rounds {
    /// Whether the next round is skipped, because it would repeat the last one.
    fn skips(&mut self, progress: Option<OwnProgress>) -> bool {
        let skips = progress.is_some() && progress == self.settled && self.skipped < IDLE_ROUNDS_SKIPPED;
        self.skipped = if skips { self.skipped + 1 } else { 0 };
        skips
    }
}

/// What one comparison round has found.
#[derive(Default)]
struct RoundFindings {
    /// This node's digests at the lowest index at which it is outvoted, and the difference there.
    outvoted: Option<(DigestAt, Difference)>,
    /// Like `outvoted`, for the lowest index with a tie. The flag is true if a lagging replica may still break the tie,
    /// and should be awaited.
    tied: Option<(DigestAt, Difference, bool)>,
    /// The highest index at which a peer has this node's running digest, and this node is in the largest group.
    agreed: Option<LogIndex>,
    /// Like `agreed`, but a peer also has the same state hash. Equals `agreed` if this node has no state hashes.
    agreed_states: Option<LogIndex>,
    /// The highest index at which a majority of the voting replicas has the same state as this node.
    confirmed: Option<LogIndex>,
}

impl Comparison {
    /// Runs a comparison round twice a second until the node ends.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            match self.round().await {
                Ok(()) => {}
                Err(error) if error.is_full() => {
                    tracing::warn!(%error, "can't store this node's quarantine yet; it answers no client anyway");
                }
                // Fail the node: without a durable quarantine file, it would trust its divergent state again after a
                // restart.
                Err(error) => return self.folder.fail(error),
            }
        }
    }

    async fn round(&mut self) -> Result<(), StorageError> {
        let progress = self.progress();
        if self.rounds.skips(progress) {
            return Ok(());
        }
        self.rounds.settled = None;
        let members = self.running.members();
        let others: Vec<&Member> = members.iter().filter(|member| self.is_other(member)).collect();
        let quarantine = self.applier.quarantine.clone();
        let machine = quarantine.digests.machine();
        let answers = self.ask_others(&others).await;
        if quarantine.digests.machine() != machine {
            return Ok(()); // These digests belong to a machine that was replaced meanwhile.
        }
        let found = self.compared(&answers, others.len());
        if found.outvoted.is_none() && found.tied.is_none() {
            found.confirmed.into_iter().for_each(|index| quarantine.record_confirmed(index));
            let is_level = |(_, answer): &(_, DigestsAnswer)| {
                Some(answer.applied) == progress.map(|own| own.applied) && !answer.quarantined && !answer.disputed
            };
            self.rounds.settled = progress.filter(|_| answers.len() == others.len() && answers.iter().all(is_level));
        }
        self.conclude(&members, &answers, found).await?;
        if quarantine.is_silent() {
            let images = self.images.clone();
            blocking(move || images.clean()).await?;
            self.rebuild_if_due();
        } else if self.rounds.attempts > 0 {
            (self.rounds.attempts, self.rounds.rebuild_at) = (0, None);
        }
        Ok(())
    }

    /// Returns this node's progress, or `None` if its state machine is missing, halted, quarantined, or not at the
    /// commit index.
    fn progress(&self) -> Option<OwnProgress> {
        let quarantine = &self.applier.quarantine;
        let (machine, applied) = (quarantine.digests.machine(), quarantine.digests.last()?);
        let image = self.images.newest().map(|image| image.position.index);
        let is_current = self.running.strategy.progress().committed == Some(applied);
        let is_sound = self.applier.state.borrow().halted.is_none() && quarantine.divergence().is_none();
        (is_current && is_sound).then_some(OwnProgress { machine, applied, image })
    }

    /// Returns true if `member` is another voter that holds the state, so not a witness.
    fn is_other(&self, member: &Member) -> bool {
        member.disk != self.running.envelope.from && member.voter && !member.witness
    }

    /// Requests the digests at this round's indexes from `others`. Omits the peers that don't respond.
    async fn ask_others<'a>(&mut self, others: &[&'a Member]) -> Vec<(&'a Member, DigestsAnswer)> {
        let (quarantine, rounds) = (&self.applier.quarantine, &mut self.rounds);
        let digests = &quarantine.digests;
        let last = digests.last(); // None if there is nothing to compare yet, or always on a witness.
        if rounds.probes.back() != last.as_ref() {
            rounds.probes.extend(last);
        }
        while rounds.probes.len() > PROBES || rounds.probes.front().is_some_and(|probe| Some(*probe) > last) {
            rounds.probes.pop_front();
        }
        let image = self.images.newest().map(|image| image.position.index);
        let divergence = quarantine.divergence();
        let indexes: Vec<LogIndex> = rounds
            .probes
            .iter()
            .copied()
            .chain(digests.checkpoints(CHECKPOINTS))
            .chain(divergence.map(|found| found.index))
            .collect();
        let noted: Vec<LogIndex> = image.into_iter().collect();
        // Pin this node's own digest at the image's index too, so that it isn't evicted.
        digests.answer(&[], &noted);
        let asked = others.iter().map(|member| async {
            let channel = self.addresses.member(member).ok()?;
            let asked = channel.digests(self.running.envelope.history(), &indexes, &noted, RPC_TIMEOUT).await;
            let answer = asked.inspect_err(|error| tracing::debug!(%error, node = member.node, "no digests")).ok()?;
            (answer.disk == member.disk).then_some(answer)
        });
        others.iter().zip(join_all(asked).await).filter_map(|(member, answer)| Some((*member, answer?))).collect()
    }

    fn compared(&self, answers: &[(&Member, DigestsAnswer)], others: usize) -> RoundFindings {
        let own_votes = usize::from(!self.running.never_votes());
        let digests = &self.applier.quarantine.digests;
        let voices: Vec<_> = answers.iter().filter(|(_, answer)| !answer.quarantined).collect();
        let mut indexes: Vec<LogIndex> =
            voices.iter().flat_map(|(_, answer)| answer.digests.iter().map(|at| at.index)).collect();
        indexes.sort_unstable();
        indexes.dedup();
        let states = digests.has_states();
        let mut found = RoundFindings::default();
        for index in indexes {
            let Some(own) = digests.at(index) else { continue };
            let theirs = voices.iter().filter_map(|(member, answer)| {
                Some((member.disk, *answer.digests.iter().find(|at| at.index == index)?))
            });
            let theirs: Vec<_> = theirs.collect();
            let result = compare_digests(own, &theirs);
            match if own_votes == 0 { result.without_own_vote(others) } else { result } {
                ComparisonResult::Alone => {}
                ComparisonResult::Agreed { answers, states: same } => {
                    found.agreed = Some(index);
                    if !states || same > 0 {
                        found.agreed_states = Some(index);
                    }
                    let counts = if states { same } else { answers };
                    if (counts + own_votes) * 2 > others + own_votes {
                        found.confirmed = Some(index);
                    }
                }
                ComparisonResult::Differs(difference) if difference.outvoted => {
                    found.outvoted = found.outvoted.or(Some((own, difference)));
                }
                ComparisonResult::Differs(difference) => {
                    let awaited = voices.iter().any(|(_, answer)| answer.applied < index)
                        && self.rounds.tied < TIED_ROUNDS_AWAITED;
                    found.tied = found.tied.or(Some((own, difference, awaited)));
                }
            }
        }
        found
    }

    async fn conclude(
        &mut self,
        members: &[Member],
        answers: &[(&Member, DigestsAnswer)],
        found: RoundFindings,
    ) -> Result<(), StorageError> {
        let quarantine = self.applier.quarantine.clone();
        let standing = quarantine.divergence();
        if let Some(standing) = &standing {
            assert!(quarantine.is_silent(), "this node serves clients despite its divergence at {}", standing.index);
        }
        let known = standing.as_ref().is_some_and(|standing| standing.outvoted);
        if let Some((own, difference)) = found.outvoted {
            if !known {
                return self.quarantine_node(answers, own, difference).await;
            }
            if quarantine.mark_machine_wrong() {
                let wait = self.rounds.schedule_retry();
                tracing::error!(index = %own.index, "the rebuilt state differs again");
                let names = standing.map(|standing| standing.names()).unwrap_or_default();
                quarantine.set_remedy(format!(
                    "made anew it differed from {names} again, at entry {}: attempt {} comes within {} s. If that goes on, its computer's memory or \
                     processor may be at fault: start the node elsewhere, with --rejoin",
                    own.index,
                    self.rounds.attempts + 1,
                    wait.as_secs()
                ));
            }
            return Ok(());
        }
        if let Some((own, difference, awaited)) = found.tied {
            self.rounds.tied += 1;
            if standing.is_none() && !awaited && self.rounds.tied >= TIED_ROUNDS {
                return self.quarantine_node(answers, own, difference).await;
            }
            return Ok(());
        }
        self.rounds.tied = 0;
        let Some(standing) = standing else { return Ok(()) };
        // The divergence is resolved only if the replicas agree at its index or later. If the state hashes differed,
        // equal running digests aren't enough.
        let equal = if standing.answers { found.agreed } else { found.agreed_states };
        let passed = equal >= Some(standing.index);
        let renewed = !standing.outvoted || quarantine.is_renewed();
        let is_member = |disk: DiskId| members.iter().any(|member| member.disk == disk);
        let decided = if !is_member(self.running.envelope.from) {
            false // The membership is unknown just after a start.
        } else if standing.outvoted {
            // Trust a rebuilt state if no other voting replica exists to compare with, for example after a recovery.
            renewed && !members.iter().any(|member| self.is_other(member))
        } else {
            // A tie ends if no replica on the other side is a voter any more. After a recovery, lost members are still
            // listed, but don't vote.
            let votes = |disk| members.iter().any(|member| member.disk == disk && self.is_other(member));
            !standing.against.iter().any(|(_, disk)| votes(*disk))
        };
        if decided || (passed && renewed) {
            blocking(move || quarantine.end_quarantine()).await?;
            let why = if decided {
                "whom it differed from is no member any more"
            } else {
                "a comparison agrees with the others"
            };
            tracing::warn!(index = found.agreed.unwrap_or_default().0, "this node answers again: {why}");
        }
        Ok(())
    }

    /// Stops serving clients, locates the start of the divergence, and persists the result.
    async fn quarantine_node(
        &self,
        answers: &[(&Member, DigestsAnswer)],
        own: DigestAt,
        Difference { answers: differ, outvoted, against }: Difference,
    ) -> Result<(), StorageError> {
        let quarantine = self.applier.quarantine.clone();
        quarantine.silence();
        self.applier.waiters.clear();
        let against: Vec<_> = answers.iter().filter(|(member, _)| against.contains(&member.disk)).collect();
        let (member, answer) = against.first().expect("who differs has answered");
        let there = answer.digests.iter().find(|at| at.index == own.index).and_then(|at| value(*at, differ));
        let mut divergence = Divergence {
            outvoted,
            against: against.iter().map(|(member, _)| (member.node.clone(), member.disk)).collect(),
            answers: differ,
            index: own.index,
            here: value(own, differ).unwrap_or_default(),
            there: there.unwrap_or_default(),
            found_us: self.clock.now_us(),
            good: quarantine.confirmed_index(),
            ..Divergence::default()
        };
        // Persist the quarantine before the search, so that a crash during the search doesn't make the state trusted
        // again.
        quarantine.store_divergence_when_possible(&divergence).await?;
        self.narrow(member, &mut divergence).await;
        // Trust images only up to the last index at which this node agreed with `member`. A majority that confirmed a
        // later index didn't include `member`, so it doesn't count.
        divergence.good = divergence.good.min(divergence.equal);
        tracing::error!("{}; {DIVERGENCE_MESSAGE}", divergence.describe());
        quarantine.set_remedy(if outvoted {
            "its state is being made anew".into()
        } else {
            "start a third replica, which decides (with an empty data directory, if its own is lost). In a chain, an operator can: `member remove`".into()
        });
        quarantine.mark_machine_wrong();
        self.applier.send_work(Work::DropClients).await;
        blocking(move || quarantine.record_divergence(divergence)).await
    }
}

/// Handles a peer's digest RPC. See [`crate::Node::on_digests`].
pub(crate) fn answer(
    quarantine: &Quarantine,
    running: &RunningReplica,
    history: (ClusterId, Lineage),
    indexes: &[LogIndex],
    noted: &[LogIndex],
) -> Result<DigestsAnswer, EnvelopeError> {
    if history != running.envelope.history() {
        return Err(EnvelopeError::Refused("this node takes no part in that cluster's history".into()));
    }
    if indexes.len() + noted.len() > ASKED_MAX {
        let count = indexes.len() + noted.len();
        return Err(EnvelopeError::Refused(format!("{count} indexes; at most {ASKED_MAX} are answered")));
    }
    let divergence = quarantine.divergence();
    Ok(DigestsAnswer {
        disk: running.envelope.from,
        digests: quarantine.digests.answer(indexes, noted),
        applied: quarantine.digests.last().unwrap_or_default(),
        quarantined: divergence.as_ref().is_some_and(|found| found.outvoted),
        disputed: divergence.is_some_and(|found| !found.outvoted),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_skipped_only_while_nothing_changes_and_not_for_ever() {
        let at = |applied| Some(OwnProgress { machine: 1, applied: LogIndex(applied), image: None });
        let mut rounds = Rounds::default();
        assert!(!rounds.skips(None) && !rounds.skips(at(7)), "no round has found the replicas equal");
        rounds.settled = at(7);
        assert_eq!([(); 5].map(|()| rounds.skips(at(7))), [true, true, true, false, true]);
        assert!(!rounds.skips(at(8)), "an entry was applied");
        assert!(!rounds.skips(None), "the machine lags or isn't trusted");
    }
}
