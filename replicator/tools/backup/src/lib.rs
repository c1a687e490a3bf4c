//! Continuous backups: a copy of a cluster's state and log in S3-compatible storage or a folder.
//!
//! A [`Store`] holds *bases*, which are full snapshots, and *pieces*, which are log segments with the cluster's
//! digests. [`follow`] writes them, from outside the nodes. A [`Catalog`] derives from their names which states are
//! restorable. [`download`] fetches a base and log for an offline replay, which must reproduce the digests, and
//! [`verify`] replays everything.
//!
//! *Invariant:* objects are immutable, and there is no index, lock or conditional write. Pieces may overlap, which
//! makes a crash or a second writer harmless. A writer whose cluster has diverged starts a new *history*, a separate
//! folder.
//!
//! *Invariant:* every entry from the oldest complete base to the last piece is in a piece, or in a *gap*: a marker
//! object that declares the entries as never stored or as written off. A gap ends at a base. So the store itself
//! reveals a loss in the middle, and the [cluster's record](replicator_node::backup_stores) reveals a loss at either
//! end.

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
    follow::{Keep, Notes, Settings, before, follow},
    histories::{Outline, check_key},
    names::HistoryId,
    store::{Access, Store},
    transfers::{download_module, download_snapshot},
    verify::{Verdict, verify},
};
