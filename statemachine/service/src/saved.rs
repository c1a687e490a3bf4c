//! Writes and reads the state's snapshot: MessagePack, split into records of limited size.

use std::{
    collections::VecDeque,
    io::{self, Write},
};

use serde::{
    Serialize,
    de::{DeserializeOwned, value::Error},
};
use statemachine::RecordReader;

use crate::message_pack::Decoder;

/// Size of a written record.
const RECORD_BYTES: usize = 64 << 10;

/// Marks the current snapshot format: the 3-byte header of a two-element array, for the timers and the stored
/// responses. The earlier format has a 1-byte header, and encodes types such as IP addresses and UUIDs as binary. Serde
/// can't read that binary form inside tagged enums, so these types are strings now.
const BEGIN: [u8; 3] = [0xdc, 0, 2];

/// Serialises the state, and passes each record to a callback as soon as the record is full.
pub(crate) struct StateWriter<'a> {
    pass_on: &'a mut dyn FnMut(&[u8]),
    /// The current record. *Invariant:* between calls, `len < RECORD_BYTES <= capacity`.
    record: Vec<u8>,
}

impl<'a> StateWriter<'a> {
    /// Starts a snapshot. The caller then writes the timers, the stored responses and the service's own state.
    pub(crate) fn begin(pass_on: &'a mut dyn FnMut(&[u8])) -> Self {
        let mut writer = Self { pass_on, record: Vec::with_capacity(RECORD_BYTES) };
        writer.append(&BEGIN);
        writer
    }

    pub(crate) fn write<T: Serialize>(&mut self, value: &T) {
        let mut serializer = rmp_serde::Serializer::new(self).with_struct_map().with_human_readable();
        value.serialize(&mut serializer).expect("the state can be written");
    }

    /// Flushes the last, partial record.
    pub(crate) fn finish(self) {
        if !self.record.is_empty() {
            (self.pass_on)(&self.record);
        }
    }

    /// Appends `bytes`. Short inputs are copied in constant-size pieces, because a variable-size copy in a wasm module
    /// is a call into the host, which costs more than the copy itself.
    fn append(&mut self, mut bytes: &[u8]) {
        if bytes.len() < 32 && self.record.len() + bytes.len() < RECORD_BYTES {
            self.append_first::<16>(&mut bytes);
            self.append_first::<8>(&mut bytes);
            self.append_first::<4>(&mut bytes);
            self.append_first::<2>(&mut bytes);
            self.append_first::<1>(&mut bytes);
        }
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(RECORD_BYTES - self.record.len()));
            self.record.extend_from_slice(now);
            bytes = later;
            if self.record.len() == RECORD_BYTES {
                (self.pass_on)(&self.record);
                self.record.clear();
            }
        }
    }

    /// Moves the first `N` of `bytes` to the record. Does nothing if there are fewer.
    fn append_first<const N: usize>(&mut self, bytes: &mut &[u8]) {
        if let Some((first, rest)) = bytes.split_first_chunk::<N>() {
            self.record.extend_from_slice(first);
            *bytes = rest;
        }
    }
}

impl Write for StateWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes);
        Ok(bytes.len())
    }

    // Half of all writes are a single byte, which gives the type of the next value.
    #[inline(always)]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match bytes {
            [byte] if self.record.len() + 1 < RECORD_BYTES => self.record.push(*byte),
            _ => self.append(bytes),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A serialised state that is being read, one record at a time.
#[derive(Debug, Default)]
pub struct Saved {
    record: Vec<u8>,
    /// How many bytes of `record` were read.
    read: usize,
    /// The remaining records, if the host has pushed all of them in advance. Each record is freed once read, to limit
    /// peak memory during a restore.
    later: VecDeque<Vec<u8>>,
    /// The source of the remaining records, if the module pulls them from the host.
    pipe: Option<RecordReader>,
    /// The error that ended `pipe` early, if any.
    pipe_error: Option<String>,
    /// Whether types such as IP addresses are encoded as text.
    text: bool,
}

impl Saved {
    pub(crate) fn piped(records: RecordReader) -> Self {
        Self { pipe: Some(records), ..Self::default() }
    }

    /// Makes `record`, which was already read from the pipe, the first record.
    #[cfg(feature = "sql")]
    pub(crate) fn beginning_with(self, record: Vec<u8>) -> Self {
        Self { record, ..self }
    }

    /// Adds a record at the end.
    pub(crate) fn push(&mut self, record: &[u8]) {
        self.later.push_back(record.to_vec());
    }

    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        self.text |= self.unread().starts_with(&BEGIN);
        let text = self.text;
        let value = T::deserialize(&mut Decoder::of_saved(self, text));
        value.map_err(|error| self.pipe_error.take().unwrap_or_else(|| mismatch(&error)))
    }

    /// Reads the service's own state, which must take up all remaining bytes.
    ///
    /// # Errors
    /// If the saved state can't be deserialised as `T`, or has trailing bytes.
    pub fn read<T: DeserializeOwned>(mut self) -> Result<T, String> {
        let state = self.next()?;
        if !self.unread().is_empty() {
            return Err("the written state is longer than its type says".to_owned());
        }
        self.pipe_error.map_or(Ok(state), Err)
    }

    #[inline(always)]
    pub(crate) fn next_byte(&mut self) -> Option<u8> {
        let byte = match self.record.get(self.read) {
            Some(byte) => *byte,
            None => *self.unread().first()?,
        };
        self.read += 1;
        Some(byte)
    }

    pub(crate) fn next_bytes(&mut self, length: usize) -> Option<Vec<u8>> {
        if let Some(bytes) = self.record[self.read..].get(..length) {
            self.read += length;
            return Some(bytes.to_vec());
        }
        let mut bytes = Vec::new();
        let _ = bytes.try_reserve_exact(length); // If the length is wrong, the loop finds that out.
        while bytes.len() < length {
            let unread = Some(self.unread()).filter(|unread| !unread.is_empty())?;
            let part = unread.len().min(length - bytes.len());
            bytes.extend_from_slice(&unread[..part]);
            self.read += part;
        }
        Some(bytes)
    }

    /// Fast path for field names: borrows the next value if it is an ASCII string of up to 31 bytes within the current
    /// record.
    pub(crate) fn next_name(&mut self) -> Option<&str> {
        let [marker @ 0xa0..=0xbf, rest @ ..] = &self.record[self.read..] else { return None };
        let name = rest.get(..usize::from(marker & 0x1f)).filter(|name| name.is_ascii())?;
        self.read += 1 + name.len();
        // SAFETY: ASCII is valid UTF-8.
        Some(unsafe { str::from_utf8_unchecked(name) })
    }

    /// Reads the next value, if it is an unsigned number within the current record.
    pub(crate) fn next_unsigned(&mut self) -> Option<u64> {
        let (number, length) = match self.record[self.read..] {
            [number @ ..=0x7f, ..] => (number.into(), 1),
            [0xcc, number, ..] => (number.into(), 2),
            [0xcd, ref rest @ ..] => (u16::from_be_bytes(*rest.first_chunk()?).into(), 3),
            [0xce, ref rest @ ..] => (u32::from_be_bytes(*rest.first_chunk()?).into(), 5),
            [0xcf, ref rest @ ..] => (u64::from_be_bytes(*rest.first_chunk()?), 9),
            _ => return None,
        };
        self.read += length;
        Some(number)
    }

    /// Returns the unread part of the current record, or else the next record. Empty at the end of the state.
    #[inline(never)]
    fn unread(&mut self) -> &[u8] {
        while self.read == self.record.len() {
            self.read = 0;
            if !self.load_record() {
                self.record.clear();
                break;
            }
        }
        &self.record[self.read..]
    }

    /// Replaces the current record by the next record. Returns false at the end of the state.
    fn load_record(&mut self) -> bool {
        let Some(pipe) = &mut self.pipe else {
            return self.later.pop_front().map(|record| self.record = record).is_some();
        };
        pipe.read(&mut self.record).unwrap_or_else(|error| {
            (self.pipe, self.pipe_error) = (None, Some(error));
            false
        })
    }
}

fn mismatch(error: &Error) -> String {
    format!(
        "{error}; a new field wants #[serde(default)], and another type another `schema`; if the field isn't new, the active version doesn't \
         write it (skip, skip_serializing): a default would lose it"
    )
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Host {
        At { address: IpAddr },
    }

    /// Returns a state with stand-ins for the timers and the stored answers, followed by what `write` writes.
    fn saved(write: impl FnOnce(&mut StateWriter<'_>)) -> Saved {
        let mut saved = Saved::default();
        let mut pass_on = |record: &[u8]| saved.push(record);
        let mut writer = StateWriter::begin(&mut pass_on);
        writer.write(&1);
        writer.write(&2);
        write(&mut writer);
        writer.finish();
        saved
    }

    #[test]
    fn address_is_decoded_at_any_offset() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let mut saved = saved(|writer| writer.write(&(Host::At { address }, address)));
        assert_eq!(saved.next(), Ok((1, 2)));
        assert_eq!(saved.read(), Ok((Host::At { address }, address)));
    }

    #[test]
    fn state_of_any_size_is_decoded_whole() {
        for items in [0, 1, 70_000, 700_000] {
            let state: Vec<(u64, String)> = (0..items).map(|item| (item, "x".repeat(item as usize % 50))).collect();
            for is_longer in [false, true] {
                let mut saved = saved(|writer| {
                    writer.write(&state);
                    if is_longer {
                        writer.write(&7);
                    }
                });
                assert_eq!(saved.next(), Ok((1, 2)));
                match saved.read::<Vec<(u64, String)>>() {
                    Ok(decoded) => assert!(!is_longer && decoded == state, "{items} items"),
                    Err(error) => assert!(is_longer && error.contains("longer"), "{items} items: {error}"),
                }
            }
        }
    }

    #[test]
    fn names_and_numbers_are_decoded_across_records() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Place {
            straße: u8,
            numbers: [i64; 6],
        }
        let place = |_| Place { straße: 1, numbers: [127, 128, 258, 65_539, (1 << 32) + 5, -7] };
        // Each place has 40 bytes, so with these offsets the first record ends at each byte of one.
        for offset in 0..42 {
            let state = ("x".repeat(offset), Vec::from_iter((0..1_700).map(place)));
            let mut saved = saved(|writer| writer.write(&state));
            assert_eq!(saved.next(), Ok((1, 2)));
            assert!(saved.read() == Ok(state), "offset {offset}");
        }
    }

    #[test]
    fn address_of_an_earlier_format_is_decoded() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let record = [rmp_serde::to_vec_named(&(1, 2)).unwrap(), rmp_serde::to_vec_named(&address).unwrap()].concat();
        let mut saved = Saved::default();
        saved.push(&record);
        assert_eq!(saved.next(), Ok((1, 2)));
        assert_eq!(saved.read(), Ok(address));
    }
}
