//! A *saved snapshot*: a self-contained file from which a new cluster can be restored. It holds an image (state machine
//! snapshot), the wasm modules that the image needs, and its origin.
//!
//! The head ([`SavedSnapshotHead`]) has the length and SHA-256 of everything that follows: the modules, and then the
//! image's data file as a node stores it ([`crate::ImageManifest`]). So any changed, missing or added byte is detected.
//! [`SavedSnapshotSource`] produces such a file, [`SavedSnapshotWriter`] writes it atomically, and [`SavedSnapshot`]
//! reads it.

mod head;
mod reader;
mod source;
mod writer;

pub use self::{
    head::{SavedModule, SavedOrigin, SavedSnapshotHead},
    reader::SavedSnapshot,
    source::SavedSnapshotSource,
    writer::SavedSnapshotWriter,
};
