//! Times the steps from saving a file to activating the new version.

use std::{
    fmt,
    time::{Duration, Instant},
};

/// The steps since a file was saved, with their durations.
#[derive(Debug)]
pub(super) struct Steps {
    began: Instant,
    done: Vec<(&'static str, Duration)>,
}

impl Steps {
    pub(super) fn begin() -> Self {
        Self { began: Instant::now(), done: Vec::new() }
    }

    /// Awaits `work`, and records its duration as the step `name`.
    pub(super) async fn time<T>(&mut self, name: &'static str, work: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let result = work.await;
        self.done.push((name, began.elapsed()));
        result
    }

    /// Splits `part` off the last step's duration, and inserts it before that step as the step `name`.
    pub(super) fn split_last(&mut self, name: &'static str, part: Duration) {
        if let Some((_, last)) = self.done.last_mut() {
            let part = part.min(*last);
            *last -= part;
            self.done.insert(self.done.len() - 1, (name, part));
        }
    }
}

/// Formats the total time and each step of at least 50 ms, e.g. `1.3 s (compiling 1.0, checking 0.3)`.
impl fmt::Display for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s", self.began.elapsed().as_secs_f64())?;
        let shown = self.done.iter().filter(|(_, time)| time.as_millis() >= 50);
        let shown: Vec<String> = shown.map(|(name, time)| format!("{name} {:.1}", time.as_secs_f64())).collect();
        if shown.is_empty() { Ok(()) } else { write!(f, " ({})", shown.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_listed_with_their_seconds() {
        // No time has elapsed since an instant in the future.
        let began = Instant::now() + Duration::from_hours(24);
        let mut steps = Steps { began, done: vec![("checking", Duration::from_millis(1_300))] };
        steps.split_last("compiling", Duration::from_secs(1));
        assert_eq!(steps.to_string(), "0.0 s (compiling 1.0, checking 0.3)");
        steps.split_last("waiting", Duration::from_secs(9));
        assert_eq!(steps.to_string(), "0.0 s (compiling 1.0, waiting 0.3)");
    }
}
