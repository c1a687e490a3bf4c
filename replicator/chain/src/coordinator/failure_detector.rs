//! The coordinator's failure detector: tracks each replica's heartbeats (`Beat`), and derives reasons to reconfigure
//! the chain.
//!
//! A link is *stuck* if the predecessor gets no acknowledgements over it, *cut* if the nodes' periodic probes fail on
//! it, and *bad* while the coordinator avoids it in ordering the chain.

use std::collections::{BTreeMap, VecDeque};

use replicator_types::{DiskId, Epoch, LogIndex, Position};

use super::{Coordinator, CoordinatorEffect, Reason};
use crate::{ChainTiming, Configuration, LinkStatus, MemberId, Message, Promise};

/// Ticks of commit index history to keep, for measuring a learner's lag.
const COMMITS_MAX: usize = 1_024;

/// A replica's last `Beat`, with timing derived from earlier ones.
#[derive(Debug)]
pub(super) struct LastBeat {
    pub(super) epoch: Epoch,
    pub(super) promise: Promise,
    pub(super) last: Option<Position>,
    pub(super) commit: Option<Position>,
    pub(super) link: Option<LinkStatus>,
    /// Tick at which the beat arrived.
    pub(super) arrived: u64,
    /// The last three intervals between beats, in ticks, newest first.
    pub(super) gaps: [u64; 3],
    /// Tick at which `last`, the end of the replica's log, last changed.
    pub(super) last_changed: u64,
    /// Last tick at which the replica's commit index advanced, or it had nothing to commit.
    pub(super) last_progress: u64,
    /// Tick at which the replica's commit index last advanced in this epoch. `None` if it hasn't.
    pub(super) commit_rose: Option<u64>,
}

/// A replica that this coordinator has heard from since it became leader.
#[derive(Debug)]
pub(super) struct Disk {
    /// The replica's newest known incarnation.
    pub(super) member: MemberId,
    /// Tick of the replica's last message.
    last_heard: u64,
    pub(super) beat: Option<LastBeat>,
    /// True if the replica has lost entries: its log ends where no member's log can
    /// ([`Configuration::matches_log_end`]).
    pub(super) regressed: bool,
}

/// What this coordinator has observed of the replicas since it became leader.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    /// Tick at which this coordinator became leader.
    pub(super) since: u64,
    pub(super) disks: BTreeMap<DiskId, Disk>,
    /// The first uncommitted index, and the tick since which all members have had that entry. From then on, only a slow
    /// disk can delay its commit. `None` if a member lacks the entry.
    pub(super) all_received: Option<(LogIndex, u64)>,
    /// The first uncommitted index at each recent tick, newest first.
    pub(super) commits: VecDeque<LogIndex>,
    /// Last tick at which entries were arriving at the first member that lacks the first uncommitted entry.
    pub(super) last_transfer: u64,
}

impl FailureDetector {
    /// Records a message from `member`. Returns false, recording nothing, if a later incarnation is known.
    pub(super) fn record_message(&mut self, member: MemberId, now: u64) -> bool {
        match self.disks.get_mut(&member.disk) {
            Some(disk) if disk.member == member => disk.last_heard = now,
            Some(disk) if disk.member > member => return false,
            _ => drop(self.disks.insert(member.disk, Disk { member, last_heard: now, beat: None, regressed: false })),
        }
        true
    }
}

impl Coordinator {
    pub(super) fn on_beat(&mut self, member: MemberId, mut beat: LastBeat) {
        if !self.hear(member) {
            return;
        }
        let disk = self.detector.disks.get_mut(&member.disk).expect("just heard of");
        let LastBeat { epoch, last, commit, link, .. } = beat;
        if let Some(before) = &disk.beat {
            beat.gaps = [beat.arrived - before.arrived, before.gaps[0], before.gaps[1]];
        }
        if let Some(before) = disk.beat.take().filter(|before| before.epoch == epoch) {
            if before.last == last {
                beat.last_changed = before.last_changed;
            }
            // Index 0 doesn't count, because `link.sent` is also 0 if no entry was sent at all.
            let sent = link.map(|link| link.sent).filter(|sent| sent.0 > 0);
            let ahead = last.map(|last| last.index).max(sent) > commit.map(|commit| commit.index);
            if before.commit == commit && ahead {
                beat.last_progress = before.last_progress;
            }
            beat.commit_rose = if commit > before.commit { Some(self.now) } else { before.commit_rose };
        }
        disk.beat = Some(beat);
        let Some(configuration) = &self.record.configuration else { return };
        if epoch < configuration.epoch {
            let message = Message::Configured { configuration: configuration.clone() };
            self.effects.push(CoordinatorEffect::Send { to: member.disk, message });
        } else if epoch == configuration.epoch {
            self.check_regression(member.disk, last);
            if let Some(link) =
                link.filter(|link| self.is_overdue(member.disk, *link) && self.is_certainly_alive(link.to))
            {
                self.bad_links.report_bad_link(member.disk, link.to, self.now, &self.timing);
            }
        }
    }

    /// Marks and reports a member whose log, ending at `last`, has lost entries. A correct log ends at the epoch's
    /// start or with an entry of this epoch, because it is never truncated below the start.
    pub(super) fn check_regression(&mut self, disk: DiskId, last: Option<Position>) {
        let (Some(configuration), Some(known)) = (&self.record.configuration, self.detector.disks.get_mut(&disk))
        else {
            return;
        };
        if !known.regressed && !configuration.matches_log_end(last) && configuration.member_id(disk).is_some() {
            known.regressed = true;
            self.effects.push(CoordinatorEffect::Regressed { disk, last, start: configuration.start });
        }
    }

    /// Ticks since the last message from `disk`, or, if there was none, since this coordinator became leader.
    pub(super) fn silence(&self, disk: DiskId) -> u64 {
        self.now - self.detector.disks.get(&disk).map_or(self.detector.since, |disk| disk.last_heard)
    }

    /// True if `disk` has timed out: it has sent nothing for `suspect_ticks`, plus an allowance for latency.
    pub(super) fn is_silent(&self, disk: DiskId) -> bool {
        self.silence(disk) >= self.timing.suspect_ticks + self.silence_allowance_ticks(disk)
    }

    /// True if `disk` was heard from within half of its failure timeout. Only then may a link be blamed for missing
    /// acknowledgements: a crashed replica stops acknowledging shortly before it times out here.
    pub(super) fn is_certainly_alive(&self, disk: DiskId) -> bool {
        let limit = self.timing.suspect_ticks + self.silence_allowance_ticks(disk);
        self.detector.disks.contains_key(&disk) && self.silence(disk) <= limit / 2
    }

    /// True if `disk` has been heard from and hasn't timed out. A replica not yet heard from is at first neither alive
    /// nor silent.
    pub(super) fn is_alive(&self, disk: DiskId) -> bool {
        self.detector.disks.contains_key(&disk) && !self.is_silent(disk)
    }

    pub(super) fn is_regressed(&self, disk: DiskId) -> bool {
        self.detector.disks.get(&disk).is_some_and(|disk| disk.regressed)
    }

    /// The chain's members, in any incarnation, except those known to have lost entries.
    pub(super) fn eligible(&self) -> impl Iterator<Item = DiskId> {
        let members = self.configuration().into_iter().flat_map(|c| &c.chain).map(|member| member.disk);
        members.filter(|disk| !self.is_regressed(*disk))
    }

    /// The last beat of the incarnation `member`, if that beat shows it unsealed in the current epoch.
    fn active_member_beat(&self, member: MemberId) -> Option<&LastBeat> {
        let disk = self.detector.disks.get(&member.disk).filter(|disk| disk.member == member)?;
        disk.beat.as_ref().filter(|beat| beat.epoch == self.epoch() && beat.promise.epoch < beat.epoch)
    }

    /// Returns the most urgent reason to reconfigure: failures before planned changes. `None` if no eligible member is
    /// alive, as no other replica is certain to hold all committed entries.
    pub(super) fn find_reason(&self) -> Option<Reason> {
        let configuration = self.configuration()?;
        if !self.eligible().any(|disk| self.is_alive(disk)) {
            return None;
        }
        if let Some(loss) = self.find_unresponsive_member(configuration) {
            return (!self.waits_for_all()).then_some(loss);
        }
        let stuck =
            self.find_stuck_link(configuration).filter(|(from, to)| self.bad_links.may_try(*from, *to, self.now));
        let trouble =
            stuck.map(|(from, to)| Reason::Stuck(from, to)).or_else(|| self.find_stalled_member(configuration));
        if trouble.is_some() || configuration.chain.iter().any(|member| self.is_silent(member.disk)) {
            return trouble; // A planned change would drop a member that only this coordinator can't hear.
        }
        let is_possible = self.candidate_obstacle().is_none() && self.blocked_primary().is_none();
        let requested = self.request.filter(|_| is_possible).map(|_| Reason::Requested);
        requested
            .or_else(|| self.find_slow_member(configuration))
            .or_else(|| self.joiners().first().copied().map(Reason::Learner))
            .or_else(|| self.find_blocked_learner().map(Reason::HeldBack))
    }

    /// Finds the first member that has restarted, is sealed, or has timed out. A backup's timeout is ignored while its
    /// neighbours still reach it.
    fn find_unresponsive_member(&self, configuration: &Configuration) -> Option<Reason> {
        let chain = &configuration.chain;
        chain.iter().enumerate().find_map(|(i, member)| {
            let disk = self.detector.disks.get(&member.disk);
            if disk.is_some_and(|disk| disk.member.incarnation > member.incarnation) {
                return Some(Reason::Restarted(member.disk));
            }
            if disk.and_then(|disk| disk.beat.as_ref()).is_some_and(|beat| beat.promise.epoch >= configuration.epoch) {
                return Some(Reason::Sealed(member.disk));
            }
            // A member whose beats are lost can't report a stuck link, so check its successor's probes too.
            let is_missed = chain.get(i + 1).is_some_and(|next| self.distances.misses(next.disk, member.disk));
            let silent = self.is_silent(member.disk)
                && (i == 0 || is_missed || !self.is_heard_by_predecessor(chain[i - 1], member.disk));
            silent.then_some(Reason::Silent(member.disk))
        })
    }

    /// True if `predecessor` has recently had an acknowledgement from `disk`, which shows that `disk` is alive even if
    /// this coordinator can't hear it.
    fn is_heard_by_predecessor(&self, predecessor: MemberId, disk: DiskId) -> bool {
        let link = self.active_member_beat(predecessor).and_then(|beat| beat.link).filter(|link| link.to == disk);
        link.is_some_and(|link| {
            u64::from(link.silent_ticks) + self.silence(predecessor.disk) < self.timing.suspect_ticks
        })
    }

    /// True while, after all members have stopped, the coordinator still waits for some to return. A member that misses
    /// the next epoch must rejoin as a learner. Non-voters aren't awaited, as a replaced replica never returns.
    pub(super) fn waits_for_all(&self) -> bool {
        self.cold_since.is_some_and(|since| self.now - since < self.return_ticks())
            && self.eligible().any(|disk| !self.is_alive(disk) && self.voters.contains(&disk))
    }

    pub(super) fn update_cold_since(&mut self) {
        let runs_as_named = |member: &MemberId| {
            self.is_alive(member.disk)
                && self.detector.disks.get(&member.disk).is_some_and(|disk| disk.member == *member)
        };
        let cold = !self.configuration().into_iter().flat_map(|c| &c.chain).any(runs_as_named);
        self.cold_since = cold.then_some(self.cold_since.unwrap_or(self.now));
    }

    /// Finds `(predecessor, successor)` that are both alive, although the successor's acknowledgement is overdue.
    pub(super) fn find_stuck_link(&self, configuration: &Configuration) -> Option<(DiskId, DiskId)> {
        configuration.chain.windows(2).find_map(|pair| {
            let (from, to) = (pair[0], pair[1].disk);
            let link = self.active_member_beat(from)?.link.filter(|link| link.to == to)?;
            (self.is_overdue(from.disk, link) && self.is_alive(from.disk) && self.is_certainly_alive(to))
                .then_some((from.disk, to))
        })
    }

    /// Returns the live members whose link to `disk` fails the probes of either end, or none unless `disk` is certainly
    /// alive. Probe results lag: they still fail for a while after a partition or restart.
    pub(super) fn members_cut_from(&self, disk: DiskId) -> Vec<DiskId> {
        let others = self.eligible().filter(|other| *other != disk && self.is_certainly_alive(*other));
        others.filter(|other| self.is_certainly_alive(disk) && self.distances.is_cut(disk, *other)).collect()
    }

    /// Among the chain's links whose probes fail, finds the likeliest cause of a stall: the first link that the first
    /// uncommitted entry hasn't crossed, or else the first link.
    pub(super) fn find_stalling_cut(&self) -> Option<(DiskId, DiskId)> {
        let (neighbours, next) = (self.configuration()?.chain.windows(2), self.next_commit());
        let received = |from| Some(self.active_member_beat(from)?.link?.received);
        let cut = neighbours.filter(|pair| self.members_cut_from(pair[0].disk).contains(&pair[1].disk));
        cut.min_by_key(|pair| received(pair[0]) >= next).map(|pair| (pair[0].disk, pair[1].disk))
    }

    /// For each of `ends`, the members of a link that has just failed: if two of its links with failing probes are
    /// already marked bad, marks all such links. Otherwise an isolated member would be tried beside each other member
    /// in turn.
    pub(super) fn record_further_cuts(&mut self, ends: [DiskId; 2]) {
        for disk in ends {
            let cut = self.members_cut_from(disk);
            if cut.iter().filter(|other| self.bad_links.is_bad_link(disk, **other)).count() >= 2 {
                for other in cut {
                    self.bad_links.report_failed_probe(disk, other, self.now, &self.timing);
                }
            }
        }
    }

    /// True if the link between `a` and `b` is marked bad, and its probes still fail.
    pub(super) fn is_stuck_and_cut(&self, a: DiskId, b: DiskId) -> bool {
        self.bad_links.is_bad_link(a, b) && self.distances.is_cut(a, b)
    }

    /// Given that `a` and `b` can't reach each other, marks a learner's link as bad if the learner reaches only one of
    /// them. Otherwise it would be placed between them. A learner that reaches neither may merely have restarted.
    pub(super) fn record_cuts_of_learners(&mut self, a: DiskId, b: DiskId) {
        let is_learner =
            |disk: &DiskId| self.eligible().all(|member| member != *disk) && self.is_certainly_alive(*disk);
        for learner in Vec::from_iter(self.detector.disks.keys().copied().filter(is_learner)) {
            if let [cut] = Vec::from_iter([a, b].into_iter().filter(|end| self.distances.is_cut(*end, learner)))[..] {
                self.bad_links.report_failed_probe(cut, learner, self.now, &self.timing);
            }
        }
    }

    /// Updates `all_received` and `last_transfer`, by which `find_stall` tells a hung disk from a slow transfer.
    pub(super) fn update_all_received(&mut self) {
        let Some(configuration) = self.configuration() else { return };
        let next = self.active_member_beat(configuration.primary()).map(|beat| LogIndex::after(beat.commit));
        let links = configuration.chain.iter().filter_map(|member| self.active_member_beat(*member)?.link);
        let lacking = links.clone().find(|link| Some(link.received) < next);
        let received = links.map(|link| link.received).min();
        if lacking.is_some_and(|link| self.distances.is_receiving(link.to)) {
            self.detector.last_transfer = self.now;
        }
        let waits = next.filter(|next| received.is_none_or(|received| received >= *next));
        let before = self.detector.all_received;
        self.detector.all_received =
            waits.map(|next| before.filter(|(same, _)| *same == next).unwrap_or((next, self.now)));
    }

    /// Returns `Reason::Stalled` if commits have stalled and a reconfiguration can help. The attempt reveals the member
    /// with the hung disk, which can't respond to `Seal`.
    fn find_stalled_member(&self, configuration: &Configuration) -> Option<Reason> {
        let stall = self.find_stall(configuration)?;
        // Dropping a member helps only if the chain stays long enough for writes, or a learner can join.
        (configuration.chain.len() > self.record.least_chain as usize || !self.joiners().is_empty()).then_some(stall)
    }

    /// Detects that entries are pending but none commit. If all members have received the first uncommitted entry, a
    /// live member's disk hangs, and `stall_ticks` applies. Otherwise a large entry may be crossing a slow link, so the
    /// timeout is `backoff_max_ticks` without any transfer.
    fn find_stall(&self, configuration: &Configuration) -> Option<Reason> {
        let primary = *configuration.chain.first().filter(|_| configuration.chain.len() > 1)?;
        let last_progress = self.active_member_beat(primary).filter(|_| self.is_alive(primary.disk))?.last_progress;
        let stall_ticks = self.stall_ticks(&configuration.chain);
        let hangs = self.detector.all_received.is_some_and(|(_, since)| self.now - since >= stall_ticks);
        let is_stalled = if hangs {
            self.now - last_progress >= stall_ticks
        } else {
            self.now - last_progress.max(self.detector.last_transfer) >= self.timing.backoff_max_ticks
        };
        is_stalled.then_some(Reason::Stalled(primary.disk))
    }

    /// The first uncommitted index, according to the members' beats. `None` if no member has sent a beat in this epoch.
    fn next_commit(&self) -> Option<LogIndex> {
        let configuration = self.configuration()?;
        let disks = configuration.chain.iter().filter_map(|member| self.detector.disks.get(&member.disk));
        let beats = disks.filter_map(|disk| disk.beat.as_ref()).filter(|beat| beat.epoch == configuration.epoch);
        Some(beats.map(|beat| LogIndex::after(beat.commit)).max()?.max(LogIndex::after(configuration.start)))
    }

    pub(super) fn record_commit(&mut self) {
        if let Some(next) = self.next_commit() {
            self.detector.commits.truncate(COMMITS_MAX - 1);
            self.detector.commits.push_front(next);
        }
    }

    /// How many entries after `position` were already committed `age_ticks` ago.
    fn lag(&self, position: Option<Position>, age_ticks: u64) -> Option<u64> {
        let earlier = self.detector.commits.iter().take(usize::try_from(age_ticks).unwrap_or(usize::MAX)).next_back();
        let next = self.next_commit().map(|now| earlier.copied().unwrap_or(now))?;
        Some(next.0.saturating_sub(LogIndex::after(position).0))
    }

    /// True if the chain has one copy left or is too short for writes, not counting members that have timed out or are
    /// leaving. A stall or stuck link counts as one more lost member. A short chain accepts even a slow learner.
    pub(super) fn is_short(&self, configuration: &Configuration) -> bool {
        let members = configuration.chain.iter().map(|member| member.disk);
        let copies = members.filter(|disk| !self.is_silent(*disk) && !self.is_unwanted(*disk)).count();
        // Sealed members don't report their links, so a bad link counts as stuck while its probes fail.
        let is_cut = |pair: &[MemberId]| self.is_stuck_and_cut(pair[0].disk, pair[1].disk);
        let stands_still = || {
            self.find_stall(configuration).is_some()
                || self.find_stuck_link(configuration).is_some()
                || configuration.chain.windows(2).any(is_cut)
        };
        copies < self.copies_min() || copies == self.copies_min() && stands_still()
    }

    /// True if a learner lacks so few entries that it can fetch them while writes are paused.
    ///
    /// A lagging learner's commit index must also be advancing. It stands still while the learner downloads an image
    /// (snapshot), and no reconfiguration can supply the purged entries. A learner that was sealed in this epoch needs
    /// no advancing commit index: its log may have diverged, and only a reconfiguration may truncate that log.
    ///
    /// Entries of the last three round trips don't count as lag, since a distant learner always lacks them. On a
    /// low-bandwidth link even a few entries take long, so a learner still receiving older entries doesn't qualify.
    fn is_nearly_caught_up(&self, configuration: &Configuration, disk: DiskId, beat: &LastBeat) -> bool {
        let ChainTiming { join_lag_max, window_entries_max, alone_ticks, .. } = self.timing;
        let delay_ticks = 3 * self.reach_ticks(disk);
        let lacks_old_entries = self.lag(beat.last, delay_ticks + alone_ticks + self.storing_ticks(disk)) != Some(0);
        if lacks_old_entries && self.distances.is_receiving(disk) {
            return false;
        }
        let lag_max =
            if self.is_short(configuration) { join_lag_max.max(window_entries_max as u64) } else { join_lag_max };
        let fetches = beat.commit_rose.is_some_and(|tick| self.now - tick < self.cold_ticks());
        let has_promised = beat.promise.epoch >= configuration.epoch;
        self.lag(beat.commit, delay_ticks).is_some_and(|lag| lag == 0 || lag <= lag_max && (fetches || has_promised))
    }

    /// The last beat of replica `id` if it is alive, outside the chain, allowed to join, and knows the current epoch.
    fn joining_disk_beat(&self, configuration: &Configuration, id: DiskId) -> Option<&LastBeat> {
        let disk = self.detector.disks.get(&id).filter(|disk| !disk.regressed && self.is_alive(id))?;
        let is_urgent = self.is_short(configuration);
        let wanted = self.voters.contains(&id) && self.rejoins.may_join(disk.member, is_urgent, self.now, &self.timing);
        let outside = configuration.member_id(id).is_none() && !self.is_held_off(configuration, id);
        disk.beat.as_ref().filter(|beat| wanted && outside && beat.epoch == configuration.epoch)
    }

    /// Finds a learner that can't catch up: its promise for a failed attempt forbids it to truncate a divergent log
    /// suffix in this epoch. A new epoch lifts that restriction.
    fn find_blocked_learner(&self) -> Option<DiskId> {
        let configuration = self.configuration()?;
        self.detector.disks.keys().copied().find(|id| {
            self.joining_disk_beat(configuration, *id).is_some_and(|beat| {
                beat.promise.epoch >= configuration.epoch
                    && !self.is_nearly_caught_up(configuration, *id, beat)
                    && !self.distances.is_receiving(*id)
                    && self.now - beat.last_changed >= self.timing.suspect_ticks + 2 * self.reach_ticks(*id)
            })
        })
    }

    /// The learners that can join now, sorted by id: they are nearly caught up, so writes pause only briefly, and bad
    /// links don't keep them out.
    pub(super) fn joiners(&self) -> Vec<DiskId> {
        let Some(configuration) = self.configuration() else { return Vec::new() };
        let mut chain: Vec<DiskId> = configuration.chain.iter().map(|member| member.disk).collect();
        let is_bad = |a, b| self.bad_links.is_bad_link(a, b);
        let mut joiners = Vec::new();
        for &id in self.detector.disks.keys() {
            if !self
                .joining_disk_beat(configuration, id)
                .is_some_and(|beat| self.is_nearly_caught_up(configuration, id, beat))
            {
                continue;
            }
            // If the only two members share a bad link, a learner that reaches one of them can replace the other.
            let is_replacement = matches!(chain[..], [a, b] if is_bad(a, b) && !(is_bad(a, id) && is_bad(b, id)));
            chain.push(id);
            if is_replacement || self.bad_links.has_good_order(&chain) {
                joiners.push(id);
            } else {
                chain.pop();
            }
        }
        joiners
    }
}
