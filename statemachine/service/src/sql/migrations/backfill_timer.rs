//! Runs the steps (batches of rows) of the migrations' [backfills](super::backfills) whenever no service timer is due.
//!
//! Requests wait while a tick runs, and a module can't measure time. So steps run in *rounds* with a budget of SQLite
//! VM instructions: about six steps of a simple update, or perhaps one step with triggers. Only the table
//! `rsm_backfills` is persistent. After a swap, the timer starts afresh and resumes from that table.

use serde::Serialize;

use super::{
    backfills::{self, STEP_ROWS},
    losses::Losses,
};
use crate::sql::{Result, database::Database};

/// Budget of SQLite VM instructions per round. The step that reaches the budget ends the round.
const ROUND_INSTRUCTIONS: u64 = 150_000;
/// Minimum interval between rounds. Needed because timers run after each fetch response as well as at each tick.
const ROUND_PAUSE_US: u64 = 250_000;
/// Delay before a failed step is retried.
const RETRY_US: u64 = 10_000_000;

/// Paces the backfill steps. The serialised fields are progress statistics for operators, counted since the last swap.
#[derive(Default, Serialize)]
pub(crate) struct BackfillTimer {
    /// Estimated number of rows visited. A statement's last, partial step counts as a full step.
    visited: u64,
    changes: u64,
    /// The error of the last step, if it failed.
    failure: Option<String>,
    #[serde(skip)]
    is_idle: bool,
    /// How often the current statement's step size was halved after running out of fuel.
    #[serde(skip)]
    halvings: u32,
    /// SQLite VM instructions executed in the current round.
    #[serde(skip)]
    instructions: u64,
    /// Log time at which the last round ended.
    #[serde(skip)]
    ended_us: i64,
}

impl BackfillTimer {
    pub(crate) fn is_due(&self, now_us: i64) -> bool {
        // Use `abs_diff`, because the log time can jump backwards.
        !self.is_idle
            && now_us.abs_diff(self.ended_us) >= if self.failure.is_some() { RETRY_US } else { ROUND_PAUSE_US }
    }

    /// Runs one step, and returns the `FILE:LINE` of its statement. None if all backfills have finished.
    pub(crate) fn step(&mut self, database: &Database, now_us: i64) -> Result<Option<String>> {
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

    /// Records that the host has rolled back a step. After an out-of-fuel trap, halves the step size if possible.
    /// Returns true if the backfill has newly stalled.
    pub(crate) fn fail(&mut self, reason: &str, now_us: i64) -> bool {
        self.ended_us = now_us;
        if reason.contains("out of fuel") && STEP_ROWS >> self.halvings > 1 {
            self.halvings += 1;
            return false;
        }
        self.failure.replace(reason.trim_start_matches("refused: ").to_owned()).is_none()
    }

    /// Resumes an idle or stalled timer. Call this after an operator's request, which may have repaired the data or
    /// imported a backfill.
    pub(crate) fn wake(&mut self) {
        (self.is_idle, self.failure) = (false, None);
    }
}
