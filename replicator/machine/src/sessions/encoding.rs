//! Encodes the session table in an image: a record for each session, followed by one for each of its stored outcomes.
//!
//! Sessions are sorted by id.

use std::{collections::VecDeque, io};

use bytes::Bytes;
use replicator_module::{
    limits::{Limits, SESSION_WINDOW_MAX},
    outcome::RequestResult,
    trap::{Trap, TrapKind},
};
use replicator_types::{Digest, Position, SessionId, codec, is_planted};

use super::{SHARED, Session, Sessions, StoredOutcome};
use crate::frames::{FrameKind, FrameWriter, ImageError, Records};

/// Tag of a stored reply. A trap has the tag `1 + kind as u8`.
const REPLY: u8 = 0;

impl Sessions {
    /// Reads `count` sessions, and passes each to `keep`.
    pub(crate) fn read(
        records: &mut Records<'_, '_>,
        count: u64,
        limits: &Limits,
        keep: impl FnMut(SessionId, Session),
    ) -> Result<(), ImageError> {
        let read = |records: &mut Records<'_, '_>| {
            let id = SessionId(records.array()?);
            Ok((id, Session::read(id, records, limits)?))
        };
        records.read_ordered("sessions", count, None, read, keep)
    }

    pub(crate) fn write(self, frames: &mut FrameWriter<'_>) -> io::Result<()> {
        for (id, session) in self.sorted() {
            frames.record(FrameKind::Sessions, |bytes| session.encode(id, bytes))?;
            for stored in &session.outcomes {
                frames.record(FrameKind::Sessions, |bytes| stored.encode(bytes))?;
            }
        }
        Ok(())
    }
}

impl Session {
    /// Reads a session's fields and outcomes. The caller has already read `id`.
    fn read(id: SessionId, records: &mut Records<'_, '_>, limits: &Limits) -> Result<Self, ImageError> {
        let (ttl_us, deadline_us, floor) = (records.u64()?, records.u64()?, records.u64()?);
        let (count, is_shared) = match records.u32()? {
            shared @ SHARED.. => (shared - SHARED, true),
            count => (count, false),
        };
        if u64::from(count) > SESSION_WINDOW_MAX || floor == 0 || floor.checked_add(count.into()).is_none() {
            return Err(records.malformed(format!("session {id} has {count} outcomes, from {floor} on")));
        }
        let mut session = Self { ttl_us, deadline_us, floor, outcomes: VecDeque::new(), result_bytes: 0, is_shared };
        for _ in 0..count {
            if !records.has_next()? {
                return Err(records.malformed(format!("session {id} isn't complete")));
            }
            if is_planted("strict-image-reader") && session.result_bytes >= limits.output_bytes.into() {
                return Err(records.malformed(format!("session {id} has more than a full window")));
            }
            let StoredOutcome { request_hash, result, position, digest } = StoredOutcome::read(records)?;
            session.store(request_hash, result, position, digest);
        }
        Ok(session)
    }

    fn encode(&self, id: &SessionId, bytes: &mut Vec<u8>) {
        let Self { ttl_us, deadline_us, floor, .. } = self;
        bytes.extend_from_slice(&id.0);
        for number in [ttl_us, deadline_us, floor] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&self.count().to_le_bytes());
    }
}

impl StoredOutcome {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let Self { request_hash, result, position, digest } = self;
        bytes.extend_from_slice(&request_hash.to_le_bytes());
        for number in [position.epoch.0, position.index.0, digest.0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        let (tag, text) = match result {
            RequestResult::Reply(reply) => (REPLY, &reply[..]),
            RequestResult::Trap(trap) => (1 + trap.kind as u8, trap.message.as_bytes()),
        };
        bytes.push(tag);
        bytes.extend_from_slice(&u32::try_from(text.len()).expect("at most 256 MiB").to_le_bytes());
        bytes.extend_from_slice(text);
    }

    fn read(records: &mut Records<'_, '_>) -> Result<Self, ImageError> {
        let request_hash = records.array().map(u128::from_le_bytes)?;
        let position = Position::new(records.u64()?, records.u64()?);
        let digest = Digest(records.u64()?);
        let [tag] = records.array()?;
        let text = records.bytes()?;
        let result = if tag == REPLY {
            RequestResult::Reply(Bytes::copy_from_slice(text))
        } else {
            let message = String::from_utf8(text.to_vec());
            let kind = codec::decode_body("a trap's kind", &[tag - 1]);
            let kind: TrapKind = kind.map_err(|_| records.malformed(format!("an outcome of the kind {tag}")))?;
            let message =
                message.map_err(|error| records.malformed(format!("a trap's message that is no text: {error}")))?;
            RequestResult::Trap(Trap { kind, message })
        };
        Ok(Self { request_hash, result, position, digest })
    }
}
