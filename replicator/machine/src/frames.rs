//! Framing of an image (a state machine snapshot): a magic string and a version byte, then frames of the form
//! `{u8 kind; u32 length; payload}`. The last frame's payload is the xxh3-128 of all preceding bytes.

mod error;

use std::io::{self, Read, Write};

use replicator_module::limits::OUTPUT_BYTES_MAX;
use xxhash_rust::xxh3::Xxh3Default;

pub use self::error::ImageError;

/// Newest image format version that this binary reads. Written from feature level 7 on.
pub const IMAGE_VERSION: u8 = 8;
/// Oldest image format version that this binary reads. It implies feature level 1.
pub(crate) const IMAGE_VERSION_MIN: u8 = 2;

const MAGIC: [u8; 7] = *b"RPLIMAG";
const HEADER_BYTES: usize = 5;
/// A frame accepts no further records once its payload has reached this size.
const FRAME_BYTES: usize = 256 << 10;
/// Maximum payload of a record frame: an almost full frame plus the largest possible record.
const RECORDS_BYTES_MAX: usize = FRAME_BYTES + OUTPUT_BYTES_MAX as usize + 128;
/// Payload buffers grow by this much at a time as data arrives, so that a corrupt length can't cause a huge allocation.
const GROWTH_BYTES: usize = 1 << 20;

/// What a frame of an image contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    Head = 1,
    Sessions = 2,
    Logins = 6,
    Fetches = 7,
    Pushes = 3,
    Pages = 4,
    End = 5,
}

impl FrameKind {
    /// All kinds, in the order of their frames in an image.
    const ALL: [Self; 7] =
        [Self::Head, Self::Sessions, Self::Logins, Self::Fetches, Self::Pushes, Self::Pages, Self::End];

    fn order(self) -> usize {
        Self::ALL.into_iter().position(|kind| kind == self).expect("all kinds are listed")
    }
}

pub(crate) struct FrameWriter<'a> {
    out: &'a mut dyn Write,
    hash: Xxh3Default,
    bytes: u64,
    kind: FrameKind,
    /// The open frame, including its header. Empty if no frame is open.
    frame: Vec<u8>,
}

impl<'a> FrameWriter<'a> {
    pub(crate) fn new(out: &'a mut dyn Write, version: u8) -> io::Result<Self> {
        let mut frames = Self { out, hash: Xxh3Default::new(), bytes: 0, kind: FrameKind::Head, frame: Vec::new() };
        frames.frame.extend_from_slice(&MAGIC);
        frames.frame.push(version);
        frames.put()?;
        Ok(frames)
    }

    /// Appends a record to the open frame. Starts a new frame first if the open frame is full or of another kind, so a
    /// record never spans frames.
    pub(crate) fn record(&mut self, kind: FrameKind, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        if self.frame.is_empty() || self.kind != kind || self.frame.len() >= HEADER_BYTES + FRAME_BYTES {
            self.begin(kind)?;
        }
        encode(&mut self.frame);
        Ok(())
    }

    /// Writes out the open frame, starts a new one, and returns the buffer to append its payload to.
    pub(crate) fn begin(&mut self, kind: FrameKind) -> io::Result<&mut Vec<u8>> {
        self.end()?;
        self.kind = kind;
        self.frame.extend_from_slice(&[kind as u8, 0, 0, 0, 0]);
        Ok(&mut self.frame)
    }

    /// Returns the open frame's buffer, to append more payload.
    pub(crate) fn payload(&mut self) -> &mut Vec<u8> {
        &mut self.frame
    }

    /// Fills in the open frame's length and writes the frame out. A no-op if no frame is open.
    pub(crate) fn end(&mut self) -> io::Result<()> {
        if self.frame.is_empty() {
            return Ok(());
        }
        let len = self.frame.len() - HEADER_BYTES;
        let len = u32::try_from(len).map_err(|_| io::Error::other(format!("a record of {len} bytes")))?;
        self.frame[1..HEADER_BYTES].copy_from_slice(&len.to_le_bytes());
        self.put()
    }

    fn put(&mut self) -> io::Result<()> {
        self.out.write_all(&self.frame)?;
        self.hash.update(&self.frame);
        self.bytes += self.frame.len() as u64;
        self.frame.clear();
        Ok(())
    }

    /// Writes the end frame. Returns the image's total size and its hash.
    pub(crate) fn finish(mut self) -> io::Result<(u64, u128)> {
        self.end()?;
        self.frame.push(FrameKind::End as u8);
        self.frame.extend_from_slice(&(size_of::<u128>() as u32).to_le_bytes());
        self.put()?;
        let hash = self.hash.digest128();
        self.out.write_all(&hash.to_le_bytes())?;
        Ok((self.bytes + size_of::<u128>() as u64, hash))
    }
}

pub(crate) struct FrameReader<'a> {
    input: &'a mut dyn Read,
    hash: Xxh3Default,
    offset: u64,
    /// Kind and payload size of the frame whose header was read last.
    pub(crate) frame: (FrameKind, usize),
}

impl<'a> FrameReader<'a> {
    pub(crate) fn new(input: &'a mut dyn Read) -> Result<Self, ImageError> {
        let mut frames = Self { input, hash: Xxh3Default::new(), offset: 0, frame: (FrameKind::Head, 0) };
        let mut magic = [0; MAGIC.len()];
        frames.exact(&mut magic)?;
        if magic != MAGIC {
            return Err(ImageError::NotAnImage);
        }
        let [found] = frames.array()?;
        if !(IMAGE_VERSION_MIN..=IMAGE_VERSION).contains(&found) {
            return Err(ImageError::Version { found });
        }
        Ok(frames)
    }

    /// Creates an [`ImageError::Malformed`] at the current offset.
    pub(crate) fn malformed(&self, what: impl Into<String>) -> ImageError {
        ImageError::Malformed { offset: self.offset, what: what.into() }
    }

    /// Reads the next frame header into `self.frame`. Fails if its kind precedes `after` in [`FrameKind::ALL`].
    pub(crate) fn header(&mut self, after: FrameKind) -> Result<(), ImageError> {
        let [kind, len @ ..] = self.array::<HEADER_BYTES>()?;
        let Some(kind) = FrameKind::ALL.into_iter().find(|known| *known as u8 == kind) else {
            return Err(self.malformed(format!("a section of the unknown kind {kind}")));
        };
        if kind.order() < after.order() {
            return Err(self.malformed(format!("{kind:?} after {after:?}")));
        }
        self.frame = (kind, u32::from_le_bytes(len) as usize);
        Ok(())
    }

    /// Reads the current frame's payload into `payload`. Fails if it exceeds `max` bytes.
    pub(crate) fn payload(&mut self, max: usize, payload: &mut Vec<u8>) -> Result<(), ImageError> {
        let len = self.frame.1;
        if len > max {
            return Err(self.malformed(format!("a section of {len} bytes, where there may be {max}")));
        }
        payload.clear();
        while payload.len() < len {
            let have = payload.len();
            payload.resize(have + GROWTH_BYTES.min(len - have), 0);
            self.exact(&mut payload[have..])?;
        }
        Ok(())
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ImageError> {
        let mut bytes = [0; N];
        self.exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn exact(&mut self, bytes: &mut [u8]) -> Result<(), ImageError> {
        self.fill(bytes)?;
        self.hash.update(bytes);
        Ok(())
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), ImageError> {
        let mut have = 0;
        while have < bytes.len() {
            match self.input.read(&mut bytes[have..]) {
                Ok(0) => return Err(ImageError::Truncated { offset: self.offset }),
                Ok(more) => {
                    have += more;
                    self.offset += more as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(ImageError::Read { offset: self.offset, source }),
            }
        }
        Ok(())
    }

    /// Reads the end frame's payload, verifies the hash, and checks for end of file.
    pub(crate) fn finish(mut self) -> Result<(), ImageError> {
        if self.frame.1 != size_of::<u128>() {
            return Err(self.malformed(format!("a hash of {} bytes", self.frame.1)));
        }
        let found = self.hash.digest128();
        let written = u128::from_le_bytes(self.array()?);
        if written != found {
            return Err(ImageError::Damaged { written, found });
        }
        match self.fill(&mut [0]) {
            Err(ImageError::Truncated { .. }) => Ok(()),
            Ok(()) => Err(self.malformed("it goes on after its end")),
            Err(error) => Err(error),
        }
    }
}

/// Reads the records in all frames of one kind, field by field.
pub(crate) struct Records<'r, 'a> {
    frames: &'r mut FrameReader<'a>,
    kind: FrameKind,
    payload: Vec<u8>,
    /// Read offset in `payload`.
    taken: usize,
}

impl<'r, 'a> Records<'r, 'a> {
    /// Creates a reader for the records of `kind`. `frames` must be positioned just after the header of the first frame
    /// that isn't of an earlier kind.
    pub(crate) const fn new(frames: &'r mut FrameReader<'a>, kind: FrameKind) -> Self {
        Self { frames, kind, payload: Vec::new(), taken: 0 }
    }

    /// Decodes each record with `read`, and passes it to `keep`. Fails unless there are exactly `count` records, with
    /// strictly ascending keys greater than `last`. `what` names the records in errors.
    pub(crate) fn read_ordered<K: Copy + Ord, V>(
        &mut self,
        what: &str,
        count: u64,
        mut last: Option<K>,
        read: impl Fn(&mut Self) -> Result<(K, V), ImageError>,
        mut keep: impl FnMut(K, V),
    ) -> Result<(), ImageError> {
        let mut found = 0;
        while self.has_next()? {
            if found == count {
                return Err(self.malformed(format!("more than {count} {what}")));
            }
            let (key, value) = read(self)?;
            if last.replace(key) >= Some(key) {
                return Err(self.malformed(format!("one of the {what} isn't in its place")));
            }
            keep(key, value);
            found += 1;
        }
        if found == count { Ok(()) } else { Err(self.malformed(format!("{found} {what} instead of {count}"))) }
    }

    /// Returns true if another record follows, loading the next frame if needed. After false, the header of the next
    /// kind's first frame has been consumed.
    pub(crate) fn has_next(&mut self) -> Result<bool, ImageError> {
        if self.taken < self.payload.len() {
            return Ok(true);
        }
        if self.taken > 0 {
            self.payload.clear();
            self.taken = 0;
            self.frames.header(self.kind)?;
        }
        if self.frames.frame.0 != self.kind {
            return Ok(false);
        }
        self.frames.payload(RECORDS_BYTES_MAX, &mut self.payload)?;
        if self.payload.is_empty() { Err(self.malformed("a section without records")) } else { Ok(true) }
    }

    pub(crate) fn malformed(&self, what: impl Into<String>) -> ImageError {
        self.frames.malformed(what)
    }

    /// Reads a byte string with a `u32` length prefix.
    pub(crate) fn bytes(&mut self) -> Result<&[u8], ImageError> {
        let len = self.u32()? as usize;
        if len > self.payload.len() - self.taken {
            return Err(self.malformed("a record is longer than its section"));
        }
        self.taken += len;
        Ok(&self.payload[self.taken - len..self.taken])
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ImageError> {
        let Some(bytes) = self.payload[self.taken..].first_chunk() else {
            return Err(self.malformed("a record is cut off by its section's end"));
        };
        self.taken += N;
        Ok(*bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, ImageError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, ImageError> {
        self.array().map(u32::from_le_bytes)
    }
}
