//! Sends an image to a peer or an operator, at a limited rate.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use replicator_storage::{ImageManifest, ImagePiece, StorageError};
use tokio::{runtime::Handle, task::JoinHandle, time::Instant};

use super::NodeImages;
use crate::config::ImageConfig;

const PIECE_BYTES_MIN: u64 = 4 << 10;

/// Limits the rate of one transfer.
pub(super) struct TransferPace {
    rate: NonZeroU64,
    piece_bytes: usize,
    next_at: Instant,
}

impl TransferPace {
    pub(super) fn new(config: &ImageConfig) -> Self {
        Self { rate: config.transfer_bytes_per_sec, piece_bytes: config.piece_bytes, next_at: Instant::now() }
    }

    /// Returns the maximum chunk size: a tenth of a second's worth at the rate limit, but at least [`PIECE_BYTES_MIN`],
    /// and at most the configured size.
    pub(super) fn piece_bytes(&self) -> usize {
        let bytes = (self.rate.get() / 10).max(PIECE_BYTES_MIN);
        usize::try_from(bytes).map_or(self.piece_bytes, |bytes| bytes.min(self.piece_bytes))
    }

    /// Waits until the next piece may be sent.
    pub(super) async fn wait(&self) {
        tokio::time::sleep_until(self.next_at).await;
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        let pause = Duration::from_secs_f64(bytes as f64 / self.rate.get() as f64);
        self.next_at = self.next_at.max(Instant::now() - Duration::from_millis(100)) + pause;
    }
}

/// Reads a chunk of a file. The arguments are the offset and the maximum length.
type ReadAt = dyn Fn(u64, usize) -> Result<ImagePiece, StorageError> + Send + Sync;

/// An image or saved snapshot that is being streamed in chunks, at a limited rate.
pub struct OutgoingImage {
    pub manifest: ImageManifest,
    /// The size of the whole file.
    pub bytes: u64,
    read_at: Arc<ReadAt>,
    offset: u64,
    pace: TransferPace,
    runtime: Handle,
    /// The read-ahead of the next chunk.
    ahead: Option<JoinHandle<Result<ImagePiece, StorageError>>>,
    when_sent: Option<Box<dyn FnOnce() + Send>>,
}

impl NodeImages {
    /// Starts sending a file of `bytes` bytes, from `offset` on.
    pub(super) fn outgoing(
        &self,
        manifest: ImageManifest,
        bytes: u64,
        offset: u64,
        read_at: impl Fn(u64, usize) -> Result<ImagePiece, StorageError> + Send + Sync + 'static,
    ) -> OutgoingImage {
        let (read_at, pace, runtime) = (Arc::new(read_at), TransferPace::new(&self.config), self.runtime.clone());
        OutgoingImage { manifest, bytes, read_at, offset, pace, runtime, ahead: None, when_sent: None }
    }
}

impl OutgoingImage {
    /// Registers `when_sent`, which is called when [`Self::next`] first reports the end of the file.
    pub(super) fn when_sent(self, when_sent: impl FnOnce() + Send + 'static) -> Self {
        Self { when_sent: Some(Box::new(when_sent)), ..self }
    }

    /// Returns the next piece as soon as the rate limit allows. None at the end of the file.
    pub async fn next(&mut self) -> Result<Option<ImagePiece>, StorageError> {
        let Some(reading) = self.ahead.take().or_else(|| self.read()) else {
            self.when_sent.take().into_iter().for_each(|when_sent| when_sent());
            return Ok(None);
        };
        self.pace.wait().await;
        let piece = reading.await.expect("reading a file doesn't panic")?;
        self.offset += piece.bytes.len() as u64;
        self.pace.sent(piece.bytes.len());
        // Read the next piece while this one is being sent.
        self.ahead = self.read();
        Ok(Some(piece))
    }

    /// Starts reading the piece at `offset`. None at the end of the file.
    fn read(&self) -> Option<JoinHandle<Result<ImagePiece, StorageError>>> {
        let (read_at, offset, bytes) = (self.read_at.clone(), self.offset, self.pace.piece_bytes());
        (offset < self.bytes).then(|| self.runtime.spawn_blocking(move || read_at(offset, bytes)))
    }
}
