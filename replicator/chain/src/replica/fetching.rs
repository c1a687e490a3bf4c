//! Fetches missing entries from another replica, and serves them. A learner fetches from the chain. In an attempt to
//! change the chain, a replica fetches from one whose log it must copy.
//!
//! If the source has purged the wanted entries, a learner continues from an image. No other replica needs one: purged
//! entries are committed, so every member of the epoch holds them.

use std::collections::BTreeSet;

use replicator_types::{DiskId, LogIndex, Position};

use super::{
    LogView, Replica, ReplicaEffect, State,
    log_progress::{continues, holds, last_not_above},
    successor::WINDOW_MESSAGES,
};
use crate::{ChainTiming, LogEntry, Message};

/// The state of a replica that fetches missing entries from others. One question is in flight at a time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Fetching {
    question: Option<Question>,
    /// Counts the replicas that were asked for entries, to choose the next one.
    turn: usize,
    /// Ticks since the last `Fetch` was sent, or since entries were last arriving from its receiver.
    waited_ticks: u64,
    /// How many ticks an answer may take before the question is repeated. Doubles each time.
    patience_ticks: u64,
    /// The last position that the source of the entries is known to have.
    goal: Option<Position>,
    /// The log is committed up to here, according to a source. It may not be durable yet.
    known_commit: Option<Position>,
    /// Whether to fetch more as soon as the log's last change is durable.
    fetch_when_durable: bool,
    /// Whether an image has been requested.
    awaits_image: bool,
    /// Ticks until an image may be requested again, after a request that failed.
    image_pause_ticks: u64,
    /// The last wait between two requests for an image, in ticks. Doubles each time.
    image_wait_ticks: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Question {
    source: DiskId,
    /// All disks that were asked this question; `source` was the last. The first answer counts.
    asked: BTreeSet<DiskId>,
    number: u64,
    /// A position of this log that the source may hold too.
    guess: Option<Position>,
}

/// The content of a `Fetched` message.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    pub(super) previous: Option<Position>,
    pub(super) entries: Vec<LogEntry>,
    pub(super) commit: Option<Position>,
}

/// What a replica fetches entries for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// To make its log end at the position that the coordinator demands.
    Target(Option<Position>),
    /// To get all committed entries.
    Committed {
        /// Whether the log must keep all its entries, because the next chain may depend on them.
        only_append: bool,
    },
}

impl Fetching {
    pub(super) fn source_and_goal(&self) -> Option<(DiskId, Option<Position>)> {
        self.question.as_ref().map(|question| (question.source, self.goal))
    }

    /// Counts a tick. Returns whether to ask the next source. An answer may still be on its way over a slow link, where
    /// copies of it would only delay what follows. So each repetition doubles the time that an answer may take.
    pub(super) fn tick(&mut self, first_patience_ticks: u64, timing: &ChainTiming) -> bool {
        self.image_pause_ticks = self.image_pause_ticks.saturating_sub(1);
        self.waited_ticks += 1;
        let patience = self.patience_ticks.max(first_patience_ticks);
        let again = self.question.is_some() && self.waited_ticks >= patience;
        if again {
            self.patience_ticks = (2 * patience).min(timing.patience_max_ticks);
            self.turn += 1;
        }
        again
    }
}

impl Replica {
    /// What to fetch entries for, and from which disk. None if nothing is to be fetched. A disk of the chain that has
    /// promised to end the epoch fetches only for the attempt, as its log end may determine the target.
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
        let source = *sources.get(self.fetching.turn.checked_rem(sources.len())?)?;
        Some((Purpose::Committed { only_append }, source))
    }

    /// The other members of the chain, in the order in which a learner asks them for entries: the tail first.
    fn sources(&self) -> Vec<DiskId> {
        let chain = self.configuration.iter().flat_map(|configuration| configuration.chain.iter().rev());
        chain.map(|member| member.disk).filter(|disk| *disk != self.member.disk).collect()
    }

    /// Whether the entries that aren't durable yet fit into a window. If not, nothing more is fetched, as these entries
    /// take up memory.
    fn is_flushed_enough(&self) -> bool {
        let entries = LogIndex::after(self.log_progress.last).0 - LogIndex::after(self.log_progress.durable).0;
        entries < self.timing.window_entries_max as u64
            && self.log_progress.unflushed_bytes < WINDOW_MESSAGES * self.timing.message_bytes_max
    }

    /// Continues fetching at a tick. During an attempt to change the chain, a question is repeated sooner, as the
    /// coordinator doesn't wait for a replica that gets no entries.
    pub(super) fn continue_fetching(&mut self, log: &dyn LogView) {
        let ChainTiming { suspect_ticks, answer_ticks, .. } = self.timing;
        let patience = if self.is_equalising() { answer_ticks / 2 } else { suspect_ticks };
        let asked = || self.fetching.question.iter().flat_map(|question| &question.asked);
        let round_trip = asked().map(|source| self.measurements.round_trip(*source)).max().unwrap_or_default();
        if asked().any(|source| self.measurements.receiving_from.contains(source)) {
            self.fetching.waited_ticks = 0;
        }
        let again = self.fetching.tick(patience + 2 * self.timing.ticks(round_trip), &self.timing);
        self.fetch(again, log);
    }

    /// Takes the next step of fetching: truncates the log, or sends a question. With `again` it repeats the question
    /// that is in flight.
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
        match &mut self.fetching.question {
            Some(question) if question.source == source && !again => {}
            Some(question) if question.guess == self.log_progress.last => {
                question.source = source;
                question.asked.insert(source);
                self.send_question();
            }
            _ => self.ask(source, self.log_progress.last),
        }
    }

    /// Handles a new connection to `disk`. A question to it may be lost, and the silence until now says nothing about
    /// the new connection.
    pub(super) fn on_source_connected(&mut self, disk: DiskId) {
        self.fetching.patience_ticks = 0;
        if self.fetching.question.as_ref().is_some_and(|question| question.source == disk) {
            self.send_question();
        }
    }

    fn is_equalising(&self) -> bool {
        matches!(&self.state, State::Sealed(sealed) if sealed.equalise.is_some())
    }

    fn ask(&mut self, source: DiskId, guess: Option<Position>) {
        self.question_number += 1;
        let (asked, number) = (BTreeSet::from([source]), self.question_number);
        self.fetching.question = Some(Question { source, asked, number, guess });
        self.send_question();
    }

    fn send_question(&mut self) {
        self.fetching.waited_ticks = 0;
        if let Some(Question { source, number, guess, .. }) = self.fetching.question {
            let attempt = self.is_equalising().then_some(self.promise.attempt);
            let message = Message::Fetch { epoch: self.epoch(), attempt, last: guess, number };
            self.effects.push(ReplicaEffect::Send { to: source, message });
        }
    }

    /// Ends the question in flight if this message answers it. Otherwise the answer is late, and the result is None.
    /// `goal` is the last position of the source, which also gets the next question.
    fn end_question(&mut self, from: DiskId, number: u64, goal: Option<Position>) -> Option<Question> {
        let turn = self.sources().iter().position(|source| *source == from);
        let fetching = &mut self.fetching;
        let question =
            fetching.question.take_if(|question| question.number == number && question.asked.contains(&from))?;
        fetching.turn = turn.unwrap_or(fetching.turn);
        fetching.goal = goal;
        Some(question)
    }

    /// Truncates the log to `position`, as the source doesn't have the later entries. If a write is still in flight,
    /// this is tried again when it is durable.
    fn truncate(&mut self, position: Option<Position>, purpose: Purpose) {
        self.fetching.fetch_when_durable = true;
        if self.log_progress.is_settled() && purpose != (Purpose::Committed { only_append: true }) {
            self.fetching.question = None;
            self.log_progress.truncate(position);
            self.effects.push(ReplicaEffect::TruncateLog(position));
        }
    }

    /// Handles `Fetched`. It has entries that follow this log's end, or an earlier position that both logs may have.
    pub(super) fn on_fetched(&mut self, from: DiskId, number: u64, answer: Answer, log: &dyn LogView) {
        let Some((purpose, _)) = self.purpose() else { return };
        if !continues(answer.previous, &answer.entries, self.epoch()) {
            return;
        }
        let Some(Question { guess, .. }) = self.end_question(from, number, answer.commit) else { return };
        let previous = answer.previous;
        if previous > guess || LogIndex::after(previous) > LogIndex::after(guess) {
            return; // A correct replica never sends this. The question is repeated at a later tick.
        }
        if previous == guess && previous == self.log_progress.last {
            self.take_fetched(purpose, answer, log);
        } else if holds(log, previous) {
            self.truncate(previous, purpose); // Both logs have this position.
        } else {
            self.ask(from, last_not_above(log, previous));
        }
    }

    /// Appends fetched entries, which follow this log's end.
    fn take_fetched(&mut self, purpose: Purpose, answer: Answer, log: &dyn LogView) {
        let Answer { mut entries, commit, .. } = answer;
        if let Purpose::Target(target) = purpose {
            let index = target.map(|target| target.index);
            entries.retain(|entry| Some(entry.position.index) <= index);
            let end = entries.last().map(|end| end.position);
            if end != target && end.is_some_and(|end| Some(end.index) == index) {
                // The source doesn't have the target entry. The coordinator will name another source, or leave this
                // replica out.
                return;
            }
        }
        self.fetching.fetch_when_durable = !entries.is_empty();
        if !entries.is_empty() {
            self.log_progress.append(&entries);
            self.effects.push(ReplicaEffect::AppendLog(entries));
        }
        if let Purpose::Committed { .. } = purpose {
            // The source holds this log's last entry, so both logs are equal up to there.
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

    /// Commits and fetches more after a write has become durable, so that the disk sets the pace.
    pub(super) fn on_fetched_durable(&mut self, log: &dyn LogView) {
        self.commit_fetched();
        if std::mem::take(&mut self.fetching.fetch_when_durable) || self.is_equalising() {
            self.fetch(false, log);
        }
    }

    /// Handles `Purged`: the source no longer has the wanted entries.
    pub(super) fn on_source_purged(&mut self, from: DiskId, number: u64, through: Position) {
        if self.end_question(from, number, Some(through)).is_none() {
            return;
        }
        if !self.may_enter(through) {
            return self.decline_attempt(through);
        }
        if self.fetching.image_pause_ticks > 0 {
            self.fetching.turn += 1; // Another source's log may begin earlier.
            return;
        }
        self.fetching.awaits_image = true;
        self.effects.push(ReplicaEffect::GetImage { from, at_least: through });
    }

    /// Whether this replica may continue from an image of this position. A disk whose log may count for the next epoch
    /// must keep its entries, and an image below the commit index would lose committed ones.
    fn may_enter(&self, image: Position) -> bool {
        let learns = matches!(self.purpose(), Some((Purpose::Committed { only_append: false }, _)));
        learns
            && self.log_progress.is_settled()
            && self.log_progress.commit < Some(image)
            && image.epoch <= self.epoch()
    }

    pub(super) fn on_image_loaded(&mut self, position: Option<Position>, log: &dyn LogView) {
        let image = position.filter(|position| self.may_enter(*position));
        let ChainTiming { patience_min_ticks, patience_max_ticks, .. } = self.timing;
        let fetching = &mut self.fetching;
        fetching.awaits_image = false;
        let Some(image) = image else {
            // The next source is asked at the next tick. The wait before the next image doubles.
            fetching.turn += 1;
            fetching.image_wait_ticks = (2 * fetching.image_wait_ticks).clamp(patience_min_ticks, patience_max_ticks);
            fetching.image_pause_ticks = fetching.image_wait_ticks;
            return;
        };
        fetching.question = None; // Its answer would refer to the old log.
        fetching.image_wait_ticks = 0;
        fetching.fetch_when_durable = true;
        self.log_progress.enter(image, log.position(image.index) == Some(image));
        self.effects.push(ReplicaEffect::EnterImage(image));
    }

    /// Handles `Fetch`: sends the entries after `last` if this log has that position, and otherwise an earlier position
    /// that both logs may have.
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
