//! Spares a request the copies of its pages, and mostly its commit too. `sqlite/in_place.c` explains how.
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

/// Sets whether SQLite journals only what it needs to undo a statement. The rollback of a transaction then damages the
/// database, so the host must undo the call.
#[cfg(target_arch = "wasm32")]
pub(super) fn skip_journal(is_skipped: bool) {
    // SAFETY: a module has one thread.
    unsafe { module_skips_journal = is_skipped.into() };
}

/// Puts the changes of the open transaction into the file, and leaves it open. Returns false if they need a commit.
#[cfg(target_arch = "wasm32")]
pub(super) fn flush(connection: &Connection) -> bool {
    // SAFETY: the connection is open.
    unsafe { module_flush(connection.handle()) != 0 }
}

#[cfg(not(target_arch = "wasm32"))]
pub(super) fn skip_journal(_: bool) {}

#[cfg(not(target_arch = "wasm32"))]
pub(super) fn flush(_: &Connection) -> bool {
    false
}
