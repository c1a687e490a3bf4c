//! Finds the place at which a follower continues, and checks that store and cluster still agree on it.

use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};

use super::{Offers, Uploader};
use crate::{
    BackupError, Catalog, HistoryId, Moment, Store,
    names::{BaseName, ObjectName, PieceName},
    piece::Piece,
};

/// The end of the stored log.
pub(super) struct Tail {
    pub(super) end: Moment,
    /// The running digest at `end`, if the last piece has it.
    pub(super) digest: Option<u64>,
    /// Whether the cluster was compared with the store since this tail was found.
    is_confirmed: bool,
    /// The newest base. The log may not have reached it yet.
    pub(super) base: BaseName,
    pub(super) base_bytes: u64,
    /// Size of the pieces since `base`.
    pub(super) log_bytes: u64,
    /// An index from which on the store must be shown to have an intact base.
    pub(super) wanted_base: Option<u64>,
    /// The newest piece, and all others since the last call of [`Self::check_in_store`].
    unchecked: Vec<ObjectName>,
}

impl Tail {
    /// Follows the pieces from the newest base that the log has reached. Stops before a missing piece or a damaged last
    /// one, so that these entries are uploaded again. None if the log hasn't begun.
    pub(super) async fn find(uploader: &Uploader, catalog: &mut Catalog) -> Result<Option<Self>, BackupError> {
        let (store, bases) = (&uploader.store, catalog.complete_bases());
        let Some(&newest) = bases.last() else { return Ok(None) };
        for base in bases.into_iter().rev() {
            catalog.list_log(store, base.index).await?;
            if !catalog.ranges().any(|(first, last)| first <= base.index + 1 && base.index <= last) {
                continue;
            }
            let log_bytes = catalog.pieces_within(newest.index, u64::MAX).map(|(_, bytes)| bytes).sum();
            let base_bytes = catalog.bases[&newest].bytes;
            let mut tail = Self {
                end: base.moment(),
                digest: Some(base.digest),
                is_confirmed: false,
                base: newest,
                base_bytes,
                log_bytes,
                wanted_base: Some(newest.index),
                unchecked: Vec::new(),
            };
            while let Some(name) = catalog.last_piece_after(base.index, u64::MAX) {
                match Piece::get(store, catalog.history, name).await {
                    Err(BackupError::Damaged(fault)) => uploader.note(&fault),
                    piece => {
                        tail.advance(name, piece?.last_digest(), 0);
                        break;
                    }
                }
                catalog.pieces.retain(|(piece, _)| *piece != name);
            }
            return Ok(Some(tail));
        }
        Ok(None)
    }

    pub(super) fn advance(&mut self, piece: PieceName, digest: Option<u64>, bytes: u64) {
        (self.end, self.digest) = (Moment { log_index: piece.last, time_us: piece.time_us }, digest);
        self.log_bytes += bytes;
        self.unchecked.push(ObjectName::Piece(piece));
    }

    pub(super) fn set_base(&mut self, base: BaseName, bytes: u64) {
        self.wanted_base.take_if(|index| *index <= base.index);
        if base != self.base {
            (self.base, self.base_bytes, self.log_bytes) = (base, bytes, 0);
        }
    }

    /// Returns whether the base and the latest pieces still exist. A folder may have been emptied, or unmounted a while.
    pub(super) async fn check_in_store(&mut self, store: &Store, history: HistoryId) -> Result<bool, BackupError> {
        self.unchecked.retain(|piece| piece.needed_until() >= self.base.index); // Older ones may be pruned.
        let names = stream::iter(self.unchecked.iter().copied().chain([self.base.last_part()]));
        let has_all = names.map(|name| store.has(history, name)).buffer_unordered(32).try_all(ready).await?;
        self.unchecked.drain(..self.unchecked.len().saturating_sub(1));
        Ok(has_all)
    }

    /// Returns true if the cluster has other entries than the store, as after a machine was set back to an old copy of
    /// its disk. If the digests to tell are missing, asks for a new base, which is right in either case.
    pub(super) fn detect_fork(&mut self, offers: &Offers) -> bool {
        if offers.applied() < self.end.log_index {
            return false;
        }
        let theirs = Vec::from_iter(offers.all.iter().filter_map(|offer| offer.log.stored_digest));
        match self.digest {
            Some(ours) if !theirs.is_empty() && !theirs.contains(&ours) => return true,
            Some(_) if !theirs.is_empty() => {}
            None if self.is_confirmed => {}
            _ => (self.wanted_base, self.digest) = (Some(offers.applied()), None),
        }
        self.is_confirmed = true;
        false
    }
}
