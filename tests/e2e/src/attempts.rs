//! Repeats a step whose situation a test can't force, such as a call that must begin before a lease ends.

use anyhow::{Result, bail};

const ATTEMPTS_MAX: usize = 5;

/// Repeats `attempt` a few times while it returns None, which means that it has missed the situation `what`. Unlike in
/// [`crate::wait_until`], an error is final.
pub async fn until_reached<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    for _ in 0..ATTEMPTS_MAX {
        if let Some(reached) = attempt().await? {
            return Ok(reached);
        }
    }
    bail!("not in {ATTEMPTS_MAX} attempts: {what}")
}
