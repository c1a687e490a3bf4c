//! Runs a large SQL statement in steps of limited size, so that other requests can run in between.
//!
//! A module runs the steps of its migrations itself, and commands only watch their progress. A command drives the steps
//! if none happen, as with a very long tick interval.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use indicatif::ProgressBar;
use replicator_offline::check::STEP_ROWS;
use serde::Deserialize;
use serde_json::Value;

use super::{
    protocol::{BackfillTimer, Call, Migrations, Refusal},
    writer::{OUTDATED_SDK, TableWriter, new_id},
};
use crate::{confirmation::Unconfirmed, output, run_until_signal};

pub(crate) const ROWS_BAR: &str = "{prefix} {wide_bar} {pos}/{len} rows";
const WATCH_PERIOD: Duration = Duration::from_millis(200);
/// How long a command waits for the module's next backfill step before it drives the steps itself.
const STEP_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Progress {
    changes: u64,
    /// The cursor at which the next step begins. None after the last step.
    after: Option<String>,
    total: Option<u64>,
}

impl TableWriter<'_> {
    /// Runs `sql` in steps, or else the first unfinished backfill. `resumes` is true if an earlier command has begun
    /// the statement. Returns the number of changed rows, and the last log index.
    pub(super) async fn run_in_steps(
        &mut self,
        sql: Option<String>,
        parameters: &[Value],
        resumes: bool,
    ) -> anyhow::Result<(u64, u64)> {
        let (id, bar, mut changes) = (new_id(), output::bar("changing", 0, ROWS_BAR), 0);
        let (mut number, mut rows) = (0, STEP_ROWS);
        let steps = async {
            loop {
                let call = |rows| Call::Step {
                    sql: sql.clone(),
                    parameters: parameters.to_vec(),
                    id: format!("{id}/{number}"),
                    resumes: resumes || number > 0,
                    rows,
                    refuse_losses: false,
                };
                let (answer, log_index) = self.step(&mut rows, call).await?;
                let progress: Progress = serde_json::from_value(answer)?;
                progress.total.inspect(|total| bar.set_length(*total));
                advance(&bar, rows.into());
                (number, changes) = (number + 1, changes + progress.changes);
                if progress.after.is_none() {
                    return anyhow::Ok(log_index);
                }
            }
        };
        let error = match run_until_signal(steps).await.flatten() {
            Ok(log_index) => return Ok((changes, log_index)),
            Err(error) => error,
        };
        Err(match error.downcast_ref() {
            Some(Refusal::Sql(_)) if changes == 0 => error,
            Some(Refusal::Sql(_)) => error.context(format!("earlier steps have changed {changes} rows, which stay so")),
            Some(_) if number == 0 && !resumes => error,
            None if number == 0 && error.is::<Unconfirmed>() => error,
            // A step whose response was lost may have changed more rows.
            _ => {
                let advice = if sql.is_some() { "; the same command with --resume goes on" } else { "" };
                error.context(format!("earlier steps have changed at least {changes} rows, which stay so{advice}"))
            }
        })
    }

    /// Prints a note for each stepwise statement that is still unfinished. Prints nothing if the query fails.
    pub(super) async fn print_unfinished(&mut self) {
        let (migrations, _) = self.tables.migrations(false).await.unwrap_or_default();
        migrations.unfinished_notes().for_each(|note| output::print_remark(self.cluster.format(), &note));
    }

    /// Waits for all backfills, and then prints the module's migration warnings, except for risks that `is_named` says
    /// were reported already. Returns the number of changed rows, and the last log index.
    pub(crate) async fn finish_migrations(&mut self, is_named: impl Fn(&str) -> bool) -> anyhow::Result<(u64, u64)> {
        let (mut changes, mut before) = (0, Migrations::default());
        loop {
            let (migrations, log_index) = self.tables.migrations(true).await?;
            if let Some(place) = migrations.find_dropped(&before) {
                anyhow::bail!("{place} wasn't seen to end, as another version has become active meanwhile");
            }
            before = migrations.clone();
            let Some(place) = migrations.unfinished.first() else {
                let notes = migrations.notes().filter(|note| !(migrations.risks.contains(note) && is_named(note)));
                notes.for_each(|note| output::print_remark(self.cluster.format(), &note));
                return Ok((changes, log_index));
            };
            output::print_remark(self.cluster.format(), &format!("{place} runs in steps, while the service goes on"));
            let timer = migrations.timer.as_ref().context(OUTDATED_SDK)?;
            let watched = run_until_signal(self.watch(&migrations, timer)).await.flatten();
            let (changed, has_ended) =
                watched.context("a migration goes on in steps, which `replicator status` shows")?;
            changes += changed;
            if !has_ended {
                changes += self.run_in_steps(None, &[], true).await.context("a migration is unfinished")?.0;
            }
        }
    }

    /// Polls the first unfinished backfill until it ends, fails or stalls. Returns the number of rows changed
    /// meanwhile, and whether it has ended.
    async fn watch(&mut self, before: &Migrations, start: &BackfillTimer) -> anyhow::Result<(u64, bool)> {
        let bar = output::bar("changing", before.rows_left.unwrap_or_default(), ROWS_BAR);
        let (mut visited, mut last_step) = (start.visited, Instant::now());
        loop {
            tokio::time::sleep(WATCH_PERIOD).await;
            let (now, _) = self.tables.migrations(false).await?;
            let Some(timer) = now.timer else { return Ok((0, false)) };
            if timer.visited != visited {
                advance(&bar, timer.visited.saturating_sub(visited));
                (visited, last_step) = (timer.visited, Instant::now());
            }
            let has_ended = now.unfinished != before.unfinished;
            if has_ended || timer.failure.is_some() || last_step.elapsed() > STEP_WAIT_MAX {
                return Ok((timer.changes.saturating_sub(start.changes), has_ended));
            }
        }
    }
}

/// Advances `bar` by `rows`, capped at its length if known, because the last step may visit fewer rows.
fn advance(bar: &ProgressBar, rows: u64) {
    bar.set_position((bar.position() + rows).min(bar.length().filter(|length| *length > 0).unwrap_or(u64::MAX)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_step_ends_at_the_length_of_the_bar() {
        let bar = ProgressBar::hidden();
        advance(&bar, 2_000);
        bar.set_length(2_001);
        advance(&bar, 2_000);
        assert_eq!(bar.position(), 2_001);
    }
}
