//! Reads the lines of standard input, if that isn't a terminal.

use std::{io, thread};

use anyhow::{Context as _, Result};
use replicator_terminal::BadLine;
use tokio::sync::mpsc;

/// Limit on the length of a line. The chat module's own limit on a message is lower.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Delivers the lines with their numbers, from 1. No line follows after an outer error, which is a failed read.
pub(crate) type Lines = mpsc::Receiver<(u64, Result<Result<String, BadLine>>)>;

/// Starts to read standard input, one line ahead.
pub(crate) fn read() -> Lines {
    let (lines, input) = mpsc::channel(1);
    thread::spawn(move || {
        let mut stdin = replicator_terminal::Lines::new(io::stdin().lock(), LINE_BYTES_MAX);
        for number in 1.. {
            let Some(line) = stdin.next_text().context("cannot read standard input").transpose() else { return };
            let last = line.is_err();
            if lines.blocking_send((number, line)).is_err() || last {
                return;
            }
        }
    });
    input
}
