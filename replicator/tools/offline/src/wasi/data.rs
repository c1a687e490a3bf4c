//! Merges wasm data segments. Go starts a new segment after every short run of zeros, which exceeds the host's limit on
//! segments.

use replicator_machine::load::MODULE_BYTES_MAX;
use wasm_encoder::{ConstExpr, DataSection};
use wasmparser::{Data, DataKind, DataSectionReader, Operator};

/// Segments are merged if at most this many zeros lie between them.
const GAP_BYTES_MAX: usize = 256;

/// Returns the merged segments. None if merging could change their effect, because a segment has no fixed address or
/// two overlap, or if it would make the module too large.
pub(super) fn merge(segments: DataSectionReader<'_>) -> Option<DataSection> {
    let placed =
        segments.into_iter().map(|segment| segment.ok().and_then(|segment| Some((address(&segment)?, segment.data))));
    let mut placed: Vec<(usize, &[u8])> = placed.collect::<Option<_>>()?;
    placed.sort_by_key(|(start, _)| *start);
    let mut merged: Vec<(usize, Vec<u8>)> = Vec::new();
    let (mut end, mut total_bytes) = (0, 0);
    for (start, data) in placed {
        let gap = start.checked_sub(end)?;
        match merged.last_mut() {
            Some((_, bytes)) if gap <= GAP_BYTES_MAX => {
                bytes.resize(bytes.len() + gap, 0);
                bytes.extend_from_slice(data);
                total_bytes += gap;
            }
            _ => merged.push((start, data.to_vec())),
        }
        end = start + data.len();
        total_bytes += data.len();
        if total_bytes > MODULE_BYTES_MAX {
            return None;
        }
    }
    let mut section = DataSection::new();
    for (start, bytes) in merged {
        section.active(0, &ConstExpr::i32_const(start as i32), bytes);
    }
    Some(section)
}

fn address(segment: &Data<'_>) -> Option<usize> {
    let DataKind::Active { memory_index: 0, offset_expr } = &segment.kind else { return None };
    let mut operators = offset_expr.get_operators_reader();
    match (operators.read().ok()?, operators.read().ok()?) {
        (Operator::I32Const { value }, Operator::End) => Some(value as u32 as usize),
        _ => None,
    }
}
