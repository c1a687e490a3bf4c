//! Logs the configured durations in words, because `1m` is a minute here, and a month in some other programs.

use std::time::Duration;

use super::NodeConfig;

const UNITS_MS: [(&str, u128); 5] =
    [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1_000), ("millisecond", 1)];

impl NodeConfig {
    /// Logs the configured retention periods and login lifetimes in words. Skips disabled (zero) settings.
    pub fn log_durations(&self) {
        let images = [("images.history", self.images.history), ("images.erase_every", self.images.erase_every)];
        let logins = self.access.logins.iter().map(|login| ("login.lasts_s", login.lasts));
        for (key, duration) in images.into_iter().chain(logins).filter(|(_, duration)| !duration.is_zero()) {
            tracing::info!(key, value = spell_out(duration), "read a duration");
        }
    }
}

/// Formats `duration` in words, such as "1 hour 30 minutes".
fn spell_out(duration: Duration) -> String {
    let (mut rest_ms, mut parts) = (duration.as_millis(), Vec::new());
    for (unit, unit_ms) in UNITS_MS {
        match rest_ms / unit_ms {
            0 => {}
            1 => parts.push(format!("1 {unit}")),
            count => parts.push(format!("{count} {unit}s")),
        }
        rest_ms %= unit_ms;
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ImageConfig;

    #[test]
    fn released_durations_keep_their_meaning_and_are_spelled_out() {
        for (value, words) in [("'1m'", "1 minute"), ("'2w'", "14 days"), ("5400", "1 hour 30 minutes")] {
            let images: ImageConfig = toml::from_str(&format!("history = {value}\nerase_every = {value}")).unwrap();
            assert_eq!([images.history, images.erase_every].map(spell_out), [words; 2]);
        }
    }
}
