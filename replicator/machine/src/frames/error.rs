//! The reasons why an image can't be read.

use std::io;

use replicator_runtime::{Halt, RestoreError};

use super::IMAGE_VERSION;

/// Why a machine can't be restored from an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// Reading the image has failed.
    #[error("the image can't be read, at byte {offset}: {source}")]
    Read {
        /// Offset at which the read failed.
        offset: u64,
        /// The error of the reader.
        source: io::Error,
    },
    /// The image is truncated.
    #[error("the image is cut off at byte {offset}; fetch it again, or take another one")]
    Truncated {
        /// Offset at which the image ends.
        offset: u64,
    },
    #[error("this is no image: its first bytes are not those of one")]
    NotAnImage,
    /// Another version of replicator wrote the image, in an unknown format.
    #[error(
        "image format version {found}, this program reads versions up to {IMAGE_VERSION}; use the program that wrote it"
    )]
    Version {
        /// The format version of the image.
        found: u8,
    },
    /// The image contains an invalid value.
    #[error("the image has an invalid value, which ends at byte {offset}: {what}")]
    Malformed {
        /// Offset up to which the image was read.
        offset: u64,
        /// Description of the invalid value.
        what: String,
    },
    /// The content doesn't match its hash.
    #[error(
        "the image is damaged: its content hash is {found:032x}, it was written with {written:032x}; fetch it again"
    )]
    Damaged {
        /// The hash in the image.
        written: u128,
        /// The hash of the content.
        found: u128,
    },
    /// The image seems valid, but this program or node can't continue from it: the engine differs, the module is
    /// missing, or there is too little memory.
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
