//! Writes selected rows in the formats of `replicator export`, as fast as the browser takes them.

use std::{
    io::{self, BufWriter, Write},
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, stream};
use replicator_cli::export::CsvWriter;
use serde::Deserialize;
use serde_json::Value;
use tokio::{sync::mpsc, task::spawn_blocking};

use super::rows::Rows;

const PIECE_BYTES: usize = 256 << 10;
/// Number of chunks that are buffered for a slow browser.
const PIECES_MAX: usize = 4;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Format {
    #[default]
    Jsonl,
    Csv,
    /// CSV for spreadsheets in languages that write a decimal comma.
    CsvWithSemicolons,
}

pub(super) fn stream(rows: Arc<Rows>, columns: Vec<String>, format: Format) -> impl Stream<Item = io::Result<Bytes>> {
    let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
    spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(PIECE_BYTES, PieceSender(sender.clone()));
        if let Err(error) = write_rows(&rows, &columns, format, &mut out).and_then(|()| Ok(out.flush()?)) {
            // The error aborts the connection, so that the browser doesn't treat the truncated file as complete.
            let _ = sender.blocking_send(Err(io::Error::other(error)));
        }
    });
    stream::poll_fn(move |context| pieces.poll_recv(context))
}

fn write_rows(rows: &Rows, columns: &[String], format: Format, out: &mut impl Write) -> anyhow::Result<()> {
    if format == Format::Jsonl {
        return Ok(rows.read(0).try_for_each(|line| out.write_all(&line?))?);
    }
    let mut csv = CsvWriter::begin(out, columns, format == Format::CsvWithSemicolons)?;
    for line in rows.read(0) {
        let row: Value = serde_json::from_slice(&line?)?;
        csv.write_row(columns.iter().map(|column| &row[column]))?;
    }
    Ok(())
}

/// A `Write` adapter that sends chunks to the HTTP response body. Fails if the browser has disconnected.
struct PieceSender(mpsc::Sender<io::Result<Bytes>>);

impl Write for PieceSender {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(Bytes::copy_from_slice(piece))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
