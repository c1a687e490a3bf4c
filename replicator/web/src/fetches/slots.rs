//! Shares a fixed number of slots for in-flight fetches among any number of hosts, some of which may never respond.
//!
//! The more slots a host holds, the more must remain free for it to get another, so a few hosts can't take all. If many
//! hosts hold all slots while another host has none, a long-running request is evicted. After an eviction, waiters of
//! equal rank are served newest first, because the backlog is likely to hang too.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::lock;

/// Maximum number of requests in flight.
const PARALLEL_MAX: usize = 128;
/// Maximum number of requests in flight to one host.
pub(super) const HOST_PARALLEL_MAX: usize = 16;
/// Number of slots reserved for hosts that hold no slot.
const RESERVED: usize = 32;
/// Minimum time that a request holds its slot before it is evicted for a host that was itself recently evicted. This
/// keeps hosts that are merely slow from evicting each other forever.
const LONG_EVICTION_GRACE: Duration = Duration::from_mins(1);
/// How long an eviction counts as recent, and so affects the ranking of waiters.
const EVICTION_MEMORY: Duration = Duration::from_mins(10);
/// Interval at which a long-running request checks whether it must be evicted.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Slots(Mutex<State>);

/// The per-host state that ranks a host's claims to slots. Modified only under the lock of [`Slots`].
pub(super) struct HostShare {
    /// True if the configuration names the host exactly. Hosts that match a wildcard may be chosen by users, and rank
    /// lower.
    is_named: bool,
    taken: AtomicUsize,
    evicted_at: Mutex<Option<Instant>>,
}

/// Guard for a queued claim, and later for the granted slot. Dropping it cancels the claim or frees the slot.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    ticket: u64,
}

#[derive(Default)]
struct State {
    last_ticket: u64,
    waiters: Vec<(Claim, oneshot::Sender<()>)>,
    holders: Vec<Claim>,
    evicted_at: Option<Instant>,
}

struct Claim {
    ticket: u64,
    host: Arc<HostShare>,
    is_evicted: bool,
}

impl Slots {
    /// Waits for a slot. Only one request of a host may wait here at a time.
    pub(super) async fn acquire(&self, host: &Arc<HostShare>) -> Slot<'_> {
        let (grant, granted) = oneshot::channel();
        let slot = {
            let mut state = lock(&self.0);
            let waiting = state.waiters.iter().filter(|(waiter, _)| Arc::ptr_eq(&waiter.host, host)).count();
            assert_eq!(waiting, 0, "another request of this host already waits for a slot");
            state.last_ticket += 1;
            let ticket = state.last_ticket;
            state.waiters.push((Claim { ticket, host: host.clone(), is_evicted: false }, grant));
            state.grant_slots();
            Slot { slots: self, ticket }
        };
        granted.await.expect("a waiter stays until it gets a slot, or is dropped");
        slot
    }
}

impl Slot<'_> {
    /// Completes when this slot is evicted for another host, after `grace` at the earliest.
    pub(super) async fn wait_for_eviction(&self, grace: Duration) {
        let began = Instant::now();
        sleep(grace).await;
        while !lock(&self.slots.0).try_evict(self.ticket, began.elapsed()) {
            sleep(CHECK_PERIOD).await;
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.slots.0);
        if let Some(at) = state.holders.iter().position(|holder| holder.ticket == self.ticket) {
            let taken = state.holders.swap_remove(at).host.taken.fetch_sub(1, Relaxed);
            assert!(taken > 0, "slot {} is freed, but its host counts no slot", self.ticket);
            state.grant_slots();
        } else {
            state.waiters.retain(|(waiter, _)| waiter.ticket != self.ticket);
        }
    }
}

impl State {
    fn grant_slots(&mut self) {
        while let Some(at) = self.choose_waiter() {
            let (claim, grant) = self.waiters.swap_remove(at);
            let (taken, held) = (claim.host.taken.fetch_add(1, Relaxed), self.holders.len());
            assert!(taken < HOST_PARALLEL_MAX, "a host with {taken} slots gets another");
            assert!(held < PARALLEL_MAX, "a slot is granted while {held} are held");
            self.holders.push(claim);
            let _ = grant.send(()); // A waiter that is being dropped frees the slot again.
        }
    }

    /// Returns the index of the best-ranked waiter, if it may take a slot now. Prefers hosts with fewer slots, then
    /// hosts without a recent eviction, then exactly named hosts.
    fn choose_waiter(&self) -> Option<usize> {
        let left_free = PARALLEL_MAX.checked_sub(self.holders.len() + 1)?;
        let now = Instant::now();
        let ranks = self.waiters.iter().enumerate().map(|(at, (Claim { ticket, host, .. }, _))| {
            let order = if is_recent(self.evicted_at, now) { u64::MAX - ticket } else { *ticket };
            (host.taken(), host.was_evicted(now), !host.is_named, order, at)
        });
        let (taken, .., at) = ranks.min()?;
        (taken == 0 || taken < HOST_PARALLEL_MAX && left_free >= RESERVED + 2 * taken).then_some(at)
    }

    /// Evicts the holder of `ticket`, which has run for `held`, if a host without slots is waiting and no other holder
    /// ranks lower. Returns true if it did.
    fn try_evict(&mut self, ticket: u64, held: Duration) -> bool {
        let now = Instant::now();
        let may_evict = |host: &HostShare| host.taken() == 0 && (held >= LONG_EVICTION_GRACE || !host.was_evicted(now));
        // Each eviction in progress will already free a slot for one waiter.
        let leaving = self.holders.iter().filter(|holder| holder.is_evicted).count();
        if self.waiters.iter().filter(|(waiter, _)| may_evict(&waiter.host)).nth(leaving).is_none() {
            return false;
        }
        // Evict wildcard hosts before named hosts, and within each group a host's only slot last.
        let rank = |holder: &Claim| (holder.host.is_named, holder.host.taken() == 1);
        let lowest = self.holders.iter().filter(|holder| !holder.is_evicted).map(rank).min();
        let holder = self.holders.iter_mut().find(|holder| holder.ticket == ticket && Some(rank(holder)) == lowest);
        let Some(holder) = holder else { return false };
        holder.is_evicted = true;
        *lock(&holder.host.evicted_at) = Some(now);
        self.evicted_at = Some(now);
        true
    }
}

impl HostShare {
    pub(super) fn new(is_named: bool) -> Arc<Self> {
        Arc::new(Self { is_named, taken: AtomicUsize::new(0), evicted_at: Mutex::default() })
    }

    pub(super) fn was_evicted(&self, now: Instant) -> bool {
        is_recent(*lock(&self.evicted_at), now)
    }

    fn taken(&self) -> usize {
        self.taken.load(Relaxed)
    }
}

fn is_recent(eviction: Option<Instant>, now: Instant) -> bool {
    eviction.is_some_and(|time| now < time + EVICTION_MEMORY)
}

#[cfg(test)]
mod tests {
    use tokio::{task::JoinSet, time::timeout};

    use super::*;

    const EVICTION_GRACE: Duration = Duration::from_secs(10);

    /// Starts hosts, one after the other, that take all slots that they can get, and never answer.
    async fn hang(slots: &'static Slots, hosts: usize, is_named: bool) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for _ in 0..hosts {
            tasks.spawn(async move {
                let (host, mut requests) = (HostShare::new(is_named), JoinSet::new());
                loop {
                    let slot = slots.acquire(&host).await;
                    assert!(lock(&slots.0).holders.len() <= PARALLEL_MAX);
                    requests.spawn(async move { slot.wait_for_eviction(EVICTION_GRACE).await });
                }
            });
        }
        sleep(Duration::from_millis(1)).await;
        tasks
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_hanging_hosts_leaves_a_slot_for_another() {
        for (hosts, wait_s) in [(8, 0), (32, 0), (128, 11), (1_000, 11)] {
            for (are_named, is_named) in [(false, false), (false, true), (true, false), (true, true)] {
                let slots = &*Box::leak(Box::default());
                let mut tasks = hang(slots, hosts, are_named).await;
                // Named hosts go first, so each of them is tried once.
                let rounds = if are_named && !is_named { hosts.div_ceil(PARALLEL_MAX) as u64 + 1 } else { 1 };
                let slot =
                    timeout(Duration::from_secs(wait_s * rounds), slots.acquire(&HostShare::new(is_named))).await;
                assert!(slot.is_ok() && tasks.try_join_next().is_none(), "{hosts} hosts, {are_named}, {is_named}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_request_stays_if_there_is_room_or_its_host_is_named() {
        for (hosts, is_named) in [(20, false), (200, true)] {
            let slots: &Slots = Box::leak(Box::default());
            let slot = slots.acquire(&HostShare::new(is_named)).await;
            let tasks = hang(slots, hosts, false).await;
            assert!(
                timeout(2 * LONG_EVICTION_GRACE, slot.wait_for_eviction(EVICTION_GRACE)).await.is_err(),
                "{hosts} hosts"
            );
            drop((slot, tasks));
            sleep(CHECK_PERIOD).await;
            let state = lock(&slots.0);
            assert_eq!((state.holders.len(), state.waiters.len()), (0, 0), "cancelled requests leave nothing");
        }
    }
}
