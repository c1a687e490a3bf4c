//! Errors from reading an image (a state machine snapshot).

use std::io;

use replicator_runtime::{Halt, RestoreError};

use super::IMAGE_VERSION;

/// Why a state machine can't be restored from an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The underlying reader failed.
    #[error("the image can't be read, at byte {offset}: {source}")]
    Read {
        /// Offset at which the read failed.
        offset: u64,
        source: io::Error,
    },
    #[error("the image is cut off at byte {offset}; fetch it again, or take another one")]
    Truncated {
        /// Offset at which the image ends.
        offset: u64,
    },
    #[error("this is no image: its first bytes are not those of one")]
    NotAnImage,
    /// The image has a format version that this binary doesn't support.
    #[error(
        "image format version {found}, this program reads versions up to {IMAGE_VERSION}; use the program that wrote it"
    )]
    Version { found: u8 },
    /// The image violates the format.
    #[error("the image has an invalid value, which ends at byte {offset}: {what}")]
    Malformed {
        /// Offset up to which the image was read.
        offset: u64,
        /// Description of the invalid value.
        what: String,
    },
    /// The image is corrupt: its content doesn't match its checksum.
    #[error(
        "the image is damaged: its content hash is {found:032x}, it was written with {written:032x}; fetch it again"
    )]
    Damaged {
        /// The checksum stored in the image.
        written: u128,
        /// The checksum computed from the content.
        found: u128,
    },
    /// The image seems valid, but this node can't run it: for example, the wasm engine differs, the module is missing,
    /// or memory is short.
    #[error(transparent)]
    Refused(#[from] Halt),
}

impl From<RestoreError> for ImageError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Impossible(_) => Self::Malformed { offset: 0, what: error.to_string() },
            RestoreError::Halt(halt) => Self::Refused(halt),
        }
    }
}
