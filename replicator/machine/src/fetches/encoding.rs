//! Encodes the pending fetches in an image: a record for each, ordered by id.

use std::io;

use bytes::Bytes;
use replicator_types::{FetchId, LogIndex};

use super::{FetchMark, PendingFetch, PendingFetches};
use crate::frames::{FrameKind, FrameWriter, ImageError, Records};

/// Flag bit in a record's ordinal: a mark follows the request. An unmarked fetch thus has the same record and
/// fingerprint at all feature levels.
const HAS_MARK: u32 = 1 << 31;

impl PendingFetches {
    /// Reads `count` fetches, and passes each to `keep`.
    pub(crate) fn read(
        records: &mut Records<'_, '_>,
        count: u64,
        keep: impl FnMut(FetchId, PendingFetch),
    ) -> Result<(), ImageError> {
        let read = |records: &mut Records<'_, '_>| {
            let id = FetchId(records.array()?);
            let (index, ordinal) = (LogIndex(records.u64()?), records.u32()?);
            let began_us = records.array().map(i64::from_le_bytes)?;
            let token = records.array()?;
            let request = Bytes::copy_from_slice(records.bytes()?);
            let mark = FetchMark(if ordinal & HAS_MARK == 0 { 0 } else { records.u64()? });
            Ok((id, PendingFetch { index, ordinal: ordinal & !HAS_MARK, began_us, request, mark, token }))
        };
        records.read_ordered("fetches", count, None, read, keep)
    }

    pub(crate) fn write(&self, frames: &mut FrameWriter<'_>) -> io::Result<()> {
        self.iter().try_for_each(|(id, fetch)| frames.record(FrameKind::Fetches, |bytes| fetch.encode(id, bytes)))
    }
}

impl PendingFetch {
    pub(super) fn encode(&self, id: &FetchId, bytes: &mut Vec<u8>) {
        let Self { index, ordinal, began_us, request, mark, token } = self;
        let has_mark = *mark != FetchMark::default();
        let ordinal = if has_mark { ordinal | HAS_MARK } else { *ordinal };
        bytes.extend_from_slice(&id.0);
        bytes.extend_from_slice(&index.0.to_le_bytes());
        bytes.extend_from_slice(&ordinal.to_le_bytes());
        bytes.extend_from_slice(&began_us.to_le_bytes());
        bytes.extend_from_slice(token);
        bytes.extend_from_slice(&u32::try_from(request.len()).expect("at most 256 MiB").to_le_bytes());
        bytes.extend_from_slice(request);
        if has_mark {
            bytes.extend_from_slice(&mark.0.to_le_bytes());
        }
    }
}
