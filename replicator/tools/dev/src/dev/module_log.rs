//! Prints what the nodes log about the module.

use replicator_cluster::Cluster;

use crate::demo::print_line;

/// Substring of log lines about the module's outbound HTTP requests. Only the primary logs them.
const FETCHES: &str = "of the module";
/// Substring of log lines from queries. Only the node that serves the query logs them.
const QUERIES: &str = " INFO query: ";
/// Substring of log lines about requests to routes. Only the node that has received the request logs them.
const ROUTES: &str = "a route's request";

/// Tails the nodes' log files, keeping a read offset for each.
#[derive(Debug)]
pub(super) struct ModuleLog {
    read_bytes: Vec<usize>,
}

impl ModuleLog {
    /// Starts tailing at the current end of each node's log file.
    pub(super) fn follow(cluster: &Cluster) -> Self {
        Self { read_bytes: cluster.iter().map(|node| node.log_bytes()).collect() }
    }

    /// Prints new log lines about the module. Lines that every replica logs are printed only for the first node.
    pub(super) fn print_new_lines(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        for (index, (node, read)) in cluster.iter().zip(&mut self.read_bytes).enumerate() {
            if node.log_bytes() <= *read {
                continue;
            }
            let new = node.log_since(*read)?;
            let complete = new.rfind('\n').map_or(0, |end| end + 1);
            *read += complete;
            for line in new[..complete].lines().filter(|line| is_shown(line, index == 0)) {
                // Omit the timestamp.
                print_line(format_args!("  {}", line.split_once("Z ").map_or(line, |(_, line)| line.trim())));
            }
        }
        Ok(())
    }
}

fn is_shown(line: &str, is_first_node: bool) -> bool {
    line.contains(FETCHES)
        || line.contains(QUERIES)
        || line.contains(ROUTES)
        || is_first_node && (line.contains(" INFO ") || line.contains("the module"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_all_nodes_are_shown_once() {
        let trap = "2026-12-22T10:00:00Z  WARN the module trapped; its effects were rolled back traps=1";
        let fetch = "2026-12-22T10:00:00Z  WARN a request of the module to mail.example has failed: no answer in time";
        let query = "2026-12-22T10:00:00Z  INFO query: hello index=7";
        let route = "2026-12-22T10:00:00Z  WARN a route's request was undone status=500";
        assert_eq!([trap, fetch, query, route].map(|line| is_shown(line, true)), [true, true, true, true]);
        assert_eq!([trap, fetch, query, route].map(|line| is_shown(line, false)), [false, true, true, true]);
    }
}
