//! Replaces the application's configuration. A module reads it only during its initialization, so the change is a swap
//! to a fresh instance of the same module.

use bytes::Bytes;
use replicator_module::{
    activation::ActivationRefusal,
    outcome::{Outcome, RequestRefusal},
};
use replicator_runtime::{Halt, SwapError};
use replicator_types::Seed;

use super::State;
use crate::history::HistoryMetadata;

impl State {
    /// Moves the module's logical state into an instance that has `config`. If the module rejects `config` or the
    /// state, nothing changes.
    pub(super) fn set_app_config(&mut self, seed: Seed, config: &Bytes) -> Result<Outcome, Halt> {
        if self.metadata.history.was_applied(seed) {
            return Ok(Outcome::ActivationRefused(ActivationRefusal::Repeated));
        }
        self.metadata.history.record_applied(seed);
        let changed = match self.with_app_config(config) {
            Ok(changed) => changed,
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        let swap = changed.swap(self.application.compiled_module(), changed.level, self.setup(seed));
        match self.application.activate(swap) {
            Ok(_) => {
                self.metadata = changed;
                Ok(Outcome::AppConfigSet)
            }
            Err(SwapError::Refused(refusal)) => Ok(Outcome::ActivationRefused(refusal)),
            Err(SwapError::Halt(halt)) => Err(halt),
        }
    }

    /// Returns a copy of the metadata with `config`. Rejects a `config` that doesn't fit the module's input buffer.
    pub(super) fn with_app_config(&self, config: &Bytes) -> Result<HistoryMetadata, RequestRefusal> {
        let (bytes, max) = (config.len() as u64, self.metadata.genesis.limits.request_bytes.into());
        if bytes > max {
            return Err(RequestRefusal::TooLarge { bytes, max });
        }
        let mut changed = self.metadata.clone();
        // `config` may share the buffer of a whole batch of entries, which the state must not keep alive.
        changed.genesis.app_config = Bytes::copy_from_slice(config);
        Ok(changed)
    }
}
