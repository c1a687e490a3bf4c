//! One attempt to change the chain: which replicas have promised to end the epoch, whose logs are equal, and when that
//! is enough for the next epoch.

use std::collections::{BTreeMap, BTreeSet};

use replicator_types::{DiskId, Position, is_planted};

use super::{ChangeRequest, Coordinator, CoordinatorEffect, Distances, Reason, Stage};
use crate::{ChainTiming, ConfigurationCommand, MemberId, Message, Promise};

/// How many times as long as the first answer to `Seal` the other answers may take, and how many times as long as its
/// own answer a replica may take to make its log equal. Both are mostly the time of a few writes to a disk.
const SLOWDOWN_MAX: u64 = 3;

/// A replica's answer to `Seal`.
#[derive(Debug)]
struct Answer {
    member: MemberId,
    /// How many ticks the replica took to answer.
    took: u64,
    /// The last entry of the replica's log when it answered.
    last: Option<Position>,
    /// Whether the replica has confirmed since then that its log ends at the attempt's target.
    equal: bool,
    /// Whether the replica can't reach the target, because its source has purged the entries that it lacks.
    needs_image: bool,
    /// Last tick at which the replica was receiving entries for this attempt. 0 if there is none.
    last_transfer: u64,
}

/// A granted attempt to change the chain. Invariant: it has at most one target, so every `Equal` message for it
/// confirms `target`.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) promise: Promise,
    /// Tick at which the attempt was granted.
    granted: u64,
    /// Tick at which the members were asked to promise.
    begun: u64,
    /// Whether only learners are asked so far. Writes go on meanwhile, so the learners' disks may take long.
    learners_first: bool,
    /// Learners that join the chain with this attempt if they answer.
    learners: BTreeSet<DiskId>,
    /// The answers to `Seal`, by disk.
    answers: BTreeMap<DiskId, Answer>,
    /// The position at which all logs must end. None until enough replicas have answered `Seal`, and if all logs are
    /// empty.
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

    /// Notes which replicas are receiving entries from a sealed one. That has no new entries, so the transfer ends.
    pub(super) fn record_progress(&mut self, distances: &Distances, now: u64) {
        let sealed: BTreeSet<DiskId> = self.answers.keys().copied().collect();
        for (disk, answer) in &mut self.answers {
            if distances.senders(*disk).any(|sender| sealed.contains(sender)) {
                answer.last_transfer = now;
            }
        }
    }

    /// The replicas that have answered `Seal`, but haven't confirmed yet that their logs end at the target.
    fn unequal(&self) -> impl Iterator<Item = DiskId> {
        self.answers.iter().filter(|(_, answer)| !answer.equal).map(|(disk, _)| *disk)
    }

    /// The disk from which others can fetch the entries up to the target: of those that have them, the first one in the
    /// chain with the least `drawbacks`.
    fn source(&self, chain: &[MemberId], drawbacks: impl Fn(DiskId) -> (bool, bool)) -> Option<DiskId> {
        let holds =
            |disk: &DiskId| self.answers.get(disk).is_some_and(|answer| answer.equal || answer.last == self.target);
        chain.iter().map(|member| member.disk).filter(holds).min_by_key(|disk| drawbacks(*disk))
    }
}

impl Coordinator {
    /// Delays further attempts for the current reason, if it may remain after this one.
    fn record_reason(&mut self) {
        match self.reason {
            Some(Reason::Stuck(a, b)) => {
                if self.distances.is_cut(a, b) {
                    self.record_cuts_of_learners(a, b);
                }
                self.record_further_cuts([a, b]);
                // This attempt, finding the next stuck link and the grant for it take about twelve round trips.
                let until = self.now + 4 * self.allowance_ticks();
                self.bad_links.keep_for_first_attempt(a, b, until, &self.timing);
                self.bad_links.record_attempt(a, b, self.now, &self.timing);
            }
            // A cut may be the cause, although no member has reported its link yet. The same order would stall again.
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

    /// Begins the attempt to change the chain that this coordinator was granted.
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

    /// Members and joining learners that were asked to promise and haven't answered yet.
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

    /// The disk from which `to` shall fetch the entries up to the target.
    fn source_for(&self, round: &Round, to: DiskId) -> Option<DiskId> {
        let is_bad = |disk| disk == to || !self.is_certainly_alive(disk) || self.bad_links.is_bad_link(disk, to);
        // Only the probes know of a learner's links. They lag behind a restart, so they count less.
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
        self.send_seals(); // A replica that was late can still get into the next chain.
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
            return; // A repeated answer. The replica may have confirmed the target since the first one.
        }
        let took = self.now - if is_member { round.begun } else { round.granted };
        round
            .answers
            .insert(member.disk, Answer { member, took, last, equal: false, needs_image: false, last_transfer: 0 });
        self.check_regression(member.disk, last);
        if matches!(self.stage, Stage::Equalising(_)) {
            self.send_equalises();
        }
    }

    /// Drops the answers to `Seal` of replicas that have restarted since then, and of disks that have lost entries.
    fn drop_void_answers(&mut self) {
        let detector = &self.detector;
        if let Stage::Sealing(round) | Stage::Equalising(round) = &mut self.stage {
            round.answers.retain(|disk, answer| {
                detector.disks.get(disk).is_some_and(|disk| disk.member == answer.member && !disk.regressed)
            });
        }
    }

    /// Whether there is no attempt, or one that has asked only learners so far.
    pub(super) const fn leaves_members_alone(&self) -> bool {
        matches!(self.stage, Stage::Watching | Stage::Sealing(Round { learners_first: true, .. }))
    }

    /// Asks the members to promise too, when learners that can join have done so, as their beats show. Their answers
    /// come later if they are writing new entries to their logs all the time. An attempt that has become necessary for
    /// another reason doesn't wait for learners.
    fn conclude_learner_sealing(&mut self) {
        let urgent = self.find_reason().filter(|reason| !matches!(reason, Reason::Learner(_)));
        let (joiners, is_short) = (self.joiners(), self.configuration().is_some_and(|now| self.is_short(now)));
        let ChainTiming { answer_ticks, patience_max_ticks, .. } = self.timing;
        let cold_ticks = self.cold_ticks();
        let farthest = joiners.iter().map(|disk| self.distance_ticks(*disk)).max().unwrap_or_default();
        let Stage::Sealing(round) = &mut self.stage else { return };
        round.learners.extend(&joiners);
        let has_promised = |disk: &&DiskId| {
            let beat = self.detector.disks.get(disk).and_then(|disk| disk.beat.as_ref());
            round.answers.contains_key(disk) || beat.is_some_and(|beat| beat.promise == round.promise)
        };
        let (promised, waited) = (joiners.iter().filter(has_promised).count(), self.now - round.granted);
        let patience = match promised {
            0 if is_short => patience_max_ticks,
            0 => 3 * cold_ticks, // A promise takes three flushes, and may wait for three others.
            promised if promised < joiners.len() => answer_ticks + farthest,
            _ => 0,
        };
        if urgent.is_none() && waited < patience {
            return;
        }
        if urgent.is_none() && promised == 0 {
            let learners = std::mem::take(&mut round.learners);
            self.record_failures(learners.into_iter());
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

    /// Makes these learners wait before they may join again.
    fn record_failures(&mut self, learners: impl Iterator<Item = DiskId>) {
        let members = learners.filter_map(|disk| Some(self.detector.disks.get(&disk)?.member));
        for member in members.collect::<Vec<_>>() {
            self.rejoins.record_exclusion(member, true, self.now, &self.timing);
        }
    }

    /// How long the attempt waits for replicas that send beats and haven't answered `Seal`. If the first answer took
    /// long, the others' disks may be slow too.
    fn answer_patience(&self, round: &Round) -> u64 {
        let ChainTiming { answer_ticks, alone_ticks, cold_ticks, .. } = self.timing;
        let chain = self.next_chain(round, |_| true);
        // A link whose probes are answered may work again already, and is worth no long wait for a learner.
        let may_be_brief = matches!(self.reason, Some(Reason::Stuck(a, b)) if !self.distances.is_cut(a, b));
        let usable = self.bad_links.usable_copies(chain.iter().map(|member| member.disk));
        let copies = if may_be_brief { chain.len() } else { usable };
        let needed = match copies {
            // Writes need the late replicas, and a new attempt would cost these another promise.
            copies if copies < self.record.least_chain as usize => 3 * cold_ticks,
            // Learners that were asked first have promised, and must still make their logs durable.
            1 => (round.begun - round.granted).clamp(alone_ticks, cold_ticks),
            _ => answer_ticks,
        };
        needed.max(SLOWDOWN_MAX * self.first_answer(round))
    }

    /// How much longer than in one room the attempt waits for an answer of `disk`, which may need a new connection. If
    /// nothing has failed, a member also gets the time that its disk is known to need. After a failure, writes come
    /// first, so that time is limited by the fastest member's disk.
    fn answer_allowance(&self, round: &Round, disk: DiskId) -> u64 {
        let is_planned = matches!(self.reason, Some(Reason::Requested | Reason::Learner(_)));
        let fastest = self.eligible().filter(|disk| self.is_alive(*disk)).map(|disk| self.storing_ticks(disk)).min();
        let storing_max = if is_planned { u64::MAX } else { SLOWDOWN_MAX * fastest.unwrap_or_default() };
        let storing = if round.learners.contains(&disk) { 0 } else { self.storing_ticks(disk).min(storing_max) };
        3 * self.distance_ticks(disk) + storing
    }

    /// How many ticks the first answer of a member to `Seal` took. 0 if there is none.
    fn first_answer(&self, round: &Round) -> u64 {
        self.eligible().filter_map(|disk| Some(round.answers.get(&disk)?.took)).min().unwrap_or_default()
    }

    pub(super) fn conclude_sealing(&mut self) {
        self.drop_void_answers();
        if matches!(&self.stage, Stage::Sealing(round) if round.learners_first) {
            self.conclude_learner_sealing();
        }
        let Stage::Sealing(round) = &self.stage else { return };
        if round.learners_first {
            return;
        }
        let answers = self.eligible().filter_map(|disk| round.answers.get(&disk));
        let Some(greatest) = answers.map(|answer| answer.last).max() else {
            if !self.eligible().any(|disk| self.is_alive(disk)) {
                self.return_to_watching();
            }
            return;
        };
        let patience = self.answer_patience(round);
        let has_time = |disk| self.now - round.begun < patience + self.answer_allowance(round, disk);
        let spares_slow = self.can_spare_slow(round.answers.keys().copied());
        let is_awaited = |disk| !(self.is_silent(disk) || spares_slow && self.is_too_slow(disk));
        if self.unsealed(round).any(|disk| is_awaited(disk) && has_time(disk)) {
            return;
        }
        let chain = self.next_chain(round, |_| true);
        if !self.is_enough(round, &chain) {
            return;
        }
        let least = self.complete_answers(round).map(|answer| answer.last).min();
        let target = least.filter(|_| self.failed_fetch == Some(self.epoch())).unwrap_or(greatest);
        let Stage::Sealing(mut round) = std::mem::take(&mut self.stage) else { return };
        round.target = target;
        self.set_stage(Stage::Equalising(round));
        self.send_equalises();
    }

    pub(super) fn conclude_equalising(&mut self) {
        let Stage::Equalising(round) = &self.stage else { return };
        // A replica that has fallen silent after it confirmed the target may be dead. A chain of dead replicas would
        // keep out the living ones.
        let confirms =
            |answer: &Answer| (answer.equal || is_planted("unequal-member")) && !self.is_silent(answer.member.disk);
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
            // No living, eligible replica has confirmed the target. The next attempt, at most one per tick, chooses the
            // greatest log end of the replicas that are left.
            self.yields_until = self.now + 1;
            return self.return_to_watching();
        }
        let chain = self.next_chain(round, confirms);
        if !self.is_enough(round, &chain) {
            return;
        }
        if chain.len() < self.record.least_chain as usize
            && self.failed_fetch != Some(self.epoch())
            && self.complete_answers(round).any(|answer| self.has_failed_to_fetch(answer, round.target))
        {
            // So short a chain would take no writes. If its members are cut off, no replica could join it, and those left
            // out couldn't form another chain either. So give up: the next attempt has a target that needs no fetching.
            self.failed_fetch = Some(self.epoch());
            return self.return_to_watching();
        }
        let Stage::Equalising(round) = std::mem::take(&mut self.stage) else { return };
        // A learner that hasn't answered may only be slow. The next attempt asks it before the members.
        let failed =
            |disk: &DiskId| round.answers.contains_key(disk) && !chain.iter().any(|member| member.disk == *disk);
        self.record_failures(round.learners.iter().copied().filter(failed));
        for member in &chain {
            let has_confirmed = round.answers.get(&member.disk).is_some_and(|answer| answer.equal);
            let is_whole = !self.is_regressed(member.disk);
            assert!(has_confirmed && is_whole, "{member} enters with another log than {:?} (1, 11)", round.target);
        }
        let Promise { epoch, attempt } = round.promise;
        self.propose(ConfigurationCommand::Configure { epoch, attempt, chain, start: round.target });
    }

    /// The answers of the members that certainly hold all committed entries, so that each is a safe target. A member that
    /// has restarted may run on an old copy of its folder.
    fn complete_answers<'a>(&'a self, round: &'a Round) -> impl Iterator<Item = &'a Answer> {
        let committed = self.detector.disks.values().filter_map(|disk| disk.beat.as_ref()?.commit).max();
        round.answers.values().filter(move |answer| {
            answer.last >= committed && self.configuration().is_some_and(|now| now.chain.contains(&answer.member))
        })
    }

    /// Whether a replica is alive and shall stay, but hasn't received the entries up to `target`.
    fn has_failed_to_fetch(&self, answer: &Answer, target: Option<Position>) -> bool {
        let disk = answer.member.disk;
        let beat = self.detector.disks.get(&disk).and_then(|disk| disk.beat.as_ref());
        !answer.equal
            && beat.is_some_and(|beat| beat.last.max(answer.last) < target)
            && self.is_alive(disk)
            && !self.is_unwanted(disk)
    }

    /// Whether the attempt still waits for `disk` to confirm the target, as the disk is alive and has got entries
    /// lately. So far `copies` replicas have confirmed it. If they are enough, a learner may take only as long as its
    /// distance and the members' disks suggest.
    fn is_waited_for(&self, round: &Round, disk: DiskId, copies: usize) -> bool {
        let ChainTiming { answer_ticks, alone_ticks, cold_ticks, patience_max_ticks, .. } = self.timing;
        let is_spare = copies >= self.copies_min() && round.learners.contains(&disk);
        let bound = match copies {
            copies if copies < self.record.least_chain as usize => patience_max_ticks,
            _ if is_spare => alone_ticks.max(SLOWDOWN_MAX * self.first_answer(round)),
            _ => cold_ticks,
        };
        let (took, last_transfer) =
            round.answers.get(&disk).map_or((0, 0), |answer| (answer.took, answer.last_transfer));
        let progressed = self.stage_since.max(last_transfer);
        let began = if is_spare { self.stage_since } else { progressed };
        // The replica looks for a common position before it fetches.
        let allowance = self.answer_allowance(round, disk) + 3 * self.reach_ticks(disk);
        let is_cut_off = round.answers.get(&disk).is_some_and(|answer| answer.last != round.target)
            && self.source_for(round, disk).is_some_and(|source| self.distances.is_cut(source, disk));
        let patience = (SLOWDOWN_MAX * took).clamp(answer_ticks, if is_cut_off { cold_ticks } else { bound });
        let last_changed =
            self.detector.disks.get(&disk).and_then(|disk| disk.beat.as_ref()).map_or(0, |beat| beat.last_changed);
        !self.is_silent(disk)
            && !round.answers.get(&disk).is_some_and(|answer| answer.needs_image)
            && self.now - began < bound + allowance
            && self.now - last_changed.max(progressed) < patience + allowance
    }

    /// Whether `disk` is to leave the chain. It takes part in the attempt like the others, as its log may be the
    /// newest, but it is in the next chain only if no other disk can be.
    pub(super) fn is_unwanted(&self, disk: DiskId) -> bool {
        let leaves = |request| match request {
            ChangeRequest::Primary(_) => false,
            ChangeRequest::Remove(removed) => removed == disk,
            ChangeRequest::Leave(member) => member.disk == disk,
        };
        self.rejoins.removed.contains_key(&disk) || self.request.is_some_and(|(request, _)| leaves(request))
    }

    /// The next chain, made of the replicas whose answer `takes` accepts. Survivors come first, in their old order,
    /// then members that have restarted, as they must first apply their logs, and then learners. The first replica
    /// whose machine can answer clients becomes the primary.
    fn next_chain(&self, round: &Round, takes: impl Fn(&Answer) -> bool) -> Vec<MemberId> {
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
        // Two replicas stay together until their probes show that the cut lasts. Then one copy is better than no writes.
        // A stall of a longer chain says nothing about their link, as the member that is left out may have caused it.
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

    /// Whether the next chain may consist of these members. One member is enough only if all others have been silent,
    /// or haven't answered this attempt, for longer than usual, or are left out for their links. That one member must be
    /// certainly alive: its death could be the reason why the others don't get the target.
    fn is_enough(&self, round: &Round, chain: &[MemberId]) -> bool {
        let bound = self.timing.alone_ticks;
        let [one] = chain else { return !chain.is_empty() };
        let mut others = self.eligible().filter(|disk| *disk != one.disk && !self.is_unwanted(*disk));
        let owes = |disk| !round.answers.get(&disk).is_some_and(|answer| answer.equal);
        let is_late = |disk| self.now - round.begun >= bound + self.answer_allowance(round, disk);
        let is_gone = |disk| self.silence(disk) >= bound + self.silence_allowance_ticks(disk);
        self.is_certainly_alive(one.disk)
            && others.all(|disk| is_gone(disk) || if owes(disk) { is_late(disk) } else { self.is_alive(disk) })
    }

    /// The disks whose answers the current phase of the attempt waits for.
    pub(super) fn unanswered(&self) -> Vec<DiskId> {
        match &self.stage {
            Stage::Sealing(round) => self.unsealed(round).collect(),
            Stage::Equalising(round) => round.unequal().collect(),
            Stage::Watching | Stage::Proposing(_) => Vec::new(),
        }
    }
}
