//! Replaces what makes a program irreproducible: the system's clock, its random numbers, and waiting for it.
//!
//! The functions at the end of this file have the names of functions of the C library. The linker prefers them, so the
//! standard library, tokio and all other crates in this program use them: time passes only between two runs of a
//! runtime, and random numbers come from the seed.

use std::{
    cell::Cell,
    ffi::{c_int, c_uint, c_void},
    future::poll_fn,
    io::{self, Write as _},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Poll, Waker},
    time::Duration,
};

use rustix::time::ClockId;
use tokio::runtime::Runtime;

use crate::whole;

/// How much time a runtime with much work needs until it looks for new events. So no task waits for the clock for ever.
const BUSY_NS: u64 = 1_000;
/// The wall clock at the beginning, in seconds since 1970.
const BEGIN_S: u64 = 1_800_000_000;
/// The number of the wall clock on Linux.
const CLOCK_REALTIME: c_int = 0;

/// The virtual time in nanoseconds. 0 outside a simulation, where the system's clock is used.
static NOW_NS: AtomicU64 = AtomicU64::new(0);
/// The state of the generator for the random numbers that the program requests from the system.
static RANDOM: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// How long the runtime would wait for its next timer. None while it has work; `Some(None)` without a timer.
    static IDLE: Cell<Option<Option<Duration>>> = const { Cell::new(None) };
    /// The clock of the host whose program runs.
    static CLOCK: Cell<HostClock> = const { Cell::new(HostClock::RIGHT) };
    /// Ends the current run of the runtime.
    static END_RUN: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// Switches to virtual time, and to random numbers from this seed. Call this before anything else.
pub(crate) fn start_simulation(seed: u64) {
    RANDOM.store(seed, Relaxed);
    NOW_NS.store(1_000_000_000, Relaxed);
}

/// Returns the virtual time in nanoseconds.
pub(crate) fn now_ns() -> u64 {
    NOW_NS.load(Relaxed)
}

/// The monotonic clock of a host, which may be fast or slow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostClock {
    pub(crate) percent: u64,
    /// When the speed was last changed, and what the clock showed then.
    changed_ns: u64,
    shown_ns: u64,
}

impl HostClock {
    pub(crate) const RIGHT: Self = Self { percent: 100, changed_ns: 0, shown_ns: 0 };

    const fn shown_at(self, now_ns: u64) -> u64 {
        self.shown_ns + (now_ns - self.changed_ns) * self.percent / 100
    }

    pub(crate) fn set_speed(&mut self, percent: u64) {
        let now_ns = now_ns();
        *self = Self { percent, changed_ns: now_ns, shown_ns: self.shown_at(now_ns) };
    }

    /// Returns when the clock will have advanced by this time.
    pub(crate) fn time_after(self, time: Duration) -> u64 {
        now_ns() + ns(time) * 100 / self.percent
    }

    /// Lets this thread see this clock.
    pub(crate) fn show(self) {
        CLOCK.set(self);
    }
}

/// Locks what several threads use. Only one thread runs at a time, so nobody waits here.
pub(crate) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Converts a duration to nanoseconds.
pub(crate) fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 2)
}

/// Advances the clock, which never goes back.
pub(crate) fn advance_to(now_ns: u64) {
    NOW_NS.fetch_max(now_ns, Relaxed);
}

/// Returns the next number of the splitmix64 generator with this state.
pub(crate) fn next_random(state: &AtomicU64) -> u64 {
    let mut next = state.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
    next = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    next = (next ^ (next >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    next ^ (next >> 31)
}

/// Ends the process without destroying the nodes, whose tasks would still write to each other.
pub(crate) fn exit(code: c_int) -> ! {
    unsafe extern "C" {
        fn _exit(code: c_int) -> !;
    }
    let _ = io::stdout().flush();
    whole::clean_up();
    // SAFETY: this function of the C library has no preconditions.
    unsafe { _exit(code) }
}

/// Runs all tasks of a runtime until each of them waits for something. Returns after which time the next timer ends.
pub(crate) fn run_until_idle(runtime: &Runtime) -> Option<Duration> {
    IDLE.set(None);
    runtime.block_on(poll_fn(|cx| match IDLE.take() {
        Some(timer) => Poll::Ready(timer),
        None => {
            END_RUN.set(Some(cx.waker().clone()));
            Poll::Pending
        }
    }))
}

/// `struct timespec` on 64-bit Linux.
#[repr(C)]
struct Timespec {
    seconds: i64,
    nanoseconds: i64,
}

/// # Safety
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    let is_wall_clock = clock == CLOCK_REALTIME;
    let now = if NOW_NS.load(Relaxed) == 0 {
        let now = rustix::time::clock_gettime(if is_wall_clock { ClockId::Realtime } else { ClockId::Monotonic });
        Timespec { seconds: now.tv_sec, nanoseconds: now.tv_nsec }
    } else {
        let ns = CLOCK.get().shown_at(now_ns());
        let seconds = ns / 1_000_000_000 + if is_wall_clock { BEGIN_S } else { 0 };
        Timespec { seconds: seconds.cast_signed(), nanoseconds: (ns % 1_000_000_000).cast_signed() }
    };
    // SAFETY: the caller passes a valid pointer, as for the function of the C library.
    unsafe { time.write(now) };
    0
}

/// # Safety
/// `buffer` must be valid for writes of `bytes` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, bytes: usize, _flags: c_uint) -> isize {
    for at in 0..bytes {
        // SAFETY: the caller passes a buffer of this size, as for the function of the C library.
        unsafe { buffer.cast::<u8>().add(at).write(next_random(&RANDOM) as u8) };
    }
    bytes.cast_signed()
}

/// tokio calls this when a runtime has nothing to do until its next timer. Instead of waiting, the current run ends, or
/// another thread of the real nodes gets its turn. No runtime of this program waits for files or sockets.
///
/// # Safety
/// `events` must be valid for writes of `events_max` events.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(epoll: c_int, events: *mut c_void, events_max: c_int, timeout_ms: c_int) -> c_int {
    if whole::is_simulated() {
        // SAFETY: the caller takes care of it.
        return unsafe { whole::poll(epoll, events, events_max, timeout_ms) };
    }
    if timeout_ms == 0 {
        NOW_NS.fetch_add(BUSY_NS, Relaxed);
    } else {
        IDLE.set(Some(u64::try_from(timeout_ms).ok().map(Duration::from_millis)));
        if let Some(waker) = END_RUN.take() {
            waker.wake();
        }
    }
    0
}
