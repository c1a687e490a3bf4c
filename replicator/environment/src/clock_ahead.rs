//! A wall clock that `laboratory torture` moves ahead through a file, to test nodes whose clocks are wrong.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;

use crate::Clock;

/// Adds the number of seconds in the file `ahead_s` to the wall clock. A missing or invalid file adds nothing.
pub(crate) struct ClockAhead {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) ahead_s: PathBuf,
}

impl Clock for ClockAhead {
    fn now_us(&self) -> i64 {
        let ahead_s = fs::read_to_string(&self.ahead_s).ok().and_then(|text| text.parse::<i64>().ok());
        self.clock.now_us().saturating_add(ahead_s.unwrap_or(0).saturating_mul(1_000_000))
    }

    fn steady_us(&self) -> i64 {
        self.clock.steady_us()
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.pause(duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Environment;

    #[test]
    fn clock_is_shifted_while_the_file_exists() {
        let file = std::env::temp_dir().join(format!("replicator-clock-ahead-{}", std::process::id()));
        let clock = Environment::real().with_clock_ahead(file.clone()).clock;
        let real = Environment::real().clock;
        let assert_ahead = |ahead_s: i64| {
            let (before, shifted, after) = (real.now_us(), clock.now_us(), real.now_us());
            assert!((before..=after).contains(&(shifted - ahead_s * 1_000_000)), "{ahead_s} s: {shifted} at {before}");
        };
        assert_ahead(0);
        for ahead_s in [3_600, -86_400] {
            fs::write(&file, ahead_s.to_string()).unwrap();
            assert_ahead(ahead_s);
        }
        fs::remove_file(&file).unwrap();
        assert_ahead(0);
    }
}
