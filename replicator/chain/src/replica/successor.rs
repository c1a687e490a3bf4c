//! The link to the successor: which entries it was sent, which it has, and how many may be in flight.

use std::collections::VecDeque;

use replicator_types::{DiskId, Epoch, LogIndex, Position, is_planted};

use super::{LogView, ReplicaEffect};
use crate::{ChainTiming, LinkStatus, LogEntry, Message};

/// How many payload bytes may be in flight to the successor, as a multiple of the largest message.
pub(super) const WINDOW_MESSAGES: usize = 16;
/// How many payload bytes are sent again without proof that they were lost.
const GUESS_BYTES_MAX: usize = 64 << 10;

/// What an `Append` carries besides entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Announcement {
    pub(super) commit: Option<Position>,
    pub(super) barrier: u64,
}

/// The successor in one epoch.
///
/// Invariant: `durable <= received <= sent`, and this member has all entries up to `sent`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Successor {
    pub(super) disk: DiskId,
    epoch: Epoch,
    sent: Option<Position>,
    pub(super) received: Option<Position>,
    pub(super) durable: Option<Position>,
    pub(super) barrier_passed: u64,
    /// The commit index and the read barrier in the last `Append`.
    announced: Announcement,
    /// The last index and the payload bytes of each message that the successor hasn't received yet.
    under_way: VecDeque<(LogIndex, usize)>,
    under_way_bytes: usize,
    silent_ticks: u32,
    /// For how many more ticks reports of the same gap are ignored.
    gap_pause_ticks: u64,
    /// The least pause after the next report of the same gap. Doubles each time.
    gap_backoff_ticks: u64,
    has_reported_gap: bool,
    entries_max: usize,
    message_bytes_max: usize,
}

impl Successor {
    /// Begins an epoch in which both logs end at `start`, durably.
    pub(super) fn new(disk: DiskId, epoch: Epoch, start: Option<Position>, timing: &ChainTiming) -> Self {
        Self {
            disk,
            epoch,
            sent: start,
            received: start,
            durable: start,
            entries_max: timing.window_entries_max.max(1),
            message_bytes_max: timing.message_bytes_max.max(1),
            ..Self::default()
        }
    }

    /// How many more entries may be sent now.
    fn room(&self) -> usize {
        if self.under_way_bytes >= WINDOW_MESSAGES * self.message_bytes_max {
            return 0;
        }
        let entries = LogIndex::after(self.sent).0 - LogIndex::after(self.received).0;
        self.entries_max.saturating_sub(usize::try_from(entries).unwrap_or(usize::MAX))
    }

    /// Sends an `Append` with entries that follow `previous`.
    fn send(
        &mut self,
        previous: Option<Position>,
        entries: Vec<LogEntry>,
        announcement: Announcement,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        self.announced = announcement;
        let Announcement { commit, barrier } = announcement;
        let message = Message::Append { epoch: self.epoch, previous, entries, commit, barrier };
        effects.push(ReplicaEffect::Send { to: self.disk, message });
    }

    /// Sends entries that follow the last sent one.
    fn send_entries(
        &mut self,
        entries: Vec<LogEntry>,
        bytes: usize,
        announcement: Announcement,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let previous = self.sent;
        if let Some(end) = entries.last() {
            self.sent = Some(end.position);
            self.under_way.push_back((end.position.index, bytes));
            self.under_way_bytes += bytes;
        }
        self.send(previous, entries, announcement, effects);
    }

    /// Sends the next entries, as many as the window allows: first from the log, which ends at `last`, then from
    /// `held`, which follows the log.
    pub(super) fn pump(
        &mut self,
        last: Option<Position>,
        held: &VecDeque<LogEntry>,
        announcement: Announcement,
        log: &dyn LogView,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        loop {
            let (next, room) = (LogIndex::after(self.sent), self.room());
            if room == 0 {
                return;
            }
            let logged = LogIndex::after(last);
            let (entries, bytes) = if next < logged {
                let to = LogIndex(logged.0.min(next.0.saturating_add(room as u64)));
                let entries = log.read(next, to, self.message_bytes_max);
                let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
                (entries, bytes)
            } else {
                let skip = usize::try_from(next.0 - logged.0).unwrap_or(usize::MAX).min(held.len());
                let (count, bytes) = message_of(held.range(skip..).take(room), self.message_bytes_max);
                (held.range(skip..skip + count).cloned().collect(), bytes)
            };
            if entries.is_empty() {
                return; // Everything is sent, or the rest gets into the log only with this step's effects.
            }
            self.send_entries(entries, bytes, announcement, effects);
        }
    }

    /// Handles the content of an `Acknowledged`. No value ever decreases, so a late message has no effect.
    pub(super) fn on_acknowledged(&mut self, received: Option<Position>, durable: Option<Position>, barrier: u64) {
        self.silent_ticks = 0;
        if received > self.received {
            (self.gap_pause_ticks, self.gap_backoff_ticks) = (0, 0);
        }
        self.received = self.received.max(received);
        self.sent = self.sent.max(self.received); // After a rewind, the successor may have more than `sent`.
        self.durable = self.durable.max(if is_planted("received-is-durable") { received } else { durable });
        self.barrier_passed = self.barrier_passed.max(barrier);
        while let Some(&(index, bytes)) = self.under_way.front()
            && index < LogIndex::after(self.received)
        {
            self.under_way.pop_front();
            self.under_way_bytes -= bytes;
        }
    }

    /// Handles the report of a gap. The successor repeats it until the missing entries arrive, which takes a round
    /// trip, or longer on a thin link. To send them again for each report would fill the link with copies.
    pub(super) fn on_gap(&mut self, round_trip_ticks: u64, timing: &ChainTiming) {
        // The successor reports a gap whenever it enters an epoch. If there is one, the next heartbeat shows it again.
        let is_guess = !std::mem::replace(&mut self.has_reported_gap, true);
        if is_guess && self.under_way_bytes > GUESS_BYTES_MAX {
            return;
        }
        if self.gap_pause_ticks == 0 && !self.under_way.is_empty() {
            self.gap_pause_ticks = self.gap_backoff_ticks.max(2 * round_trip_ticks);
            self.gap_backoff_ticks = (2 * self.gap_pause_ticks + 1).min(timing.patience_max_ticks);
            self.rewind();
        }
    }

    /// Goes back to the last entry that the successor has received. All later ones may be lost, and are sent again.
    pub(super) fn rewind(&mut self) {
        self.sent = self.received;
        self.under_way.clear();
        self.under_way_bytes = 0;
    }

    /// Announces a new commit index or read barrier at once, as clients of the backups and reads wait for them. With
    /// `force` it sends a heartbeat even if nothing is new. That shows the successor whether entries before it were
    /// lost.
    ///
    /// A large entry may take seconds to cross a slow link. So while entries are under way, an append without
    /// `previous` overtakes them: the successor answers it, and reads don't wait for the entries.
    pub(super) fn announce(&mut self, announcement: Announcement, force: bool, effects: &mut Vec<ReplicaEffect>) {
        let is_new = self.announced != announcement;
        let overtakes = !self.under_way.is_empty();
        if force || is_new && !overtakes {
            self.send(self.sent, Vec::new(), announcement, effects);
        }
        if (force || is_new) && overtakes {
            self.send(None, Vec::new(), announcement, effects);
        }
    }

    /// Counts a tick towards the successor's silence, which its next answer ends.
    pub(super) fn tick(&mut self) {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        self.gap_pause_ticks = self.gap_pause_ticks.saturating_sub(1);
    }

    pub(super) fn link(&self) -> LinkStatus {
        let index = |position: Option<Position>| position.map_or(LogIndex(0), |position| position.index);
        LinkStatus {
            to: self.disk,
            sent: index(self.sent),
            received: index(self.received),
            durable: index(self.durable),
            silent_ticks: self.silent_ticks,
        }
    }
}

/// How many of the entries fit into one message, and their payload bytes. A message has at least one entry, however
/// large that is.
fn message_of<'a>(entries: impl Iterator<Item = &'a LogEntry>, bytes_max: usize) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for entry in entries {
        if count > 0 && bytes + entry.payload.len() > bytes_max {
            break;
        }
        count += 1;
        bytes += entry.payload.len();
    }
    (count, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_entry_is_not_sent_again_for_each_report_of_a_gap() {
        let timing = ChainTiming::default();
        let mut successor = Successor::new(DiskId(2), Epoch(1), None, &timing);
        let entry = LogEntry { position: Position::new(1, 0), payload: bytes::Bytes::new() };
        let mut sent_at = Vec::new();
        for tick in 0..100 {
            if successor.sent.is_none() {
                successor.send_entries(vec![entry.clone()], 1 << 20, Announcement::default(), &mut Vec::new());
                sent_at.push(tick);
            }
            successor.on_gap(16, &timing);
            successor.tick();
        }
        assert_eq!(sent_at, [0, 2, 34, 99]);
    }
}
