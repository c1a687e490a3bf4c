//! Prints the module's new log lines and faults, as `replicator logs --follow` does.

use std::time::{SystemTime, UNIX_EPOCH};

use replicator_cli::logs::{LineReader, NewLines, line_text};
use replicator_cluster::Cluster;

use crate::demo::print_line;

pub(super) struct ModuleLog {
    /// `None` until a node has responded.
    reader: Option<LineReader>,
    /// When `dev` has started, in microseconds since 1970. Nodes with stored data replay the lines of earlier runs.
    since_us: i64,
}

impl ModuleLog {
    pub(super) fn from_now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { reader: None, since_us: since.as_micros().try_into().unwrap_or_default() }
    }

    pub(super) async fn print_new_lines(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let NewLines { lines, notes } = match &mut self.reader {
            Some(reader) => reader.read().await,
            None => {
                let client = cluster.builder().endpoints(cluster.endpoints()).build()?;
                let Ok((reader, first)) = LineReader::start(client).await else { return Ok(()) };
                self.reader = Some(reader);
                first
            }
        };
        let lines = lines.iter().filter(|new| new.line.time_us >= self.since_us).map(|new| line_text(&new.line));
        lines.chain(notes).for_each(|text| print_line(format_args!("  {text}")));
        Ok(())
    }
}
