//! Keeps the database file in the module's memory, moves it into and out of snapshots, and erases deleted data from it.

pub(super) mod erasure;
pub(super) mod full_text;
pub(super) mod in_place;
pub(super) mod journal;
pub(super) mod library;
pub(super) mod pages;
pub(super) mod stream;
pub(super) mod traces;
pub(super) mod vacuum;
pub(super) mod varint;
pub(super) mod vfs;
