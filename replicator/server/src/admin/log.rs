//! Streams a replica's log to operators' tools, and receives the progress reports of a continuous backup.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use replicator_machine::engine_fingerprint;
use replicator_node::{LogReading, Node, ReadLogError, backup_stores::StoreRecord};
use replicator_proto::replicator::v1 as pb;
use replicator_types::{ClusterId, Lineage, LogIndex, codec};
use tonic::Status;

use super::{ResponseStream, refused};

const STORE_RECORD_BYTES_MAX: usize = 48 << 10;

pub(super) fn read(node: &Node, from: LogIndex) -> Result<ResponseStream<pb::ReadLogResponse>, Status> {
    node.read_log(from).map(batches).map_err(log_unreadable)
}

/// Like [`read`], with the digests that a replay of the entries must reproduce.
pub(super) fn read_for_backup(
    node: Arc<Node>,
    request: &pb::ReadBackupLogRequest,
) -> Result<ResponseStream<pb::ReadLogResponse>, Status> {
    if !is_history(node.status().cluster, &request.cluster_id, request.lineage) {
        return Err(refused("this node belongs to another cluster or history"));
    }
    let reading = node.read_log(LogIndex(request.from_log_index)).map_err(log_unreadable)?;
    Ok(Box::pin(batches(reading.without_reservation()).map(move |batch| {
        let mut batch = batch?;
        if let Some((first, last)) = batch.entries.first().zip(batch.entries.last()) {
            let digests = node.trusted_digests(LogIndex(first.log_index), LogIndex(last.log_index)).map_err(refused)?;
            batch.digests.extend(digests.iter().map(|at| pb::LoggedDigest {
                log_index: at.index.0,
                digest: at.digest.0,
                checkpoint_hash: at.state.map(|hash| hash.0),
            }));
        }
        Ok(batch)
    })))
}

pub(super) fn report_backup(node: &Node, report: &pb::ReportBackupRequest) -> Result<pb::ReportBackupResponse, Status> {
    let (status, stored) = (node.status(), LogIndex(report.stored_log_index));
    let applied = status.applied.index().filter(|_| status.applied.active_module().is_some());
    let Some(((cluster, lineage), applied)) = status.cluster.zip(applied) else {
        return Err(refused("this node has no state: it is a witness, new, or starting"));
    };
    let digests = node.trusted_digests(stored, stored).map_err(refused)?;
    // Encode the stores before applying this report, so that the backup command can detect a data directory that was
    // rolled back.
    let known = node.images.backup_stores();
    let (stores, verifications) = (codec::encode(&known).into(), codec::encode(&known.verifications()).into());
    if is_history(status.cluster, &report.cluster_id, report.lineage) {
        let record = decode_store(&report.store)?;
        let age = report.age_ms.map(Duration::from_millis);
        let relayed = codec::decode(&report.verifications).unwrap_or_default();
        node.images.record_backup_report(report.reader_id, stored, record, age, &relayed).map_err(refused)?;
    }
    let replicas =
        status.members.into_iter().filter(|(member, _)| !member.witness && !member.client_address.is_empty());
    Ok(pb::ReportBackupResponse {
        cluster_id: Bytes::copy_from_slice(&cluster.0),
        lineage: lineage.0,
        time_us: node.environment.clock.now_us(),
        ready: node.is_ready() || status.applied.awaited_engine.is_some(),
        committed_log_index: status.committed.max(applied).0,
        applied_log_index: applied.0,
        stored_digest: digests.first().map(|at| at.digest.0),
        erasure_log_index: status.applied.last_erasure.index.0,
        engine: status.applied.awaited_engine.unwrap_or_else(engine_fingerprint),
        replica_addresses: replicas.map(|(member, _)| member.client_address).collect(),
        stores,
        verifications,
        lineages: status.applied.lineages.iter().map(|lineage| lineage.0).collect(),
    })
}

pub(super) fn decode_store(encoded: &[u8]) -> Result<StoreRecord, Status> {
    if encoded.len() > STORE_RECORD_BYTES_MAX {
        return Err(Status::invalid_argument(format!("the record of a store exceeds {STORE_RECORD_BYTES_MAX} bytes")));
    }
    codec::decode(encoded).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn is_history(own: Option<(ClusterId, Lineage)>, cluster_id: &[u8], lineage: u64) -> bool {
    own.is_some_and(|(own_cluster, own_lineage)| own_cluster.0 == cluster_id && own_lineage.0 == lineage)
}

fn batches(reading: LogReading) -> ResponseStream<pb::ReadLogResponse> {
    Box::pin(stream::try_unfold(reading, async |mut reading| {
        let batch = reading.next().await.map_err(log_unreadable)?;
        Ok(batch.map(|batch| {
            let entries = batch.into_iter().map(|(position, entry)| pb::LoggedEntry {
                log_index: position.index.0,
                epoch: position.epoch.0,
                own: entry.is_none(),
                entry: entry.unwrap_or_default(),
            });
            let (entries, to_log_index) = (entries.collect(), reading.until.0);
            (pb::ReadLogResponse { entries, to_log_index, digests: Vec::new() }, reading)
        }))
    }))
}

fn log_unreadable(error: ReadLogError) -> Status {
    match error {
        error @ ReadLogError::Purged { .. } => Status::out_of_range(error.to_string()),
        error @ ReadLogError::NotReady(_) => Status::failed_precondition(error.to_string()),
        error => Status::internal(error.to_string()),
    }
}
