//! Detects replicas with a divergent state by comparison, and rebuilds them from a peer (safety rule 20).
//!
//! Twice a second, each node requests digests from the other replicas and compares them ([`judging`]): the running
//! digests, which cover all answers and pushes, and the hashes of the state at checkpoints. A node that differs from
//! two others that agree, or from the only other one, stops answering ([`crate::quarantine`]). Bisection finds where
//! the difference began ([`naming`]). A quarantined node rebuilds its machine ([`rebuilding`]), and answers again once
//! a comparison agrees.
//!
//! In each round a node asks for digests at a few indexes: its latest entries in previous rounds, which slower replicas
//! have applied by now, its newest checkpoints, and the position of its image, whose digests the others then keep. An
//! answer has 10 to 40 bytes for each index, whatever the load. The comparison doesn't use the replication thread.
//! While no log entries arrive and all replicas are equal, they are compared only every two seconds.
//!
//! There are no false alarms: only committed entries are compared, of the same history and at the same index.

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

/// The most log indexes for which one request may ask for digests.
const ASKED_MAX: usize = 64;
/// The pause between two rounds.
const PERIOD: Duration = Duration::from_millis(500);
/// How long a replica may work on its answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How many rounds in a row are skipped while the cluster is idle, and the last round found all replicas equal.
const IDLE_ROUNDS_SKIPPED: u32 = 3;
/// In each round, the last entries of this many earlier rounds are compared again, since some replicas may not have
/// applied them before.
const PROBES: usize = 6;
const CHECKPOINTS: usize = 8;
/// This node stops answering after this many rounds in a row with a difference that doesn't show which replica is
/// right.
const TIED_ROUNDS: u32 = 2;
/// For how many rounds this node waits until a third replica reaches the index of a difference, and so shows which of
/// two replicas is right.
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

/// What a comparison round needs from the previous ones.
#[derive(Default)]
pub(crate) struct Rounds {
    /// The last log index that this node had applied in each of the previous rounds.
    probes: VecDeque<LogIndex>,
    /// How many rounds in a row have found a difference that doesn't show which replica is right.
    tied: u32,
    /// The task that is rebuilding the machine.
    rebuilding: Option<JoinHandle<RebuildResult>>,
    /// How often rebuilding the machine has failed.
    attempts: u32,
    /// When to rebuild the machine next. None means immediately.
    rebuild_at: Option<Instant>,
    /// This node's progress in the last round, if all other replicas had the same state then.
    settled: Option<OwnProgress>,
    /// How many rounds in a row were skipped.
    skipped: u32,
}

/// This node's applied index and newest image. While they are unchanged, comparing the replicas again finds nothing new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OwnProgress {
    /// Identifies the machine, which a rebuild replaces.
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
    /// The first log index at which this node is outvoted by two other replicas, and how it differs.
    outvoted: Option<(DigestAt, Difference)>,
    /// The first log index with a difference that doesn't show which replica is right, and whether to wait for another
    /// replica that hasn't reached this index yet.
    tied: Option<(DigestAt, Difference, bool)>,
    /// The last log index at which this node's digests are the most common ones.
    agreed: Option<LogIndex>,
    /// The last log index at which another replica also has the same hash of the state. Equal to `agreed` if this node
    /// has no such hashes.
    agreed_states: Option<LogIndex>,
    /// The last log index at which a majority, including this node, has the same state.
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
                // Without a durable record of the quarantine, the node would trust its wrong state again after a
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

    /// Returns how far this node has applied the log. None if its state machine is missing, halted, quarantined, or
    /// behind the commit index.
    fn progress(&self) -> Option<OwnProgress> {
        let quarantine = &self.applier.quarantine;
        let (machine, applied) = (quarantine.digests.machine(), quarantine.digests.last()?);
        let image = self.images.newest().map(|image| image.position.index);
        let is_current = self.running.strategy.progress().committed == Some(applied);
        let is_sound = self.applier.state.borrow().halted.is_none() && quarantine.divergence().is_none();
        (is_current && is_sound).then_some(OwnProgress { machine, applied, image })
    }

    /// Whether the member is another replica with a vote.
    fn is_other(&self, member: &Member) -> bool {
        member.disk != self.running.envelope.from && member.voter && !member.witness
    }

    /// Asks the other replicas for their digests at this round's indexes.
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
        // Keep this node's own digest at the image's index too. Otherwise newer digests would soon replace it.
        digests.answer(&[], &noted);
        let asked = others.iter().map(|member| async {
            let channel = self.addresses.member(member).ok()?;
            let asked = channel.digests(self.running.envelope.history(), &indexes, &noted, ANSWER_MAX).await;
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
        // The difference is over only if the replicas agree again at its index or later. If the states differed, equal
        // answers aren't enough.
        let equal = if standing.answers { found.agreed } else { found.agreed_states };
        let passed = equal >= Some(standing.index);
        let renewed = !standing.outvoted || quarantine.is_renewed();
        let is_member = |disk: DiskId| members.iter().any(|member| member.disk == disk);
        let decided = if !is_member(self.running.envelope.from) {
            false // Just after a start it isn't known yet who is a member.
        } else if standing.outvoted {
            // A rebuilt state counts as right if no other replica exists, for example after a recovery.
            renewed && !members.iter().any(|member| self.is_other(member))
        } else {
            // The difference no longer matters if the replicas with the other state have no vote any more. After a
            // recovery, lost members are still listed, but without a vote.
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

    /// Quarantines this node, because its state differs.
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
        // Store the quarantine before locating the difference: after a crash in between, the state must not be trusted
        // again.
        let (noting, early) = (quarantine.clone(), divergence.clone());
        blocking(move || noting.store_divergence(&early)).await?;
        self.narrow(member, &mut divergence).await;
        // Trust images only up to the last index at which this node agreed with `member`. A majority that confirmed a
        // later index didn't include `member`, so it doesn't count.
        divergence.good = divergence.good.min(divergence.equal);
        tracing::error!("{}; {DIVERGENCE_MESSAGE}", divergence.describe());
        quarantine.set_remedy(if outvoted {
            "its state is being made anew".into()
        } else {
            "start a third replica, which decides (with an empty folder, if its own is lost). In a chain, an operator can: `member remove`".into()
        });
        quarantine.mark_machine_wrong();
        self.applier.send_work(Work::DropClients).await;
        blocking(move || quarantine.record_divergence(divergence)).await
    }
}

/// Answers a peer's request for digests, as described at [`crate::Node::on_digests`].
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
