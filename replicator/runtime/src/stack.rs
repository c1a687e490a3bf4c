//! The stack of a module's calls: its budget, which [`replicator_module::instrument`] counts, and the threads that have room for it.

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

/// Returns the stack size of a thread that calls a `Machine`: about 1 GiB. Only pages in use take up memory.
#[must_use]
pub fn apply_stack_bytes() -> usize {
    wasm_stack_bytes() + HOST_BYTES
}

/// Returns the stack space for wasm on this host.
pub(crate) fn wasm_stack_bytes() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(|| native_bytes(system::physical_memory(), system::is_strict()));
    *BYTES
}

/// Whether the kernel reserves all of a thread's stack, so that an optional thread would take memory from the log.
pub(crate) fn is_reserved_whole() -> bool {
    static IS_STRICT: LazyLock<bool> = LazyLock::new(system::is_strict);
    *IS_STRICT
}

/// Returns more stack space than any frames can use within the budget, unless the kernel wouldn't grant that much: it
/// refuses a stack that is larger than its `memory`, and with strict accounting it reserves all of each stack.
///
/// The frames of real programs are smaller than they count, so they fit then too. Otherwise the node halts
/// ([`crate::Halt::NativeStack`]), as for any other lack of memory.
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
/// If `run` panics, with the same message. The node's panic hook ignores the panic of the thread, which it knows by its
/// name, and judges the one of the caller.
pub fn with_apply_stack<T: Send>(run: impl FnOnce() -> T + Send) -> io::Result<T> {
    // If a thread can't be started, its closure is dropped. `run` must survive that for the next attempt.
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
