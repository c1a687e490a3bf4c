//! Error types of the commands, with their messages and exit codes.

use std::process::ExitCode;

use replicator_client::Error;
use replicator_proto::chat::v1::{ChatError, ChatErrorCode};
use replicator_terminal::{Format, escape_lines, is_reader_gone};
use serde_json::{Value, json};

use crate::output::tell;

/// An error in the command line. The exit code is 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Usage(String);

pub(crate) fn usage(message: impl Into<String>) -> anyhow::Error {
    Usage(message.into()).into()
}

/// The chat module refused a request, which had no effect.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Refused {
    code: ChatErrorCode,
    message: String,
}

/// Whether `error` is a refusal by the chat module with this `code`.
pub(crate) fn is_refused(error: &anyhow::Error, code: ChatErrorCode) -> bool {
    error.downcast_ref::<Refused>().is_some_and(|refused| refused.code == code)
}

/// The command needs a login, and there is none, or it has ended.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct NoLogin {
    message: String,
    reason: &'static str,
}

/// The error for a missing login.
pub(crate) fn not_logged_in(message: impl Into<String>) -> anyhow::Error {
    NoLogin { message: message.into(), reason: "NOT_LOGGED_IN" }.into()
}

/// Whether the error can be solved by logging in again.
pub(crate) fn needs_login(error: &anyhow::Error) -> bool {
    error.is::<NoLogin>() || is_refused(error, ChatErrorCode::NotLoggedIn)
}

/// Whether the error is that the session has expired, or was lost in a restore.
pub(crate) fn is_session_gone(error: &anyhow::Error) -> bool {
    matches!(reason(error), "SESSION_EXPIRED" | "LINEAGE_MISMATCH")
}

/// Finds the client library's error in the cause chain of `error`.
fn of_client(error: &anyhow::Error) -> Option<&Error> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// Whether no server could be reached, so that nothing was executed.
pub(crate) fn is_unavailable(error: &anyhow::Error) -> bool {
    matches!(of_client(error), Some(Error::Unavailable { .. }))
}

/// Whether the request may have been executed, or may still be.
pub(crate) fn is_outcome_unknown(error: &anyhow::Error) -> bool {
    of_client(error).is_some_and(Error::is_outcome_unknown)
}

/// Returns the error message of the last attempt if the request has timed out, and otherwise the message of `error`.
pub(crate) fn last_attempt_message(error: &anyhow::Error) -> String {
    match of_client(error) {
        Some(Error::Unavailable { cause, .. } | Error::OutcomeUnknown { cause, .. }) => cause.message().to_owned(),
        _ => message(error),
    }
}

/// Converts a refusal from the chat module to an error, and appends advice for the user.
pub(crate) fn refused(error: ChatError, account: &str) -> anyhow::Error {
    let code = error.code();
    let hint = match code {
        ChatErrorCode::NoSuchAccount => "; `chat list` shows all accounts".to_owned(),
        ChatErrorCode::AccountExists => format!("; choose another name, or run `chat login {account}`"),
        ChatErrorCode::WrongPassword => "; try again, or make the account with `chat register`".to_owned(),
        ChatErrorCode::AlreadyLoggedIn => "; run `chat logout` first".to_owned(),
        ChatErrorCode::UnknownAction => return unsupported(),
        _ => String::new(),
    };
    // The hint is left out if the chat module's message already says what to do.
    let message = error.message.trim_end_matches('.');
    let said = message.contains("chat ") || message.contains(';');
    let message = if code == ChatErrorCode::NotLoggedIn {
        format!("the login of {account} has ended; run `chat login {account}`")
    } else if code == ChatErrorCode::InvitationNeeded {
        format!("{message}, and run `chat register {account} --invitation CODE`")
    } else if said {
        message.to_owned()
    } else {
        format!("{message}{hint}")
    };
    Refused { code, message }.into()
}

/// The error for a chat module that lacks what a command needs.
pub(crate) fn unsupported() -> anyhow::Error {
    let message = "the servers' chat module doesn't support this; their operator must activate the current one with \
                   `replicator module activate chat.wasm`";
    Refused { code: ChatErrorCode::UnknownAction, message: message.to_owned() }.into()
}

/// Converts an error from the client library, and adds advice for the user.
pub(crate) fn explain(error: Error, account: &str) -> anyhow::Error {
    let hint = match &error {
        Error::SessionExpired { .. } => {
            let message = format!("the login of {account} has expired; run `chat login {account}`");
            return NoLogin { message, reason: "SESSION_EXPIRED" }.into();
        }
        Error::LineageMismatch { .. } => {
            let message = format!(
                "the servers were restored or recovered since the login of {account}; run `chat login {account}`"
            );
            return NoLogin { message, reason: "LINEAGE_MISMATCH" }.into();
        }
        Error::OutcomeUnknown { .. } => {
            "no server answered in time, so this may or may not have been done. Repeat just this, before any other command of \
             this login: it is then done once, not twice"
        }
        Error::Unavailable { .. } => {
            "no server could answer, and nothing was done. Check --endpoints and the servers, then try again"
        }
        _ => return error.into(),
    };
    anyhow::Error::new(error).context(hint)
}

/// Returns a code for the error's reason, such as `USAGE`, for programs.
fn reason(error: &anyhow::Error) -> &'static str {
    if error.is::<Usage>() {
        return "USAGE";
    }
    if let Some(refused) = error.downcast_ref::<Refused>() {
        return refused.code.as_str_name().trim_start_matches("CHAT_ERROR_CODE_");
    }
    if let Some(login) = error.downcast_ref::<NoLogin>() {
        return login.reason;
    }
    match of_client(error).and_then(Error::reason) {
        Some(reason) => reason.name(),
        None if is_unavailable(error) => "UNAVAILABLE",
        None => "FAILED",
    }
}

/// Joins the messages in the cause chain. Stops at a client library error, whose message already includes its causes.
pub(crate) fn message(error: &anyhow::Error) -> String {
    let last = error.chain().position(|cause| cause.is::<Error>()).unwrap_or(usize::MAX);
    error.chain().take(last.saturating_add(1)).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// The JSON of an error: its message and reason.
pub(crate) fn error_json(error: &anyhow::Error) -> Value {
    json!({ "message": message(error), "reason": reason(error) })
}

/// Prints an error, and returns the exit code. `vote`: the result of `--vote`, for the JSON.
pub(crate) fn report(error: &anyhow::Error, format: Format, vote: Option<Value>) -> ExitCode {
    if is_reader_gone(error) {
        return ExitCode::SUCCESS; // In `chat list | head -1`, `head` has what it needs.
    }
    let mut json = json!({ "error": error_json(error) });
    if let Some(vote) = vote {
        json["vote"] = vote;
    }
    let red = anstyle::AnsiColor::Red.on_default().bold();
    tell(format, json, &format!("{red}error:{red:#} {}", escape_lines(&message(error))));
    ExitCode::from(if error.is::<Usage>() { 2 } else { 1 })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn refusal_says_what_to_do() {
        let refusal = |code: ChatErrorCode, message: &str| {
            refused(ChatError { code: code.into(), message: message.into() }, "alice").to_string()
        };
        assert_eq!(
            refusal(ChatErrorCode::NotLoggedIn, "the session isn't logged in; log in first"),
            "the login of alice has ended; run `chat login alice`"
        );
        assert_eq!(refusal(ChatErrorCode::AlreadyLoggedIn, "logged in"), "logged in; run `chat logout` first");
        assert_eq!(refusal(ChatErrorCode::MailboxFull, "bob's mailbox is full"), "bob's mailbox is full");
        assert_eq!(refusal(ChatErrorCode::AlreadyLoggedIn, "log out; then try again"), "log out; then try again");
    }

    #[test]
    fn every_kind_of_failure_has_a_reason_for_programs() {
        let full = ChatError { code: ChatErrorCode::MailboxFull.into(), message: "full".into() };
        let expired = Error::SessionExpired { message: "gone".into() };
        for (error, expected, login) in [
            (usage("x"), "USAGE", false),
            (refused(full, "alice"), "MAILBOX_FULL", false),
            (explain(expired, "alice"), "SESSION_EXPIRED", true),
            (not_logged_in("x"), "NOT_LOGGED_IN", true),
            (
                Error::SequenceReused { sequence: replicator_client::Sequence(1), last_sequence: None }.into(),
                "SEQUENCE_REUSED",
                false,
            ),
            (anyhow::anyhow!("x"), "FAILED", false),
        ] {
            assert_eq!(needs_login(&error), login, "{error:#}");
            let json = error_json(&error.context("doing something"));
            assert_eq!(json["reason"], expected, "{json}");
            assert!(json["message"].as_str().unwrap().starts_with("doing something: "), "{json}");
        }
    }

    #[test]
    fn exit_code_depends_on_the_error() {
        let report = |error: &anyhow::Error| format!("{:?}", report(error, Format::Table, None));
        let pipe = anyhow::Error::new(io::Error::from(io::ErrorKind::BrokenPipe)).context("printing");
        assert_eq!(report(&pipe), format!("{:?}", ExitCode::SUCCESS));
        assert_eq!(report(&usage("x")), format!("{:?}", ExitCode::from(2)));
        assert_eq!(report(&anyhow::anyhow!("x")), format!("{:?}", ExitCode::from(1)));
    }
}
