//! Feature levels, and the behavior that each enables. A cluster raises its level only when all members support the new
//! level, which allows rolling upgrades (`docs/formats.md`).

use replicator_types::FEATURE_LEVEL;

/// Returns the feature level at the genesis entry.
#[must_use]
pub const fn first_level() -> u8 {
    1
}

/// The behaviors enabled at a feature level. A flag that is set at one level is set at all higher levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// Log entries can change the limits, so state hashes include the limits and the feature level.
    pub changes_limits: bool,
    /// Request entries can carry the authenticated user.
    pub names_users: bool,
    /// A trap at the memory limit can be reported as `TrapKind::OutOfMemory`.
    pub names_memory_limit: bool,
    /// Modules can run each timer in a separate call, and start fetches (outgoing HTTP requests).
    pub has_timers: bool,
    /// Nodes can open shared sessions, which are invisible to the module.
    pub hides_shared_sessions: bool,
    /// Stored replies count with a fixed overhead, and a tick defers further work once its calls have produced
    /// `output_bytes` in total.
    pub counts_overhead: bool,
    /// Raises the limits on functions, block nesting and stack depth, for interpreters and Go programs.
    pub runs_large_programs: bool,
    /// A swap may stream the state through a host function (the *pipe*), and its limits scale with the module's memory.
    pub has_pipes: bool,
    /// The log can record whether a fetch may have been sent, for at-most-once delivery.
    pub marks_fetches: bool,
    /// Pushes that report a [`StatePart`](crate::parts::StatePart) aren't retained.
    pub knows_parts: bool,
    /// A swap passes the log time and a random seed to the new instance.
    pub gives_setup: bool,
    /// Migrations and operators' long requests get extra fuel.
    pub allows_long_work: bool,
    /// The sending of fetches can be suspended until an operator resumes it.
    pub holds_fetches: bool,
    /// Log entries can replace the application's configuration.
    pub changes_app_config: bool,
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
            counts_overhead: level >= 4,
            runs_large_programs: level >= 5,
            has_pipes: level >= 5,
            marks_fetches: level >= 5,
            knows_parts: level >= 5,
            gives_setup: level >= 6,
            allows_long_work: level >= 6,
            holds_fetches: level >= 6,
            changes_app_config: level >= 7,
        }
    }

    /// Returns the lowest feature level whose rules satisfy `holds`.
    pub fn level_of(holds: impl Fn(Self) -> bool) -> u8 {
        (first_level()..=FEATURE_LEVEL).find(|level| holds(Self::at(*level))).expect("the newest level has all rules")
    }
}
