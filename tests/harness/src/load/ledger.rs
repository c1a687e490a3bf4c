//! Records a workload's requests, responses, reads and events, and checks them for violated guarantees.
//!
//! Some violations, such as stale reads, are detected as they are recorded. Others, such as lost writes, are found at
//! the end, when [`Ledger::close`] compares the history with the cluster's final state.

use std::{collections::BTreeMap, time::Instant};

use super::{journal::Runs, number_set::NumberSet};

/// How many defects of each kind are described. Further ones are only counted.
const DESCRIBED_MAX: u64 = 5;

/// A request's acknowledgement: where in the log it was executed, and with what result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    pub log_index: u64,
    /// The module's execution count at this request. `None` if the module doesn't count executions.
    pub execution: Option<u64>,
    /// The replica's running digest of all outcomes up to this request.
    pub digest: u64,
}

/// The recorded outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Sent, with no definite response so far.
    Unknown,
    /// Rejected with an error that guarantees that the request was not executed.
    Refused,
    Acknowledged(Ack),
}

/// An event that a subscriber received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Push {
    /// Log index of the event, and its ordinal among the events of that index.
    pub cursor: (u64, u32),
    /// Number of the request that caused the event.
    pub number: u64,
}

#[derive(Debug, Default)]
struct WriterRecord {
    /// The outcome of each request, by its number.
    outcomes: Vec<Outcome>,
    /// When the acknowledgements arrived, in order of arrival.
    acknowledged_at: Vec<Instant>,
    /// Request numbers that any linearizable read starting now must see: all acknowledged or previously read requests.
    visible: NumberSet,
    /// The subscriber's events in arrival order, without those redelivered after [`Ledger::rewind`].
    pushes: Vec<Push>,
    /// Index in `pushes` of the next expected event. Less than `pushes.len()` while events are redelivered after a
    /// rewind.
    next_push: usize,
}

/// An in-flight linearizable read, with the request numbers that its response must include.
#[derive(Debug)]
pub struct Read {
    writer: usize,
    must_see: NumberSet,
}

/// Totals of a workload's requests, reads and events, and of each kind of defect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    pub acknowledged: u64,
    /// Acknowledged requests that are missing at the end.
    pub lost: u64,
    /// Requests that were executed or pushed more than once, or acknowledged with two different executions.
    pub doubled: u64,
    /// Requests with an indeterminate outcome. They may or may not have been executed, so they are not defects.
    pub unknown: u64,
    /// Linearizable reads that missed a request which was acknowledged or read before they began.
    pub stale: u64,
    pub reads: u64,
    pub pushes: u64,
    /// Executed requests whose event never reached the subscriber.
    pub missing: u64,
    /// Requests that were executed although rejected or never sent, and events of requests that weren't executed.
    pub phantom: u64,
    /// Responses or events whose log positions contradict each other or the order of submission.
    pub disordered: u64,
    /// Sessions reported as expired. This is a defect, because no workload idles for a session's TTL.
    pub expired: u64,
}

/// The history of a workload's requests, responses and events, and the defects found in it.
#[derive(Debug)]
pub struct Ledger {
    writers: Vec<WriterRecord>,
    /// True if the module emits an event for each execution, so that event delivery is checked too.
    has_events: bool,
    /// Number of read bursts that the reader's own node has answered, by reader name.
    answered_reads: BTreeMap<String, u64>,
    counts: Counts,
    /// Descriptions of the first defects of each kind.
    defects: Vec<String>,
}

impl Ledger {
    pub fn new(writers: usize, has_events: bool) -> Self {
        let writers = (0..writers).map(|_| WriterRecord::default()).collect();
        Self { writers, has_events, answered_reads: BTreeMap::new(), counts: Counts::default(), defects: Vec::new() }
    }

    /// Adds a defect of a kind that [`Counts`] doesn't count.
    pub fn report(&mut self, defect: String) {
        self.defects.push(defect);
    }

    pub fn first_defect(&self) -> Option<&str> {
        self.defects.first().map(String::as_str)
    }

    /// Adds `count` defects to the field that `kind` selects.
    fn add_defects(&mut self, kind: fn(&mut Counts) -> &mut u64, count: u64, description: String) {
        let total = kind(&mut self.counts);
        if count > 0 && *total < DESCRIBED_MAX {
            self.defects.push(description);
        }
        *total += count;
    }

    fn add_defect(&mut self, kind: fn(&mut Counts) -> &mut u64, description: String) {
        self.add_defects(kind, 1, description);
    }

    /// Allocates the writer's next request number, and records the request as sent.
    pub fn send(&mut self, writer: usize) -> u64 {
        let outcomes = &mut self.writers[writer].outcomes;
        outcomes.push(Outcome::Unknown);
        outcomes.len() as u64 - 1
    }

    /// Records a request's acknowledgement. A repeated acknowledgement that differs from the first is a defect.
    pub fn acknowledge(&mut self, writer: usize, number: u64, ack: Ack) {
        let record = &mut self.writers[writer];
        match record.outcomes.get(position(number)).copied() {
            Some(Outcome::Unknown) => {
                record.outcomes[position(number)] = Outcome::Acknowledged(ack);
                record.acknowledged_at.push(Instant::now());
                record.visible.insert(number);
            }
            Some(Outcome::Acknowledged(first)) if first == ack => {}
            Some(other) => {
                let defect =
                    format!("writer {writer}'s request {number} was {other:?}, and then answered with {ack:?}");
                self.add_defect(|counts| &mut counts.doubled, defect);
            }
            None => {
                let defect = format!("writer {writer} got an answer to request {number}, which it never sent");
                self.add_defect(|counts| &mut counts.phantom, defect);
            }
        }
    }

    /// Records that a request was rejected without being executed.
    pub fn refuse(&mut self, writer: usize, number: u64) {
        if let Some(outcome @ Outcome::Unknown) = self.writers[writer].outcomes.get_mut(position(number)) {
            *outcome = Outcome::Refused;
        }
    }

    /// Records that the cluster said a writer's session had expired.
    pub fn expire(&mut self, writer: usize, number: u64) {
        let defect = format!("writer {writer}'s session was reported as expired at request {number}");
        self.add_defect(|counts| &mut counts.expired, defect);
    }

    /// Registers a reader, so that [`Self::answered_reads`] lists it even if all its reads fail. Callers can then
    /// detect a reader that has verified nothing.
    pub fn add_reader(&mut self, name: &str) {
        self.answered_reads.insert(name.to_owned(), 0);
    }

    /// Counts a successful read that `reader`'s own node served, without a redirect.
    pub fn count_answered_read(&mut self, reader: &str) {
        *self.answered_reads.entry(reader.to_owned()).or_default() += 1;
    }

    /// Returns the number of successful reads, by reader name.
    pub fn answered_reads(&self) -> &BTreeMap<String, u64> {
        &self.answered_reads
    }

    /// Starts a linearizable read of a writer's requests, capturing the request numbers that the response must include.
    pub fn begin_read(&self, writer: usize) -> Read {
        Read { writer, must_see: self.writers[writer].visible.clone() }
    }

    /// Checks a linearizable read for missing or never-sent requests. `executed` is the result that `node` returned at
    /// `log_index`.
    pub fn end_read(&mut self, read: Read, node: &str, log_index: u64, executed: &Runs) {
        self.counts.reads += 1;
        let Read { writer, must_see } = read;
        let seen = NumberSet::from_runs(executed.runs.iter().copied());
        if let Some(number) = must_see.first_not_in(&seen) {
            let defect = format!(
                "stale read: {node} did not show writer {writer}'s request {number} at log index {log_index}, though it was acknowledged or read before"
            );
            self.add_defect(|counts| &mut counts.stale, defect);
        }
        let sent = self.writers[writer].outcomes.len() as u64;
        if executed.runs.iter().any(|(first, count)| first + count > sent) {
            let defect = format!("{node} showed {executed:?} of writer {writer}, which had sent only {sent} requests");
            self.add_defect(|counts| &mut counts.phantom, defect);
        }
        self.writers[writer].visible.extend(&seen);
    }

    /// Records an event that the writer's subscriber received, and checks its order. After [`Ledger::rewind`],
    /// redelivered events must match the originals.
    pub fn receive(&mut self, writer: usize, push: Push) {
        let record = &mut self.writers[writer];
        let (position, last) = (record.next_push, record.pushes.last().copied());
        record.next_push += 1;
        match record.pushes.get(position).copied() {
            Some(before) if before == push => {}
            Some(before) => {
                let defect = format!("writer {writer}'s subscriber went back, and got {push:?} instead of {before:?}");
                self.add_defect(|counts| &mut counts.disordered, defect);
            }
            None => {
                record.pushes.push(push);
                if last.is_some_and(|last| last.cursor >= push.cursor) {
                    let defect = format!("writer {writer}'s subscriber got {push:?} after {last:?}");
                    self.add_defect(|counts| &mut counts.disordered, defect);
                }
            }
        }
    }

    /// Rewinds the writer's subscriber by up to `events` events. Returns the cursor to resubscribe after, or `None` to
    /// restart from the first event.
    pub fn rewind(&mut self, writer: usize, events: usize) -> Option<(u64, u32)> {
        let record = &mut self.writers[writer];
        record.next_push = record.next_push.saturating_sub(events);
        record.next_push.checked_sub(1).map(|last| record.pushes[last].cursor)
    }

    /// How many requests of each writer are acknowledged.
    pub fn acknowledged(&self) -> Vec<u64> {
        self.writers.iter().map(|record| record.acknowledged_at.len() as u64).collect()
    }

    /// When each acknowledgement of a writer arrived, in order.
    pub fn acknowledged_at(&self, writer: usize) -> &[Instant] {
        &self.writers[writer].acknowledged_at
    }

    /// The log indexes of a writer's acknowledged requests, in order of their numbers.
    pub fn log_indexes(&self, writer: usize) -> Vec<u64> {
        let log_index = |outcome: &Outcome| match outcome {
            Outcome::Acknowledged(ack) => Some(ack.log_index),
            Outcome::Unknown | Outcome::Refused => None,
        };
        self.writers[writer].outcomes.iter().filter_map(log_index).collect()
    }

    /// Whether the subscribers have received the events of all executed requests.
    pub fn all_received(&self, executed: &[Runs]) -> bool {
        self.writers.iter().zip(executed).all(|(record, executed)| {
            let executions = executed.doubled + executed.runs.iter().map(|(_, count)| count).sum::<u64>();
            record.next_push as u64 >= executions
        })
    }

    /// Checks the recorded history against `executed`, each writer's executed requests in the cluster's final state.
    /// Returns the totals and the defect descriptions.
    pub fn close(mut self, executed: &[Runs]) -> (Counts, Vec<String>) {
        let mut executions = BTreeMap::new();
        for (index, runs) in executed.iter().enumerate() {
            let record = std::mem::take(&mut self.writers[index]);
            let defect = format!("the module executed {} of writer {index}'s requests again", runs.doubled);
            self.add_defects(|counts| &mut counts.doubled, runs.doubled, defect);
            let executed = NumberSet::from_runs(runs.runs.iter().copied());
            self.check_outcomes(index, &record, &executed, &mut executions);
            if self.has_events {
                self.check_pushes(index, &record, &executed, runs.doubled);
            }
        }
        // The module's execution count must increase with the log index.
        let mut previous = 0;
        for (log_index, (execution, writer, number)) in executions {
            let Some(execution) = execution else { continue };
            if execution <= previous {
                let defect = format!(
                    "execution {execution} (writer {writer}'s request {number}) is at log index {log_index}, after execution {previous}"
                );
                self.add_defect(|counts| &mut counts.disordered, defect);
            }
            previous = previous.max(execution);
        }
        (self.counts, self.defects)
    }

    /// Checks the outcomes of writer `index` against `executed`, and adds its acknowledged requests to `executions`,
    /// which maps a log index to `(execution count, writer, request number)`.
    fn check_outcomes(
        &mut self,
        index: usize,
        record: &WriterRecord,
        executed: &NumberSet,
        executions: &mut BTreeMap<u64, (Option<u64>, usize, u64)>,
    ) {
        self.counts.acknowledged += record.acknowledged_at.len() as u64;
        let mut previous = None;
        for (number, outcome) in (0..).zip(&record.outcomes) {
            let is_executed = executed.contains(number);
            match outcome {
                Outcome::Unknown => self.counts.unknown += 1,
                Outcome::Refused if is_executed => {
                    let defect = format!("writer {index}'s request {number} was refused, and executed all the same");
                    self.add_defect(|counts| &mut counts.phantom, defect);
                }
                Outcome::Refused => {}
                Outcome::Acknowledged(ack) => {
                    if !is_executed {
                        let defect =
                            format!("writer {index}'s request {number} was acknowledged at {ack:?}, and is lost");
                        self.add_defect(|counts| &mut counts.lost, defect);
                    }
                    if previous.is_some_and(|previous| previous >= ack.log_index) {
                        let defect =
                            format!("writer {index}'s request {number} is at {ack:?}, before an earlier request");
                        self.add_defect(|counts| &mut counts.disordered, defect);
                    }
                    previous = Some(ack.log_index);
                    if let Some(other) = executions.insert(ack.log_index, (ack.execution, index, number)) {
                        let defect = format!(
                            "log index {} was reported for {other:?} and for writer {index}'s request {number}",
                            ack.log_index
                        );
                        self.add_defect(|counts| &mut counts.doubled, defect);
                    }
                }
            }
        }
        let phantoms = executed.iter().filter(|number| position(*number) >= record.outcomes.len()).count() as u64;
        let defect = format!("{phantoms} requests of writer {index} were executed and never sent");
        self.add_defects(|counts| &mut counts.phantom, phantoms, defect);
    }

    /// Checks the events of writer `index`. Up to `doubled` duplicate events are tolerated, because they stem from
    /// duplicate executions, which are already counted as defects.
    fn check_pushes(&mut self, index: usize, record: &WriterRecord, executed: &NumberSet, doubled: u64) {
        self.counts.pushes += record.pushes.len() as u64;
        let mut received = NumberSet::default();
        let mut repeated = Vec::new();
        for push in &record.pushes {
            if received.contains(push.number) {
                repeated.push(push);
            }
            received.insert(push.number);
            let outcome = record.outcomes.get(position(push.number));
            if let Some(Outcome::Acknowledged(ack)) = outcome
                && ack.log_index != push.cursor.0
            {
                let defect =
                    format!("writer {index}'s event {push:?} is not where its request was acknowledged: {ack:?}");
                self.add_defect(|counts| &mut counts.disordered, defect);
            }
            if !executed.contains(push.number) {
                let defect = format!("writer {index}'s event {push:?} is of a request that was not executed");
                self.add_defect(|counts| &mut counts.phantom, defect);
            }
        }
        let unexplained = (repeated.len() as u64).saturating_sub(doubled);
        let last = repeated.last();
        let defect = format!(
            "{} of writer {index}'s events came again under other cursors, the last one {last:?}",
            repeated.len()
        );
        self.add_defects(|counts| &mut counts.doubled, unexplained, defect);
        let missing: Vec<u64> = executed.iter().filter(|number| !received.contains(*number)).collect();
        if let Some(first) = missing.first() {
            let defect =
                format!("{} of writer {index}'s events never came, that of request {first} first", missing.len());
            self.add_defects(|counts| &mut counts.missing, missing.len() as u64, defect);
        }
    }
}

/// Converts a request's number to its index in `outcomes`.
fn position(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
