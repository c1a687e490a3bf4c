//! How a call's pushes (events for subscribers) and fetches (outgoing HTTP requests) count towards the size limits.

use bytes::Bytes;
use replicator_module::trap::{Trap, TrapKind};

/// Bytes charged for each push in addition to its payload, so that empty pushes are limited too.
pub const PUSH_OVERHEAD_BYTES: u64 = 64;
/// Bytes charged for each fetch in addition to its request, so that the number of fetches is limited too.
const FETCH_OVERHEAD_BYTES: u64 = 1 << 10;

/// A fetch (outgoing HTTP request) started by a call of the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewFetch {
    /// An id chosen by the module, which it gets back with the response.
    pub token: [u8; 16],
    pub request: Bytes,
}

/// Returns the bytes that a fetch of `request` counts towards the limit on pending fetches.
pub const fn fetch_cost(request: &Bytes) -> u64 {
    request.len() as u64 + FETCH_OVERHEAD_BYTES
}

/// Checks that `fetches` fit into `free_bytes`, the remainder of the limit on pending fetches.
///
/// # Errors
/// A trap, for which the call must be rolled back.
pub(crate) fn check_fetch_limit(fetches: &[NewFetch], free_bytes: u64) -> Result<(), Trap> {
    let bytes: u64 = fetches.iter().map(|fetch| fetch_cost(&fetch.request)).sum();
    if bytes <= free_bytes {
        return Ok(());
    }
    let message = format!(
        "fetches of {bytes} bytes, where {free_bytes} are free: the limit kept_reply_bytes also applies to the fetches \
         that wait for their answers"
    );
    Err(Trap::with_message(TrapKind::OutputTooLarge, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetches_beyond_the_limit_are_refused() {
        let fetches = vec![NewFetch { token: [0; 16], request: Bytes::from_static(&[0; 76]) }; 2];
        assert_eq!(check_fetch_limit(&fetches, 2_200), Ok(()));
        let trap = check_fetch_limit(&fetches, 2_199).unwrap_err();
        assert!(trap.message.starts_with("fetches of 2200 bytes, where 2199 are free"), "{trap}");
    }
}
