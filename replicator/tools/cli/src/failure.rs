//! Error reporting: the message, the reason code for programs, and the exit code.

use std::process::ExitCode;

use replicator_backup::BackupError;
use replicator_client::{Error, OperatorSecret};
use replicator_node::{RecoveryError, RestoreError, StartError};
use replicator_offline::{FixtureError, OfflineError};
use replicator_proto::{
    REFUSED_KEY,
    replicator::v1::{self as pb, ErrorReason},
};
use replicator_storage::StorageError;
pub use replicator_terminal::wants_json;
use replicator_terminal::{is_reader_gone, status};
use serde_json::{Value, json};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::output;

use crate::stopped::StoppedError;

/// Why a command failed, and with which exit code.
#[derive(Debug)]
pub enum Failure {
    /// The command failed. Exit code 1.
    Failed(anyhow::Error),
    /// The arguments are wrong. Exit code 2.
    Usage(String),
    /// Replicas disagree, or stored data is corrupt. Exit code 3.
    Damage(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::of(error.into())
    }
}

impl Failure {
    /// Classifies an error as wrong usage, corruption, or any other failure.
    fn of(error: anyhow::Error) -> Self {
        use OfflineError::{Beyond, SameModule, Unreachable};
        fn is<E: std::error::Error + Send + Sync + 'static>(error: &anyhow::Error, what: impl Fn(&E) -> bool) -> bool {
            error.downcast_ref().is_some_and(what)
        }
        let mistaken = is(&error, |e: &Error| matches!(e, Error::InvalidEndpoint { .. } | Error::NoEndpoints))
            || is(&error, |e| matches!(e, Unreachable { .. } | Beyond { .. } | SameModule(_)))
            || is(&error, |e| matches!(e, BackupError::Usage(_) | BackupError::Key(_)))
            || is(&error, |e: &RestoreError| matches!(e, RestoreError::Settings(_)));
        let damaged = is(&error, StorageError::is_damage)
            || is(&error, OfflineError::is_damage)
            || is(&error, |e| matches!(e, BackupError::Damaged(_)))
            || is(&error, FixtureError::is_damage)
            || is(&error, StoppedError::is_damage)
            || is(&error, RestoreError::is_damage)
            || is(&error, RecoveryError::is_damage)
            || is(&error, StartError::is_damage);
        match (mistaken, damaged) {
            (true, _) => Self::Usage(join_messages(&error)),
            (_, true) => Self::Damage(error),
            _ => Self::Failed(error),
        }
    }

    /// Returns the message, including its causes.
    pub fn message(&self) -> String {
        match self {
            Self::Usage(message) => message.clone(),
            Self::Failed(error) | Self::Damage(error) => join_messages(error),
        }
    }

    /// Prints the failure on standard error, as text or JSON, and returns the exit code.
    pub fn report(&self, as_json: bool) -> ExitCode {
        let (error, code) = match self {
            Self::Failed(error) if is_reader_gone(error) => return ExitCode::SUCCESS,
            Self::Failed(error) => (error_json(error), 1),
            Self::Usage(message) => (json!({ "message": message }), 2),
            Self::Damage(error) => (error_json(error), 3),
        };
        if as_json {
            output::print_stderr(json!({ "error": error }));
        } else {
            output::print_labelled(anstyle::AnsiColor::Red, "error", error["message"].as_str().unwrap_or_default());
        }
        ExitCode::from(code)
    }
}

/// The message of an error after which a change may have been made, in whole or in part.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LostResponse(pub(crate) String);

/// Adds to the `error` of a change's last attempt that an earlier attempt, whose outcome is unknown, may have made the
/// change.
pub(crate) fn after_lost_response(error: anyhow::Error) -> anyhow::Error {
    error.context(LostResponse("a response was lost, so the change may or may not have been made".into()))
}

/// Whether the request may have been proposed before the RPC failed, so that its outcome is unknown.
pub(crate) fn is_outcome_unknown(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    match pb::Error::of(status).map(|error| error.reason()) {
        Some(reason) => matches!(reason, ErrorReason::OutcomeUnknown | ErrorReason::NodeHalted),
        None if status.metadata().contains_key(REFUSED_KEY) => false,
        None => matches!(status.code(), Cancelled | DeadlineExceeded | Internal | Unavailable | Unknown),
    }
}

/// Whether a change may have been made despite `error`. The outermost cause that can tell decides, because the
/// client's error covers all its attempts, and the status within it only the last attempt.
fn may_have_taken_effect(error: &anyhow::Error) -> bool {
    let judge = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<Error>() {
        Some(Error::Rpc(status)) => Some(is_outcome_unknown(status)),
        Some(error) => Some(error.is_outcome_unknown()),
        None => status(cause).map(is_outcome_unknown),
    };
    error.is::<LostResponse>() || error.chain().find_map(judge).unwrap_or(false)
}

/// Describes an error as JSON: its `message`, and if known its `reason` (an `ErrorReason` without its prefix) and
/// `log_index`. `outcome_unknown` is present and true if a change may have been made.
pub fn error_json(error: &anyhow::Error) -> Value {
    let mut described = json!({ "message": join_messages(error) });
    let cause = error.chain().find_map(|cause| cause.downcast_ref::<Error>());
    if let Some(advice) = cause.and_then(crate::limits::advice_for) {
        described["message"] = format!("{}; {advice}", join_messages(error)).into();
    }
    // The client leaves out a secret that it can't read, so the node's message can't name this cause.
    if error.chain().filter_map(status).any(|status| status.code() == Code::Unauthenticated)
        && let Some(Err(unread)) = OperatorSecret::named_file().map(|file| OperatorSecret::read(&file))
    {
        described["message"] = format!("{} names no secret: {unread}", OperatorSecret::FILE_VARIABLE).into();
    }
    let by_client = cause.and_then(Error::reason).map(|reason| reason.name().to_owned());
    let by_node =
        || error.chain().find_map(status)?.get_details_error_info().filter(|info| info.domain == "replicator");
    if let Some(reason) = by_client.or_else(|| Some(by_node()?.reason)) {
        described["reason"] = reason.into();
    }
    if let Some(Error::ModuleTrapped { log_index, .. }) = cause
        && log_index.0 > 0
    {
        described["log_index"] = log_index.0.into();
    }
    if may_have_taken_effect(error) {
        described["outcome_unknown"] = true.into();
    }
    described
}

/// Joins the messages of an error and its causes, without repetitions.
pub(super) fn join_messages(error: &anyhow::Error) -> String {
    error.chain().fold(String::new(), |told, cause| match text(cause) {
        cause if told.contains(&cause) => told,
        cause if told.is_empty() => cause,
        cause => format!("{told}: {cause}"),
    })
}

/// Returns the message of `cause`. For a gRPC status, returns only the node's text, or else describes the code.
fn text(cause: &(dyn std::error::Error + 'static)) -> String {
    match status(cause) {
        Some(status) if !status.message().is_empty() => status.message().to_owned(),
        Some(status) if status.code() == Code::Unimplemented => {
            "the server there doesn't know this RPC: it runs an older program, or this is a node's peer address"
                .to_owned()
        }
        Some(status) => status.code().to_string(),
        None => cause.to_string(),
    }
}

/// Reports a command line that can't be parsed.
pub fn report_usage_error(error: &clap::Error, as_json: bool) -> ExitCode {
    if as_json && error.use_stderr() {
        let message = error.render().to_string();
        return Failure::Usage(message.trim_start_matches("error: ").trim_end().to_owned()).report(true);
    }
    let _ = error.print(); // If the output is closed, the exit code still reports the error.
    ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_error_is_printed_once() {
        let error = Error::Rpc(Box::new(Status::not_found("no such module")));
        assert_eq!(join_messages(&anyhow::Error::new(error).context("n1")), "n1: no such module");
    }

    #[test]
    fn only_an_error_without_a_definite_response_has_an_unknown_outcome() {
        let is_unknown = |error: anyhow::Error| error_json(&error.context("n1"))["outcome_unknown"] == true;
        assert!(is_unknown(Status::unknown("connection reset").into()));
        assert!(is_unknown(LostResponse("no response in time".into()).into()));
        assert!(!is_unknown(Status::failed_precondition("the module is in use").into()));
        assert!(!is_unknown(Error::Rpc(Box::new(Status::not_found("no such module"))).into()));
        assert!(!is_unknown(anyhow::anyhow!("sold out")));
        let mut status = Status::unavailable("can't make n3 the primary");
        assert!(is_unknown(status.clone().into()));
        status.metadata_mut().insert(REFUSED_KEY, 1.into());
        assert!(!is_unknown(status.into()));
    }

    #[test]
    fn peer_port_is_recognised_and_named() {
        let told = join_messages(&Error::Rpc(Box::new(Status::new(Code::Unimplemented, ""))).into());
        assert!(told.starts_with("the server there") && told.ends_with("peer address"), "{told}");
    }

    #[test]
    fn bad_address_is_a_usage_error() {
        let error = Error::InvalidEndpoint { endpoint: "foo".into() };
        assert!(matches!(Failure::from(error), Failure::Usage(message) if message.contains("host:port")));
        assert!(matches!(Failure::from(anyhow::anyhow!("x")), Failure::Failed(_)));
    }
}
