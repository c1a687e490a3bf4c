//! Refusals that undo the whole call.

/// Prefix in the panic buffer that distinguishes a refusal from a panic.
#[cfg(target_arch = "wasm32")]
const REFUSED: &str = "refused: ";

/// Refuses a request with `answer`, and undoes all its changes. In a tick, a connect or a disconnect, it only undoes
/// the changes.
///
/// The host rolls the machine back, as after a panic. That costs several times as much as a small request, and no
/// other entry is applied meanwhile. If the request hasn't changed anything yet, reply instead. An answer longer than
/// 4,000 bytes is truncated.
pub fn refuse(answer: &str) -> ! {
    #[cfg(target_arch = "wasm32")]
    {
        crate::abi::set_message(format_args!("{REFUSED}{answer}"));
        core::arch::wasm32::unreachable()
    }
    #[cfg(not(target_arch = "wasm32"))]
    std::panic::resume_unwind(Box::new(crate::testing::Refused(answer.to_owned())))
}
