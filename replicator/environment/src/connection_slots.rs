//! Limits the number of connections, because each needs a file descriptor.
//!
//! When all slots are taken, the longest-idle connection is evicted. It has no call in progress, so its client loses
//! nothing and reconnects on demand. To guarantee that an idle connection exists, calls on idle connections are
//! rejected when nearly all slots are busy. Long-lived calls, such as subscriptions, are rejected earlier, so that
//! subscribers can't lock out writers.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, Instant},
};

use futures::{FutureExt as _, future::Fuse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// File descriptors reserved for the process itself: log, images, timers, threads and connections to peers.
const OWN_FILES: usize = 128;
/// Connection limit of the peer listener. Eight peers need only a few each; the surplus keeps unauthenticated
/// connections from crowding them out.
const PEER_CONNECTIONS_MAX: usize = 256;
/// Upper bound of the client connection limit, regardless of the file limit, because each connection costs memory.
const CLIENTS_MAX: usize = 16_384;
/// Lower bound of the client connection limit, regardless of the file limit.
const CLIENTS_MIN: usize = 32;
/// A long-lived call can't make a connection busy unless `1 / FREE_SHARE_FOR_SHORT_CALLS` of the slots stay idle or
/// free.
const FREE_SHARE_FOR_SHORT_CALLS: usize = 8;
/// `1 / FREE_SHARE` of the slots always stay idle or free, so that a new connection can get a slot.
const FREE_SHARE: usize = 16;
/// How long the slots are reported as full after a rejected call.
const FULL_TIME: Duration = Duration::from_secs(60);

/// The connection slots of one listener.
#[derive(Debug, Clone)]
pub struct ConnectionSlots(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    max: usize,
    free: Arc<Semaphore>,
    usage: Mutex<SlotUsage>,
}

#[derive(Debug, Default)]
struct SlotUsage {
    /// The last key assigned in `idle`.
    idle_key: u64,
    /// The idle connections, longest idle first, each with the sender that evicts it.
    idle: BTreeMap<u64, oneshot::Sender<()>>,
    busy: usize,
    /// All connections in the order of their arrival.
    connections: BTreeMap<u64, Weak<(ConnectionSlots, Mutex<Calls>)>>,
    counts: ConnectionCounts,
    /// When a call was last rejected because too many connections were busy.
    refused_at: Option<Instant>,
}

/// A listener's connection statistics. `open` and `busy` are gauges, and the other fields are cumulative counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// Connections that are open, with or without calls in progress.
    pub open: usize,
    /// Connections with calls in progress.
    pub busy: usize,
    /// Idle connections that were closed to free their slot for a new one.
    pub evicted: u64,
    /// Calls that were rejected because too many connections were busy.
    pub refused_calls: u64,
    /// Connections that ended before their first call: they sent no HTTP in time, or TLS failed.
    pub failed_handshakes: u64,
    /// Connections that the system couldn't accept, usually because the process has too many open files.
    pub not_accepted: u64,
}

/// Describes the client of a connection.
#[derive(Debug, Clone)]
pub struct SlotHolder {
    /// The remote address. `None` until the handshake completes.
    pub address: Option<SocketAddr>,
    /// The client's name and role, from its certificate or its last valid bearer token.
    pub who: Option<(String, &'static str)>,
    /// The number of requests on this connection.
    pub requests: u64,
    /// When the connection was accepted.
    pub since: Instant,
}

impl ConnectionSlots {
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(Arc::new(Shared { max, free: Arc::new(Semaphore::new(max)), usage: Mutex::default() }))
    }

    /// Creates the slots for the peer listener.
    #[must_use]
    pub fn of_peers() -> Self {
        Self::new(PEER_CONNECTIONS_MAX)
    }

    /// Creates the slots for the client listener of a process that may open `files_max` files.
    #[must_use]
    pub fn of_clients(files_max: u64) -> Self {
        let files_max = usize::try_from(files_max).unwrap_or(usize::MAX);
        Self::new(files_max.saturating_sub(OWN_FILES + PEER_CONNECTIONS_MAX).clamp(CLIENTS_MIN, CLIENTS_MAX))
    }

    #[must_use]
    pub fn max(&self) -> usize {
        self.0.max
    }

    /// Takes a slot for a new connection. If none is free, closes the longest idle connection and waits for its slot.
    pub async fn take(&self) -> ConnectionSlot {
        let free = &self.0.free;
        let permit = match free.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                self.usage().evict_longest_idle();
                free.clone().acquire_owned().await.expect("it is never closed")
            }
        };
        let (evict, evicted) = oneshot::channel();
        let holder = SlotHolder { address: None, who: None, requests: 0, since: Instant::now() };
        let mut usage = self.usage();
        let arrival = usage.mark_idle(evict);
        let calls = Calls { in_progress: 0, idle_key: arrival, evict: None, holder };
        let calls = Arc::new((self.clone(), Mutex::new(calls)));
        usage.connections.insert(arrival, Arc::downgrade(&calls));
        ConnectionSlot { calls: SlotCalls(calls), arrival, evicted: evicted.fuse(), _permit: permit }
    }

    /// Lists the connected clients, in order of arrival.
    #[must_use]
    pub fn holders(&self) -> Vec<SlotHolder> {
        let connections: Vec<_> = self.usage().connections.values().filter_map(Weak::upgrade).collect();
        connections.into_iter().map(|calls| SlotCalls(calls).lock().holder.clone()).collect()
    }

    #[must_use]
    pub fn counts(&self) -> ConnectionCounts {
        let usage = self.usage();
        ConnectionCounts { open: usage.connections.len(), busy: usage.busy, ..usage.counts }
    }

    /// Returns a warning if a call was rejected for lack of slots in the last minute.
    #[must_use]
    pub fn describe_problem(&self) -> Option<String> {
        let refused_at = self.usage().refused_at?;
        (refused_at.elapsed() < FULL_TIME).then(|| self.describe_full())
    }

    fn describe_full(&self) -> String {
        format!(
            "nearly all of this node's {} places for connections are busy, and some calls are refused: raise its limit of open files \
             (LimitNOFILE, `ulimit -n`), or add nodes",
            self.max()
        )
    }

    pub(crate) fn count_not_accepted(&self) {
        self.usage().counts.not_accepted += 1;
    }

    fn usage(&self) -> MutexGuard<'_, SlotUsage> {
        self.0.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotUsage {
    /// Records that a connection has become idle. Returns its key in `idle`.
    fn mark_idle(&mut self, evict: oneshot::Sender<()>) -> u64 {
        self.idle_key += 1;
        self.idle.insert(self.idle_key, evict);
        self.idle_key
    }

    /// Counts a rejected call. Returns true if it is the first for [`FULL_TIME`], and so should be logged.
    fn count_refused_call(&mut self) -> bool {
        self.counts.refused_calls += 1;
        let before = self.refused_at.replace(Instant::now());
        before.is_none_or(|before| before.elapsed() >= FULL_TIME)
    }

    /// Closes the longest idle connection that still exists.
    fn evict_longest_idle(&mut self) {
        while let Some((_, evict)) = self.idle.pop_first() {
            if evict.send(()).is_ok() {
                self.counts.evicted += 1;
                return;
            }
        }
    }
}

/// The slot of a connection, released when it is dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    /// Counts the connection's calls.
    pub calls: SlotCalls,
    /// Number of this connection in the order of arrival.
    arrival: u64,
    /// Completes when the connection must be closed.
    pub(crate) evicted: Fuse<oneshot::Receiver<()>>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlot {
    pub(crate) fn count_failed_handshake(&self) {
        self.calls.0.0.usage().counts.failed_handshakes += 1;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let idle_key = self.calls.lock().idle_key;
        let mut usage = self.calls.0.0.usage();
        usage.idle.remove(&idle_key);
        usage.connections.remove(&self.arrival);
    }
}

/// Tracks the calls on a connection. A server finds this among the extensions of each request.
#[derive(Debug, Clone)]
pub struct SlotCalls(Arc<(ConnectionSlots, Mutex<Calls>)>);

#[derive(Debug)]
struct Calls {
    in_progress: usize,
    /// This connection's key in [`SlotUsage::idle`], while it is idle.
    idle_key: u64,
    /// The sender that evicts this connection, parked here while the connection is busy.
    evict: Option<oneshot::Sender<()>>,
    holder: SlotHolder,
}

impl SlotCalls {
    /// Updates the description of the connection's client.
    pub fn update_holder(&self, change: impl FnOnce(&mut SlotHolder)) {
        change(&mut self.lock().holder);
    }

    /// Starts a call, which lasts until the guard is dropped. `lasts` marks a long-lived call, such as a subscription.
    /// Returns `None` if the connection is idle and either too many others are busy or it has been evicted.
    #[must_use]
    pub fn begin(&self, lasts: bool) -> Option<CallGuard> {
        let mut calls = self.lock();
        if calls.in_progress == 0 {
            let mut usage = self.0.0.usage();
            let max = self.0.0.max();
            let stays_free = max.div_ceil(if lasts { FREE_SHARE_FOR_SHORT_CALLS } else { FREE_SHARE });
            if usage.busy + stays_free >= max {
                let is_first = usage.count_refused_call();
                drop(usage);
                if is_first {
                    tracing::warn!("{}", self.0.0.describe_full());
                }
                return None;
            }
            // The key is missing if the connection has been evicted, in which case the call is rejected.
            calls.evict = Some(usage.idle.remove(&calls.idle_key)?);
            usage.busy += 1;
        }
        calls.in_progress += 1;
        calls.holder.requests += 1;
        Some(CallGuard(self.clone()))
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.1.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A call in progress.
#[derive(Debug)]
pub struct CallGuard(SlotCalls);

impl Drop for CallGuard {
    fn drop(&mut self) {
        let mut calls = self.0.lock();
        calls.in_progress -= 1;
        if calls.in_progress == 0 {
            let mut usage = self.0.0.0.usage();
            usage.busy -= 1;
            if let Some(evict) = calls.evict.take().filter(|evict| !evict.is_closed()) {
                calls.idle_key = usage.mark_idle(evict);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(slots: &ConnectionSlots) -> ConnectionSlot {
        slots.take().now_or_never().expect("a slot is free")
    }

    fn is_evicted(slot: &mut ConnectionSlot) -> bool {
        (&mut slot.evicted).now_or_never().is_some_and(|evicted| evicted.is_ok())
    }

    #[test]
    fn longest_idle_connection_is_closed_for_a_new_one() {
        let slots = ConnectionSlots::new(3);
        let (mut first, mut second, mut third) = (take(&slots), take(&slots), take(&slots));
        drop(first.calls.begin(false).expect("there is room"));
        let busy = second.calls.begin(false);
        let mut fourth = Box::pin(slots.take());
        assert!((&mut fourth).now_or_never().is_none(), "it waits until a slot is free");
        assert_eq!([&mut first, &mut second, &mut third].map(is_evicted), [false, false, true]);
        assert!(third.calls.begin(false).is_none(), "it is on its way out");
        drop(third);
        let fourth = fourth.now_or_never().expect("a slot is free now");
        let fifth = Box::pin(slots.take());
        assert!(fifth.now_or_never().is_none());
        assert!(is_evicted(&mut first));
        drop((busy, fourth));
    }

    #[test]
    fn long_calls_leave_connection_slots_to_short_ones() {
        let slots = ConnectionSlots::new(64);
        let connections: Vec<ConnectionSlot> = (0..64).map(|_| take(&slots)).collect();
        let mut calls: Vec<_> = connections.iter().filter_map(|slot| slot.calls.begin(true)).collect();
        assert_eq!(calls.len(), 56);
        calls.extend(connections[56..].iter().filter_map(|slot| slot.calls.begin(false)));
        assert_eq!(calls.len(), 60);
        assert!(connections[0].calls.begin(true).is_some(), "a connection that is busy may have more calls");
        calls.remove(0);
        assert!(connections[63].calls.begin(false).is_some());
    }

    #[test]
    fn refused_calls_are_counted_and_reported() {
        let slots = ConnectionSlots::new(16);
        let connections: Vec<ConnectionSlot> = (0..16).map(|_| take(&slots)).collect();
        let calls: Vec<_> = connections[..14].iter().filter_map(|slot| slot.calls.begin(true)).collect();
        assert_eq!((calls.len(), slots.describe_problem()), (14, None), "all that may last are busy");
        assert!(connections[14].calls.begin(true).is_none());
        let mut waiting = Box::pin(slots.take());
        assert!((&mut waiting).now_or_never().is_none());
        let counts = ConnectionCounts { open: 16, busy: 14, evicted: 1, refused_calls: 1, ..Default::default() };
        assert_eq!(slots.counts(), counts);
        assert!(slots.describe_problem().is_some_and(|told| told.contains("16 places")));
    }

    #[test]
    fn connected_clients_are_listed() {
        let slots = ConnectionSlots::new(16);
        let (first, second) = (take(&slots), take(&slots));
        first.calls.update_holder(|holder| holder.requests += 5);
        second.calls.update_holder(|holder| holder.who = Some(("ann".to_owned(), "client")));
        let holders = || slots.holders().into_iter().map(|holder| (holder.requests, holder.who)).collect::<Vec<_>>();
        assert_eq!(holders(), [(5, None), (0, Some(("ann".to_owned(), "client")))]);
        drop(first);
        assert_eq!(holders().len(), 1);
    }

    #[test]
    fn connection_closed_during_a_call_frees_its_slot() {
        let slots = ConnectionSlots::new(16);
        let slot = take(&slots);
        let call = slot.calls.begin(true);
        drop(slot);
        drop(call);
        let usage = slots.usage();
        assert_eq!(
            (usage.busy, usage.idle.len(), usage.connections.len(), slots.0.free.available_permits()),
            (0, 0, 0, 16)
        );
    }

    #[test]
    fn connection_limit_depends_on_the_file_limit() {
        assert_eq!(ConnectionSlots::of_clients(1_024).max(), 640);
        assert_eq!(ConnectionSlots::of_clients(20).max(), CLIENTS_MIN);
        assert_eq!(ConnectionSlots::of_clients(u64::MAX).max(), CLIENTS_MAX);
    }
}
