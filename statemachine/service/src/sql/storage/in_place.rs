//! Lets a request modify database pages in place, without journalling them and usually without a SQLite commit.
//! `sqlite/in_place.c` explains how.
//!
//! Native tests link a plain SQLite, which journals and commits everything, with the same results.

#[cfg(target_arch = "wasm32")]
use std::ffi::c_int;

use rusqlite::Connection;

#[cfg(target_arch = "wasm32")]
unsafe extern "C" {
    static mut module_skips_journal: c_int;
    fn module_flush(connection: *mut rusqlite::ffi::sqlite3) -> c_int;
}

/// Sets whether SQLite journals only enough to undo a single statement. A transaction rollback then corrupts the
/// database, so the host must roll back the call.
#[cfg(target_arch = "wasm32")]
pub(crate) fn skip_journal(is_skipped: bool) {
    // SAFETY: a module has one thread.
    unsafe { module_skips_journal = is_skipped.into() };
}

/// Writes the open transaction's changes to the file, leaving the transaction open. Returns false if they need a real
/// commit.
#[cfg(target_arch = "wasm32")]
pub(crate) fn flush(connection: &Connection) -> bool {
    // SAFETY: the connection is open.
    unsafe { module_flush(connection.handle()) != 0 }
}

#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn skip_journal(_: bool) {}

#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn flush(_: &Connection) -> bool {
    false
}
