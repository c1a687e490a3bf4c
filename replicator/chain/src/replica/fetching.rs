//! Log catch-up, for both the requester and the source. A learner fetches committed entries from chain members. During
//! a reconfiguration attempt, a sealed replica fetches up to the coordinator's target.
//!
//! If the source has purged the needed entries, a learner continues from an image (snapshot). Members never need an
//! image: purged entries are committed, so every member of the epoch has them.

use std::collections::BTreeSet;

use replicator_types::{DiskId, LogIndex, Position};

use super::{
    LogView, Replica, ReplicaEffect, State,
    log_progress::{continues, holds, last_not_above},
    successor::WINDOW_MESSAGES,
};
use crate::{ChainTiming, LogEntry, Message};

/// The requester's catch-up state. At most one `Fetch` is outstanding at a time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Fetching {
    request: Option<FetchRequest>,
    /// Round-robin index into `Replica::sources`, modulo its length.
    source_index: usize,
    /// Ticks since the last `Fetch` was sent, or since entries were last arriving from one of its sources.
    waited_ticks: u64,
    /// Backed-off timeout before the `Fetch` is resent. Doubles with each retry; 0 selects the base timeout.
    timeout_ticks: u64,
    /// The last position that a source is known to have. Only for status output.
    goal: Option<Position>,
    /// The local log is committed up to here, according to a source. These entries may not be locally durable yet.
    known_commit: Option<Position>,
    /// True if fetching continues at the next `LogDurable`.
    fetch_when_durable: bool,
    /// True while a `GetImage` is outstanding. `leave_epoch` resets it, although the download continues.
    awaits_image: bool,
    /// Remaining ticks before an image may be requested again after a failure.
    image_pause_ticks: u64,
    /// The last backoff between image requests, in ticks. Doubles with each failure.
    image_wait_ticks: u64,
}

/// An outstanding `Fetch`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FetchRequest {
    source: DiskId,
    /// All replicas that were sent this request, most recently `source`. The first response wins.
    asked: BTreeSet<DiskId>,
    number: u64,
    /// A position in the local log that the source may have too. Sent as `last`.
    guess: Option<Position>,
}

/// The content of a `Fetched` message.
#[derive(Debug, Clone)]
pub(super) struct FetchResponse {
    pub(super) previous: Option<Position>,
    pub(super) entries: Vec<LogEntry>,
    pub(super) commit: Option<Position>,
}

/// Why a replica is fetching entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// To make its log end at the target of a reconfiguration attempt.
    Target(Option<Position>),
    /// To catch up with the committed entries, as a learner.
    Committed {
        /// True if the log must not be truncated, because the next chain may depend on its entries.
        only_append: bool,
    },
}

impl Fetching {
    pub(super) fn source_and_goal(&self) -> Option<(DiskId, Option<Position>)> {
        self.request.as_ref().map(|request| (request.source, self.goal))
    }

    /// Counts a tick. Returns true if the outstanding `Fetch` has timed out and must be resent, to the next source.
    /// Each retry doubles the timeout: the response may still be crossing a slow link, which duplicates would only
    /// congest.
    pub(super) fn tick(&mut self, base_timeout_ticks: u64, timing: &ChainTiming) -> bool {
        self.image_pause_ticks = self.image_pause_ticks.saturating_sub(1);
        self.waited_ticks += 1;
        let timeout = self.timeout_ticks.max(base_timeout_ticks);
        let again = self.request.is_some() && self.waited_ticks >= timeout;
        if again {
            self.timeout_ticks = (2 * timeout).min(timing.backoff_max_ticks);
            self.source_index += 1;
        }
        again
    }
}

impl Replica {
    /// Returns why to fetch and from which replica, or `None` if this replica must not fetch. A sealed member fetches
    /// only after `Equalise`, because the log end that it reported may determine the target.
    fn purpose(&self) -> Option<(Purpose, DiskId)> {
        let configuration = self.configuration.as_ref()?;
        let eligible = configuration.member_id(self.member.disk).is_some();
        match &self.state {
            State::Learner => {}
            State::Sealed(sealed) => match &sealed.equalise {
                Some(equalise) => return Some((Purpose::Target(equalise.target), equalise.source)),
                None if eligible => return None,
                None => {}
            },
            State::Idle | State::Active(_) => return None,
        }
        let only_append = eligible || self.promise.epoch >= configuration.epoch;
        let sources = self.sources();
        let source = *sources.get(self.fetching.source_index.checked_rem(sources.len())?)?;
        Some((Purpose::Committed { only_append }, source))
    }

    /// The other chain members, in the order in which a learner tries them: tail first.
    fn sources(&self) -> Vec<DiskId> {
        let chain = self.configuration.iter().flat_map(|configuration| configuration.chain.iter().rev());
        chain.map(|member| member.disk).filter(|disk| *disk != self.member.disk).collect()
    }

    /// True if the entries that aren't durable yet fit into a send window. Otherwise fetching pauses, to bound memory.
    fn is_flushed_enough(&self) -> bool {
        let entries = LogIndex::after(self.log_progress.last).0 - LogIndex::after(self.log_progress.durable).0;
        entries < self.timing.window_entries_max as u64
            && self.log_progress.unflushed_bytes < WINDOW_MESSAGES * self.timing.message_bytes_max
    }

    /// Continues fetching at a tick, and retries a `Fetch` that has timed out. The timeout is shorter while equalising,
    /// because the coordinator soon gives up on a replica that makes no progress.
    pub(super) fn continue_fetching(&mut self, log: &dyn LogView) {
        let ChainTiming { suspect_ticks, answer_ticks, .. } = self.timing;
        let timeout = if self.is_equalising() { answer_ticks / 2 } else { suspect_ticks };
        let asked = || self.fetching.request.iter().flat_map(|request| &request.asked);
        let round_trip = asked().map(|source| self.measurements.round_trip(*source)).max().unwrap_or_default();
        if asked().any(|source| self.measurements.receiving_from.contains(source)) {
            self.fetching.waited_ticks = 0;
        }
        let again = self.fetching.tick(timeout + 2 * self.timing.ticks(round_trip), &self.timing);
        self.fetch(again, log);
    }

    /// Takes the next catch-up step: truncates a log that extends beyond the target, or sends a `Fetch`. An outstanding
    /// `Fetch` is resent only if `again` is set or the source has changed.
    pub(super) fn fetch(&mut self, again: bool, log: &dyn LogView) {
        let Some((purpose, source)) = self.purpose() else { return };
        if let Purpose::Target(target) = purpose {
            if target == self.log_progress.last {
                return;
            }
            if target <= self.log_progress.last && holds(log, target) {
                return self.truncate(target, purpose);
            }
        }
        if self.log_progress.truncating || self.fetching.awaits_image || source == self.member.disk {
            return;
        }
        if !self.is_flushed_enough() {
            self.fetching.fetch_when_durable = true;
            return;
        }
        match &mut self.fetching.request {
            Some(request) if request.source == source && !again => {}
            Some(request) if request.guess == self.log_progress.last => {
                request.source = source;
                request.asked.insert(source);
                self.send_request();
            }
            _ => self.ask(source, self.log_progress.last),
        }
    }

    /// Handles a new connection to `disk`: resends a `Fetch` that may have been lost, and resets the backoff, as
    /// earlier timeouts say nothing about the new connection.
    pub(super) fn on_source_connected(&mut self, disk: DiskId) {
        self.fetching.timeout_ticks = 0;
        if self.fetching.request.as_ref().is_some_and(|request| request.source == disk) {
            self.send_request();
        }
    }

    fn is_equalising(&self) -> bool {
        matches!(&self.state, State::Sealed(sealed) if sealed.equalise.is_some())
    }

    fn ask(&mut self, source: DiskId, guess: Option<Position>) {
        self.request_number += 1;
        let (asked, number) = (BTreeSet::from([source]), self.request_number);
        self.fetching.request = Some(FetchRequest { source, asked, number, guess });
        self.send_request();
    }

    fn send_request(&mut self) {
        self.fetching.waited_ticks = 0;
        if let Some(FetchRequest { source, number, guess, .. }) = self.fetching.request {
            let attempt = self.is_equalising().then_some(self.promise.attempt);
            let message = Message::Fetch { epoch: self.epoch(), attempt, last: guess, number };
            self.effects.push(ReplicaEffect::Send { to: source, message });
        }
    }

    /// Removes and returns the outstanding `Fetch` if response `number` from `from` matches it; `None` for a stale
    /// response. A learner sends its next `Fetch` to the same source, which is known to have `goal`.
    fn complete_request(&mut self, from: DiskId, number: u64, goal: Option<Position>) -> Option<FetchRequest> {
        let source_index = self.sources().iter().position(|source| *source == from);
        let fetching = &mut self.fetching;
        let request = fetching.request.take_if(|request| request.number == number && request.asked.contains(&from))?;
        fetching.source_index = source_index.unwrap_or(fetching.source_index);
        fetching.goal = goal;
        Some(request)
    }

    /// Truncates the log to `position`, unless `purpose` forbids it. If a write is in flight, does nothing yet:
    /// fetching resumes when the write is durable.
    fn truncate(&mut self, position: Option<Position>, purpose: Purpose) {
        self.fetching.fetch_when_durable = true;
        if self.log_progress.is_settled() && purpose != (Purpose::Committed { only_append: true }) {
            self.fetching.request = None;
            self.log_progress.truncate(position);
            self.effects.push(ReplicaEffect::TruncateLog(position));
        }
    }

    /// Handles `Fetched`. If `previous` is the local log's end, appends the entries. If it is an earlier local
    /// position, truncates the divergent suffix. Otherwise continues the search for a common position, as in Raft.
    pub(super) fn on_fetched(&mut self, from: DiskId, number: u64, response: FetchResponse, log: &dyn LogView) {
        let Some((purpose, _)) = self.purpose() else { return };
        if !continues(response.previous, &response.entries, self.epoch()) {
            return;
        }
        let Some(FetchRequest { guess, .. }) = self.complete_request(from, number, response.commit) else { return };
        let previous = response.previous;
        if previous > guess || LogIndex::after(previous) > LogIndex::after(guess) {
            return; // A correct replica never sends this. The next tick sends a new `Fetch`.
        }
        if previous == guess && previous == self.log_progress.last {
            self.take_fetched(purpose, response, log);
        } else if holds(log, previous) {
            self.truncate(previous, purpose); // Both logs have this position.
        } else {
            self.ask(from, last_not_above(log, previous));
        }
    }

    /// Appends fetched entries, which follow the local log's end, and requests more if the log is still behind.
    fn take_fetched(&mut self, purpose: Purpose, response: FetchResponse, log: &dyn LogView) {
        let FetchResponse { mut entries, commit, .. } = response;
        if let Purpose::Target(target) = purpose {
            let index = target.map(|target| target.index);
            entries.retain(|entry| Some(entry.position.index) <= index);
            let end = entries.last().map(|end| end.position);
            if end != target && end.is_some_and(|end| Some(end.index) == index) {
                // The source has another entry at the target's index. The coordinator will name another source, or
                // exclude this replica.
                return;
            }
        }
        self.fetching.fetch_when_durable = !entries.is_empty();
        if !entries.is_empty() {
            self.log_progress.append(&entries);
            self.effects.push(ReplicaEffect::AppendLog(entries));
        }
        if let Purpose::Committed { .. } = purpose {
            // The source has the local log's last entry, so both logs are equal up to there (invariant 5).
            self.fetching.known_commit = commit.min(self.log_progress.last);
        }
        self.commit_fetched();
        let behind = match purpose {
            Purpose::Target(target) => self.log_progress.last != target,
            Purpose::Committed { .. } => self.log_progress.last < commit,
        };
        if self.fetching.fetch_when_durable && behind {
            self.fetch(false, log);
        }
    }

    fn commit_fetched(&mut self) {
        let position = self.fetching.known_commit.min(self.log_progress.durable);
        self.effects.extend(self.log_progress.commit_to(position).map(ReplicaEffect::Committed));
    }

    /// After a write has become durable, commits the fetched entries and fetches more.
    pub(super) fn on_fetched_durable(&mut self, log: &dyn LogView) {
        self.commit_fetched();
        if std::mem::take(&mut self.fetching.fetch_when_durable) || self.is_equalising() {
            self.fetch(false, log);
        }
    }

    /// Handles `Purged`: requests an image (snapshot) if this replica may load one. If it is equalising, notifies the
    /// coordinator instead.
    pub(super) fn on_source_purged(&mut self, from: DiskId, number: u64, through: Position) {
        if self.complete_request(from, number, Some(through)).is_none() {
            return;
        }
        if !self.may_enter(through) {
            return self.decline_attempt(through);
        }
        if self.fetching.image_pause_ticks > 0 {
            self.fetching.source_index += 1; // Another source's log may begin earlier.
            return;
        }
        self.fetching.awaits_image = true;
        self.effects.push(ReplicaEffect::GetImage { from, at_least: through });
    }

    /// True if this replica may load an image (snapshot) at position `image`. A replica whose log may count for the
    /// next epoch must keep its entries, and an image below the commit index would lose committed entries.
    fn may_enter(&self, image: Position) -> bool {
        let learns = matches!(self.purpose(), Some((Purpose::Committed { only_append: false }, _)));
        learns
            && self.log_progress.is_settled()
            && self.log_progress.commit < Some(image)
            && image.epoch <= self.epoch()
    }

    pub(super) fn on_image_loaded(&mut self, position: Option<Position>, log: &dyn LogView) {
        let image = position.filter(|position| self.may_enter(*position));
        let ChainTiming { backoff_min_ticks, backoff_max_ticks, .. } = self.timing;
        let fetching = &mut self.fetching;
        fetching.awaits_image = false;
        let Some(image) = image else {
            // Try the next source at the next tick, and back off before requesting another image.
            fetching.source_index += 1;
            fetching.image_wait_ticks = (2 * fetching.image_wait_ticks).clamp(backoff_min_ticks, backoff_max_ticks);
            fetching.image_pause_ticks = fetching.image_wait_ticks;
            return;
        };
        fetching.request = None; // Its response would refer to the old log.
        fetching.image_wait_ticks = 0;
        fetching.fetch_when_durable = true;
        self.log_progress.enter(image, log.position(image.index) == Some(image));
        self.effects.push(ReplicaEffect::EnterImage(image));
    }

    /// Handles `Fetch`: sends the entries after `last` if the local log contains `last`, and otherwise an earlier
    /// candidate for a common position. An active member serves committed entries. A sealed replica serves its whole
    /// log, but only for the attempt that it has promised.
    pub(super) fn serve(
        &mut self,
        from: DiskId,
        attempt: Option<u64>,
        last: Option<Position>,
        number: u64,
        log: &dyn LogView,
    ) {
        let epoch = self.epoch();
        let end = match (&self.state, attempt) {
            (State::Active(_), None) => self.log_progress.commit,
            (State::Sealed(_), Some(attempt)) if (epoch, attempt) == (self.promise.epoch, self.promise.attempt) => {
                self.log_progress.last
            }
            _ => return,
        };
        let previous = if holds(log, last) { last } else { last_not_above(log, last) };
        if let Some(through) = log.purged().filter(|through| previous < Some(*through)) {
            return self
                .effects
                .push(ReplicaEffect::Send { to: from, message: Message::Purged { epoch, number, through } });
        }
        let (next, to) = (LogIndex::after(last), LogIndex::after(end));
        let entries =
            if previous == last && next < to { log.read(next, to, self.timing.message_bytes_max) } else { Vec::new() };
        let message = Message::Fetched { epoch, number, previous, entries, commit: self.log_progress.commit };
        self.effects.push(ReplicaEffect::Send { to: from, message });
    }
}
