//! Counts the requests that this process has rejected, by reason, for metrics.
//!
//! Errors are created in many places, and some reach a client only inside a stream. So each error is counted where it
//! is created, in a process-wide table, as Prometheus client libraries do.

use std::{
    collections::BTreeMap,
    sync::{LazyLock, Mutex, PoisonError},
};

use replicator_machine::{RequestRefusal, TrapKind};
use replicator_node::NodeError;
use replicator_proto::replicator::v1::ErrorReason;
use tonic::{Code, Status};

/// This and the following labels are reasons that have no [`ErrorReason`] variant.
const APPLICATION_BUSY: &str = "APPLICATION_BUSY";
const MEMORY_FULL: &str = "MEMORY_FULL";
const REPLIES_FULL: &str = "REPLIES_FULL";
const OUT_OF_FUEL: &str = "OUT_OF_FUEL";
const CERTIFICATE_EXPIRED: &str = "CERTIFICATE_EXPIRED";
const UNAUTHENTICATED: &str = "UNAUTHENTICATED";
const PERMISSION_DENIED: &str = "PERMISSION_DENIED";
const TOO_MANY_CALLS: &str = "TOO_MANY_CALLS";

static REFUSALS: LazyLock<Mutex<BTreeMap<&'static str, u64>>> = LazyLock::new(|| Mutex::new(zeros()));

/// Returns the initial table, with each reason at 0. Prometheus would miss the first increment of a series that starts
/// at 1.
fn zeros() -> BTreeMap<&'static str, u64> {
    let reasons = (1..).map_while(|number| ErrorReason::try_from(number).ok()).map(ErrorReason::name);
    // Apart from traps, the `MODULE_*` reasons occur only in operators' calls.
    let reasons = reasons.filter(|name| !name.starts_with("MODULE_") || *name == ErrorReason::ModuleTrapped.name());
    let others = [APPLICATION_BUSY, MEMORY_FULL, REPLIES_FULL, OUT_OF_FUEL, TOO_MANY_CALLS];
    let denied = [CERTIFICATE_EXPIRED, UNAUTHENTICATED, PERMISSION_DENIED];
    reasons.chain(others).chain(denied).map(|reason| (reason, 0)).collect()
}

fn add(reason: &'static str) {
    *REFUSALS.lock().unwrap_or_else(PoisonError::into_inner).entry(reason).or_default() += 1;
}

/// Returns the number of rejected requests per reason.
pub fn counts() -> BTreeMap<&'static str, u64> {
    REFUSALS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Counts `error` under `reason`, or under a more specific label if there is one.
pub fn count(error: &NodeError, reason: ErrorReason) {
    match error {
        NodeError::QueryTrapped { trap, .. } => count_trap(trap.kind),
        NodeError::Refused(RequestRefusal::RepliesFull { .. }) => add(REPLIES_FULL),
        NodeError::Busy { .. } => add(APPLICATION_BUSY),
        _ => add(reason.name()),
    }
}

/// Counts a request or query that trapped.
pub(crate) fn count_trap(kind: TrapKind) {
    add(match kind {
        TrapKind::OutOfMemory => MEMORY_FULL,
        TrapKind::OutOfFuel => OUT_OF_FUEL,
        _ => ErrorReason::ModuleTrapped.name(),
    });
}

/// Counts a call that access control has rejected.
pub fn count_denied(refused: &Status) {
    add(match refused.code() {
        Code::Unauthenticated if refused.message().ends_with("has expired") => CERTIFICATE_EXPIRED,
        Code::Unauthenticated => UNAUTHENTICATED,
        Code::ResourceExhausted => TOO_MANY_CALLS,
        _ => PERMISSION_DENIED,
    });
}

#[cfg(test)]
mod tests {
    use replicator_types::Lineage;

    use super::*;

    #[test]
    fn refusals_are_counted_by_reason() {
        // Other tests of this process may count refusals meanwhile, but none of these.
        let of = |reason| counts().get(reason).copied();
        assert_eq!([of("LINEAGE_MISMATCH"), of(MEMORY_FULL), of(CERTIFICATE_EXPIRED)], [Some(0); 3]);
        let mismatch = NodeError::LineageMismatch { given: Lineage(1), ours: Lineage(2) };
        count(&mismatch, ErrorReason::LineageMismatch);
        count_trap(TrapKind::OutOfMemory);
        count_denied(&Status::unauthenticated("the certificate of client \"ann\" has expired"));
        assert_eq!([of("LINEAGE_MISMATCH"), of(MEMORY_FULL), of(CERTIFICATE_EXPIRED)], [Some(1); 3]);
    }
}
