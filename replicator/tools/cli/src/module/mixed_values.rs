//! Keeps a module out of a cluster if its SQL compares times or decimals wrongly.

use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use replicator_offline::check::MixedValuesCheck;

use crate::{
    Failure,
    output::{self, Format},
    replay::source::on_machine_thread,
};

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct MixedValuesArgs {
    /// Go on although `module check` finds a statement that compares times or decimals wrongly
    #[arg(long)]
    allow_mixed_values: bool,
}

impl MixedValuesArgs {
    /// Fails if `module` has a statement that mixes forms of times, or orders decimals as text. Calls `config` for the
    /// application's configuration only if the module has tables.
    pub(crate) async fn check(
        self,
        module: &Bytes,
        config: impl AsyncFnOnce() -> anyhow::Result<Bytes>,
        format: Format,
    ) -> Result<(), Failure> {
        if self.allow_mixed_values {
            return Ok(());
        }
        let spinner = output::bar("checking the module", 0, "{prefix} {spinner}");
        spinner.enable_steady_tick(Duration::from_millis(100));
        let Some(check) = on_machine_thread(|| Ok(MixedValuesCheck::of(module)))? else { return Ok(()) };
        let config = config().await?;
        let found = on_machine_thread(|| Ok(check.run(&config)))?;
        drop(spinner);
        // A module may fail to begin here and still suit the cluster, whose limits and state differ.
        let mistakes = found.unwrap_or_else(|error| {
            output::print_remark(format, &format!("can't look for wrong comparisons of times and decimals: {error}"));
            Vec::new()
        });
        if mistakes.is_empty() {
            return Ok(());
        }
        let lines: String = mistakes.iter().map(|it| format!("  {}\n", output::escape(&it.to_string()))).collect();
        Err(anyhow!("the module would give wrong results:\n{lines}--allow-mixed-values goes on anyway").into())
    }
}
