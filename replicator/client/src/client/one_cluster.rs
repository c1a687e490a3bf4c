//! Rejects endpoint lists that span several clusters, because writes would go to a random cluster.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use futures::future::join_all;
use replicator_proto::replicator::v1 as pb;
use tokio::time::timeout;

use super::Client;
use crate::error::{Error, Result};

/// Timeout for asking a node for its lineage (the id of its cluster's history). A slower node is left out of the check.
/// A longer timeout would delay each client's first call while a node is frozen.
const LINEAGE_TIMEOUT: Duration = Duration::from_millis(250);

impl Client {
    /// Checks that all configured nodes that serve clients report the same lineage. Does nothing after a successful
    /// check.
    ///
    /// # Errors
    /// [`Error::SeveralClusters`].
    pub(crate) async fn check_one_cluster(&self) -> Result<()> {
        let (addresses, has_checked) = (self.endpoints(), &self.shared.has_checked_clusters);
        if addresses.len() < 2 || has_checked.load(Ordering::Relaxed) {
            return Ok(());
        }
        let lineages = join_all(addresses.iter().map(|address| self.lineage_at(address))).await;
        let mut clusters: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (lineage, address) in lineages.into_iter().zip(&addresses) {
            if let Some(lineage) = lineage {
                clusters.entry(lineage).or_default().push(address);
            }
        }
        if clusters.len() < 2 {
            has_checked.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let clusters: Vec<String> = clusters.values().map(|addresses| addresses.join(", ")).collect();
        Err(Error::SeveralClusters { clusters })
    }

    /// Returns the lineage of the node at `address`. `None` if the node isn't serving clients, or times out.
    async fn lineage_at(&self, address: &str) -> Option<u64> {
        let ask = async {
            let mut node = self.node(address).await.ok()?;
            let described = node.describe_application(pb::DescribeApplicationRequest {}).await.ok()?;
            Some(described.into_inner().lineage)
        };
        timeout(LINEAGE_TIMEOUT, ask).await.ok().flatten().filter(|lineage| *lineage != 0)
    }
}
