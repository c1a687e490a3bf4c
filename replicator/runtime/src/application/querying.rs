//! Answers queries from the present state, on one thread or on several.
//!
//! Each thread needs a [`QueryRunner`], with an instance of its own. The runners borrow the application, so the state
//! can't change while one of them exists:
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
    query::{self, DetachedQuery, QueryInstance, QueryState},
    stack,
};

/// A helper's instance is dropped after it has followed this many rollback copies without being needed.
const IDLE_COPIES_MAX: u32 = 64;

/// The instances for brief queries.
#[derive(Default)]
pub(super) struct Views {
    /// The apply thread's slot, and then those of the helpers.
    slots: Vec<Slot>,
    /// The live globals when runners were last created.
    globals: Vec<GlobalBits>,
}

#[derive(Default)]
struct Slot {
    /// None before the first query, and after one that couldn't be undone.
    instance: Option<Box<QueryInstance>>,
    /// The number of rollback copies since a runner has had this slot.
    idle_copies: u32,
}

impl Views {
    pub(super) fn clear(&mut self) {
        self.slots.clear();
    }

    /// Updates the instances after the `marked` ranges of the `live` memory were copied to the memory's file.
    ///
    /// The instances of idle helpers are dropped instead. `has_room` is false if the host is short of memory, and then
    /// only the apply thread keeps its instance.
    pub(super) fn follow(&mut self, live: &[u8], marked: &[Range<usize>], has_room: bool) {
        let needed = self.slots.partition_point(|slot| has_room && slot.idle_copies < IDLE_COPIES_MAX);
        self.slots.truncate(needed.max(1));
        for Slot { instance, idle_copies } in &mut self.slots {
            *idle_copies = idle_copies.saturating_add(1);
            instance.iter_mut().for_each(|instance| instance.follow(live, marked));
        }
    }
}

/// Answers queries on one thread, whose stack must have [`crate::apply_stack_bytes`].
pub struct QueryRunner<'a> {
    instance: &'a mut Option<Box<QueryInstance>>,
    state: QueryState<'a>,
    is_helper: bool,
    /// Fuel used by the last query.
    last_fuel: u64,
}

impl QueryRunner<'_> {
    /// Answers a query without changing the state. Returns None if it must be detached: it needs more than `fuel_max`,
    /// and the limit allows more, or this runner is a helper that lacks stack or memory for it.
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

    /// The instance is out of its slot during the query, so that an error or a panic drops it.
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
    /// Answers one query on this thread, however long it takes.
    pub fn query(&mut self, context: &Context, user: Option<&User>, request: &[u8]) -> QueryOutcome {
        let mut runner = match self.query_runners(1) {
            Ok(mut runners) => runners.remove(0),
            Err(failure) => return failure,
        };
        let outcome = runner.query(context, user, request, u64::MAX).expect("no limit allows more fuel");
        self.last_call_fuel = runner.last_fuel;
        outcome
    }

    /// Returns a runner for this thread, and then one for each helper among `threads` for which the host has memory.
    ///
    /// # Errors
    /// The outcome for the next query, if this host can't prepare it. Another attempt may succeed.
    pub fn query_runners(&mut self, threads: usize) -> Result<Vec<QueryRunner<'_>>, QueryOutcome> {
        let threads = self.add_slots(threads);
        if threads > 1 || !self.try_overlay() {
            self.update_copy(Rank::Query).map_err(|halt| query::failure(&halt))?;
        }
        let Views { slots, globals } = &mut self.views;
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

    /// Makes sure of a slot for each of the `threads`, as far as the host can spare their memory. Returns for how many.
    fn add_slots(&mut self, threads: usize) -> usize {
        let slots = &mut self.views.slots;
        let mut threads_max = 1;
        if threads > 1 && self.journal.keeps_memory_twice() && !stack::is_reserved_whole() {
            // The apply thread counts like a helper, because its query can write as many pages at the same time.
            let spare_bytes = self.live.file().budget.spare_bytes(0);
            threads_max = (spare_bytes / QueryInstance::helper_bytes_max(&self.live)).max(1);
            slots.truncate(threads_max);
        }
        let threads = threads.clamp(1, threads_max);
        slots.resize_with(slots.len().max(threads), Slot::default);
        slots[..threads].iter_mut().for_each(|slot| slot.idle_copies = 0);
        threads
    }

    /// Brings the apply thread's instance up to date without a rollback copy. Returns whether that was possible.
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

    /// Prepares a query that another thread can answer from the present state, while entries go on.
    pub fn detach_query(&mut self, context: &Context, user: Option<&User>, request: &[u8]) -> DetachedQuery {
        let (fuel, user) = (query::fuel_limit(self.live.limits.query_fuel, user), user_field_for(&self.live, user));
        let input = Input { header: &context.header(&user), user: &user, payload: request };
        let mut detach = || {
            self.update_copy(Rank::Query)?;
            self.journal.shorten_copy_interval();
            DetachedQuery::new(query::fork(&mut self.live, true)?, &input, fuel)
        };
        detach().unwrap_or_else(|halt| DetachedQuery::failed(query::failure(&halt)))
    }

    /// Drops the instances for queries. The next query gets a new one.
    pub fn drop_query_instance(&mut self) {
        self.views.clear();
    }
}
