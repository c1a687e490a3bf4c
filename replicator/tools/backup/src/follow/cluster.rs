//! The RPCs that the backup process makes to nodes, as a trait that tests implement without a network.

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use replicator_client::{Client, proto as pb};
use replicator_storage::SavedSnapshot;
use replicator_types::ModuleHash;
use tonic::Status;

use crate::{HistoryId, download_module, download_snapshot, error::describe};

pub(crate) type LogBatches = BoxStream<'static, Result<pb::ReadLogResponse, Status>>;

/// The nodes of a cluster, by their client addresses.
#[tonic::async_trait]
pub(crate) trait Cluster: Send + Sync {
    /// Returns the node addresses that the operator has configured.
    fn endpoints(&self) -> Vec<String>;

    async fn report(&self, node: &str, report: pb::ReportBackupRequest) -> anyhow::Result<pb::ReportBackupResponse>;

    /// Reads the applied entries from the index `from` on. Fails with `OUT_OF_RANGE` if that entry is purged.
    async fn read_log(&self, node: &str, history: HistoryId, from: u64) -> Result<LogBatches, Status>;

    async fn read_module(&self, node: &str, hash: ModuleHash) -> Result<Bytes, Status>;

    /// Downloads a snapshot of the node's current state, or its newest existing snapshot if `newest`.
    async fn save(&self, node: &str, newest: bool) -> anyhow::Result<SavedSnapshot>;
}

#[tonic::async_trait]
impl Cluster for Client {
    fn endpoints(&self) -> Vec<String> {
        Self::endpoints(self)
    }

    async fn report(&self, node: &str, report: pb::ReportBackupRequest) -> anyhow::Result<pb::ReportBackupResponse> {
        Ok(self.admin(node).await?.report_backup(report).await?.into_inner())
    }

    async fn read_log(&self, node: &str, history: HistoryId, from: u64) -> Result<LogBatches, Status> {
        let (cluster_id, lineage) = (history.cluster.0.to_vec().into(), history.lineage.0);
        let request = pb::ReadBackupLogRequest { cluster_id, lineage, from_log_index: from };
        let mut admin = self.admin(node).await.map_err(|error| Status::unavailable(describe(&error)))?;
        Ok(admin.read_backup_log(request).await?.into_inner().boxed())
    }

    async fn read_module(&self, node: &str, hash: ModuleHash) -> Result<Bytes, Status> {
        let mut admin = self.admin(node).await.map_err(|error| Status::unavailable(describe(&error)))?;
        download_module(&mut admin, &hash.0).await
    }

    async fn save(&self, node: &str, newest: bool) -> anyhow::Result<SavedSnapshot> {
        let request = pb::SaveSnapshotRequest { newest, ..Default::default() };
        download_snapshot(&mut self.admin(node).await?, request, &|_, _| {}).await
    }
}
