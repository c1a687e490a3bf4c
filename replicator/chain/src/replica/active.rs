//! An active member of an epoch, which hasn't promised to end it: it orders, appends, forwards, acknowledges and
//! commits entries.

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

/// How many entries may be uncommitted, as a multiple of `window_entries_max`. A primary refuses proposals beyond this
/// limit.
const UNCOMMITTED_WINDOWS: u64 = 8;
/// How many payload bytes may be uncommitted, as a multiple of the successor's window. Entries that wait for a slow
/// disk take up memory in some member.
const UNCOMMITTED_BYTES_WINDOWS: usize = 2;

/// The content of the last `Acknowledged` that was sent to the predecessor, and what has happened since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct ReportedProgress {
    received: Option<Position>,
    durable: Option<Position>,
    barrier: u64,
    /// Payload bytes received since the last `Acknowledged`.
    bytes: usize,
    /// Whether missing entries were reported since the last tick. Every append in flight shows the same gap, so one
    /// report per tick is enough.
    gap: bool,
}

/// An active member of an epoch: one that hasn't promised to end it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Active {
    epoch: Epoch,
    order: PersistOrder,
    timing: ChainTiming,
    predecessor: Option<DiskId>,
    pub(super) successor: Option<Successor>,
    /// Entries that aren't in this member's log yet. Between two steps, only a primary with
    /// [`PersistOrder::BackupsFirst`] has any. Invariant: they are contiguous, and follow the log's end.
    pub(super) held: VecDeque<LogEntry>,
    /// The last index and the payload bytes of each proposal that wasn't committed when the newest one was accepted.
    uncommitted: VecDeque<(LogIndex, usize)>,
    uncommitted_bytes: usize,
    /// Whether the last proposal was refused, as too much was uncommitted. Later proposals mustn't overtake it, so none
    /// is accepted until the uncommitted entries are below half of the limit.
    full: bool,
    /// Number of the newest barrier in this epoch. Reads are confirmed when a barrier has passed all members.
    barrier: u64,
    reads: Reads,
    reported: ReportedProgress,
    /// Whether the predecessor has sent an append since the last tick, so that an answer is due.
    owes_answer: bool,
}

/// The parts of a replica that the methods of [`Active`] read and change too.
pub(super) struct StepContext<'a> {
    pub(super) log_progress: &'a mut LogProgress,
    pub(super) log: &'a dyn LogView,
    pub(super) effects: &'a mut Vec<ReplicaEffect>,
}

impl Active {
    /// Enters the epoch of `configuration`, whose chain has `member`, and sends a first message to each neighbour.
    /// The log ends at the configuration's start.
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
        // The predecessor may have entered the epoch earlier. This replica dropped what it sent before now, and reports
        // a gap to get it again.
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

    /// The last entry that this member and all replicas behind it hold durably.
    fn durable(&self, log_progress: &LogProgress) -> Option<Position> {
        if is_planted("early-acknowledgement") && !self.is_primary() {
            return log_progress.last;
        }
        self.successor.as_ref().map_or(log_progress.durable, |link| link.durable.min(log_progress.durable))
    }

    /// Number of the last read barrier that this member and all replicas behind it have passed.
    fn barrier_passed(&self) -> u64 {
        self.successor.as_ref().map_or(self.barrier, |link| link.barrier_passed)
    }

    /// Takes a client's entries, as the primary. Returns the position of the last one, or None if too much is
    /// uncommitted.
    pub(super) fn propose(&mut self, payloads: Vec<Bytes>, context: &mut StepContext<'_>) -> Option<Position> {
        let end = self.end(context.log_progress);
        let committed = LogIndex::after(context.log_progress.commit);
        while let Some((_, bytes)) = self.uncommitted.pop_front_if(|(last, _)| *last < committed) {
            self.uncommitted_bytes -= bytes;
        }
        let uncommitted = LogIndex::after(end).0 - committed.0;
        let entries_max = UNCOMMITTED_WINDOWS * self.timing.window_entries_max as u64;
        let bytes_max = UNCOMMITTED_BYTES_WINDOWS * WINDOW_MESSAGES * self.timing.message_bytes_max;
        let part = if self.full { 2 } else { 1 };
        self.full = uncommitted >= entries_max / part || self.uncommitted_bytes >= bytes_max / part as usize;
        if self.full {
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

    /// Handles `Append` from the predecessor.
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
        self.owes_answer = true;
        self.barrier = self.barrier.max(announcement.barrier);
        let (follows, end) = (LogIndex::after(previous), LogIndex::after(context.log_progress.last));
        let mut gap = false;
        if follows > end {
            gap = !self.reported.gap;
        } else {
            // Skip the entries that this log already has. Within an epoch, one of two members' logs is a prefix of the
            // other.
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
        let commit = announcement.commit.min(context.log_progress.durable);
        context.commit_to(commit);
        self.update_successor(false, context);
        self.acknowledge(gap, context);
    }

    /// Forwards and appends new entries, which follow the last one that this member has.
    fn add_entries(&mut self, entries: Vec<LogEntry>, context: &mut StepContext<'_>) {
        self.held.extend(entries);
        self.send_entries(context);
        self.append_held(context);
    }

    fn send_entries(&mut self, context: &mut StepContext<'_>) {
        let announcement = self.announcement(context.log_progress);
        if let Some(link) = &mut self.successor {
            link.pump(context.log_progress.last, &self.held, announcement, context.log, context.effects);
        }
    }

    /// Sends new entries to the successor, and announces a new commit index or read barrier. With `force` it sends a
    /// heartbeat if there is neither.
    fn update_successor(&mut self, force: bool, context: &mut StepContext<'_>) {
        self.send_entries(context);
        let announcement = self.announcement(context.log_progress);
        if let Some(link) = &mut self.successor {
            link.announce(announcement, force, context.effects);
        }
    }

    /// Handles `Acknowledged` from the successor. Drops a message that claims more than this member has: a correct
    /// replica never sends it.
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

    /// Appends held entries to the log. With [`PersistOrder::BackupsFirst`], a primary appends only those that all
    /// backups hold durably.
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

    /// Commits entries, answers reads and informs the neighbours, as far as newly durable entries and passed read
    /// barriers allow.
    pub(super) fn advance(&mut self, context: &mut StepContext<'_>) {
        if self.is_primary() {
            // Every member, this one included, holds these entries durably: the definition of committed (safety rule
            // 5).
            let commit = self.durable(context.log_progress);
            context.commit_to(commit);
            if self.reads.confirm_passed(self.barrier_passed(), context.effects) {
                self.begin_barrier(context);
            }
        }
        self.update_successor(false, context);
        self.acknowledge(false, context);
    }

    /// Begins a linearizable read, as the primary. Returns false if nothing is committed yet, or too many reads wait.
    pub(super) fn begin_read(&mut self, number: u64, context: &mut StepContext<'_>) -> bool {
        let Some(commit) = context.log_progress.commit else { return false };
        if self.successor.is_none() || is_planted("stale-read") {
            // No barrier is needed: this replica hasn't promised to end the epoch, and is its only member.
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

    /// Begins a barrier, which confirms all reads that wait now when it has passed every member. Later reads need
    /// another one.
    fn begin_barrier(&mut self, context: &mut StepContext<'_>) {
        if let Some(commit) = context.log_progress.commit
            && self.reads.begin_barrier(self.barrier + 1, commit.index)
        {
            self.barrier += 1;
        }
    }

    /// Ends the epoch for this member, and refuses all waiting reads.
    pub(super) fn end_epoch(self, effects: &mut Vec<ReplicaEffect>) {
        self.reads.refuse(effects);
    }

    /// Acknowledges newly durable entries and passed read barriers to the predecessor. Entries that were only received
    /// are acknowledged after a quarter of the window, as they are acknowledged anyway when they are durable.
    fn acknowledge(&mut self, gap: bool, context: &mut StepContext<'_>) {
        let (durable, barrier, last) =
            (self.durable(context.log_progress), self.barrier_passed(), context.log_progress.last);
        let entries = LogIndex::after(last).0 - LogIndex::after(self.reported.received).0;
        let much = entries > 0 && entries >= self.timing.window_entries_max as u64 / 4
            || self.reported.bytes >= WINDOW_MESSAGES * self.timing.message_bytes_max / 4;
        if gap || much || durable > self.reported.durable || barrier > self.reported.barrier {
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

    /// Sends a heartbeat to the successor, and an answer to the predecessor if that has sent anything since the last
    /// tick.
    pub(super) fn tick(&mut self, context: &mut StepContext<'_>) {
        if let Some(link) = &mut self.successor {
            link.tick();
        }
        self.reads.tick();
        self.begin_barrier(context);
        self.update_successor(true, context);
        self.reported.gap = false;
        if std::mem::take(&mut self.owes_answer) {
            self.send_acknowledgement(false, context);
        }
    }

    /// Handles a new connection to a neighbour. Whatever was in flight on the old one is sent again.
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
