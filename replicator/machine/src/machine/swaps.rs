//! Exports the state, and replaces the module, without a log entry: for rehearsals and for the offline tools.
//!
//! All methods here panic before the genesis entry.

use bytes::Bytes;
use replicator_module::{limits::Limit, outcome::RequestResult};
use replicator_runtime::{Halt, Rehearsal, Setup, SharedModule, StateReader, SwapError};
use replicator_types::{FEATURE_LEVEL, ModuleHash, Seed, User};

use super::{Machine, State};

impl Machine {
    fn begun(&mut self) -> &mut State {
        self.state.as_mut().expect("a history that has begun has a state")
    }

    /// Returns the setup for a swap at `now_us`, or at the log's time if that is later. Its seed can be predicted, so
    /// the resulting state must never reach a cluster.
    fn trial_setup(&mut self, now_us: i64) -> Setup {
        let seed = Seed(u128::from(!self.digest().0).to_le_bytes());
        Setup { time_us: self.begun().metadata.time_us.max(now_us), seed }
    }

    /// Lets the log's time pass until `now_us`. Afterwards the machine differs from the cluster's.
    pub fn skip_time(&mut self, now_us: i64) {
        let time_us = &mut self.begun().metadata.time_us;
        *time_us = now_us.max(*time_us);
    }

    /// Executes a request without a session or a log entry. Afterwards the machine differs from the cluster's.
    ///
    /// # Errors
    /// If the machine can't continue.
    pub fn try_request(&mut self, user: &User, request: &Bytes) -> Result<RequestResult, Halt> {
        let (at, seed, state) = (self.applied.unwrap_or_default(), self.trial_setup(0).seed, self.begun());
        let called =
            state.application.call_within(&state.context(at, seed), Some(user), request, usize::MAX, u64::MAX)?;
        Ok(called
            .expect("no reply is longer")
            .map_or_else(RequestResult::Trap, |output| RequestResult::Reply(output.reply)))
    }

    /// Prepares the rehearsal of an activation of `incoming` at `now_us`. This takes some milliseconds, like an image.
    ///
    /// # Errors
    /// If the module is refused by its description, or if this host lacks memory. The machine can go on in any case.
    pub fn rehearse_activation(&mut self, incoming: SharedModule, now_us: i64) -> Result<Rehearsal, SwapError> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.begun());
        state.check_replacement(&incoming, state.metadata.level)?;
        let swap = state.metadata.swap(incoming, state.metadata.level, setup);
        Ok(state.application.rehearse(swap)?)
    }

    /// Prepares the rehearsal of an erasure at `now_us`.
    ///
    /// # Errors
    /// If this host lacks memory. The machine can go on.
    pub fn rehearse_erasure(&mut self, now_us: i64) -> Result<Rehearsal, Halt> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.begun());
        let swap = state.metadata.swap(state.application.compiled_module(), state.metadata.level, setup);
        state.application.rehearse(swap.erasing())
    }

    /// Prepares the rehearsal of the swap that these changes of limits need. None if they need none, or would be
    /// refused before it.
    ///
    /// # Errors
    /// If this host lacks memory. The machine can go on.
    pub fn rehearse_limits(&mut self, changes: &[(Limit, u64)], now_us: i64) -> Result<Option<Rehearsal>, Halt> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.begun());
        let request_bytes = state.metadata.genesis.limits.request_bytes;
        let changed = state.changed_limits(None, changes).ok();
        let Some(changed) = changed.filter(|changed| changed.genesis.limits.request_bytes != request_bytes) else {
            return Ok(None);
        };
        let swap = changed.swap(state.application.compiled_module(), changed.level, setup);
        Ok(Some(state.application.rehearse(swap)?))
    }

    /// Starts to export the application's logical state, as the active module writes it for a swap. The module runs in
    /// a copy, so nothing changes. Its fuel and memory grow with the state, whatever the cluster's feature level is.
    ///
    /// # Errors
    /// If this host lacks memory.
    pub fn state_reader(&mut self) -> Result<StateReader<'_>, SwapError> {
        Ok(self.begun().application.state_reader()?)
    }

    /// Returns everything that [`Self::state_reader`] reads.
    ///
    /// # Errors
    /// If the module traps or doesn't end, or if this host lacks memory.
    pub fn logical_state(&mut self) -> Result<Vec<u8>, SwapError> {
        let (mut reader, mut state) = (self.state_reader()?, Vec::new());
        while let Some(chunk) = reader.next_chunk()? {
            state.extend(chunk);
        }
        Ok(state)
    }

    /// Replaces the active module at the applied position, like an activation at the newest feature level, but without
    /// a log entry. Sessions, pushes, time and digest continue. Returns the size of the logical state.
    ///
    /// This is only for comparisons: afterwards the machine differs from the cluster's. `module` may also be the active
    /// one, whose state is then exported and restored.
    ///
    /// # Errors
    /// If the module is refused, which changes nothing, or if this node can't continue.
    pub fn replace_module(&mut self, module: ModuleHash) -> Result<u64, SwapError> {
        let (at, modules) = (self.applied.unwrap_or_default(), self.modules.clone());
        let (seed, state) = (self.trial_setup(0).seed, self.begun());
        let incoming = state.load_replacement(module, modules.as_ref(), FEATURE_LEVEL)?;
        state.replace(at, incoming, FEATURE_LEVEL, seed)
    }
}
