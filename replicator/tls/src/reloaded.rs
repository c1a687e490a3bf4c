//! Reloads changed certificate files, so that certificates can be renewed without a restart.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{
    TlsError,
    identity::{FileStamps, stamp},
};

/// Minimum time between two checks for changed files.
pub(crate) const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// A value that is loaded from certificate files.
pub(crate) trait Certified: Sized {
    fn read(path: &Path) -> Result<Self, TlsError>;

    /// Returns the certificate's expiry time as text, or `None` if the files contain only CA certificates.
    fn until(&self) -> Option<String>;
}

/// A value from files, which is reloaded when they change.
pub(crate) struct Reloaded<T> {
    pub(crate) path: PathBuf,
    newest: Mutex<Newest<T>>,
}

struct Newest<T> {
    loaded: Arc<T>,
    stamp: FileStamps,
    checked_at: Instant,
    /// The last logged reason why the changed certificate files can't be used.
    logged_error: Option<String>,
}

impl<T: Certified> Reloaded<T> {
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        // Stat the files before reading them, so that a change during the read is detected later.
        let stamp = stamp(path).unwrap_or_default();
        let newest = Newest { loaded: Arc::new(T::read(path)?), stamp, checked_at: Instant::now(), logged_error: None };
        Ok(Self { path: path.to_owned(), newest: Mutex::new(newest) })
    }

    /// Returns the current value, after reloading it if a check is due and the files have changed. If the new files are
    /// invalid, logs a warning and keeps the old value.
    pub(crate) fn current(&self) -> Arc<T> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        if newest.checked_at.elapsed() >= CHECK_PERIOD {
            newest.checked_at = Instant::now();
            if stamp(&self.path).is_some_and(|stamp| stamp != newest.stamp) {
                match Self::read(&self.path) {
                    Ok(read) => {
                        *newest = read.newest.into_inner().unwrap_or_else(PoisonError::into_inner);
                        tracing::info!(until = newest.loaded.until(), "goes on with the new certificate");
                    }
                    // Keep the old stamp, so that the next check retries: the error may be transient.
                    Err(error) => {
                        let why = error.to_string();
                        if newest.logged_error.as_ref() != Some(&why) {
                            tracing::warn!(
                                %error,
                                "can't use the changed certificate files; keeping the current certificate"
                            );
                        }
                        newest.logged_error = Some(why);
                    }
                }
            }
        }
        newest.loaded.clone()
    }

    /// Makes the next call of [`Self::current`] check for changes.
    #[cfg(test)]
    pub(crate) fn check_next_time(&self) {
        let before = Instant::now().checked_sub(2 * CHECK_PERIOD).expect("it has run for longer");
        self.newest.lock().unwrap_or_else(PoisonError::into_inner).checked_at = before;
    }
}
