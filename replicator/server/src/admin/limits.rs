//! Converts the cluster's limits to and from protobuf. Limits are named like the flags of `replicator init`, and times
//! are in milliseconds.

use replicator_machine::{
    Limits,
    limits::{Limit, LimitUse},
};
use replicator_proto::replicator::v1 as pb;

/// The name of a chain's minimum length for accepting writes.
const LEAST_LENGTH: &str = "least_length";

/// A valid request to change limits.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LimitChange {
    Application(Vec<(Limit, u64)>),
    /// Is stored in another log than the application's limits, so one request can't change both atomically.
    LeastLength(u32),
}

pub(super) fn parse_change(given: Vec<pb::LimitValue>) -> Result<LimitChange, String> {
    match given.iter().find(|limit| limit.name == LEAST_LENGTH).map(|limit| u32::try_from(limit.value)) {
        None => changes(given).map(LimitChange::Application),
        Some(_) if given.len() > 1 => Err(format!("{LEAST_LENGTH} can't be changed together with other limits")),
        Some(Ok(length @ 1..)) => Ok(LimitChange::LeastLength(length)),
        Some(_) => Err(format!("{LEAST_LENGTH} must be from 1 to the number of replicas")),
    }
}

pub(super) fn least_length_message(length: u32) -> pb::LimitUse {
    pb::LimitUse { name: LEAST_LENGTH.into(), value: length.into(), used: None }
}

/// Resolves the limit names in a request, and returns each limit with its new value. Fails on an unknown name.
fn changes(given: Vec<pb::LimitValue>) -> Result<Vec<(Limit, u64)>, String> {
    let change = |pb::LimitValue { name, value }| {
        Limit::from_operators(&name, value).ok_or_else(|| format!("no limit is called {name:?}; ListLimits names them"))
    };
    given.into_iter().map(change).collect()
}

/// Returns the limits of a new cluster, replacing each 0 with the default. The default memory limit is capped at what
/// this host can provide, so that a module that needs more fails in the same way on every replica.
pub(super) fn for_founding(given: Option<pb::Limits>) -> Limits {
    let default = Limits::default().within(replicator_machine::host_memory_limit().unwrap_or(u64::MAX));
    let given = given.unwrap_or_default();
    fn or<T: Default + PartialEq>(value: T, default: T) -> T {
        if value == T::default() { default } else { value }
    }
    Limits {
        apply_fuel: or(given.apply_fuel, default.apply_fuel),
        query_fuel: or(given.query_fuel, default.query_fuel),
        memory_pages: or(given.memory_pages, default.memory_pages),
        request_bytes: or(given.request_bytes, default.request_bytes),
        output_bytes: or(given.output_bytes, default.output_bytes),
        sessions: or(given.sessions, default.sessions),
        session_window: or(given.session_window, default.session_window),
        session_ttl_us: or(given.session_ttl_ms.saturating_mul(1_000), default.session_ttl_us),
        session_ttl_max_us: or(given.session_ttl_max_ms.saturating_mul(1_000), default.session_ttl_max_us),
        retained_push_bytes: or(given.retained_push_bytes, default.retained_push_bytes),
        tick_us: or(given.tick_ms.saturating_mul(1_000), default.tick_us),
        snapshot_fuel: or(given.snapshot_fuel, default.snapshot_fuel),
        restore_fuel: or(given.restore_fuel, default.restore_fuel),
        chunk_bytes: or(given.chunk_bytes, default.chunk_bytes),
    }
}

pub(super) fn message(LimitUse { limit, value, used }: LimitUse) -> pb::LimitUse {
    let (name, unit) = limit.for_operators();
    pb::LimitUse { name, value: value / unit, used }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_can_be_set_by_its_listed_name() {
        for limit in Limit::ALL {
            let pb::LimitUse { name, value, .. } = message(LimitUse { limit, value: 7_000, used: None });
            assert_eq!(changes(vec![pb::LimitValue { name, value }]), Ok(vec![(limit, 7_000)]));
        }
        assert!(changes(vec![pb::LimitValue { name: "memory".into(), value: 1 }]).is_err());
    }
}
