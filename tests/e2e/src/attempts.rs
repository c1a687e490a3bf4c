//! Repeats a step whose situation a test can't force, such as a call that must begin before a lease ends.

use anyhow::{Result, bail};

const ATTEMPTS_MAX: usize = 5;

/// Repeats `attempt` a few times while it misses the situation `what`. A miss is the inner error, which says what the
/// attempt has seen instead. Unlike in [`crate::wait_until`], the outer error is final.
pub async fn until_reached<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<Result<T, String>>) -> Result<T> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match attempt().await? {
            Ok(reached) => return Ok(reached),
            Err(seen) => last = seen,
        }
    }
    bail!("not in {ATTEMPTS_MAX} attempts: {what}. The last attempt: {last}")
}
