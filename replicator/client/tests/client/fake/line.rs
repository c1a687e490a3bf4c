//! A thin line between a client and the fake nodes.

use std::{sync::Arc, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::Mutex,
};

/// How much a sender can write before the line has carried it, as into a socket's buffer.
const BUFFER_BYTES: usize = 4 << 20;

/// All connections share the bandwidth of each direction evenly.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    bytes_per_second: u32,
    /// For each direction, locked by the connection that sends.
    turns: Arc<[Mutex<()>; 2]>,
}

impl Line {
    pub(crate) fn new(bytes_per_second: u32) -> Self {
        Self { bytes_per_second, turns: Arc::default() }
    }

    /// Returns the two ends of a new connection.
    pub(super) fn connect(&self) -> (DuplexStream, DuplexStream) {
        let ((client, near), (far, node)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
        let ((from_client, to_client), (from_node, to_node)) = (split(near), split(far));
        tokio::spawn(self.clone().carry(0, from_client, to_node));
        tokio::spawn(self.clone().carry(1, from_node, to_client));
        (client, node)
    }

    async fn carry(self, direction: usize, mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
        let mut packet = vec![0; 8_000];
        while let Ok(length @ 1..) = from.read(&mut packet).await {
            let _turn = self.turns[direction].lock().await;
            tokio::time::sleep(Duration::from_secs(length as u64) / self.bytes_per_second).await;
            if to.write_all(&packet[..length]).await.is_err() {
                return;
            }
        }
    }
}
