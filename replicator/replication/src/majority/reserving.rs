//! Keeps log entries that other nodes still need.
//!
//! A node that copies an image also needs the log entries after it. Meanwhile the other nodes take new images, and
//! could purge those entries. So the copying node reserves them at every other node, and renews the reservation while
//! it makes progress. In chain mode the reserved log is that of the chain, although the configuration group handles the
//! request.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use replicator_types::{DiskId, LogIndex};

/// How long a node's reservation of log entries lasts without renewal.
const LEASE: Duration = Duration::from_secs(60);

/// The most nodes that can reserve log entries at the same time. More than a cluster has.
const RESERVATIONS_MAX: usize = 16;

/// The log entries that other nodes have reserved on this node.
#[derive(Default)]
pub struct ReservedLog(Mutex<State>);

#[derive(Default)]
struct State {
    reservations: BTreeMap<DiskId, Reservation>,
    newest_image: Option<LogIndex>,
}

struct Reservation {
    /// The disk that made the reservation needs every entry after this index.
    after: LogIndex,
    expires_at: Instant,
}

impl ReservedLog {
    fn with_state<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Makes or renews the disk's reservation of all entries after `after`. Returns the index of this node's newest
    /// image. A disk that has the log up to there needs no reservation any more.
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

    /// Returns the indexes after which other disks have reserved the log. Such a disk may also need the image of that
    /// index.
    pub fn after(&self, now: Instant) -> Vec<LogIndex> {
        self.with_state(|state| {
            let lasting = state.reservations.values().filter(|reservation| reservation.expires_at > now);
            lasting.map(|reservation| reservation.after).collect()
        })
    }

    /// Cancels the reservation of one disk.
    pub fn cancel(&self, disk: DiskId) {
        self.with_state(|state| state.reservations.remove(&disk));
    }

    /// Cancels all reservations, because this node needs the space.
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
