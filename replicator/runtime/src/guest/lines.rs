//! Reads the log lines that no output list carries: those of a call that has trapped, and those of a module's
//! initialization. The module keeps them in a buffer, which the export `rsm_lines` locates
//! (`docs/reference/guest-abi.md`).

use replicator_module::trap::Trap;

use super::Guest;

/// Terminates each line in the buffer.
const END: u8 = 0xff;
/// Only the end of the buffer is read, up to these limits, because the last lines are closest to a trap's cause.
const BYTES_MAX: usize = 16 << 10;
const LINES_MAX: usize = 100;
const LEFT_OUT: &str = "earlier text of this call is left out";

impl Guest {
    /// Returns the lines in the module's buffer. A trap may have interrupted an update of the buffer, so its content is
    /// only good for diagnostics.
    pub(crate) fn buffered_lines(&self) -> Vec<String> {
        let buffer = || {
            let (address, rest) = self.memory().get(self.lines?..)?.split_first_chunk()?;
            let len = u32::from_le_bytes(*rest.first_chunk()?) as usize;
            self.memory().get(u32::from_le_bytes(*address) as usize..)?.get(..len)
        };
        buffer().map(last_lines).unwrap_or_default()
    }

    /// Returns the lines of the call that has just ended with `trap`, followed by the place where it ran out of fuel.
    /// This may run guest code, so the caller must roll back afterwards.
    pub(crate) fn lines_before(&mut self, trap: &Trap) -> Vec<String> {
        let mut lines = self.buffered_lines();
        lines.extend(self.locate_trap(trap));
        lines
    }
}

fn last_lines(buffer: &[u8]) -> Vec<String> {
    let Some(text) = buffer.strip_suffix(&[END]) else { return Vec::new() };
    let mut rest = text[text.len().saturating_sub(BYTES_MAX)..].rsplit(|byte| *byte == END);
    let mut lines: Vec<_> = rest.by_ref().take(LINES_MAX).map(|line| String::from_utf8_lossy(line).into()).collect();
    if text.len() > BYTES_MAX || rest.next().is_some() {
        lines.push(LEFT_OUT.to_owned());
    }
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_long_buffer_is_read() {
        assert_eq!(last_lines(b"a\nb\xff\xffc\xff"), ["a\nb", "", "c"]);
        assert!(last_lines(b"").is_empty());
        let many = last_lines(&[&b"a\xff".repeat(LINES_MAX)[..], b"z\xff"].concat());
        assert_eq!((many.len(), &*many[0], &*many[LINES_MAX]), (LINES_MAX + 1, LEFT_OUT, "z"));
        let long = last_lines(&[&b"a".repeat(2 * BYTES_MAX)[..], b"\xff"].concat());
        assert_eq!(long, [LEFT_OUT, &"a".repeat(BYTES_MAX)]);
    }
}
