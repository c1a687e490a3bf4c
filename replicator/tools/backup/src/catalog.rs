//! Derives from the object names of a backup history which states can be restored, and which objects are missing.
//!
//! A history starts at its oldest complete base snapshot, whether pruning or a lifecycle rule removed the older
//! objects. Only the cluster knows whether they should still exist. Names don't show that an object is archived.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use replicator_machine::engine_fingerprint;
use replicator_terminal::exact_utc;
use serde::Serialize;

use crate::{
    BackupError, HistoryId, Store,
    base::Base,
    names::{BaseName, Gap, ObjectName, PieceName, engine_id},
    store::Listed,
};

/// A point in the log: identifies the state after the entry `log_index`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Moment {
    pub log_index: u64,
    /// The log's timestamp at that entry, in microseconds since the Unix epoch.
    pub time_us: i64,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (entry {})", exact_utc(self.time_us), self.log_index)
    }
}

/// A period in which every state can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Span {
    pub first: Moment,
    pub last: Moment,
    /// True if restoring needs a `replicator` binary with a different wasm engine than this binary.
    pub needs_other_engine: bool,
}

impl Span {
    pub(crate) fn includes(&self, index: u64) -> bool {
        (self.first.log_index..=self.last.log_index).contains(&index)
    }

    /// Adds the period from `base` to `last` to `spans`, merging it into the last span if they touch and need the same
    /// wasm engine. Bases must be added oldest first.
    pub(crate) fn add(spans: &mut Vec<Self>, base: BaseName, last: Moment) {
        let needs_other_engine = base.engine != engine_id(&engine_fingerprint());
        match spans.last_mut() {
            Some(span) if span.last.log_index >= base.index && span.needs_other_engine == needs_other_engine => {
                span.last = std::cmp::max_by_key(span.last, last, |moment| moment.log_index);
            }
            _ => spans.push(Self { first: base.moment(), last, needs_other_engine }),
        }
    }
}

/// A missing or corrupt object in a backup store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fault {
    /// The fault no longer matters once the store is pruned beyond this index.
    pub(crate) needed_until: u64,
    pub message: String,
}

/// An index of the objects of one backup history, built from listings of the store.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    pub history: HistoryId,
    /// Paths of files whose names aren't valid backup object names. They are never read or deleted.
    pub strangers: BTreeSet<String>,
    pub(crate) bases: BTreeMap<BaseName, Base>,
    pub(crate) gaps: BTreeSet<Gap>,
    /// The non-empty log pieces with their sizes, sorted by first log index.
    pub(crate) pieces: Vec<(PieceName, u64)>,
    /// Zero-length log pieces, which a crash or a full disk can leave.
    pub(crate) empty_pieces: BTreeSet<PieceName>,
}

impl Catalog {
    /// Lists all objects of a history.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn read(store: &Store, history: HistoryId) -> Result<Self, BackupError> {
        let mut catalog = Self::empty(history);
        catalog.refresh(store, 0).await?;
        Ok(catalog)
    }

    pub(crate) fn empty(history: HistoryId) -> Self {
        Self { history, ..Self::default() }
    }

    /// Lists only the base snapshots and gap markers, because the log may have a million pieces.
    pub(crate) async fn without_log(store: &Store, history: HistoryId) -> Result<Self, BackupError> {
        let mut catalog = Self::empty(history);
        catalog.list_bases(store).await?;
        Ok(catalog)
    }

    /// Lists the base snapshots and gap markers again, and the log pieces that end at index `from` or later.
    pub(crate) async fn refresh(&mut self, store: &Store, from: u64) -> Result<(), BackupError> {
        self.pieces.retain(|(piece, _)| piece.last < from);
        self.empty_pieces.retain(|piece| piece.last < from);
        // A writer stores a base, then its gap marker, then the next piece. Listing in reverse order never sees an
        // object without its predecessors.
        self.list_log(store, from).await?;
        self.list_bases(store).await?;
        // Pieces before the oldest base are never listed again, so forget them: they are pruned, or about to be.
        let first = self.first_index().min(from);
        self.pieces.retain(|(piece, _)| piece.last >= first);
        self.empty_pieces.retain(|piece| piece.last >= first);
        Ok(())
    }

    /// Forgets all objects that the states from `base` onwards don't need, including other copies of `base`.
    pub(crate) fn begin_at(&mut self, base: BaseName) {
        self.bases.retain(|other, _| *other == base || other.index > base.index);
        self.gaps.retain(|gap| gap.last > base.index);
        self.pieces.retain(|(piece, _)| piece.last > base.index);
        self.empty_pieces.retain(|piece| piece.last > base.index);
    }

    async fn list_bases(&mut self, store: &Store) -> Result<(), BackupError> {
        (self.bases, self.gaps) = Default::default();
        self.list(store, "gap", 0, u64::MAX).await?;
        self.list(store, "base", 0, u64::MAX).await
    }

    /// Lists and adds the log pieces that end at index `from` or later.
    pub(crate) async fn list_log(&mut self, store: &Store, from: u64) -> Result<(), BackupError> {
        self.list(store, "log", from, u64::MAX).await?;
        // A directory listing is unordered, so of two concurrently written pieces it may show only the later. If there
        // is a hole, list that range again.
        let holes = self.pieces.windows(2).filter(|pair| pair[0].0.last + 1 < pair[1].0.first);
        let hole = holes.filter(|pair| pair[1].0.first > from).map(|pair| pair[0].0.last.max(from)).next();
        match hole.zip(self.pieces.last()) {
            Some((hole, (newest, _))) => self.list(store, "log", hole, newest.first).await,
            None => Ok(()),
        }
    }

    /// Adds the objects of one `kind` from the index `from` on, except for pieces that begin after `first_max`.
    pub(crate) async fn list(
        &mut self,
        store: &Store,
        kind: &str,
        from: u64,
        first_max: u64,
    ) -> Result<(), BackupError> {
        store.list(self.history, kind, from, |listed| self.add(&listed, first_max)).await?;
        self.pieces.sort();
        self.pieces.dedup_by_key(|(piece, _)| *piece);
        Ok(())
    }

    fn add(&mut self, &Listed { ref name, bytes, uploaded_us }: &Listed, first_max: u64) {
        match ObjectName::parse(name) {
            Some(ObjectName::Part(name, part)) => {
                let base = self.bases.entry(name).or_insert_with(|| Base::new(name, 0, uploaded_us));
                base.uploaded_us = base.uploaded_us.min(uploaded_us);
                base.bytes += if base.parts.insert(part) { bytes } else { 0 };
                base.empty_part = base.empty_part.or((bytes == 0).then_some(part));
            }
            // Ignore the gap marker from index 0 with which release 0.6 marked a history's start. It would hide holes
            // in a mirror of the store that never deletes.
            Some(ObjectName::Gap(Gap { first: 0, .. })) => {}
            Some(ObjectName::Gap(gap)) => drop(self.gaps.insert(gap)),
            Some(ObjectName::Piece(piece)) if piece.first > first_max => {}
            Some(ObjectName::Piece(piece)) if bytes == 0 => drop(self.empty_pieces.insert(piece)),
            Some(ObjectName::Piece(piece)) => self.pieces.push((piece, bytes)),
            None => drop(self.strangers.insert(format!("{}/{name}", self.history))),
        }
    }

    /// Returns the base snapshots whose last part exists, even if other parts are missing, oldest first.
    pub(crate) fn finished_bases(&self) -> Vec<BaseName> {
        self.bases.values().filter(|base| base.is_finished()).map(|base| base.name).collect()
    }

    /// Returns the bases that have all their parts, oldest first. An idle cluster's copies of one state are in the order
    /// of their uploads, so readers and pruning prefer the copy that a lifecycle rule takes last.
    pub(crate) fn complete_bases(&self) -> Vec<BaseName> {
        let mut bases = Vec::from_iter(self.bases.values().filter(|base| base.missing_part().is_none()));
        bases.sort_by_key(|base| (base.name.index, base.uploaded_us));
        bases.into_iter().map(|base| base.name).collect()
    }

    /// Returns the log pieces, with their sizes, for which `last > after && first <= until`.
    pub(crate) fn pieces_within(&self, after: u64, until: u64) -> impl Iterator<Item = (PieceName, u64)> {
        let begun = self.pieces.partition_point(|(piece, _)| piece.first <= until);
        self.pieces[..begun].iter().copied().filter(move |(piece, _)| piece.last > after)
    }

    /// Returns the last piece of the contiguous run that continues the log after index `after`. Ignores pieces that
    /// start after `until`.
    pub(crate) fn last_piece_after(&self, after: u64, until: u64) -> Option<PieceName> {
        self.pieces_within(after, until).fold(None, |last: Option<PieceName>, (piece, _)| {
            let next = last.map_or(after, |last| last.last) + 1;
            if (piece.first..=piece.last).contains(&next) { Some(piece) } else { last }
        })
    }

    /// Returns the highest log index that any piece, base or gap marker covers, whether or not it is restorable.
    pub(crate) fn last_index(&self) -> u64 {
        self.gaps.iter().map(|gap| gap.last).chain(self.last_moment().map(|last| last.log_index)).max().unwrap_or(0)
    }

    /// Returns the newest state of any piece or finished base.
    pub(crate) fn last_moment(&self) -> Option<Moment> {
        let pieces = self.pieces.iter().map(|(piece, _)| piece).chain(&self.empty_pieces).map(|piece| piece.moment());
        pieces.chain(self.finished_bases().into_iter().map(BaseName::moment)).max_by_key(|moment| moment.log_index)
    }

    /// Returns the first and the last index of each piece and gap.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        let pieces = self.pieces.iter().map(|(piece, _)| (piece.first, piece.last));
        pieces.chain(self.gaps.iter().map(|gap| (gap.first, gap.last)))
    }

    /// Returns the log index of the oldest complete base snapshot, where the history starts, or 0 if there is none.
    pub(crate) fn first_index(&self) -> u64 {
        self.complete_bases().first().map_or(0, |base| base.index)
    }

    /// Whether the oldest base is in cold storage. A lifecycle rule archives the oldest objects first.
    pub async fn has_archived(&self, store: &Store) -> bool {
        let Some(oldest) = self.finished_bases().first().copied() else { return false };
        !store.is_folder() && store.get(self.history, oldest.last_part()).await.is_err_and(|error| error.is_archived())
    }

    /// Returns the names of all objects.
    pub(crate) fn names(&self) -> impl Iterator<Item = ObjectName> {
        let parts =
            self.bases.values().flat_map(|base| base.parts.iter().map(|part| ObjectName::Part(base.name, *part)));
        let pieces = self.pieces.iter().map(|(piece, _)| ObjectName::Piece(*piece));
        parts.chain(pieces).chain(self.gaps.iter().copied().map(ObjectName::Gap))
    }

    #[must_use]
    pub fn object_count(&self) -> usize {
        self.names().count()
    }

    /// Returns the size of all bases and pieces.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let pieces = self.pieces.iter().map(|(_, bytes)| bytes);
        self.bases.values().map(|base| &base.bytes).chain(pieces).sum()
    }

    /// Returns the restorable periods, oldest first. Uses only object names, so it detects neither corruption nor the
    /// exact index of a wasm engine upgrade.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let (bases, mut spans) = (self.complete_bases(), Vec::new());
        for (number, base) in bases.iter().enumerate() {
            let last = self.last_piece_after(base.index, bases.get(number + 1).map_or(u64::MAX, |next| next.index));
            let last = last.map(PieceName::moment);
            Span::add(&mut spans, *base, last.unwrap_or(base.moment()));
        }
        spans
    }

    /// Returns a fault for each object that is missing since the history's start.
    #[must_use]
    pub fn missing(&self) -> Vec<Fault> {
        let end = self.spans().last().map(|span| span.last.log_index);
        let mut faults = if end.is_some() { self.missing_after(self.first_index()) } else { self.missing_bases() };
        if faults.is_empty() && end < self.last_moment().map(|last| last.log_index) {
            faults.push(self.fault(0, "base/* is missing: no base is left before the log"));
        }
        faults
    }

    /// Returns a fault if the history begins after `since_us`, although log pieces show that it once began earlier. A
    /// gap marker over these pieces means that the loss was accepted.
    #[must_use]
    pub fn missing_beginning(&self, since_us: i64) -> Option<Fault> {
        let first = self.complete_bases().first().filter(|base| base.time_us > since_us)?.moment();
        let is_accepted = |index| self.gaps.iter().any(|gap| (gap.first..=gap.last).contains(&index));
        let is_lost = self.pieces.iter().any(|(piece, _)| piece.last <= first.log_index && !is_accepted(piece.last));
        is_lost.then(|| self.fault(0, &format!("base/* is missing: no base is left for the times before {first}")))
    }

    /// Returns a fault for each missing object that is needed from the base snapshot at `base_index` onwards.
    pub(crate) fn missing_after(&self, base_index: u64) -> Vec<Fault> {
        let mut faults = self.missing_bases();
        let (mut ranges, mut next) = (Vec::from_iter(self.ranges()), base_index + 1);
        // Empty pieces at the end of the log are a hole too.
        ranges.extend(self.empty_pieces.iter().map(|piece| (piece.last + 1, piece.last)));
        ranges.sort_unstable();
        for (first, last) in ranges {
            if first > next {
                let end = first - 1;
                let what = match self.empty_pieces.iter().find(|piece| piece.last == end) {
                    Some(piece) => format!("{} is empty", ObjectName::Piece(*piece)),
                    None => format!("log/{end:020}-* is missing: no object covers the entries {next} to {end}"),
                };
                faults.push(self.fault(end - 1, &what));
            }
            next = next.max(last + 1);
        }
        faults.retain(|fault| fault.needed_until >= base_index);
        faults.sort();
        faults
    }

    /// Returns faults for finished bases that lack a part, and for gap markers that lack their base. Ignores bases
    /// inside a gap.
    fn missing_bases(&self) -> Vec<Fault> {
        let parts = self.bases.values().filter(|base| base.is_finished()).filter_map(Base::missing_part);
        let parts = parts.map(|part| self.fault(part.needed_until(), &format!("{part} is missing or empty")));
        let lost = self.gaps.iter().filter(|gap| !self.has_base_after(**gap)).map(|gap| gap.last);
        let lost = lost.map(|index| self.fault(index, &format!("base/{index:020}-* is missing, or its last part is")));
        parts.chain(lost).filter(|fault| !self.is_in_gap(fault.needed_until)).collect()
    }

    /// Whether a gap marker declares the state at `index` as intentionally absent.
    pub(crate) fn is_in_gap(&self, index: u64) -> bool {
        self.gaps.iter().any(|gap| (gap.first..gap.last).contains(&index))
    }

    fn has_base_after(&self, gap: Gap) -> bool {
        self.bases.values().any(|base| base.name.index == gap.last && base.is_finished())
    }

    fn fault(&self, needed_until: u64, what: &str) -> Fault {
        Fault { needed_until, message: format!("{}/{what}", self.history) }
    }
}
