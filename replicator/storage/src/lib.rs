//! A replicator node's persistent state: the locked data directory, `meta` (identity, votes and promises), the log,
//! wasm modules, *images* (state machine snapshots), and *saved snapshots* (backup files).
//!
//! No other crate accesses these files. Data that a call reports as durable has been flushed to disk. Corruption of
//! durable data is an error that names the file and offset. It is never truncated or repaired silently:
//! [`DiskLog::repair_with_peers`] reports each repair. `docs/formats.md` specifies every file to the byte.

mod atomic_file;
mod changes;
mod disk_log;
mod disk_room;
mod error;
mod fixed_header;
mod images;
mod latency;
mod lock;
mod log;
mod meta;
mod module_store;
mod node_dir;
mod node_kind;
mod notes;
mod quarantine;
mod repairs;
mod saved;
mod sealed_file;
mod spare;
mod stopped_node;
mod upgrade_hold;
mod verify;
mod vote;

pub use changes::{ChangeList, KeptChanges, RecordedChange};
pub use disk_log::{
    AnchoredEntries, DamagedLog, DiskLog, DiskLogOptions, DumpedRecord, EntriesUnavailable, EntrySource, FlushCheck,
    FlushLatency, LogDump, LogReport, OpenReport, PeerEntries, RecordKind, RepairError, SegmentReport, StoppedLog,
    TornTail,
};
pub use error::{FirstFailure, StorageError};
pub use images::{
    ImageData, ImageInfo, ImageListing, ImageManifest, ImagePiece, ImageReader, ImageReceiver, ImageStore,
    ImageStoreOptions, ImageWriter,
};
pub use latency::{LATENCY_BOUNDS_US, LatencyHistogram, delay_flushes};
pub use log::{Log, LogCapacity, LogEnds, LogRecord, OnDurable, ReadLog};
pub use meta::{KnownDisk, KnownMember, Meta};
pub use module_store::ModuleStore;
pub use node_dir::{NodeDir, restrict_umask};
pub use node_kind::NodeKind;
pub use repairs::Repair;
pub use saved::{SavedModule, SavedOrigin, SavedSnapshot, SavedSnapshotHead, SavedSnapshotSource, SavedSnapshotWriter};
pub use stopped_node::StoppedNode;
pub use verify::{ImagesReport, ModulesReport, NodeReport};
