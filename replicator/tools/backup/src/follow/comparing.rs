//! Determines whether the objects in a store were written by this cluster or by a clone of it.
//!
//! A clone has its original's cluster id and lineage. It may even have the same epochs and running digests, because
//! digests cover responses and not requests. But the primary gives each application entry a timestamp and a random
//! seed, so two logs with an identical seeded entry at one index are equal up to that index. A log's last seeded entry
//! is its [`Anchor`].

use anyhow::bail;
use replicator_machine::Entry;
use replicator_offline::HistoryEntry;

use super::{Offers, reading::read_entries};
use crate::{
    BackupError, Catalog, HistoryId, Moment, Store,
    names::{BaseName, PieceName},
    piece::{Piece, find_difference},
};

/// A log's last entry with a random seed, followed by any later entries of the replication protocol. Two logs with
/// equal anchors are equal.
#[derive(Clone, Default)]
pub(super) struct Anchor(pub(super) Vec<HistoryEntry>);

impl Anchor {
    /// Updates the anchor for `entries`, which are appended to the log.
    pub(super) fn extend(&mut self, entries: &[HistoryEntry]) {
        match entries.iter().rposition(|logged| logged.entry.is_some()) {
            Some(seeded) => self.0 = entries[seeded..].to_vec(),
            None => self.0.extend_from_slice(entries),
        }
    }

    /// Reads the anchor of the stored log up to index `last`, and the digest at `last` if a piece ends there. The
    /// anchor is incomplete if its entries are in missing or corrupt pieces.
    pub(super) async fn read(store: &Store, catalog: &Catalog, last: u64) -> Result<(Self, Option<u64>), BackupError> {
        let (mut anchor, mut digest) = (Self::default(), None);
        for (name, _) in catalog.pieces.iter().rev() {
            let wanted = last.saturating_sub(anchor.0.len() as u64);
            if anchor.is_seeded() {
                break;
            }
            if (name.first..=name.last).contains(&wanted) {
                let piece = match Piece::get(store, catalog.history, *name).await {
                    Err(BackupError::Damaged(_)) => continue,
                    piece => piece?,
                };
                digest = digest.or(piece.last_digest().filter(|_| name.last == last));
                let later = std::mem::take(&mut anchor);
                anchor.extend(&piece.entries[..=(wanted - name.first) as usize]);
                anchor.extend(&later.0);
            }
        }
        Ok((anchor, digest))
    }

    fn is_seeded(&self) -> bool {
        self.0.first().is_some_and(|logged| logged.entry.is_some())
    }

    /// Compares the cluster's log with the stored log, which has this anchor and `digest` at index `last`.
    pub(super) async fn compare(&self, offers: &Offers, last: u64, digest: Option<u64>) -> anyhow::Result<Likeness> {
        let (offers, by_digest) = compare_digest(offers, last, digest).await?;
        let Some(first) = self.0.first().filter(|_| by_digest > Likeness::Ahead) else { return Ok(by_digest) };
        Ok(match read_entries(&offers, first.position.index.0, last).await? {
            Some(theirs) if find_difference(&self.0, &theirs).is_some() => Likeness::Other,
            Some(_) if self.is_seeded() => Likeness::Same,
            _ => by_digest,
        })
    }
}

/// The result of comparing a stored state with the cluster's log, ordered from mismatch to match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Likeness {
    /// The cluster has never had this state.
    Other,
    /// The state is ahead of all responding replicas. An unreachable replica may have it.
    Ahead,
    /// No replica has the entry or its digest any more.
    Unknown,
    /// The running digest matches the cluster's, but a clone's digest could match too.
    SameDigest,
    Same,
}

impl Likeness {
    /// Returns an error for [`Self::Ahead`], where only an unreachable replica could decide about the state at `index`.
    pub(super) fn decided(self, index: u64) -> anyhow::Result<Self> {
        if self == Self::Ahead {
            bail!("the store has the entries up to {index}, and the replicas that answer have fewer");
        }
        Ok(self)
    }
}

/// Compares `digest` with the replicas' digests at `index`. Also returns the replicas' fresh responses.
async fn compare_digest(offers: &Offers, index: u64, digest: Option<u64>) -> anyhow::Result<(Offers, Likeness)> {
    let offers = offers.ask_about(index).await?;
    let likeness = match offers.has_digest(index, digest) {
        _ if offers.never_had(index) => Likeness::Other,
        _ if offers.applied() < index => Likeness::Ahead,
        Some(true) => Likeness::SameDigest,
        Some(false) => Likeness::Other,
        None => Likeness::Unknown,
    };
    Ok((offers, likeness))
}

/// Compares a base snapshot with the cluster's log, by the digest and timestamp in its name. That timestamp equals the
/// last entry's, unless the primary's clock was behind.
async fn compare_base(offers: &Offers, base: BaseName) -> anyhow::Result<Likeness> {
    let (offers, by_digest) = compare_digest(offers, base.index, Some(base.digest)).await?;
    if by_digest <= Likeness::Ahead {
        return Ok(by_digest);
    }
    let theirs = read_entries(&offers, base.index, base.index).await?.unwrap_or_default();
    Ok(match theirs.first().and_then(|logged| Entry::decode(logged.entry.as_ref()?).ok()) {
        Some(entry) if entry.time_us == base.time_us => Likeness::Same,
        Some(entry) if entry.time_us > base.time_us => Likeness::Other,
        Some(entry) if entry.time_us > 0 => Likeness::Unknown,
        _ => by_digest,
    })
}

/// Lists base snapshots and gap markers, omitting invalid objects whose names claim an index beyond the cluster's log.
/// The audit reports those objects.
pub(super) async fn list_bases(store: &Store, history: HistoryId, offers: &Offers) -> Result<Catalog, BackupError> {
    let mut catalog = Catalog::without_log(store, history).await?;
    for base in catalog.finished_bases().into_iter().rev().take_while(|base| base.index > offers.applied()) {
        if find_junk(store, history, base).await?.is_none() {
            break;
        }
        catalog.bases.remove(&base);
    }
    Ok(catalog)
}

/// Returns a description of the problem if the last part of `base` isn't a valid backup object.
async fn find_junk(store: &Store, history: HistoryId, base: BaseName) -> Result<Option<String>, BackupError> {
    match store.get(history, base.last_part()).await {
        Err(error) if error.is_archived() => Ok(None),
        Err(BackupError::Damaged(fault)) => Ok(Some(fault)),
        read => read.map(|_| None),
    }
}

/// Compares the newest intact object of a history with the cluster. None if the history has no such object.
pub(super) async fn compare_end(
    store: &Store,
    history: HistoryId,
    offers: &Offers,
) -> anyhow::Result<Option<(Moment, Likeness)>> {
    let mut catalog = list_bases(store, history, offers).await?;
    let bases = catalog.finished_bases();
    let base_index = bases.last().map_or(0, |base| base.index);
    catalog.list_log(store, base_index.min(offers.applied())).await?;
    let mut ends = Vec::from_iter(catalog.pieces.iter().map(|(piece, _)| piece.moment()));
    ends.sort_by_key(|end| end.log_index);
    let (end, likeness) = loop {
        let Some(end) = ends.pop_if(|end| end.log_index >= base_index) else {
            let Some(&base) = bases.last() else { return Ok(None) };
            break (base.moment(), compare_base(offers, base).await?);
        };
        let (anchor, digest) = Anchor::read(store, &catalog, end.log_index).await?;
        if !anchor.0.is_empty() {
            break (end, anchor.compare(offers, end.log_index, digest).await?);
        }
    };
    if likeness == Likeness::Ahead {
        let (anchor, digest) = Anchor::read(store, &catalog, offers.applied()).await?;
        if anchor.compare(offers, offers.applied(), digest).await? == Likeness::Other {
            return Ok(Some((end, Likeness::Other)));
        }
    }
    Ok(Some((end, likeness.decided(end.log_index)?)))
}

/// A problem found among objects that this process didn't write.
pub(super) enum Intrusion {
    /// A clone of the cluster has written to this history.
    Fork,
    /// A file has the name of a backup object, but invalid content. Holds the error message.
    Junk(String),
}

/// Of the log pieces from other writers, only this many of the oldest and of the newest are compared per check.
const SAMPLES: usize = 4;

/// Compares `bases` and `pieces`, which another writer may have uploaded, with the cluster's log.
pub(super) async fn find_intrusion(
    store: &Store,
    history: HistoryId,
    offers: &Offers,
    bases: &[BaseName],
    pieces: &[PieceName],
) -> anyhow::Result<Option<Intrusion>> {
    let mut junk = None;
    for base in bases {
        if compare_base(offers, *base).await? == Likeness::Other {
            junk = find_junk(store, history, *base).await?;
            if junk.is_none() {
                return Ok(Some(Intrusion::Fork));
            }
        }
    }
    let (oldest, rest) = pieces.split_at(pieces.len().min(SAMPLES));
    for name in [oldest, &rest[rest.len().saturating_sub(SAMPLES)..]].concat() {
        let piece = match Piece::get(store, history, name).await {
            Err(BackupError::Damaged(fault)) => {
                junk = Some(fault);
                continue;
            }
            piece => piece?,
        };
        // If the piece ends beyond the responding replicas' logs, an earlier entry may still reveal a fork.
        for last in [name.last, offers.applied().clamp(name.first, name.last)] {
            let mut anchor = Anchor::default();
            anchor.extend(&piece.entries[..=(last - name.first) as usize]);
            match anchor.compare(offers, last, piece.last_digest().filter(|_| last == name.last)).await? {
                Likeness::Other => return Ok(Some(Intrusion::Fork)),
                Likeness::Ahead => {}
                _ => break,
            }
        }
    }
    Ok(junk.map(Intrusion::Junk))
}
