//! Errors of a backup store, classified by how callers should react.

use std::{error::Error, iter};

/// The error text that follows the name of an archived object.
pub(crate) const IS_ARCHIVED: &str = "is archived, and must be thawed with the provider's tools first";

/// The reason why an operation on a backup store failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The store is unreachable or has failed. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The store rejected the request permanently, for example for wrong credentials or a missing bucket.
    #[error("{0}")]
    Refused(String),
    /// An object is missing, corrupt or archived, or its content doesn't match its name.
    #[error("{0}")]
    Damaged(String),
    /// An object is intact, but the encryption key is wrong, missing or unexpected.
    #[error("{0}")]
    Key(String),
    /// The settings are wrong, or the requested state was never backed up.
    #[error("{0}")]
    Usage(String),
}

impl BackupError {
    /// Whether a read has failed because the object is in cold storage.
    pub(crate) fn is_archived(&self) -> bool {
        matches!(self, Self::Damaged(fault) if fault.ends_with(IS_ARCHIVED))
    }
}

/// Moves errors that affect a single object, which a reader may work around, into the inner `Result`. Fatal errors stay
/// in the outer `Result`.
pub(crate) fn fault_of<T>(result: Result<T, impl Into<anyhow::Error>>) -> anyhow::Result<Result<T, String>> {
    match result.map_err(Into::into) {
        Ok(value) => Ok(Ok(value)),
        Err(error) => match error.downcast_ref() {
            Some(BackupError::Damaged(fault) | BackupError::Key(fault)) => Ok(Err(fault.clone())),
            _ => Err(error),
        },
    }
}

/// Describes an error by its gRPC status or innermost cause, because the outer errors mostly repeat that.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    match (replicator_terminal::status(error), error.source()) {
        (Some(status), _) if status.code() == tonic::Code::Unimplemented => {
            "this isn't a node's client address, which continuous backups need".to_owned()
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
