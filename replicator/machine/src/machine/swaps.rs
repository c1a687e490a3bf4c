//! Operations outside the log, for offline tools and rehearsals (dry runs of a module swap on a copy of the state).
//!
//! All methods here panic before the genesis entry.

use bytes::Bytes;
use replicator_module::{
    limits::Limit,
    outcome::{Outcome, RequestResult},
};
use replicator_runtime::{Halt, Rehearsal, Setup, SharedModule, StateReader, SwapError};
use replicator_types::{FEATURE_LEVEL, ModuleHash, Seed, User};

use super::{Machine, State};

impl Machine {
    fn expect_state(&mut self) -> &mut State {
        self.state.as_mut().expect("a history that has begun has a state")
    }

    /// Returns the time and seed for a swap without a log entry. The time is `max(log time, now_us)`. The seed derives
    /// from the digest and is predictable, so the resulting state must never reach a cluster.
    fn trial_setup(&mut self, now_us: i64) -> Setup {
        let seed = Seed(u128::from(!self.digest().0).to_le_bytes());
        Setup { time_us: self.expect_state().metadata.time_us.max(now_us), seed }
    }

    /// Advances log time to at least `now_us` without a log entry. This state machine then diverges from the cluster.
    pub fn skip_time(&mut self, now_us: i64) {
        let time_us = &mut self.expect_state().metadata.time_us;
        *time_us = now_us.max(*time_us);
    }

    /// Executes a request without a session or a log entry, and discards its pushes and fetches. This state machine
    /// then diverges from the cluster.
    ///
    /// # Errors
    /// If this host can't run the call, for example for lack of memory.
    pub fn try_request(&mut self, user: &User, request: &Bytes) -> Result<RequestResult, Halt> {
        let (at, seed, state) = (self.applied.unwrap_or_default(), self.trial_setup(0).seed, self.expect_state());
        let called =
            state.application.call_within(&state.context(at, seed), Some(user), request, usize::MAX, u64::MAX)?;
        Ok(called
            .expect("no reply is longer")
            .map_or_else(RequestResult::Trap, |output| RequestResult::Reply(output.reply)))
    }

    /// Prepares a dry run of activating `incoming` at `now_us`. Forking the state takes a few milliseconds.
    ///
    /// # Errors
    /// If `incoming` fails the static compatibility checks, if this host lacks memory, or if the state machine has
    /// already halted. No error affects the state.
    pub fn rehearse_activation(&mut self, incoming: SharedModule, now_us: i64) -> Result<Rehearsal, SwapError> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.expect_state());
        state.check_replacement(&incoming, state.metadata.level)?;
        let swap = state.metadata.swap(incoming, state.metadata.level, setup);
        Ok(state.application.rehearse(swap)?)
    }

    /// Prepares a dry run of an erasure at `now_us`, which swaps the active module for a fresh instance of itself.
    ///
    /// # Errors
    /// If this host lacks memory, or if the state machine has already halted. No error affects the state.
    pub fn rehearse_erasure(&mut self, now_us: i64) -> Result<Rehearsal, Halt> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.expect_state());
        let swap = state.metadata.swap(state.application.compiled_module(), state.metadata.level, setup);
        state.application.rehearse(swap.erasing())
    }

    /// Prepares a dry run of the swap that a change of the `request_bytes` limit needs to resize the module's input
    /// buffer. Returns `None` if `changes` keep that limit, or would be rejected before the swap.
    ///
    /// # Errors
    /// If this host lacks memory, or if the state machine has already halted. No error affects the state.
    pub fn rehearse_limits(&mut self, changes: &[(Limit, u64)], now_us: i64) -> Result<Option<Rehearsal>, Halt> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.expect_state());
        let request_bytes = state.metadata.genesis.limits.request_bytes;
        let changed = state.changed_limits(None, changes).ok();
        let Some(changed) = changed.filter(|changed| changed.genesis.limits.request_bytes != request_bytes) else {
            return Ok(None);
        };
        let swap = changed.swap(state.application.compiled_module(), changed.level, setup);
        Ok(Some(state.application.rehearse(swap)?))
    }

    /// Prepares a dry run of the swap that gives the module the configuration `config`. Returns `None` if `config`
    /// would be rejected before the swap.
    ///
    /// # Errors
    /// If this host lacks memory, or if the state machine has already halted. No error affects the state.
    pub fn rehearse_app_config(&mut self, config: &Bytes, now_us: i64) -> Result<Option<Rehearsal>, Halt> {
        self.check_not_halted()?;
        let (setup, state) = (self.trial_setup(now_us), self.expect_state());
        let Ok(changed) = state.with_app_config(config) else { return Ok(None) };
        let swap = changed.swap(state.application.compiled_module(), changed.level, setup);
        Ok(Some(state.application.rehearse(swap)?))
    }

    /// Replaces the configuration without a log entry. This state machine then diverges from the cluster. Returns
    /// false, and keeps the old configuration, if `config` is rejected.
    ///
    /// # Errors
    /// If this host can't perform the swap.
    pub fn try_app_config(&mut self, config: &Bytes) -> Result<bool, Halt> {
        let seed = self.trial_setup(0).seed;
        Ok(matches!(self.expect_state().set_app_config(seed, config)?, Outcome::AppConfigSet))
    }

    /// Starts exporting the module's logical state, as for a swap. The module runs on a fork, so the state doesn't
    /// change. The export's fuel and memory limits scale with the state's size, at any feature level.
    ///
    /// # Errors
    /// If this host lacks memory.
    pub fn state_reader(&mut self) -> Result<StateReader<'_>, SwapError> {
        Ok(self.expect_state().application.state_reader()?)
    }

    /// Collects the whole export of [`Self::state_reader`] in memory.
    ///
    /// # Errors
    /// If the module traps or exceeds the export's fuel or size limit, or if this host lacks memory.
    pub fn logical_state(&mut self) -> Result<Vec<u8>, SwapError> {
        let (mut reader, mut state) = (self.state_reader()?, Vec::new());
        while let Some(chunk) = reader.next_chunk()? {
            state.extend(chunk);
        }
        Ok(state)
    }

    /// Swaps in `module` at the applied position, like an activation at the newest feature level, but without a log
    /// entry. Sessions, pushes, log time and the digest carry over. Returns the size of the logical state in bytes.
    ///
    /// Only for tools and tests, because this state machine then diverges from the cluster. If `module` is already
    /// active, its state is exported and restored.
    ///
    /// # Errors
    /// If the swap is rejected, which changes nothing, or if this host can't perform it.
    pub fn replace_module(&mut self, module: ModuleHash) -> Result<u64, SwapError> {
        let (at, modules) = (self.applied.unwrap_or_default(), self.modules.clone());
        let (seed, state) = (self.trial_setup(0).seed, self.expect_state());
        let incoming = state.load_replacement(module, modules.as_ref(), FEATURE_LEVEL)?;
        state.replace(at, incoming, FEATURE_LEVEL, seed)
    }
}
