//! The names of the deliberate faults that `--bug` plants, which show that the checks find real ones.

use std::sync::OnceLock;

/// Faults in the disks and clients of this program.
const OWN: [&str; 7] = [
    // A disk reports flushes that it hasn't done.
    "skipped-flush",
    // A disk keeps the votes of its Raft group in memory.
    "forgotten-vote",
    // A disk keeps the promises to end an epoch of the chain in memory.
    "forgotten-seal",
    // A node starts with an older copy of its log.
    "old-copy",
    // The log is purged behind an image that isn't durable.
    "unflushed-image",
    // A wiped disk returns under its old id, and votes.
    "wiped-voter",
    // A client sends an interrupted write again, as a new one.
    "repeated-write",
];

/// Faults in the replication strategies. Like those below, they exist only where `is_planted` can be true.
const IN_STRATEGIES: [&str; 23] = [
    // In both strategies.
    // A primary answers reads without asking the others.
    "stale-read",
    // A node continues after an image without loading it.
    "skipped-image",
    // In majority mode, and in the configuration group of chains.
    // A client gets an answer before its write is committed.
    "early-answer",
    // A follower answers no heartbeat before its log is durable.
    "heartbeat-waits-for-disk",
    // A candidate doesn't wait for votes that need several flushes.
    "impatient-candidate",
    // A primary keeps its role after a transfer that nobody takes up.
    "endless-transfer",
    // A primary answers reads for as long as its own clock says that no other one is elected.
    "lease-read",
    // A new primary serves a read from its commit index, before the first entry of its term is committed.
    "early-read",
    // Openraft's own timer starts the elections, however slow the disks are.
    "hasty-elections",
    // A primary that is asked to transfer its role to itself votes for itself.
    "transfer-to-itself",
    // A leader lets a second node take its own name.
    "replaced-leader",
    // A voter is removed although the others only answer heartbeats, and store nothing.
    "removal-counts-heartbeats",
    // A learner gets its vote although it is far behind.
    "early-vote",
    // A voter never gives up the candidate that it has voted for.
    "stubborn-voter",
    // A primary ignores the answer to a heartbeat after 90 ms.
    "late-answer-dropped",
    // Heartbeats share a connection with entries, and only a whole message is a sign of the primary's life.
    "heartbeat-behind-entries",
    // In chain mode.
    // A member of a chain acknowledges entries that aren't durable.
    "early-acknowledgement",
    // A member of a chain takes received entries for durable ones.
    "received-is-durable",
    // A member answers `Seal` before its log is durable.
    "seal-before-log",
    // A restarted process goes on as a member of the chain.
    "resumed-member",
    // A primary takes entries that were cut off for committed ones.
    "lost-proposal",
    // The next chain has a member that hasn't confirmed the target.
    "unequal-member",
    // A chain that is too short for writes doesn't take back a member with a slow disk.
    "slow-disk-kept-out",
];

/// Faults that only real nodes can have.
const IN_NODES: [&str; 19] = [
    // A session executes a repeated request again.
    "repeated-request",
    // A machine that continues from an image has no sessions.
    "lost-sessions",
    // A machine activates the module that is active already.
    "repeated-activation",
    // A node stores each report of a peer's log length, however slow its disk is.
    "busy-meta",
    // A machine that continues from an image has no logins.
    "lost-logins",
    // A machine that continues from an image has no pending fetches.
    "lost-fetches",
    // A node drops the idempotency key of an HTTP call.
    "ignored-key",
    // A node that holds the upgrade lets the feature level rise.
    "ignored-hold",
    // A host that keeps the memory once doesn't undo a trap.
    "skipped-rollback",
    // A node refuses an image at the boundary of a limit, and deletes it.
    "strict-image-reader",
    // A node reports a refusal while another copy of the request may follow.
    "refused-but-executed",
    // A node decides about topics and logins by the module that it has reached so far.
    "old-rules",
    // A node takes its state for current while it is cut off or replays its log.
    "always-current",
    // A subscription delivers the events of a new module before that module was asked.
    "kept-subscription",
    // A node that has caught up once is ready, however far it falls behind.
    "ready-once-started",
    // A new disk takes the place of the last member of a chain.
    "replaced-last-copy",
    // A node doesn't greet a caller that it doesn't know, and a lone voter serves without waiting for callers.
    "unanswered-caller",
    // A restarted lone voter replicates to a peer that hasn't validated it.
    "leading-copy",
    // A node stores the start and the address of a stale copy that it rejects.
    "stored-copy",
];

static PLANTED: OnceLock<String> = OnceLock::new();

/// Returns the names of the faults that this program can plant.
pub(crate) fn names() -> Vec<&'static str> {
    match replicator_types::planted::IS_AVAILABLE {
        true => [&OWN[..], &IN_STRATEGIES, &IN_NODES].concat(),
        false => OWN.to_vec(),
    }
}

/// Returns the options of the scenario in which to look for a fault. Most faults need none.
pub(crate) fn options_for(bug: &str) -> &'static [(&'static str, &'static str)] {
    match bug {
        // Few seeds keep all disks slow for long enough.
        "busy-meta" => &[("--mode", "chain"), ("--claim", "slow-disks")],
        // These need an operator's order to succeed, which is rare among random faults.
        "refused-but-executed" => &[("--script", "CrowdedMachine,CrowdedMachine,CrowdedMachine")],
        "repeated-activation" => &[("--script", "Activation")],
        "strict-image-reader" => &[("--script", "TightLimits,Image,PowerLossOfAll")],
        // Only every fourth seed holds an upgrade.
        "ignored-hold" => &[("--script", "Image,FinishedUpgrade")],
        // Only this claim has two versions of the access rules.
        "always-current" | "kept-subscription" | "old-rules" => &[("--claim", "access")],
        // A story finds these with any seed.
        "late-answer-dropped" => &[("--story", "late_answer")],
        "heartbeat-behind-entries" => &[("--story", "large_entry")],
        "endless-transfer" => &[("--story", "failed_transfer")],
        "removal-counts-heartbeats" => &[("--story", "removal_beside_hung_disk")],
        "early-vote" => &[("--story", "lagging_learner")],
        "ready-once-started" => &[("--mode", "majority"), ("--claim", "stuck-follower")],
        "replaced-last-copy" => &[("--mode", "witnesses"), ("--claim", "last-copy")],
        "leading-copy" => &[("--claim", "copies-with-learner")],
        "stored-copy" | "unanswered-caller" => &[("--claim", "copies")],
        "stubborn-voter" => &[("--story", "dead_candidate")],
        "hasty-elections" | "heartbeat-waits-for-disk" | "impatient-candidate" => &[("--story", "slow_disks")],
        "transfer-to-itself" => &[("--story", "transfer")],
        _ => &[],
    }
}

/// Returns a seed that has found this fault. After a change of the nodes it may miss, which only costs a search.
pub(crate) fn known_seed(bug: &str) -> u64 {
    match bug {
        "stored-copy" => 2,
        "early-answer" | "early-read" | "unanswered-caller" | "repeated-activation" => 3,
        "old-copy" => 4,
        "unequal-member" | "seal-before-log" | "skipped-image" | "unflushed-image" => 5,
        "lost-proposal" | "resumed-member" => 6,
        "stale-read" => 11,
        "lease-read" => 14,
        "replaced-leader" => 31,
        "slow-disk-kept-out" => 38,
        "leading-copy" => 81,
        _ => 1,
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
