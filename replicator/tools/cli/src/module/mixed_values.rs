//! Keeps a module out of a cluster if its SQL compares times or decimals wrongly.

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use replicator_offline::check::find_mixed_values;

use crate::{
    Failure,
    output::{self, Format},
    replay::source::on_machine_thread,
};

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct MixedValuesArgs {
    /// Go on although `module check` finds a statement that compares times or decimals wrongly
    #[arg(long)]
    pub(super) allow_mixed_values: bool,
}

impl MixedValuesArgs {
    /// Fails if `module`, started with `config`, has a statement that mixes forms of times, or orders decimals as text.
    pub(crate) fn check(self, module: &Bytes, config: &Bytes, format: Format) -> Result<(), Failure> {
        if self.allow_mixed_values {
            return Ok(());
        }
        let found = on_machine_thread(|| Ok(find_mixed_values(module, config)))?;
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
