//! The texts of the messages, by which a listener measures latency and detects lost, repeated and reordered messages.
//!
//! A text has 100 bytes: the sender's number, the sender's count of earlier messages, the time of sending in
//! microseconds, and padding. For example, `3 41 1520344 xxx…`.

use std::{
    collections::BTreeMap,
    sync::LazyLock,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

const TEXT_BYTES: usize = 100;

/// The zero of the times in texts.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the text of the message that `sender` sends now, after `sequence` earlier messages.
pub(super) fn compose(sender: usize, sequence: u64) -> String {
    let head = format!("{sender} {sequence} {} ", EPOCH.elapsed().as_micros());
    format!("{head:x<TEXT_BYTES$}")
}

/// One listener's count of received messages, by sender.
#[derive(Default)]
pub(super) struct Receipts(BTreeMap<u64, u64>);

impl Receipts {
    /// Counts a message, and returns the time since it was sent. Fails unless it is its sender's next message.
    pub(super) fn accept(&mut self, text: &str) -> Result<Duration> {
        let mut numbers = text.split(' ').map(|word| word.parse::<u64>().ok());
        let mut next = || numbers.next().flatten().with_context(|| format!("nobody has sent {text:?}"));
        let (sender, sequence, sent_us) = (next()?, next()?, next()?);
        let expected = self.0.entry(sender).or_default();
        ensure!(sequence >= *expected, "message {sequence} of user {sender} has arrived twice");
        ensure!(sequence == *expected, "message {sequence} of user {sender} has arrived before message {expected}");
        *expected += 1;
        Ok(EPOCH.elapsed().saturating_sub(Duration::from_micros(sent_us)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_message_of_each_sender_is_accepted() {
        let mut receipts = Receipts::default();
        for (sender, sequence) in [(1, 0), (2, 0), (1, 1)] {
            receipts.accept(&compose(sender, sequence)).unwrap();
        }
        let mut error = |text: &str| receipts.accept(text).unwrap_err().to_string();
        assert_eq!(error(&compose(1, 1)), "message 1 of user 1 has arrived twice");
        assert_eq!(error(&compose(2, 2)), "message 2 of user 2 has arrived before message 1");
        assert_eq!(error("hello"), r#"nobody has sent "hello""#);
        assert_eq!(compose(999, 1_000_000).len(), TEXT_BYTES);
    }
}
