//! The replica's side of a reconfiguration (safety rules 6 to 8). On `Seal` it promises to acknowledge nothing more in
//! the epoch. On `Equalise` it truncates or extends its log to the position that the coordinator chose.

use replicator_types::{DiskId, Position, is_planted};

use super::{LogView, Replica, ReplicaEffect, State, fetching::Fetching};
use crate::{Configuration, Message, Promise};

/// The state of a replica that has promised to acknowledge nothing more in the current epoch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Sealed {
    /// The coordinator that awaits a response: `Equal` if `equalise` is set, otherwise `Sealed`. `None` once the
    /// response is sent.
    reply_to: Option<DiskId>,
    pub(super) equalise: Option<EqualiseTarget>,
}

/// The position at which the log must end, and a replica that has the entries up to there. Within one reconfiguration
/// attempt, `source` may change but `target` may not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EqualiseTarget {
    pub(super) target: Option<Position>,
    pub(super) source: DiskId,
}

impl Replica {
    /// Handles `Seal` from a coordinator that was granted `attempt` to replace `configuration`.
    pub(super) fn seal(&mut self, from: DiskId, configuration: Configuration, attempt: u64, log: &dyn LogView) {
        if configuration.epoch < self.epoch().max(self.logged_epoch()) {
            return self.send_configuration(from);
        }
        let promise = Promise { epoch: configuration.epoch, attempt };
        if promise < self.promise || !Configuration::is_chain(&configuration.chain) {
            return;
        }
        let new = promise > self.promise;
        self.promise = promise; // Set first, so that the replica enters a newer epoch sealed.
        self.adopt_configuration(configuration, log);
        if self.damaged {
            return;
        }
        if new {
            self.effects.push(ReplicaEffect::StorePromise(promise));
        }
        // A restarted replica keeps its promise but not the `Sealed` state, so a repeated `Seal` must seal it again.
        if new || !matches!(self.state, State::Sealed(_)) {
            self.leave_epoch(State::Sealed(Sealed::default()));
        }
        if let State::Sealed(Sealed { reply_to, equalise: None }) = &mut self.state {
            *reply_to = Some(from);
        }
        self.answer_attempt();
    }

    /// Handles `Equalise` from the coordinator of the promised attempt.
    pub(super) fn equalise(
        &mut self,
        from: DiskId,
        promise: Promise,
        target: Option<Position>,
        source: DiskId,
        log: &dyn LogView,
    ) {
        let State::Sealed(sealed) = &mut self.state else { return };
        if promise != self.promise {
            return;
        }
        match &mut sealed.equalise {
            Some(equalise) if equalise.target != target => return,
            Some(equalise) => equalise.source = source,
            none => {
                *none = Some(EqualiseTarget { target, source });
                // Abandon any `Fetch` sent as a learner: its response may contain entries that don't lead to the
                // target.
                self.fetching = Fetching::default();
            }
        }
        sealed.reply_to = Some(from);
        self.fetch(false, log);
        self.answer_attempt();
    }

    /// Tells the coordinator that this replica can't reach the target, because its source has purged the log up to
    /// `through`. Otherwise writes would stay blocked until the coordinator times out on this replica.
    pub(super) fn decline_attempt(&mut self, through: Position) {
        if let State::Sealed(Sealed { reply_to: Some(to), equalise: Some(_) }) = self.state {
            let message = Message::Purged { epoch: self.promise.epoch, number: self.promise.attempt, through };
            self.effects.push(ReplicaEffect::Send { to, message });
        }
    }

    /// Sends the pending response once the promise and the whole log are durable: `Sealed`, or, after `Equalise`,
    /// `Equal` when the log ends at the target.
    pub(super) fn answer_attempt(&mut self) {
        let State::Sealed(sealed) = &mut self.state else { return };
        let is_settled = self.log_progress.is_settled() || is_planted("seal-before-log");
        if self.promise_stored != self.promise || !is_settled {
            return;
        }
        let (promise, member, last) = (self.promise, self.member, self.log_progress.last);
        let message = match &sealed.equalise {
            None => Message::Sealed { promise, member, last },
            Some(equalise) if equalise.target == last => Message::Equal { promise, member, last },
            Some(_) => return,
        };
        self.effects.extend(sealed.reply_to.take().map(|to| ReplicaEffect::Send { to, message }));
    }
}
