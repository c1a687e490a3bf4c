//! What the names of a history's objects say: which states can be restored, and which objects are missing.

use std::{collections::BTreeMap, fmt};

use futures::{StreamExt as _, TryStreamExt as _};
use replicator_machine::engine_fingerprint;
use replicator_terminal::date_time;
use serde::Serialize;

use crate::{
    BackupError, HistoryId, Store,
    base::Base,
    names::{BaseName, Gap, ObjectName, PieceName, engine_id},
};

/// The state after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Moment {
    pub log_index: u64,
    /// Log time, in microseconds since 1970.
    pub time_us: i64,
}

impl Moment {
    /// Returns the time with all its digits, so that `--until` finds this state by it.
    #[must_use]
    pub fn time(self) -> String {
        format!("{}.{:06}Z", date_time(self.time_us).replace(' ', "T"), self.time_us.rem_euclid(1_000_000))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (entry {})", self.time(), self.log_index)
    }
}

/// A period in which every state can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Span {
    pub first: Moment,
    pub last: Moment,
    /// Whether that takes a program with another wasm engine than this one.
    pub needs_other_engine: bool,
}

impl Span {
    /// Adds the states from a base until `last` to the spans of older bases.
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

/// A missing or damaged object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fault {
    /// The fault no longer matters once the store is pruned beyond this index.
    pub(crate) needed_until: u64,
    pub message: String,
}

/// The listed objects of one history.
#[derive(Debug, Default)]
pub struct Catalog {
    pub history: HistoryId,
    /// Paths of files that are no objects of a backup. Nothing reads or deletes them.
    pub strangers: Vec<String>,
    pub(crate) bases: BTreeMap<BaseName, Base>,
    pub(crate) gaps: Vec<Gap>,
    /// The pieces with their sizes, ordered by their first entries.
    pub(crate) pieces: Vec<(PieceName, u64)>,
}

impl Catalog {
    /// Lists all objects of a history.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn read(store: &Store, history: HistoryId) -> Result<Self, BackupError> {
        // A writer stores a base, then its gap, then the next piece. The opposite order never sees one without the other.
        let mut catalog = Self { history, ..Self::default() };
        catalog.list_log(store, 0).await?;
        catalog.list_bases(store).await?;
        Ok(catalog)
    }

    /// Lists only the bases and gaps. The log may have a million pieces.
    pub(crate) async fn without_log(store: &Store, history: HistoryId) -> Result<Self, BackupError> {
        let mut catalog = Self { history, ..Self::default() };
        catalog.list_bases(store).await?;
        Ok(catalog)
    }

    async fn list_bases(&mut self, store: &Store) -> Result<(), BackupError> {
        for kind in ["gap", "base"] {
            let mut objects = store.list(self.history, kind, 0);
            while let Some(listed) = objects.try_next().await? {
                match listed {
                    Ok((ObjectName::Part(name, part), bytes)) => {
                        let base = self.bases.entry(name).or_insert(Base { name, parts: [].into(), bytes: 0 });
                        base.parts.insert(part);
                        base.bytes += bytes;
                    }
                    Ok((ObjectName::Gap(gap), _)) => self.gaps.push(gap),
                    Ok((ObjectName::Piece(_), _)) => {}
                    Err(path) => self.strangers.push(path),
                }
            }
        }
        self.gaps.sort();
        Ok(())
    }

    /// Adds the pieces that end at the entry `from` or later.
    pub(crate) async fn list_log(&mut self, store: &Store, from: u64) -> Result<(), BackupError> {
        self.list_pieces(store, from, u64::MAX).await?;
        // A folder is listed in no order. Of two pieces that are written meanwhile, only the later one may appear.
        let hole = self.pieces.windows(2).find(|pair| pair[0].0.last + 1 < pair[1].0.first).map(|pair| pair[0].0.last);
        match hole.zip(self.pieces.last()) {
            Some((hole, (newest, _))) => self.list_pieces(store, hole, newest.first).await,
            None => Ok(()),
        }
    }

    async fn list_pieces(&mut self, store: &Store, from: u64, first_max: u64) -> Result<(), BackupError> {
        let (mut objects, known) = (store.list(self.history, "log", from), self.pieces.len());
        while let Some(listed) = objects.next().await {
            match listed? {
                Ok((ObjectName::Piece(name), bytes))
                    if name.first <= first_max && self.pieces[..known].binary_search(&(name, bytes)).is_err() =>
                {
                    self.pieces.push((name, bytes));
                }
                Err(path) if known == 0 => self.strangers.push(path),
                _ => {}
            }
        }
        self.pieces.sort_unstable();
        Ok(())
    }

    /// Checks that the store's key is the one that this history was written with.
    pub(crate) async fn check_key(&self, store: &Store) -> Result<(), BackupError> {
        let parts = self.bases.values().filter_map(|base| Some(ObjectName::Part(base.name, *base.parts.last()?)));
        for name in self.gaps.iter().copied().map(ObjectName::Gap).chain(parts).collect::<Vec<_>>() {
            match store.get(self.history, name).await {
                Err(BackupError::Damaged(_)) => {}
                result => return result.map(drop),
            }
        }
        Ok(())
    }

    /// Returns the bases that have all their parts, oldest first.
    pub(crate) fn complete_bases(&self) -> Vec<BaseName> {
        self.bases.values().filter(|base| base.missing_part().is_none()).map(|base| base.name).collect()
    }

    /// Returns the pieces that have entries after `after`, and begin by `until`.
    pub(crate) fn pieces_within(&self, after: u64, until: u64) -> impl Iterator<Item = (PieceName, u64)> {
        let begun = self.pieces.partition_point(|(piece, _)| piece.first <= until);
        self.pieces[..begun].iter().copied().filter(move |(piece, _)| piece.last > after)
    }

    /// Returns the last piece of those that follow the entry `after` without a hole, and begin by `until`.
    pub(crate) fn last_piece_after(&self, after: u64, until: u64) -> Option<PieceName> {
        self.pieces_within(after, until).fold(None, |last: Option<PieceName>, (piece, _)| {
            let next = last.map_or(after, |last| last.last) + 1;
            if (piece.first..=piece.last).contains(&next) { Some(piece) } else { last }
        })
    }

    /// Returns the index of the newest state that the store has had, whether or not it can still be restored.
    pub(crate) fn last_index(&self) -> u64 {
        let bases = self.bases.values().filter(|base| base.is_finished()).map(|base| base.name.index);
        self.ranges().map(|(_, last)| last).chain(bases).max().unwrap_or(0)
    }

    /// Returns the first and the last index of each piece and gap.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        let pieces = self.pieces.iter().map(|(piece, _)| (piece.first, piece.last));
        pieces.chain(self.gaps.iter().map(|gap| (gap.first, gap.last)))
    }

    /// Returns the index of the base before which the store is pruned, or is being pruned.
    pub(crate) fn floor(&self) -> u64 {
        self.gaps
            .iter()
            .filter(|gap| gap.first == 0 && self.has_base_after(**gap))
            .map(|gap| gap.last)
            .max()
            .unwrap_or(0)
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
        self.bases.values().map(|base| base.bytes).chain(self.pieces.iter().map(|(_, bytes)| *bytes)).sum()
    }

    /// Returns the periods that can be restored, oldest first. Names don't show damage, nor where an engine was upgraded.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let (bases, mut spans) = (self.complete_bases(), Vec::new());
        for (number, base) in bases.iter().enumerate() {
            let last = self.last_piece_after(base.index, bases.get(number + 1).map_or(u64::MAX, |next| next.index));
            let last = last.map(|piece| Moment { log_index: piece.last, time_us: piece.time_us });
            Span::add(&mut spans, *base, last.unwrap_or(base.moment()));
        }
        spans
    }

    /// Names the objects that the store must have had, and no longer lists.
    #[must_use]
    pub fn missing(&self) -> Vec<Fault> {
        self.missing_after(None)
    }

    /// Like [`Self::missing`], if the log was listed only from the base at `base_index` on.
    pub(crate) fn missing_after(&self, base_index: Option<u64>) -> Vec<Fault> {
        let mut faults = self.missing_bases();
        let mut add = |needed_until, what: String| faults.push(self.fault(needed_until, &what));
        let (mut ranges, mut next) = (Vec::from_iter(self.ranges()), base_index.map_or(0, |index| index + 1));
        ranges.sort_unstable();
        for (first, last) in ranges {
            if first > next {
                let (end, kind) = (first - 1, if next == 0 { "gap" } else { "log" });
                add(
                    end.saturating_sub(1),
                    format!("{kind}/{end:020}-* is missing: no object covers the entries {next} to {end}"),
                );
            }
            next = next.max(last + 1);
        }
        let floor = self.floor().max(base_index.unwrap_or(0));
        faults.retain(|fault| fault.needed_until >= floor);
        faults.sort();
        faults
    }

    /// Looks for a missing object between the base at `base_index` and the entry `last`.
    pub(crate) async fn find_loss(
        store: &Store,
        history: HistoryId,
        base_index: u64,
        last: u64,
    ) -> Result<Option<Fault>, BackupError> {
        let mut catalog = Self::without_log(store, history).await?;
        catalog.list_log(store, base_index).await?;
        Ok(catalog.missing_after(Some(base_index)).into_iter().find(|fault| fault.needed_until <= last))
    }

    /// Names the missing parts of finished bases, and the missing bases of gaps.
    pub(crate) fn missing_bases(&self) -> Vec<Fault> {
        let parts = self.bases.values().filter(|base| base.is_finished()).filter_map(Base::missing_part);
        let gaps = self.gaps.iter().filter(|gap| !self.has_base_after(**gap));
        let parts = parts.map(|part| self.fault(part.needed_until(), &format!("{part} is missing")));
        parts
            .chain(
                gaps.map(|gap| {
                    self.fault(gap.last, &format!("base/{:020}-* is missing, or its last part is", gap.last))
                }),
            )
            .collect()
    }

    fn has_base_after(&self, gap: Gap) -> bool {
        self.bases.values().any(|base| base.name.index == gap.last && base.is_finished())
    }

    fn fault(&self, needed_until: u64, what: &str) -> Fault {
        Fault { needed_until, message: format!("{}/{what}", self.history) }
    }
}
