use std::{cell::RefCell, sync::atomic::AtomicI64};

use super::*;

const MIB: i64 = 1 << 20;

thread_local! {
    /// The budget for the machines that this thread creates.
    pub(super) static CONTAINER: RefCell<Option<Arc<HostMemory>>> = const { RefCell::new(None) };
}

/// A container of 512 MiB, whose free memory a test sets.
pub(crate) struct Container {
    budget: Arc<HostMemory>,
    free: Arc<AtomicI64>,
    /// How many of the next readings find the container full.
    pub(crate) full_readings: Arc<AtomicI64>,
}

impl Container {
    /// Puts the current thread into a container.
    pub(crate) fn enter(free_mib: i64) -> Self {
        let (free, full_readings) = (Arc::new(AtomicI64::new(free_mib * MIB)), Arc::new(AtomicI64::new(0)));
        let (read_free, full) = (Arc::clone(&free), Arc::clone(&full_readings));
        let budget = HostMemory::new(move || {
            let is_full = full.fetch_sub(1, Ordering::Relaxed) > 0;
            let free = if is_full { -32 * MIB } else { read_free.load(Ordering::Relaxed) };
            let computer = Allowance { size: 8_192 * MIB, free: 4_096 * MIB, is_group: false };
            Reading { group: Some(Allowance { size: 512 * MIB, free, is_group: true }), computer }
        });
        CONTAINER.set(Some(Arc::clone(&budget)));
        Self { budget, free, full_readings }
    }

    pub(crate) fn fill_for(&self, readings: i64) {
        self.full_readings.store(readings, Ordering::Relaxed);
        self.budget.ledger().reading = None;
    }

    /// Starts a query that writes `mib` MiB, one by one, unless it is revoked first.
    fn query(&self, mib: i64) -> Lease {
        let (free, written) = (Arc::clone(&self.free), Arc::new(AtomicI64::new(0)));
        let held = Arc::clone(&written);
        let lease = self.budget.lease(move || _ = free.fetch_add(held.load(Ordering::Relaxed), Ordering::Relaxed));
        for _ in (0..mib).take_while(|_| lease.revocation().is_none()) {
            assert!(self.free.fetch_sub(MIB, Ordering::Relaxed) > -SMALL_LEASE_BYTES);
            written.fetch_add(MIB, Ordering::Relaxed);
            lease.add(MIB as usize);
        }
        lease
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        CONTAINER.set(None);
    }
}

fn fate(lease: &Lease) -> &'static str {
    match lease.revocation() {
        None => "runs",
        Some(Revocation::GaveWay) => "gave way",
        Some(Revocation::TooLarge(_)) => "too large",
    }
}

#[test]
fn each_rank_takes_the_memory_of_the_newest_large_queries() {
    for rank in [Rank::Query, Rank::Swap, Rank::Image, Rank::Log] {
        let container = Container::enter(200);
        let queries = [50, 50, 50, 1].map(|mib| container.query(mib));
        container.budget.grant(rank, 120 << 20).unwrap();
        assert_eq!(queries.each_ref().map(fate), ["runs", "gave way", "gave way", "runs"], "{rank:?}");
    }
}

#[test]
fn new_query_gives_way_to_older_ones_and_leaves_room_for_small_ones() {
    let container = Container::enter(160);
    let queries = [60, 60, 60, 2].map(|mib| container.query(mib));
    assert_eq!(queries.each_ref().map(fate), ["runs", "runs", "gave way", "runs"]);
    assert_eq!(container.budget.available(), 160 << 20);
}

#[test]
fn query_that_does_not_fit_alone_fails_with_the_limit() {
    let container = Container::enter(100);
    let queries = [2, 200].map(|mib| container.query(mib));
    assert_eq!(queries.each_ref().map(fate), ["runs", "too large"]);
    assert!(format!("{:?}", queries[1].revocation()).contains("limited to 512 MiB"));
}

#[test]
fn hopeless_rehearsal_ends_no_query() {
    let container = Container::enter(100);
    let query = container.query(50);
    assert!(container.budget.grant(Rank::Swap, 101 << 20).is_err());
    assert_eq!(fate(&query), "runs");
}

#[test]
fn promised_memory_is_not_granted_twice() {
    let container = Container::enter(150);
    let queries = [0, 0].map(|mib| container.query(mib));
    queries.iter().for_each(|query| query.promise(100 << 20));
    assert_eq!(queries.each_ref().map(fate), ["runs", "gave way"]);
}

#[test]
fn query_that_has_stopped_growing_notices_a_shortage() {
    let container = Container::enter(300);
    let queries = [50, 50].map(|mib| container.query(mib));
    container.free.store(0, Ordering::Relaxed);
    (0..=UNCHECKED_BYTES_MAX / CHECK_BYTES).for_each(|_| queries[0].check());
    assert_eq!(queries.each_ref().map(fate), ["runs", "gave way"]);
}

#[test]
fn ended_lease_is_never_revoked() {
    let container = Container::enter(100);
    let query = container.query(50);
    query.end();
    assert!(container.budget.try_grant(Rank::Log, 60 << 20).is_err());
    assert_eq!(fate(&query), "runs");
}

#[test]
fn full_computer_refuses_only_work_that_may_fail() {
    let computer = Allowance { size: 512 * MIB, free: 0, is_group: false };
    let budget = HostMemory::new(move || Reading { group: None, computer });
    let granted = [Rank::Query, Rank::Swap, Rank::Image, Rank::Log].map(|rank| budget.grant(rank, 1).is_ok());
    assert_eq!(granted, [false, false, true, true]);
}
