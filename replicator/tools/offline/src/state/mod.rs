//! Reads a module's logical snapshot (the state that it exports in a swap), for data exports, diffs and loss detection.
//!
//! A service writes its state as MessagePack with the names of its fields (`statemachine/service/src/saved.rs`), after
//! the SQLite file of its tables if it has any. Other modules write records, which they may be able to render as JSON.
//! A large state is kept in a temporary file, and read in place, so time and memory grow no faster than the state.

mod collections;
mod differences;
mod losses;
mod packed;
mod records;
mod tables;
mod timers;

use std::{
    collections::BTreeSet,
    io::{self, Read},
};

use bytes::Bytes;
use replicator_machine::{Machine, ModuleSource, SharedModule, SwapError, description::word, prepare};

pub(crate) use self::timers::find_unknown_timers;
pub use self::{
    collections::{Collection, Table},
    differences::{StateDifference, StateDifferences},
    losses::{Loss, LossKind, Losses},
    packed::Packed,
    tables::{IS_CONTENTLESS, IS_DATA, quoted},
    timers::TIMERS_USER,
};
use crate::{OfflineError, spool::Spool};

/// The first bytes of a service's state: the header of a MessagePack array with two items, the timers and the cached
/// responses.
const BEGIN: [u8; 3] = [0xdc, 0, 2];
/// The first bytes of a state that begins with a database. The size of its file follows as a `u64`, and then the file.
const DATABASE: &[u8] = b"rsm-sql1";
/// Sentinel length that marks the end of a snapshot's records (`docs/reference/guest-abi.md`). The record count
/// follows.
const END: [u8; 4] = [0xff; 4];
const END_BYTES: usize = 12;

/// A module's logical snapshot: the serialised state that it exports for its successor in a swap.
pub struct ModuleState {
    stream: Stream,
    module: SharedModule,
}

impl ModuleState {
    /// Exports the snapshot of the active module of `machine`. `progress` gets the number of bytes written so far.
    pub(crate) fn of(
        machine: &mut Machine,
        modules: &dyn ModuleSource,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, OfflineError> {
        let module = active_module(machine, modules)?;
        Ok(Self { stream: Stream::export(machine, progress)?, module })
    }

    /// Returns the snapshot's size in bytes, including its framing.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.stream.bytes()
    }

    /// Returns the concatenated records, which include the SQLite file.
    pub(crate) fn content(&self) -> &[u8] {
        &self.stream.content
    }

    /// Returns the interface of the module that has written the snapshot. Empty if it has none.
    pub(crate) fn interface(&self) -> String {
        self.module.interface().unwrap_or_default()
    }

    /// Returns the SQLite file of a service with tables, without a copy. None for other modules.
    #[must_use]
    pub fn database(&self) -> Option<Bytes> {
        self.stream.split_database().0.map(|file| self.stream.content.slice_ref(file))
    }

    /// Returns the offset of the first byte in which two states differ. None if they are equal.
    pub(crate) fn first_difference(&self, other: &Self) -> Option<u64> {
        self.stream.first_difference(&other.stream)
    }

    /// Returns true if both snapshots have a SQLite database, and are identical apart from it.
    pub(crate) fn is_equal_beside_tables(&self, other: &Self) -> bool {
        let ((file, rest), (other_file, other_rest)) = (self.stream.split_database(), other.stream.split_database());
        file.is_some() && other_file.is_some() && rest == other_rest
    }

    /// Opens the SQLite databases of this snapshot and of `later` in one connection. Returns `None` if the files are
    /// identical.
    fn open_databases<'a>(&'a self, later: &'a Self) -> rusqlite::Result<Option<tables::Databases<'a>>> {
        tables::Databases::open(self.stream.split_database().0, later.stream.split_database().0)
    }

    /// Decodes the snapshot for display, without its SQL tables. Returns `None` if the module isn't a service and
    /// doesn't render its records as JSON.
    ///
    /// # Errors
    /// If the module can't be run, or a temporary file can't be written.
    pub fn readable(&self) -> Result<Option<ReadableState>, OfflineError> {
        match self.stream.service_state() {
            Some(state) => Ok(Some(ReadableState(self.stream.content.slice_ref(state.encoded())))),
            None if self.stream.has_records() => Ok(records::readable(self)?.map(ReadableState)),
            None => Ok(None),
        }
    }

    fn schema(&self) -> Option<&str> {
        word(&self.module.info().description, "schema")
    }
}

/// Returns the compiled module that the machine runs.
pub(crate) fn active_module(machine: &Machine, modules: &dyn ModuleSource) -> Result<SharedModule, OfflineError> {
    let hash = machine.active_module().ok_or(OfflineError::Empty)?;
    prepare(hash, &modules.module(&hash).ok_or(OfflineError::NoModule(hash))?).map_err(OfflineError::Query)
}

/// Returns the strings that begin with `prefix` in the state of a service, without its tables. Empty for other modules.
pub(crate) fn texts_with_prefix(machine: &mut Machine, prefix: &str) -> Result<BTreeSet<String>, OfflineError> {
    let stream = Stream::export(machine, &mut |_| {})?;
    let texts = stream.service_state().into_iter().flat_map(Packed::texts);
    let texts = texts.filter(|text| text.starts_with(prefix.as_bytes()));
    Ok(texts.map(|text| String::from_utf8_lossy(text).into_owned()).collect())
}

/// A module's state, encoded as one valid MessagePack value.
#[derive(Debug, Clone)]
pub struct ReadableState(Bytes);

impl ReadableState {
    /// Returns the whole state, which can be serialised.
    #[must_use]
    pub fn value(&self) -> Packed<'_> {
        Packed::of_valid(&self.0)
    }
}

/// A snapshot, parsed leniently as the SDK's `{u32 len; len bytes}` records. Parsing is lossless even for other
/// formats.
#[derive(Debug, PartialEq, Eq)]
struct Stream {
    /// The concatenated record payloads. The last record may be truncated.
    content: Bytes,
    lengths: Vec<u32>,
    /// The bytes after the last record.
    tail: Vec<u8>,
}

impl Stream {
    /// Exports the snapshot of the active module of `machine`.
    fn export(machine: &mut Machine, progress: &mut dyn FnMut(u64)) -> Result<Self, OfflineError> {
        let failed = OfflineError::at(machine.applied().unwrap_or_default());
        let stream = Self::read(machine.state_reader().map_err(&failed)?, progress);
        stream.map_err(|error| error.downcast::<SwapError>().map_or_else(OfflineError::Scratch, failed))
    }

    fn read(mut source: impl Read, progress: &mut dyn FnMut(u64)) -> io::Result<Self> {
        let (mut content, mut lengths, mut tail, mut bytes) = (Spool::new(), Vec::new(), Vec::new(), 0);
        loop {
            tail.clear();
            source.by_ref().take(4).read_to_end(&mut tail)?;
            let Some(length) = tail.first_chunk().filter(|length| **length != END) else { break };
            let length = u32::from_le_bytes(*length);
            lengths.push(length);
            bytes += 4 + io::copy(&mut source.by_ref().take(length.into()), &mut content)?;
            progress(bytes);
        }
        source.read_to_end(&mut tail)?;
        Ok(Self { content: content.finish()?, lengths, tail })
    }

    fn bytes(&self) -> u64 {
        (self.content.len() + 4 * self.lengths.len() + self.tail.len()) as u64
    }

    /// Returns true if the snapshot ends with the SDK's trailer, and so really consists of records.
    fn has_records(&self) -> bool {
        self.tail.len() == END_BYTES && self.tail.starts_with(&END)
    }

    fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.content[..];
        self.lengths.iter().map(move |length| {
            let record;
            (record, rest) = rest.split_at(rest.len().min(*length as usize));
            record
        })
    }

    /// Returns the database file with which the content begins, if it has one, and the rest of the content.
    fn split_database(&self) -> (Option<&[u8]>, &[u8]) {
        let split = || {
            let (size, rest) = self.content.strip_prefix(DATABASE)?.split_first_chunk()?;
            rest.split_at_checked(u64::from_le_bytes(*size).try_into().ok()?).filter(|_| self.has_records())
        };
        split().map_or((None, &self.content[..]), |(file, rest)| (Some(file), rest))
    }

    /// Returns a service's own state, without its tables, timers and cached responses. None for other modules.
    fn service_state(&self) -> Option<Packed<'_>> {
        let mut rest = self.service_content()?;
        Packed::validate(&mut rest)?;
        Packed::validate(&mut rest)
    }

    /// Returns a service's timers. None for other modules.
    fn service_timers(&self) -> Option<Packed<'_>> {
        Packed::validate(&mut &self.service_content()?[BEGIN.len()..])
    }

    /// Returns what a service has written after its tables. None for other modules.
    fn service_content(&self) -> Option<&[u8]> {
        Some(self.split_database().1).filter(|content| self.has_records() && content.starts_with(&BEGIN))
    }

    fn first_difference(&self, other: &Self) -> Option<u64> {
        if self == other {
            return None;
        }
        let equal = self.original().zip(other.original()).take_while(|(one, other)| one == other);
        Some(equal.count() as u64)
    }

    /// Returns the bytes as the module has written them.
    fn original(&self) -> impl Iterator<Item = u8> {
        let records = self.lengths.iter().zip(self.records());
        let framed =
            records.flat_map(|(length, record)| length.to_le_bytes().into_iter().chain(record.iter().copied()));
        framed.chain(self.tail.iter().copied())
    }
}

/// Encodes a value as a service encodes its state.
#[cfg(test)]
fn encode(value: &impl serde::Serialize) -> ReadableState {
    ReadableState(rmp_serde::to_vec_named(value).unwrap().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stream(bytes: &[u8]) -> Stream {
        Stream::read(bytes, &mut |_| {}).unwrap()
    }

    #[test]
    fn state_of_a_service_is_joined_from_its_records() {
        let content = [&BEGIN[..], b"\x80\x80\x81\xa5rooms\x81\x07\xa3ann"].concat();
        let (first, second) = content.split_at(7);
        let record = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat();
        let written = [record(first), record(second), END.to_vec(), 2_u64.to_le_bytes().to_vec()].concat();
        assert_eq!(stream(&written).service_state().map(Packed::to_json), Some(json!({ "rooms": { "7": "ann" } })));
        assert_eq!(stream(&written[..written.len() - 1]).service_state(), None);
    }

    #[test]
    fn database_is_split_from_the_fields() {
        let written = |size: u64| {
            let records = [&[DATABASE, &size.to_le_bytes()].concat()[..], b"fi", b"le", &BEGIN, b"\x80\x80\x07"];
            let records = records.map(|bytes| [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat());
            stream(&[&records.concat()[..], &END, &5_u64.to_le_bytes()].concat())
        };
        assert_eq!(written(4).split_database().0, Some(&b"file"[..]));
        assert_eq!(written(4).service_state().map(Packed::to_json), Some(json!(7)));
        assert_eq!(written(u64::MAX).split_database().0, None);
    }

    #[test]
    fn any_bytes_are_kept_exactly() {
        for bytes in [&b""[..], b"ab", b"\x01\0\0\0xy", b"\x09\0\0\0short", b"\xff\xff\xff\xffmore"] {
            let read = stream(bytes);
            assert_eq!((read.original().collect::<Vec<_>>(), read.bytes()), (bytes.to_vec(), bytes.len() as u64));
            assert_eq!(read.first_difference(&stream(bytes)), None);
            assert_eq!(read.first_difference(&stream(&[bytes, b"!"].concat())), Some(bytes.len() as u64));
        }
    }
}
