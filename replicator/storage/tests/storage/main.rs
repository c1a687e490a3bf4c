//! Tests of all files of a node, with flipped bits, truncated files, killed processes, failing writes, and a model.

#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking, as its tests do")]

mod compaction;
mod crashed;
mod damage;
mod damage_files;
mod damage_tail;
mod files;
mod flush;
mod full;
mod image_damage;
mod image_kill;
mod image_transfer;
mod images;
mod inspect;
mod kill;
mod metas;
mod model;
mod repairing;
mod repairing_together;
mod saved;
mod scratch;
mod segments;
mod stopped;
mod torn;
