//! Runs the threads of all nodes one at a time, in an order that the seed decides.
//!
//! A thread keeps running until it waits for something: a lock, another thread, the network, the disk or the clock. Then
//! another thread gets its turn. While all of them wait, time passes, up to the next deadline. So a program with threads
//! always has the same result, and nobody really waits.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ffi::{CStr, c_int},
    io, ptr,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use super::calls::{wait_for_word, wake_word};
use crate::{
    events::{self, fail},
    system::{advance_to, lock, now_ns, ns},
};

/// How much time passes at each change of threads. So a thread that waits for the clock in a loop reaches the time.
const TURN_NS: u64 = 1_000;
/// The host of the thread that runs the simulated world.
const WORLD: usize = usize::MAX;

/// What a thread waits for, apart from its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    /// Somebody wakes the futex at this address.
    Futex(usize),
    /// This epoll instance has an event.
    Poll(c_int),
    /// This thread ends.
    Exit(u64),
    /// Something happens in the simulated world.
    Event,
    /// Only the deadline ends the wait.
    Nothing,
}

struct Wait {
    signal: Signal,
    deadline_ns: u64,
    /// Threads that wait for the same signal are woken in this order.
    order: u64,
}

impl Wait {
    fn end_ns(&self) -> u64 {
        match self.signal {
            Signal::Event => events::next_time().map_or(self.deadline_ns, |event_ns| self.deadline_ns.min(event_ns)),
            _ => self.deadline_ns,
        }
    }
}

/// A thread's right to run. The word is 1 when it is the thread's turn. The thread sleeps until then.
pub(super) type Turn = &'static AtomicU32;

struct Thread {
    id: u64,
    host: usize,
    /// Until when the thread stands still.
    paused_until_ns: u64,
    /// 1 while it is the thread's turn. The thread sleeps until then.
    turn: Turn,
    /// What the thread waits for, or None if it could go on.
    wait: Option<Wait>,
    /// Whether the last wait ended with its deadline.
    is_late: bool,
}

struct Threads {
    /// Ordered by their ids. Each change of threads reads all of them, which takes long in a map without optimisation.
    threads: Vec<Thread>,
    /// The threads by their ids in the C library.
    handles: BTreeMap<libc::pthread_t, u64>,
    /// Until when the threads of a host stand still.
    paused_until_ns: BTreeMap<usize, u64>,
    /// The number of threads and waits so far.
    count: u64,
    /// The host of the next thread, if that isn't the host of the thread that starts it.
    next_host: Option<usize>,
}

static THREADS: Mutex<Threads> = Mutex::new(Threads {
    threads: Vec::new(),
    handles: BTreeMap::new(),
    paused_until_ns: BTreeMap::new(),
    count: 0,
    next_host: None,
});

thread_local! {
    /// The id of this thread. 0 if it isn't part of the simulation.
    static CURRENT: Cell<u64> = const { Cell::new(0) };
}

/// Whether the current thread is part of the simulation.
pub(super) fn is_simulated() -> bool {
    CURRENT.get() != 0
}

/// Makes the current thread the first one of the simulation. It runs the simulated world.
pub(super) fn begin() {
    // Only one thread runs at a time, and waking the next one on another core takes longer than most turns.
    let mut cores = CpuSet::new();
    cores.set(sched_getcpu());
    let _ = sched_setaffinity(None, &cores); // Otherwise the run is only slower.
    let (id, _) = lock(&THREADS).add(WORLD);
    CURRENT.set(id);
}

/// Starts a thread on a host.
pub(super) fn spawn(host: usize, name: String, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    lock(&THREADS).next_host = Some(host);
    thread::Builder::new().name(name).spawn(body).map(drop)
}

/// Adds a thread that is about to start.
pub(super) fn add() -> (u64, Turn) {
    let mut threads = lock(&THREADS);
    let own = threads.find(CURRENT.get()).map_or(WORLD, |own| own.host);
    let host = threads.next_host.take().unwrap_or(own);
    threads.add(host)
}

/// Records that the system has started the thread, or that it couldn't.
pub(super) fn started(id: u64, handle: Option<libc::pthread_t>) {
    let mut threads = lock(&THREADS);
    match handle {
        Some(handle) => drop(threads.handles.insert(handle, id)),
        None => threads.threads.retain(|thread| thread.id != id),
    }
}

/// Waits for the first turn of a thread that has just started.
pub(super) fn enter(id: u64, turn: Turn) {
    wait_for_turn(turn);
    CURRENT.set(id);
}

/// Ends the current thread.
pub(super) fn exit() {
    let id = CURRENT.replace(0);
    lock(&THREADS).threads.retain(|thread| thread.id != id);
    wake(Signal::Exit(id), usize::MAX);
    let next = lock(&THREADS).choose();
    give_turn(next);
}

/// Returns the signal for the end of a thread, or None if it has ended.
pub(super) fn exit_of(handle: libc::pthread_t) -> Option<Signal> {
    let mut threads = lock(&THREADS);
    let id = *threads.handles.get(&handle)?;
    threads.find(id).map(|_| Signal::Exit(id))
}

/// Lets other threads run until the signal arrives or the time is over. Returns false in the latter case.
pub(super) fn wait(signal: Signal, deadline_ns: Option<u64>) -> bool {
    let id = CURRENT.get();
    {
        let mut threads = lock(&THREADS);
        threads.count += 1;
        let wait = Wait { signal, deadline_ns: deadline_ns.unwrap_or(u64::MAX), order: threads.count };
        if let Some(own) = threads.find(id) {
            own.wait = Some(wait);
        }
    }
    pass_turn();
    lock(&THREADS).find(id).is_some_and(|own| !own.is_late)
}

pub(super) fn sleep(time: Duration) {
    wait(Signal::Nothing, Some(now_ns().saturating_add(ns(time))));
}

/// Ends the wait of at most `max` threads for this signal. Returns how many there were.
pub(super) fn wake(signal: Signal, max: usize) -> usize {
    let mut threads = lock(&THREADS);
    for count in 0..max {
        let waiting = threads.threads.iter_mut().filter_map(|thread| match &thread.wait {
            Some(wait) if wait.signal == signal => Some((wait.order, thread)),
            _ => None,
        });
        let Some((_, first)) = waiting.min_by_key(|(order, _)| *order) else { return count };
        (first.wait, first.is_late) = (None, false);
    }
    max
}

/// Gives another thread its turn, or the current one again.
pub(super) fn pass_turn() {
    let id = CURRENT.get();
    let (next, own) = {
        let mut threads = lock(&THREADS);
        (threads.choose(), threads.find(id).expect("a thread that runs wasn't stopped").turn)
    };
    if !ptr::eq(own, next) {
        give_turn(next);
        wait_for_turn(own);
    }
}

/// Lets the threads of a host stand still for a while.
pub(super) fn pause_host(host: usize, time: Duration) {
    let (mut threads, until_ns) = (lock(&THREADS), now_ns() + ns(time));
    threads.paused_until_ns.insert(host, until_ns);
    threads
        .threads
        .iter_mut()
        .filter(|thread| thread.host == host)
        .for_each(|thread| thread.paused_until_ns = until_ns);
}

/// Returns how much longer a host stands still, or None if it doesn't.
pub(super) fn paused_for(host: usize) -> Option<Duration> {
    let until_ns = *lock(&THREADS).paused_until_ns.get(&host)?;
    (until_ns > now_ns()).then(|| Duration::from_nanos(until_ns - now_ns()))
}

/// Lets the thread of a host with this name stand still for a while, if it runs.
pub(super) fn pause_thread(host: usize, name: &CStr, time: Duration) {
    let Threads { threads, handles, .. } = &mut *lock(&THREADS);
    for (handle, id) in handles {
        let Some(thread) = threads.iter_mut().find(|thread| thread.id == *id && thread.host == host) else { continue };
        let mut own = [0_u8; 16];
        // SAFETY: the thread hasn't ended, and the buffer has this length.
        unsafe { libc::pthread_getname_np(*handle, own.as_mut_ptr().cast(), own.len()) };
        if own.starts_with(name.to_bytes_with_nul()) {
            thread.paused_until_ns = thread.paused_until_ns.max(now_ns() + ns(time));
        }
    }
}

/// Ends the threads of a host wherever they are, as `kill -9` does. They never get another turn.
pub(super) fn stop_host(host: usize) {
    let mut threads = lock(&THREADS);
    threads.threads.retain(|thread| thread.host != host);
    threads.paused_until_ns.remove(&host);
}

/// Returns the host of the current thread.
pub(super) fn host() -> usize {
    lock(&THREADS).find(CURRENT.get()).map_or(WORLD, |thread| thread.host)
}

fn give_turn(turn: Turn) {
    turn.store(1, SeqCst);
    wake_word(turn);
}

/// Sleeps until it is the thread's turn. A thread that was stopped sleeps for ever.
fn wait_for_turn(turn: Turn) {
    while turn.swap(0, SeqCst) == 0 {
        wait_for_word(turn, 0);
    }
}

impl Threads {
    fn find(&mut self, id: u64) -> Option<&mut Thread> {
        let at = self.threads.binary_search_by_key(&id, |thread| thread.id).ok()?;
        Some(&mut self.threads[at])
    }

    fn add(&mut self, host: usize) -> (u64, Turn) {
        self.count += 1;
        let turn: Turn = Box::leak(Box::default());
        let paused_until_ns = self.paused_until_ns.get(&host).copied().unwrap_or_default();
        self.threads.push(Thread { id: self.count, host, paused_until_ns, turn, wait: None, is_late: false });
        (self.count, turn)
    }

    /// Returns the turn of a random thread that can go on. If all threads wait, lets time pass first.
    fn choose(&mut self) -> Turn {
        advance_to(now_ns() + TURN_NS);
        loop {
            let now_ns = now_ns();
            let mut next_ns = u64::MAX;
            let mut ready = Vec::new();
            for thread in &mut self.threads {
                let end_ns = thread.wait.as_ref().map_or(0, Wait::end_ns).max(thread.paused_until_ns);
                if end_ns > now_ns {
                    next_ns = next_ns.min(end_ns);
                    continue;
                }
                if thread.wait.take().is_some() {
                    thread.is_late = true;
                }
                ready.push((thread.id, thread.turn));
            }
            if !ready.is_empty() {
                let (id, turn) = ready[events::random(0..=ready.len() as u64 - 1) as usize];
                events::trace(id);
                return turn;
            }
            if next_ns == u64::MAX {
                fail("all threads wait for each other");
            }
            advance_to(next_ns);
        }
    }
}
