//! Per-call database state. It is thread-local, so that `sql!` and SQLite's callbacks can find it, and native tests can
//! have any number of databases.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use rand::rngs::ChaCha12Rng;
use rusqlite::ffi;
use statemachine::{Context as Entry, setup};

use super::{
    Error,
    database::Database,
    statements::rules::{Author, Effects, Seen},
    storage::in_place,
};
use crate::context::part;

pub(super) struct Call {
    database: RefCell<Option<Rc<Database>>>,
    pub(super) is_query: Cell<bool>,
    /// The call's log time. None during an init or restore, which asks the host lazily, because not every cluster
    /// provides the time there.
    time_us: Cell<Option<i64>>,
    /// The seed for SQL's `random()`. None during an init or restore, which asks the host lazily.
    seed: Cell<Option<[u8; 32]>>,
    /// The generator behind SQL's `random()`, created on first use.
    random: RefCell<Option<ChaCha12Rng>>,
    /// The author of the statements being prepared, which selects the authorizer's rules.
    pub(super) author: Cell<Author>,
    /// Collects the table accesses of the statements being prepared, within [`Seen::during`].
    pub(super) seen: RefCell<Option<Seen>>,
    /// Collects the effects of the statements being prepared, within [`Effects::during`].
    pub(super) effects: Cell<Effects>,
    /// The reason why the authorizer denied the last statement.
    pub(super) denial: Cell<Option<&'static str>>,
    /// Whether a statement may have changed the schema, or anything else that prepared statements depend on.
    pub(super) has_changed_schema: Cell<bool>,
    /// Whether SQLite has tried to read a discarded part of the rollback journal. Only the host can then roll back the
    /// call.
    pub(super) has_lost_journal: Cell<bool>,
    /// Whether the running script may roll back to a savepoint, and so needs the whole journal.
    pub(super) keeps_journal: Cell<bool>,
    /// The error after which the transaction must not be committed.
    pub(super) fatal_error: RefCell<Option<Error>>,
}

thread_local! {
    pub(super) static CALL: Call = const {
        Call {
            database: RefCell::new(None),
            is_query: Cell::new(false),
            time_us: Cell::new(None),
            seed: Cell::new(None),
            random: RefCell::new(None),
            author: Cell::new(Author::Application),
            seen: RefCell::new(None),
            effects: Cell::new(Effects::NONE),
            denial: Cell::new(None),
            has_changed_schema: Cell::new(false),
            has_lost_journal: Cell::new(false),
            keeps_journal: Cell::new(false),
            fatal_error: RefCell::new(None),
        }
    };
}

/// A guard for one call's use of the database. Dropping it deselects the database, and names the keys that the
/// call has accessed.
pub(crate) struct Scope(());

impl Scope {
    /// Begins the call for a log entry. The seed differs from the seed of `Context::random`.
    pub(super) fn of_entry(entry: &Entry) -> Self {
        let mut seed = [0; 32];
        seed[..16].copy_from_slice(&entry.seed);
        seed[16..24].copy_from_slice(&(!entry.index).to_le_bytes());
        seed[24..].copy_from_slice(&part(entry.kind, entry.session, entry.sequence).to_le_bytes());
        #[cfg(target_arch = "wasm32")]
        super::statements::keys::begin(false);
        Self::begin(false, Some(entry.time_us), Some(seed))
    }

    /// Begins a query. The seed differs from the seed of `Context::random`.
    pub(super) fn of_query(time_us: i64, query_seed: [u8; 16]) -> Self {
        let mut seed = [0xff; 32];
        seed[..16].copy_from_slice(&query_seed.map(|byte| !byte));
        #[cfg(target_arch = "wasm32")]
        super::statements::keys::begin(true);
        Self::begin(true, Some(time_us), Some(seed))
    }

    /// Begins the creation or the restore of a state.
    pub(super) fn of_setup() -> Self {
        Self::begin(false, None, None)
    }

    fn begin(is_query: bool, time_us: Option<i64>, seed: Option<[u8; 32]>) -> Self {
        CALL.with(|call| {
            call.is_query.set(is_query);
            call.time_us.set(time_us);
            call.seed.set(seed);
            *call.random.borrow_mut() = None;
            call.author.set(Author::Application);
            call.has_changed_schema.set(false);
            call.has_lost_journal.set(false);
            call.keeps_journal.set(false);
            *call.fatal_error.borrow_mut() = None;
        });
        Self(())
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        in_place::skip_journal(false);
        select(None);
        #[cfg(target_arch = "wasm32")]
        super::statements::keys::end();
    }
}

/// A guard that forbids writes until it is dropped. A query method must not write even if a client sends it as a
/// request.
#[doc(hidden)]
#[derive(Debug)]
pub struct ReadOnly {
    was_query: bool,
}

impl ReadOnly {
    /// Forbids writes.
    #[must_use]
    pub fn begin() -> Self {
        Self { was_query: CALL.with(|call| call.is_query.replace(true)) }
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        CALL.with(|call| call.is_query.set(self.was_query));
    }
}

/// Sets the database that the current call uses.
pub(super) fn select(database: Option<Rc<Database>>) {
    // Closing a database runs callbacks, so drop the old database only after the `RefCell` borrow has ended.
    drop(CALL.with(|call| call.database.replace(database)));
}

/// Returns the database of the current call.
pub(super) fn database() -> Rc<Database> {
    crate::http::note_read();
    CALL.with(|call| call.database.borrow().clone())
        .or_else(super::tables::create_scratch_database)
        .expect("SQL runs only in a service with #[service(tables = \"…\")], or in `Harness::with_tables`")
}

/// Returns how accounts get their users, if the current call has a database that stores accounts.
#[cfg(feature = "accounts")]
pub(super) fn user_ids() -> Option<super::UserIds> {
    CALL.with(|call| call.database.borrow().as_ref()?.user_ids.get())
}

/// Returns the connection of the current call, if it has one. Works after a trap too.
pub(super) fn raw_connection() -> Option<*mut ffi::sqlite3> {
    CALL.with(|call| Some(call.database.try_borrow().ok()?.as_ref()?.handle))
}

/// Whether all statements of the current call were read-only, so that its commit does nothing.
#[must_use]
pub fn has_only_read() -> bool {
    !database().has_begun() && CALL.with(|call| !call.has_changed_schema.get() && call.fatal_error.borrow().is_none())
}

pub(super) fn is_query() -> bool {
    CALL.with(|call| call.is_query.get())
}

/// Runs `prepare` with the authorizer rules for `author`.
pub(super) fn written_by<T>(author: Author, prepare: impl FnOnce() -> T) -> T {
    let before = CALL.with(|call| call.author.replace(author));
    let result = prepare();
    CALL.with(|call| call.author.set(before));
    result
}

/// Fills `bytes` from the call's generator of random numbers.
pub(super) fn fill_randomly(bytes: &mut [u8]) {
    use rand::{Rng as _, SeedableRng as _};
    CALL.with(|call| {
        let begin = || ChaCha12Rng::from_seed(call.seed.get().unwrap_or_else(setup::next_seed));
        call.random.borrow_mut().get_or_insert_with(begin).fill_bytes(bytes);
    });
}

/// Returns the first 8 bytes of the call's random seed, without advancing its generator. None during an init or
/// restore.
pub(super) fn seed_bits() -> Option<u64> {
    CALL.with(|call| call.seed.get()?.first_chunk().copied()).map(u64::from_le_bytes)
}

/// Returns the time of the call, in microseconds since 1970.
pub(super) fn time_us() -> i64 {
    CALL.with(|call| call.time_us.get()).unwrap_or_else(setup::time_us)
}
