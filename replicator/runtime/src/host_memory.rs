//! The host's memory budget. Work on a module's memory must get a grant here before it allocates more.
//!
//! The kernel kills a process that exceeds its memory limit, and after a restart the same log entry would get it killed
//! again. Exact accounting is impossible, because copy-on-write faults allocate pages invisibly. So the budget reads
//! the free memory from the OS ([`system`]), and rereads it after granting a fraction of that amount.
//!
//! Each grant has a priority, its [`Rank`]. A long query holds its memory as a [`Lease`], which all other work may
//! *revoke*: the pages are freed immediately, without waiting for the query's thread. If that isn't enough for a log
//! entry, the entry waits, and queries and swaps outside the log get no grants meanwhile. After a minute the state
//! machine halts with an error, and the node keeps replicating.
//!
//! *Invariant:* free memory never influences the result of a log entry. Only the logged limits do.

pub(crate) mod system;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use self::system::{Allowance, Reading};
use crate::{
    halt::{Halt, HostMemoryError},
    imitation::ImitatedHost,
    patience::retry_shortage,
};

/// The memory that a busy node needs besides that of the module, mostly for the log's cache and for clients.
const NODE_BYTES: u64 = 256 << 20;
/// Free memory is reread after granting this many bytes, or a quarter of the free bytes if that is less.
const UNCHECKED_BYTES_MAX: i64 = 8 << 20;
/// Each [`Lease::check`] counts as a grant of this size, so that a query that has stopped growing still triggers
/// readings, and notices when other memory use grows.
const CHECK_BYTES: i64 = 512 << 10;
/// A lease must leave as much memory free as it holds, up to `1 / HEADROOM_SHARE` of the host's memory, because calls
/// for log entries dirty pages before they request a grant.
const HEADROOM_SHARE: i64 = 16;
/// Leases may together use this much of the node's reserve, so that small queries work on a node that is nearly full.
const SMALL_LEASE_BYTES: i64 = 4 << 20;
/// A lease isn't worth revoking if another lease is more than this many times as large.
const NEGLIGIBLE_RATIO: i64 = 8;

/// The priority of a memory grant, lowest first. A [`Lease`] ranks below all of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// A brief query, or the preparation of a long one.
    Query,
    /// A swap's dry run (rehearsal), or an export of the state.
    Swap,
    Image,
    /// Applying a log entry. It must not fail for lack of memory, so it waits.
    Log,
}

/// Why a lease was revoked.
#[derive(Debug, Clone)]
pub(crate) enum Revocation {
    /// Other work needed the memory. A retry may succeed.
    GaveWay,
    /// The lease exceeds the free memory, and no other lease is large enough to matter.
    TooLarge(HostMemoryError),
}

/// The memory budget of a process: grants memory by [`Rank`], and revokes leases to make grants fit.
pub(crate) struct HostMemory {
    read: Box<dyn Fn() -> Reading + Send + Sync>,
    ledger: Mutex<Ledger>,
    /// Number of threads waiting for a grant at [`Rank::Log`].
    waiting: AtomicUsize,
    keeps_memory_once: AtomicBool,
}

#[derive(Default)]
struct Ledger {
    /// The last reading of free memory. `None` initially, and after a revocation.
    reading: Option<Reading>,
    /// The bytes that were granted since the reading.
    granted: i64,
    /// The leases that can be revoked, oldest first.
    leases: BTreeMap<u64, Holding>,
    next_lease: u64,
    /// Number of revocations so far. A reading that overlaps a revocation may miss the freed memory, and is repeated.
    revocations: u64,
}

/// The ledger's record of one lease.
struct Holding {
    used: i64,
    /// Bytes that are about to be written, so that no reading includes them yet.
    promised: i64,
    free: Box<dyn FnOnce() + Send>,
    revocation: Arc<OnceLock<Revocation>>,
}

impl Holding {
    const fn bytes(&self) -> i64 {
        self.used + self.promised
    }
}

impl HostMemory {
    fn new(read: impl Fn() -> Reading + Send + Sync + 'static) -> Arc<Self> {
        let (ledger, waiting, keeps_memory_once) = Default::default();
        Arc::new(Self { read: Box::new(read), ledger, waiting, keeps_memory_once })
    }

    /// Returns the budget of this process. All its state machines share it, as they share the process's memory limit.
    pub(crate) fn current() -> Arc<Self> {
        static PROCESS: LazyLock<Arc<HostMemory>> = LazyLock::new(|| HostMemory::new(system::reader()));
        #[cfg(test)]
        if let Some(container) = tests::CONTAINER.with_borrow(Clone::clone) {
            return container;
        }
        Arc::clone(&PROCESS)
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests `bytes` more for work of priority `rank`. Only [`Rank::Log`] blocks, for up to a minute, if memory is
    /// short.
    pub(crate) fn grant(&self, rank: Rank, bytes: usize) -> Result<(), HostMemoryError> {
        let granted = self.try_grant(rank, bytes);
        if granted.is_ok() || rank < Rank::Log {
            return granted;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let granted = retry_shortage(|| self.try_grant(rank, bytes), |_| true);
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        granted
    }

    /// Like [`Self::grant`], but never blocks. Revokes leases if necessary.
    pub(crate) fn try_grant(&self, rank: Rank, bytes: usize) -> Result<(), HostMemoryError> {
        let (bytes, may_fail) = (bytes as i64, rank < Rank::Image);
        if may_fail && self.waiting.load(Ordering::Relaxed) > 0 {
            return Err(HostMemoryError("requests wait for memory, and come first".to_owned()));
        }
        let Some((mut ledger, reading)) = self.read_if_needed(bytes, |_| 0) else { return Ok(()) };
        let (tightest, mut needed) = (reading.tightest(), bytes + ledger.promised());
        if may_fail && bytes > tightest.free + ledger.used() {
            return Err(tightest.shortage());
        }
        while needed > tightest.free
            && let Some((victim, _)) = ledger.choose_victim()
        {
            needed -= ledger.revoke(victim, Revocation::GaveWay);
        }
        // Only a cgroup limit fails the grant here. System-wide free memory is just an estimate, and no reason to halt.
        reading.group.filter(|group| needed > group.free).map_or(Ok(()), |group| Err(group.shortage()))
    }

    /// Returns how much memory is free for an optimisation, such as a query helper's instance, without revoking leases.
    /// 0 while a log entry waits for memory.
    ///
    /// The result may come from a cached reading. `bytes` is the amount that the caller is about to allocate, and
    /// counts towards the next reading.
    pub(crate) fn spare_bytes(&self, bytes: usize) -> usize {
        let headroom = |allowance: Allowance| allowance.size / HEADROOM_SHARE;
        drop(self.read_if_needed(CHECK_BYTES.max(bytes as i64), headroom));
        let ledger = self.ledger();
        let tightest = ledger.reading.filter(|_| self.waiting.load(Ordering::Relaxed) == 0).map(|now| now.tightest());
        tightest.map_or(0, |now| (now.free - headroom(now) - ledger.promised()).max(0) as usize)
    }

    /// Counts a grant of `bytes`, and takes a new reading of the free memory. Returns `None` instead if the cached
    /// reading clearly covers the grant, with `headroom` to spare.
    fn read_if_needed(
        &self,
        bytes: i64,
        headroom: impl Fn(Allowance) -> i64,
    ) -> Option<(MutexGuard<'_, Ledger>, Reading)> {
        let mut ledger = self.ledger();
        ledger.granted += bytes;
        let spare = ledger.reading.map(|old| old.tightest().free - headroom(old.tightest()) - ledger.promised());
        if spare.is_some_and(|spare| ledger.granted <= (spare / 4).min(UNCHECKED_BYTES_MAX)) {
            return None;
        }
        loop {
            let revocations = ledger.revocations;
            drop(ledger); // A low-priority thread must not block log entries while it reads.
            let reading = (self.read)();
            ledger = self.ledger();
            if ledger.revocations == revocations {
                (ledger.reading, ledger.granted) = (Some(reading), bytes);
                return Some((ledger, reading));
            }
        }
    }

    /// Creates an empty lease. On revocation, `free` is called on an arbitrary thread, but never after [`Lease::end`]
    /// has returned.
    pub(crate) fn lease(self: &Arc<Self>, free: impl FnOnce() + Send + 'static) -> Lease {
        let (mut ledger, revocation) = (self.ledger(), Arc::default());
        let number = ledger.next_lease;
        ledger.next_lease += 1;
        let holding = Holding { used: 0, promised: 0, free: Box::new(free), revocation: Arc::clone(&revocation) };
        ledger.leases.insert(number, holding);
        Lease { budget: Arc::clone(self), number, revocation }
    }

    /// The free memory in bytes, plus what revoking all leases would free.
    fn available(&self) -> u64 {
        ((self.read)().tightest().free + self.ledger().used()).max(0) as u64
    }

    /// True if there is enough memory to swap a module whose memory has `bytes` bytes: for an instance of each module,
    /// and perhaps the serialised state.
    pub(crate) fn has_memory_for_swap(&self, bytes: usize) -> bool {
        self.available() >= 3 * bytes as u64
    }

    pub(crate) fn keeps_memory_once(&self) -> bool {
        self.keeps_memory_once.load(Ordering::Relaxed)
    }

    /// Limit on the live memory's private pages, which duplicate the rollback copy: a third of the host's memory after
    /// subtracting `NODE_BYTES`.
    pub(crate) fn second_copy_bytes_max(&self) -> u64 {
        if let Some(ImitatedHost::SecondCopyUpTo(bytes)) = ImitatedHost::current() {
            return bytes;
        }
        let last = self.ledger().reading;
        let Reading { group, computer } = last.unwrap_or_else(&self.read);
        let size = group.map_or(computer.size, |group| group.size.min(computer.size));
        // One third each for the memory file, the private pages, and an image or a swap in progress.
        (size as u64).saturating_sub(NODE_BYTES) / 3
    }
}

impl fmt::Debug for HostMemory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("HostMemory")
    }
}

impl Ledger {
    fn used(&self) -> i64 {
        self.leases.values().map(|holding| holding.used).sum()
    }

    fn promised(&self) -> i64 {
        self.leases.values().map(|holding| holding.promised).sum()
    }

    /// Chooses the lease to revoke: the newest large lease, so that the oldest query can finish and small queries
    /// aren't disturbed. Also returns whether it is the only large lease.
    fn choose_victim(&self) -> Option<(u64, bool)> {
        let largest = self.leases.values().map(Holding::bytes).max()?;
        let mut large = self.leases.iter().filter(|(_, holding)| holding.bytes() * NEGLIGIBLE_RATIO >= largest);
        Some((*large.next_back()?.0, large.next().is_none()))
    }

    /// Frees the memory of a lease, and returns its size.
    fn revoke(&mut self, number: u64, revocation: Revocation) -> i64 {
        let holding = self.leases.remove(&number).expect("the victim was just chosen");
        let bytes = holding.bytes();
        holding.revocation.set(revocation).expect("a lease leaves the ledger only once");
        (holding.free)();
        (self.reading, self.revocations) = (None, self.revocations + 1);
        bytes
    }
}

/// A long query's memory, which other work may revoke at any time. Clones refer to the same lease. The owner must
/// [`end`](Self::end) it.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    budget: Arc<HostMemory>,
    number: u64,
    revocation: Arc<OnceLock<Revocation>>,
}

impl Lease {
    /// Adds `bytes` that were just allocated. If memory is short, revokes leases, possibly including this lease.
    pub(crate) fn add(&self, bytes: usize) {
        self.change(bytes, |holding| holding.used += bytes as i64);
    }

    /// Reserves `bytes` for an imminent write, replacing the last reservation. May revoke leases, like [`Self::add`].
    pub(crate) fn promise(&self, bytes: usize) {
        self.change(bytes, |holding| holding.promised = bytes as i64);
    }

    /// Revokes leases if free memory has become short. The owner must call this every few milliseconds.
    pub(crate) fn check(&self) {
        self.change(CHECK_BYTES as usize, |_| ());
    }

    fn change(&self, bytes: usize, update: impl FnOnce(&mut Holding)) {
        let held = {
            let mut ledger = self.budget.ledger();
            let Some(holding) = ledger.leases.get_mut(&self.number) else { return };
            update(holding);
            holding.bytes()
        };
        let headroom = |allowance: Allowance| held.min(allowance.size / HEADROOM_SHARE) - SMALL_LEASE_BYTES;
        let Some((mut ledger, reading)) = self.budget.read_if_needed(bytes as i64, headroom) else { return };
        let tightest = reading.tightest();
        let mut needed = headroom(tightest) + ledger.promised();
        while needed > tightest.free
            && self.revocation().is_none()
            && let Some((victim, is_alone)) = ledger.choose_victim()
        {
            let is_too_large = is_alone && victim == self.number;
            let revocation = if is_too_large { Revocation::TooLarge(tightest.shortage()) } else { Revocation::GaveWay };
            needed -= ledger.revoke(victim, revocation);
        }
    }

    /// Revokes this lease, unless it has ended. Its query may be retried.
    pub(crate) fn give_way(&self) {
        let mut ledger = self.budget.ledger();
        if ledger.leases.contains_key(&self.number) {
            ledger.revoke(self.number, Revocation::GaveWay);
        }
    }

    pub(crate) fn revocation(&self) -> Option<&Revocation> {
        self.revocation.get()
    }

    /// Takes the lease out of the budget, so that it can't be revoked any more.
    pub(crate) fn end(&self) {
        self.budget.ledger().leases.remove(&self.number);
    }
}

/// Requests `bytes` more host memory for loading an image (snapshot).
///
/// # Errors
/// If the process's cgroup limit doesn't allow that much.
pub fn grant_to_image(bytes: usize) -> Result<(), Halt> {
    Ok(HostMemory::current().grant(Rank::Image, bytes)?)
}

/// The cgroup memory limit of this process in bytes, if there is one.
#[must_use]
pub fn host_memory_limit() -> Option<u64> {
    (HostMemory::current().read)().group.map(|group| group.size as u64)
}

/// How many more bytes this process can use for modules, if long queries are cancelled to free their memory.
#[must_use]
pub fn free_host_memory() -> u64 {
    HostMemory::current().available()
}

/// Makes state machines created from now on drop their dirty pages after copying them for rollback, even if the host
/// could keep the module's memory twice. This saves memory but slows writes, so it suits tools that mostly read.
pub fn keep_memory_once() {
    HostMemory::current().keeps_memory_once.store(true, Ordering::Relaxed);
}

#[cfg(test)]
pub(crate) mod tests;
