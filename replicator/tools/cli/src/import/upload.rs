//! Uploads the data of an import into the module's staging buffer, and sends the request that imports it.

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use replicator_machine::limits::{Limit, MEMORY_PAGES_MAX, memory_advice};
use replicator_proto::replicator::v1 as pb;
use serde_json::Value;

use crate::{
    ClusterArgs, Failure, output, run_until_signal,
    sql::{
        live::{LiveTables, OutcomeUnknown},
        protocol::Call,
        writer::{Effort, TableWriter, new_id},
    },
};

/// Maximum data per staging request. Larger chunks would delay users' requests for longer.
const CHUNK_BYTES_MAX: u64 = 1 << 20;
/// Bytes reserved in a staging request for the JSON line that precedes the chunk.
const HEAD_BYTES: u64 = 128;
const PAGE_BYTES: u64 = 64 << 10;

/// Data to be staged in a module. The module deduplicates requests by `id`, so retries after a failover are safe.
pub(super) struct Upload<'a> {
    id: String,
    data: &'a [u8],
    chunk_bytes: usize,
}

impl<'a> Upload<'a> {
    /// Fails if the data can't fit into the module's memory.
    pub(super) async fn new(cluster: &ClusterArgs, data: &'a [u8]) -> Result<Self, Failure> {
        let listed = cluster.call_any_replica(async |mut admin| admin.list_limits(pb::ListLimitsRequest {}).await);
        let limits = listed.await?.limits;
        let value = |limit: Limit| {
            let found = limits.iter().find(|listed| listed.name == limit.name());
            found.map(|found| found.value).with_context(|| format!("the node doesn't tell its {}", limit.name()))
        };
        let memory_bytes = value(Limit::MemoryPages)? * PAGE_BYTES;
        if data.len() as u64 > memory_bytes {
            let (data, memory) = (output::bytes(data.len() as u64), output::bytes(memory_bytes));
            let advice = memory_advice(value(Limit::MemoryPages)? == u64::from(MEMORY_PAGES_MAX));
            return Err(anyhow!("the data has {data}, and the module's memory at most {memory}; {advice}").into());
        }
        let chunk_bytes = value(Limit::RequestBytes)?.saturating_sub(HEAD_BYTES).clamp(1, CHUNK_BYTES_MAX);
        Ok(Self { id: new_id(), data, chunk_bytes: chunk_bytes.try_into()? })
    }

    pub(super) fn id(&self) -> String {
        self.id.clone()
    }

    /// Fails unless the operator accepts the loss of the rows that the import `call` replaces. Uploads nothing.
    pub(super) async fn confirm(
        &self,
        writer: &mut TableWriter<'_>,
        call: &Call,
        effort: Effort,
    ) -> anyhow::Result<()> {
        let staging = self.chunks().map(|(offset, chunk)| self.chunk_request(offset, chunk));
        run_until_signal(writer.confirm_import(staging, call, effort)).await.flatten()
    }

    pub(super) async fn stage(&self, writer: &mut TableWriter<'_>) -> anyhow::Result<()> {
        match run_until_signal(self.send_chunks(&mut writer.tables)).await.flatten() {
            // Staged data isn't in any table, so it doesn't matter whether the last chunk has arrived.
            Err(error) if error.is::<OutcomeUnknown>() => {
                Err(anyhow!("the cluster doesn't answer: `replicator status` says why"))
            }
            staged => staged,
        }
    }

    /// Sends the call that makes the import take effect, and returns its log index.
    pub(super) async fn conclude(
        &self,
        writer: &mut TableWriter<'_>,
        call: Call,
        effort: Effort,
    ) -> anyhow::Result<u64> {
        Ok(run_until_signal(writer.execute(call, effort)).await.context(OutcomeUnknown)??.1)
    }

    /// Stages the data, and imports it in a single request, however long that takes. Returns the module's response and
    /// its log index.
    pub(super) async fn import_at_once(self, writer: &mut TableWriter<'_>, call: Call) -> anyhow::Result<(Value, u64)> {
        self.confirm(writer, &call, Effort::Unknown).await?;
        let imported = match self.stage(writer).await {
            Ok(()) => run_until_signal(writer.execute(call, Effort::Unknown)).await.context(OutcomeUnknown).flatten(),
            Err(error) => Err(error),
        };
        self.end(writer, imported).await
    }

    /// Returns `imported`. If the import has definitely failed, frees the staged data first.
    pub(super) async fn end<T>(self, writer: &mut TableWriter<'_>, imported: anyhow::Result<T>) -> anyhow::Result<T> {
        if imported.as_ref().is_err_and(|error| !error.is::<OutcomeUnknown>()) {
            // Ignore errors: the next import or module swap frees the data anyway.
            let end = Call::Stage { id: self.id(), offset: 0, is_end: true };
            let _ = run_until_signal(writer.tables.execute(&end, true)).await;
        }
        imported
    }

    async fn send_chunks(&self, tables: &mut LiveTables) -> anyhow::Result<()> {
        let bar = output::bar("uploading", self.data.len() as u64, output::BYTES);
        for (offset, chunk) in self.chunks() {
            tables.execute_idempotent(self.chunk_request(offset, chunk)).await?;
            bar.inc(chunk.len() as u64);
        }
        Ok(())
    }

    /// Returns each chunk of the data with its offset. Empty data has one empty chunk.
    fn chunks(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let offsets = (0..self.data.len().max(1)).step_by(self.chunk_bytes);
        offsets.map(|offset| (offset, &self.data[offset..self.data.len().min(offset + self.chunk_bytes)]))
    }

    fn chunk_request(&self, offset: usize, chunk: &[u8]) -> Bytes {
        [&Call::Stage { id: self.id(), offset, is_end: false }.encode()[..], b"\n", chunk].concat().into()
    }
}
