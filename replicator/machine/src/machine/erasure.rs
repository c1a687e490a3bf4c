//! Erases the remnants of data that the module has deleted: in its freed memory and buffers, in stored replies, and in
//! retained pushes.

use replicator_module::{activation::ActivationRefusal, outcome::Outcome};
use replicator_runtime::{Halt, SwapError};
use replicator_types::{LogIndex, Position, Seed};

use super::{Machine, State};
use crate::history::Erasure;

impl State {
    /// Moves the module's logical state into a fresh instance, then drops the stored replies and retained pushes of
    /// entries before the index `before`. If the swap is rejected, nothing is erased.
    pub(super) fn erase(&mut self, at: Position, seed: Seed, before: LogIndex) -> Result<Outcome, Halt> {
        if self.metadata.history.was_applied(seed) {
            return Ok(Outcome::ActivationRefused(ActivationRefusal::Repeated));
        }
        self.metadata.history.record_applied(seed);
        let swap = self.metadata.swap(self.application.compiled_module(), self.metadata.level, self.setup(seed));
        match self.application.activate(swap.erasing()) {
            Ok(_) => {}
            Err(SwapError::Refused(refusal)) => return Ok(Outcome::ActivationRefused(refusal)),
            Err(SwapError::Halt(halt)) => return Err(halt),
        }
        self.sessions.erase_results(before);
        self.pushes.drop_before(before);
        self.metadata.erasure = Erasure { index: at.index, time_us: self.metadata.time_us };
        Ok(Outcome::Erased)
    }
}

impl Machine {
    /// Returns the last erasure. Its index and time are 0 if there was none.
    #[must_use]
    pub fn last_erasure(&self) -> Erasure {
        self.metadata().map(|metadata| metadata.erasure).unwrap_or_default()
    }
}
