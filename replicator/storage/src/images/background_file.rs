//! Writes a new file in the background, while the caller produces its content.
//!
//! The pipeline has three threads: the caller compresses, a second thread hashes, and a third writes with direct I/O,
//! one piece at a time. So a log flush waits behind one piece at most, and the final fsync is short. The page cache
//! would write the image back in bursts that delay the log.

use std::{
    mem,
    path::{Path, PathBuf},
    sync::mpsc::{self, Receiver, Sender, SyncSender},
    thread::{self, JoinHandle},
};

use sha2::{Digest, Sha256};

use super::growing::GrowingFile;
use crate::StorageError;

/// How many bytes are written at once.
const PIECE_BYTES: usize = 512 << 10;
/// Maximum number of pieces in the pipeline, besides the piece that the caller is filling.
const PIECES_MAX: usize = 4;

/// A new file that background threads hash and write.
#[derive(Debug)]
pub(super) struct BackgroundFile {
    path: PathBuf,
    filling: Vec<u8>,
    /// Sends full pieces to the thread. `None` once the file is complete.
    full: Option<SyncSender<Vec<u8>>>,
    /// Receives the buffers of written pieces, to be filled again.
    empty: Receiver<Vec<u8>>,
    thread: Option<JoinHandle<Result<WrittenFile, StorageError>>>,
}

/// A complete and durable file.
#[derive(Debug)]
pub(super) struct WrittenFile {
    pub(super) bytes: u64,
    pub(super) sha256: [u8; 32],
}

impl BackgroundFile {
    /// Creates a file with mode 0600, or truncates the existing file. The background threads inherit the caller's
    /// scheduling priority.
    pub(super) fn create(path: &Path) -> Result<Self, StorageError> {
        let file = GrowingFile::create(path)?;
        let (full, fulls) = mpsc::sync_channel(PIECES_MAX);
        let (emptied, empty) = mpsc::channel();
        for _ in 0..PIECES_MAX {
            let _ = emptied.send(Vec::with_capacity(PIECE_BYTES)); // can't fail, because the receiver still exists
        }
        let write = move || hash_and_write(file, fulls, emptied);
        let thread = thread::Builder::new().name("snapshot-write".into()).spawn(write);
        let thread = thread.map_err(StorageError::io("start the thread that writes", path))?;
        let filling = Vec::with_capacity(PIECE_BYTES);
        Ok(Self { path: path.to_owned(), filling, full: Some(full), empty, thread: Some(thread) })
    }

    /// Queues `bytes` for writing. Blocks while the pipeline is full. Nothing is durable before [`Self::finish`].
    ///
    /// # Errors
    /// The first error of earlier writes. After it, every call fails.
    pub(super) fn write(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.filling.len()));
            self.filling.extend_from_slice(now);
            bytes = later;
            if self.filling.len() == PIECE_BYTES {
                // The channel is closed only if the writing thread has failed.
                let Ok(next) = self.empty.recv() else { return Err(self.failure()) };
                let piece = mem::replace(&mut self.filling, next);
                if self.full.as_ref().is_none_or(|full| full.send(piece).is_err()) {
                    return Err(self.failure());
                }
            }
        }
        Ok(())
    }

    /// Writes the remaining bytes, and makes the whole file durable.
    ///
    /// # Errors
    /// The first error of all writes.
    pub(super) fn finish(mut self) -> Result<WrittenFile, StorageError> {
        let rest = mem::take(&mut self.filling);
        if self.full.as_ref().is_some_and(|full| !rest.is_empty() && full.send(rest).is_err()) {
            return Err(self.failure());
        }
        self.end()
    }

    /// Joins the failed writing thread, and returns its error.
    fn failure(&mut self) -> StorageError {
        self.end().err().unwrap_or_else(|| self.failed_before())
    }

    fn failed_before(&self) -> StorageError {
        StorageError::failed(format!("{} couldn't be written before", self.path.display()))
    }

    /// Closes the pipeline, joins the writing thread, and returns its result. Only the first call gets the original
    /// error.
    fn end(&mut self) -> Result<WrittenFile, StorageError> {
        self.full = None;
        let Some(thread) = self.thread.take() else { return Err(self.failed_before()) };
        let panicked = |_| StorageError::failed(format!("the thread that wrote {} panicked", self.path.display()));
        thread.join().map_err(panicked)?
    }
}

impl Drop for BackgroundFile {
    fn drop(&mut self) {
        let _ = self.end(); // Join the thread, so that it doesn't keep writing after the caller deletes the file.
    }
}

fn hash_and_write(
    mut file: GrowingFile,
    fulls: Receiver<Vec<u8>>,
    emptied: Sender<Vec<u8>>,
) -> Result<WrittenFile, StorageError> {
    let (hashed, to_write) = mpsc::sync_channel(PIECES_MAX);
    thread::scope(|scope| {
        let hasher = scope.spawn(move || {
            let mut sha256 = Sha256::new();
            while let Ok(piece) = fulls.recv() {
                sha256.update(&piece);
                if hashed.send(piece).is_err() {
                    break; // writing has failed, and the thread's result says why
                }
            }
            <[u8; 32]>::from(sha256.finalize())
        });
        // `write_all` owns both channel ends. If a write fails, it drops them, which unblocks the hasher and the
        // caller.
        write_all(&mut file, to_write, emptied)?;
        let sha256 = hasher.join().map_err(|_| StorageError::failed("the thread that hashes an image panicked"))?;
        Ok(WrittenFile { bytes: file.bytes(), sha256 })
    })
}

fn write_all(file: &mut GrowingFile, pieces: Receiver<Vec<u8>>, emptied: Sender<Vec<u8>>) -> Result<(), StorageError> {
    for mut piece in pieces {
        file.append(&piece)?;
        piece.clear();
        let _ = emptied.send(piece); // Fails only if the `BackgroundFile` is gone, and needs no more buffers.
    }
    file.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_any_length_round_trip() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let lengths = [0, 1, 4096, PIECE_BYTES - 1, PIECE_BYTES, 3 * PIECE_BYTES + 77, 9 * PIECE_BYTES];
        for length in lengths {
            let bytes: Vec<u8> = (0..length).map(|at| ((at * 31) >> 3) as u8).collect();
            let mut file = BackgroundFile::create(&path).unwrap();
            bytes.chunks(100_003).for_each(|part| file.write(part).unwrap());
            let written = file.finish().unwrap();
            assert_eq!(written.bytes, length as u64);
            assert_eq!(written.sha256, <[u8; 32]>::from(Sha256::digest(&bytes)));
            assert!(std::fs::read(&path).unwrap() == bytes, "{length} bytes");
        }
    }

    #[test]
    fn write_error_is_returned_and_later_writes_fail() {
        // Simulate a writing thread that has ended because its disk failed: nothing receives the file's pieces.
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        std::fs::write(&path, b"").unwrap();
        let mut file = BackgroundFile::create(&path).unwrap();
        let (full, _) = mpsc::sync_channel(1);
        file.full = Some(full); // the thread ends, and nothing receives further pieces
        let error = file.write(&vec![1; 2 * PIECE_BYTES]).unwrap_err().to_string();
        assert!(error.contains("couldn't be written before"), "{error}");
        assert!(file.write(&vec![1; PIECE_BYTES]).is_err());
        assert!(file.finish().is_err());
    }
}
