//! The log lines of the current call. They are collected apart from the [`Output`], so that code without a context can
//! log, and so that the host can read them after a trap.

use std::{
    cell::RefCell,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use crate::Output;

/// Terminates each line in `LINES`. UTF-8 never contains this byte.
const END: u8 = 0xff;

thread_local! {
    static LINES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The address and the length of `LINES`. The host reads this export (docs/reference/guest-abi.md).
#[cfg_attr(target_arch = "wasm32", unsafe(export_name = "rsm_lines"))]
static PLACE: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

/// Writes a line for `replicator logs`, also if the call later panics or is refused. The line has the level *info*,
/// unless it begins with `error: `, `warning: ` or `debug: `.
pub fn log(line: &str) {
    LINES.with_borrow_mut(|lines| {
        lines.reserve(line.len() + 1);
        lines.extend_from_slice(line.as_bytes());
        lines.push(END);
        PLACE[0].store(lines.as_ptr().addr(), Relaxed);
        PLACE[1].store(lines.len(), Relaxed);
    });
}

/// Discards the lines that were logged so far.
#[doc(hidden)]
#[inline]
pub fn discard_lines() {
    if has_lines() {
        drain(&mut |_| {});
    }
}

/// Moves the lines of a successful call to its `output`.
#[inline]
pub(crate) fn end(output: &mut Output) {
    if has_lines() {
        drain(&mut |line| output.add_line(line));
    }
}

#[inline]
fn has_lines() -> bool {
    LINES.with_borrow(|lines| !lines.is_empty())
}

/// Passes each line to `take`, and frees the lines' memory.
#[cold]
pub(crate) fn drain(take: &mut dyn FnMut(&[u8])) {
    let lines = LINES.take();
    lines.split_inclusive(|byte| *byte == END).for_each(|line| take(&line[..line.len() - 1]));
    PLACE[1].store(0, Relaxed);
}
