//! Downloads a replica's newest image and the log entries after it, for a comparison on this machine.

use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use replicator_client::Client;
use replicator_machine::{Command, Entry, ModuleSource};
use replicator_offline::{History as _, HistoryEntry, InMemoryHistory, Modules, PointInTime};
use replicator_proto::replicator::v1 as pb;
use replicator_storage::{SavedSnapshot, restrict_umask};
use replicator_types::{LogIndex, Position, codec};
use tempfile::NamedTempFile;
use tonic::Code;

use super::store;
use crate::{
    ClusterArgs, Failure,
    output::{self, Format},
    signals::run_until_signal,
    snapshot::online::{choose, fetch},
    status::answers,
};

/// The most bytes of log entries kept in memory. The comparison ends where this limit is reached.
const ENTRIES_BYTES_MAX: usize = 2 << 30;

/// Where a downloaded history begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// At the newest image, so that little has to be read.
    NewestImage,
    /// As early as possible: at the log's first entry, or at the oldest image after which the node has the whole log.
    Farthest,
}

/// Downloads the latest part of the history of the replica `node`, by default of one that isn't the primary.
pub(super) async fn download_history(cluster: &ClusterArgs, node: Option<&str>) -> Result<InMemoryHistory, Failure> {
    let (client, endpoint, latest) = choose_replica(cluster, node).await?;
    download(&client, &endpoint, latest, cluster.output.output).await
}

/// Downloads the history of the replica `node` from the time `since_us` on, in microseconds since 1970. Without this
/// time, or if its history doesn't go back that far, downloads all of it.
pub(crate) async fn download_history_since(
    cluster: &ClusterArgs,
    node: Option<&str>,
    since_us: Option<i64>,
) -> Result<InMemoryHistory, Failure> {
    let (client, endpoint, latest) = choose_replica(cluster, node).await?;
    let format = cluster.output.output;
    if let (Some(since_us), Reach::NewestImage) = (since_us, latest) {
        let history = download(&client, &endpoint, latest, format).await?;
        if let PointInTime::Within { .. } | PointInTime::TooLate { last_us: Some(_) } =
            PointInTime::find(&history, since_us)?
        {
            return Ok(history);
        }
    }
    download(&client, &endpoint, Reach::Farthest, format).await
}

/// Returns the address of the replica `node`, and where the latest part of its history begins.
async fn choose_replica(cluster: &ClusterArgs, node: Option<&str>) -> Result<(Client, String, Reach), Failure> {
    restrict_umask();
    let (client, nodes) = cluster.survey().await?;
    let endpoint = choose(&nodes, node)?.to_owned();
    let has_image = answers(&nodes).any(|(at, status)| at == endpoint && status.snapshot_log_index > 0);
    let latest = if has_image { Reach::NewestImage } else { Reach::Farthest };
    Ok((client, endpoint, latest))
}

/// Downloads the history of the node at `endpoint`.
pub(crate) async fn download(
    client: &Client,
    endpoint: &str,
    reach: Reach,
    format: Format,
) -> Result<InMemoryHistory, Failure> {
    let read = async |from: LogIndex| read(client, endpoint, from, format).await;
    let is_farthest = reach == Reach::Farthest;
    if is_farthest && let Ok(entries) = read(LogIndex(0)).await? {
        let modules = download_named_modules(client, endpoint, &Modules::default(), &entries).await?;
        return Ok(InMemoryHistory::default().followed_by(entries, modules)?);
    }
    let file = NamedTempFile::new().context("can't write into the folder for temporary files")?;
    // An older program doesn't know `oldest`. It must not take a new image, which would let it purge more of its log.
    let request = pb::SaveSnapshotRequest { newest: true, oldest: is_farthest };
    run_until_signal(fetch(client, endpoint, request, file.path())).await??;
    let saved = SavedSnapshot::open(file.path()).and_then(InMemoryHistory::from_saved_snapshot)?;
    drop(file); // The open file stays readable after its name is deleted.
    let next = LogIndex::after(saved.last());
    match read(next).await? {
        Ok(entries) => {
            let modules = download_named_modules(client, endpoint, &*saved.modules(), &entries).await?;
            Ok(saved.followed_by(entries, modules)?)
        }
        Err(purged) => Err(anyhow!("{purged}: the node has taken another image meanwhile; try again").into()),
    }
}

/// Downloads the modules that log entries name and that aren't known yet.
async fn download_named_modules(
    client: &Client,
    endpoint: &str,
    known: &dyn ModuleSource,
    entries: &[HistoryEntry],
) -> anyhow::Result<Vec<Bytes>> {
    let mut named = BTreeSet::new();
    for entry in entries.iter().filter_map(|logged| logged.entry.as_deref()) {
        match codec::decode::<Entry>(entry).context("the node sent an entry that can't be read")?.command {
            Command::Activate { module, .. } => named.insert(module),
            Command::Genesis(genesis) => named.insert(genesis.module),
            _ => false,
        };
    }
    let mut modules = Vec::new();
    for hash in named.into_iter().filter(|hash| known.module(hash).is_none()) {
        match store::fetch(&mut client.admin(endpoint).await?, &hash.0).await {
            Ok(module) => modules.push(module),
            // A refused activation may name a module that nobody has. If the module is needed after all, the comparison
            // reports that it is missing.
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(modules)
}

/// Downloads the log entries from `from` on. The inner result is an error if the node has purged them.
async fn read(
    client: &Client,
    endpoint: &str,
    from: LogIndex,
    format: Format,
) -> Result<Result<Vec<HistoryEntry>, String>, Failure> {
    let request = pb::ReadLogRequest { from_log_index: from.0 };
    let mut batches = match client.admin(endpoint).await?.read_log(request).await {
        Ok(batches) => batches.into_inner(),
        Err(status) if status.code() == Code::OutOfRange => return Ok(Err(status.message().to_owned())),
        Err(status) => return Err(status.into()),
    };
    let bar = output::bar("reading", 1, output::ENTRIES);
    let (mut entries, mut bytes) = (Vec::new(), 0);
    loop {
        let batch = batches.message().await?;
        let batch = batch.ok_or_else(|| anyhow!("the node ended the transfer early"))?;
        if batch.entries.is_empty() {
            break;
        }
        bar.set_length((batch.to_log_index + 1).saturating_sub(from.0));
        bytes += batch.entries.iter().map(|entry| entry.entry.len()).sum::<usize>();
        entries.extend(batch.entries.into_iter().map(|entry| HistoryEntry {
            position: Position::new(entry.epoch, entry.log_index),
            entry: (!entry.own).then_some(entry.entry),
        }));
        bar.set_position(entries.len() as u64);
        if bytes > ENTRIES_BYTES_MAX {
            let held = output::bytes(bytes as u64);
            output::print_remark(
                format,
                &format!("{held} of entries were read, as many as are kept; the others are left out"),
            );
            break;
        }
    }
    Ok(Ok(entries))
}
