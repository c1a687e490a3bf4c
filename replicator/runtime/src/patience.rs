//! Retries operations while the OS is short of memory, file descriptors or threads.
//!
//! Such a shortage is often brief, whereas halting the state machine would require a restart.

use std::{
    thread,
    time::{Duration, Instant},
};

/// How long to retry before the error is returned.
const SHORTAGE_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Retries `attempt`, blocking the thread, until it succeeds, fails with an error for which `is_shortage` is false, or
/// [`SHORTAGE_TIMEOUT`] has elapsed.
pub(crate) fn retry_shortage<T, E>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_shortage: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(error) if is_shortage(&error) && began.elapsed() < SHORTAGE_TIMEOUT => thread::sleep(RETRY_INTERVAL),
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resource_shortages_are_retried() {
        let try_until = |success: u32, is_shortage: bool| {
            let mut tries = 0;
            let attempt = || {
                tries += 1;
                if tries < success { Err(tries) } else { Ok(tries) }
            };
            retry_shortage(attempt, |_| is_shortage)
        };
        assert_eq!(try_until(3, true), Ok(3));
        assert_eq!(try_until(3, false), Err(1));
    }
}
