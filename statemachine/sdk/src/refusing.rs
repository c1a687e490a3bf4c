//! Refusals that undo the whole call.

/// Prefix in the panic buffer that distinguishes a refusal from a panic.
#[cfg(target_arch = "wasm32")]
const REFUSED: &str = "refused: ";

/// Refuses a request with `answer`, and undoes all its changes. In a tick, a connect or a disconnect, it only undoes
/// the changes.
///
/// The host copies back the pages of the memory that the call has written, which takes some microseconds. An answer
/// longer than 4,000 bytes is truncated.
#[inline(never)] // The host handles the trap fastest in a small function, right after a call.
pub fn refuse(answer: &str) -> ! {
    #[cfg(target_arch = "wasm32")]
    {
        crate::abi::set_message(format_args!("{REFUSED}{answer}"));
        core::arch::wasm32::unreachable()
    }
    #[cfg(not(target_arch = "wasm32"))]
    std::panic::resume_unwind(Box::new(crate::testing::Refused(answer.to_owned())))
}
