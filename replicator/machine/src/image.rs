//! Images: snapshots of the whole state machine at one log position (`docs/formats.md`).
//!
//! Taking an [`Image`] between two entries costs a few milliseconds. Any thread can then write it out while further
//! entries are applied, because the memory (`runtime/src/shadow.rs`) and the tables are shared copy-on-write. A
//! restored state machine equals the original in everything that affects results. Restoring runs no module code.
//!
//! Equal states have byte-identical images.

use std::{io, sync::Arc};

use replicator_runtime::{CompiledModule, FrozenMemory, GlobalBits, Halt, SavedInstance};
use replicator_types::{
    Digest, ModuleHash, Position,
    codec::{self, CodecError, Format},
};
use serde::{Deserialize, Serialize};

use crate::{
    fetches::PendingFetches,
    frames::{FrameKind, FrameWriter, IMAGE_VERSION, IMAGE_VERSION_MIN},
    history::HistoryMetadata,
    logins::LoginTable,
    pushes::{PushCursor, RetainedPushes},
    sessions::Sessions,
};

mod pages;
pub(crate) mod reading;

pub use reading::{ImageChecker, image_time_us};

/// A copy-on-write snapshot of a state machine at one log position, which any thread can write out.
///
/// Until the image is written or dropped, the state machine copies data that it changes before the image has written
/// it: at worst the whole memory. A state machine has at most one image at a time.
#[derive(Debug)]
pub struct Image {
    pub(crate) head: Head,
    pub(crate) sessions: Sessions,
    pub(crate) logins: LoginTable,
    pub(crate) fetches: PendingFetches,
    pub(crate) pushes: RetainedPushes,
    pub(crate) memory: FrozenMemory,
    pub(crate) module: Arc<CompiledModule>,
    /// The state machine holds a `Weak` to this, to detect whether the image still exists.
    pub(crate) marker: Arc<()>,
}

/// Position, checksum and sizes of a written image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSummary {
    /// Log position of the state.
    pub position: Position,
    /// The running digest at `position`.
    pub digest: Digest,
    /// Size of the image in bytes.
    pub bytes: u64,
    /// The image's last 16 bytes: the xxh3-128 of all preceding bytes. Equal for equal states. Detects accidental
    /// corruption, but not tampering.
    pub content_hash: u128,
    /// Size of the module's memory in bytes, including zeros.
    pub memory_bytes: u64,
    /// Number of 4 KiB memory pages in the image, which omits all-zero pages.
    pub pages: u64,
    pub sessions: u64,
    pub pushes: u64,
}

/// Why no image can be taken now.
#[derive(Debug, thiserror::Error)]
pub enum ImageUnavailable {
    /// The state machine's previous [`Image`] still exists.
    #[error("an image of this state machine is being written already; wait for it, or drop it")]
    AnotherLives,
    /// There is no genesis entry yet, and so no state.
    #[error("the cluster has not begun: there is nothing to image")]
    NotBegun,
    #[error(transparent)]
    Halt(#[from] Halt),
}

/// The first frame of an image: all state except the memory and the tables, of which it holds only the sizes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) position: Position,
    pub(crate) digest: Digest,
    pub(crate) metadata: HistoryMetadata,
    pub(crate) memory_bytes: u64,
    pub(crate) globals: Vec<GlobalBits>,
    /// Address of the module's input buffer.
    pub(crate) input: u64,
    pub(crate) sessions: u64,
    pub(crate) pushes: u64,
    pub(crate) trimmed: Option<PushCursor>,
    #[serde(skip)]
    pub(crate) logins: u64,
    #[serde(skip)]
    pub(crate) fetches: u64,
}

impl Format for Head {
    const WHAT: &'static str = "image head";
    const VERSION: u8 = IMAGE_VERSION_MIN;
}

/// The fields appended to the head from format version 3 on: the feature level, and the `kept_reply_bytes` limit. Later
/// versions append more:
///
/// - 4: the numbers of logins and of pending fetches
/// - 6: the last erasure
/// - 7: a final byte 1, only if the sending of fetches is suspended
type HeadExtension = (u8, u64);

impl Head {
    /// Returns the image's format version, `feature level + 1`. So a binary that doesn't support the level rejects the
    /// image.
    pub(crate) fn version(&self) -> u8 {
        (self.metadata.level + 1).clamp(IMAGE_VERSION_MIN, IMAGE_VERSION)
    }

    pub(crate) fn instance(&self) -> SavedInstance<'_> {
        let limits = &self.metadata.genesis.limits;
        SavedInstance { limits, memory_bytes: self.memory_bytes, globals: &self.globals, input: self.input }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = codec::encode(self);
        if self.version() > IMAGE_VERSION_MIN {
            bytes[0] = self.version();
            let extension: HeadExtension = (self.metadata.level, self.metadata.kept_reply_bytes);
            codec::encode_body(&extension, &mut bytes);
        }
        if self.version() >= 4 {
            codec::encode_body(&(self.logins, self.fetches), &mut bytes);
        }
        if self.version() >= 6 {
            codec::encode_body(&self.metadata.erasure, &mut bytes);
        }
        bytes.extend(self.metadata.holds_fetches.then_some(1));
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::decode_fields(bytes).or_else(|error| {
            let [7..=u8::MAX, .., 1] = bytes else { return Err(error) };
            let mut head = Self::decode_fields(&bytes[..bytes.len() - 1])?;
            head.metadata.holds_fetches = true;
            Ok(head)
        })
    }

    /// Decodes a head without the optional final byte for `holds_fetches`. Fails on trailing bytes.
    fn decode_fields(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut head, extension, logins, fetches): (Self, HeadExtension, u64, u64) = match bytes.split_first() {
            Some((6..=IMAGE_VERSION, body)) => {
                let (mut head, extension, logins, fetches, erasure): (Self, _, _, _, _) =
                    codec::decode_body(Self::WHAT, body)?;
                head.metadata.erasure = erasure;
                (head, extension, logins, fetches)
            }
            Some((4 | 5, body)) => codec::decode_body(Self::WHAT, body)?,
            Some((3, body)) => {
                let (head, extension) = codec::decode_body(Self::WHAT, body)?;
                (head, extension, 0, 0)
            }
            _ => return codec::decode(bytes),
        };
        (head.metadata.level, head.metadata.kept_reply_bytes) = extension;
        (head.logins, head.fetches) = (logins, fetches);
        Ok(head)
    }
}

impl Image {
    /// Returns the position of the last log entry that the image includes.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.head.position
    }

    /// Returns the running digest at the image's position.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.head.digest
    }

    /// Returns the active module, which is needed to restore the image.
    #[must_use]
    pub fn module(&self) -> ModuleHash {
        self.head.metadata.history.active()
    }

    /// Returns the fingerprint of the wasm engine that a binary needs to restore the image.
    #[must_use]
    pub fn engine(&self) -> &str {
        self.head.metadata.history.engine()
    }

    /// Returns a checker for the bytes that [`Self::write_to`] writes.
    #[must_use]
    pub fn checker(&self) -> ImageChecker {
        ImageChecker { module: Arc::clone(&self.module) }
    }

    /// Streams the image to `out`, one frame per write, while the state machine keeps running. A frame has at most
    /// about 1 MiB, unless it holds a larger record. The caller must flush and fsync.
    ///
    /// # Errors
    /// The first error of `out`.
    pub fn write_to(self, out: &mut dyn io::Write) -> io::Result<ImageSummary> {
        // Bind the marker first, so that it is dropped after the data, also on an error or a panic. The state machine
        // may take another image as soon as the marker is gone.
        let Self { marker: _marker, memory, pushes, fetches, logins, sessions, head, module: _ } = self;
        let mut frames = FrameWriter::new(out, head.version())?;
        frames.record(FrameKind::Head, |bytes| bytes.extend_from_slice(&head.encode()))?;
        // Write the sessions early, because the state machine must copy every shard that it changes while the image
        // holds the table.
        sessions.write(&mut frames)?;
        logins.write(&mut frames)?;
        fetches.write(&mut frames)?;
        pushes.write(&mut frames)?;
        let pages = pages::write(memory, &mut frames)?;
        let (bytes, content_hash) = frames.finish()?;
        let Head { position, digest, memory_bytes, sessions, pushes, .. } = head;
        Ok(ImageSummary { position, digest, bytes, content_hash, memory_bytes, pages, sessions, pushes })
    }
}

/// Checks at compile time that an image can be moved to the thread that writes it.
const _: fn() = || {
    fn is_send<T: Send>() {}
    is_send::<Image>();
};

#[cfg(test)]
#[path = "image_tests.rs"]
mod tests;
