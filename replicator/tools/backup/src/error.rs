//! The errors on which callers act differently.

use std::{error::Error, iter};

/// Why a store can't be used as asked.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The store doesn't answer, or fails. Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The store refuses the credentials, or has no such bucket.
    #[error("{0}")]
    Refused(String),
    /// An object is missing, or isn't what its name says.
    #[error("{0}")]
    Damaged(String),
    /// An object is intact, but needs another key, or none.
    #[error("{0}")]
    Key(String),
    /// The settings are wrong, or the store has never had the wanted state.
    #[error("{0}")]
    Usage(String),
}

/// Separates the faults of a single object, which a reader may work around, from errors that end the command.
pub(crate) fn fault_of<T>(result: Result<T, impl Into<anyhow::Error>>) -> anyhow::Result<Result<T, String>> {
    match result.map_err(Into::into) {
        Ok(value) => Ok(Ok(value)),
        Err(error) => match error.downcast_ref() {
            Some(BackupError::Damaged(fault) | BackupError::Key(fault)) => Ok(Err(fault.clone())),
            _ => Err(error),
        },
    }
}

/// Describes an error of a node or a library by its innermost cause. The outer ones mostly repeat it.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    match (replicator_terminal::status(error), error.source()) {
        (Some(status), _) if status.code() == tonic::Code::Unimplemented => {
            "continuous backups need the client address of a node of release 0.6 or later".to_owned()
        }
        (Some(status), _) => status.message().to_owned(),
        (None, Some(cause)) => describe(cause),
        (None, None) => error.to_string(),
    }
}

/// Whether `error` or one of its causes is an `E`.
pub(crate) fn has_cause<E: Error + 'static>(error: &(dyn Error + 'static)) -> bool {
    iter::successors(Some(error), |error| (*error).source()).any(|cause| cause.is::<E>())
}
