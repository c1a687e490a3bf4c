//! Verifies that a backup reproduces the cluster's states.
//!
//! Reads every object that the times within `--keep` need. The log is replayed from each base snapshot
//! to the next. The replay must reproduce each stored digest, and end with exactly the next base's state.

use std::collections::BTreeSet;

use futures::{FutureExt as _, StreamExt as _, stream};
use replicator_machine::{engine_fingerprint, with_apply_stack};
use replicator_offline::{History as _, OfflineError, Replay};
use replicator_types::{Digest, LogIndex};

use crate::{
    Catalog, Download, Fault, Goal, Progress, Span, Store,
    error::fault_of,
    names::{BaseName, ObjectName, engine_id},
};

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The restorable periods. For periods that need another wasm engine, only the checksums were verified.
    pub spans: Vec<Span>,
    pub faults: BTreeSet<Fault>,
    pub replayed_entries: u64,
    pub compared_digests: usize,
}

/// Verifies the objects in `catalog` that the states since `since_us` need. Blocks its thread while it replays.
///
/// # Errors
/// If the store or the local computer fails. Corruption is reported in the [`Verdict`] instead.
pub async fn verify(
    store: &Store,
    catalog: &Catalog,
    since_us: i64,
    progress: Progress<'_>,
) -> anyhow::Result<Verdict> {
    // Begin where a restore of `since_us` would: at the newest intact base that is old enough. If none is intact, begin
    // at the newest, whose fault is then reported.
    let (mut kept, mut old) = (catalog.clone(), catalog.complete_bases());
    old.truncate(old.iter().rposition(|base| base.time_us <= since_us).map_or(0, |last| last + 1));
    if let Some(first) = BaseName::find_intact(&old, store, catalog.history).await?.or(old.last().copied()) {
        kept.begin_at(first);
    }
    let catalog = &kept;
    let (history, bases, total) = (catalog.history, catalog.complete_bases(), catalog.bytes());
    let mut verdict = Verdict { faults: catalog.missing().into_iter().collect(), ..Verdict::default() };
    let (mut read, mut ends, mut done) = (Vec::new(), Vec::new(), 0);
    // Go from the newest base to the oldest, so that the replay from an older base can continue across a corrupt base.
    let mut next: Option<(BaseName, Option<Digest>)> = None;
    for base in bases.into_iter().rev() {
        let until = next.map_or(u64::MAX, |(next, _)| next.index);
        let downloaded =
            Download::from_base(store, catalog, base, Goal::Index(until), &|bytes, _| progress(done + bytes, total))
                .await;
        let mut download = match fault_of(downloaded)? {
            Ok(download) => download,
            Err(message) => {
                verdict.faults.insert(Fault { needed_until: base.index, message });
                continue;
            }
        };
        done +=
            catalog.bases[&base].bytes + catalog.pieces_within(base.index, until).map(|(_, bytes)| bytes).sum::<u64>();
        read.extend((1..=base.parts).map(|part| ObjectName::Part(base, part)).chain(download.read.drain(..)));
        verdict.faults.extend(download.faults.drain(..));
        if download.is_upgraded && next.is_none() {
            let message = format!(
                "{history}/base/{:020}-* is missing: the wasm engine was upgraded there",
                download.end.log_index + 1
            );
            verdict.faults.insert(Fault { needed_until: base.index, message });
        }
        let mut base_hash = None;
        if base.engine == engine_id(&engine_fingerprint()) {
            let end_hash = next.and_then(|(_, hash)| hash).filter(|_| download.end.log_index == until);
            let replayed = with_apply_stack(|| replay(&download, base, &mut base_hash, end_hash))?;
            verdict.record_replay(catalog, &mut download, base, replayed)?;
        }
        ends.push((base, download.end));
        next = Some((base, base_hash));
    }
    read.sort_unstable();
    let first_index = catalog.first_index();
    let is_due = |name: &ObjectName| name.needed_until() >= first_index && !catalog.is_in_gap(name.needed_until());
    let unread = catalog.names().filter(|name| is_due(name) && read.binary_search(name).is_err());
    let mut checked = stream::iter(unread)
        .map(|name| store.get(history, name).map(move |content| (name, content.map(drop))))
        .buffered(8);
    while let Some((name, result)) = checked.next().await {
        verdict
            .faults
            .extend(fault_of(result)?.err().map(|message| Fault { needed_until: name.needed_until(), message }));
    }
    // Objects may have been pruned meanwhile.
    let left = Catalog::without_log(store, history).await?;
    let first_index = left.first_index();
    let is_replaced = |base: &BaseName| base.index == first_index && !left.bases.contains_key(base);
    if !verdict.faults.is_empty() && !left.complete_bases().is_empty() && catalog.bases.keys().any(is_replaced) {
        // Pruning has kept another copy of an idle cluster's base, which must be verified instead.
        return Box::pin(verify(store, &Catalog::read(store, history).await?, since_us, progress)).await;
    }
    verdict.faults.retain(|fault| fault.needed_until >= first_index);
    ends.retain(|(base, _)| base.index >= first_index);
    ends.into_iter().rev().for_each(|(base, end)| Span::add(&mut verdict.spans, base, end));
    Ok(verdict)
}

impl Verdict {
    /// Adds a replay's result to the verdict. If the replay diverged, records a fault, and moves `download.end` back to
    /// the last matching digest.
    fn record_replay(
        &mut self,
        catalog: &Catalog,
        download: &mut Download,
        base: BaseName,
        replayed: Result<(), OfflineError>,
    ) -> Result<(), OfflineError> {
        if let Err(error) = replayed {
            let OfflineError::Differs(LogIndex(index)) = error else { return Err(error) };
            let piece = catalog.pieces_within(index.saturating_sub(1), index).next();
            let object = piece.map_or(base.last_part(), |(piece, _)| ObjectName::Piece(piece));
            self.faults
                .insert(Fault { needed_until: base.index, message: format!("{}/{object}: {error}", catalog.history) });
            download.recorded.retain(|moment| moment.log_index < index);
            download.end = download.recorded.last().copied().unwrap_or(base.moment());
        }
        self.replayed_entries += download.end.log_index - base.index;
        self.compared_digests += download.recorded.partition_point(|moment| moment.log_index <= download.end.log_index);
        Ok(())
    }
}

/// Replays a download. Sets `base_hash` to the hash of the initial state, and compares the final state's hash with
/// `end_hash`.
fn replay(
    download: &Download,
    base: BaseName,
    base_hash: &mut Option<Digest>,
    end_hash: Option<Digest>,
) -> Result<(), OfflineError> {
    let (history, end) = (&download.history, LogIndex(download.end.log_index));
    let mut replay = Replay::begin(history, LogIndex(base.index), history.modules())?;
    *base_hash = Some(replay.machine().state_hash());
    replay.run_to(end, &mut |_| {})?;
    match end_hash {
        Some(hash) if hash != replay.machine().state_hash() => Err(OfflineError::Differs(end)),
        _ => Ok(()),
    }
}
