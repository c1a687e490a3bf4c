//! Waits while the system lacks memory, file descriptors or threads.
//!
//! Such a shortage is often brief. Halting the machine instead would require a restart.

use std::{
    thread,
    time::{Duration, Instant},
};

/// How long a shortage may last before the machine halts.
const PATIENCE: Duration = Duration::from_mins(1);
/// Delay before the operation is tried again.
const RETRY: Duration = Duration::from_millis(50);

/// Repeats `attempt` until it succeeds, fails for another reason than a shortage, or the shortage has lasted for
/// [`PATIENCE`].
pub(crate) fn retry_shortage<T, E>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_shortage: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(error) if is_shortage(&error) && began.elapsed() < PATIENCE => thread::sleep(RETRY),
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
