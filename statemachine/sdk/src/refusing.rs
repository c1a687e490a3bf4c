//! Lets a state machine reject a request and roll back the call.

/// Prefix in the panic buffer that distinguishes a refusal from a panic.
#[cfg(target_arch = "wasm32")]
const REFUSED: &str = "refused: ";

/// Rejects the request with the response `answer`, and rolls back the call's changes. In a tick, a connect or a
/// disconnect, only rolls back.
///
/// The host restores the memory pages that the call has dirtied, which takes a few microseconds. An `answer` longer
/// than 4,000 bytes may be truncated.
#[inline(never)] // The host handles the trap fastest in a small function, right after a call.
pub fn refuse(answer: &str) -> ! {
    #[cfg(target_arch = "wasm32")]
    {
        crate::abi::set_message(format_args!("{REFUSED}{answer}"));
        core::arch::wasm32::unreachable()
    }
    #[cfg(not(target_arch = "wasm32"))]
    std::panic::resume_unwind(Box::new(crate::testing::Refused::with_lines(answer)))
}
