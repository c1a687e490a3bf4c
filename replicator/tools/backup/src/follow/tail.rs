//! The *tail*: the position at which the backup appends to the stored log.

use super::{
    Job, Offers,
    comparing::{Anchor, Intrusion, find_intrusion},
    reading::read_entries,
};
use crate::{
    BackupError, Catalog, HistoryId, Moment, Store,
    base::Base,
    names::{BaseName, ObjectName, PieceName},
    piece::Piece,
};

/// The end of the stored log.
#[derive(Clone)]
pub(super) struct Tail {
    pub(super) history: HistoryId,
    pub(super) end: Moment,
    /// The running digest at `end`, if the last piece has it.
    pub(super) digest: Option<u64>,
    /// The last entries up to `end`, used to detect divergence from the cluster's log. May be incomplete.
    pub(super) anchor: Anchor,
    /// The newest base snapshot. It may be ahead of `end`.
    pub(super) base: Base,
    /// Size of the pieces since `base`.
    pub(super) log_bytes: u64,
    /// If set, an intact base snapshot at this index or later must be verified or uploaded.
    pub(super) wanted_base: Option<u64>,
}

impl Tail {
    /// Returns the position directly after `base`, ignoring any later log pieces.
    pub(super) fn at_base(history: HistoryId, base: BaseName) -> Self {
        let (end, digest, anchor) = (base.moment(), Some(base.digest), Anchor::default());
        Self { history, end, digest, anchor, base: Base::new(base, 0, 0), log_bytes: 0, wanted_base: None }
    }

    /// Finds the end of the contiguous log, starting from the newest base that the log has reached, or else the oldest
    /// base. Stops before a missing piece or a corrupt last piece, so that its entries are uploaded again. `None` if
    /// there is no complete base.
    pub(super) async fn find(job: &Job, catalog: &mut Catalog, offers: &Offers) -> anyhow::Result<Option<Self>> {
        let (store, history, bases) = (&job.store, catalog.history, catalog.complete_bases());
        let Some(&newest) = bases.last() else { return Ok(None) };
        let mut base = newest;
        for older in bases.into_iter().rev() {
            base = older;
            catalog.list_log(store, base.index).await?;
            if catalog.ranges().any(|(first, last)| first <= base.index + 1 && base.index <= last) {
                break;
            }
        }
        let end = loop {
            let Some(name) = catalog.last_piece_after(base.index, u64::MAX) else { break base.moment() };
            match Piece::get(store, history, name).await {
                Err(BackupError::Damaged(fault)) => job.ledger.note(&fault),
                piece => break piece.map(|_| name.moment())?,
            }
            catalog.pieces.retain(|(piece, _)| *piece != name);
        };
        let (mut anchor, digest) = Anchor::read(store, catalog, end.log_index).await?;
        if anchor.0.is_empty() {
            let offers = offers.ask_about(end.log_index).await?;
            anchor.0 = read_entries(&offers, end.log_index, end.log_index).await?.unwrap_or_default();
        }
        Ok(Some(Self {
            history,
            end,
            digest: digest.or((end.log_index == base.index).then_some(base.digest)),
            anchor,
            base: catalog.bases[&newest].clone(),
            log_bytes: catalog.pieces_within(newest.index, u64::MAX).map(|(_, bytes)| bytes).sum(),
            wanted_base: Some(newest.index),
        }))
    }

    /// Uploads the next log piece, and advances `end` past it.
    pub(super) async fn append(&mut self, store: &Store, name: PieceName, piece: Piece) -> Result<(), BackupError> {
        let mut anchor = self.anchor.clone();
        anchor.extend(&piece.entries);
        let (digest, content) = (piece.last_digest(), piece.encode());
        store.put(self.history, ObjectName::Piece(name), &content).await?;
        (self.end, self.digest, self.anchor) = (name.moment(), digest, anchor);
        self.log_bytes += content.len() as u64;
        Ok(())
    }

    pub(super) fn set_base(&mut self, base: Base) {
        self.wanted_base.take_if(|index| *index <= base.name.index);
        if base.name != self.base.name {
            self.log_bytes = 0;
        }
        self.base = base;
    }

    /// Whether a clone of the cluster has appended different entries after `end`.
    pub(super) async fn is_taken(&self, store: &Store, offers: &Offers) -> anyhow::Result<bool> {
        let (mut log, mut bases, from) =
            (Catalog::empty(self.history), Catalog::empty(self.history), self.end.log_index + 1);
        tokio::try_join!(log.list(store, "log", from, u64::MAX), bases.list(store, "base", from, u64::MAX))?;
        let pieces = Vec::from_iter(log.pieces.iter().map(|(piece, _)| *piece));
        let found = find_intrusion(store, self.history, offers, &bases.complete_bases(), &pieces).await?;
        Ok(matches!(found, Some(Intrusion::Fork)))
    }
}
