//! One reconfiguration attempt: seals the replicas, chooses the *target* at which all logs must end, waits for the
//! replicas to confirm it, and proposes the next chain (safety rules 6 to 10).

use std::collections::{BTreeMap, BTreeSet};

use replicator_types::{DiskId, Position, is_planted};

use super::{ChangeRequest, Coordinator, CoordinatorEffect, Distances, Reason, Stage};
use crate::{ChainTiming, ConfigurationCommand, MemberId, Message, Promise};

/// Factor by which timeouts exceed an observed latency: the first response to `Seal` (for the other responses), a
/// replica's own response (for equalising), or the fastest member's disk. All mostly measure a few disk writes.
const SLOWDOWN_MAX: u64 = 3;

/// A replica's response to `Seal`, and its progress since.
#[derive(Debug)]
struct SealResponse {
    member: MemberId,
    /// Response latency, in ticks.
    took: u64,
    /// The end of the replica's log when it responded.
    last: Option<Position>,
    /// True once the replica has confirmed that its log ends at the reconfiguration attempt's target.
    equal: bool,
    /// True if this learner can't reach the target, because its source has purged the missing entries.
    needs_image: bool,
    /// Last tick at which the replica was receiving entries for this reconfiguration attempt. 0 if there is none.
    last_transfer: u64,
}

/// A granted reconfiguration attempt. Invariant: it has at most one target, so every `Equal` for it confirms `target`.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) promise: Promise,
    /// Tick at which the reconfiguration attempt was granted.
    granted: u64,
    /// Tick at which `Seal` was first sent to the members. Equals `granted` while `learners_first` is set.
    begun: u64,
    /// True while only learners are sent `Seal`. Writes continue meanwhile, so a learner's slow disk delays no client.
    learners_first: bool,
    /// Learners that may join the chain in this reconfiguration attempt.
    learners: BTreeSet<DiskId>,
    answers: BTreeMap<DiskId, SealResponse>,
    /// The position at which all logs must end. `None` during sealing, and if the target is the empty log.
    target: Option<Position>,
}

impl Round {
    pub(super) fn record_equal(&mut self, promise: Promise, member: MemberId, last: Option<Position>) {
        if promise != self.promise || last != self.target {
            return;
        }
        if let Some(answer) = self.answers.get_mut(&member.disk).filter(|answer| answer.member == member) {
            answer.equal = true;
        }
    }

    pub(super) fn record_purged(&mut self, promise: Promise, disk: DiskId) {
        if promise == self.promise && self.learners.contains(&disk) {
            self.answers.entry(disk).and_modify(|answer| answer.needs_image = true);
        }
    }

    /// Updates `last_transfer` of the replicas that are receiving entries from a sealed replica. A sealed sender
    /// accepts no new writes, so the transfer can't extend a timeout forever.
    pub(super) fn record_progress(&mut self, distances: &Distances, now: u64) {
        let sealed: BTreeSet<DiskId> = self.answers.keys().copied().collect();
        for (disk, answer) in &mut self.answers {
            if distances.senders(*disk).any(|sender| sealed.contains(sender)) {
                answer.last_transfer = now;
            }
        }
    }

    /// The replicas that have responded to `Seal`, but not yet confirmed the target.
    fn unequal(&self) -> impl Iterator<Item = DiskId> {
        self.answers.iter().filter(|(_, answer)| !answer.equal).map(|(disk, _)| *disk)
    }

    /// Picks a member of `chain` that has the entries up to the target: the member with the least `drawbacks`, and on a
    /// tie the first.
    fn source(&self, chain: &[MemberId], drawbacks: impl Fn(DiskId) -> (bool, bool)) -> Option<DiskId> {
        let holds =
            |disk: &DiskId| self.answers.get(disk).is_some_and(|answer| answer.equal || answer.last == self.target);
        chain.iter().map(|member| member.disk).filter(holds).min_by_key(|disk| drawbacks(*disk))
    }
}

impl Coordinator {
    /// Records the bad links behind the attempt's reason, so that the next order avoids them. For a stuck link or slow
    /// disk, also backs off further attempts, as the problem may persist.
    fn record_reason(&mut self) {
        match self.reason {
            Some(Reason::Stuck(a, b)) => {
                if self.distances.is_cut(a, b) {
                    self.record_cuts_of_learners(a, b);
                }
                self.record_further_cuts([a, b]);
                // Remember bad links until the next order has been tried: this attempt, detecting the next stuck link
                // and another grant take about twelve round trips.
                let until = self.now + 4 * self.allowance_ticks();
                self.bad_links.keep_for_first_attempt(a, b, until, &self.timing);
                self.bad_links.record_attempt(a, b, self.now, &self.timing);
            }
            // Commits may have stalled on a partition that no member has reported yet. A new chain with the members in
            // the same order would then stall again.
            Some(Reason::Stalled(_)) => {
                if let Some((a, b)) = self.find_stalling_cut() {
                    self.bad_links.report_failed_probe(a, b, self.now, &self.timing);
                    self.record_further_cuts([a, b]);
                }
            }
            Some(Reason::Requested) if self.candidate().is_some() => self.bad_links = self.links_with_cuts(),
            Some(Reason::Slow(disk)) => self.slow_disks.record_attempt(disk, self.now, &self.timing),
            _ => {}
        }
    }

    /// Creates the state of the reconfiguration attempt that this coordinator was just granted.
    pub(super) fn begin_round(&mut self) -> Round {
        self.record_reason();
        Round {
            promise: Promise { epoch: self.epoch(), attempt: self.record.attempt.number },
            granted: self.now,
            begun: self.now,
            learners_first: matches!(self.reason, Some(Reason::Learner(_))),
            learners: self.joiners().into_iter().collect(),
            answers: BTreeMap::new(),
            target: None,
        }
    }

    fn round(&self) -> Option<&Round> {
        match &self.stage {
            Stage::Sealing(round) | Stage::Equalising(round) => Some(round),
            Stage::Watching | Stage::Proposing(_) => None,
        }
    }

    /// Members and joining learners whose response to `Seal` is outstanding.
    fn unsealed<'a>(&'a self, round: &'a Round) -> impl Iterator<Item = DiskId> + 'a {
        let members = self.eligible().filter(|_| !round.learners_first);
        let all = members.chain(round.learners.iter().copied());
        all.filter(|disk| !round.answers.contains_key(disk))
    }

    pub(super) fn send_seals(&mut self) {
        let (Some(round), Some(configuration)) = (self.round(), self.configuration()) else { return };
        let seal = Message::Seal { configuration: configuration.clone(), attempt: round.promise.attempt };
        let seals = self.unsealed(round).map(|to| CoordinatorEffect::Send { to, message: seal.clone() });
        let seals: Vec<_> = seals.collect();
        self.effects.extend(seals);
    }

    /// The member from which `to` should fetch the entries up to the target. Prefers a live member with a working link.
    fn source_for(&self, round: &Round, to: DiskId) -> Option<DiskId> {
        let is_bad = |disk| disk == to || !self.is_certainly_alive(disk) || self.bad_links.is_bad_link(disk, to);
        // Only probes cover a learner's links. Their results lag after a restart, so they only break ties.
        let is_cut = |disk| disk != to && self.distances.is_cut(disk, to);
        round.source(&self.configuration()?.chain, |disk| (is_bad(disk), is_cut(disk)))
    }

    pub(super) fn send_equalises(&mut self) {
        let Stage::Equalising(round) = &self.stage else { return };
        let equalise = |to| {
            let source = self.source_for(round, to)?;
            let message = Message::Equalise { promise: round.promise, target: round.target, source };
            Some(CoordinatorEffect::Send { to, message })
        };
        let equalises: Vec<_> = round.unequal().filter_map(equalise).collect();
        self.effects.extend(equalises);
        self.send_seals(); // A replica that missed the sealing phase can still enter the next chain.
    }

    pub(super) fn on_sealed(&mut self, promise: Promise, member: MemberId, last: Option<Position>) {
        let is_member = self.configuration().is_some_and(|now| now.member_id(member.disk).is_some());
        let newest = self.detector.disks.get(&member.disk).is_some_and(|disk| disk.member == member);
        let round = match &mut self.stage {
            Stage::Sealing(round) | Stage::Equalising(round) if round.promise == promise && newest => round,
            _ => return,
        };
        if !is_member && !round.learners.contains(&member.disk) {
            return;
        }
        if round.answers.get(&member.disk).is_some_and(|answer| answer.member == member) {
            return; // A duplicate, which must not reset `equal`.
        }
        let took = self.now - if is_member { round.begun } else { round.granted };
        round.answers.insert(
            member.disk,
            SealResponse { member, took, last, equal: false, needs_image: false, last_transfer: 0 },
        );
        self.check_regression(member.disk, last);
        if matches!(self.stage, Stage::Equalising(_)) {
            self.send_equalises();
        }
    }

    /// Drops the `Seal` responses of replicas that have since restarted, or are known to have lost entries.
    fn drop_stale_answers(&mut self) {
        let detector = &self.detector;
        if let Stage::Sealing(round) | Stage::Equalising(round) = &mut self.stage {
            round.answers.retain(|disk, answer| {
                detector.disks.get(disk).is_some_and(|disk| disk.member == answer.member && !disk.regressed)
            });
        }
    }

    /// True if no reconfiguration is requested or running, or the running one has sent `Seal` only to learners.
    pub(super) const fn leaves_members_alone(&self) -> bool {
        matches!(self.stage, Stage::Watching | Stage::Sealing(Round { learners_first: true, .. }))
    }

    /// Ends the learners-first part of sealing: once the joining learners have promised, sends `Seal` to the members
    /// too.
    ///
    /// A promise shown in a `Beat` suffices, because a learner that keeps appending sends `Sealed` late. On timeout,
    /// the attempt continues if any learner has promised, and is abandoned otherwise. Any other reason to reconfigure
    /// ends the wait immediately.
    fn conclude_learner_sealing(&mut self) {
        let urgent = self.find_reason().filter(|reason| !matches!(reason, Reason::Learner(_)));
        let (joiners, is_short) = (self.joiners(), self.configuration().is_some_and(|now| self.is_short(now)));
        let ChainTiming { answer_ticks, backoff_max_ticks, .. } = self.timing;
        let cold_ticks = self.cold_ticks();
        let farthest = joiners.iter().map(|disk| self.distance_ticks(*disk)).max().unwrap_or_default();
        let Stage::Sealing(round) = &mut self.stage else { return };
        round.learners.extend(&joiners);
        let has_promised = |disk: &&DiskId| {
            let beat = self.detector.disks.get(disk).and_then(|disk| disk.beat.as_ref());
            round.answers.contains_key(disk) || beat.is_some_and(|beat| beat.promise == round.promise)
        };
        let (promised, waited) = (joiners.iter().filter(has_promised).count(), self.now - round.granted);
        let timeout = match promised {
            0 if is_short => backoff_max_ticks,
            0 => 3 * cold_ticks, // A promise takes three flushes, and may wait for three others.
            promised if promised < joiners.len() => answer_ticks + farthest,
            _ => 0,
        };
        if urgent.is_none() && waited < timeout {
            return;
        }
        if urgent.is_none() && promised == 0 {
            let learners = std::mem::take(&mut round.learners);
            self.record_failures(learners);
            return self.return_to_watching();
        }
        round.learners_first = false;
        round.begun = self.now;
        self.stage_since = self.now;
        if urgent.is_some() {
            self.reason = urgent;
            self.record_reason();
        }
        self.send_seals();
    }

    /// Records a failed join for each of `learners`, which starts its rejoin delay.
    fn record_failures(&mut self, learners: BTreeSet<DiskId>) {
        for disk in learners.iter().filter_map(|disk| self.detector.disks.get(disk)) {
            self.rejoins.record_exclusion(disk.member, true, self.now, &self.timing);
        }
    }

    /// Timeout for live replicas to respond to `Seal`, before `latency_allowance_ticks` is added. It grows if too few
    /// replicas have responded, or if the first response was slow, as the other disks may be slow too.
    fn seal_timeout_ticks(&self, round: &Round) -> u64 {
        let ChainTiming { answer_ticks, alone_ticks, cold_ticks, .. } = self.timing;
        let chain = self.next_chain(round, |_| true);
        // A stuck link whose probes succeed may have recovered, and doesn't justify a long wait for a learner.
        let may_be_brief = matches!(self.reason, Some(Reason::Stuck(a, b)) if !self.distances.is_cut(a, b));
        let usable = self.bad_links.usable_copies(chain.iter().map(|member| member.disk));
        let copies = if may_be_brief { chain.len() } else { usable };
        let needed = match copies {
            // Writes need the late replicas, and a new attempt would cost them another durable promise.
            copies if copies < self.record.least_chain as usize => 3 * cold_ticks,
            // Avoid a chain of one. Learners that were sealed first still have to flush their logs, so allow them as
            // long again as their promise took.
            1 => (round.begun - round.granted).clamp(alone_ticks, cold_ticks),
            _ => answer_ticks,
        };
        needed.max(SLOWDOWN_MAX * self.first_response_ticks(round))
    }

    /// Extra ticks, beyond the LAN timeout, to wait for `disk`: three round trips, as it may need to reconnect, plus a
    /// member's measured disk latency. Unless the change is requested or adds a learner, resuming writes comes first,
    /// and the disk latency is capped at `SLOWDOWN_MAX` times the fastest member's.
    fn latency_allowance_ticks(&self, round: &Round, disk: DiskId) -> u64 {
        let is_planned = matches!(self.reason, Some(Reason::Requested | Reason::Learner(_)));
        let fastest = self.eligible().filter(|disk| self.is_alive(*disk)).map(|disk| self.storing_ticks(disk)).min();
        let storing_max = if is_planned { u64::MAX } else { SLOWDOWN_MAX * fastest.unwrap_or_default() };
        let storing = if round.learners.contains(&disk) { 0 } else { self.storing_ticks(disk).min(storing_max) };
        3 * self.distance_ticks(disk) + storing
    }

    /// Latency of the fastest member's response to `Seal`. 0 if no member has responded.
    fn first_response_ticks(&self, round: &Round) -> u64 {
        self.eligible().filter_map(|disk| Some(round.answers.get(&disk)?.took)).min().unwrap_or_default()
    }

    /// Once the awaited replicas have responded to `Seal` or timed out, chooses the target and starts equalising.
    pub(super) fn conclude_sealing(&mut self) {
        self.drop_stale_answers();
        if matches!(&self.stage, Stage::Sealing(round) if round.learners_first) {
            self.conclude_learner_sealing();
        }
        let Stage::Sealing(round) = &self.stage else { return };
        if round.learners_first {
            return;
        }
        // Only an eligible member is certain to hold all committed entries, so at least one must respond.
        let answers = self.eligible().filter_map(|disk| round.answers.get(&disk));
        let Some(greatest) = answers.map(|answer| answer.last).max() else {
            if !self.eligible().any(|disk| self.is_alive(disk)) {
                self.return_to_watching();
            }
            return;
        };
        let timeout = self.seal_timeout_ticks(round);
        let has_time = |disk| self.now - round.begun < timeout + self.latency_allowance_ticks(round, disk);
        let spares_slow = self.can_spare_slow(round.answers.keys().copied());
        let is_awaited = |disk| !(self.is_silent(disk) || spares_slow && self.is_too_slow(disk));
        if self.unsealed(round).any(|disk| is_awaited(disk) && has_time(disk)) {
            return;
        }
        let chain = self.next_chain(round, |_| true);
        if !self.is_acceptable_chain(round, &chain) {
            return;
        }
        // The target is the greatest log end (safety rule 6). After a failed fetch it is the lowest safe log end
        // instead, which longer logs reach by truncation.
        let least = self.complete_answers(round).map(|answer| answer.last).min();
        let target = least.filter(|_| self.failed_fetch_epoch == Some(self.epoch())).unwrap_or(greatest);
        let Stage::Sealing(mut round) = std::mem::take(&mut self.stage) else { return };
        round.target = target;
        self.set_stage(Stage::Equalising(round));
        self.send_equalises();
    }

    /// Once the awaited replicas have confirmed the target or timed out, proposes the next configuration from those
    /// that confirmed (safety rule 7), or abandons the attempt.
    pub(super) fn conclude_equalising(&mut self) {
        let Stage::Equalising(round) = &self.stage else { return };
        // Ignore the confirmation of a replica that has since timed out. It may be dead, and a chain of dead replicas
        // would lock out the live ones.
        let confirms = |answer: &SealResponse| {
            (answer.equal || is_planted("unequal-member")) && !self.is_silent(answer.member.disk)
        };
        let equal = |disk: &DiskId| round.answers.get(disk).is_some_and(confirms);
        let held = self.eligible().any(|disk| equal(&disk));
        let held_by_wanted = self.eligible().any(|disk| equal(&disk) && !self.is_unwanted(disk));
        let spares_slow = self.can_spare_slow(round.answers.keys().copied().filter(equal));
        let counts =
            |disk: &DiskId| !(held_by_wanted && self.is_unwanted(*disk) || spares_slow && self.is_too_slow(*disk));
        let copies =
            self.bad_links.usable_copies(round.answers.keys().copied().filter(|disk| equal(disk) && counts(disk)));
        if round.unequal().filter(counts).any(|disk| self.is_waited_for(round, disk, copies)) {
            return;
        }
        if !held {
            // No live, eligible member has confirmed the target. Retry at the next tick, with a target chosen from the
            // remaining members.
            self.yields_until = self.now + 1;
            return self.return_to_watching();
        }
        let chain = self.next_chain(round, confirms);
        if !self.is_acceptable_chain(round, &chain) {
            return;
        }
        if chain.len() < self.record.least_chain as usize
            && self.failed_fetch_epoch != Some(self.epoch())
            && self.complete_answers(round).any(|answer| self.has_failed_to_fetch(answer, round.target))
        {
            // This chain would be too short for writes. If its members are partitioned, no replica could join it, and
            // the excluded replicas couldn't form a chain either. Abandon the attempt: the next one picks a target that
            // needs no fetching.
            self.failed_fetch_epoch = Some(self.epoch());
            return self.return_to_watching();
        }
        let Stage::Equalising(round) = std::mem::take(&mut self.stage) else { return };
        // A learner that hasn't responded to `Seal` may only be slow, so it may rejoin without a backoff. The next
        // reconfiguration sends `Seal` to that learner before the members. Nor do lost heartbeats start a backoff while
        // the chain is too short for writes, because the backoff would prolong the outage.
        let blocks_writes = chain.len() < self.record.least_chain as usize;
        let failed = |disk: &DiskId| {
            round.answers.contains_key(disk)
                && !chain.iter().any(|member| member.disk == *disk)
                && !(blocks_writes && self.is_silent(*disk))
        };
        self.record_failures(round.learners.iter().copied().filter(failed).collect());
        for member in &chain {
            let has_confirmed = round.answers.get(&member.disk).is_some_and(|answer| answer.equal);
            let is_whole = !self.is_regressed(member.disk);
            assert!(has_confirmed && is_whole, "{member} enters with another log than {:?} (1, 11)", round.target);
        }
        let Promise { epoch, attempt } = round.promise;
        self.propose(ConfigurationCommand::Configure { epoch, attempt, chain, start: round.target });
    }

    /// The responses of members that certainly hold all committed entries, so that each log end is a safe target.
    /// Excludes restarted members, which may run on an old copy of their data directory.
    fn complete_answers<'a>(&'a self, round: &'a Round) -> impl Iterator<Item = &'a SealResponse> {
        let committed = self.detector.disks.values().filter_map(|disk| disk.beat.as_ref()?.commit).max();
        round.answers.values().filter(move |answer| {
            answer.last >= committed && self.configuration().is_some_and(|now| now.chain.contains(&answer.member))
        })
    }

    /// True if the replica of `answer` is alive and not leaving, but hasn't received the entries up to `target`.
    fn has_failed_to_fetch(&self, answer: &SealResponse, target: Option<Position>) -> bool {
        let disk = answer.member.disk;
        let beat = self.detector.disks.get(&disk).and_then(|disk| disk.beat.as_ref());
        !answer.equal
            && beat.is_some_and(|beat| beat.last.max(answer.last) < target)
            && self.is_alive(disk)
            && !self.is_unwanted(disk)
    }

    /// True if the attempt should keep waiting for `disk` to confirm the target, given that `copies` replicas have.
    ///
    /// The replica must be alive, need no image (snapshot), and be within two timeouts: `bound` overall, and
    /// `idle_timeout` since its log last changed. Arriving entries restart both, except `bound` for a learner that the
    /// chain can do without (safety rule 10).
    fn is_waited_for(&self, round: &Round, disk: DiskId, copies: usize) -> bool {
        let ChainTiming { answer_ticks, alone_ticks, cold_ticks, backoff_max_ticks, .. } = self.timing;
        let is_spare = copies >= self.copies_min() && round.learners.contains(&disk);
        let bound = match copies {
            copies if copies < self.record.least_chain as usize => backoff_max_ticks,
            _ if is_spare => alone_ticks.max(SLOWDOWN_MAX * self.first_response_ticks(round)),
            _ => cold_ticks,
        };
        let (took, last_transfer) =
            round.answers.get(&disk).map_or((0, 0), |answer| (answer.took, answer.last_transfer));
        let progressed = self.stage_since.max(last_transfer);
        let began = if is_spare { self.stage_since } else { progressed };
        // Allow extra round trips for the replica to find the last position it shares with its source.
        let allowance = self.latency_allowance_ticks(round, disk) + 3 * self.reach_ticks(disk);
        let is_cut_off = round.answers.get(&disk).is_some_and(|answer| answer.last != round.target)
            && self.source_for(round, disk).is_some_and(|source| self.distances.is_cut(source, disk));
        let idle_timeout = (SLOWDOWN_MAX * took).clamp(answer_ticks, if is_cut_off { cold_ticks } else { bound });
        let last_changed =
            self.detector.disks.get(&disk).and_then(|disk| disk.beat.as_ref()).map_or(0, |beat| beat.last_changed);
        !self.is_silent(disk)
            && !round.answers.get(&disk).is_some_and(|answer| answer.needs_image)
            && self.now - began < bound + allowance
            && self.now - last_changed.max(progressed) < idle_timeout + allowance
    }

    /// True if `disk` is being removed or is shutting down. It still takes part in the attempt, as its log may be the
    /// newest, but enters the next chain only if no other replica can.
    pub(super) fn is_unwanted(&self, disk: DiskId) -> bool {
        let leaves = |request| match request {
            ChangeRequest::Primary(_) => false,
            ChangeRequest::Remove(removed) => removed == disk,
            ChangeRequest::Leave(member) => member.disk == disk,
        };
        self.rejoins.removed.contains_key(&disk) || self.request.is_some_and(|(request, _)| leaves(request))
    }

    /// Builds the next chain from the replicas whose response `takes` accepts, without leaving or slow replicas if they
    /// can be spared.
    ///
    /// Surviving members come first, in their old order, then restarted members, which must replay their logs, then
    /// learners. A requested primary, or else the first replica that can serve clients, moves to the head. Avoiding bad
    /// links may override this order, or drop replicas.
    fn next_chain(&self, round: &Round, takes: impl Fn(&SealResponse) -> bool) -> Vec<MemberId> {
        let Some(configuration) = self.configuration() else { return Vec::new() };
        let taken = round.answers.iter().filter(|(_, answer)| takes(answer));
        let mut candidates: BTreeMap<DiskId, MemberId> = taken.map(|(disk, answer)| (*disk, answer.member)).collect();
        if candidates.keys().any(|disk| !self.is_unwanted(*disk)) {
            candidates.retain(|disk, _| !self.is_unwanted(*disk));
        }
        if self.can_spare_slow(candidates.keys().copied()) {
            candidates.retain(|disk, _| !self.is_too_slow(*disk));
        }
        let members = || configuration.chain.iter().filter_map(|old| Some((old, candidates.get(&old.disk)?)));
        let mut disks: Vec<DiskId> = members().filter(|(old, new)| old == new).map(|(old, _)| old.disk).collect();
        disks.extend(members().filter(|(old, new)| old != new).map(|(old, _)| old.disk));
        disks.extend(candidates.keys().filter(|disk| configuration.member_id(**disk).is_none()));
        let head = match self.candidate() {
            Some(disk) if self.candidate_obstacle().is_none() && self.can_head(disk, &disks) => Some(disk),
            _ if disks.first().is_some_and(|first| self.unable.contains(first)) => {
                disks.iter().copied().find(|disk| !self.unable.contains(disk))
            }
            _ => None,
        };
        let mut order = self.bad_links.choose_order(&disks, head);
        // Keep two replicas together until probes confirm that their link is down; then one copy is better than no
        // writes. A stall of a longer chain is no evidence against their link, as the excluded member may have caused
        // it.
        if let [first, second] = order[..]
            && self.record.least_chain <= 1
            && (configuration.chain.len() <= 2 || !matches!(self.reason, Some(Reason::Stalled(_))))
            && order.iter().all(|disk| self.is_alive(*disk))
            && self.is_stuck_and_cut(first, second)
        {
            order = vec![if configuration.member_id(first).is_some() { first } else { second }];
        }
        order.iter().map(|disk| candidates[disk]).collect()
    }

    /// True if `chain` may be the next chain. A chain of one (safety rule 9) requires that every other eligible member
    /// is leaving, has been silent or left this attempt unconfirmed for `alone_ticks`, or has confirmed but was
    /// excluded for its links. The remaining member must be certainly alive: its crash could be why the others can't
    /// fetch the target.
    fn is_acceptable_chain(&self, round: &Round, chain: &[MemberId]) -> bool {
        let bound = self.timing.alone_ticks;
        let [one] = chain else { return !chain.is_empty() };
        let mut others = self.eligible().filter(|disk| *disk != one.disk && !self.is_unwanted(*disk));
        let owes = |disk| !round.answers.get(&disk).is_some_and(|answer| answer.equal);
        let is_late = |disk| self.now - round.begun >= bound + self.latency_allowance_ticks(round, disk);
        let is_gone = |disk| self.silence(disk) >= bound + self.silence_allowance_ticks(disk);
        self.is_certainly_alive(one.disk)
            && others.all(|disk| is_gone(disk) || if owes(disk) { is_late(disk) } else { self.is_alive(disk) })
    }

    /// The replicas whose response to the reconfiguration attempt's current phase is outstanding.
    pub(super) fn unanswered(&self) -> Vec<DiskId> {
        match &self.stage {
            Stage::Sealing(round) => self.unsealed(round).collect(),
            Stage::Equalising(round) => round.unequal().collect(),
            Stage::Watching | Stage::Proposing(_) => Vec::new(),
        }
    }
}
