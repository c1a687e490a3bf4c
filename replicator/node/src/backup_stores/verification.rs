//! When `replicator backup verify` last passed for each backup store.
//!
//! `verify` reports a pass to the replicas that it reaches, and `backup follow` relays it to the others. These times
//! are encoded apart from the [records](super::StoreRecord), whose stored layout can't gain fields.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::codec::Format;
use serde::{Deserialize, Serialize};

/// How long a backup may go without a passed verification: the packaged timer's week, plus a day for the run itself.
pub(super) const UNVERIFIED_MAX: Duration = Duration::from_hours(8 * 24);

/// The verification times of one backup history, in microseconds since 1970 by a node's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The history that the times are about. They say nothing about a later history in the same store.
    pub history: String,
    /// Since when verifications are expected. `None` until `backup follow` has reported the history.
    pub expected_since_us: Option<i64>,
    pub passed_us: Option<i64>,
}

impl Verification {
    /// Combines two views of the same history: the earlier expectation, and the later pass.
    #[must_use]
    pub fn merge(self, other: &Self) -> Self {
        let expected_since_us = self.expected_since_us.into_iter().chain(other.expected_since_us).min();
        Self { expected_since_us, passed_us: self.passed_us.max(other.passed_us), ..self }
    }

    /// Returns the time after which the next verification is overdue, if verifications are expected.
    #[must_use]
    pub fn due_us(&self) -> Option<i64> {
        let last_us = self.expected_since_us?.max(self.passed_us.unwrap_or(i64::MIN));
        Some(last_us.saturating_add(UNVERIFIED_MAX.as_micros() as i64))
    }

    /// Drops a pass that is over [`UNVERIFIED_MAX`] in the future, which a wrong clock has left. It would win every
    /// merge, and hide that verifications have stopped.
    pub(super) fn without_future(self, now_us: i64) -> Self {
        let is_plausible = |us: &i64| us.saturating_sub(now_us) < UNVERIFIED_MAX.as_micros() as i64;
        Self { passed_us: self.passed_us.filter(is_plausible), ..self }
    }
}

/// The verification times of backup stores, by store name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifications(pub BTreeMap<String, Verification>);

impl Format for Verifications {
    const WHAT: &'static str = "list of backups' verifications";
}
