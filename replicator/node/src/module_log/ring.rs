//! The bounded ring buffers of a [`ModuleLog`](super::ModuleLog).

use std::{collections::VecDeque, sync::Arc};

use replicator_types::LogIndex;

use super::{FaultId, LineLevel, ModuleLine};

/// Capacity for log lines, and for faults: a number of lines, and the sum of their [`bytes`].
pub(super) const LINES_MAX: (usize, usize) = (10_000, 4 << 20);
pub(super) const FAULTS_MAX: (usize, usize) = (1_000, 1 << 20);

/// The result of reading a node's lines.
#[derive(Debug)]
pub struct KeptLines {
    /// The lines, oldest first.
    pub lines: Vec<Arc<ModuleLine>>,
    /// The number of lines that this process has recorded so far, from which the next read continues.
    pub count: u64,
    /// True if some of the requested lines were evicted by newer lines.
    pub has_evicted: bool,
}

#[derive(Default)]
pub(super) struct Rings {
    lines: Ring,
    faults: Ring,
    /// The number of lines and faults recorded so far, which is also the sequence number of the newest.
    count: u64,
    /// The log index of the last erasure.
    erasure: LogIndex,
}

#[derive(Default)]
struct Ring {
    /// The lines with their sequence numbers, oldest first.
    kept: VecDeque<(u64, Arc<ModuleLine>)>,
    bytes: usize,
    /// The sequence number of the last evicted line. 0 if there is none.
    evicted: u64,
}

impl Rings {
    pub(super) fn push(&mut self, line: ModuleLine) {
        if line.source.index < self.erasure {
            return; // A long query has begun before the erasure.
        }
        let (ring, (count_max, bytes_max)) = match line.level {
            LineLevel::Fault => (&mut self.faults, FAULTS_MAX),
            _ => (&mut self.lines, LINES_MAX),
        };
        self.count += 1;
        ring.bytes += bytes(&line);
        ring.kept.push_back((self.count, Arc::new(line)));
        while (ring.kept.len() > count_max || ring.bytes > bytes_max)
            && let Some((number, oldest)) = ring.kept.pop_front()
        {
            ring.bytes -= bytes(&oldest);
            ring.evicted = number;
        }
    }

    pub(super) fn lines_after(&self, count: u64) -> KeptLines {
        let rings = [&self.lines, &self.faults];
        let newer = rings.map(|ring| ring.kept.range(ring.kept.partition_point(|(number, _)| *number <= count)..));
        let mut lines: Vec<_> = newer.into_iter().flatten().collect();
        lines.sort_by_key(|(number, _)| *number);
        KeptLines {
            lines: lines.into_iter().map(|(_, line)| line.clone()).collect(),
            count: self.count,
            has_evicted: rings.iter().any(|ring| ring.evicted > count),
        }
    }

    /// Returns the text of the newest fault with this `id`.
    pub(super) fn last_text_of(&self, id: FaultId) -> Option<&str> {
        self.faults.kept.iter().rfind(|(_, line)| line.source.fault == Some(id)).map(|(_, line)| &*line.text)
    }

    pub(super) fn erase_before(&mut self, index: LogIndex) {
        self.erasure = index;
        for ring in [&mut self.lines, &mut self.faults] {
            ring.kept.retain(|(_, line)| line.source.index >= index);
            ring.bytes = ring.kept.iter().map(|(_, line)| bytes(line)).sum();
        }
    }
}

/// Returns the size of the parts of `line` that have no fixed size.
fn bytes(line: &ModuleLine) -> usize {
    let (method, user) = (line.source.method.as_ref(), line.source.user.as_ref());
    line.text.len() + method.map_or(0, String::len) + user.map_or(0, |user| user.as_str().len())
}
