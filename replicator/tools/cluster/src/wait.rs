//! Polls a condition until it holds or a timeout expires.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Default timeout for operations such as a start, an election or a catch-up. Generous, to tolerate a loaded host.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// Calls `probe` until it succeeds. After [`DEFAULT_TIMEOUT`], returns its last error.
pub async fn wait_until<T>(what: &str, probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    wait_until_within(DEFAULT_TIMEOUT, what, probe).await
}

/// Like [`wait_until`], with the timeout `limit`.
pub async fn wait_until_within<T>(limit: Duration, what: &str, mut probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match probe().await {
            Ok(reached) => return Ok(reached),
            Err(error) if began.elapsed() > limit => {
                bail!("not within {:.1} s: {what}; at last: {error:#}", limit.as_secs_f64())
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}
