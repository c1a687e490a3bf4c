//! Runs the module's timers, each in a call of its own, and gives the module the answers to its fetches.
//!
//! A timer that traps or refuses is undone alone. The host then tells the module, which puts the timer off or drops it,
//! so that a failing timer doesn't delay the others.

use bytes::Bytes;
use replicator_module::{
    outcome::{AppliedEntry, Outcome, RequestRefusal},
    trap::Trap,
};
use replicator_runtime::{CallKind, Context, Halt};
use replicator_types::{FetchId, ModuleHash, Sequence, SessionId};

use super::State;

/// Maximum number of timers that an entry runs. The next tick runs the others.
const TIMERS_MAX: u64 = 1_000;

/// Part of `apply_fuel` that a failed timer counts in addition to its own fuel, for the rollback.
const ROLLBACK_FUEL_DIVISOR: u64 = 1_000;
/// Part of `apply_fuel` that a failed timer counts instead if its own fuel isn't known exactly.
const INEXACT_FUEL_DIVISOR: u64 = 100;

/// How long a costly timer is reported.
const COSTLY_FOR_US: u64 = 86_400_000_000;

/// A timer that has succeeded with more than half of its fuel. If its work grows, it will fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CostlyTimer {
    /// The module's description of the timer. It may have users' data.
    pub description: Bytes,
    /// The share of `apply_fuel` that the timer has used.
    pub percent: u64,
    time_us: i64,
    /// The active module and `apply_fuel` at that time.
    conditions: (ModuleHash, u64),
}

impl State {
    fn fuel_conditions(&self) -> (ModuleHash, u64) {
        (self.metadata.history.active(), self.metadata.genesis.limits.apply_fuel)
    }

    /// Returns the last costly timer of the last day, unless the module or its fuel has changed since.
    pub(super) fn recent_costly_timer(&self) -> Option<CostlyTimer> {
        let timer = self.costly_timer.as_ref().filter(|timer| timer.conditions == self.fuel_conditions());
        timer.filter(|timer| timer.time_us.abs_diff(self.metadata.time_us) < COSTLY_FOR_US).cloned()
    }

    /// Runs the timers that are due. Stops when they have used as much fuel or output as a request may use.
    pub(super) fn run_timers(&mut self, context: Context, applied: &mut AppliedEntry) -> Result<(), Halt> {
        let fuel_max = self.metadata.genesis.limits.apply_fuel;
        let mut fuel = 0;
        for number in 1..=TIMERS_MAX {
            let context = Context { kind: CallKind::Timer, sequence: Sequence(number), ..context };
            let fuel_before = self.application.fuel;
            match self.call_module(context, &Bytes::new(), applied)? {
                Ok(timer) if timer.is_empty() => break, // no timer is due
                Ok(description) if self.application.last_call_fuel > fuel_max / 2 => {
                    let (percent, time_us) = (100 * self.application.last_call_fuel / fuel_max, context.time_us);
                    self.costly_timer =
                        Some(CostlyTimer { description, percent, time_us, conditions: self.fuel_conditions() });
                }
                Ok(_) => {}
                Err(trap) => {
                    if !self.report_failed_timer(context, &trap, applied)? {
                        break;
                    }
                    let is_exact = trap.kind.has_exact_fuel();
                    fuel += fuel_max / if is_exact { ROLLBACK_FUEL_DIVISOR } else { INEXACT_FUEL_DIVISOR };
                }
            }
            fuel += self.application.fuel.wrapping_sub(fuel_before);
            if fuel >= fuel_max || self.is_output_full() {
                break;
            }
        }
        Ok(())
    }

    /// Tells the module why its last timer was undone. Returns false if the module traps again. It then still has the
    /// same timer, which the next tick runs again.
    fn report_failed_timer(&mut self, context: Context, trap: &Trap, applied: &mut AppliedEntry) -> Result<bool, Halt> {
        let fits = trap.message.floor_char_boundary(self.metadata.genesis.limits.request_bytes as usize);
        let reason = Bytes::copy_from_slice(&trap.message.as_bytes()[..fits]);
        Ok(self.call_module(Context { kind: CallKind::TimerFailed, ..context }, &reason, applied)?.is_ok())
    }

    /// Ends a fetch. The module gets the answer, which usually makes a timer due, so this also runs timers.
    pub(super) fn answer_fetch(
        &mut self,
        context: Context,
        fetch: &FetchId,
        answer: &Bytes,
    ) -> Result<AppliedEntry, Halt> {
        let (bytes, max) = (answer.len() as u64, self.metadata.genesis.limits.request_bytes.into());
        if bytes > max {
            return Ok(RequestRefusal::TooLarge { bytes, max }.into());
        }
        let Some(fetch) = self.fetches.end(fetch) else {
            return Ok(Outcome::FetchAnswered { was_pending: false }.into());
        };
        let mut applied = AppliedEntry::from(Outcome::FetchAnswered { was_pending: true });
        // After a swap, the active module may be one without timers. It can't take the answer.
        if self.application.has_timers() {
            let answered = Context { kind: CallKind::Answer, client: SessionId(fetch.token), ..context };
            if self.call_module(answered, answer, &mut applied)?.is_err() {
                // Probably the answer doesn't fit the module's memory. So at least tell the module that the fetch has
                // ended.
                self.call_module(answered, &Bytes::new(), &mut applied).map(drop)?;
            }
            self.run_timers(context, &mut applied)?;
        }
        Ok(applied)
    }
}
