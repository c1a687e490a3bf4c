//! Encodes the logins in an image: a record for each, ordered by hash.

use std::{io, sync::Arc};

use replicator_types::{LoginHash, User};

use super::{Login, LoginTable, Logins};
use crate::frames::{FrameKind, FrameWriter, ImageError, Records};

impl Logins {
    /// Reads `count` logins, and passes each to `keep`.
    pub(crate) fn read(
        records: &mut Records<'_, '_>,
        count: u64,
        keep: impl FnMut(LoginHash, Login),
    ) -> Result<(), ImageError> {
        let read = |records: &mut Records<'_, '_>| Ok((LoginHash(records.array()?), Login::read(records)?));
        records.read_ordered("logins", count, None, read, keep)
    }
}

impl LoginTable {
    pub(crate) fn write(&self, frames: &mut FrameWriter<'_>) -> io::Result<()> {
        self.iter().try_for_each(|(hash, login)| frames.record(FrameKind::Logins, |bytes| login.encode(hash, bytes)))
    }
}

impl Login {
    /// Reads the fields that follow a login's hash. An empty user name denotes a tombstone. That is unambiguous,
    /// because nodes log in only users of OpenID Connect providers, whose names begin with `openid:`.
    fn read(records: &mut Records<'_, '_>) -> Result<Self, ImageError> {
        let ends_us = records.array().map(i64::from_le_bytes)?;
        let name = records.bytes()?.to_vec();
        let name = String::from_utf8(name).map_err(|_| records.malformed("a user's name that is no text"))?;
        let user = User::try_from(name).map_err(|error| records.malformed(error.to_string()))?;
        Ok(Self { user: (!user.as_str().is_empty()).then(|| Arc::new(user)), ends_us })
    }

    pub(super) fn encode(&self, hash: &LoginHash, bytes: &mut Vec<u8>) {
        let name = self.user.as_ref().map_or("", |user| user.as_str());
        bytes.extend_from_slice(&hash.0);
        bytes.extend_from_slice(&self.ends_us.to_le_bytes());
        bytes.extend_from_slice(&u32::try_from(name.len()).expect("at most 512 bytes").to_le_bytes());
        bytes.extend_from_slice(name.as_bytes());
    }
}
