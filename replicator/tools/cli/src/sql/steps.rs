//! Asks a module for the steps of a large statement, one after the other, so that other requests run between them.

use anyhow::Context as _;
use replicator_offline::check::STEP_ROWS;
use serde::Deserialize;
use serde_json::Value;

use super::{
    protocol::{Call, Migrations, Refusal},
    writer::{TableWriter, new_id},
};
use crate::{output, run_until_signal};

pub(crate) const ROWS_BAR: &str = "{prefix} {wide_bar} {pos}/{len} rows";

#[derive(Deserialize)]
struct Progress {
    changes: u64,
    /// Where the next step begins. None after the last one.
    after: Option<String>,
    total: Option<u64>,
}

impl TableWriter<'_> {
    /// Runs `sql`, or else the first unfinished statement of the migrations. If it `resumes`, an earlier command has
    /// begun `sql`. Returns the number of changed rows, and the last log index.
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
                bar.inc(rows.into());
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
            // A step may have been executed without an answer.
            _ => {
                let advice = if sql.is_some() { "; the same command with --resume goes on" } else { "" };
                error.context(format!("earlier steps have changed at least {changes} rows, which stay so{advice}"))
            }
        })
    }

    /// Names the statements that the last change has met half done. Prints nothing if the module can't tell.
    pub(super) async fn print_unfinished(&mut self) {
        let answer = self.tables.query(Call::Migrations {}.encode()).await.ok();
        let migrations: Migrations = answer.and_then(|(it, _)| serde_json::from_value(it).ok()).unwrap_or_default();
        migrations.unfinished_notes().for_each(|note| output::print_remark(self.cluster.format(), &note));
    }

    /// Finishes the statements of migrations that run in steps, and then prints the module's warnings about its
    /// migrations. Returns the number of changed rows, and the last log index.
    pub(crate) async fn finish_migrations(&mut self) -> anyhow::Result<(u64, u64)> {
        let mut changes = 0;
        loop {
            let (answer, log_index) = self.tables.query(Call::Migrations {}.encode()).await?;
            let migrations: Migrations = serde_json::from_value(answer)?;
            let Some(place) = migrations.unfinished.first() else {
                migrations.notes().for_each(|note| output::print_remark(self.cluster.format(), &note));
                return Ok((changes, log_index));
            };
            output::print_remark(self.cluster.format(), &format!("{place} runs in steps, while the service goes on"));
            let finished = self.run_in_steps(None, &[], true).await;
            changes += finished.context("a migration is unfinished, until `replicator sql --write --resume`")?.0;
        }
    }
}
