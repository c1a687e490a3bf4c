//! What each feature level changes. A cluster raises its level once all members know it, so upgrades can roll
//! (`docs/formats.md`).

use replicator_types::FEATURE_LEVEL;

/// The feature level at the start of every history.
#[must_use]
pub const fn first_level() -> u8 {
    1
}

/// The rules that hold at a feature level. A rule that holds at one level holds at all higher ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// Entries can change the limits, so the hash of the state includes the limits and the level.
    pub changes_limits: bool,
    /// The entries of requests name their users.
    pub names_users: bool,
    /// A trap for lack of memory names the limit.
    pub names_memory_limit: bool,
    /// Modules can have timers with calls of their own, and fetches.
    pub has_timers: bool,
    /// There are sessions that modules don't learn of.
    pub hides_shared_sessions: bool,
    pub stores_logins: bool,
    /// The limits count the memory around short replies, and bound the output of all calls for one entry together.
    pub counts_overhead: bool,
    /// Modules may have the sizes and the depth of calls that interpreters and Go need.
    pub runs_large_programs: bool,
    /// A swap may use a pipe, and its limits grow with the module's memory.
    pub has_pipes: bool,
    /// The traces of deleted data can be erased.
    pub erases: bool,
    /// A fetch has a mark, which says whether it may have been sent.
    pub marks_fetches: bool,
    /// The pushes that name parts of the state aren't retained.
    pub knows_parts: bool,
    /// The new instance of a swap gets the time and a seed.
    pub gives_setup: bool,
    /// A primary keeps forwarded batches in order.
    pub orders_batches: bool,
    /// Migrations and operators' long requests get more fuel.
    pub allows_long_work: bool,
    /// Fetches can be held until an operator releases them.
    pub holds_fetches: bool,
}

impl Rules {
    pub const FIRST: Self = Self::at(first_level());
    pub const NEWEST: Self = Self::at(FEATURE_LEVEL);

    #[must_use]
    #[inline]
    pub const fn at(level: u8) -> Self {
        Self {
            changes_limits: level >= 2,
            names_users: level >= 2,
            names_memory_limit: level >= 2,
            has_timers: level >= 3,
            hides_shared_sessions: level >= 3,
            stores_logins: level >= 3,
            counts_overhead: level >= 4,
            runs_large_programs: level >= 5,
            has_pipes: level >= 5,
            erases: level >= 5,
            marks_fetches: level >= 5,
            knows_parts: level >= 5,
            gives_setup: level >= 6,
            orders_batches: level >= 6,
            allows_long_work: level >= 6,
            holds_fetches: level >= 6,
        }
    }

    /// Returns the lowest feature level at which a rule `holds`.
    pub fn level_of(holds: impl Fn(Self) -> bool) -> u8 {
        (first_level()..=FEATURE_LEVEL).find(|level| holds(Self::at(*level))).expect("the newest level has all rules")
    }
}
