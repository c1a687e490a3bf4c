//! The stack for guest calls: the deterministic stack budget, which [`replicator_module::instrument`] enforces, and
//! threads with enough native stack for it.

use std::{
    any::Any,
    io,
    sync::{LazyLock, Mutex, PoisonError},
    thread,
};

use replicator_module::{
    instrument::{NATIVE_BYTES_MAX, UNCOUNTED_BYTES},
    layout::{BUDGET_BYTES, FIRST_BUDGET_BYTES},
    rules::Rules,
};

use crate::{host_memory::system, patience::retry_shortage};

/// Stack space for the host's own frames.
const HOST_BYTES: usize = 2 << 20;

/// Returns the stack budget under these `rules`. A call that succeeds with a small budget has the same result, and
/// uses the same fuel, with a larger one.
pub(crate) const fn budget_bytes(rules: Rules) -> u32 {
    if rules.runs_large_programs { BUDGET_BYTES } else { FIRST_BUDGET_BYTES }
}

/// Returns the stack size needed by a thread that calls modules: about 1 GiB. Only touched pages use memory.
#[must_use]
pub fn apply_stack_bytes() -> usize {
    wasm_stack_bytes() + HOST_BYTES
}

/// Returns the stack space for wasm on this host.
pub(crate) fn wasm_stack_bytes() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(|| native_bytes(system::physical_memory(), system::is_strict()));
    *BYTES
}

/// True if the kernel commits a thread's whole stack (strict overcommit), so that an optional thread would take memory
/// that log entries may need.
pub(crate) fn is_reserved_whole() -> bool {
    static IS_STRICT: LazyLock<bool> = LazyLock::new(system::is_strict);
    *IS_STRICT
}

/// Returns the native stack size that covers the worst case of the stack budget, unless the kernel wouldn't grant that
/// much: it rejects a stack larger than physical `memory`, and with `is_strict` it commits each whole stack.
///
/// Real programs' frames are smaller than their counted size, so they fit into a reduced stack too. Otherwise the state
/// machine halts with [`crate::Halt::NativeStack`], as for any other lack of memory.
fn native_bytes(memory: u64, is_strict: bool) -> usize {
    let per_counted_byte = if is_strict { 2 } else { u64::from(NATIVE_BYTES_MAX) };
    (per_counted_byte * u64::from(BUDGET_BYTES) + UNCOUNTED_BYTES).min(memory / 4 * 3) as usize
}

/// Runs `run` on a thread whose stack is large enough for a `Machine`, and waits for it.
///
/// # Errors
/// If the system can't start a thread.
///
/// # Panics
/// If `run` panics, with the same message. The node's panic hook ignores the inner thread, which it recognises by name,
/// so that the caller's thread determines whether the panic is fatal.
pub fn with_apply_stack<T: Send>(run: impl FnOnce() -> T + Send) -> io::Result<T> {
    // A failed spawn drops its closure, so keep `run` outside of the closure for the retry.
    let run = &Mutex::new(Some(run));
    thread::scope(|scope| {
        let start = || {
            apply_stack_thread().spawn_scoped(scope, move || {
                let run = run.lock().unwrap_or_else(PoisonError::into_inner).take();
                run.expect("only one thread starts")()
            })
        };
        let running = retry_shortage(start, |_| true)?;
        Ok(repeat_panic(running.join()))
    })
}

/// Configures a thread that calls modules. Pass the result of joining it to [`repeat_panic`].
pub(crate) fn apply_stack_thread() -> thread::Builder {
    thread::Builder::new().name("apply-stack".to_owned()).stack_size(apply_stack_bytes())
}

/// Returns the result of a thread, or panics with its message.
pub(crate) fn repeat_panic<T>(joined: thread::Result<T>) -> T {
    joined.unwrap_or_else(|panicked| panic!("{}", panic_message(&*panicked)))
}

fn panic_message(panicked: &(dyn Any + Send)) -> &str {
    let text = panicked.downcast_ref().map(String::as_str);
    text.or_else(|| panicked.downcast_ref::<&str>().copied()).unwrap_or("it gives no reason")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_stack_covers_the_budget_unless_the_kernel_would_refuse_it() {
        let covered = NATIVE_BYTES_MAX as usize * BUDGET_BYTES as usize;
        assert!(native_bytes(1_500 << 20, false) > covered);
        assert_eq!(native_bytes(512 << 20, false), 384 << 20);
        assert!((2 * BUDGET_BYTES as usize..covered / 3).contains(&native_bytes(64 << 30, true)));
    }
}
