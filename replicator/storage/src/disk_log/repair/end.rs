//! Restores the end of a log whose last blocks fail with `EIO`.
//!
//! After a crash the watermark may lag behind the log, so these blocks may have held acknowledged entries. Every
//! acknowledged entry is also in another member's log, and so in the most up-to-date of those logs. The repair copies
//! entries from that log until it ends or the last segment is full. The lost entries fitted into that segment, so they
//! are among the copied entries.

use replicator_types::LogIndex;

use super::{
    super::record::{self, Change},
    EntrySource, RepairObstacle,
    fill::{EMPTY_RECORD_BYTES, HoleContent, HoleContentBuilder, append, without_payload},
    rebuild::RebuiltLog,
};

/// Returns the records that replace the unreadable end of `log`, from the global offset `end` on. `available` is the
/// number of bytes left in the segment.
pub(super) fn restore_end(
    log: &RebuiltLog,
    end: u64,
    available: u64,
    source: &mut dyn EntrySource,
) -> Result<HoleContent, RepairObstacle> {
    let last = log.replay.ends.last;
    let Some(newest) = source.newest()?.filter(|newest| Some(*newest) > last) else {
        let what = "the blocks behind the last entry, which no other member has anything for".to_owned();
        return Ok(HoleContent { offset: end, bytes: Vec::new(), what });
    };
    let mut filling = HoleContentBuilder::new(source, available.saturating_sub(EMPTY_RECORD_BYTES));
    let to = newest.index.next();
    let from = log.common_prefix_end(filling.source, LogIndex::after(last).min(to), newest)?;
    let mut entries = filling.fetch_fitting(from, to, newest)?;
    // Skip the entries that this log already has. If it diverges from the peer's log after them, truncate it there.
    let same = entries.iter().take_while(|entry| log.holds(Some(entry.position))).count();
    entries.drain(..same);
    let mut changes = Vec::new();
    let first = entries.first().map_or(to, |first| first.position.index);
    if first < LogIndex::after(last) {
        changes.push(without_payload(Change::TruncateAfter(log.before(first))));
    }
    changes.extend(entries.into_iter().map(append));
    let mut bytes = Vec::new();
    for (change, payload) in changes {
        let offset = end + bytes.len() as u64;
        record::encode(&mut bytes, log.tag, offset, log.durable_end, change, &payload);
    }
    let what = filling.describe_content(bytes.len());
    Ok(HoleContent { offset: end, bytes, what })
}
