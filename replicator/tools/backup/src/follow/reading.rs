//! Reads the next piece of the log from a replica.

use std::{cell::Cell, time::Duration};

use anyhow::bail;
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use replicator_client::proto as pb;
use replicator_machine::{Command, Entry};
use replicator_offline::{HistoryEntry, RecordedDigest};
use replicator_types::{Digest, LogIndex, ModuleHash, Position};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use super::Offers;
use crate::{
    HistoryId, Moment, download_module,
    error::describe,
    names::PieceName,
    piece::{Piece, time_after},
    transfers::Admin,
};

/// A piece ends once its entries take this much memory.
const PIECE_BYTES: usize = 4 << 20;
/// After this time without entries, the next replica is asked too.
const HEDGE_AFTER: Duration = Duration::from_millis(400);
/// How long a replica may take for the next entries, if its connection is alive: its disk may hang.
const BATCH_MAX: Duration = Duration::from_secs(60);

/// The entries that follow the store's tail. There may be none.
pub(super) struct NewEntries {
    pub(super) piece: Piece,
    pub(super) name: PieceName,
    /// Whether any entry does more than an idle cluster's ticks and keep-alives.
    pub(super) has_writes: bool,
    /// Whether the replica has further entries, for the next piece.
    pub(super) is_cut: bool,
}

/// Reads the entries `after` a state from the first replica that gives them. None if they or their module are gone.
pub(super) async fn read_from_any(offers: &Offers, after: Moment) -> anyhow::Result<Option<NewEntries>> {
    let (mut failures, mut is_gone) = (Vec::new(), false);
    let heard_at = Cell::new(Instant::now());
    let mut replicas = offers.all.iter().filter(|offer| offer.log.applied_log_index > after.log_index);
    let mut reads = FuturesUnordered::new();
    loop {
        if reads.is_empty() || heard_at.get().elapsed() >= HEDGE_AFTER {
            heard_at.set(Instant::now());
            reads.extend(replicas.next().map(|offer| {
                read(offer.admin.clone(), offers.history, after, &heard_at).map(move |result| (offer, result))
            }));
        }
        let Ok(next) = timeout_at(heard_at.get() + HEDGE_AFTER, reads.next()).await else { continue };
        let Some((offer, result)) = next else { break };
        match result {
            Ok(entries) => return Ok(Some(entries)),
            Err(status) if matches!(status.code(), Code::OutOfRange | Code::NotFound) => is_gone = true,
            Err(status) => failures.push(format!("{}: {}", offer.endpoint, describe(&status))),
        }
    }
    if !is_gone && !failures.is_empty() {
        bail!("can't read the log from {}", failures.join("; "));
    }
    Ok((!is_gone).then(|| NewEntries::after(after)))
}

/// Reads from one replica, and sets `heard_at` whenever entries arrive.
async fn read(
    mut admin: Admin,
    history: HistoryId,
    after: Moment,
    heard_at: &Cell<Instant>,
) -> Result<NewEntries, Status> {
    let mut new = NewEntries::after(after);
    let (cluster_id, lineage) = (history.cluster.0.to_vec().into(), history.lineage.0);
    let request = pb::ReadBackupLogRequest { cluster_id, lineage, from_log_index: new.name.first };
    let mut batches = admin.read_backup_log(request).await?.into_inner();
    let (mut bytes, mut activated) = (0, None::<ModuleHash>);
    while !new.is_cut {
        let batch =
            timeout(BATCH_MAX, batches.message()).await.map_err(|_| Status::unavailable("no entries in time"))?;
        let Some(batch) = batch? else { break };
        heard_at.set(Instant::now());
        for logged in batch.entries {
            if logged.log_index != new.name.last + 1 {
                return Err(Status::internal("the node sent entries out of order"));
            }
            let encoded = (!logged.own).then_some(logged.entry);
            // An entry of a newer release is stored without being understood.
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
            new.piece
                .entries
                .push(HistoryEntry { position: Position::new(logged.epoch, logged.log_index), entry: encoded });
            new.name.last = logged.log_index;
        }
        new.piece.digests.extend(batch.digests.iter().filter(|at| at.log_index <= new.name.last).map(|at| {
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
        new.piece.module = Some(download_module(&mut admin, &hash.0).await?);
    }
    Ok(new)
}

impl NewEntries {
    fn after(Moment { log_index, time_us }: Moment) -> Self {
        let name = PieceName { first: log_index + 1, last: log_index, time_us };
        Self { piece: Piece::default(), name, has_writes: false, is_cut: false }
    }
}
