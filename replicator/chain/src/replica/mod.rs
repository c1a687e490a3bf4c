//! The protocol state machine of one chain replica, as specified in docs/internals/chain.md.
//!
//! [`Replica::step`] takes an event and returns effects. The driver must execute all effects of a step, in order,
//! before the next step, so that the log matches the replica's view of it. Messages may be lost: a sender that awaits a
//! response retries at a later tick.
//!
//! Guarantees:
//! - All entries of an epoch come from that epoch's primary, in order.
//! - An entry is acknowledged as durable only when it is durable on this replica and on all replicas downstream.
//! - Once *sealed* by a promise to a coordinator, the replica acknowledges nothing more in that epoch.
//!
//! Numbers in assert messages refer to the invariants in docs/internals/safety.md.

mod active;
mod configuring;
mod fetching;
mod interface;
mod log_progress;
mod reads;
mod sealing;
mod successor;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, Position};

pub use self::interface::{
    ChainRole, LogView, PersistOrder, ProposalRefusal, ReplicaEffect, ReplicaEvent, ReplicaStatus,
};
use self::{
    active::{Acknowledgement, Active, StepContext},
    fetching::{FetchResponse, Fetching},
    log_progress::LogProgress,
    sealing::Sealed,
    successor::{Announcement, Successor},
};
use crate::{ChainTiming, Configuration, LinkStatus, Measurements, MemberId, Message, Promise};

/// The protocol state machine of one chain replica. See docs/internals/chain.md, "A replica".
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replica {
    member: MemberId,
    order: PersistOrder,
    timing: ChainTiming,
    promise: Promise,
    /// The highest durable promise. `promise` binds the replica immediately, but is reported to a coordinator only once
    /// it is durable (safety rule 4).
    promise_stored: Promise,
    measurements: Measurements,
    configuration: Option<Configuration>,
    /// Minimum chain length for accepting writes, and the epoch of the configuration record that states it. `None` until
    /// the record is known; until then a primary rejects writes.
    least_chain: Option<(u32, Epoch)>,
    log_progress: LogProgress,
    state: State,
    fetching: Fetching,
    /// Request number of the last `Fetch`. Starts at `incarnation << 32`, so that no number is reused after a restart.
    request_number: u64,
    coordinator: Option<DiskId>,
    /// Peers that were sent the configuration, or asked for theirs, since the last tick. Limits both to once per tick.
    informed: BTreeSet<DiskId>,
    /// True once the replica has found that it lost entries or runs on an old copy. It then ignores all events.
    damaged: bool,
    /// The effects of the current step.
    effects: Vec<ReplicaEffect>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum State {
    #[default]
    Idle,
    Active(Box<Active>),
    Sealed(Sealed),
    Learner,
}

impl Replica {
    /// Creates a replica from its durable state: the stored `promise`, and a log that ends at `last`.
    #[must_use]
    pub fn new(
        member: MemberId,
        promise: Promise,
        order: PersistOrder,
        timing: ChainTiming,
        last: Option<Position>,
    ) -> Self {
        Self {
            member,
            order,
            timing,
            promise,
            promise_stored: promise,
            log_progress: LogProgress { last, durable: last, ..LogProgress::default() },
            request_number: member.incarnation.0 << 32,
            ..Self::default()
        }
    }

    /// Sets the commit index to `position`, the position of the image (snapshot) from which the state machine resumes.
    /// The log must contain `position`.
    ///
    /// # Panics
    /// If the log ends before `position`.
    #[must_use]
    pub fn with_image(mut self, position: Option<Position>) -> Self {
        self.log_progress.commit_to(position);
        self
    }

    /// Handles an event, and returns the effects to execute, in order. `log` must reflect all effects of earlier steps.
    ///
    /// # Panics
    /// If a bug here, in the driver or in another member breaks an invariant. The node must then stop.
    pub fn step(&mut self, event: ReplicaEvent, log: &dyn LogView) -> Vec<ReplicaEffect> {
        if self.damaged {
            return Vec::new();
        }
        match event {
            ReplicaEvent::Tick => self.tick(log),
            ReplicaEvent::Configured { configuration, least_chain } => {
                self.least_chain = Some((least_chain, configuration.epoch));
                self.adopt_configuration(configuration, log);
            }
            ReplicaEvent::Received { from, message } => self.on_message(from, message, log),
            ReplicaEvent::Connected(disk) => {
                self.if_active(log, |active, context| active.on_connected(disk, context));
                self.on_source_connected(disk);
            }
            ReplicaEvent::Proposed(entries) => self.on_proposal(entries, log),
            ReplicaEvent::ReadRequested { number } => self.on_read_requested(number, log),
            ReplicaEvent::LogDurable(position) => self.on_log_durable(position, log),
            ReplicaEvent::PromiseStored(promise) => {
                self.promise_stored = self.promise_stored.max(promise);
                self.answer_attempt();
            }
            ReplicaEvent::Coordinator(coordinator) => {
                self.coordinator = coordinator;
                self.send_beat();
            }
            ReplicaEvent::ImageReceived(position) => self.on_image_loaded(position, log),
            ReplicaEvent::Measured(measurements) => self.measurements = measurements,
        }
        if !self.damaged && matches!(self.state, State::Active(_)) {
            let epoch = self.epoch();
            assert!(self.promise.epoch < epoch, "active in epoch {epoch} after promising {:?} (3)", self.promise);
        }
        std::mem::take(&mut self.effects)
    }

    /// The replica's current state.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let held = match &self.state {
            State::Active(active) => active.held.len(),
            State::Idle | State::Sealed(_) | State::Learner => 0,
        };
        ReplicaStatus {
            role: self.role(),
            epoch: self.epoch(),
            chain: self.configuration.as_ref().map(|configuration| configuration.chain.clone()).unwrap_or_default(),
            promise: self.promise_stored,
            last: self.log_progress.last,
            durable: self.log_progress.durable,
            commit: self.log_progress.commit,
            held,
            link: self.link(),
            fetching: self.fetching.source_and_goal(),
        }
    }

    /// True if `message`, sent by the last step, must be delivered in order with the entries sent before it.
    ///
    /// A heartbeat is exempt if the successor has acknowledged receiving all those entries. Otherwise it could queue
    /// for a long time behind retransmissions or entries of an earlier epoch.
    #[must_use]
    pub fn must_follow_entries(&self, message: &Message) -> bool {
        match (message, &self.state) {
            (Message::Append { previous, entries, .. }, State::Active(active)) if entries.is_empty() => {
                active.successor.as_ref().is_some_and(|successor| *previous > successor.received)
            }
            _ => message.is_ordered_with_entries(),
        }
    }

    fn role(&self) -> ChainRole {
        match &self.state {
            State::Idle => ChainRole::Idle,
            State::Sealed(_) => ChainRole::Sealed,
            State::Learner => ChainRole::Learner,
            State::Active(active) if active.is_primary() => ChainRole::Primary,
            State::Active(active) if active.successor.is_none() => ChainRole::Tail,
            State::Active(_) => ChainRole::Middle,
        }
    }

    /// The newest epoch that this replica knows. 0 if it knows none.
    fn epoch(&self) -> Epoch {
        self.configuration.as_ref().map_or(Epoch(0), |configuration| configuration.epoch)
    }

    /// Calls `action` if this replica is an active (unsealed) member of the chain. Returns `None` otherwise.
    fn if_active<T>(
        &mut self,
        log: &dyn LogView,
        action: impl FnOnce(&mut Active, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        let State::Active(active) = &mut self.state else { return None };
        Some(action(active, &mut StepContext { log_progress: &mut self.log_progress, log, effects: &mut self.effects }))
    }

    fn on_message(&mut self, from: DiskId, message: Message, log: &dyn LogView) {
        if !self.check_message_epoch(from, &message) {
            return;
        }
        match message {
            Message::Append { previous, entries, commit, barrier, .. } => {
                let announcement = Announcement { commit, barrier };
                self.if_active(log, |active, context| active.append(from, previous, entries, announcement, context));
            }
            Message::Acknowledged { received, durable, barrier, gap, .. } => {
                let answer = Acknowledgement { received, durable, barrier, gap };
                let round_trip_ticks = self.timing.ticks(self.measurements.round_trip(from));
                self.if_active(log, |active, context| active.on_acknowledged(from, answer, round_trip_ticks, context));
            }
            Message::Seal { configuration, attempt } => self.seal(from, configuration, attempt, log),
            Message::Equalise { promise, target, source } => self.equalise(from, promise, target, source, log),
            Message::Fetch { attempt, last, number, .. } => self.serve(from, attempt, last, number, log),
            Message::Fetched { number, previous, entries, commit, .. } => {
                self.on_fetched(from, number, FetchResponse { previous, entries, commit }, log);
            }
            Message::Purged { number, through, .. } => self.on_source_purged(from, number, through),
            Message::Configured { configuration } => self.adopt_configuration(configuration, log),
            Message::Sealed { .. } | Message::Equal { .. } | Message::Beat { .. } => {} // For the coordinator.
        }
    }

    fn on_proposal(&mut self, entries: Vec<Bytes>, log: &dyn LogView) {
        let length = self.configuration.as_ref().map_or(0, |configuration| configuration.chain.len());
        // A peer's message may bring a configuration before the record does. A chain of one must not rely on the record
        // of an earlier epoch, as the minimum may have risen since.
        let is_current = |epoch| length > 1 || epoch >= self.epoch();
        let long_enough = self.least_chain.is_some_and(|(least, epoch)| length >= least as usize && is_current(epoch));
        let taken = self.if_active(log, |active, context| {
            if !active.is_primary() {
                Err(ProposalRefusal::NotPrimary)
            } else if entries.is_empty() {
                Err(ProposalRefusal::Empty)
            } else if !long_enough {
                Err(ProposalRefusal::ChainTooShort)
            } else {
                active.propose(entries, context).ok_or(ProposalRefusal::Full)
            }
        });
        let answer = taken
            .unwrap_or(Err(ProposalRefusal::NotPrimary))
            .map_or_else(ReplicaEffect::Refused, ReplicaEffect::Accepted);
        self.effects.insert(0, answer); // `Accepted` or `Refused` precedes the proposal's other effects.
    }

    fn on_read_requested(&mut self, number: u64, log: &dyn LogView) {
        let is_taken = self.if_active(log, |active, context| active.is_primary() && active.begin_read(number, context));
        if is_taken != Some(true) {
            self.effects.push(ReplicaEffect::ReadRefused { number });
        }
    }

    fn on_log_durable(&mut self, position: Option<Position>, log: &dyn LogView) {
        self.log_progress.on_flushed(position);
        self.if_active(log, Active::advance);
        self.answer_attempt();
        self.on_fetched_durable(log);
    }

    fn tick(&mut self, log: &dyn LogView) {
        self.informed.clear();
        self.if_active(log, Active::tick);
        self.continue_fetching(log);
        self.send_beat();
    }

    /// Sends this replica's state to the coordinator.
    fn send_beat(&mut self) {
        if let Some(to) = self.coordinator {
            self.effects.push(ReplicaEffect::Send { to, message: self.beat_message() });
        }
    }

    fn beat_message(&self) -> Message {
        Message::Beat {
            member: self.member,
            epoch: self.epoch(),
            promise: self.promise_stored,
            last: self.log_progress.last,
            commit: self.log_progress.commit,
            link: self.link(),
        }
    }

    fn link(&self) -> Option<LinkStatus> {
        let State::Active(active) = &self.state else { return None };
        active.successor.as_ref().map(Successor::link)
    }
}
