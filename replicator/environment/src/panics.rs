//! Ends the process when any of its threads or tasks panics.
//!
//! By default, a panic ends only its thread or task, so a node would keep reporting itself ready with a dead component.
//! The exceptions are *contained* panics, in code that a call, a connection or a module can drive. They fail only that
//! call, connection or module check. Otherwise one client could crash every node in turn.

use std::{
    any::Any,
    backtrace::{Backtrace, BacktraceStatus},
    cell::Cell,
    error, fmt,
    panic::{self, AssertUnwindSafe, PanicHookInfo},
    pin::pin,
    process, thread,
    time::Duration,
};

/// The exit code after a panic. A supervisor should restart the process.
const EXIT_CODE: i32 = 1;
/// Name of the threads whose panics are re-raised by the joining thread (`replicator_machine::with_apply_stack`). The
/// original panic doesn't end the process, because the joining thread may contain it.
const REPEATED_THREAD: &str = "apply-stack";
/// Timeout for logging a fatal panic. Logging could deadlock on a lock that the panicking thread holds.
const LOG_MAX: Duration = Duration::from_secs(5);

thread_local! {
    /// True while this thread runs inside [`catch_panic`] or [`contain_panics`].
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// A caught panic, with its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Panicked(pub String);

impl Panicked {
    fn of(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| payload.downcast_ref::<String>().cloned());
        Self(text.unwrap_or_else(|| "it gives no reason".to_owned()))
    }
}

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this node's program panicked, which is a bug: {}", self.0)
    }
}

impl error::Error for Panicked {}

/// A guard that installs a panic hook. While it exists, a panic in any thread or task exits the process with code 1,
/// unless it is inside [`catch_panic`] or [`contain_panics`].
#[derive(Debug)]
#[must_use]
pub struct EndsOnPanic(());

impl EndsOnPanic {
    pub fn begin() -> Self {
        panic::set_hook(Box::new(on_panic));
        Self(())
    }
}

impl Drop for EndsOnPanic {
    /// Removes the hook, so that tasks that panic while their runtime shuts down can't change the exit code.
    fn drop(&mut self) {
        if !thread::panicking() {
            drop(panic::take_hook());
        }
    }
}

fn on_panic(panicked: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let is_contained = IS_CONTAINED.get() || thread.name() == Some(REPEATED_THREAD);
    if !is_contained {
        let _ = thread::Builder::new().spawn(|| {
            thread::sleep(LOG_MAX);
            process::exit(EXIT_CODE);
        });
    }
    let (name, place) = (thread.name(), panicked.location().map(tracing::field::display));
    let message = panicked.payload_as_str().unwrap_or_default();
    let backtrace = Backtrace::capture(); // Empty unless RUST_BACKTRACE is set.
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| tracing::field::display(&backtrace));
    if is_contained {
        return tracing::error!(thread = name, place, backtrace, "panicked during a call or check: {message}");
    }
    tracing::error!(thread = name, place, backtrace, "panicked, so this process ends: {message}");
    process::exit(EXIT_CODE);
}

/// A guard that marks this thread's panics as contained.
struct Containment {
    before: bool,
}

impl Containment {
    fn begin() -> Self {
        Self { before: IS_CONTAINED.replace(true) }
    }
}

impl Drop for Containment {
    fn drop(&mut self) {
        IS_CONTAINED.set(self.before);
    }
}

/// Runs `work` and catches its panic. The caller must drop or repair any state that `work` may have left inconsistent.
///
/// # Errors
/// If `work` panics.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let _containment = Containment::begin();
    panic::catch_unwind(AssertUnwindSafe(work)).map_err(|payload| Panicked::of(&*payload))
}

/// Awaits `call`. A panic in it ends only the current task, not the process. This doesn't cover tasks that `call`
/// spawns.
pub async fn contain_panics<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    std::future::poll_fn(|context| {
        let _containment = Containment::begin();
        call.as_mut().poll(context)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{env, process::Command};

    use tokio::task;

    use super::*;
    use crate::build_runtime;

    /// Environment variable that tells the child process of the next test where to panic.
    const PLACE: &str = "REPLICATOR_TEST_PANIC";
    /// The child's exit code if it survives the panic.
    const SURVIVED: i32 = 7;

    fn panic_in(place: &str) {
        let runtime = build_runtime(&mut tokio::runtime::Builder::new_current_thread()).expect("there are threads");
        let _ends = EndsOnPanic::begin();
        match place {
            "thread" => drop(thread::spawn(|| panic!("planted")).join()),
            "task" => drop(runtime.block_on(async { tokio::spawn(async { panic!("planted") }).await })),
            "blocking" => drop(runtime.block_on(async { task::spawn_blocking(|| panic!("planted")).await })),
            "after a call" => {
                assert_eq!(catch_panic(|| panic!("planted")), Err::<(), _>(Panicked("planted".to_owned())));
                panic!("planted");
            }
            "call" => drop(runtime.block_on(async {
                tokio::spawn(contain_panics(async {
                    tokio::task::yield_now().await;
                    panic!("planted")
                }))
                .await
            })),
            other => unreachable!("{other}"),
        }
        process::exit(SURVIVED);
    }

    #[test]
    fn only_contained_panics_leave_the_process_running() {
        if let Ok(place) = env::var(PLACE) {
            return panic_in(&place);
        }
        let name = "panics::tests::only_contained_panics_leave_the_process_running";
        for (place, code) in [
            ("thread", EXIT_CODE),
            ("task", EXIT_CODE),
            ("blocking", EXIT_CODE),
            ("after a call", EXIT_CODE),
            ("call", SURVIVED),
        ] {
            let mut child = Command::new(env::current_exe().expect("this program has a file"));
            let ended = child.args([name, "--exact", "--nocapture"]).env(PLACE, place).status();
            assert_eq!(ended.expect("it can be run again").code(), Some(code), "a panic in a {place}");
        }
    }
}
