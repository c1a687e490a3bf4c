//! Reads the next piece of the log from a replica.

use std::time::Duration;

use anyhow::bail;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use replicator_client::proto as pb;
use replicator_machine::{Command, Entry};
use replicator_offline::{HistoryEntry, RecordedDigest};
use replicator_types::{Digest, LogIndex, ModuleHash, Position};
use tokio::{sync::Notify, time::timeout};
use tonic::{Code, Status};

use super::{Offers, Tail, cluster::LogBatches};
use crate::{
    Moment,
    error::describe,
    names::PieceName,
    piece::{Piece, find_difference, time_after},
};

/// A log piece is cut once its entries use this much memory.
const PIECE_BYTES: usize = 4 << 20;
/// If no entries arrive for this long, a hedged read is sent to the next replica.
const HEDGE_AFTER: Duration = Duration::from_millis(400);
/// Timeout for the next batch of entries. It catches a replica whose connection is alive but whose disk hangs.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The entries that follow the stored log, possibly none.
pub(super) struct NewEntries {
    pub(super) piece: Piece,
    pub(super) name: PieceName,
    /// Whether any entry is more than a tick, a keep-alive or an entry of the replication protocol.
    pub(super) has_writes: bool,
    /// Whether the replica has further entries, for the next piece.
    pub(super) is_cut: bool,
}

/// The result of reading the entries after the stored log from the replicas.
pub(super) enum Reading {
    Entries(NewEntries),
    /// No replica has the next entries, or their module.
    Purged,
    /// The replica's log has diverged from the stored log.
    OtherLog,
}

/// Reads the entries after `tail` from the first replica that gives them.
pub(super) async fn read_from_any(offers: &Offers, tail: &Tail) -> anyhow::Result<Reading> {
    if offers.applied() <= tail.end.log_index {
        return Ok(Reading::Entries(NewEntries::after(tail.end)));
    }
    let heard = Notify::new();
    let read = ask_any(offers, tail.end.log_index + 1, &heard, |node| read(offers, node, tail, &heard).boxed());
    Ok(read.await?.unwrap_or(Reading::Purged))
}

/// Reads the short range of entries `first..=last`. `None` if no replica has them.
pub(super) async fn read_entries(offers: &Offers, first: u64, last: u64) -> anyhow::Result<Option<Vec<HistoryEntry>>> {
    let read = |node| async move {
        let (mut batches, mut entries) = (offers.cluster.read_log(node, offers.history, first).await?, Vec::new());
        while first + entries.len() as u64 <= last {
            let batch = next_batch(&mut batches).await?.ok_or_else(|| Status::unavailable("the log ends early"))?;
            entries.extend(batch.entries.into_iter().take_while(|logged| logged.log_index <= last).map(entry_of));
        }
        Ok(entries)
    };
    ask_any(offers, last, &Notify::new(), |node| read(node).boxed()).await
}

/// Runs `read` at the replicas that have applied `index`, until one succeeds. Hedges to another replica whenever
/// `heard` isn't notified for `HEDGE_AFTER`. `None` if no replica has the data.
async fn ask_any<'a, T>(
    offers: &'a Offers,
    index: u64,
    heard: &Notify,
    read: impl Fn(&'a str) -> BoxFuture<'a, Result<T, Status>>,
) -> anyhow::Result<Option<T>> {
    let (mut failures, mut is_gone, mut is_silent) = (Vec::new(), false, false);
    let mut replicas = offers.all[..offers.all.partition_point(|offer| offer.log.applied_log_index >= index)].iter();
    let mut reads = FuturesUnordered::new();
    loop {
        if (std::mem::take(&mut is_silent) || reads.is_empty())
            && let Some(offer) = replicas.next()
        {
            let reading = read(&offer.endpoint);
            reads.push(async move { (offer, reading.await) });
        }
        tokio::select! {
            biased;
            next = reads.next() => match next {
                None => break,
                Some((_, Ok(entries))) => return Ok(Some(entries)),
                Some((_, Err(status))) if matches!(status.code(), Code::OutOfRange | Code::NotFound) => is_gone = true,
                Some((offer, Err(status))) => failures.push(format!("{}: {}", offer.endpoint, describe(&status))),
            },
            waited = timeout(HEDGE_AFTER, heard.notified()) => is_silent = waited.is_err(),
        }
    }
    if !is_gone && !failures.is_empty() {
        bail!("can't read the log from {}", failures.join("; "));
    }
    Ok(None)
}

async fn next_batch(batches: &mut LogBatches) -> Result<Option<pb::ReadLogResponse>, Status> {
    timeout(BATCH_TIMEOUT, batches.next()).await.map_err(|_| Status::unavailable("no entries in time"))?.transpose()
}

fn entry_of(logged: pb::LoggedEntry) -> HistoryEntry {
    let position = Position::new(logged.epoch, logged.log_index);
    HistoryEntry { position, entry: (!logged.own).then_some(logged.entry) }
}

/// Reads the next log piece from one replica, notifying `heard` for each batch. Rereads the last stored entries (the
/// anchor) if the replica still has them, to verify that the logs match.
async fn read(offers: &Offers, node: &str, tail: &Tail, heard: &Notify) -> Result<Reading, Status> {
    let mut new = NewEntries::after(tail.end);
    let read_from = |index| offers.cluster.read_log(node, offers.history, index);
    let mut batches = match read_from(new.name.first - tail.anchor.0.len() as u64).await {
        Err(status) if status.code() == Code::OutOfRange => read_from(new.name.first).await?,
        batches => batches?,
    };
    let (mut bytes, mut activated) = (0, None::<ModuleHash>);
    while !new.is_cut {
        let batch = match next_batch(&mut batches).await {
            // Perhaps only the already stored entries were purged, so retry instead of reporting a gap.
            Err(status) if status.code() == Code::OutOfRange => Err(Status::unavailable(status.message())),
            batch => batch,
        };
        let Some(batch) = batch? else { break };
        heard.notify_one();
        let entries = Vec::from_iter(batch.entries.into_iter().map(entry_of));
        if find_difference(&tail.anchor.0, &entries).is_some() {
            return Ok(Reading::OtherLog);
        }
        for logged in entries.into_iter().filter(|logged| logged.position.index.0 > tail.end.log_index) {
            if logged.position.index.0 != new.name.last + 1 {
                return Err(Status::internal("the node sent entries out of order"));
            }
            let encoded = &logged.entry;
            // An entry from a newer release may not decode. It is stored as opaque bytes.
            let entry = encoded.as_ref().and_then(|encoded| Entry::decode(encoded).ok());
            match entry.as_ref().map(|entry| &entry.command) {
                Some(Command::Activate { .. }) if !new.piece.entries.is_empty() => {
                    new.is_cut = true;
                    break;
                }
                Some(Command::Activate { module, .. }) => (activated, new.has_writes) = (Some(*module), true),
                Some(Command::Tick | Command::KeepAlive { .. }) => {}
                _ => new.has_writes |= encoded.is_some(),
            }
            new.name.time_us = time_after(new.name.time_us, entry.as_ref());
            bytes += size_of::<HistoryEntry>() + encoded.as_ref().map_or(0, |encoded| encoded.len());
            new.piece.entries.push(logged);
            new.name.last += 1;
        }
        let indexes = new.name.first..=new.name.last;
        new.piece.digests.extend(batch.digests.iter().filter(|at| indexes.contains(&at.log_index)).map(|at| {
            RecordedDigest {
                index: LogIndex(at.log_index),
                digest: Digest(at.digest),
                checkpoint: at.checkpoint_hash.map(Digest),
            }
        }));
        new.is_cut |= bytes >= PIECE_BYTES;
    }
    drop(batches);
    if let Some(hash) = activated {
        new.piece.module = Some(offers.cluster.read_module(node, hash).await?);
    }
    Ok(Reading::Entries(new))
}

impl NewEntries {
    fn after(Moment { log_index, time_us }: Moment) -> Self {
        let name = PieceName { first: log_index + 1, last: log_index, time_us };
        Self { piece: Piece::default(), name, has_writes: false, is_cut: false }
    }
}
