//! Counts the requests that this process has refused, by reason.
//!
//! Errors are made in many places, and some reach a client only inside a stream. So each is counted where it is made,
//! in one table for the whole process, as Prometheus's own clients do.

use std::{
    collections::BTreeMap,
    sync::{LazyLock, Mutex, PoisonError},
};

use replicator_machine::{RequestRefusal, TrapKind};
use replicator_node::NodeError;
use replicator_proto::replicator::v1::ErrorReason;
use tonic::{Code, Status};

/// Reasons without an [`ErrorReason`] of their own.
const APPLICATION_BUSY: &str = "APPLICATION_BUSY";
const MEMORY_FULL: &str = "MEMORY_FULL";
const REPLIES_FULL: &str = "REPLIES_FULL";
const OUT_OF_FUEL: &str = "OUT_OF_FUEL";
const CERTIFICATE_EXPIRED: &str = "CERTIFICATE_EXPIRED";
const UNAUTHENTICATED: &str = "UNAUTHENTICATED";
const PERMISSION_DENIED: &str = "PERMISSION_DENIED";
const TOO_MANY_CALLS: &str = "TOO_MANY_CALLS";

static REFUSALS: LazyLock<Mutex<BTreeMap<&'static str, u64>>> = LazyLock::new(|| Mutex::new(zeros()));

/// Each reason with the count 0. Prometheus would miss the first refusal of a series that begins with 1.
fn zeros() -> BTreeMap<&'static str, u64> {
    let reasons = (1..).map_while(|number| ErrorReason::try_from(number).ok()).map(ErrorReason::name);
    // The other reasons that begin like this are for operators.
    let reasons = reasons.filter(|name| !name.starts_with("MODULE_") || *name == ErrorReason::ModuleTrapped.name());
    let others = [APPLICATION_BUSY, MEMORY_FULL, REPLIES_FULL, OUT_OF_FUEL, TOO_MANY_CALLS];
    let denied = [CERTIFICATE_EXPIRED, UNAUTHENTICATED, PERMISSION_DENIED];
    reasons.chain(others).chain(denied).map(|reason| (reason, 0)).collect()
}

fn add(reason: &'static str) {
    *REFUSALS.lock().unwrap_or_else(PoisonError::into_inner).entry(reason).or_default() += 1;
}

/// Returns how many requests were refused for each reason.
pub fn counts() -> BTreeMap<&'static str, u64> {
    REFUSALS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Counts an error for a client, which has this reason.
pub fn count(error: &NodeError, reason: ErrorReason) {
    match error {
        NodeError::QueryTrapped(trap) => count_trap(trap.kind),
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

/// Counts a call that access control has refused.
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
