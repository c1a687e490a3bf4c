//! Parses the `Range` header (RFC 9110, section 14), which media players use.

use std::ops::Range;

use tonic::codegen::http::header::HeaderValue;

/// The part of a file that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    Whole,
    Bytes(Range<usize>),
    /// The range is unsatisfiable: it is empty, or starts at or beyond the end of the file.
    Outside,
}

impl Part {
    /// Parses `range` for a file of `length` bytes. Ignores an invalid or multi-range header, as the standard permits.
    pub(super) fn of(range: &HeaderValue, length: usize) -> Self {
        let range = range.to_str().ok().and_then(|range| range.split_once('='));
        let bounds = range.filter(|(unit, _)| unit.trim().eq_ignore_ascii_case("bytes"));
        let Some((first, last)) = bounds.and_then(|(_, bounds)| bounds.trim().split_once('-')) else {
            return Self::Whole;
        };
        if length == 0 {
            return Self::Whole;
        }
        let has_end = !last.is_empty();
        match (first.parse::<usize>().ok(), last.parse::<usize>().ok()) {
            (None, Some(0)) if first.is_empty() => Self::Outside,
            (None, Some(count)) if first.is_empty() => Self::Bytes(length.saturating_sub(count)..length),
            (Some(first), last) if last.map_or(!has_end, |last| first <= last) => {
                if first >= length {
                    return Self::Outside;
                }
                Self::Bytes(first..last.map_or(length, |last| length.min(last.saturating_add(1))))
            }
            _ => Self::Whole,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_range_is_understood() {
        for (header, expected) in [
            ("bytes=0-1", Part::Bytes(0..2)),
            ("Bytes=90-", Part::Bytes(90..100)),
            ("bytes=90-1000", Part::Bytes(90..100)),
            ("bytes=-5", Part::Bytes(95..100)),
            ("bytes=-500", Part::Bytes(0..100)),
            ("bytes=100-", Part::Outside),
            ("bytes=-0", Part::Outside),
            ("bytes=5-4", Part::Whole),
            ("bytes=0-1,5-6", Part::Whole),
            ("bytes=a-", Part::Whole),
            ("lines=0-1", Part::Whole),
        ] {
            assert_eq!(Part::of(&HeaderValue::from_static(header), 100), expected, "{header}");
        }
    }
}
