//! The names of the deliberate faults that `--bug` plants, which show that the checks find real ones. docs/internals/testing.md
//! describes them.

use std::sync::OnceLock;

/// Faults in the disks and clients of this program.
const OWN: [&str; 7] = [
    "skipped-flush",
    "forgotten-vote",
    "forgotten-seal",
    "old-copy",
    "unflushed-image",
    "wiped-voter",
    "repeated-write",
];

/// Faults in the replication strategies. Like those below, they exist only where `is_planted` can be true.
const IN_STRATEGIES: [&str; 19] = [
    // In both strategies.
    "stale-read",
    "skipped-image",
    // In majority mode, and in the configuration group of chains.
    "early-answer",
    "heartbeat-waits-for-disk",
    "impatient-candidate",
    "endless-transfer",
    "resumed-term",
    "lease-read",
    "hasty-elections",
    "transfer-to-itself",
    "replaced-leader",
    "stubborn-voter",
    // In chain mode.
    "early-acknowledgement",
    "received-is-durable",
    "seal-before-log",
    "resumed-member",
    "lost-proposal",
    "unequal-member",
    "slow-disk-kept-out",
];

/// Faults that only real nodes can have.
const IN_NODES: [&str; 11] = [
    "repeated-request",
    "lost-sessions",
    "repeated-activation",
    "busy-meta",
    "lost-logins",
    "lost-fetches",
    "ignored-key",
    "ignored-hold",
    "skipped-rollback",
    "strict-image-reader",
    "refused-but-executed",
];

static PLANTED: OnceLock<String> = OnceLock::new();

/// Returns the names of the faults that this program can plant.
pub(crate) fn names() -> Vec<&'static str> {
    match cfg!(any(debug_assertions, feature = "planted-bugs")) {
        true => [&OWN[..], &IN_STRATEGIES, &IN_NODES].concat(),
        false => OWN.to_vec(),
    }
}

/// Returns the faults that the simulation must find in this kind of nodes.
pub(crate) fn names_for(are_real: bool) -> Vec<&'static str> {
    let all = names();
    all.into_iter().filter(|bug| IN_NODES.contains(bug) == are_real || *bug == "skipped-flush").collect()
}

/// Plants a fault for the rest of this process.
pub(crate) fn plant(bug: &str) {
    let _ = PLANTED.set(bug.to_owned()); // A process has at most one.
    replicator_types::planted::plant(bug);
}

/// Whether this fault of this program is planted.
pub(crate) fn is_planted(bug: &str) -> bool {
    PLANTED.get().is_some_and(|planted| planted == bug)
}
