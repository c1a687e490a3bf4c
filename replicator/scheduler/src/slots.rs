//! Limits in-flight work so that the busiest caller is rejected first.
//!
//! Up to a common limit, slots are first come, first served. Beyond it lies a reserve, where a caller gets a slot only
//! if it holds no more than remains free. So no caller can fill the reserve, and a heavy caller's share shrinks while
//! others grow. Network switches share their buffers by such dynamic thresholds (Choudhury and Hahne, 1998).

use std::collections::{BTreeMap, btree_map::Entry};

use crate::CallerId;

/// The reserve's size is `common / RESERVE_SHARE`.
const RESERVE_SHARE: usize = 4;
/// Even a busy caller's connection may use the first half of the reserve, while the free part of that half is at least
/// `CONNECTION_RATIO` times the connection's own usage.
const CONNECTION_RATIO: usize = 64;

/// A number of work items, and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub count: usize,
    pub bytes: usize,
}

impl Amount {
    /// Returns this amount plus one item of size `bytes`.
    const fn with(self, bytes: usize) -> Self {
        Self { count: self.count + 1, bytes: self.bytes + bytes }
    }

    fn without(self, bytes: usize) -> Self {
        assert!(self.count > 0, "a place of {bytes} bytes is released, but none is taken");
        assert!(self.bytes >= bytes, "a place of {bytes} bytes is released, but only {self:?} is taken");
        if self.count == 1 {
            assert_eq!(self.bytes, bytes, "the last place has all bytes that are taken");
        }
        Self { count: self.count - 1, bytes: self.bytes - bytes }
    }
}

/// Slots for in-flight work, limited by count and bytes. Work without a caller is cheaper to track, but can't use the
/// reserve.
#[derive(Debug, Default)]
pub struct Slots {
    common: Amount,
    taken: Amount,
    callers: BTreeMap<u64, Amount>,
    connections: BTreeMap<CallerId, Amount>,
}

impl Slots {
    #[must_use]
    pub fn new(common: Amount) -> Self {
        Self { common, ..Self::default() }
    }

    /// Returns true if `caller` may take a slot for an item of size `bytes`.
    #[must_use]
    #[inline]
    pub fn has_capacity(&self, caller: Option<CallerId>, bytes: usize) -> bool {
        let fits = |measure: fn(Amount) -> usize| {
            let (taken, common) = (measure(self.taken.with(bytes)), measure(self.common));
            taken <= common
                || caller.is_some_and(|id| {
                    let held = |amount: Option<&Amount>| amount.copied().map_or(0, measure);
                    let (used, reserve) = (taken - common, common / RESERVE_SHARE);
                    used + held(self.callers.get(&id.caller)) <= reserve
                        || used + CONNECTION_RATIO * held(self.connections.get(&id)) <= reserve / 2
                })
        };
        fits(|amount| amount.count) && fits(|amount| amount.bytes)
    }

    #[inline]
    pub fn take(&mut self, caller: Option<CallerId>, bytes: usize) {
        self.change(caller, |amount| amount.with(bytes));
    }

    /// Frees a slot. The arguments must match those of [`Self::take`].
    #[inline]
    pub fn release(&mut self, caller: Option<CallerId>, bytes: usize) {
        self.change(caller, |amount| amount.without(bytes));
    }

    fn change(&mut self, caller: Option<CallerId>, changed: impl Fn(Amount) -> Amount + Copy) {
        self.taken = changed(self.taken);
        if let Some(id) = caller {
            change_entry(self.callers.entry(id.caller), changed);
            change_entry(self.connections.entry(id), changed);
        }
    }
}

fn change_entry<K: Ord>(entry: Entry<'_, K, Amount>, changed: impl Fn(Amount) -> Amount) {
    match entry {
        Entry::Vacant(entry) => _ = entry.insert(changed(Amount::default())),
        Entry::Occupied(mut entry) => match changed(*entry.get()) {
            Amount { count: 0, .. } => _ = entry.remove(),
            amount => _ = entry.insert(amount),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes places until one is refused, and returns their number.
    fn fill(slots: &mut Slots, name: &str, connection: u32, bytes: usize) -> usize {
        let caller = Some(CallerId::new(name, connection));
        (0..).map_while(|_| slots.has_capacity(caller, bytes).then(|| slots.take(caller, bytes))).count()
    }

    #[test]
    fn flood_over_many_connections_leaves_places_for_other_callers() {
        for (common, bytes) in [(Amount { count: 800, bytes: 1 << 20 }, 1), (Amount { count: 9_999, bytes: 8_000 }, 10)]
        {
            let mut slots = Slots::new(common);
            assert_eq!(fill(&mut slots, "ann", 0, bytes), 800);
            assert_eq!((1..500).map(|connection| fill(&mut slots, "ann", connection, bytes)).sum::<usize>(), 100);
            assert_eq!(["bob", "cy"].map(|name| fill(&mut slots, name, 0, bytes)), [50, 25]);

            (0..100).for_each(|_| slots.release(Some(CallerId::new("ann", 0)), bytes));
            assert_eq!(["ann", "bob"].map(|name| fill(&mut slots, name, 0, bytes)), [0, 38], "the busiest shrinks");
        }
    }
}
