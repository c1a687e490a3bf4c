//! Leases that keep this node from purging log entries that other nodes still need.
//!
//! A node that downloads an image (a snapshot) also needs the entries after it, which its peers could purge meanwhile.
//! So it reserves those entries on every peer, and renews the reservation while it makes progress. In chain mode,
//! reservations apply to the application log, although the configuration group handles the RPC.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use replicator_types::{DiskId, LogIndex};

/// How long a reservation lasts unless it is renewed.
const LEASE: Duration = Duration::from_secs(60);

/// Maximum number of concurrent reservations, which exceeds the size of a cluster. Further reservations are ignored.
const RESERVATIONS_MAX: usize = 16;

/// Reservations that keep this node from purging its log, at most one per replica id.
#[derive(Default)]
pub struct ReservedLog(Mutex<State>);

#[derive(Default)]
struct State {
    reservations: BTreeMap<DiskId, Reservation>,
    newest_image: Option<LogIndex>,
}

struct Reservation {
    /// The holder needs every entry after this index.
    after: LogIndex,
    expires_at: Instant,
}

impl ReservedLog {
    fn with_state<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Creates or renews `disk`'s reservation of all entries after index `after`. Returns the index of this node's
    /// newest image: once the holder's log reaches that index, it no longer needs the reservation.
    pub fn renew(&self, disk: DiskId, after: LogIndex, now: Instant) -> Option<LogIndex> {
        self.with_state(|state| {
            state.reservations.retain(|_, reservation| reservation.expires_at > now);
            if state.reservations.len() < RESERVATIONS_MAX || state.reservations.contains_key(&disk) {
                state.reservations.insert(disk, Reservation { after, expires_at: now + LEASE });
            }
            state.newest_image
        })
    }

    /// Records the index of this node's newest image.
    pub fn set_newest_image(&self, index: LogIndex) {
        self.with_state(|state| state.newest_image = Some(index));
    }

    /// Returns, for each unexpired reservation, the index after which the log is reserved. The holder may also need the
    /// image at that index.
    pub fn after(&self, now: Instant) -> Vec<LogIndex> {
        self.with_state(|state| {
            let lasting = state.reservations.values().filter(|reservation| reservation.expires_at > now);
            lasting.map(|reservation| reservation.after).collect()
        })
    }

    /// Cancels the reservation held by `disk`.
    pub fn cancel(&self, disk: DiskId) {
        self.with_state(|state| state.reservations.remove(&disk));
    }

    /// Cancels all reservations, for when this node needs the disk space.
    pub fn clear(&self) {
        self.with_state(|state| state.reservations.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_lasts_while_it_is_renewed() {
        let (reserved, now) = (ReservedLog::default(), Instant::now());
        reserved.set_newest_image(LogIndex(15));
        assert_eq!(reserved.renew(DiskId(1), LogIndex(10), now), Some(LogIndex(15)));
        reserved.renew(DiskId(2), LogIndex(20), now);
        assert_eq!(reserved.after(now), [LogIndex(10), LogIndex(20)]);
        reserved.renew(DiskId(1), LogIndex(30), now + LEASE / 2);
        assert_eq!(reserved.after(now + LEASE / 2), [LogIndex(30), LogIndex(20)]);
        assert_eq!(reserved.after(now + LEASE), [LogIndex(30)]);
        reserved.clear();
        assert_eq!(reserved.after(now), []);
    }

    #[test]
    fn number_of_reservations_is_limited() {
        let (reserved, now) = (ReservedLog::default(), Instant::now());
        for disk in 0..100 {
            reserved.renew(DiskId(disk), LogIndex(disk), now);
        }
        assert_eq!(reserved.after(now).len(), RESERVATIONS_MAX);
        reserved.renew(DiskId(99), LogIndex(5), now + LEASE);
        assert_eq!(reserved.after(now + LEASE), [LogIndex(5)]);
    }
}
