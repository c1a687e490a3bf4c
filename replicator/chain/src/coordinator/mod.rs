//! Reconfigures the chain. The coordinator detects a reason for a change, has the configuration group (Raft) grant it a
//! numbered *attempt*, *seals* the members so that they acknowledge nothing more, *equalises* their logs, and proposes
//! the next epoch.
//!
//! Every node has a coordinator, but only the group leader's coordinator acts. Safety doesn't depend on there being
//! only one: grants and the compare-and-set (safety rules 6 and 7) fence off all attempts but the latest. So failure
//! detection may be wrong. See docs/internals/chain.md, "The coordinator", for the phases, reasons, chain order and
//! timeouts.

use std::collections::BTreeSet;

use replicator_types::{DiskId, Epoch};

use crate::{ChainTiming, Configuration, ConfigurationCommand, ConfigurationRecord, Message, Promise};

mod distance;
mod failure_detector;
mod interface;
mod order;
mod planned;
mod rejoin;
mod round;
mod slow;
mod status;
#[cfg(test)]
mod tests;
mod transfer;

use distance::Distances;
use failure_detector::{FailureDetector, LastBeat};
pub use interface::{ChangeRequest, CoordinatorEffect, CoordinatorEvent};
use order::BadLinks;
use rejoin::Rejoins;
use round::Round;
pub use slow::SLOW_LATENCY;
use slow::SlowDisks;
pub use status::{CoordinatorPhase, CoordinatorStatus};

/// Why the chain needs a new configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    Silent(DiskId),
    Restarted(DiskId),
    Sealed(DiskId),
    /// Both neighbours are alive, but the first gets no acknowledgements from its successor, the second.
    Stuck(DiskId, DiskId),
    /// This primary has pending entries, but commits none. Any member or link may be at fault.
    Stalled(DiskId),
    Slow(DiskId),
    Learner(DiskId),
    /// This learner can't catch up, because its promise forbids truncating its log in this epoch.
    HeldBack(DiskId),
    Requested,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Watching,
    /// Waits for this proposed command, `Attempt` or `Configure`, to show in the configuration record.
    Proposing(ConfigurationCommand),
    Sealing(Round),
    /// Makes all logs end at the same position, the reconfiguration attempt's target.
    Equalising(Round),
}

/// Detects failures and reconfigures the chain while its node leads the configuration group.
#[derive(Debug, Default)]
pub struct Coordinator {
    own: DiskId,
    /// Nonce of this coordinator's last `Attempt` command. Invariant: no incarnation of this node has used a greater
    /// nonce.
    nonce: u64,
    timing: ChainTiming,
    /// The current time, in ticks since construction.
    now: u64,
    leading: bool,
    record: ConfigurationRecord,
    voters: BTreeSet<DiskId>,
    /// Replicas whose state machine can't serve clients. They are avoided as primary.
    unable: BTreeSet<DiskId>,
    detector: FailureDetector,
    distances: Distances,
    rejoins: Rejoins,
    bad_links: BadLinks,
    slow_disks: SlowDisks,
    stage: Stage,
    /// Tick at which the stage began.
    stage_since: u64,
    reason: Option<Reason>,
    /// True if the pending command was rejected by the configuration group or has an unknown outcome, so that the next
    /// tick proposes it again.
    is_proposal_refused: bool,
    /// Tick before which no attempt is requested: a backoff after another coordinator's grant, or after a failed
    /// attempt.
    yields_until: u64,
    /// Tick since which all members have been down or restarted. `None` while a member is alive in its configured
    /// incarnation.
    cold_since: Option<u64>,
    /// The pending change request, and the tick from which its timeout counts: its arrival, or a later epoch change.
    request: Option<(ChangeRequest, u64)>,
    /// Last tick at which a primary transfer had to wait for its candidate or for a link.
    last_blocked: u64,
    /// The last epoch in which an attempt was abandoned because a member needed for writes couldn't fetch the target.
    /// Later attempts in that epoch choose the lowest safe target instead of the greatest.
    failed_fetch_epoch: Option<Epoch>,
    /// The effects of the current step.
    effects: Vec<CoordinatorEffect>,
}

impl Coordinator {
    /// Creates the coordinator of the node `own`. Its `Attempt` commands get nonces above `nonce`, which earlier
    /// incarnations of the node must not have exceeded. `incarnation << 32` ensures that.
    #[must_use]
    pub fn new(own: DiskId, nonce: u64, timing: ChainTiming) -> Self {
        Self { own, nonce, timing, ..Self::default() }
    }

    /// Handles an event, and returns the effects to execute, in order.
    pub fn step(&mut self, event: CoordinatorEvent) -> Vec<CoordinatorEffect> {
        match event {
            CoordinatorEvent::Leading(leading) => self.set_leading(leading),
            CoordinatorEvent::Recorded(record) => self.on_record(record),
            CoordinatorEvent::Tick => self.tick(),
            CoordinatorEvent::Received { from, message } => self.on_message(from, message),
            CoordinatorEvent::ChangeRequested(request) => self.request_change(request),
            CoordinatorEvent::Voters(voters) => {
                self.voters = voters.into_iter().collect();
                self.rejoins.retain_voters(&self.voters);
                self.forget_departed_disks();
            }
            CoordinatorEvent::ProposalRefused(refused) => {
                self.is_proposal_refused |= matches!(&self.stage, Stage::Proposing(command) if *command == refused);
            }
            CoordinatorEvent::Unable(disks) => self.unable = disks,
            CoordinatorEvent::DiskLatencies(latencies) => self.update_latencies(latencies),
            CoordinatorEvent::Measured { by, measurements } => self.distances.record(by, measurements, self.now),
        }
        if self.leading {
            self.advance();
        }
        std::mem::take(&mut self.effects)
    }

    fn set_leading(&mut self, leading: bool) {
        if leading == self.leading {
            return;
        }
        self.leading = leading;
        self.detector = FailureDetector { since: self.now, ..FailureDetector::default() };
        self.slow_disks = SlowDisks::default();
        self.yields_until = self.now;
        self.cold_since = None;
        self.return_to_watching();
        self.clear_request();
    }

    fn on_record(&mut self, record: ConfigurationRecord) {
        let place =
            |record: &ConfigurationRecord| (record.configuration.as_ref().map(|c| c.epoch), record.attempt.number);
        let (old, new) = (place(&self.record), place(&record));
        if new < old {
            return;
        }
        let before = std::mem::replace(&mut self.record, record);
        if new.0 > old.0 {
            self.on_new_epoch(before.configuration);
        } else if new.1 > old.1 && self.leading {
            self.on_new_attempt();
        }
    }

    /// Handles a new epoch in the configuration record, whichever coordinator proposed it.
    fn on_new_epoch(&mut self, before: Option<Configuration>) {
        let now = self.configuration().expect("an epoch is there, or it could not be newer").clone();
        let before = before.map(|c| c.chain).unwrap_or_default();
        let hung = matches!(self.reason, Some(Reason::Stalled(_)));
        self.rejoins.on_new_epoch(&before, &now.chain, hung, self.now, &self.timing);
        self.check_change(&now);
        self.return_to_watching();
        self.forget_departed_disks();
        if !self.leading {
            return;
        }
        let disks: BTreeSet<_> = before
            .iter()
            .chain(&now.chain)
            .map(|member| member.disk)
            .chain(self.detector.disks.keys().copied())
            .collect();
        for to in disks {
            let message = Message::Configured { configuration: now.clone() };
            self.effects.push(CoordinatorEffect::Send { to, message });
        }
    }

    /// Handles a newly granted reconfiguration attempt in the current epoch, whichever coordinator requested it.
    fn on_new_attempt(&mut self) {
        let ours = self.record.attempt.by == (self.own, self.nonce);
        match &self.stage {
            // The suspected member or link was only slow. No replica is sealed yet, so the attempt can be dropped.
            Stage::Proposing(ConfigurationCommand::Attempt { .. }) if ours && self.was_false_alarm() => {
                self.return_to_watching();
            }
            // A command that was proposed twice may be granted twice. Only the latest grant is valid, so start over.
            Stage::Proposing(_) | Stage::Sealing(_) | Stage::Equalising(_) if ours => {
                let round = self.begin_round();
                self.set_stage(Stage::Sealing(round));
                self.send_seals();
            }
            // The grant is for an earlier nonce of this node. Ignore it: the pending command will be granted or
            // retried.
            Stage::Proposing(ConfigurationCommand::Attempt { .. }) if self.record.attempt.by.0 == self.own => {}
            _ => {
                // Give the other coordinator time for both sealing and equalising, so that the two don't duel.
                if self.record.attempt.by.0 != self.own {
                    let phase = self.timing.answer_ticks + self.distance_ticks(self.record.attempt.by.0);
                    self.yields_until = self.now + 2 * phase;
                }
                self.return_to_watching();
            }
        }
    }

    /// True if the attempt was requested for a silent member or stuck link, but now all eligible members are alive and
    /// no reason for a reconfiguration remains.
    fn was_false_alarm(&self) -> bool {
        matches!(self.reason, Some(Reason::Silent(_) | Reason::Stuck(..)))
            && self.eligible().all(|disk| self.is_alive(disk))
            && self.find_reason().is_none()
    }

    /// Timeout for starting nodes and for the configuration group, extended by measured network and disk latency.
    fn cold_ticks(&self) -> u64 {
        self.timing.cold_ticks + self.allowance_ticks()
    }

    fn tick(&mut self) {
        self.now += 1;
        self.distances.remove_expired(self.now);
        self.rejoins.remove_expired(self.now, &self.timing); // On every node, as each may become the leader.
        if self.request.is_none() {
            self.rejoins.age_removals(2 * self.cold_ticks()); // Retries are ignored while a request is pending.
        }
        if !self.leading {
            return;
        }
        let chain = self.record.configuration.as_ref().map_or(&[][..], |now| &now.chain);
        match &mut self.stage {
            // Sealed members don't report their links, so bad links must not expire before the next order is chosen.
            Stage::Equalising(round) => round.record_progress(&self.distances, self.now),
            _ => self.bad_links.remove_expired(self.now, chain, |a, b| self.distances.is_cut(a, b)),
        }
        self.record_commit();
        self.update_all_received();
        self.refuse_stalled_change();
        // Retry only after a rejection or every `cold_ticks`, because each duplicate grant costs the replicas another
        // durable promise.
        let again = std::mem::take(&mut self.is_proposal_refused)
            || (self.now - self.stage_since).is_multiple_of(self.cold_ticks());
        match &self.stage {
            Stage::Proposing(command) if again => self.effects.push(CoordinatorEffect::Propose(command.clone())),
            Stage::Watching | Stage::Proposing(_) => {}
            Stage::Sealing(_) => self.send_seals(),
            Stage::Equalising(_) => self.send_equalises(),
        }
    }

    fn on_message(&mut self, from: DiskId, message: Message) {
        let known = self.voters.contains(&from) || self.configuration().is_some_and(|c| c.member_id(from).is_some());
        if !self.leading || !known {
            return;
        }
        match message {
            Message::Beat { member, epoch, promise, last, commit, link } if member.disk == from => {
                self.on_beat(
                    member,
                    LastBeat {
                        epoch,
                        promise,
                        last,
                        commit,
                        link,
                        arrived: self.now,
                        gaps: [0; 3],
                        last_changed: self.now,
                        last_progress: self.now,
                        commit_rose: None,
                    },
                );
            }
            Message::Sealed { promise, member, last } if member.disk == from => {
                self.hear(member);
                self.on_sealed(promise, member, last);
            }
            Message::Equal { promise, member, last } if member.disk == from => {
                self.hear(member);
                if let Stage::Equalising(round) = &mut self.stage {
                    round.record_equal(promise, member, last);
                }
            }
            Message::Purged { epoch, number, .. } => {
                if let Stage::Equalising(round) = &mut self.stage {
                    round.record_purged(Promise { epoch, attempt: number }, from);
                }
            }
            _ => {}
        }
    }

    /// Moves the current attempt to its next phase if enough replicas have responded. If there is no attempt, requests
    /// one when the chain needs a reconfiguration.
    fn advance(&mut self) {
        if self.configuration().is_none() {
            return;
        }
        self.update_cold_since();
        self.conclude_sealing();
        self.conclude_equalising();
        self.update_links_for_transfer();
        if matches!(self.stage, Stage::Watching)
            && self.now >= self.yields_until
            && let Some(reason) = self.find_reason()
        {
            self.reason = Some(reason);
            self.nonce += 1;
            self.propose(ConfigurationCommand::Attempt { epoch: self.epoch(), by: (self.own, self.nonce) });
        }
    }

    fn propose(&mut self, command: ConfigurationCommand) {
        self.effects.push(CoordinatorEffect::Propose(command.clone()));
        self.set_stage(Stage::Proposing(command));
    }

    fn set_stage(&mut self, stage: Stage) {
        self.stage = stage;
        self.stage_since = self.now;
        self.is_proposal_refused = false;
    }

    fn return_to_watching(&mut self) {
        self.set_stage(Stage::Watching);
        self.reason = None;
    }

    fn configuration(&self) -> Option<&Configuration> {
        self.record.configuration.as_ref()
    }

    fn epoch(&self) -> Epoch {
        self.configuration().map_or(Epoch(0), |c| c.epoch)
    }

    /// Drops the state of replicas that are neither voters nor chain members, so that memory stays bounded.
    fn forget_departed_disks(&mut self) {
        let mut keep = self.voters.clone();
        keep.extend(self.configuration().iter().flat_map(|c| &c.chain).map(|member| member.disk));
        self.detector.disks.retain(|disk, _| keep.contains(disk));
        self.bad_links.retain_disks(&keep);
    }
}
