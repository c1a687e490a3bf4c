//! A write buffer that spills to a temporary file.

use std::{
    fs::File,
    io::{self, BufWriter, IntoInnerError, Write},
};

use bytes::Bytes;
use memmap2::Mmap;

/// Size above which a spool spills from memory to a temporary file.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// A write buffer that starts in memory, and spills to an anonymous temporary file above `MEMORY_BYTES_MAX`.
pub(crate) enum Spool {
    Memory(Vec<u8>),
    File(BufWriter<File>),
}

impl Spool {
    pub(crate) const fn new() -> Self {
        Self::Memory(Vec::new())
    }

    /// Returns the written bytes. A spilled file is memory-mapped, so the OS may evict its pages.
    pub(crate) fn finish(self) -> io::Result<Bytes> {
        match self {
            Self::Memory(bytes) => Ok(bytes.into()),
            Self::File(file) => {
                let file = file.into_inner().map_err(IntoInnerError::into_error)?;
                // SAFETY: the file has no name, and this is its only descriptor, so nothing changes it any more.
                Ok(Bytes::from_owner(unsafe { Mmap::map(&file) }?))
            }
        }
    }
}

impl Write for Spool {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.write(more),
            Self::Memory(bytes) if bytes.len() + more.len() <= MEMORY_BYTES_MAX => bytes.write(more),
            Self::Memory(bytes) => {
                let mut file = BufWriter::with_capacity(256 << 10, tempfile::tempfile()?);
                file.write_all(bytes)?;
                *self = Self::File(file);
                self.write(more)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_survive_the_move_to_a_file() {
        let pieces = [vec![1; MEMORY_BYTES_MAX], vec![2; 7], vec![3; 9]];
        let mut spool = Spool::new();
        pieces.iter().for_each(|piece| spool.write_all(piece).unwrap());
        assert!(matches!(spool, Spool::File(_)));
        assert!(spool.finish().unwrap() == pieces.concat());
    }
}
