//! Changes the feature level and the limits, and returns the current use of the limits.

use replicator_module::{
    limits::{Fullness, Limit, LimitUse, PAGE_BYTES, SESSION_TTL_TICKS_MIN},
    outcome::{LimitsRefusal, Outcome},
};
use replicator_runtime::{Halt, SwapError};
use replicator_types::{FEATURE_LEVEL, Seed};

use super::{Machine, State};
use crate::history::HistoryMetadata;

impl State {
    /// Raises the cluster's feature level to at least `level`. Halts if this binary doesn't support `level`.
    pub(super) fn raise_level(&mut self, level: u8) -> Result<Outcome, Halt> {
        if level > FEATURE_LEVEL {
            return Err(Halt::FeatureLevel { needed: level, known: FEATURE_LEVEL });
        }
        self.metadata.level = self.metadata.level.max(level);
        self.application.set_rules(self.metadata.rules());
        Ok(Outcome::LevelRaised { level: self.metadata.level })
    }

    pub(super) fn set_limits(&mut self, seed: Seed, changes: &[(Limit, u64)]) -> Result<Outcome, Halt> {
        let changed = match self.changed_limits(Some(seed), changes) {
            Ok(changed) => self.apply_limits_change(changed, seed),
            Err(refusal) => Err(refusal.into()),
        };
        self.metadata.history.record_applied(seed);
        match changed {
            Ok(()) => Ok(Outcome::LimitsSet),
            Err(LimitsNotChanged::Refused(refusal)) => Ok(Outcome::LimitsRefused(refusal)),
            Err(LimitsNotChanged::Halt(halt)) => Err(halt),
        }
    }

    /// Validates `changes`, and returns a copy of the metadata with the new limits. Rejects a feature level below 2, a
    /// duplicate entry, a value out of range, and a limit lowered below its current use. `seed` is the log entry's
    /// seed, or `None` for a dry run.
    pub(super) fn changed_limits(
        &self,
        seed: Option<Seed>,
        changes: &[(Limit, u64)],
    ) -> Result<HistoryMetadata, LimitsRefusal> {
        let level = self.metadata.level;
        if !self.metadata.rules().changes_limits {
            return Err(LimitsRefusal::Level { level });
        }
        if seed.is_some_and(|seed| self.metadata.history.was_applied(seed)) {
            return Err(LimitsRefusal::Repeated);
        }
        let mut changed = self.metadata.clone();
        for &(limit, value) in changes {
            changed.genesis.limits.set(limit, value);
            if limit == Limit::KeptReplyBytes {
                changed.genesis.limits.check(limit, value)?;
                changed.kept_reply_bytes = value;
            }
        }
        changed.genesis.limits.validate()?;
        for LimitUse { limit, value: before, used } in self.limits_in_use() {
            let value = changed.limit(limit);
            // Retained pushes normally fill their limit, so lowering it is allowed, and evicts the oldest pushes.
            let is_lowered = value < before && limit != Limit::RetainedPushBytes;
            if let Some(used) = used.filter(|used| is_lowered && *used > value) {
                return Err(LimitsRefusal::InUse { limit, value, used });
            }
        }
        Ok(changed)
    }

    fn apply_limits_change(&mut self, changed: HistoryMetadata, seed: Seed) -> Result<(), LimitsNotChanged> {
        let (before, limits) = (&self.metadata.genesis.limits, &changed.genesis.limits);
        if limits.request_bytes == before.request_bytes {
            self.application.set_limits(limits)?;
        } else {
            // An instance can't resize its input buffer, so swap the state into a new instance of the same module.
            let module = self.application.compiled_module();
            self.application.activate(changed.swap(module, changed.level, self.setup(seed)))?;
        }
        // Longer ticks advance the session clock in larger steps, so raise short sessions to the new minimum.
        if limits.tick_us > before.tick_us {
            self.sessions.extend_deadlines(limits.tick_us * SESSION_TTL_TICKS_MIN, self.metadata.clock_us);
        }
        self.pushes.limit_to(limits.retained_push_bytes);
        self.metadata = changed;
        Ok(())
    }

    /// Returns all limits with their current use. Reads the session table and the retained pushes.
    pub(super) fn limits_in_use(&self) -> Vec<LimitUse> {
        let (outcomes, reply_bytes) = self.sessions.fullest();
        let used = |limit| match limit {
            Limit::MemoryPages => Some((self.application.memory().len() / PAGE_BYTES) as u64),
            Limit::RequestBytes => Some(self.metadata.genesis.app_config.len() as u64),
            Limit::OutputBytes => Some(reply_bytes.max(self.pushes.longest()).max(self.fetches.longest())),
            Limit::Sessions => Some(self.sessions.len() as u64),
            Limit::SessionWindow => Some(outcomes),
            Limit::RetainedPushBytes => Some(self.pushes.bytes()),
            Limit::KeptReplyBytes => Some(self.kept_bytes()),
            _ => None,
        };
        Limit::ALL.map(|limit| LimitUse { limit, value: self.metadata.limit(limit), used: used(limit) }).into()
    }

    pub(super) fn fullness(&self) -> [Fullness; 3] {
        let (sessions, replies) = (self.metadata.limit(Limit::Sessions), self.metadata.kept_reply_bytes_max());
        let application = &self.application;
        [
            Fullness { limit: Limit::MemoryPages, used: application.memory_used(), max: application.memory_max() },
            Fullness { limit: Limit::Sessions, used: self.sessions.len() as u64, max: sessions },
            Fullness { limit: Limit::KeptReplyBytes, used: self.kept_bytes(), max: replies },
        ]
    }

    /// Returns the use of the `kept_reply_bytes` limit. It applies separately to stored replies and to pending fetches,
    /// so the larger total counts.
    fn kept_bytes(&self) -> u64 {
        self.sessions.stored.counted_bytes(self.metadata.level).max(self.fetches.bytes())
    }
}

impl Machine {
    /// Returns the cluster's feature level. None before the genesis entry.
    #[must_use]
    pub fn level(&self) -> Option<u8> {
        self.metadata().map(|metadata| metadata.level)
    }

    /// Returns all limits with their current use, for operators. Empty before the genesis entry. Reads the session
    /// table and the retained pushes.
    #[must_use]
    pub fn limits_in_use(&self) -> Vec<LimitUse> {
        let Some(state) = &self.state else { return Vec::new() };
        let mut limits = state.limits_in_use();
        // The memory's size bounds how far the limit can be lowered, but only the part in use tells how full it is.
        for memory in limits.iter_mut().filter(|used| used.limit == Limit::MemoryPages) {
            memory.used = Some(state.application.memory_used().div_ceil(PAGE_BYTES as u64));
        }
        limits
    }
}

enum LimitsNotChanged {
    Refused(LimitsRefusal),
    Halt(Halt),
}

impl From<LimitsRefusal> for LimitsNotChanged {
    fn from(refusal: LimitsRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Halt> for LimitsNotChanged {
    fn from(halt: Halt) -> Self {
        Self::Halt(halt)
    }
}

impl From<SwapError> for LimitsNotChanged {
    fn from(error: SwapError) -> Self {
        match error {
            SwapError::Refused(refusal) => Self::Refused(LimitsRefusal::Module(refusal)),
            SwapError::Halt(halt) => Self::Halt(halt),
        }
    }
}
