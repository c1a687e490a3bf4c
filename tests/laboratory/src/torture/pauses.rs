//! Finds the longest write outage while a quorum was available, and the faults that were active.

use std::time::{Duration, Instant};

use super::run::{Run, Tasks};

/// Polling interval of the acknowledgement counter.
const PERIOD: Duration = Duration::from_millis(5);

/// A write outage: an interval in which no write was acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Pause {
    pub(super) duration: Duration,
    /// The faults injected in the same round, up to the outage.
    pub(super) faults: String,
}

/// Tracks the longest write outage of a torture run.
#[derive(Debug, Default)]
pub(super) struct PauseWatch {
    /// True while a quorum is available, so that writes are expected to succeed.
    has_majority: bool,
    faults: String,
    acknowledged: u64,
    /// Start of the current gap: the last acknowledgement, or the return of the quorum if that was later.
    since: Option<Instant>,
    longest: Pause,
}

impl PauseWatch {
    pub(super) fn set_majority(&mut self, has_majority: bool) {
        self.has_majority = has_majority;
    }

    pub(super) fn set_faults(&mut self, faults: String) {
        self.faults = faults;
    }

    pub(super) fn longest(&self) -> &Pause {
        &self.longest
    }

    /// Updates the longest outage from `acknowledged`, the total of acknowledged writes. Must be called frequently.
    fn observe(&mut self, now: Instant, acknowledged: u64) {
        if !self.has_majority {
            self.since = None;
            return;
        }
        let since = *self.since.get_or_insert(now);
        let duration = now.saturating_duration_since(since);
        if duration > self.longest.duration {
            self.longest = Pause { duration, faults: self.faults.clone() };
        }
        if acknowledged > self.acknowledged {
            (self.acknowledged, self.since) = (acknowledged, Some(now));
        }
    }
}

/// Watches the acknowledgements until the task is aborted.
pub(super) fn watch(run: &Run, tasks: &mut Tasks) {
    let run = run.clone();
    tasks.spawn(async move {
        loop {
            let acknowledged = run.acknowledged();
            run.pauses().observe(Instant::now(), acknowledged);
            tokio::time::sleep(PERIOD).await;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pauses_with_a_living_majority_count() {
        let began = Instant::now();
        let mut pauses = PauseWatch::default();
        let mut observe = |ms, acknowledged, has_majority, faults: &str| {
            pauses.set_majority(has_majority);
            pauses.set_faults(faults.to_owned());
            pauses.observe(began + Duration::from_millis(ms), acknowledged);
            let Pause { duration, faults } = pauses.longest().clone();
            (duration.as_millis(), faults)
        };
        observe(0, 1, true, "");
        assert_eq!(observe(100, 2, true, "kill n1"), (100, "kill n1".to_owned()));
        assert_eq!(observe(180, 2, true, "stop n2"), (100, "kill n1".to_owned()));
        observe(190, 2, false, "kill all");
        observe(5_000, 2, false, "kill all");
        assert_eq!(observe(5_010, 2, true, "kill all"), (100, "kill n1".to_owned()), "nobody could write");
        assert_eq!(observe(5_140, 3, true, "kill all"), (130, "kill all".to_owned()));
        assert_eq!(observe(5_150, 4, true, ""), (130, "kill all".to_owned()));
    }
}
