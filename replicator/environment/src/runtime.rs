//! Runtimes and threads that still work while the system can't start new threads.
//!
//! `tokio::task::spawn_blocking` panics if the system can't start a thread and the blocking pool is empty. So does DNS
//! resolution, for which tokio and hyper use that pool. A runtime from [`build_runtime`] always has threads in its
//! pool, and work queues for them if no more can be started.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
    time::Duration,
};

use tokio::runtime::{Builder, Handle, Runtime};

/// Maximum size of the blocking pool, which does file I/O and DNS resolution. Its threads never exit when idle.
const BLOCKING_THREADS_MAX: usize = 64;
/// Number of blocking threads started in advance, so that a vote can be persisted while another thread waits for DNS.
const BLOCKING_THREADS_MIN: usize = 4;
/// Timeout for the pre-started threads to wait for each other, in case the system doesn't allow all of them.
const START_MAX: Duration = Duration::from_millis(100);

/// Delay before retrying a failed thread spawn.
const RETRY: Duration = Duration::from_millis(100);

/// Builds a runtime on which `spawn_blocking` and host name resolution never panic for lack of threads.
///
/// # Errors
/// If the system can't start a thread now.
pub fn build_runtime(builder: &mut Builder) -> io::Result<Runtime> {
    // The pool panics if it can't start its first thread, so test with a throwaway thread, which fails with an error.
    thread::Builder::new().spawn(|| ())?.join().map_err(|_| io::Error::other("an empty thread panicked"))?;
    let threads = builder.enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).thread_keep_alive(Duration::MAX);
    let runtime = threads.build()?;
    // Each task occupies its thread until every task has a thread. Otherwise the pool could run all of them on the
    // first thread.
    let started = Arc::new((Mutex::new(0), Condvar::new()));
    for _ in 0..BLOCKING_THREADS_MIN {
        let started = started.clone();
        runtime.spawn_blocking(move || {
            let (count, changed) = &*started;
            let mut count = count.lock().unwrap_or_else(PoisonError::into_inner);
            *count += 1;
            changed.notify_all();
            drop(changed.wait_timeout_while(count, START_MAX, |count| *count < BLOCKING_THREADS_MIN));
        });
    }
    Ok(runtime)
}

/// Builds the runtime of a program's `main`. It gets half of the cores, because replication and the state machine have
/// their own threads.
///
/// For a single worker, the current-thread scheduler is faster: tasks that wake up together all run before their
/// connection's task, which then sends their output in one write.
///
/// # Errors
/// If the system can't start a thread now.
pub fn build_main_runtime() -> io::Result<Runtime> {
    let workers = thread::available_parallelism().map_or(1, |cores| cores.get() / 2);
    match workers {
        0 | 1 => build_runtime(&mut Builder::new_current_thread()),
        workers => build_runtime(Builder::new_multi_thread().worker_threads(workers)),
    }
}

/// Runs `body` on a thread built by `thread`. If spawning fails, a task on the current tokio runtime keeps retrying.
///
/// # Errors
/// If spawning fails outside a tokio runtime.
pub(crate) fn start_when_possible(
    thread: impl Fn() -> thread::Builder + Send + 'static,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    // A failed spawn drops its closure, so share `body` to keep it for the retry.
    let body = Arc::new(Mutex::new(Some(body)));
    let start = move || {
        let body = body.clone();
        let run = move || {
            let body = body.lock().unwrap_or_else(PoisonError::into_inner).take();
            body.into_iter().for_each(|body| body());
        };
        thread().spawn(run).map(drop)
    };
    let Err(error) = start() else { return Ok(()) };
    let Ok(runtime) = Handle::try_current() else { return Err(error) };
    tracing::warn!(%error, "can't start a thread; trying again");
    runtime.spawn(async move {
        while start().is_err() {
            tokio::time::sleep(RETRY).await;
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use tokio::sync::oneshot;

    use super::*;

    /// A larger stack than any system provides.
    const IMPOSSIBLE_STACK_BYTES: usize = 1 << 60;

    #[tokio::test]
    async fn work_waits_until_a_thread_can_be_started() {
        let (tries, (done, ended)) = (AtomicUsize::new(0), oneshot::channel::<&str>());
        let thread = move || match tries.fetch_add(1, Relaxed) {
            0 => thread::Builder::new().stack_size(IMPOSSIBLE_STACK_BYTES),
            _ => thread::Builder::new(),
        };
        start_when_possible(thread, move || done.send("done").expect("the test waits for it"))
            .expect("there is a runtime that asks again");
        assert_eq!(ended.await, Ok("done"));
    }

    /// Environment variable that tells the child process of the next test to simulate the shortage of threads.
    const IN_SHORTAGE: &str = "REPLICATOR_TEST_SHORTAGE";

    #[test]
    fn file_access_and_name_lookup_wait_until_a_thread_can_be_started() {
        if std::env::var_os(IN_SHORTAGE).is_none() {
            let name = "runtime::tests::file_access_and_name_lookup_wait_until_a_thread_can_be_started";
            let mut child = std::process::Command::new(std::env::current_exe().expect("this program has a file"));
            let ended = child.args([name, "--exact", "--nocapture"]).env(IN_SHORTAGE, "1").status();
            assert!(ended.expect("it can be run again").success());
            return;
        }
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        let count_threads = || std::fs::read_dir("/proc/self/task").expect("Linux lists them").count();
        let (outside_pool, mut builder) = (count_threads(), Builder::new_current_thread());
        builder.on_thread_start(|| _ = RUNNING.fetch_add(1, Relaxed));
        let runtime = build_runtime(&mut builder).expect("there are threads yet");
        // A starting thread needs memory too, so wait until all of them run.
        let all = Arc::new(std::sync::Barrier::new(BLOCKING_THREADS_MIN));
        let started = [(); BLOCKING_THREADS_MIN].map(|()| {
            let all = all.clone();
            runtime.spawn_blocking(move || _ = all.wait())
        });
        runtime.block_on(futures::future::join_all(started));
        // The pool may have created more threads, which found no task.
        let began = std::time::Instant::now();
        while RUNNING.load(Relaxed) + outside_pool < count_threads() {
            assert!(began.elapsed().as_secs() < 60, "a thread of the pool never starts");
            thread::yield_now();
        }
        // From here on no more memory can be mapped, so a new thread gets no stack.
        setrlimit(Resource::As, Rlimit { current: Some(1), maximum: getrlimit(Resource::As).maximum }).expect("less");
        assert!(thread::Builder::new().spawn(|| ()).is_err());
        let done = runtime.block_on(async {
            let works = [(); 2 * BLOCKING_THREADS_MIN].map(|()| tokio::task::spawn_blocking(|| 7));
            let _ = tokio::net::lookup_host("localhost:1").await; // The lookup may fail, but must not panic.
            futures::future::join_all(works).await
        });
        assert!(done.iter().all(|done| matches!(done, Ok(7))), "{done:?}");
    }

    #[test]
    fn thread_error_is_returned_outside_of_a_runtime() {
        let thread = || thread::Builder::new().stack_size(IMPOSSIBLE_STACK_BYTES);
        assert!(start_when_possible(thread, || ()).is_err());
    }
}
