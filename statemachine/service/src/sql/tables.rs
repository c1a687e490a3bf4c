//! The lifecycle of a service's database: init, requests, queries, snapshot and restore. `no_tables.rs` mirrors this
//! API.

use std::{cell::Cell, fmt, mem, rc::Rc};

use statemachine::{Context as Entry, Output, RecordReader};

use super::{
    Definition, Result,
    accounts::{self, AccountSource},
    call::{self, CALL, Scope},
    database::{self, Database, trap_without_memory},
    import::{Staging, hidden_table},
    migrations::{self, MigrateOptions, MigrationNotes, backfill_timer::BackfillTimer},
    operator,
    statements::{dependencies, prepared::Fault, statistics},
    storage::{full_text, in_place, pages::Pages, stream, vfs::File},
};
use crate::{Saved, Service, context::invalid};

/// The database of a service, if it has one.
pub(crate) struct Tables(Option<Box<Store>>);

pub(super) struct Store {
    pub(super) definition: Definition,
    /// None while a state is being restored.
    database: Option<Rc<Database>>,
    incoming: stream::Reader,
    pub(super) staging: Staging,
    pub(super) backfill_timer: BackfillTimer,
    pub(super) notes: MigrationNotes,
}

thread_local! {
    /// Whether the host has announced a swap, in which a restore follows `init`.
    static IS_SWAP: Cell<bool> = const { Cell::new(false) };
    /// Set during a swap's `init`: the definition of a scratch database, which is created only if `init` runs SQL.
    static SCRATCH: Cell<Option<fn() -> Definition>> = const { Cell::new(None) };
}

/// Implements the export `rsm_plan` (docs/reference/guest-abi.md): asks for one request's worth of fuel per migration.
#[doc(hidden)]
#[must_use]
pub fn plan_setup(is_swap: i32, migrations: usize) -> i32 {
    IS_SWAP.set(is_swap != 0);
    migrations as i32
}

/// Creates a scratch database for SQL in a swap's `init`. None in other calls.
#[cold]
pub(super) fn create_scratch_database() -> Option<Rc<Database>> {
    let mut store = Store::new(SCRATCH.take()?());
    store.replace(Pages::default(), None, MigrateOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    store.database
}

impl Tables {
    /// Creates the database, and then calls `begin` to create the service's state.
    pub(crate) fn init<S: Service>(begin: impl FnOnce() -> Result<S, String>) -> Result<(Self, S), String> {
        let Some(definition) = S::TABLES else { return Ok((Self(None), begin()?)) };
        let (mut store, _scope) = (Box::new(Store::new(definition())), Scope::of_setup());
        if IS_SWAP.get() {
            // The restore will replace the database, so running all migrations now would only lengthen the swap's
            // pause.
            SCRATCH.set(Some(definition));
            let state = begin();
            SCRATCH.set(None);
            return Ok((Self(Some(store)), state?));
        }
        store.replace(Pages::default(), None, MigrateOptions::default())?;
        // The build runs `init` without a configuration, so `begin` may fail. Report invalid statements in that error
        // too. Missing tables are excused, as `begin` may create them.
        let fit = store.check_fit(|fault| fault.error.starts_with("no such table"));
        let state = begin().map_err(|why| fit.map_or_else(|unfit| format!("{unfit}; and {why}"), |()| why.clone()))?;
        store.commit()?;
        Ok((Self(Some(store)), state))
    }

    /// Lets the call for a log entry use the database, until [`commit`](Self::commit).
    pub(crate) fn enter(&self, entry: &Entry) -> Option<Scope> {
        let scope = self.0.as_ref()?.select(Scope::of_entry(entry));
        // This is safe because service statements run within `Database::guard`, which fails the call if SQLite rolls
        // back.
        in_place::skip_journal(true);
        Some(scope)
    }

    /// Lets a query read the database until the returned guard is dropped.
    pub(crate) fn enter_query(&self, entry: &Entry) -> Option<Scope> {
        self.0.as_ref().map(|store| store.select(Scope::of_query(entry.time_us, entry.seed)))
    }

    pub(crate) fn enter_query_at(&self, time_us: i64) -> Option<Scope> {
        self.0.as_ref().map(|store| store.select(Scope::of_query(time_us, [0; 16])))
    }

    /// Commits a call's transaction, and stores its time in `last_call_us`. If the commit fails, aborts the call.
    pub(crate) fn commit(&mut self, scope: Option<Scope>, last_call_us: &mut i64) {
        let (Some(store), Some(_scope)) = (&mut self.0, scope) else { return };
        *last_call_us = call::time_us();
        if let Err(error) = store.commit() {
            trap_without_memory(&error);
            invalid(&operator::shortened(&error));
        }
    }

    /// Executes an operator's SQL request, and stores its time in `last_call_us`. Returns false if the service has no
    /// tables, or [`operator::is_caller`] is false.
    pub(crate) fn execute_for_operator(
        &mut self,
        entry: &Entry,
        request: &[u8],
        output: &mut Output,
        last_call_us: &mut i64,
    ) -> bool {
        let Some(store) = self.0.as_mut().filter(|_| operator::is_caller(entry)) else { return false };
        let _scope = store.select(Scope::of_entry(entry));
        *last_call_us = entry.time_us;
        output.reply(operator::execute(store, request).as_bytes());
        true
    }

    /// Runs one backfill step, if due. Call this when the host runs timers and no service timer is due.
    pub(crate) fn step_backfill(&mut self, entry: &Entry, output: &mut Output) {
        let Some(store) = self.0.as_mut().filter(|store| store.backfill_timer.is_due(entry.time_us)) else { return };
        let (_scope, database) = (store.select(Scope::of_entry(entry)), store.database().clone());
        let step = store.backfill_timer.step(&database, entry.time_us);
        drop(database); // The commit may replace the connection.
        match step.and_then(|place| store.commit().map(|()| place)) {
            Ok(place) => place.iter().for_each(|place| output.reply(place.as_bytes())),
            Err(error) => statemachine::refuse(&operator::shortened(&error)),
        }
    }

    /// Records that the host has rolled back [`step_backfill`](Self::step_backfill).
    pub(crate) fn fail_backfill(&mut self, entry: &Entry, reason: &str, output: &mut Output) {
        if self.0.as_mut().is_some_and(|store| store.backfill_timer.fail(reason, entry.time_us)) {
            output.log(&format!("a backfill failed: {reason}"));
        }
    }

    /// Executes an operator's SQL query. Returns false if the service has no tables, or [`operator::is_caller`] is
    /// false.
    pub(crate) fn answer_operator(&self, entry: &Entry, query: &[u8], output: &mut Output) -> bool {
        let Some(store) = self.0.as_ref().filter(|_| operator::is_caller(entry)) else { return false };
        let _scope = self.enter_query(entry);
        output.reply(operator::answer(store, query).as_bytes());
        true
    }

    /// Prepends the database's snapshot records to `rest`.
    pub(crate) fn precede(&self, rest: impl Iterator<Item = Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
        self.0.iter().flat_map(|store| stream::records(store.database().file.clone())).chain(rest)
    }

    pub(crate) fn write(&self, write: &mut dyn FnMut(&[u8])) {
        if let Some(store) = &self.0 {
            stream::write(&store.database().file, write);
        }
    }

    /// Consumes the next snapshot record. Returns false if the record doesn't belong to the database.
    pub(crate) fn restore(&mut self, record: &[u8]) -> Result<bool, String> {
        let Some(store) = &mut self.0 else { return Ok(false) };
        store.database = None;
        Ok(store.incoming.take(record)?)
    }

    /// Reads the database from the start of a snapshot, and returns the rest of the snapshot.
    pub(crate) fn read(&mut self, mut records: RecordReader) -> Result<Saved, String> {
        let mut record = Vec::new();
        while records.read(&mut record)? && self.restore(&record)? {}
        Ok(Saved::piped(records).beginning_with(record))
    }

    /// Migrates the restored database, or an empty database if the snapshot had none, and creates the service's state.
    /// The accounts in that state move into the database first, as migrations may refer to them. `finish` gets the
    /// state last, and may run SQL.
    pub(crate) fn take_over<S: Service>(
        &mut self,
        schema: u32,
        saved: Saved,
        finish: impl FnOnce(S) -> Result<S, String>,
    ) -> Result<S, String> {
        let Some(store) = &mut self.0 else { return finish(S::restored(schema, saved)?) };
        let _scope = Scope::of_setup();
        let file = mem::take(&mut store.incoming).finish()?;
        let (convert, source) = accounts::intercept(store.definition.accounts, || S::decode_saved(schema, saved));
        let convert = convert?;
        store.replace(file, source, MigrateOptions::default())?;
        let state = finish(convert()?)?;
        store.commit()?;
        store.check_fit(|_| false)?;
        Ok(state)
    }

    /// Lets a native test read the accounts in the database without a call.
    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn expose_accounts(&self) {
        call::select(
            self.0.as_ref().filter(|store| store.definition.accounts.is_some()).map(|it| it.database().clone()),
        );
    }
}

impl Store {
    fn new(definition: Definition) -> Self {
        let (incoming, staging, backfill_timer, notes) = Default::default();
        Self { definition, database: None, incoming, staging, backfill_timer, notes }
    }

    fn check_fit(&self, is_excused: impl Fn(&Fault) -> bool) -> Result<()> {
        self.database().statements.check_fit(|fault| !self.definition.owns_statements || is_excused(fault))
    }

    pub(super) fn database(&self) -> &Rc<Database> {
        self.database.as_ref().expect("no call comes during a restore")
    }

    fn select(&self, scope: Scope) -> Scope {
        call::select(Some(self.database().clone()));
        scope
    }

    /// Replaces the database by `file`, and runs the pending migrations. The accounts come from `source`, or else
    /// from `file`. After an error, the call must be rolled back.
    pub(super) fn replace(
        &mut self,
        file: Pages,
        source: Option<AccountSource>,
        options: MigrateOptions<'_>,
    ) -> Result<()> {
        self.disconnect();
        let database = Database::open(File::new(file.into()))?;
        database.execute_own(hidden_table::DROP)?;
        accounts::install(&database, self.definition.accounts, source)?;
        self.notes = migrations::migrate(&database, self.definition.written_migrations(), options)?;
        let file = database.file_for_next_connection()?;
        drop(database);
        self.connect(file)
    }

    /// Commits the call's transaction, and reconnects if the schema has changed. After an error, the call must be
    /// rolled back.
    pub(super) fn commit(&mut self) -> Result<()> {
        database::fatal_error()?;
        statistics::update_by_chance(self.database())?;
        self.database().commit_call()?;
        if CALL.with(|call| call.has_changed_schema.get()) {
            self.database().end_idle_transaction()?;
            dependencies::announce_anything();
            self.connect(self.database().file_for_next_connection()?)?;
        }
        self.report_free_pages();
        Ok(())
    }

    /// Opens a new connection, and prepares the module's statements. Every schema change ends with this, so the
    /// connection always behaves like a fresh connection after a swap.
    fn connect(&mut self, file: File) -> Result<()> {
        self.disconnect();
        let database = Database::open(file)?;
        accounts::attach(&database, self.definition.accounts)?;
        database.begin()?;
        full_text::delete_words_securely(&database.connection)?;
        database.commit()?;
        database.statements.prepare_known(&self.definition.statements);
        self.staging.progress.hidden.iter().for_each(|hidden| hidden.watch(&database));
        self.database = Some(database);
        CALL.with(|call| call.has_changed_schema.set(false));
        self.report_free_pages();
        Ok(())
    }

    /// Excludes the database's free pages from the memory use that operators see.
    fn report_free_pages(&self) {
        statemachine::set_reusable_memory(self.database().file.borrow().reusable_bytes());
    }

    fn disconnect(&mut self) {
        self.database = None;
        call::select(None);
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tables").finish_non_exhaustive()
    }
}
