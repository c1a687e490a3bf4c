//! The last known state of each disk, and the reasons for a new configuration that follow from it.

use std::collections::{BTreeMap, VecDeque};

use replicator_types::{DiskId, Epoch, LogIndex, Position};

use super::{Coordinator, CoordinatorEffect, Reason};
use crate::{ChainTiming, Configuration, LinkStatus, MemberId, Message, Promise};

/// For how many ticks the commit index is remembered, to tell how far a learner is behind in time.
const COMMITS_MAX: usize = 1_024;

/// The content of the last `Beat` that a disk has sent.
#[derive(Debug)]
pub(super) struct LastBeat {
    pub(super) epoch: Epoch,
    pub(super) promise: Promise,
    pub(super) last: Option<Position>,
    pub(super) commit: Option<Position>,
    pub(super) link: Option<LinkStatus>,
    /// Tick at which the beat arrived.
    pub(super) arrived: u64,
    /// The ticks between the last beats, newest first.
    pub(super) gaps: [u64; 3],
    /// Tick at which `last`, the end of the disk's log, was last changed.
    pub(super) last_changed: u64,
    /// Last tick at which the disk's commit index had risen, or nothing was left to commit.
    pub(super) last_progress: u64,
    /// Tick at which the disk's commit index last rose in this epoch. None if it hasn't.
    pub(super) commit_rose: Option<u64>,
}

/// A disk that has sent a message since this coordinator began to lead.
#[derive(Debug)]
pub(super) struct Disk {
    /// The newest incarnation of the disk that has sent a message.
    pub(super) member: MemberId,
    /// Tick of the disk's last message.
    last_heard: u64,
    pub(super) beat: Option<LastBeat>,
    /// Whether the disk has lost entries: its log ends where no member's log can ([`Configuration::matches_log_end`]).
    pub(super) regressed: bool,
}

/// All disks that have sent a message since this coordinator began to lead.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    /// Tick at which this coordinator began to lead.
    pub(super) since: u64,
    pub(super) disks: BTreeMap<DiskId, Disk>,
    /// The next entry to commit and the tick at which all members had received it, if they have. From then on only a
    /// slow disk can delay its commit.
    pub(super) all_received: Option<(LogIndex, u64)>,
    /// The next entry to commit at each of the last ticks, newest first.
    pub(super) commits: VecDeque<LogIndex>,
    /// Last tick at which entries were arriving at the first member that lacks the next entry to commit.
    pub(super) last_transfer: u64,
}

impl FailureDetector {
    /// Notes a message of `member`. Returns false if a later incarnation of the disk is known.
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

    /// Reports a member whose log has lost entries. A correct log ends at the epoch's start or with an entry of this
    /// epoch, because it is never truncated below the start.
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

    /// For how many ticks `disk` has sent nothing. Counts from when this coordinator began to lead if the disk has
    /// never sent anything.
    pub(super) fn silence(&self, disk: DiskId) -> u64 {
        self.now - self.detector.disks.get(&disk).map_or(self.detector.since, |disk| disk.last_heard)
    }

    pub(super) fn is_silent(&self, disk: DiskId) -> bool {
        self.silence(disk) >= self.timing.suspect_ticks + self.silence_allowance_ticks(disk)
    }

    /// Whether `disk` was heard within half the time after which it counts as silent. A link may be blamed for silence
    /// only then: a disk that dies stops answering its predecessor just before it counts as silent here.
    pub(super) fn is_certainly_alive(&self, disk: DiskId) -> bool {
        let limit = self.timing.suspect_ticks + self.silence_allowance_ticks(disk);
        self.detector.disks.contains_key(&disk) && self.silence(disk) <= limit / 2
    }

    pub(super) fn is_alive(&self, disk: DiskId) -> bool {
        self.detector.disks.contains_key(&disk) && !self.is_silent(disk)
    }

    pub(super) fn is_regressed(&self, disk: DiskId) -> bool {
        self.detector.disks.get(&disk).is_some_and(|disk| disk.regressed)
    }

    /// The disks of all members, except those whose logs have lost entries.
    pub(super) fn eligible(&self) -> impl Iterator<Item = DiskId> {
        let members = self.configuration().into_iter().flat_map(|c| &c.chain).map(|member| member.disk);
        members.filter(|disk| !self.is_regressed(*disk))
    }

    /// The last beat of `member` if it is a member of the current epoch and hasn't promised to end it.
    fn active_member_beat(&self, member: MemberId) -> Option<&LastBeat> {
        let disk = self.detector.disks.get(&member.disk).filter(|disk| disk.member == member)?;
        disk.beat.as_ref().filter(|beat| beat.epoch == self.epoch() && beat.promise.epoch < beat.epoch)
    }

    pub(super) fn find_reason(&self) -> Option<Reason> {
        let configuration = self.configuration()?;
        if !self.eligible().any(|disk| self.is_alive(disk)) {
            return None;
        }
        if let Some(loss) = self.find_unresponsive_member(configuration) {
            return Some(loss).filter(|_| !self.waits_for_all());
        }
        let stuck =
            self.find_stuck_link(configuration).filter(|(from, to)| self.bad_links.may_try(*from, *to, self.now));
        let trouble =
            stuck.map(|(from, to)| Reason::Stuck(from, to)).or_else(|| self.find_stalled_member(configuration));
        if trouble.is_some() || configuration.chain.iter().any(|member| self.is_silent(member.disk)) {
            return trouble; // An attempt would leave out a member that only this coordinator doesn't hear.
        }
        let is_possible = self.candidate_obstacle().is_none() && self.blocked_primary().is_none();
        let requested = self.request.filter(|_| is_possible).map(|_| Reason::Requested);
        requested
            .or_else(|| self.find_slow_member(configuration))
            .or_else(|| self.joiners().first().copied().map(Reason::Learner))
            .or_else(|| self.find_blocked_learner().map(Reason::HeldBack))
    }

    /// Finds a member that no longer acknowledges entries.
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
            // A member whose beats don't arrive can't report a stuck link, so its successor must reach it too.
            let is_missed = chain.get(i + 1).is_some_and(|next| self.distances.misses(next.disk, member.disk));
            let silent = self.is_silent(member.disk)
                && (i == 0 || is_missed || !self.is_heard_by_predecessor(chain[i - 1], member.disk));
            silent.then_some(Reason::Silent(member.disk))
        })
    }

    /// Whether the predecessor of `disk` still gets answers from it, so that only the link from `disk` to this
    /// coordinator is bad.
    fn is_heard_by_predecessor(&self, predecessor: MemberId, disk: DiskId) -> bool {
        let link = self.active_member_beat(predecessor).and_then(|beat| beat.link).filter(|link| link.to == disk);
        link.is_some_and(|link| {
            u64::from(link.silent_ticks) + self.silence(predecessor.disk) < self.timing.suspect_ticks
        })
    }

    /// Whether the coordinator still waits for the disks of all members, after every member has stopped. Disks that
    /// return after the next epoch has begun have to join as learners. A disk that was replaced never returns.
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

    /// Finds two neighbours in the chain that are both alive, although the successor doesn't answer the predecessor.
    pub(super) fn find_stuck_link(&self, configuration: &Configuration) -> Option<(DiskId, DiskId)> {
        configuration.chain.windows(2).find_map(|pair| {
            let (from, to) = (pair[0], pair[1].disk);
            let link = self.active_member_beat(from)?.link.filter(|link| link.to == to)?;
            (self.is_overdue(from.disk, link) && self.is_alive(from.disk) && self.is_certainly_alive(to))
                .then_some((from.disk, to))
        })
    }

    /// Returns the living members that `disk` doesn't reach, according to the probes of either end. Probes still fail
    /// for a while after a cut or a restart is over.
    pub(super) fn members_cut_from(&self, disk: DiskId) -> Vec<DiskId> {
        let others = self.eligible().filter(|other| *other != disk && self.is_certainly_alive(*other));
        others.filter(|other| self.is_certainly_alive(disk) && self.distances.is_cut(disk, *other)).collect()
    }

    /// Finds the cut link that most probably stalls the chain: the first that the next entry to commit hasn't crossed,
    /// or else the first of all.
    pub(super) fn find_stalling_cut(&self) -> Option<(DiskId, DiskId)> {
        let (neighbours, next) = (self.configuration()?.chain.windows(2), self.next_commit());
        let received = |from| Some(self.active_member_beat(from)?.link?.received);
        let cut = neighbours.filter(|pair| self.members_cut_from(pair[0].disk).contains(&pair[1].disk));
        cut.min_by_key(|pair| received(pair[0]) >= next).map(|pair| (pair[0].disk, pair[1].disk))
    }

    /// Marks all cut links of a member as bad once two of them have held up the chain. Otherwise an isolated member
    /// would be tried with each neighbour in turn. `ends` are the members of the link that has just failed.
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

    /// Whether a link has held up the chain lately, and its probes still fail.
    pub(super) fn is_stuck_and_cut(&self, a: DiskId, b: DiskId) -> bool {
        self.bad_links.is_bad_link(a, b) && self.distances.is_cut(a, b)
    }

    /// Marks the link of a learner as bad if it reaches only one of two members that are cut apart. Otherwise it would
    /// be put between them. A learner that reaches neither may only have restarted.
    pub(super) fn record_cuts_of_learners(&mut self, a: DiskId, b: DiskId) {
        let is_learner =
            |disk: &DiskId| self.eligible().all(|member| member != *disk) && self.is_certainly_alive(*disk);
        for learner in Vec::from_iter(self.detector.disks.keys().copied().filter(is_learner)) {
            if let [cut] = Vec::from_iter([a, b].into_iter().filter(|end| self.distances.is_cut(*end, learner)))[..] {
                self.bad_links.report_failed_probe(cut, learner, self.now, &self.timing);
            }
        }
    }

    /// Notes whether all members have received the next entry to commit, or whether it is moving towards them.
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

    /// Finds a reason to change the chain if it has stalled. The attempt finds out whose disk hangs, as it can't answer.
    fn find_stalled_member(&self, configuration: &Configuration) -> Option<Reason> {
        let stall = self.find_stall(configuration)?;
        // Otherwise the chain would take no writes without that member either.
        (configuration.chain.len() > self.record.least_chain as usize || !self.joiners().is_empty()).then_some(stall)
    }

    /// Finds out whether entries wait and nothing is committed. If all members have received the next entry, a disk
    /// hangs behind a process that is alive. Otherwise the entry is still on its way: a large one may take long to cross
    /// a slow link.
    fn find_stall(&self, configuration: &Configuration) -> Option<Reason> {
        let primary = *configuration.chain.first().filter(|_| configuration.chain.len() > 1)?;
        let last_progress = self.active_member_beat(primary).filter(|_| self.is_alive(primary.disk))?.last_progress;
        let stall_ticks = self.stall_ticks(&configuration.chain);
        let hangs = self.detector.all_received.is_some_and(|(_, since)| self.now - since >= stall_ticks);
        let is_stalled = if hangs {
            self.now - last_progress >= stall_ticks
        } else {
            self.now - last_progress.max(self.detector.last_transfer) >= self.timing.patience_max_ticks
        };
        is_stalled.then_some(Reason::Stalled(primary.disk))
    }

    /// The next entry to commit. None if no member of this epoch has sent a beat yet.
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

    /// How many entries after `position` were committed `age_ticks` ago.
    fn lag(&self, position: Option<Position>, age_ticks: u64) -> Option<u64> {
        let earlier = self.detector.commits.iter().take(usize::try_from(age_ticks).unwrap_or(usize::MAX)).next_back();
        let next = self.next_commit().map(|now| earlier.copied().unwrap_or(now))?;
        Some(next.0.saturating_sub(LogIndex::after(position).0))
    }

    /// Whether the chain has one copy left or is too short for writes, without the members that are silent, leave or
    /// hang. Then a slow replica is better than none.
    pub(super) fn is_short(&self, configuration: &Configuration) -> bool {
        let members = configuration.chain.iter().map(|member| member.disk);
        let copies = members.filter(|disk| !self.is_silent(*disk) && !self.is_unwanted(*disk)).count();
        // Sealed members report no links, so a link that was stuck before counts while its probes fail.
        let is_cut = |pair: &[MemberId]| self.is_stuck_and_cut(pair[0].disk, pair[1].disk);
        let stands_still = || {
            self.find_stall(configuration).is_some()
                || self.find_stuck_link(configuration).is_some()
                || configuration.chain.windows(2).any(is_cut)
        };
        copies < self.copies_min() || copies == self.copies_min() && stands_still()
    }

    /// Whether a learner lacks so few entries that it can get them while writes are interrupted.
    ///
    /// A learner that copies an image may lack few entries too. But they are purged, so no attempt can give them to it,
    /// and its commit index stands still meanwhile. That of a learner that has promised this epoch may stand still for
    /// another reason: its log differs from the chain's, and only an attempt may truncate it.
    ///
    /// A far learner always lacks the entries of the last round trips, so these don't count. On a thin link even a few
    /// entries take long, so a learner that is still receiving old ones isn't near.
    fn is_near(&self, configuration: &Configuration, disk: DiskId, beat: &LastBeat) -> bool {
        let ChainTiming { join_lag_max, window_entries_max, alone_ticks, .. } = self.timing;
        let way = 3 * self.reach_ticks(disk);
        let lacks_old_entries = self.lag(beat.last, way + alone_ticks + self.storing_ticks(disk)) != Some(0);
        if lacks_old_entries && self.distances.is_receiving(disk) {
            return false;
        }
        let lag_max =
            if self.is_short(configuration) { join_lag_max.max(window_entries_max as u64) } else { join_lag_max };
        let fetches = beat.commit_rose.is_some_and(|tick| self.now - tick < self.cold_ticks());
        let has_promised = beat.promise.epoch >= configuration.epoch;
        self.lag(beat.commit, way).is_some_and(|lag| lag == 0 || lag <= lag_max && (fetches || has_promised))
    }

    /// The last beat of disk `id` if it isn't in the chain, may join, and knows the current epoch.
    fn joining_disk_beat(&self, configuration: &Configuration, id: DiskId) -> Option<&LastBeat> {
        let disk = self.detector.disks.get(&id).filter(|disk| !disk.regressed && self.is_alive(id))?;
        let is_urgent = self.is_short(configuration);
        let wanted = self.voters.contains(&id) && self.rejoins.may_join(disk.member, is_urgent, self.now, &self.timing);
        let outside = configuration.member_id(id).is_none() && !self.is_held_off(configuration, id);
        disk.beat.as_ref().filter(|beat| wanted && outside && beat.epoch == configuration.epoch)
    }

    /// Finds a learner that can't catch up: it has promised to end this epoch, for an attempt that failed, and so may
    /// not truncate its log where it differs from the chain's. The next epoch ends this restriction.
    fn find_blocked_learner(&self) -> Option<DiskId> {
        let configuration = self.configuration()?;
        self.detector.disks.keys().copied().find(|id| {
            self.joining_disk_beat(configuration, *id).is_some_and(|beat| {
                beat.promise.epoch >= configuration.epoch
                    && !self.is_near(configuration, *id, beat)
                    && !self.distances.is_receiving(*id)
                    && self.now - beat.last_changed >= self.timing.suspect_ticks + 2 * self.reach_ticks(*id)
            })
        })
    }

    /// The learners that can join now, by disk id. They lack so few entries that writes are interrupted only briefly.
    pub(super) fn joiners(&self) -> Vec<DiskId> {
        let Some(configuration) = self.configuration() else { return Vec::new() };
        let mut chain: Vec<DiskId> = configuration.chain.iter().map(|member| member.disk).collect();
        let is_bad = |a, b| self.bad_links.is_bad_link(a, b);
        let mut joiners = Vec::new();
        for &id in self.detector.disks.keys() {
            if !self.joining_disk_beat(configuration, id).is_some_and(|beat| self.is_near(configuration, id, beat)) {
                continue;
            }
            // Two members that are cut apart can also use a learner that reaches only one of them.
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
