//! Serves queries from the current state, on the apply thread and optionally on *helper* threads.
//!
//! Each thread needs a [`QueryRunner`], which has its own wasm instance. The runners borrow the [`Application`], so the
//! state can't change while any runner exists:
//!
//! ```text
//! apply thread:  entries │ runner 0: query, query, query │ entries
//! helper:                │ runner 1: query, query        │
//! ```

use std::ops::Range;

use replicator_module::outcome::QueryOutcome;
use replicator_types::User;

use super::{Application, Context, user_field_for};
use crate::{
    guest::{GlobalBits, Input},
    halt::Halt,
    host_memory::Rank,
    query::{self, BriefFuel, DetachedQuery, QueryInstance, QueryState},
    stack,
};

/// A helper thread's instance is dropped after this many rollback copies without being used.
const IDLE_COPIES_MAX: u32 = 64;

/// The cached instances for brief queries, one per thread.
#[derive(Default)]
pub(super) struct Views {
    /// The apply thread's slot, followed by the helper threads' slots.
    slots: Vec<Slot>,
    /// The live globals when runners were last created.
    globals: Vec<GlobalBits>,
    brief_fuel: BriefFuel,
}

#[derive(Default)]
struct Slot {
    /// `None` before the first query, and after a query whose writes couldn't be undone.
    instance: Option<Box<QueryInstance>>,
    /// Number of rollback copies since this slot was last given to a runner.
    idle_copies: u32,
}

impl Views {
    pub(super) fn clear(&mut self) {
        self.slots.clear();
    }

    /// Updates the query instances after the `marked` ranges of the `live` memory were written to the memory file.
    ///
    /// Idle helpers' instances are dropped instead. Without `has_spare_memory`, all helpers' instances are dropped.
    pub(super) fn follow(&mut self, live: &[u8], marked: &[Range<usize>], has_spare_memory: bool) {
        let needed = self.slots.partition_point(|slot| has_spare_memory && slot.idle_copies < IDLE_COPIES_MAX);
        self.slots.truncate(needed.max(1));
        for Slot { instance, idle_copies } in &mut self.slots {
            *idle_copies = idle_copies.saturating_add(1);
            instance.iter_mut().for_each(|instance| instance.follow(live, marked));
        }
    }
}

/// Serves queries on one thread, which needs a stack of [`crate::apply_stack_bytes`].
pub struct QueryRunner<'a> {
    instance: &'a mut Option<Box<QueryInstance>>,
    state: QueryState<'a>,
    is_helper: bool,
    /// Fuel used by the last query.
    last_fuel: u64,
}

impl QueryRunner<'_> {
    /// Runs a query without changing the state. Returns `None` if the query must be restarted as a [`DetachedQuery`]:
    /// it exhausted `fuel_max` below its fuel limit, or this runner is a helper and lacks stack or memory for it.
    pub fn query(
        &mut self,
        context: &Context,
        user: Option<&User>,
        request: &[u8],
        fuel_max: u64,
    ) -> Option<QueryOutcome> {
        let live = self.state.live;
        let (limit, user) = (query::fuel_limit(live.limits.query_fuel, user), user_field_for(live, user));
        let input = Input { header: &context.header(&user), user: &user, payload: request };
        let answered = self.try_query(&input, fuel_max.min(limit), limit);
        answered.unwrap_or_else(|halt| (!self.is_helper).then(|| query::failure(&halt)))
    }

    /// Runs a query. The instance is taken out of its slot meanwhile, so that an error or a panic drops it.
    fn try_query(&mut self, input: &Input<'_>, fuel: u64, limit: u64) -> Result<Option<QueryOutcome>, Halt> {
        let mut instance = match self.instance.take() {
            Some(instance) => instance,
            None => Box::new(QueryInstance::new(self.state, self.is_helper)?),
        };
        let outcome = instance.query(self.state, input, fuel, limit)?;
        self.last_fuel = fuel.saturating_sub(instance.guest.fuel_left()?);
        *self.instance = instance.undo_writes(self.state).then_some(instance);
        Ok(outcome)
    }
}

impl Application {
    /// Runs one query to completion on this thread, with its full fuel limit.
    pub fn query(&mut self, context: &Context, user: Option<&User>, request: &[u8]) -> QueryOutcome {
        let mut runner = match self.query_runners(1) {
            Ok(mut runners) => runners.remove(0),
            Err(failure) => return failure,
        };
        let outcome = runner.query(context, user, request, u64::MAX).expect("no limit allows more fuel");
        self.last_call_fuel = runner.last_fuel;
        outcome
    }

    /// Returns the fuel after which a query should now be restarted by [`Self::detach_query`].
    pub fn brief_fuel(&self) -> u64 {
        self.views.brief_fuel.limit()
    }

    /// Returns between 1 and `threads` runners: first for this thread, then for as many helper threads as the host has
    /// memory for.
    ///
    /// # Errors
    /// If the host can't prepare the state for queries, the outcome to report for the next query. A retry may succeed.
    pub fn query_runners(&mut self, threads: usize) -> Result<Vec<QueryRunner<'_>>, QueryOutcome> {
        let threads = self.add_slots(threads);
        if threads > 1 || !self.try_overlay() {
            self.update_copy(Rank::Query).map_err(|halt| query::failure(&halt))?;
        }
        let Views { slots, globals, .. } = &mut self.views;
        globals.clear();
        globals.extend(self.live.globals());
        let state = QueryState { live: &self.live, globals, overlay: &self.journal.marks_aside };
        let runners = slots.iter_mut().take(threads).enumerate().map(|(number, slot)| QueryRunner {
            instance: &mut slot.instance,
            state,
            is_helper: number > 0,
            last_fuel: 0,
        });
        Ok(runners.collect())
    }

    /// Creates slots for up to `threads` threads, as far as the host has spare memory. Returns the number of usable
    /// slots, at least 1.
    fn add_slots(&mut self, threads: usize) -> usize {
        let slots = &mut self.views.slots;
        let mut threads_max = 1;
        if threads > 1 && self.journal.keeps_memory_twice() && !stack::is_reserved_whole() {
            // Budget for the apply thread like for a helper, because its concurrent query can dirty as many pages.
            let spare_bytes = self.live.file().budget.spare_bytes(0);
            threads_max = (spare_bytes / QueryInstance::helper_bytes_max(&self.live)).max(1);
            slots.truncate(threads_max);
        }
        let threads = threads.clamp(1, threads_max);
        slots.resize_with(slots.len().max(threads), Slot::default);
        slots[..threads].iter_mut().for_each(|slot| slot.idle_copies = 0);
        threads
    }

    /// Tries to update the apply thread's instance by copying the newly dirty pages into it, which avoids a rollback
    /// copy. Returns true if the instance is now up to date.
    fn try_overlay(&mut self) -> bool {
        let Some(Slot { instance: Some(instance), .. }) = self.views.slots.first_mut() else { return false };
        if self.journal.has_new_calls()
            && self.journal.keeps_memory_twice()
            && let Some(marked) = self.journal.new_marks(&mut self.live)
            && instance.try_overlay(self.live.memory(), &marked)
        {
            self.journal.set_marks_aside(&mut self.live, &marked);
        }
        !self.journal.has_new_calls()
    }

    /// Prepares a query on a snapshot of the current state. Any thread can run it while entries continue to be applied.
    pub fn detach_query(&mut self, context: &Context, user: Option<&User>, request: &[u8]) -> DetachedQuery {
        let (fuel, user) = (query::fuel_limit(self.live.limits.query_fuel, user), user_field_for(&self.live, user));
        let input = Input { header: &context.header(&user), user: &user, payload: request };
        let mut detach = || {
            self.update_copy(Rank::Query)?;
            self.journal.shorten_copy_interval();
            DetachedQuery::new(query::fork(&mut self.live, true)?, &input, fuel, self.views.brief_fuel.clone())
        };
        detach().unwrap_or_else(|halt| DetachedQuery::failed(query::failure(&halt)))
    }

    /// Drops the cached query instances. The next query creates a new instance.
    pub fn drop_query_instance(&mut self) {
        self.views.clear();
    }
}
