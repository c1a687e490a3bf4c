//! Removes the words of deleted rows from full-text indexes.
//!
//! An index consists of segments, and a deletion usually only adds a delete marker to a newer segment. With
//! `secure-delete`, the words leave their segments at once. But not every index has that option, or has always had it.
//! So an erasure merges all segments into a new segment, which also regenerates the term prefixes that serve as page
//! keys.

use rusqlite::Connection;

use super::varint;
use crate::sql::{
    Error, Result,
    schema::{self, quoted},
};

/// Id of the row in the shadow table `_data` that lists an index's segments.
const STRUCTURE_ID: i64 = 10;
/// Follows the 4-byte cookie of the structure record if the index has the option `contentless_delete`.
const TOMBSTONES_MARK: &[u8] = b"\xff\0\0\x01";
/// Pages written per incremental merge step. Each step reuses the pages that the previous step freed, so the file
/// hardly grows.
const STEP_PAGES: i64 = 32;

/// Sets `secure-delete` for each index that allows it, unless the application has chosen otherwise.
pub(crate) fn delete_words_securely(connection: &Connection) -> Result<()> {
    let set = |index: &str| -> Result<()> {
        let chosen = format!("select 1 from {} where k = 'secure-delete'", quoted(&format!("{index}_config")));
        if connection.prepare(&chosen)?.exists([])? || Structure::read(connection, index)?.has_tombstones {
            return Ok(());
        }
        command(connection, index, "secure-delete", 1)
    };
    let mut indexes = schema::virtual_tables(connection)?.into_iter().filter(|table| table.module == "fts5");
    indexes.try_for_each(|index| set(&index.name).map_err(|error| error.at(&index.name)))
}

/// Merges all segments of an FTS5 index into a new segment. `connection` must not have used the index yet.
///
/// `rebuild` needs the original text, which not every index has. `optimize` skips an index with a single segment, and
/// keeps delete markers unless it writes to the highest level. So this first edits the structure record to force a
/// complete merge.
pub(crate) fn rewrite(connection: &Connection, index: &str) -> Result<()> {
    let mut structure = Structure::read(connection, index)?;
    if let [only] = structure.segments[..] {
        let [id, _, _, first_origin, last_origin, ..] = only;
        structure.segments.push([if id == 1 { 2 } else { 1 }, 0, 0, first_origin, last_origin, 0, 0, 0]);
    }
    let update = format!("update {} set block = ? where id = ?", quoted(&format!("{index}_data")));
    connection.execute(&update, (structure.encode_for_merge(), STRUCTURE_ID))?;
    while Structure::read(connection, index)?.segments.len() > 1 {
        command(connection, index, "merge", -STEP_PAGES)?;
    }
    Ok(())
}

fn command(connection: &Connection, index: &str, command: &str, argument: i64) -> Result<()> {
    let index = quoted(index);
    connection.execute(&format!("insert into {index} ({index}, rank) values (?, ?)"), (command, argument))?;
    Ok(())
}

/// The list of an index's segments, which FTS5 calls its structure record.
struct Structure {
    cookie: [u8; 4],
    has_tombstones: bool,
    level_count: u64,
    write_count: u64,
    /// The segments, oldest first. Each has its id and its first and last page (both 0 if it is empty). With
    /// tombstones, FTS5's origin range and three counts follow.
    segments: Vec<[u64; 8]>,
}

impl Structure {
    fn read(connection: &Connection, index: &str) -> Result<Self> {
        let select = format!("select block from {} where id = ?", quoted(&format!("{index}_data")));
        let record: Vec<u8> = connection.query_row(&select, [STRUCTURE_ID], |row| row.get(0))?;
        Self::decode(&record).ok_or_else(|| Error::new("the full-text index is corrupt"))
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let (&cookie, rest) = record.split_first_chunk()?;
        let has_tombstones = rest.starts_with(TOMBSTONES_MARK);
        let mut rest = rest.strip_prefix(TOMBSTONES_MARK).unwrap_or(rest);
        let mut next = || varint::take(&mut rest);
        let (level_count, _segment_count, write_count) = (next()?, next()?, next()?);
        let mut structure = Self { cookie, has_tombstones, level_count, write_count, segments: Vec::new() };
        for _ in 0..level_count {
            let (_merging_count, segment_count) = (next()?, next()?);
            // Higher levels are older.
            for place in 0..segment_count as usize {
                let mut segment = [0; 8];
                for field in &mut segment[..structure.field_count()] {
                    *field = next()?;
                }
                structure.segments.insert(place, segment);
            }
        }
        Some(structure)
    }

    /// Encodes the structure record with all segments in the highest level. Drops one level, as the merge adds a level.
    fn encode_for_merge(&self) -> Vec<u8> {
        let (level_count, segment_count) = (self.level_count.max(2) - 1, self.segments.len() as u64);
        let mut numbers = vec![level_count, segment_count, self.write_count];
        numbers.extend((1..=level_count).flat_map(|level| [0, if level == level_count { segment_count } else { 0 }]));
        numbers.extend(self.segments.iter().flat_map(|segment| &segment[..self.field_count()]));
        let mut record = self.cookie.to_vec();
        if self.has_tombstones {
            record.extend(TOMBSTONES_MARK);
        }
        numbers.into_iter().for_each(|number| varint::push(&mut record, number));
        record
    }

    fn field_count(&self) -> usize {
        if self.has_tombstones { 8 } else { 3 }
    }
}
