//! Converts between the two wire forms of an error: a gRPC status with details, and an `Error` message in a stream.

use std::{collections::HashMap, time::Duration};

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::replicator::v1::{Error, ErrorReason};

/// The domain in `google.rpc.ErrorInfo`.
const DOMAIN: &str = "replicator";
/// The gRPC trailer that tells a client library's retry policy how long to back off.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

impl ErrorReason {
    /// The reason's name in gRPC statuses, such as `SEQUENCE_GAP`.
    pub fn name(self) -> &'static str {
        self.as_str_name().trim_start_matches("ERROR_REASON_")
    }
}

impl Error {
    /// Reads the error from the details of a node's `status`. None if the status has no such details.
    pub fn of(status: &Status) -> Option<Self> {
        let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN)?;
        let reason = ErrorReason::from_str_name(&format!("ERROR_REASON_{}", info.reason))?;
        let text = |key: &str| info.metadata.get(key).map_or("", String::as_str);
        let number = |key: &str| text(key).parse().unwrap_or(0);
        let retry_after = status.get_details_retry_info().and_then(|info| info.retry_delay).unwrap_or_default();
        Some(Self {
            reason: reason.into(),
            code: status.code().into(),
            message: status.message().to_owned(),
            log_index: number("log_index"),
            state_digest: u64::from_str_radix(text("state_digest"), 16).unwrap_or(0),
            last_sequence: number("last_sequence"),
            primary_address: text("primary_address").to_owned(),
            retry_after_ms: retry_after.as_millis().try_into().unwrap_or(u64::MAX),
        })
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let (code, reason) = (Code::from_i32(error.code), error.reason());
        if reason == ErrorReason::Unspecified {
            return Self::new(code, error.message); // A newer release has sent an unknown reason.
        }
        let trapped = reason == ErrorReason::ModuleTrapped;
        let metadata = [
            ("log_index", error.log_index.to_string(), trapped || error.log_index > 0),
            ("state_digest", format!("{:016x}", error.state_digest), trapped),
            ("last_sequence", error.last_sequence.to_string(), error.last_sequence > 0),
            ("primary_address", error.primary_address.clone(), !error.primary_address.is_empty()),
        ];
        let applicable = metadata.into_iter().filter(|(.., applies)| *applies);
        let metadata: HashMap<_, _> = applicable.map(|(key, value, _)| (key.to_owned(), value)).collect();
        let mut details = ErrorDetails::with_error_info(reason.name(), DOMAIN, metadata);
        if error.retry_after_ms == 0 {
            return Self::with_error_details(code, error.message, details);
        }
        details.set_retry_info(Some(Duration::from_millis(error.retry_after_ms)));
        let mut status = Self::with_error_details(code, error.message, details);
        status.metadata_mut().insert(PUSHBACK, error.retry_after_ms.into());
        status
    }
}
