//! Fills a *hole*, a corrupt range of the log, with records of exactly the same total size.
//!
//! The entries come from a peer that provably has the same entries: by log matching, a log that contains the entry
//! after the hole is equal up to that entry. The hole may also have held truncations, purges, and entries that were
//! dropped later. Where these can't be reconstructed, *filler* replaces them: records without a lasting effect, which
//! keep the later records at their offsets.

use std::collections::BTreeSet;

use bytes::Bytes;
use replicator_types::{Epoch, LogIndex, Position};

use super::{
    super::record::{self, Change, HEADER_BYTES},
    EntrySource, RepairObstacle, permanent_obstacle,
    reading::HoleEnd,
    rebuild::RebuiltLog,
    survey::{Hole, Survey},
};
use crate::LogRecord;

/// Size of a record without payload.
pub(super) const EMPTY_RECORD_BYTES: u64 = record::record_bytes(0) as u64;
/// Size limit for a filler entry. Larger ranges are split among several filler entries.
const FILLER_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of a hole that can be filled, because its new content is kept in memory.
const HOLE_BYTES_MAX: u64 = 1 << 30;

/// A hole in a corrupt log, and the state of the log where the hole begins.
pub(super) struct HoleContext<'a> {
    pub(super) hole: &'a Hole,
    pub(super) survey: &'a Survey,
    /// The rebuilt log up to the hole.
    pub(super) log: &'a RebuiltLog,
    /// The hole's corrupt bytes, which may contain nearly intact records. Empty if the file doesn't have that range.
    pub(super) old: &'a [u8],
}

/// The records that replace the lost bytes of a hole.
#[derive(Debug)]
pub(super) struct HoleContent {
    /// Global offset in the log at which the new content begins.
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
    /// Describes the hole's new content, for the report of the repair.
    pub(super) what: String,
}

impl HoleContext<'_> {
    pub(super) fn fill_hole(&self, source: &mut dyn EntrySource) -> Result<HoleContent, RepairObstacle> {
        if let Some(bytes) = self.correct_single_byte() {
            let what =
                format!("{EMPTY_RECORD_BYTES} bytes, of which the record's own checks tell the one that was wrong");
            return Ok(HoleContent { offset: self.hole.end - EMPTY_RECORD_BYTES, bytes, what });
        }
        if self.hole.offset.is_some_and(|offset| self.hole.end - offset > HOLE_BYTES_MAX) {
            return Err(permanent_obstacle(format!("more than {HOLE_BYTES_MAX} bytes are lost at one place")));
        }
        let available = self.hole.offset.map_or(HOLE_BYTES_MAX, |offset| self.hole.end - offset);
        let mut filling = HoleContentBuilder::new(source, available);
        self.add_changes(&mut filling)?;
        let changes = &mut filling.changes;
        let used = changes.iter().map(size).sum::<u64>();
        let available = self.hole.offset.map_or(used, |offset| self.hole.end - offset);
        let mut spare = available.checked_sub(used).ok_or_else(|| wrong_size_error(used, available))?;
        let purges = self.hole.purged.max(self.log.unrecorded_purge) > self.log.replay.ends.purged;
        let more = spare.saturating_sub(if purges { EMPTY_RECORD_BYTES } else { 0 });
        if matches!(changes.first(), Some((Change::TruncateAfter(_), _))) && more >= EMPTY_RECORD_BYTES {
            // The new content begins with a truncation, so the hole also held the entries that it dropped. Replace them
            // by one filler entry before the truncation.
            let bytes = if more <= FILLER_BYTES_MAX { more } else { FILLER_BYTES_MAX + more % FILLER_BYTES_MAX };
            changes.insert(0, filler_entry(self.log.replay.ends.last, bytes));
            spare -= bytes;
        } else if let Some((_, payload)) = filling.last_filler.and_then(|last| changes.get_mut(last)) {
            // Pad the last filler entry to use up the rest of the hole, leaving space for a purge record if one is
            // needed. If the rest is too large for one entry, leave a multiple of `FILLER_BYTES_MAX` for further
            // filler.
            let bytes = if more <= FILLER_BYTES_MAX { more } else { more % FILLER_BYTES_MAX };
            *payload = vec![0; EMPTY_RECORD_BYTES as usize - HEADER_BYTES + bytes as usize].into();
            spare -= bytes;
        }
        self.fill_remaining_bytes(changes, spare)?;
        let offset = self.hole.end.checked_sub(available).ok_or_else(|| wrong_size_error(used, self.hole.end))?;
        let bytes = self.encode(changes, offset);
        let what = filling.describe_content(bytes.len());
        Ok(HoleContent { offset, bytes, what })
    }

    /// If the hole is a single record without payload, tries every one-byte change until the checksums match. Peers
    /// can't supply such a record if it is a truncation or a purge.
    fn correct_single_byte(&self) -> Option<Vec<u8>> {
        let offset = self.hole.offset.filter(|offset| self.hole.end - offset == EMPTY_RECORD_BYTES)?;
        let mut bytes = self.old.get(..EMPTY_RECORD_BYTES as usize)?.to_vec();
        for at in 0..bytes.len() {
            let old = bytes[at];
            for candidate in 0..=u8::MAX {
                bytes[at] = candidate;
                if record::whole(&bytes, self.log.tag, offset).is_some() {
                    return Some(bytes);
                }
            }
            bytes[at] = old;
        }
        None
    }

    /// Adds the entries and truncations that lead from the log's state before the hole to its known state after the
    /// hole. They may be smaller than the hole.
    fn add_changes(&self, filling: &mut HoleContentBuilder<'_>) -> Result<(), RepairObstacle> {
        let ends = self.log.replay.ends;
        let first = LogIndex::after(ends.last);
        let (to, exact, anchor) = match self.hole.hole_end {
            HoleEnd::Entry(position) => (position.index, None, Some(position)),
            HoleEnd::Last(last) | HoleEnd::Truncation(last) => (LogIndex::after(last), Some(last), last),
        };
        // The log already contains the position at which the hole ends, so at most a truncation is needed.
        if let Some(last) = exact.filter(|last| *last == ends.last || *last == ends.purged || self.log.holds(*last)) {
            if last != ends.last && !matches!(self.hole.hole_end, HoleEnd::Truncation(_)) {
                filling.changes.push(without_payload(Change::TruncateAfter(last)));
            }
            return Ok(());
        }
        let Some(anchor) = anchor else {
            return Err(permanent_obstacle("it should have been empty there, and begins later"));
        };
        // The entry after the hole directly follows the last one before it, and the hole is too small for an entry and
        // its truncation. So no entry was lost.
        if exact.is_none() && to == first && filling.available < 2 * EMPTY_RECORD_BYTES {
            return Ok(());
        }
        // Find the lowest position to which a later record truncates the log. The entries after that position can't be
        // expected in any peer's log.
        let truncations = self.survey.truncations.iter().filter(|(offset, _)| *offset >= self.hole.end);
        let cut = truncations.map(|(_, last)| *last).min().filter(|cut| LogIndex::after(*cut) <= to);
        let anchor_kept = cut.unwrap_or(Some(anchor));
        let kept = cut.map_or(to, LogIndex::after).min(to);
        let covered = LogIndex::after(self.log.purged_later);
        let mut at = first;
        if covered >= kept || kept < first && cut.is_some() {
            // Later records purge or drop all entries of the hole, so filler entries can take their place.
            if to < first || (to == first && exact.is_some()) {
                // If the position at the hole's end is known exactly, truncate one entry more and append filler at that
                // position, so that the epoch matches too.
                at = if exact.is_some() { LogIndex(to.0 - 1) } else { to };
                filling.changes.push(without_payload(Change::TruncateAfter(self.log.before(at))));
            }
            self.add_filler_entries(filling, self.log.before(at), at, to, exact.flatten(), anchor)?;
        } else {
            let wanted =
                anchor_kept.ok_or_else(|| permanent_obstacle("no remaining record shows which entries they were"))?;
            if covered > first {
                self.add_filler_entries(filling, ends.last, first, covered, None, anchor)?;
                let entries = filling.fetch(covered, kept, wanted)?;
                filling.changes.extend(entries.into_iter().map(append));
            } else {
                let (from, entries) = self.matching(filling, first, kept, wanted)?;
                if from < first {
                    filling.changes.push(without_payload(Change::TruncateAfter(self.log.before(from))));
                }
                filling.changes.extend(entries.into_iter().map(append));
            }
            let last = filling.changes.iter().rev().find_map(|(change, _)| match change {
                Change::Append(position) => Some(*position),
                _ => None,
            });
            self.add_filler_entries(filling, last.or(ends.last), kept.max(at), to, exact.flatten(), anchor)?;
        }
        Ok(())
    }

    /// Adds an empty filler entry for each index in `from..to`. Later records must purge or truncate all of them. A
    /// filler entry has the epoch of its predecessor, unless a higher epoch is known for its index.
    fn add_filler_entries(
        &self,
        filling: &mut HoleContentBuilder<'_>,
        before: Option<Position>,
        from: LogIndex,
        to: LogIndex,
        exact: Option<Position>,
        anchor: Position,
    ) -> Result<(), RepairObstacle> {
        let bytes = to.0.saturating_sub(from.0).saturating_mul(EMPTY_RECORD_BYTES);
        if bytes > filling.available {
            // Installing an image can skip any number of indexes, so check the size before allocating the filler.
            return Err(wrong_size_error(bytes, filling.available));
        }
        let mut epoch = before.map_or(Epoch(0), |before| before.epoch);
        for index in from.0..to.0 {
            let known = self
                .survey
                .known_positions
                .iter()
                .chain(&exact)
                .chain(&self.log.purged_later)
                .filter(|known| known.index.0 == index);
            epoch = known.map(|known| known.epoch).filter(|known| *known <= anchor.epoch).fold(epoch, Ord::max);
            filling.last_filler = Some(filling.changes.len());
            filling.changes.push(without_payload(Change::Append(Position { epoch, index: LogIndex(index) })));
        }
        Ok(())
    }

    /// Fetches the entries below the index `to` from a peer, starting where the rebuilt log ends or diverges from the
    /// peer's log. Returns that start index and the entries.
    fn matching(
        &self,
        filling: &mut HoleContentBuilder<'_>,
        first: LogIndex,
        to: LogIndex,
        anchor: Position,
    ) -> Result<(LogIndex, Vec<LogRecord>), RepairObstacle> {
        let from = self.log.common_prefix_end(filling.source, first.min(to), anchor)?;
        let mut entries = filling.fetch(from, to, anchor)?;
        let same = entries.iter().take_while(|entry| self.log.holds(Some(entry.position))).count();
        entries.drain(..same);
        Ok((LogIndex(from.0 + same as u64), entries))
    }

    /// Uses up the hole's last `spare` bytes: first with the purge record that the hole is known to have held, if any,
    /// then with filler entries that are truncated again.
    fn fill_remaining_bytes(&self, changes: &mut Vec<(Change, Bytes)>, mut spare: u64) -> Result<(), RepairObstacle> {
        let mut ends = self.log.replay.ends;
        changes.iter().for_each(|(change, _)| ends.apply(*change));
        let purged = self.hole.purged.max(self.log.unrecorded_purge).filter(|purged| Some(*purged) > ends.purged);
        let purged = purged.filter(|purged| ends.last.is_some_and(|last| purged.index <= last.index));
        let after = spare
            .checked_sub(EMPTY_RECORD_BYTES)
            .filter(|after| [0, EMPTY_RECORD_BYTES].contains(after) || *after >= 2 * EMPTY_RECORD_BYTES);
        if let Some((purged, after)) = purged.zip(after) {
            changes.push(without_payload(Change::PurgeThrough(purged)));
            ends.apply(Change::PurgeThrough(purged));
            spare = after;
        }
        while spare > 0 {
            // The record after the hole is a truncation, which also drops a filler entry. So one filler entry can take
            // all the space.
            if matches!(self.hole.hole_end, HoleEnd::Truncation(_))
                && (EMPTY_RECORD_BYTES..FILLER_BYTES_MAX).contains(&spare)
            {
                changes.push(filler_entry(ends.last, spare));
                return Ok(());
            }
            if spare >= 2 * EMPTY_RECORD_BYTES {
                let whole = (spare - EMPTY_RECORD_BYTES).min(FILLER_BYTES_MAX);
                let rest = spare - EMPTY_RECORD_BYTES - whole;
                let bytes =
                    if rest > 0 && rest < 2 * EMPTY_RECORD_BYTES { whole - 2 * EMPTY_RECORD_BYTES } else { whole };
                changes.push(filler_entry(ends.last, bytes));
                spare -= bytes;
            }
            changes.push(without_payload(Change::TruncateAfter(ends.last)));
            spare = spare.checked_sub(EMPTY_RECORD_BYTES).ok_or_else(|| wrong_size_error(0, spare))?;
        }
        Ok(())
    }

    /// Encodes `changes` from the global offset `start` on. A lost record's `durable_end` field is unknown, so several
    /// candidates are tried. A candidate that reproduces the old checksum restores the record bit for bit. Otherwise
    /// the encoding closest to the old bytes wins.
    fn encode(&self, changes: &[(Change, Bytes)], start: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut durable_end = self.log.durable_end;
        for (change, payload) in changes {
            let at = bytes.len();
            let offset = start + at as u64;
            let old = self.old.get(at..).unwrap_or_default();
            let stated_end = old.get(16..).and_then(|old| old.first_chunk()).map(|field| u64::from_be_bytes(*field));
            let candidates = stated_end.into_iter().chain([durable_end]).chain(self.hole.durable_end).chain([offset]);
            let candidates = candidates.filter(|stated_end| (durable_end..=offset).contains(stated_end));
            let encoded = candidates.map(|stated_end| {
                let mut encoded = Vec::new();
                record::encode(&mut encoded, self.log.tag, offset, stated_end, *change, payload);
                let differing = encoded.iter().zip(old).filter(|(new, old)| new != old).count();
                let proven = old.get(8..16) == encoded.get(8..16);
                ((!proven, differing), stated_end, encoded)
            });
            let (_, stated_end, encoded) =
                encoded.min_by_key(|(rank, ..)| *rank).expect("the offset itself is a candidate");
            durable_end = stated_end;
            bytes.extend_from_slice(&encoded);
        }
        bytes
    }
}

/// Collects the records that fill a hole.
pub(super) struct HoleContentBuilder<'s> {
    pub(super) source: &'s mut dyn EntrySource,
    /// Maximum size of the hole's new content in bytes.
    available: u64,
    changes: Vec<(Change, Bytes)>,
    /// Index of the last filler entry in `changes`.
    last_filler: Option<usize>,
    /// The indexes of the first and the last entry that came from peers.
    fetched: Option<(LogIndex, LogIndex)>,
    /// Names of the peers that supplied entries.
    peers: BTreeSet<String>,
}

impl<'s> HoleContentBuilder<'s> {
    pub(super) fn new(source: &'s mut dyn EntrySource, available: u64) -> Self {
        Self { source, available, changes: Vec::new(), last_filler: None, fetched: None, peers: BTreeSet::new() }
    }

    /// Fetches all entries in `from..to` from a peer whose log contains `anchor`. Fails if they don't fit into the
    /// hole.
    fn fetch(&mut self, from: LogIndex, to: LogIndex, anchor: Position) -> Result<Vec<LogRecord>, RepairObstacle> {
        let entries = self.fetch_fitting(from, to, anchor)?;
        let missing = to.0.saturating_sub(from.0) - entries.len() as u64;
        if missing > 0 {
            return Err(permanent_obstacle(format!(
                "what belongs there takes more than the {} bytes that were lost",
                self.available
            )));
        }
        Ok(entries)
    }

    /// Fetches the longest prefix of `from..to` that fits into the hole, from peers whose logs contain `anchor`. Fails
    /// if a peer's positions are out of order or contradict `anchor`.
    pub(super) fn fetch_fitting(
        &mut self,
        from: LogIndex,
        to: LogIndex,
        anchor: Position,
    ) -> Result<Vec<LogRecord>, RepairObstacle> {
        let mut entries: Vec<LogRecord> = Vec::new();
        let (mut at, mut bytes) = (from, 0);
        'fetching: while at < to {
            let given = self.source.entries(at, to, anchor)?;
            if given.records.is_empty() {
                return Err(permanent_obstacle(format!(
                    "{} has entry {anchor}, and gives none of those before it",
                    given.from
                )));
            }
            self.peers.insert(given.from.clone());
            for entry in given.records.into_iter().take(usize::try_from(to.0 - at.0).unwrap_or(usize::MAX)) {
                let epoch = entries.last().map_or(Epoch(0), |before| before.position.epoch);
                let Position { epoch: found, index } = entry.position;
                let fits = index == at
                    && epoch <= found
                    && found <= anchor.epoch
                    && (index != anchor.index || found == anchor.epoch);
                if !fits {
                    return Err(permanent_obstacle(format!(
                        "{} gives {} in the place of entry {at}",
                        given.from, entry.position
                    )));
                }
                bytes += record::record_bytes(entry.payload.len()) as u64;
                if bytes > self.available {
                    break 'fetching;
                }
                at = index.next();
                entries.push(entry);
            }
        }
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.fetched = Some((first.position.index, last.position.index));
        }
        Ok(entries)
    }

    /// Describes the new content of a hole, which has `bytes` bytes, for the report of the repair.
    pub(super) fn describe_content(self, bytes: usize) -> String {
        let Some((first, last)) = self.fetched else {
            return format!("{bytes} bytes, with nothing that this log still needs");
        };
        let names = self.peers.into_iter().collect::<Vec<_>>().join(", ");
        format!("{bytes} bytes, with the entries {first} to {last}, which {names} gave")
    }
}

pub(super) fn without_payload(change: Change) -> (Change, Bytes) {
    (change, Bytes::new())
}

/// Creates a filler entry after `last` whose record has `bytes` bytes. A following truncation must drop it.
fn filler_entry(last: Option<Position>, bytes: u64) -> (Change, Bytes) {
    let epoch = last.map_or(Epoch(0), |last| last.epoch);
    (Change::Append(Position { epoch, index: LogIndex::after(last) }), vec![0; bytes as usize - HEADER_BYTES].into())
}

pub(super) fn append(record: LogRecord) -> (Change, Bytes) {
    (Change::Append(record.position), record.payload)
}

fn size((_, payload): &(Change, Bytes)) -> u64 {
    record::record_bytes(payload.len()) as u64
}

fn wrong_size_error(bytes: u64, available: u64) -> RepairObstacle {
    permanent_obstacle(format!("what belongs there takes {bytes} bytes, and {available} were lost"))
}
