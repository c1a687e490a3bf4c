//! Restores a state machine's components from an image, or only verifies that the image can be restored.
//!
//! The reader validates the format, but never checks sessions, fetches or pushes against the cluster's limits. The
//! limits govern only what is added to the state, and may have been lowered since. Rejecting such a state would stop
//! all replicas.

use std::{io::Read, sync::Arc};

use replicator_module::limits::REQUEST_BYTES_MAX;
use replicator_runtime::{Application, CompiledModule, Halt};

use super::{Head, pages};
use crate::{
    fetches::PendingFetches,
    frames::{FrameKind, FrameReader, ImageError, Records},
    logins::Logins,
    pushes::RetainedPushes,
    sessions::Sessions,
};

/// Maximum payload size of the first frame: the application's configuration, and the other fields.
const HEAD_BYTES_MAX: usize = REQUEST_BYTES_MAX as usize + (128 << 10);

/// The tables that an image stores as records.
pub(crate) struct Tables {
    pub(crate) sessions: Sessions,
    pub(crate) logins: Logins,
    pub(crate) fetches: PendingFetches,
    pub(crate) pushes: RetainedPushes,
}

/// Reads a whole image. `prepare` must check the wasm engine, and return the compiled active module.
pub(crate) fn read(
    input: &mut dyn Read,
    prepare: impl FnOnce(&Head) -> Result<Arc<CompiledModule>, Halt>,
) -> Result<(Head, Tables, Application), ImageError> {
    let mut frames = FrameReader::new(input)?;
    let head = read_head(&mut frames)?;
    let prepared = prepare(&head)?;
    let tables = read_tables(&mut frames, &head, true)?;
    let fill = |memory: &mut [u8]| pages::read(&mut frames, head.memory_bytes, Some(memory));
    let application = Application::restore(prepared, head.instance(), fill)?;
    frames.finish()?;
    Ok((head, tables, application))
}

/// Verifies that this binary can restore an image that it has written. Created by
/// [`Image::checker`](super::Image::checker).
#[derive(Debug)]
pub struct ImageChecker {
    pub(super) module: Arc<CompiledModule>,
}

impl ImageChecker {
    /// Reads the whole image like [`Machine::from_image`](crate::Machine::from_image), but discards each record, and so
    /// needs little memory. Doesn't check the wasm engine.
    ///
    /// # Errors
    /// If the image can't be restored.
    pub fn check(self, image: &mut dyn Read) -> Result<(), ImageError> {
        let mut frames = FrameReader::new(image)?;
        let head = read_head(&mut frames)?;
        head.metadata.check_supported()?;
        read_tables(&mut frames, &head, false)?;
        head.instance().check(self.module)?;
        pages::read(&mut frames, head.memory_bytes, None)?;
        frames.finish()
    }
}

/// Returns the log time of an image's state. Reads only the image's head.
///
/// # Errors
/// If the head is malformed or has an unknown version. The image's checksum isn't verified.
pub fn image_time_us(image: &mut dyn Read) -> Result<i64, ImageError> {
    Ok(read_head(&mut FrameReader::new(image)?)?.metadata.time_us)
}

fn read_head(frames: &mut FrameReader<'_>) -> Result<Head, ImageError> {
    frames.header(FrameKind::Head)?;
    if frames.frame.0 != FrameKind::Head {
        return Err(frames.malformed("it has no head"));
    }
    let mut payload = Vec::new();
    frames.payload(HEAD_BYTES_MAX, &mut payload)?;
    let head = Head::decode(&payload).map_err(|error| frames.malformed(error.to_string()))?;
    if head.metadata.lineages.is_empty() {
        return Err(frames.malformed("a history without a lineage"));
    }
    head.metadata.history.check(&head.metadata.genesis, head.position).map_err(|what| frames.malformed(what))?;
    Ok(head)
}

/// Reads all records. The returned tables are empty unless `keeps_records` is true.
fn read_tables(frames: &mut FrameReader<'_>, head: &Head, keeps_records: bool) -> Result<Tables, ImageError> {
    let limits = &head.metadata.genesis.limits;
    let (mut sessions, mut logins, mut fetches) = (Sessions::default(), Logins::default(), PendingFetches::default());
    let mut pushes = RetainedPushes::new(limits.retained_push_bytes);
    pushes.trimmed = head.trimmed;
    frames.header(FrameKind::Sessions)?;
    Sessions::read(&mut Records::new(frames, FrameKind::Sessions), head.sessions, limits, |id, session| {
        keeps_records.then(|| sessions.insert(id, session));
    })?;
    Logins::read(&mut Records::new(frames, FrameKind::Logins), head.logins, |hash, login| {
        keeps_records.then(|| logins.insert(hash, login));
    })?;
    PendingFetches::read(&mut Records::new(frames, FrameKind::Fetches), head.fetches, |id, fetch| {
        keeps_records.then(|| fetches.insert(id, fetch));
    })?;
    RetainedPushes::read(&mut Records::new(frames, FrameKind::Pushes), head.pushes, head.trimmed, |push| {
        keeps_records.then(|| pushes.add(push));
    })?;
    Ok(Tables { sessions, logins, fetches, pushes })
}
