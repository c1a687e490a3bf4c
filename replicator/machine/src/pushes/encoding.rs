//! Encodes the retained pushes in an image, one record each, oldest first.

use std::io;

use bytes::Bytes;
use replicator_module::outcome::Push;
use replicator_types::LogIndex;

use super::{PushCursor, RetainedPush, RetainedPushes};
use crate::frames::{FrameKind, FrameWriter, ImageError, Records};

impl RetainedPushes {
    /// Reads `count` pushes, and passes each to `keep`. Their cursors must be greater than `trimmed`, the last evicted
    /// push.
    pub(crate) fn read(
        records: &mut Records<'_, '_>,
        count: u64,
        trimmed: Option<PushCursor>,
        mut keep: impl FnMut(RetainedPush),
    ) -> Result<(), ImageError> {
        let read = |records: &mut Records<'_, '_>| {
            let cursor = PushCursor { index: LogIndex(records.u64()?), ordinal: records.u32()? };
            Ok((cursor, Push { to: records.array()?, payload: Bytes::copy_from_slice(records.bytes()?) }))
        };
        records.read_ordered("pushes", count, trimmed, read, |cursor, push| keep(RetainedPush { cursor, push }))
    }

    /// Writes all pushes, and frees each chunk as soon as it is written.
    pub(crate) fn write(self, frames: &mut FrameWriter<'_>) -> io::Result<()> {
        let mut dropped = self.dropped;
        for chunk in self.chunks {
            for push in chunk.iter().skip(std::mem::take(&mut dropped)) {
                frames.record(FrameKind::Pushes, |bytes| push.encode(bytes))?;
            }
        }
        Ok(())
    }
}

impl RetainedPush {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let Self { cursor: PushCursor { index, ordinal }, push: Push { to, payload } } = self;
        bytes.extend_from_slice(&index.0.to_le_bytes());
        bytes.extend_from_slice(&ordinal.to_le_bytes());
        bytes.extend_from_slice(to);
        bytes.extend_from_slice(&u32::try_from(payload.len()).expect("at most 256 MiB").to_le_bytes());
        bytes.extend_from_slice(payload);
    }
}
