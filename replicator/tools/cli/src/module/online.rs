//! Downloads a replica's image (state snapshot) and the log entries after it, for a local replay.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use replicator_backup::{download_module, download_snapshot};
use replicator_client::Client;
use replicator_machine::{Command, Entry};
use replicator_offline::{DownloadedHistory, History as _, HistoryEntry, InMemoryHistory, PointInTime};
use replicator_proto::replicator::v1 as pb;
use replicator_storage::restrict_umask;
use replicator_types::{LogIndex, Position, codec};
use tonic::{Code, Status};

use crate::{
    ClusterArgs, Failure,
    output::{self, Format},
    snapshot::online::choose_avoiding,
    status::{answers, warn_if_old},
};

/// How long to wait for a lagging replica that makes no progress. Each newly applied entry resets the timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A replay of fewer entries than this is too short to be worth a temporary image.
const SHORT_REPLAY_ENTRIES: u64 = 2_000;
/// How many bytes of memory an image covers in about the time that the replay of one entry takes.
const IMAGE_BYTES_PER_ENTRY: u64 = 8 << 10;

/// How far a downloaded history must reach back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only the present state is needed. After a long log, start at a temporary image, and otherwise at the newest.
    Present,
    /// Start at the newest image, which minimises the download.
    NewestImage,
    /// Start early enough to rebuild the state after this entry.
    Index(LogIndex),
    /// Start early enough to rebuild the state at this time, in microseconds since 1970.
    Time(i64),
    /// Start at the log's first entry, or else at the oldest image after which the log is complete.
    Farthest,
}

/// A running replica whose history is read.
pub(crate) struct Replica {
    client: Client,
    endpoint: String,
    pub(crate) status: pb::StatusResponse,
    /// The highest applied index of any replica when this replica was chosen. Downloads try to reach it.
    applied: LogIndex,
    format: Format,
}

impl Replica {
    /// Chooses the replica named `node`, or else the preferred replica, which is usually a follower.
    pub(crate) async fn choose(cluster: &ClusterArgs, node: Option<&str>) -> Result<Self, Failure> {
        Self::choose_avoiding(cluster, node, &[]).await
    }

    /// Like [`choose`](Self::choose), but uses the replicas named in `failed` only as a last resort.
    pub(super) async fn choose_avoiding(
        cluster: &ClusterArgs,
        node: Option<&str>,
        failed: &[String],
    ) -> Result<Self, Failure> {
        restrict_umask();
        let (client, nodes) = cluster.find_nodes(node).await?;
        let endpoint = choose_avoiding(&nodes, node, failed)?;
        let status = answers(&nodes).find(|(at, _)| *at == endpoint).expect("the chosen node has answered").1;
        let peers = answers(&nodes).filter(|(_, peer)| !peer.witness && peer.cluster_id == status.cluster_id);
        let applied = LogIndex(peers.map(|(_, peer)| peer.applied_log_index).max().unwrap_or_default());
        Ok(Self { applied, ..Self::at(&client, endpoint, status, cluster.output.output) })
    }

    pub(crate) fn at(client: &Client, endpoint: &str, status: &pb::StatusResponse, format: Format) -> Self {
        warn_if_old(status, format);
        let applied = LogIndex(status.applied_log_index);
        Self { client: client.clone(), endpoint: endpoint.to_owned(), status: status.clone(), applied, format }
    }

    /// Downloads the history from `reach` on, or from as early as the replica has it.
    pub(crate) async fn download(&self, reach: Reach) -> Result<DownloadedHistory, Failure> {
        let entries = self.status.applied_log_index.saturating_sub(self.status.snapshot_log_index);
        let is_replay_long = entries >= SHORT_REPLAY_ENTRIES.max(self.status.memory_bytes / IMAGE_BYTES_PER_ENTRY);
        if reach == Reach::Present && is_replay_long {
            match self.download_from_image(reach).await {
                // The replica may be busy with another image, or lack disk space. The replay gives the same state.
                Err(Failure::Failed(error)) if error.is::<Status>() => {}
                history => return history,
            }
        }
        let reach = if reach == Reach::Present { Reach::NewestImage } else { reach };
        if self.status.snapshot_log_index > 0 && reach != Reach::Farthest {
            let history = self.download_from_image(reach).await?;
            let reaches = match reach {
                Reach::Index(index) => history.earliest_start() <= Some(index),
                Reach::Time(time_us) => matches!(
                    PointInTime::find(&history, time_us)?,
                    PointInTime::Within { .. } | PointInTime::TooLate { last_us: Some(_) }
                ),
                Reach::Present | Reach::NewestImage | Reach::Farthest => true,
            };
            if reaches {
                return Ok(history);
            }
        }
        let mut history = DownloadedHistory::after(InMemoryHistory::default())?;
        match self.catch_up(&mut history, self.applied).await {
            Err(Failure::Failed(error)) if is_purged(&error) => self.download_from_image(Reach::Farthest).await,
            done => done.map(|()| history),
        }
    }

    async fn download_from_image(&self, reach: Reach) -> Result<DownloadedHistory, Failure> {
        let newest = matches!(reach, Reach::Present | Reach::NewestImage);
        let request = pb::SaveSnapshotRequest {
            newest,
            oldest: !newest,
            temporary: reach == Reach::Present,
            latest_log_index: if let Reach::Index(index) = reach { Some(index.0) } else { None },
            latest_time_us: if let Reach::Time(time_us) = reach { Some(time_us) } else { None },
        };
        let mut admin = self.client.admin(&self.endpoint).await?;
        let saved = download_snapshot(&mut admin, request, &output::byte_bar("downloading")).await?;
        let mut history = DownloadedHistory::after(InMemoryHistory::from_saved_snapshot(saved)?)?;
        match self.catch_up(&mut history, self.applied).await {
            Err(Failure::Failed(error)) if is_purged(&error) => {
                Err(error.context("the node has taken another image meanwhile; try again").into())
            }
            done => done.map(|()| history),
        }
    }

    /// Appends the replica's later entries to `history`. Waits for the index `wanted` while the replica makes progress,
    /// and otherwise only prints a note.
    pub(crate) async fn catch_up(&self, history: &mut DownloadedHistory, wanted: LogIndex) -> Result<(), Failure> {
        self.read_entries(history).await?;
        let mut end = Instant::now() + STALL_TIMEOUT;
        while history.committed() < Some(wanted) {
            if Instant::now() > end {
                let (node, next) = (&self.status.node_id, LogIndex::after(history.last()));
                output::print_remark(
                    self.format,
                    &format!("{node} lags behind: entries {next} to {wanted} are left out"),
                );
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let before = history.committed();
            self.read_entries(history).await?;
            if history.committed() > before {
                end = Instant::now() + STALL_TIMEOUT;
            }
        }
        Ok(())
    }

    /// Lets the replica purge the log entries that it retains for this reader. If this fails, the hold expires after a
    /// minute.
    pub(crate) async fn release_log(&self) {
        let releasing = async {
            let request = pb::ReadLogRequest { from_log_index: u64::MAX };
            self.client.admin(&self.endpoint).await.ok()?.read_log(request).await.ok()
        };
        let _ = tokio::time::timeout(STALL_TIMEOUT, releasing).await;
    }

    /// Appends the replica's applied entries to `history`, and downloads the modules that they refer to.
    async fn read_entries(&self, history: &mut DownloadedHistory) -> Result<(), Failure> {
        let from = LogIndex::after(history.last()).0;
        let mut admin = self.client.admin(&self.endpoint).await?;
        let mut batches = admin.read_log(pb::ReadLogRequest { from_log_index: from }).await?.into_inner();
        let (bar, mut named) = (output::bar("reading", 1, output::ENTRIES), BTreeSet::new());
        loop {
            let batch = batches.message().await?.ok_or_else(|| anyhow!("the node ended the transfer early"))?;
            if batch.entries.is_empty() {
                break;
            }
            bar.set_length((batch.to_log_index + 1).saturating_sub(from));
            bar.inc(batch.entries.len() as u64);
            let entries = batch.entries.into_iter().map(|entry| HistoryEntry {
                position: Position::new(entry.epoch, entry.log_index),
                entry: (!entry.own).then_some(entry.entry),
            });
            let entries: Vec<_> = entries.collect();
            for entry in entries.iter().filter_map(|logged| logged.entry.as_deref()) {
                match codec::decode::<Entry>(entry).context("the node sent an entry that can't be read")?.command {
                    Command::Activate { module, .. } => named.insert(module),
                    Command::Genesis(genesis) => named.insert(genesis.module),
                    _ => false,
                };
            }
            history.append(&entries)?;
        }
        named.retain(|hash| history.modules().module(hash).is_none());
        for hash in named {
            match download_module(&mut admin, &hash.0).await {
                Ok(module) => history.add_module(module),
                // A rejected activation may refer to a module that no node has. If the module is needed, the replay
                // reports it.
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok(())
    }
}

/// Whether `error` means that the node has purged the requested log entries.
fn is_purged(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::OutOfRange)
}
