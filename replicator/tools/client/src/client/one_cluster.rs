//! Refuses configured addresses that lead to several clusters, since a client would write to one or the other at
//! random.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use futures::future::join_all;
use replicator_proto::replicator::v1 as pb;
use tokio::time::timeout;

use super::Client;
use crate::error::{Error, Result};

/// How long a node may take to name its cluster's history. A slower node isn't compared with the others. No call
/// fails by this limit, and a longer one would delay the first call of each client while a node is frozen.
const PATIENCE: Duration = Duration::from_millis(250);

impl Client {
    /// Checks that all configured nodes which serve clients share one history. Does nothing after a successful check.
    ///
    /// # Errors
    /// [`Error::SeveralClusters`].
    pub(super) async fn check_one_cluster(&self) -> Result<()> {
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

    /// Returns the lineage of the history that the node at `address` serves. None if the node serves none, doesn't
    /// answer in time, or is of an older release.
    async fn lineage_at(&self, address: &str) -> Option<u64> {
        let ask = async {
            let mut node = self.node(address).await.ok()?;
            let described = node.describe_application(pb::DescribeApplicationRequest {}).await.ok()?;
            Some(described.into_inner().lineage)
        };
        timeout(PATIENCE, ask).await.ok().flatten().filter(|lineage| *lineage != 0)
    }
}
