//! Schedules that stand in the service's code, such as `#[timer(at = "02:00 UTC")]`.
//!
//! Each such schedule is an ordinary repeating timer, which a new instance of the module sets when it gets its state. An
//! unchanged timer keeps its due time, so no swap skips or doubles a run.

use std::{mem, time::Duration};

use serde::{Deserialize, Serialize};
use statemachine::setup;

use super::{Origin, TimerId, Timers};

/// When the code wants a timer's method to run.
#[derive(Debug, Clone)]
pub enum Schedule {
    /// A period as for [`Context::every`](crate::Context::every).
    Every(Duration),
    /// A schedule as for [`Context::at`](crate::Context::at).
    #[cfg(feature = "calendar")]
    At(String),
}

/// Creates the schedule of `#[timer(at = …)]`. Without the feature, the compiler names the feature in its error.
#[cfg(feature = "calendar")]
#[must_use]
pub fn calendar_schedule(text: &str) -> Schedule {
    Schedule::At(text.to_owned())
}

/// Who decides when a repeating timer runs. `replicator module activate` reads these names in the snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Owner {
    /// A call has set the timer.
    #[default]
    Call,
    Code,
    /// The code has taken over a timer that a call had set. Its end is a loss, because the version that a rollback
    /// returns to relies on the timer, and may never set it again.
    CodeAfterCall,
}

impl Owner {
    pub(super) fn is_call(&self) -> bool {
        *self == Self::Call
    }
}

/// The message for an attempt to change or end a timer whose schedule stands in the code.
pub(super) const IN_CODE: &str = "this timer's schedule stands in the service's code: change or remove it there";

impl Schedule {
    /// Checks that the schedule can be read, and repeats.
    ///
    /// # Errors
    /// A text that names `method`, and says what is wrong.
    pub fn check(&self, method: &str) -> Result<(), String> {
        self.set(&mut Timers::default(), method, 0).map(drop)
    }

    /// Sets or updates the repeating timer of `method`, which has no arguments.
    fn set(&self, timers: &mut Timers, method: &str, now_us: i64) -> Result<TimerId, String> {
        let call = format!(r#"{{"{method}":{{}}}}"#);
        let timer = match self {
            Self::Every(period) if period.as_micros() == 0 => Err("the period must be longer than 0".to_owned()),
            Self::Every(period) => Ok(timers.repeat(now_us, period.as_micros().try_into().unwrap_or(i64::MAX), call)),
            #[cfg(feature = "calendar")]
            Self::At(text) => timers.schedule(now_us, text, call).and_then(|timer| {
                let once = || format!("{text:?} doesn't repeat; for a single date, call cx.at");
                timers.details.contains_key(&timer.number).then_some(timer).ok_or_else(once)
            }),
        };
        timer.map_err(|why| format!("the schedule of {method}: {why}"))
    }
}

impl Timers {
    /// Sets the timers of `schedules`, and ends those that only an earlier version's code has scheduled. Needs the time
    /// of a [`setup`], unless `schedules` is empty.
    pub(crate) fn follow_code(&mut self, schedules: &[(&str, Schedule)]) -> Result<(), String> {
        // Release all timers first, as only a timer without a schedule in the code can be changed or cancelled.
        let owners = self.details.iter_mut().map(|(number, details)| (*number, mem::take(&mut details.owner)));
        let mut earlier: Vec<(u64, Owner)> = owners.filter(|(_, owner)| !owner.is_call()).collect();
        for (method, schedule) in schedules {
            let last_number = self.set;
            let TimerId { number, .. } = schedule.set(self, method, setup::time_us())?;
            let owner = match earlier.iter().position(|(other, _)| *other == number) {
                Some(at) => earlier.swap_remove(at).1,
                None if number > last_number => Owner::Code,
                None => Owner::CodeAfterCall,
            };
            self.details.get_mut(&number).expect("a repeating timer has details").owner = owner;
            self.origins.entry(number).or_insert_with(|| Origin::of_setup(number));
        }
        for (number, _) in earlier {
            self.cancel(TimerId { due_us: 0, number });
        }
        Ok(())
    }

    pub(super) fn is_in_code(&self, number: u64) -> bool {
        self.details.get(&number).is_some_and(|details| !details.owner.is_call())
    }
}
