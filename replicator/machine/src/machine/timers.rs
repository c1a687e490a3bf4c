//! Runs the module's due timers, each in a separate call, and delivers fetch (HTTP) responses to the module.
//!
//! A timer that traps or refuses is rolled back on its own. The host then notifies the module, which postpones or drops
//! the timer, so that it doesn't block the other timers.

use bytes::Bytes;
use replicator_module::{
    outcome::{AppliedEntry, CallLog, Outcome, RequestRefusal},
    trap::Trap,
};
use replicator_runtime::{CallKind, Context, Halt};
use replicator_types::{FetchId, ModuleHash, Sequence, SessionId};

use super::State;

/// Maximum number of timers run per log entry. The rest wait for the next tick.
const TIMERS_MAX: u64 = 1_000;

/// A failed timer is charged `apply_fuel / ROLLBACK_FUEL_DIVISOR` for its rollback, on top of the fuel that it used.
const ROLLBACK_FUEL_DIVISOR: u64 = 1_000;
/// A failed timer whose trap has an inexact fuel count is charged `apply_fuel / INEXACT_FUEL_DIVISOR`, because replicas
/// must agree on the charge.
const INEXACT_FUEL_DIVISOR: u64 = 100;

/// Length of [`CallLog::timer`], which is enough for the name of the timer's method.
const NAMING_BYTES_MAX: usize = 128;

/// How long a [`CostlyTimer`] stays in status reports: one day.
const COSTLY_FOR_US: u64 = 86_400_000_000;

/// A timer that succeeded, but used more than half of `apply_fuel`. It will fail if its work keeps growing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CostlyTimer {
    /// The module's description of the timer. May contain user data.
    pub description: Bytes,
    /// Percentage of `apply_fuel` that the timer used.
    pub percent: u64,
    time_us: i64,
    /// The active module and `apply_fuel` when the timer ran.
    conditions: (ModuleHash, u64),
}

impl State {
    fn fuel_conditions(&self) -> (ModuleHash, u64) {
        (self.metadata.history.active(), self.metadata.genesis.limits.apply_fuel)
    }

    /// Returns the last costly timer, unless it is over a day old, or the module or `apply_fuel` has changed since.
    pub(super) fn recent_costly_timer(&self) -> Option<CostlyTimer> {
        let timer = self.costly_timer.as_ref().filter(|timer| timer.conditions == self.fuel_conditions());
        timer.filter(|timer| timer.time_us.abs_diff(self.metadata.time_us) < COSTLY_FOR_US).cloned()
    }

    /// Runs due timers, up to [`TIMERS_MAX`]. Stops early once they have used `apply_fuel` in total, or
    /// [`Self::is_output_full`] is true.
    pub(super) fn run_timers(&mut self, context: Context, applied: &mut AppliedEntry) -> Result<(), Halt> {
        let fuel_max = self.metadata.genesis.limits.apply_fuel;
        let mut fuel = 0;
        for number in 1..=TIMERS_MAX {
            let context = Context { kind: CallKind::Timer, sequence: Sequence(number), ..context };
            let (fuel_before, first_log) = (self.application.fuel, applied.logs.len());
            let called = self.call_module(context, &Bytes::new(), applied)?;
            name_timer(&mut applied.logs[first_log..], called.as_deref().unwrap_or_default());
            match called {
                Ok(timer) if timer.is_empty() => break, // no timer is due
                Ok(description) if self.application.last_call_fuel > fuel_max / 2 => {
                    let (percent, time_us) = (100 * self.application.last_call_fuel / fuel_max, context.time_us);
                    self.costly_timer =
                        Some(CostlyTimer { description, percent, time_us, conditions: self.fuel_conditions() });
                }
                Ok(_) => {}
                Err(trap) => {
                    let Some(description) = self.report_failed_timer(context, &trap, applied)? else { break };
                    name_timer(&mut applied.logs[first_log..], &description);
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

    /// Passes the trap message of a rolled-back timer to the module. Returns the timer's description, or `None` if
    /// that call traps too. The timer then stays due, and the next tick retries it.
    fn report_failed_timer(
        &mut self,
        context: Context,
        trap: &Trap,
        applied: &mut AppliedEntry,
    ) -> Result<Option<Bytes>, Halt> {
        let fits = trap.message.floor_char_boundary(self.metadata.genesis.limits.request_bytes as usize);
        let reason = Bytes::copy_from_slice(&trap.message.as_bytes()[..fits]);
        Ok(self.call_module(Context { kind: CallKind::TimerFailed, ..context }, &reason, applied)?.ok())
    }

    /// Completes a pending fetch, and passes `answer` to the module. Then runs the due timers, because a response
    /// usually makes one due.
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
        // After a swap, the active module may not support timers and fetches. The response is then dropped.
        if self.application.has_timers() {
            let answered = Context { kind: CallKind::Answer, client: SessionId(fetch.token), ..context };
            if self.call_module(answered, answer, &mut applied)?.is_err() {
                // The response probably didn't fit in the module's memory. Retry with an empty payload, so that the
                // module at least learns that the fetch has ended.
                self.call_module(answered, &Bytes::new(), &mut applied).map(drop)?;
            }
            self.run_timers(context, &mut applied)?;
        }
        Ok(applied)
    }
}

/// Attributes `logs` to the timer with this `description`.
fn name_timer(logs: &mut [CallLog], description: &[u8]) {
    for log in logs {
        log.timer = description[..description.len().min(NAMING_BYTES_MAX)].to_vec();
    }
}
