//! The budget of the host's memory. All work on a module's memory asks here before it takes more.
//!
//! The kernel kills a process that exceeds its limit, and after a restart the same log entry would get it killed again.
//! The budget can't be an account of all memory, because the kernel copies pages unseen. So it reads what is free
//! ([`system`]), and reads again after it has granted a part of that.
//!
//! Work has a [`Rank`], and lower ranks give way. A long query holds its memory as a [`Lease`], which all other work may
//! *revoke*: its pages are freed at once, without waiting for its thread. If that isn't enough for the log, lower ranks
//! get nothing more while it waits. After a minute the machine halts and says why, and the node goes on replicating.
//!
//! *Invariant:* free memory never influences the result of a log entry. The logged limits alone do.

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
/// The kernel is asked again after this many bytes were granted, or a quarter of the free ones.
const UNCHECKED_BYTES_MAX: i64 = 8 << 20;
/// Each [`Lease::check`] counts this much towards the next reading. So a query that has stopped growing still
/// notices when other memory does.
const CHECK_BYTES: i64 = 512 << 10;
/// A lease leaves as much free as it holds, up to this part of the host's memory. The calls of log entries write pages
/// before they ask for them.
const HEADROOM_SHARE: i64 = 16;
/// Leases may together use this much of the node's reserve, so that small queries work on a node that is nearly full.
const SMALL_LEASE_BYTES: i64 = 4 << 20;
/// A lease isn't worth revoking if another one is this many times as large.
const NEGLIGIBLE_RATIO: i64 = 8;

/// The kinds of work that take memory, lowest rank first. Leases are below all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// A brief query, or the preparation of a long one.
    Query,
    /// A swap without a log entry: a rehearsal or an export.
    Swap,
    Image,
    /// A log entry. It can't fail, so it waits.
    Log,
}

/// Why a lease has lost its memory.
#[derive(Debug, Clone)]
pub(crate) enum Revocation {
    /// Other work needed the memory. Another attempt may succeed.
    GaveWay,
    /// The lease doesn't fit, although no other one holds much.
    TooLarge(HostMemoryError),
}

pub(crate) struct HostMemory {
    read: Box<dyn Fn() -> Reading + Send + Sync>,
    ledger: Mutex<Ledger>,
    /// How many threads wait for memory for a log entry.
    waiting: AtomicUsize,
    keeps_memory_once: AtomicBool,
}

#[derive(Default)]
struct Ledger {
    /// The last reading. None if it is outdated.
    reading: Option<Reading>,
    /// The bytes that were granted since the reading.
    granted: i64,
    /// The leases that can be revoked, oldest first.
    leases: BTreeMap<u64, Holding>,
    next_lease: u64,
    /// How many leases were revoked. A reading during which this changes may miss their memory, and is repeated.
    revocations: u64,
}

/// The memory of a lease.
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

    /// Returns the budget of this process. All its machines share it, as they share its limit.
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

    /// Makes sure that work of this `rank` may take `bytes` more. Only the log waits for that.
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

    /// Like [`Self::grant`], but never waits.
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
        // The free memory of a whole computer is an estimate, which is no reason to halt.
        reading.group.filter(|group| needed > group.free).map_or(Ok(()), |group| Err(group.shortage()))
    }

    /// Returns how much memory is free for an optimisation, such as a helper's instance. No lease is revoked to free more.
    ///
    /// The host's free memory isn't read at each call. `bytes` is what the caller is about to take: the more callers
    /// have taken, the sooner it is read again.
    pub(crate) fn spare_bytes(&self, bytes: usize) -> usize {
        let headroom = |allowance: Allowance| allowance.size / HEADROOM_SHARE;
        drop(self.read_if_needed(CHECK_BYTES.max(bytes as i64), headroom));
        let ledger = self.ledger();
        let tightest = ledger.reading.filter(|_| self.waiting.load(Ordering::Relaxed) == 0).map(|now| now.tightest());
        tightest.map_or(0, |now| (now.free - headroom(now) - ledger.promised()).max(0) as usize)
    }

    /// Counts a grant of `bytes`. Returns a new reading, unless the last one leaves no doubt that they are free, with
    /// `headroom` to spare.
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
            drop(ledger); // The log shall not wait while a thread of low priority reads.
            let reading = (self.read)();
            ledger = self.ledger();
            if ledger.revocations == revocations {
                (ledger.reading, ledger.granted) = (Some(reading), bytes);
                return Some((ledger, reading));
            }
        }
    }

    /// Begins an empty lease. If it is revoked, any thread calls `free`, but never after [`Lease::end`] has returned.
    pub(crate) fn lease(self: &Arc<Self>, free: impl FnOnce() + Send + 'static) -> Lease {
        let (mut ledger, revocation) = (self.ledger(), Arc::default());
        let number = ledger.next_lease;
        ledger.next_lease += 1;
        let holding = Holding { used: 0, promised: 0, free: Box::new(free), revocation: Arc::clone(&revocation) };
        ledger.leases.insert(number, holding);
        Lease { budget: Arc::clone(self), number, revocation }
    }

    /// How many bytes work of any rank could get, including those of leases.
    fn available(&self) -> u64 {
        ((self.read)().tightest().free + self.ledger().used()).max(0) as u64
    }

    /// Whether there is room for what a swap of a memory of `bytes` builds: an instance of each module, and perhaps the
    /// serialised state.
    pub(crate) fn has_room_for_swap(&self, bytes: usize) -> bool {
        self.available() >= 3 * bytes as u64
    }

    pub(crate) fn keeps_memory_once(&self) -> bool {
        self.keeps_memory_once.load(Ordering::Relaxed)
    }

    /// How large a second copy of the module's memory may become on this host.
    pub(crate) fn second_copy_bytes_max(&self) -> u64 {
        if let Some(ImitatedHost::SecondCopyUpTo(bytes)) = ImitatedHost::current() {
            return bytes;
        }
        let last = self.ledger().reading;
        let Reading { group, computer } = last.unwrap_or_else(&self.read);
        let size = group.map_or(computer.size, |group| group.size.min(computer.size));
        // An image or a swap can take as much as the module's memory for a while.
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

    /// Returns the newest of the large leases, and whether it is the only large one. So the oldest query gets to its
    /// end, and small ones aren't disturbed.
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

/// Memory that other work may take away. Clones share it. Its owner must [`end`](Self::end) it.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    budget: Arc<HostMemory>,
    number: u64,
    revocation: Arc<OnceLock<Revocation>>,
}

impl Lease {
    /// Adds `bytes` that were just written. If memory is short, leases are revoked, perhaps this one.
    pub(crate) fn add(&self, bytes: usize) {
        self.change(bytes, |holding| holding.used += bytes as i64);
    }

    /// Announces `bytes` that are written next, in place of the last promise. May revoke leases, like [`Self::add`].
    pub(crate) fn promise(&self, bytes: usize) {
        self.change(bytes, |holding| holding.promised = bytes as i64);
    }

    /// Revokes leases if other memory has grown too far. The owner calls this every few milliseconds.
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

    /// Revokes this lease, unless it has ended. Its query may start again.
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

/// Makes sure that an image which is being loaded may take `bytes` more.
///
/// # Errors
/// If the host lacks them.
pub fn grant_to_image(bytes: usize) -> Result<(), Halt> {
    Ok(HostMemory::current().grant(Rank::Image, bytes)?)
}

/// The memory limit of this process, if its control groups have one.
#[must_use]
pub fn host_memory_limit() -> Option<u64> {
    (HostMemory::current().read)().group.map(|group| group.size as u64)
}

/// How many more bytes this process may take for modules, if its queries give way.
#[must_use]
pub fn free_host_memory() -> u64 {
    HostMemory::current().available()
}

/// Makes the machines that this process creates from now on keep the module's memory once, even if the host has room
/// for a second copy. Their writes are slower, so this is for tools that mostly read.
pub fn keep_memory_once() {
    HostMemory::current().keeps_memory_once.store(true, Ordering::Relaxed);
}

#[cfg(test)]
pub(crate) mod tests;
