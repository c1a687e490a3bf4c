//! Limits the memory that a node holds for its clients' calls, requests and responses.
//!
//! Separate limits on connections, calls and message sizes multiply, so they don't protect the node. Instead, every
//! allocation whose size a client controls counts against one limit for as long as it is held.
//!
//! Most memory belongs to a connection. If a reservation doesn't fit, the largest connection is evicted, provided that
//! it holds more than twice as much as the requester would. Otherwise the reservation fails. So a client that doesn't
//! read its responses can't lock out the others, and clients with similar usage don't evict each other.
//!
//! *Shared* memory belongs to no connection: entries on their way to the log, and replies and pushes on their way from
//! the module.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tokio::sync::Notify;

/// A connection that holds at most this much may fill the total to 7/8 of the limit. Larger connections may fill it to
/// 6/8.
const MODEST_BYTES: usize = 256 << 10;
/// Shared buffers below this size aren't counted. Limits on their number bound their total.
pub const COUNTED_BYTES_MIN: usize = 1 << 10;

/// The error for a reservation that exceeds the limit on client memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node's memory for clients is full (client_memory_bytes); try again later, or another node")]
pub struct MemoryFull;

/// Accounts for the memory of all of a node's clients. Clones share the counters.
#[derive(Debug, Clone)]
pub struct ClientMemory(Arc<Totals>);

#[derive(Debug, Default)]
struct Totals {
    max: usize,
    /// All counted bytes, including the shared ones.
    used: AtomicUsize,
    shared: AtomicUsize,
    next_connection: AtomicU64,
    connections: Mutex<BTreeMap<u64, Arc<Usage>>>,
}

/// One connection's memory usage and eviction state.
#[derive(Debug, Default)]
struct Usage {
    bytes: AtomicUsize,
    is_evicted: AtomicBool,
    evicted: Notify,
}

impl Usage {
    fn evict(&self) {
        if !self.is_evicted.swap(true, Relaxed) {
            tracing::warn!(
                "the memory for clients is full (client_memory_bytes): closing a connection that holds much"
            );
            self.evicted.notify_one();
        }
    }
}

impl ClientMemory {
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(Arc::new(Totals { max, ..Totals::default() }))
    }

    /// Returns the limit in bytes.
    #[must_use]
    pub fn max(&self) -> usize {
        self.0.max
    }

    /// Registers a new connection for accounting.
    #[must_use]
    pub fn add_connection(&self) -> ConnectionMemory {
        let (number, usage) = (self.0.next_connection.fetch_add(1, Relaxed), Arc::<Usage>::default());
        self.connections().insert(number, usage.clone());
        ConnectionMemory(Arc::new(Registration { memory: self.clone(), number, usage }))
    }

    /// Reserves shared memory, which belongs to no connection and may total half of the limit. Sizes below
    /// [`COUNTED_BYTES_MIN`] aren't counted.
    ///
    /// # Errors
    /// If it doesn't fit.
    pub fn hold(&self, bytes: usize) -> Result<HeldMemory, MemoryFull> {
        if bytes < COUNTED_BYTES_MIN { Ok(HeldMemory::default()) } else { Holder::Shared(self.clone()).hold(bytes) }
    }

    /// Returns an empty reservation of shared memory, for [`HeldMemory::hold_more`].
    #[must_use]
    pub fn shared(&self) -> HeldMemory {
        HeldMemory { holder: Holder::Shared(self.clone()), bytes: AtomicUsize::new(0) }
    }

    /// Counts a buffer as shared memory, until the last clone of the result is dropped.
    ///
    /// # Errors
    /// If it doesn't fit.
    pub fn count(&self, buffer: Bytes) -> Result<Bytes, MemoryFull> {
        Ok(self.hold(buffer.len())?.attach(buffer))
    }

    /// Adds `bytes` to the total, evicting a connection if necessary. Returns false if they don't fit. `own` is the
    /// requesting connection's usage including `bytes`, or just `bytes` for shared memory.
    fn take(&self, bytes: usize, own: usize) -> bool {
        let Totals { max, used, .. } = &*self.0;
        // The remainder is headroom for new reservations while evicted connections are closing.
        let allowed = max / 8 * if own <= MODEST_BYTES { 7 } else { 6 };
        let total = used.fetch_add(bytes, Relaxed) + bytes;
        let fits = total <= allowed || self.evict(total - allowed, 2 * own) && total <= *max;
        if !fits {
            used.fetch_sub(bytes, Relaxed);
        }
        fits
    }

    /// Evicts the largest connection if it holds more than `bytes_min`, unless earlier evictions will free `missing`
    /// bytes. Returns false if they won't, and no connection qualifies.
    fn evict(&self, missing: usize, bytes_min: usize) -> bool {
        let connections = self.connections();
        let bytes = |usage: &&Arc<Usage>| usage.bytes.load(Relaxed);
        let with = |is_evicted| connections.values().filter(move |usage| usage.is_evicted.load(Relaxed) == is_evicted);
        if with(true).map(|usage| bytes(&usage)).sum::<usize>() >= missing {
            return true;
        }
        let largest = with(false).max_by_key(bytes).filter(|usage| bytes(usage) > bytes_min);
        largest.inspect(|usage| usage.evict()).is_some()
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Usage>>> {
        self.0.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accounts for one connection's memory. Clones share the counter.
#[derive(Debug, Clone)]
pub struct ConnectionMemory(Arc<Registration>);

#[derive(Debug)]
struct Registration {
    memory: ClientMemory,
    number: u64,
    usage: Arc<Usage>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.memory.connections().remove(&self.number);
    }
}

impl ConnectionMemory {
    /// Reserves `bytes` for this connection.
    ///
    /// # Errors
    /// If it doesn't fit, or the connection is being closed.
    pub fn hold(&self, bytes: usize) -> Result<HeldMemory, MemoryFull> {
        Holder::Connection(self.clone()).hold(bytes)
    }

    /// Completes when the connection must be closed to free its memory.
    pub async fn evicted(&self) {
        self.0.usage.evicted.notified().await;
    }
}

#[derive(Debug, Clone, Default)]
enum Holder {
    #[default]
    Uncounted,
    Shared(ClientMemory),
    Connection(ConnectionMemory),
}

impl Holder {
    fn hold(self, bytes: usize) -> Result<HeldMemory, MemoryFull> {
        let held = HeldMemory { holder: self, bytes: AtomicUsize::new(0) };
        held.grow(bytes).map(|()| held)
    }

    /// Returns the node-wide accounting, and this holder's own counter.
    fn counters(&self) -> Option<(&ClientMemory, &AtomicUsize)> {
        match self {
            Self::Uncounted => None,
            Self::Shared(memory) => Some((memory, &memory.0.shared)),
            Self::Connection(connection) => Some((&connection.0.memory, &connection.0.usage.bytes)),
        }
    }
}

/// A memory reservation, released on drop. The default value counts nothing, and never fails to grow.
#[derive(Debug, Default)]
pub struct HeldMemory {
    holder: Holder,
    bytes: AtomicUsize,
}

impl HeldMemory {
    /// Whether this memory counts against a limit.
    #[must_use]
    pub fn is_counted(&self) -> bool {
        !matches!(self.holder, Holder::Uncounted)
    }

    /// Grows the reservation by `bytes`.
    ///
    /// # Errors
    /// If they don't fit. Then nothing changes.
    pub fn grow(&self, bytes: usize) -> Result<(), MemoryFull> {
        let Some((memory, part)) = self.holder.counters().filter(|_| bytes > 0) else { return Ok(()) };
        let own = part.fetch_add(bytes, Relaxed) + bytes;
        let fits = match &self.holder {
            Holder::Connection(connection) => !connection.0.usage.is_evicted.load(Relaxed) && memory.take(bytes, own),
            _ => own <= memory.max() / 2 && memory.take(bytes, bytes),
        };
        if !fits {
            part.fetch_sub(bytes, Relaxed);
            return Err(MemoryFull);
        }
        self.bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Makes a separate reservation of `bytes` for the same connection, or of shared memory if this reservation is
    /// shared.
    ///
    /// # Errors
    /// If it doesn't fit.
    pub fn hold_more(&self, bytes: usize) -> Result<Self, MemoryFull> {
        self.holder.clone().hold(bytes)
    }

    /// Evicts the connection that owns this reservation, if any.
    pub fn evict_connection(&self) {
        if let Holder::Connection(connection) = &self.holder {
            connection.0.usage.evict();
        }
    }

    /// Keeps this reservation until the last clone of the returned buffer is dropped.
    #[must_use]
    pub fn attach(self, buffer: Bytes) -> Bytes {
        if self.is_counted() { Bytes::from_owner(CountedBuffer { buffer, _held: self }) } else { buffer }
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        if let Some((memory, part)) = self.holder.counters() {
            let bytes = self.bytes.load(Relaxed);
            part.fetch_sub(bytes, Relaxed);
            memory.0.used.fetch_sub(bytes, Relaxed);
        }
    }
}

struct CountedBuffer {
    buffer: Bytes,
    _held: HeldMemory,
}

impl AsRef<[u8]> for CountedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    fn is_evicted(connection: &ConnectionMemory) -> bool {
        connection.evicted().now_or_never().is_some()
    }

    #[test]
    fn equal_connections_are_refused_and_modest_ones_still_fit() {
        let memory = ClientMemory::new(8 * MIB);
        let connections = [(); 7].map(|()| memory.add_connection());
        let held = connections.each_ref().map(|connection| connection.hold(MIB));
        assert_eq!(held.each_ref().map(Result::is_ok), [true, true, true, true, true, true, false]);
        assert!(connections[6].hold(MODEST_BYTES).is_ok());
        assert!(!connections.iter().any(is_evicted));
        drop((held, connections));
        assert_eq!((memory.0.used.load(Relaxed), memory.connections().len()), (0, 0));
    }

    #[test]
    fn largest_connection_makes_room_for_smaller_ones() {
        let memory = ClientMemory::new(16 * MIB);
        let [largest, large, small] = [(); 3].map(|()| memory.add_connection());
        let _held = [largest.hold(7 * MIB).unwrap(), large.hold(5 * MIB).unwrap()];
        assert_eq!(largest.hold(MIB).err(), Some(MemoryFull), "it would have to evict itself");
        let held = small.hold(MIB).unwrap();
        held.grow(MIB).unwrap();
        assert_eq!([&largest, &large, &small].map(is_evicted), [true, false, false]);
        assert_eq!(largest.hold(1).err(), Some(MemoryFull));
        assert_eq!(held.grow(3 * MIB), Err(MemoryFull), "the evicted connection still has its memory");
    }

    #[test]
    fn shared_buffer_counts_until_its_last_clone_is_dropped() {
        let memory = ClientMemory::new(4 * MIB);
        let buffer = || Bytes::from(vec![7; 2 * MIB]);
        let part = memory.count(buffer()).unwrap().slice(..1);
        assert_eq!(memory.count(buffer()).err(), Some(MemoryFull));
        assert!(memory.count(Bytes::from_static(b"short")).is_ok());
        drop(part);
        assert!(memory.count(buffer()).is_ok());
    }
}
