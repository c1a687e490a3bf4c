//! Normal operation of an active (unsealed) chain member: orders, appends, forwards, acknowledges and commits entries.

use std::collections::VecDeque;

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, LogIndex, Position, is_planted};

use super::{
    LogProgress, LogView, PersistOrder, ReplicaEffect,
    log_progress::continues,
    reads::Reads,
    successor::{Announcement, Successor, WINDOW_MESSAGES},
};
use crate::{ChainTiming, Configuration, LogEntry, MemberId, Message};

/// Limit on uncommitted entries, as a multiple of `window_entries_max`. At this limit the primary rejects proposals.
const UNCOMMITTED_WINDOWS: u64 = 8;
/// Limit on uncommitted payload bytes, as a multiple of the send window. Bounds the memory that entries occupy on a
/// member while they wait for a slow disk.
const UNCOMMITTED_BYTES_WINDOWS: usize = 2;

/// The content of the last `Acknowledged` that was sent to the predecessor, and what has happened since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct ReportedProgress {
    received: Option<Position>,
    durable: Option<Position>,
    barrier: u64,
    /// Payload bytes received since the last `Acknowledged`.
    bytes: usize,
    /// True if a gap was reported since the last tick and the last new entry. Every `Append` in flight reveals the same
    /// gap, so one report per tick is enough.
    gap: bool,
}

/// The state of a chain member that hasn't been sealed in its epoch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Active {
    epoch: Epoch,
    order: PersistOrder,
    timing: ChainTiming,
    predecessor: Option<DiskId>,
    pub(super) successor: Option<Successor>,
    /// Entries not yet appended to the local log. Between steps, only a primary with [`PersistOrder::BackupsFirst`] has
    /// any. Invariant: the entries are contiguous, and directly follow the log's end.
    pub(super) held: VecDeque<LogEntry>,
    /// `(last index, payload bytes)` of each uncommitted proposal. Committed proposals are removed lazily, by
    /// `propose`.
    uncommitted: VecDeque<(LogIndex, usize)>,
    uncommitted_bytes: usize,
    /// True if the last proposal was rejected because too much was uncommitted. So that later proposals don't overtake
    /// it, all are rejected until uncommitted entries and bytes are both below half of their limits.
    is_full: bool,
    /// Sequence number of the newest read barrier in this epoch. A read is confirmed when all members have acknowledged
    /// its barrier.
    barrier: u64,
    reads: Reads,
    reported: ReportedProgress,
    /// True if the predecessor has sent an `Append` since the last tick, so that the next tick must acknowledge.
    owes_acknowledgement: bool,
}

/// The parts of the replica that the methods of [`Active`] borrow for one step.
pub(super) struct StepContext<'a> {
    pub(super) log_progress: &'a mut LogProgress,
    pub(super) log: &'a dyn LogView,
    pub(super) effects: &'a mut Vec<ReplicaEffect>,
}

impl Active {
    /// Enters the epoch of `configuration`, and sends a first message to each neighbour. `member` must be in the chain,
    /// and the log must end at `configuration.start`.
    pub(super) fn enter(
        configuration: &Configuration,
        member: MemberId,
        order: PersistOrder,
        timing: ChainTiming,
        context: &mut StepContext<'_>,
    ) -> Self {
        let Configuration { epoch, start, .. } = *configuration;
        let last = context.log_progress.last;
        assert_eq!(last, start, "the log ends at {last:?} when epoch {epoch} begins at {start:?} (8)");
        let successor = configuration.successor(member);
        let mut active = Self {
            epoch,
            order,
            timing,
            predecessor: configuration.predecessor(member).map(|member| member.disk),
            successor: successor.map(|member| Successor::new(member.disk, epoch, start, &timing)),
            ..Self::default()
        };
        active.update_successor(true, context);
        // If the predecessor entered the epoch earlier, this replica has dropped its messages. Report a gap to have
        // them retransmitted.
        active.acknowledge(true, context);
        active
    }

    pub(super) fn is_primary(&self) -> bool {
        self.predecessor.is_none()
    }

    fn announcement(&self, log_progress: &LogProgress) -> Announcement {
        Announcement { commit: log_progress.commit, barrier: self.barrier }
    }

    /// The last entry that this member has, in its log or in `held`.
    fn end(&self, log_progress: &LogProgress) -> Option<Position> {
        self.held.back().map(|entry| entry.position).or(log_progress.last)
    }

    /// The last entry that is durable on this member and on all members downstream.
    fn durable(&self, log_progress: &LogProgress) -> Option<Position> {
        if is_planted("early-acknowledgement") && !self.is_primary() {
            return log_progress.last;
        }
        self.successor.as_ref().map_or(log_progress.durable, |link| link.durable.min(log_progress.durable))
    }

    /// The newest read barrier known to have reached this member and all members downstream.
    fn barrier_passed(&self) -> u64 {
        self.successor.as_ref().map_or(self.barrier, |link| link.barrier_passed)
    }

    /// On the primary, assigns log positions to `payloads` and starts replicating them. Returns the last entry's
    /// position, or `None` if too much is uncommitted.
    pub(super) fn propose(&mut self, payloads: Vec<Bytes>, context: &mut StepContext<'_>) -> Option<Position> {
        let end = self.end(context.log_progress);
        let committed = LogIndex::after(context.log_progress.commit);
        while let Some((_, bytes)) = self.uncommitted.pop_front_if(|(last, _)| *last < committed) {
            self.uncommitted_bytes -= bytes;
        }
        let uncommitted = LogIndex::after(end).0 - committed.0;
        let entries_max = UNCOMMITTED_WINDOWS * self.timing.window_entries_max as u64;
        let bytes_max = UNCOMMITTED_BYTES_WINDOWS * WINDOW_MESSAGES * self.timing.message_bytes_max;
        let divisor = if self.is_full { 2 } else { 1 };
        self.is_full = uncommitted >= entries_max / divisor || self.uncommitted_bytes >= bytes_max / divisor as usize;
        if self.is_full {
            return None;
        }
        let mut index = LogIndex::after(end);
        let mut place = |payload| {
            let position = Position { epoch: self.epoch, index };
            index = index.next();
            LogEntry { position, payload }
        };
        let entries: Vec<LogEntry> = payloads.into_iter().map(&mut place).collect();
        let last = entries.last()?.position;
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        self.uncommitted.push_back((last.index, bytes));
        self.uncommitted_bytes += bytes;
        self.add_entries(entries, context);
        Some(last)
    }

    /// Handles `Append` from the predecessor: appends and forwards the new entries, or reports a gap if `previous` is
    /// beyond the log's end. Drops a message that is malformed or from another sender.
    pub(super) fn append(
        &mut self,
        from: DiskId,
        previous: Option<Position>,
        mut entries: Vec<LogEntry>,
        announcement: Announcement,
        context: &mut StepContext<'_>,
    ) {
        if self.predecessor != Some(from) || !continues(previous, &entries, self.epoch) {
            return;
        }
        self.owes_acknowledgement = true;
        self.barrier = self.barrier.max(announcement.barrier);
        let (follows, end) = (LogIndex::after(previous), LogIndex::after(context.log_progress.last));
        let mut gap = false;
        if follows > end {
            gap = !self.reported.gap;
        } else {
            // Skip the entries that the log already has. Within an epoch, one member's log is a prefix of the other's,
            // so the message must agree with the local log on the last local entry.
            let known = usize::try_from(end.0 - follows.0).unwrap_or(usize::MAX);
            let met =
                if known == 0 { Some(previous) } else { entries.get(known - 1).map(|entry| Some(entry.position)) };
            let last = context.log_progress.last;
            assert!(met.is_none_or(|met| met == last), "{from} sends {met:?} where this log ends at {last:?} (5)");
            let fresh = entries.split_off(known.min(entries.len()));
            if !fresh.is_empty() {
                self.reported.gap = false;
                self.reported.bytes += fresh.iter().map(|entry| entry.payload.len()).sum::<usize>();
                self.add_entries(fresh, context);
            }
        }
        // The local commit index must not pass the local durable position (invariant 7).
        let commit = announcement.commit.min(context.log_progress.durable);
        context.commit_to(commit);
        self.update_successor(false, context);
        self.acknowledge(gap, context);
    }

    /// Forwards `entries` and appends them to the log, as far as the send window and the persist order allow. They must
    /// directly follow this member's last entry.
    fn add_entries(&mut self, entries: Vec<LogEntry>, context: &mut StepContext<'_>) {
        self.held.extend(entries);
        self.send_entries(context);
        self.append_held(context);
    }

    fn send_entries(&mut self, context: &mut StepContext<'_>) {
        let announcement = self.announcement(context.log_progress);
        if let Some(link) = &mut self.successor {
            link.fill_window(context.log_progress.last, &self.held, announcement, context.log, context.effects);
        }
    }

    /// Sends unsent entries to the successor, and announces a new commit index or read barrier. With `force`, sends a
    /// heartbeat in any case.
    fn update_successor(&mut self, force: bool, context: &mut StepContext<'_>) {
        self.send_entries(context);
        let announcement = self.announcement(context.log_progress);
        if let Some(link) = &mut self.successor {
            link.announce(announcement, force, context.effects);
        }
    }

    /// Handles `Acknowledged` from the successor. Drops a message that claims entries or barriers that this member
    /// doesn't have, or `durable > received`: no correct replica sends that.
    pub(super) fn on_acknowledged(
        &mut self,
        from: DiskId,
        answer: Acknowledgement,
        round_trip_ticks: u64,
        context: &mut StepContext<'_>,
    ) {
        let end = self.end(context.log_progress);
        let Some(link) = self.successor.as_mut().filter(|link| link.disk == from) else { return };
        if answer.durable > answer.received || answer.received > end || answer.barrier > self.barrier {
            return;
        }
        link.on_acknowledged(answer.received, answer.durable, answer.barrier);
        if answer.gap {
            link.on_gap(round_trip_ticks, &self.timing);
        }
        self.append_held(context);
        self.advance(context);
    }

    /// Moves entries from `held` to the log. With [`PersistOrder::BackupsFirst`], the primary moves only entries that
    /// are durable on all backups.
    fn append_held(&mut self, context: &mut StepContext<'_>) {
        let waits = self.is_primary() && self.order == PersistOrder::BackupsFirst;
        let to = match &self.successor {
            Some(link) if waits => link.durable,
            _ => self.end(context.log_progress),
        };
        let count = LogIndex::after(to).0.saturating_sub(LogIndex::after(context.log_progress.last).0);
        if self.held.is_empty() || count == 0 {
            return;
        }
        let entries: Vec<LogEntry> = self.held.drain(..usize::try_from(count).unwrap_or(usize::MAX)).collect();
        context.log_progress.append(&entries);
        assert_eq!(context.log_progress.last, to, "all backups hold a position that was never given (5)");
        context.effects.push(ReplicaEffect::AppendLog(entries));
    }

    /// Acts on newly durable entries and acknowledged read barriers: the primary commits and confirms reads, and every
    /// member updates its neighbours.
    pub(super) fn advance(&mut self, context: &mut StepContext<'_>) {
        if self.is_primary() {
            // An entry is committed once it is durable on every member, including the primary (safety rule 5).
            let commit = self.durable(context.log_progress);
            context.commit_to(commit);
            if self.reads.confirm_passed(self.barrier_passed(), context.effects) {
                self.begin_barrier(context);
            }
        }
        self.update_successor(false, context);
        self.acknowledge(false, context);
    }

    /// Starts a linearizable read on the primary. Returns false if nothing is committed yet, or too many reads are
    /// unconfirmed.
    pub(super) fn begin_read(&mut self, number: u64, context: &mut StepContext<'_>) -> bool {
        let Some(commit) = context.log_progress.commit else { return false };
        if self.successor.is_none() || is_planted("stale-read") {
            // The only member of a chain needs no barrier: no later epoch can begin until it is sealed.
            context.effects.push(ReplicaEffect::ReadConfirmed { number, index: commit.index });
            return true;
        }
        if !self.reads.add(number) {
            return false;
        }
        if self.reads.may_begin_barrier() {
            self.begin_barrier(context);
            self.update_successor(false, context);
        }
        true
    }

    /// Starts a new barrier for the queued reads, if there are any. The next `Append` carries it downstream.
    fn begin_barrier(&mut self, context: &mut StepContext<'_>) {
        if let Some(commit) = context.log_progress.commit
            && self.reads.begin_barrier(self.barrier + 1, commit.index)
        {
            self.barrier += 1;
        }
    }

    /// Ends the epoch for this member, and rejects all unconfirmed reads.
    pub(super) fn end_epoch(self, effects: &mut Vec<ReplicaEffect>) {
        self.reads.refuse(effects);
    }

    /// Sends `Acknowledged` to the predecessor if `gap` is set, or the durable position or read barrier has advanced.
    /// Mere receipt is acknowledged here only after a quarter of the send window, as an acknowledgement follows anyway
    /// when the entries are durable.
    fn acknowledge(&mut self, gap: bool, context: &mut StepContext<'_>) {
        let (durable, barrier, last) =
            (self.durable(context.log_progress), self.barrier_passed(), context.log_progress.last);
        let entries = LogIndex::after(last).0 - LogIndex::after(self.reported.received).0;
        let is_window_filling = entries > 0 && entries >= self.timing.window_entries_max as u64 / 4
            || self.reported.bytes >= WINDOW_MESSAGES * self.timing.message_bytes_max / 4;
        if gap || is_window_filling || durable > self.reported.durable || barrier > self.reported.barrier {
            self.send_acknowledgement(gap, context);
        }
    }

    fn send_acknowledgement(&mut self, gap: bool, context: &mut StepContext<'_>) {
        let Some(predecessor) = self.predecessor else { return };
        let (durable, barrier, received) =
            (self.durable(context.log_progress), self.barrier_passed(), context.log_progress.last);
        self.reported = ReportedProgress { received, durable, barrier, bytes: 0, gap: gap || self.reported.gap };
        let message = Message::Acknowledged { epoch: self.epoch, received, durable, barrier, gap };
        context.effects.push(ReplicaEffect::Send { to: predecessor, message });
    }

    /// Starts a barrier for queued reads, sends a heartbeat to the successor, and acknowledges to the predecessor if it
    /// has sent an `Append` since the last tick.
    pub(super) fn tick(&mut self, context: &mut StepContext<'_>) {
        if let Some(link) = &mut self.successor {
            link.tick();
        }
        self.reads.tick();
        self.begin_barrier(context);
        self.update_successor(true, context);
        self.reported.gap = false;
        if std::mem::take(&mut self.owes_acknowledgement) {
            self.send_acknowledgement(false, context);
        }
    }

    /// Handles a reconnection to `disk`. If that is a neighbour, retransmits what may have been lost on the old
    /// connection.
    pub(super) fn on_connected(&mut self, disk: DiskId, context: &mut StepContext<'_>) {
        if self.predecessor == Some(disk) {
            self.send_acknowledgement(false, context);
        }
        if let Some(link) = self.successor.as_mut().filter(|link| link.disk == disk) {
            link.rewind();
            self.update_successor(true, context);
        }
    }
}

/// The content of an `Acknowledged` message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Acknowledgement {
    pub(super) received: Option<Position>,
    pub(super) durable: Option<Position>,
    pub(super) barrier: u64,
    pub(super) gap: bool,
}

impl StepContext<'_> {
    pub(super) fn commit_to(&mut self, position: Option<Position>) {
        self.effects.extend(self.log_progress.commit_to(position).map(ReplicaEffect::Committed));
    }
}
