//! Asks a module with tables for its unfinished statements in steps. The nodes know nothing of them.

use std::time::Duration;

use replicator_proto::replicator::v1::NodeState;

use super::{NodeSurvey, answers, not_ready};
use crate::{ClusterArgs, output, sql::live::LiveTables};

/// How long the module may delay the status.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Returns a line for each unfinished statement, or none if the module doesn't answer the caller.
pub(crate) async fn lines(cluster: &ClusterArgs, nodes: &[NodeSurvey]) -> Vec<String> {
    let mut lines = Vec::new();
    let ask = async {
        let mut ready = answers(nodes).filter(|(_, status)| not_ready(status).is_none());
        let (endpoint, _) = ready.find(|(_, status)| status.state() == NodeState::Primary)?;
        let primary = ClusterArgs { endpoints: vec![endpoint.to_owned()], ..cluster.clone() };
        let mut tables = LiveTables::connect(&primary, None).await.ok()?;
        // Counting the rows of a large table may take too long.
        for counts in [false, true] {
            lines = tables.migrations(counts).await.ok()?.0.unfinished_notes().collect();
            lines.first()?;
        }
        Some(())
    };
    let _ = tokio::time::timeout(ANSWER_MAX, ask).await;
    lines
}

pub(crate) fn text(lines: &[String]) -> String {
    lines.iter().map(|line| format!("backfill: {}\n", output::escape(line))).collect()
}
