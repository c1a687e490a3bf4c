//! Continuous backups: a copy of a cluster's state and log in S3-compatible storage or a folder.
//!
//! A [`Store`] has *bases*, which are saved snapshots, and *pieces* of the log with the digests that the cluster had.
//! [`follow`] writes them, outside of the nodes. A [`Catalog`] reads from their names what can be restored. [`download`]
//! makes a history for the offline engine, whose replay must reproduce the digests, and [`verify`] replays everything.
//!
//! *Invariant:* no object is ever changed, and there is no index, lock or conditional write. Pieces may overlap, which
//! makes a crash or a second writer harmless. A writer whose cluster has other entries begins a new history.
//!
//! *Invariant:* every entry from the oldest whole base to the last piece is in a piece, or in a *gap*: an object that says
//! that these entries were never stored, or given up. A gap ends at a base. So the store shows a loss in its middle, and
//! the [cluster's record](replicator_node::backup_stores) shows one at either end.

mod base;
mod catalog;
mod download;
mod envelope;
mod error;
mod folder;
mod follow;
mod histories;
mod label;
mod location;
mod names;
mod piece;
mod prune;
mod s3;
mod store;
#[cfg(test)]
mod tests;
mod transfers;
mod verify;

pub use self::{
    catalog::{Catalog, Fault, Moment, Span},
    download::{Download, Goal, Progress, download},
    error::BackupError,
    follow::{Keep, Notes, Settings, follow},
    histories::{Outline, check_key},
    label::read_stores,
    names::HistoryId,
    store::{Access, Store},
    transfers::{download_module, download_snapshot},
    verify::{Verdict, verify},
};
