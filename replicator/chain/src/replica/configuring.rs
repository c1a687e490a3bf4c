//! Epoch changes on a replica: filters messages by epoch, and adopts new configurations.

use std::cmp::Ordering;

use replicator_types::{DiskId, Epoch, is_planted};

use super::{
    LogView, Replica, ReplicaEffect, State,
    active::{Active, StepContext},
    fetching::Fetching,
    log_progress::holds,
    sealing::Sealed,
};
use crate::{Configuration, Message};

/// Maximum number of peers per tick that are sent the configuration or asked for theirs. Larger than any cluster.
const INFORMED_MAX: usize = 256;

impl Replica {
    /// Returns false if `message` must be dropped because it is from another epoch (safety rule 5). A sender in an
    /// older epoch is then sent this replica's configuration, and a sender in a newer epoch is asked for its own.
    pub(super) fn check_message_epoch(&mut self, from: DiskId, message: &Message) -> bool {
        let epoch = match message {
            Message::Append { epoch, .. }
            | Message::Acknowledged { epoch, .. }
            | Message::Fetch { epoch, .. }
            | Message::Fetched { epoch, .. }
            | Message::Purged { epoch, .. }
            | Message::Beat { epoch, .. } => *epoch,
            Message::Equalise { promise, .. } => promise.epoch,
            // These messages carry their configuration, or are for the coordinator, which knows the record.
            Message::Seal { .. } | Message::Configured { .. } | Message::Sealed { .. } | Message::Equal { .. } => {
                return true;
            }
        };
        match epoch.cmp(&self.epoch()) {
            Ordering::Equal => return true,
            Ordering::Less => self.send_configuration(from),
            // Request the newer configuration with a `Beat`: replicas and coordinators reply to a `Beat` of an older
            // epoch with `Configured`.
            Ordering::Greater if self.may_inform(from) => {
                self.effects.push(ReplicaEffect::Send { to: from, message: self.beat_message() });
            }
            Ordering::Greater => {}
        }
        false
    }

    /// Sends the newest configuration to `to`, at most once per tick.
    pub(super) fn send_configuration(&mut self, to: DiskId) {
        if let Some(configuration) = self.configuration.clone()
            && self.may_inform(to)
        {
            self.effects.push(ReplicaEffect::Send { to, message: Message::Configured { configuration } });
        }
    }

    /// The epoch of the last log entry, or 0. Configurations of earlier epochs must be ignored: a restarted replica
    /// knows no configuration yet, so a delayed `Seal` and `Equalise` could truncate entries that it has acknowledged.
    pub(super) fn logged_epoch(&self) -> Epoch {
        self.log_progress.last.map_or(Epoch(0), |last| last.epoch)
    }

    fn may_inform(&mut self, disk: DiskId) -> bool {
        disk != self.member.disk && self.informed.len() < INFORMED_MAX && self.informed.insert(disk)
    }

    /// Adopts a committed configuration if it is newer than the current one. The replica becomes a learner if the chain
    /// doesn't name this incarnation, sealed if it has already promised to end the new epoch, and otherwise active.
    pub(super) fn adopt_configuration(&mut self, configuration: Configuration, log: &dyn LogView) {
        let past = configuration.epoch <= self.epoch() || configuration.epoch < self.logged_epoch();
        if past || !Configuration::is_chain(&configuration.chain) {
            return;
        }
        if let Some(damage) = self.find_damage(&configuration, log) {
            self.damaged = true;
            self.effects.push(ReplicaEffect::Damaged(damage));
            return;
        }
        let Configuration { epoch, start, .. } = configuration;
        let is_member = configuration.chain.contains(&self.member)
            || is_planted("resumed-member") && configuration.member_id(self.member.disk).is_some();
        self.leave_epoch(State::Idle);
        self.configuration = Some(configuration.clone());
        let mut context = StepContext { log_progress: &mut self.log_progress, log, effects: &mut self.effects };
        if start <= context.log_progress.durable && holds(log, start) {
            // `start` is committed (safety rule 7), and equal positions imply equal log prefixes (invariant 5).
            context.commit_to(start);
        }
        if !is_member {
            self.state = State::Learner;
            context.effects.push(ReplicaEffect::Left(configuration));
            self.fetch(false, log);
            return;
        }
        context.effects.push(ReplicaEffect::Entered(configuration.clone()));
        assert!(context.log_progress.is_settled(), "epoch {epoch} begins at {start:?}, which isn't durable here (8)");
        if self.promise.epoch >= epoch {
            self.state = State::Sealed(Sealed::default());
            return;
        }
        let active = Active::enter(&configuration, self.member, self.order, self.timing, &mut context);
        self.state = State::Active(Box::new(active));
    }

    /// Switches to the state `next`, rejects unconfirmed reads, and abandons any fetch in progress.
    ///
    /// An image download continues, so the next epoch may issue a second `GetImage`. That is safe: the node runs one
    /// download at a time and reuses a stored image, and `on_image_loaded` checks each image against the current state.
    pub(super) fn leave_epoch(&mut self, next: State) {
        if let State::Active(active) = std::mem::replace(&mut self.state, next) {
            active.end_epoch(&mut self.effects);
        }
        self.fetching = Fetching::default();
    }

    /// Returns an error message if `configuration` shows that this replica runs on an old copy of its data directory,
    /// or has lost entries that it confirmed.
    fn find_damage(&self, configuration: &Configuration, log: &dyn LogView) -> Option<String> {
        let named = configuration.member_id(self.member.disk)?;
        let Configuration { epoch, start, .. } = configuration;
        let (member, last) = (self.member, self.log_progress.last);
        let remedy =
            "move the data directory away, so that this node returns with a new disk and learns from the others";
        if named.incarnation > member.incarnation {
            return Some(format!(
                "epoch {epoch} names {named}, and this is {member}: an old copy of the disk; {remedy}"
            ));
        }
        let found = start.and_then(|start| log.position(start.index));
        let other = found.is_some() && found != *start;
        // The named incarnation confirmed `start` and hasn't entered the epoch yet, so its log must end exactly there.
        // After a restart, entries of this epoch may follow `start`.
        let moved = if named == member { last != *start } else { !configuration.matches_log_end(last) };
        let (start, last) = (show(*start), show(last));
        match (moved || other, *epoch == Epoch(1) && named == member) {
            (false, _) => None,
            (true, true) => Some(format!("epoch 1 begins with empty logs, and this one ends at {last}; {remedy}")),
            (true, false) => Some(format!(
                "epoch {epoch} begins at {start}, which this disk confirmed, and its log ends at {last}: it has lost entries; {remedy}"
            )),
        }
    }
}

fn show(position: Option<replicator_types::Position>) -> String {
    position.map_or_else(|| "the beginning".to_owned(), |position| position.to_string())
}
