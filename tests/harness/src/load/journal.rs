//! Request and response formats of the journal test module, `tests/modules/journal`.

use anyhow::Context as _;

/// Returns `append WRITER NUMBER PAYLOAD CHECKSUM`, padded to `len` bytes. The payload has at least one byte, so the
/// request may exceed a small `len`.
pub fn append_request(writer: &str, number: u64, len: usize) -> String {
    // The payload is followed by 17 bytes: a space, and the checksum in 16 digits.
    let head = format!("append {writer} {number} ");
    let payload = "x".repeat(len.saturating_sub(head.len() + 17).max(1));
    let check = fnv1a([&head["append ".len()..], payload.as_str()]);
    format!("{head}{payload} {check:016x}")
}

/// The numbers of a writer's executed requests, run-length encoded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Runs {
    /// Number of duplicate executions.
    pub doubled: u64,
    /// `(first number, length)` of each run of consecutive executed requests, in ascending order.
    pub runs: Vec<(u64, u64)>,
}

impl Runs {
    pub fn query(writer: &str) -> String {
        format!("runs {writer}")
    }

    pub fn parse(answer: &[u8]) -> anyhow::Result<Self> {
        let text = std::str::from_utf8(answer).context("the journal answered with bytes that are no text")?;
        let read = || {
            let mut words = text.split(' ');
            let doubled = words.next()?.parse().ok()?;
            let run = |word: &str| {
                let (first, count) = word.split_once('+')?;
                Some((first.parse().ok()?, count.parse().ok()?))
            };
            Some(Self { doubled, runs: words.map(run).collect::<Option<_>>()? })
        };
        read().with_context(|| format!("the journal answered with {text:?}"))
    }
}

fn fnv1a<'a>(parts: impl IntoIterator<Item = &'a str>) -> u64 {
    let bytes = parts.into_iter().flat_map(str::bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_has_the_requested_length_and_a_checksum() {
        // FNV-1a of "w 7 x", as the module computes it.
        assert_eq!(append_request("w", 7, 0), format!("append w 7 x {:016x}", fnv1a(["w 7 x"])));
        assert_eq!(fnv1a(["a"]), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(append_request("w", 7, 128).len(), 128);
    }

    #[test]
    fn malformed_answers_are_errors() {
        let runs = Runs::parse(b"2 0+3 5+1").unwrap();
        assert_eq!((runs.doubled, runs.runs), (2, vec![(0, 3), (5, 1)]));
        assert_eq!(Runs::parse(b"0").unwrap(), Runs::default());
        assert!(Runs::parse(b"error: try").is_err());
        assert!(Runs::parse(b"0 3").is_err());
    }
}
