//! Replication to the successor in the chain: progress tracking, flow control and retransmission.

use std::collections::VecDeque;

use replicator_types::{DiskId, Epoch, LogIndex, Position, is_planted};

use super::{LogView, ReplicaEffect};
use crate::{ChainTiming, LinkStatus, LogEntry, Message};

/// Size of the send window in payload bytes, as a multiple of `message_bytes_max`.
pub(super) const WINDOW_MESSAGES: usize = 16;
/// Maximum payload bytes to retransmit on the successor's first gap report, which doesn't prove a loss.
const SPECULATIVE_RESEND_BYTES_MAX: usize = 64 << 10;

/// What an `Append` carries besides entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Announcement {
    pub(super) commit: Option<Position>,
    pub(super) barrier: u64,
}

/// The successor's replication progress in one epoch, as known to this member.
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
    /// `(last index, payload bytes)` of each `Append` with entries whose receipt isn't acknowledged yet.
    in_flight: VecDeque<(LogIndex, usize)>,
    in_flight_bytes: usize,
    /// Ticks since the successor's last acknowledgement.
    silent_ticks: u32,
    /// Remaining ticks during which gap reports are ignored. Reset when `received` advances.
    gap_pause_ticks: u64,
    /// Minimum `gap_pause_ticks` after the next retransmission. Grows exponentially until `received` advances.
    gap_backoff_ticks: u64,
    has_reported_gap: bool,
    entries_max: usize,
    message_bytes_max: usize,
}

impl Successor {
    /// Creates the state for a new epoch, in which both members' logs durably end at `start`.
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

    /// How many more entries the send window admits. 0 if its byte limit is reached.
    fn capacity(&self) -> usize {
        if self.in_flight_bytes >= WINDOW_MESSAGES * self.message_bytes_max {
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

    /// Sends `entries`, which follow `sent`, and records them as in flight.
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
            self.in_flight.push_back((end.position.index, bytes));
            self.in_flight_bytes += bytes;
        }
        self.send(previous, entries, announcement, effects);
    }

    /// Sends unsent entries until the send window is full: first from the log, which ends at `last`, then from `held`,
    /// which continues the log.
    pub(super) fn fill_window(
        &mut self,
        last: Option<Position>,
        held: &VecDeque<LogEntry>,
        announcement: Announcement,
        log: &dyn LogView,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        loop {
            let (next, capacity) = (LogIndex::after(self.sent), self.capacity());
            if capacity == 0 {
                return;
            }
            let logged = LogIndex::after(last);
            let (entries, bytes) = if next < logged {
                let to = LogIndex(logged.0.min(next.0.saturating_add(capacity as u64)));
                let entries = log.read(next, to, self.message_bytes_max);
                let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
                (entries, bytes)
            } else {
                let skip = usize::try_from(next.0 - logged.0).unwrap_or(usize::MAX).min(held.len());
                let (count, bytes) = fit_into_message(held.range(skip..).take(capacity), self.message_bytes_max);
                (held.range(skip..skip + count).cloned().collect(), bytes)
            };
            if entries.is_empty() {
                return; // All is sent, or the rest is readable only after this step's `AppendLog` is executed.
            }
            self.send_entries(entries, bytes, announcement, effects);
        }
    }

    /// Records an `Acknowledged`, and frees its part of the send window. Progress never decreases, so a delayed message
    /// can't undo it.
    pub(super) fn on_acknowledged(&mut self, received: Option<Position>, durable: Option<Position>, barrier: u64) {
        self.silent_ticks = 0;
        if received > self.received {
            (self.gap_pause_ticks, self.gap_backoff_ticks) = (0, 0);
        }
        self.received = self.received.max(received);
        self.sent = self.sent.max(self.received); // After a rewind, the successor may have more than `sent`.
        self.durable = self.durable.max(if is_planted("received-is-durable") { received } else { durable });
        self.barrier_passed = self.barrier_passed.max(barrier);
        while let Some(&(index, bytes)) = self.in_flight.front()
            && index < LogIndex::after(self.received)
        {
            self.in_flight.pop_front();
            self.in_flight_bytes -= bytes;
        }
    }

    /// Handles a gap report by rewinding, with exponential backoff. The successor repeats the report until the missing
    /// entries arrive, which takes a round trip, or longer on a low-bandwidth link. Retransmitting on every report
    /// would saturate the link with duplicates.
    pub(super) fn on_gap(&mut self, round_trip_ticks: u64, timing: &ChainTiming) {
        // The successor always reports a gap on entering an epoch, so the first report doesn't justify a large
        // retransmission. The next heartbeat reveals a real gap again.
        let is_first_report = !std::mem::replace(&mut self.has_reported_gap, true);
        if is_first_report && self.in_flight_bytes > SPECULATIVE_RESEND_BYTES_MAX {
            return;
        }
        if self.gap_pause_ticks == 0 && !self.in_flight.is_empty() {
            self.gap_pause_ticks = self.gap_backoff_ticks.max(2 * round_trip_ticks);
            self.gap_backoff_ticks = (2 * self.gap_pause_ticks + 1).min(timing.backoff_max_ticks);
            self.rewind();
        }
    }

    /// Treats all in-flight entries as lost, so that `fill_window` retransmits everything after `received`.
    pub(super) fn rewind(&mut self) {
        self.sent = self.received;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Sends a changed commit index or read barrier immediately, as reads and the backups' clients wait for them. With
    /// `force`, sends a heartbeat even without a change; its `previous` lets the successor detect lost entries.
    ///
    /// A large entry may take seconds to cross a slow link. So while entries are in flight, the announcement goes in an
    /// `Append` without `previous`, which may overtake them: the successor still responds, and reads aren't delayed.
    pub(super) fn announce(&mut self, announcement: Announcement, force: bool, effects: &mut Vec<ReplicaEffect>) {
        let is_new = self.announced != announcement;
        let overtakes = !self.in_flight.is_empty();
        if force || is_new && !overtakes {
            self.send(self.sent, Vec::new(), announcement, effects);
        }
        if (force || is_new) && overtakes {
            self.send(None, Vec::new(), announcement, effects);
        }
    }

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

/// Returns `(count, payload bytes)` of the longest prefix of `entries` that fits into `bytes_max`. The first entry is
/// always included, however large.
fn fit_into_message<'a>(entries: impl Iterator<Item = &'a LogEntry>, bytes_max: usize) -> (usize, usize) {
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
