//! Finds the request that has used the most fuel.

use std::fmt;

use bytes::Bytes;
use replicator_machine::{AppliedEntry, Command, Entry, Machine, Outcome};
use replicator_types::Position;

use crate::ServiceCall;

/// The fuel that a call has used, and the limit at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FuelUse {
    pub used: u64,
    pub limit: u64,
}

impl FuelUse {
    pub(crate) fn of(used: u64, machine: &Machine) -> Self {
        Self { used, limit: machine.genesis().map_or(u64::MAX, |genesis| genesis.limits.apply_fuel) }
    }

    /// Returns `100 * used / limit`.
    #[must_use]
    pub fn percent(self) -> f64 {
        self.used as f64 * 100.0 / self.limit as f64
    }
}

/// The request that has used the most fuel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CostliestCall {
    pub request: Bytes,
    pub fuel: FuelUse,
}

impl CostliestCall {
    /// Replaces `costliest` if the entry just applied is a request that has used more fuel. Ignores deduplicated
    /// retries.
    pub(crate) fn update(
        costliest: &mut Option<Self>,
        machine: &Machine,
        position: Position,
        (entry, applied): (&Entry, &AppliedEntry),
    ) {
        if let Command::Request { request, .. } | Command::UserRequest { request, .. } = &entry.command
            && matches!(applied.outcome, Outcome::Executed { position: executed, .. } if executed == position)
            && costliest.as_ref().is_none_or(|costliest| costliest.fuel.used < machine.last_call_fuel())
        {
            *costliest = Some(Self { request: request.clone(), fuel: FuelUse::of(machine.last_call_fuel(), machine) });
        }
    }

    /// Returns the method that was called. Returns `None` if the request isn't a service method call.
    #[must_use]
    pub fn method(&self) -> Option<String> {
        ServiceCall::read(&self.request).map(|call| call.method)
    }
}

impl fmt::Display for CostliestCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = self.method().map(|method| format!(", of {:.64},", method.escape_debug().to_string()));
        let (FuelUse { used, limit }, percent) = (self.fuel, self.fuel.percent());
        write!(f, "the dearest call{} took {percent:.1} % of its fuel: {used} of {limit}", method.unwrap_or_default())?;
        if percent >= 50.0 { f.write_str(", which `replicator limits --apply-fuel` raises") } else { Ok(()) }
    }
}
