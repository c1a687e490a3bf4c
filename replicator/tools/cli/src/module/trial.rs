//! `module check` and `module diff` for `replicator dev`, which runs them after each saved change.
//!
//! They run in its process, because that has checked and compiled the module's code already. For a large module, another
//! process would spend more time on that than on its work.

use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use replicator_client::Client;
use replicator_machine::keep_memory_once;
pub use replicator_offline::check::{Finding, Report};
use replicator_offline::{History as _, OfflineError, check::Workload, module_comparison::compare_modules};
use replicator_proto::replicator::v1 as pb;
use replicator_types::LogIndex;

pub use super::check::{finding_style, judge};
use super::{
    losses::loss_text,
    online::{Reach, Replica},
};
use crate::{Failure, output::Format, replay::source::on_machine_thread};

/// Module memory size from which a comparison optimises for memory use instead of speed.
const LARGE_MEMORY_BYTES: u64 = 64 << 20;

/// Checks `module` with `requests` generated requests.
///
/// # Errors
/// If the check itself can't run. The module's problems are in the report instead.
pub async fn check(module: Bytes, requests: u64, config: Bytes) -> Result<Report, Failure> {
    in_background(move || {
        let workload = Workload::Generated { requests, given: Vec::new(), config };
        Ok(replicator_offline::check::check(&module, &workload, &mut |_| {})?)
    })
    .await
}

/// The result of [`compare`].
#[derive(Debug)]
pub struct Comparison {
    /// The output of `module diff`.
    pub text: String,
    /// Whether `module activate` would ask about a loss.
    pub has_loss: bool,
}

/// Compares `module` with the active module over a replica's `last` entries.
///
/// # Errors
/// If the replica's history can't be read, or if the module can't take over its state.
pub async fn compare(
    client: &Client,
    (endpoint, status): (&str, &pb::StatusResponse),
    module: Bytes,
    last: u64,
) -> Result<Comparison, Failure> {
    if status.memory_bytes >= LARGE_MEMORY_BYTES {
        keep_memory_once();
    }
    let history = Replica::at(client, endpoint, status, Format::Table).download(Reach::NewestImage).await?;
    in_background(move || {
        let until = history.committed().ok_or(OfflineError::Empty)?;
        let entries = LogIndex(until.0.saturating_sub(last))..=until;
        let compared = compare_modules(&history, module, entries, &mut |_| {}, &mut || {})?;
        let has_loss = loss_text(&compared.new.1, &compared.losses, &compared.stranded).is_some();
        Ok(Comparison { text: super::diff::text(&compared, Duration::ZERO), has_loss })
    })
    .await
}

async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(|| on_machine_thread(work)).await.map_err(|error| anyhow!(error))?
}
