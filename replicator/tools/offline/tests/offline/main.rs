//! Tests of the offline engine with logs in memory and real folders.

#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking, as its tests do")]

mod calls;
mod checks;
mod fixtures;
mod folders;
mod memory;
mod module_comparison;
#[path = "../../../../machine/tests/machine/notes.rs"]
#[expect(dead_code, reason = "the machine's tests use more of them")]
mod notes;
mod recording;
mod replay;
mod wasi;
