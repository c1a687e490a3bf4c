//! Functions with the names of functions of the C library, through which all threads of this program start and wait. The
//! linker prefers these. For threads of the simulation they lead to the [`threads`], and for others to the C library.
//!
//! glibc itself doesn't use these functions, and `rustix` calls Linux directly. So both must not be used to wait.

use std::{
    collections::BTreeMap,
    ffi::{CStr, OsStr, c_char, c_int, c_long, c_void},
    mem::transmute,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    ptr::null_mut,
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicPtr, AtomicU32, Ordering::Relaxed},
    },
};

use libc::{pthread_attr_t, pthread_t, timespec};

use super::{
    disk, host,
    shortage::{Resource, is_lacking},
    threads::{self, Signal, Turn, is_simulated},
    unsynced,
};
use crate::{
    events::fail,
    system::{lock, now_ns},
};

/// Maps each file descriptor that was added to an epoll instance to this instance. A write to the descriptor wakes the
/// threads that wait for the instance.
static WAKERS: Mutex<BTreeMap<c_int, c_int>> = Mutex::new(BTreeMap::new());

type StartRoutine = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

/// A function of the C library that this file replaces.
struct Original {
    name: &'static CStr,
    address: AtomicPtr<c_void>,
}

impl Original {
    const fn new(name: &'static CStr) -> Self {
        Self { name, address: AtomicPtr::new(null_mut()) }
    }

    fn address(&self) -> *mut c_void {
        let mut address = self.address.load(Relaxed);
        if address.is_null() {
            // SAFETY: the name is a C string.
            address = unsafe { libc::dlsym(libc::RTLD_NEXT, self.name.as_ptr()) };
            self.address.store(address, Relaxed);
        }
        address
    }
}

/// Calls Linux.
///
/// # Safety
/// As for the system call.
unsafe fn system(number: c_long, arguments: [usize; 6]) -> c_long {
    static SYSCALL: Original = Original::new(c"syscall");
    type Syscall = unsafe extern "C" fn(c_long, usize, usize, usize, usize, usize, usize) -> c_long;
    let [a, b, c, d, e, f] = arguments;
    // SAFETY: the C library's function has this type, apart from its variable number of arguments, and the caller takes
    // care of the rest.
    unsafe { transmute::<*mut c_void, Syscall>(SYSCALL.address())(number, a, b, c, d, e, f) }
}

/// Really sleeps while the word has this value, until [`wake_word`].
pub(super) fn wait_for_word(word: &AtomicU32, value: u32) {
    let operation = libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the word exists during the call.
    unsafe { system(libc::SYS_futex, [word.as_ptr() as usize, operation as usize, value as usize, 0, 0, 0]) };
}

/// Wakes the thread that sleeps in [`wait_for_word`].
pub(super) fn wake_word(word: &AtomicU32) {
    let operation = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: this call doesn't read the word.
    unsafe { system(libc::SYS_futex, [word.as_ptr() as usize, operation as usize, 1, 0, 0, 0]) };
}

fn failed(errno: c_int) -> c_int {
    // SAFETY: this is the thread's own errno.
    unsafe { *libc::__errno_location() = errno };
    -1
}

fn time_ns(time: timespec) -> u64 {
    u64::try_from(time.tv_sec).unwrap_or(0).saturating_mul(1_000_000_000).saturating_add(time.tv_nsec.cast_unsigned())
}

/// # Safety
/// As for the function of the C library. All arguments are integers or pointers, so a caller that passes fewer of them
/// does no harm.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    if number != libc::SYS_futex || !is_simulated() {
        // SAFETY: the caller takes care of it.
        return unsafe { system(number, [a, b, c, d, e, f]) };
    }
    let (operation, value) = (b as c_int & !libc::FUTEX_PRIVATE_FLAG, c as u32);
    let time = d as *const timespec;
    // SAFETY: for the operations that use it, the caller passes a valid time or none.
    let time = || unsafe { time.as_ref() }.map(|time| time_ns(*time));
    let deadline_ns = match operation {
        libc::FUTEX_WAKE => return threads::wake(Signal::Futex(a), value as usize) as c_long,
        // The other threads would wait for the lock that the first one takes. They may as well find it taken.
        libc::FUTEX_REQUEUE => return threads::wake(Signal::Futex(a), usize::MAX) as c_long,
        libc::FUTEX_WAIT => time().map(|time_ns| now_ns().saturating_add(time_ns)),
        libc::FUTEX_WAIT_BITSET => time(),
        _ => fail(&format!("a thread uses operation {operation} of futexes, which the simulation doesn't know")),
    };
    // SAFETY: the caller passes a futex.
    if unsafe { AtomicU32::from_ptr(a as *mut u32) }.load(Relaxed) != value {
        return failed(libc::EAGAIN).into();
    }
    if threads::wait(Signal::Futex(a), deadline_ns) { 0 } else { failed(libc::ETIMEDOUT).into() }
}

/// What a new thread of the simulation runs.
struct Start {
    id: u64,
    turn: Turn,
    routine: StartRoutine,
    argument: *mut c_void,
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut pthread_t,
    attributes: *const pthread_attr_t,
    routine: StartRoutine,
    argument: *mut c_void,
) -> c_int {
    static CREATE: Original = Original::new(c"pthread_create");
    type Create = unsafe extern "C" fn(*mut pthread_t, *const pthread_attr_t, StartRoutine, *mut c_void) -> c_int;
    // SAFETY: the C library's function has this type.
    let create = unsafe { transmute::<*mut c_void, Create>(CREATE.address()) };
    if !is_simulated() {
        // SAFETY: the caller takes care of it.
        return unsafe { create(handle, attributes, routine, argument) };
    }
    if is_lacking(Resource::Threads) {
        return libc::EAGAIN;
    }
    let (id, turn) = threads::add();
    let start = Box::into_raw(Box::new(Start { id, turn, routine, argument }));
    // SAFETY: the caller takes care of it, and `run_thread` gets what it expects.
    let result = unsafe { create(handle, attributes, run_thread, start.cast()) };
    // SAFETY: on success, the C library has written the handle.
    threads::started(id, (result == 0).then(|| unsafe { *handle }));
    if result != 0 {
        // SAFETY: no thread has taken it.
        drop(unsafe { Box::from_raw(start) });
    }
    result
}

/// Runs a thread of the simulation.
///
/// # Safety
/// `start` must be a [`Start`] that was leaked for this call.
unsafe extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: it was leaked for this call.
    let Start { id, turn, .. } = unsafe { &*start.cast::<Start>() };
    threads::enter(*id, turn);
    // SAFETY: as before. The memory is freed only now, as the thread that allocated it has been running.
    let Start { routine, argument, .. } = *unsafe { Box::from_raw(start.cast::<Start>()) };
    static KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();
    let key = KEY.get_or_init(|| {
        let mut key = 0;
        // SAFETY: the C library writes the key.
        unsafe { libc::pthread_key_create(&raw mut key, Some(end_thread)) };
        key
    });
    // The C library calls `end_thread` after it has destroyed Rust's thread-local values.
    // SAFETY: the key is valid.
    unsafe { libc::pthread_setspecific(*key, start) };
    // SAFETY: whoever started the thread takes care of it.
    host::run_thread(|| unsafe { routine(argument) })
}

unsafe extern "C" fn end_thread(_: *mut c_void) {
    threads::exit();
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
    static JOIN: Original = Original::new(c"pthread_join");
    type Join = unsafe extern "C" fn(pthread_t, *mut *mut c_void) -> c_int;
    if is_simulated()
        && let Some(exit) = threads::exit_of(handle)
    {
        threads::wait(exit, None);
    }
    // SAFETY: the C library's function has this type, and the caller takes care of the rest.
    unsafe { transmute::<*mut c_void, Join>(JOIN.address())(handle, result) }
}

#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> c_int {
    if is_simulated() {
        threads::pass_turn();
    }
    0
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: c_int,
    flags: c_int,
    time: *const timespec,
    remaining: *mut timespec,
) -> c_int {
    if !is_simulated() {
        let arguments = [clock as usize, flags as usize, time as usize, remaining as usize, 0, 0];
        // SAFETY: the caller takes care of it.
        let result = unsafe { system(libc::SYS_clock_nanosleep, arguments) };
        // SAFETY: this is the thread's own errno.
        return if result == 0 { 0 } else { unsafe { *libc::__errno_location() } };
    }
    // SAFETY: the caller passes a valid time.
    let time_ns = time_ns(unsafe { *time });
    let begin_ns = if flags & libc::TIMER_ABSTIME == 0 { now_ns() } else { 0 };
    threads::wait(Signal::Nothing, Some(begin_ns.saturating_add(time_ns)));
    0
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(epoll: c_int, operation: c_int, file: c_int, event: *mut libc::epoll_event) -> c_int {
    if operation == libc::EPOLL_CTL_ADD {
        lock(&WAKERS).insert(file, epoll);
    }
    let arguments = [epoll as usize, operation as usize, file as usize, event as usize, 0, 0];
    // SAFETY: the caller takes care of it.
    unsafe { system(libc::SYS_epoll_ctl, arguments) as c_int }
}

/// Waits for events of an epoll instance, as `epoll_wait` does.
///
/// # Safety
/// As for `epoll_wait` of the C library.
pub(crate) unsafe fn poll(epoll: c_int, events: *mut c_void, events_max: c_int, timeout_ms: c_int) -> c_int {
    let timeout_ns = u64::try_from(timeout_ms).ok().map(|ms| ms * 1_000_000);
    let deadline_ns = timeout_ns.map(|timeout_ns| now_ns() + timeout_ns);
    if timeout_ms == 0 {
        threads::pass_turn();
    }
    loop {
        let arguments = [epoll as usize, events as usize, events_max as usize, 0, 0, 0];
        // SAFETY: the caller takes care of it.
        let count = unsafe { system(libc::SYS_epoll_pwait, arguments) as c_int };
        if count != 0 || timeout_ms == 0 || !threads::wait(Signal::Poll(epoll), deadline_ns) {
            return count;
        }
    }
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn write(file: c_int, buffer: *const c_void, bytes: usize) -> isize {
    if is_simulated() {
        if !unsynced::before_write(file, None, bytes) {
            return failed(libc::ENOSPC) as isize;
        }
        if let Some(epoll) = lock(&WAKERS).get(&file).copied() {
            threads::wake(Signal::Poll(epoll), usize::MAX);
        }
    }
    // SAFETY: the caller takes care of it.
    unsafe { system(libc::SYS_write, [file as usize, buffer as usize, bytes, 0, 0, 0]) as isize }
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(file: c_int, buffer: *const c_void, bytes: usize, at: i64) -> isize {
    if is_simulated() && !unsynced::before_write(file, Some(at.cast_unsigned()), bytes) {
        return failed(libc::ENOSPC) as isize;
    }
    // SAFETY: the caller takes care of it.
    unsafe { system(libc::SYS_pwrite64, [file as usize, buffer as usize, bytes, at as usize, 0, 0]) as isize }
}

#[unsafe(no_mangle)]
extern "C" fn ftruncate64(file: c_int, bytes: i64) -> c_int {
    if is_simulated() {
        unsynced::before_truncate(file, bytes.cast_unsigned());
    }
    // SAFETY: this call uses no memory.
    unsafe { system(libc::SYS_ftruncate, [file as usize, bytes as usize, 0, 0, 0, 0]) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(file: c_int) -> c_int {
    if is_simulated() {
        unsynced::before_close(file);
    }
    // SAFETY: this call uses no memory.
    unsafe { system(libc::SYS_close, [file as usize, 0, 0, 0, 0, 0]) as c_int }
}

/// # Safety
/// `path` must be a C string.
unsafe fn path<'a>(path: *const c_char) -> &'a Path {
    // SAFETY: the caller takes care of it.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()))
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller takes care of it.
    let call = || unsafe {
        system(
            libc::SYS_renameat2,
            [libc::AT_FDCWD as usize, from as usize, libc::AT_FDCWD as usize, to as usize, 0, 0],
        ) as c_int
    };
    // SAFETY: as before.
    if is_simulated() { unsynced::change_name(unsafe { path(from) }, Some(unsafe { path(to) }), call) } else { call() }
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(name: *const c_char) -> c_int {
    // SAFETY: the caller takes care of it.
    let call = || unsafe { system(libc::SYS_unlinkat, [libc::AT_FDCWD as usize, name as usize, 0, 0, 0, 0]) as c_int };
    // SAFETY: as before.
    if is_simulated() { unsynced::change_name(unsafe { path(name) }, None, call) } else { call() }
}

/// Reports the same free space in each run, 16 GiB. On a full disk, nodes find out when a write fails, as with a quota.
///
/// # Safety
/// `stat` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn statvfs(_name: *const c_char, stat: *mut libc::statvfs) -> c_int {
    // SAFETY: the caller passes a valid pointer, and the struct has only numbers.
    unsafe {
        stat.write_bytes(0, 1);
        ((*stat).f_frsize, (*stat).f_bavail) = (4 << 10, 4 << 20);
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(libc::SYS_fdatasync, file)
}

#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    sync(libc::SYS_fsync, file)
}

fn sync(call: c_long, file: c_int) -> c_int {
    if is_simulated() {
        unsynced::sync(file, disk::flush);
        return 0;
    }
    // SAFETY: this call uses no memory.
    unsafe { system(call, [file as usize, 0, 0, 0, 0, 0]) as c_int }
}

/// Opens a file, but never for direct writes: which ones a file system refuses differs. The node then writes through the
/// cache, and calls `fdatasync`.
///
/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn open64(name: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    if is_simulated() && is_lacking(Resource::Files) {
        return failed(libc::EMFILE);
    }
    if flags & libc::O_DIRECT != 0 && is_simulated() {
        return failed(libc::EINVAL);
    }
    // SAFETY: the caller passes a C string.
    let opening = if is_simulated() { unsynced::before_open(unsafe { path(name) }, flags) } else { None };
    let arguments = [libc::AT_FDCWD as usize, name as usize, flags as usize, mode as usize, 0, 0];
    // SAFETY: the caller takes care of it.
    let file = unsafe { system(libc::SYS_openat, arguments) as c_int };
    if file >= 0 {
        unsynced::after_open(file, flags, opening);
    }
    file
}
