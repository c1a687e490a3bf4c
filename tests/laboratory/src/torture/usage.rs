//! Watches how much disk space the nodes use during a torture run.

use std::time::Duration;

use replicator_cluster::Cluster;

use super::run::{Run, Tasks};
use crate::nodes::used_bytes;

/// Pause between samples of a node's disk usage and latest image.
const PERIOD: Duration = Duration::from_millis(100);

/// Watches every node until the tasks are aborted.
pub(super) fn watch(run: &Run, cluster: &Cluster) -> Tasks {
    let mut tasks = Tasks::new();
    for (node, process) in cluster.iter().enumerate() {
        let (run, client) = (run.clone(), cluster.observer().clone());
        let (endpoint, data_dir) = (process.client_address.clone(), process.data_dir.clone());
        tasks.spawn(async move {
            loop {
                let folder = data_dir.clone();
                let bytes = tokio::task::spawn_blocking(move || used_bytes(&folder)).await?;
                // Log index of the node's latest image, or 0 if it has none or doesn't respond.
                let image = client.status(&endpoint, false).await.map_or(0, |status| status.snapshot_log_index);
                {
                    let mut statistics = run.statistics();
                    statistics.folder_bytes_max = statistics.folder_bytes_max.max(bytes);
                    if image > 0 {
                        statistics.images.insert((node, image));
                    }
                }
                tokio::time::sleep(PERIOD).await;
            }
        });
    }
    tasks
}
