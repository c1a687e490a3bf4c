//! A two-level fair queue: serves the caller that has used the least time, and within it the connection that has used
//! the least.
//!
//! This is start-time fair queueing (Goyal, Vin and Cheng, 1996), with costs charged after the work. Each account has a
//! virtual time, which grows by the time that the account uses. An idle account resumes no earlier than the queue's
//! virtual time, so it can't accumulate credit.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use crate::CallerId;

/// Minimum number of accounts at which idle accounts are swept.
const SWEEP_MIN: usize = 64;

/// Work items in fair order by caller and connection. Each connection's items are FIFO.
pub(crate) struct FairQueue<T> {
    callers: Shares<Shares<VecDeque<T>>>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { callers: Shares::default(), len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, id: CallerId, work: T) {
        self.resize(id, 1).push_back(work);
    }

    /// Adds `work` before all other work of its connection.
    pub(crate) fn push_front(&mut self, id: CallerId, work: T) {
        self.resize(id, 1).push_front(work);
    }

    /// Adds `work`. If the length then exceeds `len_max`, evicts and returns the newest item of the busiest caller's
    /// busiest connection, by item count.
    pub(crate) fn push_within(&mut self, id: CallerId, work: T, len_max: usize) -> Option<T> {
        self.push(id, work);
        if self.len <= len_max {
            return None;
        }
        let (caller, connections) = self.callers.longest()?;
        let busiest = CallerId { caller, connection: connections.longest()?.0 };
        self.resize(busiest, -1).pop_back()
    }

    /// Dequeues the next item. Its duration must be [charged](Self::charge) afterwards.
    pub(crate) fn pop(&mut self) -> Option<(CallerId, T)> {
        self.pop_where(|_| true, |_| true)
    }

    /// Like [`Self::pop`], but skips ineligible callers and connections.
    pub(crate) fn pop_where(
        &mut self,
        is_eligible_caller: impl Fn(u64) -> bool,
        is_eligible: impl Fn(CallerId) -> bool,
    ) -> Option<(CallerId, T)> {
        let (len, turns) = (self.len, self.callers.by_turn.len());
        assert!((len == 0) == (turns == 0), "{len} pieces of work wait, but {turns} callers have a turn");
        let callers = self.callers.in_order().filter(|(caller, _)| is_eligible_caller(*caller));
        let id = callers
            .flat_map(|(caller, shares)| shares.in_order().map(move |(connection, _)| CallerId { caller, connection }))
            .find(|id| is_eligible(*id))?;
        Some((id, self.resize(id, -1).pop_front().expect("a connection with a turn has work")))
    }

    /// Removes the first item of the connection `id` for which `is_match` returns true.
    pub(crate) fn remove(&mut self, id: CallerId, is_match: impl Fn(&T) -> bool) -> Option<T> {
        let connections = &self.callers.accounts.get(&id.caller)?.content;
        let place = connections.accounts.get(&id.connection)?.content.iter().position(is_match)?;
        self.resize(id, -1).remove(place)
    }

    /// Charges `took` to the connection `id` and its caller.
    pub(crate) fn charge(&mut self, id: CallerId, took: Duration) {
        // Charge at least 1 µs, so that callers alternate even if their work takes no measurable time.
        let took_ns = took.as_nanos().max(1_000);
        self.callers.charge(id.caller, took_ns).charge(id.connection, took_ns);
    }

    /// Adjusts the item counts by `change`, and returns the connection's items. The calling code must then add or
    /// remove that many.
    fn resize(&mut self, id: CallerId, change: isize) -> &mut VecDeque<T> {
        self.len = self.len.strict_add_signed(change);
        let work = self.callers.resize(id.caller, change).resize(id.connection, change);
        work.shrink_to(4 * work.len() + 4); // An idle account may be retained for a long time.
        work
    }
}

/// The accounts of the callers, or of one caller's connections.
#[derive(Default)]
struct Shares<C> {
    accounts: BTreeMap<u64, Account<C>>,
    /// The keys of the accounts with queued work: in service order, and by item count.
    by_turn: BTreeMap<Turn, u64>,
    by_len: BTreeSet<(usize, u64)>,
    /// The queue's virtual time: the service that each active account would have received under ideal processor
    /// sharing.
    virtual_ns: u128,
    arrivals: u64,
    /// The number of accounts after the last sweep.
    swept_len: usize,
}

/// An account's virtual time in nanoseconds, and its arrival number to break ties.
type Turn = (u128, u64);

#[derive(Default)]
struct Account<C> {
    turn: Turn,
    /// Number of queued items.
    len: usize,
    content: C,
}

impl<C: Default> Shares<C> {
    fn in_order(&self) -> impl Iterator<Item = (u64, &C)> {
        self.by_turn.values().map(|key| (*key, &self.accounts[key].content))
    }

    fn longest(&self) -> Option<(u64, &C)> {
        self.by_len.last().map(|(_, key)| (*key, &self.accounts[key].content))
    }

    fn resize(&mut self, key: u64, change: isize) -> &mut C {
        self.sweep();
        let account = self.accounts.entry(key).or_default();
        // An account that was idle resumes no earlier than the queue's virtual time.
        if !self.by_len.remove(&(account.len, key)) {
            self.arrivals += 1;
            account.turn = (account.turn.0.max(self.virtual_ns), self.arrivals);
            self.by_turn.insert(account.turn, key);
        }
        account.len = account.len.strict_add_signed(change);
        if account.len == 0 {
            self.by_turn.remove(&account.turn);
        } else {
            self.by_len.insert((account.len, key));
        }
        assert_eq!(self.by_turn.len(), self.by_len.len(), "each account with work has one turn");
        &mut account.content
    }

    fn charge(&mut self, key: u64, took_ns: u128) -> &mut C {
        self.sweep();
        let start = (self.virtual_ns, 0);
        let account = self.accounts.entry(key).or_insert_with(|| Account { turn: start, ..Account::default() });
        if account.len > 0 {
            let owner = self.by_turn.remove(&account.turn);
            assert_eq!(owner, Some(key), "an account with work owns its turn {:?}", account.turn);
        }
        // New accounts start at `virtual_ns`, so it must neither lag behind the existing accounts nor run ahead of
        // them.
        let least = self.by_turn.first_key_value().map_or(account.turn.0, |(turn, _)| turn.0.min(account.turn.0));
        account.turn.0 += took_ns;
        let advanced = self.virtual_ns + took_ns / (self.by_turn.len() as u128 + 1);
        self.virtual_ns = advanced.clamp(least, account.turn.0).max(self.virtual_ns);
        if account.len > 0 {
            self.by_turn.insert(account.turn, key);
        }
        &mut account.content
    }

    /// Whenever the number of accounts has doubled, drops the idle accounts that aren't ahead of `virtual_ns`. They are
    /// equivalent to new accounts.
    fn sweep(&mut self) {
        if self.accounts.len() >= SWEEP_MIN.max(2 * self.swept_len) {
            self.accounts.retain(|_, account| account.len > 0 || account.turn.0 > self.virtual_ns);
            self.swept_len = self.accounts.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Serves `turns` pieces of work, each of which is its cost in milliseconds, and is followed by an equal one.
    /// Returns the time for each cost.
    fn serve(queue: &mut FairQueue<u64>, turns: usize) -> BTreeMap<u64, u64> {
        let mut used = BTreeMap::new();
        for _ in 0..turns {
            let (id, ms) = queue.pop().unwrap();
            queue.charge(id, Duration::from_millis(ms));
            queue.push(id, ms);
            *used.entry(ms).or_default() += ms;
        }
        used
    }

    #[test]
    fn callers_get_equal_time_whatever_their_costs_and_connections() {
        let mut queue = FairQueue::default();
        (0..50).for_each(|connection| queue.push(CallerId::new("ann", connection), 20));
        serve(&mut queue, 1_000); // Bob saves up nothing meanwhile.
        (0..2).for_each(|_| queue.push(CallerId::new("bob", 0), 1));
        let used = serve(&mut queue, 2_000);
        assert!(used[&20].abs_diff(used[&1]) <= 20, "{used:?}");
    }

    #[test]
    fn occasional_caller_comes_next_however_long_a_flood_lasts() {
        let (mut queue, bob) = (FairQueue::default(), CallerId::new("bob", 0));
        (0..10).for_each(|_| queue.push(CallerId::new("ann", 0), 1));
        for round in 0..100 {
            serve(&mut queue, 10);
            queue.push(bob, 5);
            serve(&mut queue, 1);
            assert_eq!(queue.pop(), Some((bob, 5)), "round {round}");
            queue.charge(bob, Duration::from_millis(5));
        }
    }

    #[test]
    fn stream_of_new_callers_starves_nobody_and_leaves_few_accounts() {
        let (mut queue, bob, mut served) = (FairQueue::default(), CallerId::new("bob", 0), 0);
        queue.push(bob, ());
        (0..3).for_each(|caller| queue.push(CallerId::new(caller, 0), ()));
        for caller in 3..10_000 {
            let (id, ()) = queue.pop().unwrap();
            queue.charge(id, Duration::from_millis(1));
            served += usize::from(id == bob);
            queue.push(if id == bob { bob } else { CallerId::new(caller, 0) }, ());
        }
        assert!(served >= 2_000, "{served}");
        assert!(queue.callers.accounts.len() <= SWEEP_MIN);
    }

    #[test]
    fn full_queue_refuses_the_newest_work_of_the_busiest_connection() {
        let mut queue = FairQueue::default();
        let [busy, quiet, bob] = [("ann", 0), ("ann", 1), ("bob", 0)].map(|(name, number)| CallerId::new(name, number));
        let arrivals = [busy, busy, busy, quiet, bob, busy].into_iter().enumerate();
        let refused: Vec<_> = arrivals.filter_map(|(number, id)| queue.push_within(id, number, 4)).collect();
        assert_eq!(refused, [2, 5]);
        assert_eq!((queue.remove(busy, |work| *work == 1), queue.len), (Some(1), 3));
    }
}
