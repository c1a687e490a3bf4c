//! Finds the place at which a follower continues.

use super::Uploader;
use crate::{
    BackupError, Catalog, Moment,
    names::{BaseName, PieceName},
    piece::Piece,
};

/// The end of the stored log.
pub(super) struct Tail {
    pub(super) end: Moment,
    /// The running digest at `end`, if the last piece has it.
    pub(super) digest: Option<u64>,
    /// The newest base. The log may not have reached it yet.
    pub(super) base: BaseName,
    pub(super) base_bytes: u64,
    /// Size of the pieces since `base`.
    pub(super) log_bytes: u64,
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
            let mut tail = Self { end: base.moment(), digest: None, base: newest, base_bytes, log_bytes };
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

    pub(super) const fn advance(&mut self, piece: PieceName, digest: Option<u64>, bytes: u64) {
        (self.end, self.digest) = (Moment { log_index: piece.last, time_us: piece.time_us }, digest);
        self.log_bytes += bytes;
    }
}
