//! Makes the steps of the migrations' [backfills](super::backfills), whenever no timer of the service is due.
//!
//! Requests wait while a tick runs, and a module can't measure time. So the steps come in *rounds* with a limited
//! number of SQLite's instructions: a simple update gets about six steps in a round, and one with triggers perhaps a
//! single one. Only `rsm_backfills` is saved. After a swap the timer begins afresh, and finds its work there.

use serde::Serialize;

use super::{
    Result,
    backfills::{self, STEP_ROWS},
    database::Database,
    losses::Losses,
};

/// A round ends with the step that reaches this many instructions.
const ROUND_INSTRUCTIONS: u64 = 150_000;
/// The least time between two rounds. Timers run at each tick, but also after each answer to a fetch.
const ROUND_PAUSE_US: u64 = 250_000;
/// The time after which a failed step is tried again.
const RETRY_US: u64 = 10_000_000;

/// The serialised fields are for operators, and count from the last swap.
#[derive(Default, Serialize)]
pub(super) struct BackfillTimer {
    /// How many rows the steps have visited. The last step of a statement counts in full.
    visited: u64,
    changes: u64,
    /// Why the last step has failed.
    failure: Option<String>,
    #[serde(skip)]
    is_idle: bool,
    /// How often the steps of the current statement were halved, for lack of fuel.
    #[serde(skip)]
    halvings: u32,
    /// The instructions of the current round.
    #[serde(skip)]
    instructions: u64,
    /// When the last round has ended.
    #[serde(skip)]
    ended_us: i64,
}

impl BackfillTimer {
    pub(super) fn is_due(&self, now_us: i64) -> bool {
        // The log's time can be set back.
        !self.is_idle
            && now_us.abs_diff(self.ended_us) >= if self.failure.is_some() { RETRY_US } else { ROUND_PAUSE_US }
    }

    /// Makes a step, and returns the place of its statement. None if all statements have ended.
    pub(super) fn step(&mut self, database: &Database, now_us: i64) -> Result<Option<String>> {
        let Some(backfill) = backfills::unfinished(&database.connection)?.into_iter().next() else {
            self.is_idle = true;
            return Ok(None);
        };
        database.end_idle_transaction()?;
        let rows = STEP_ROWS >> self.halvings;
        let progress = backfill.step(database, rows, Losses::default())?;
        self.failure = None;
        self.visited += u64::from(rows);
        self.changes += progress.changes;
        self.instructions += progress.instructions;
        if self.instructions >= ROUND_INSTRUCTIONS || self.halvings > 0 {
            (self.instructions, self.ended_us) = (0, now_us);
        }
        if progress.after.is_none() {
            self.halvings = 0;
        }
        Ok(Some(backfill.place))
    }

    /// Notes that the host has undone a step. Returns whether the backfill has just come to a stop.
    pub(super) fn fail(&mut self, reason: &str, now_us: i64) -> bool {
        self.ended_us = now_us;
        if reason.contains("out of fuel") && STEP_ROWS >> self.halvings > 1 {
            self.halvings += 1;
            return false;
        }
        self.failure.replace(reason.trim_start_matches("refused: ").to_owned()).is_none()
    }

    /// Call this after an operator's request, which may have mended the data, or imported a backfill.
    pub(super) fn wake(&mut self) {
        (self.is_idle, self.failure) = (false, None);
    }
}
