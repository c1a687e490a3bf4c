//! A connection to a module's database, and its transactions.
//!
//! Each call that writes has a logical transaction. The underlying SQLite transaction may stay open and serve later
//! calls too. Between calls, that transaction is *idle*: all its changes are already in the file (see [`in_place`]).

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
};

use rusqlite::{Connection, Statement, config::DbConfig, ffi};

use super::{
    Error, Result,
    call::{self, CALL},
    import::hidden_table::ChangedRows,
    migrations::orphans::Orphans,
    statements::{
        functions,
        prepared::Statements,
        rules::{self, Author},
        script,
    },
    storage::{
        in_place, library, vacuum,
        vfs::{self, File},
    },
};

/// With an exclusive lock, a transaction neither rereads the file header nor increments its change counter. Only writes
/// use the page cache, which is small so that they dirty few wasm memory pages.
const SETTINGS: &str = "pragma locking_mode = exclusive; pragma page_size = 4096; pragma journal_mode = persist;
    pragma synchronous = off; pragma secure_delete = on; pragma cache_size = 100; pragma mmap_size = 4294967296;
    pragma foreign_keys = on;";

pub(super) struct Database {
    /// *Invariant:* the statements borrow from `connection`, so they are declared, and dropped, before it.
    pub(super) statements: Statements,
    begin: RefCell<Statement<'static>>,
    commit: RefCell<Statement<'static>>,
    pub(super) connection: Rc<Connection>,
    /// The handle of `connection`. rusqlite panics if it is asked for the handle while it prepares a statement.
    pub(super) handle: *mut ffi::sqlite3,
    pub(super) file: File,
    /// Whether the current call has a transaction.
    has_begun: Cell<bool>,
    /// The connection's `total_changes` before the current call.
    earlier_changes: Cell<u64>,
    /// Whether a script has asked for a `vacuum`, which must wait for the end of the transaction.
    wants_vacuum: Cell<bool>,
    /// The context pointer of the connection's update hook, kept alive here.
    pub(super) changed_rows: OnceCell<Rc<ChangedRows>>,
    /// `Some` if the connection stores the service's accounts.
    #[cfg(feature = "accounts")]
    pub(super) user_ids: Cell<Option<super::UserIds>>,
}

impl Database {
    /// Connects to `file`, and makes this the database of the current call. No other connection may use the file.
    pub(super) fn open(file: File) -> Result<Rc<Self>> {
        library::initialize();
        let mut connection = vfs::connect(&file)?;
        #[cfg(not(target_arch = "wasm32"))]
        functions::native::remove_virtual_tables(&connection);
        connection.execute_batch(SETTINGS)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        // Otherwise SQLite treats a misspelt, double-quoted column name as a string literal.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        functions::register(&connection)?;
        connection.authorizer(Some(rules::authorize))?;
        connection.commit_hook(Some(call::is_query))?;
        let connection = Rc::new(connection);
        // SAFETY: the connection doesn't move, and outlives the statements.
        let lasting: &'static Connection = unsafe { &*Rc::as_ptr(&connection) };
        let prepare = |sql| call::written_by(Author::Framework, || lasting.prepare(sql)).map(RefCell::new);
        let (begin, commit, statements) = (prepare("begin")?, prepare("commit")?, Statements::new(lasting));
        // SAFETY: the handle is only used to read, while the connection is open.
        let handle = unsafe { connection.handle() };
        let (has_begun, earlier_changes, wants_vacuum, changed_rows) = Default::default();
        let database = Rc::new(Self {
            statements,
            begin,
            commit,
            connection,
            handle,
            file,
            has_begun,
            earlier_changes,
            wants_vacuum,
            changed_rows,
            #[cfg(feature = "accounts")]
            user_ids: Cell::new(None),
        });
        call::select(Some(database.clone()));
        Ok(database)
    }

    /// Begins the call's transaction, unless it has begun.
    pub(super) fn begin(&self) -> Result<()> {
        if call::is_query() {
            return Err(Error::read_only());
        }
        if !self.has_begun.get() && self.connection.is_autocommit() {
            call::written_by(Author::Framework, || self.begin.borrow_mut().raw_execute())?;
        }
        self.has_begun.set(true);
        // The SQLite of native tests doesn't report which keys it writes.
        #[cfg(not(target_arch = "wasm32"))]
        super::statements::dependencies::announce_anything();
        Ok(())
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.get()
    }

    /// Commits the call's transaction, if any, and SQLite's underlying transaction. After an error, the call must be
    /// rolled back.
    pub(super) fn commit(&self) -> Result<()> {
        self.commit_call()?;
        self.end_idle_transaction()
    }

    /// Like [`Self::commit`], but may only flush SQLite's transaction, and leave it open for the next call.
    pub(super) fn commit_call(&self) -> Result<()> {
        fatal_error()?;
        if CALL.with(|call| call.has_lost_journal.get()) {
            return Err(Error::new("a savepoint can undo at most 1 MiB of pages"));
        }
        if self.has_begun.replace(false) {
            // This fails too if SQLite has rolled the transaction back.
            if !in_place::flush(&self.connection) {
                call::written_by(Author::Framework, || self.commit.borrow_mut().raw_execute())?;
            }
            self.earlier_changes.set(self.connection.total_changes());
            // SAFETY: the connection is open.
            unsafe { ffi::sqlite3_set_last_insert_rowid(self.connection.handle(), 0) };
        }
        Ok(())
    }

    /// Commits SQLite's transaction if an earlier call left it open. Call this before statements that may write without
    /// [`Self::begin`]: they then autocommit, which the commit hook rejects in a query.
    pub(super) fn end_idle_transaction(&self) -> Result<()> {
        if !self.has_begun.get() && !self.connection.is_autocommit() {
            let was_query = CALL.with(|call| call.is_query.replace(false));
            let ended = call::written_by(Author::Framework, || self.commit.borrow_mut().raw_execute());
            CALL.with(|call| call.is_query.set(was_query));
            ended?;
        }
        Ok(())
    }

    /// Runs the framework's own statements, bypassing the authorizer's rules.
    pub(super) fn execute_own(&self, sql: &str) -> Result<()> {
        Ok(call::written_by(Author::Framework, || self.connection.execute_batch(sql))?)
    }

    /// Turns foreign keys off for the rest of the call. The caller must check them with the returned [`Orphans`].
    pub(super) fn suspend_foreign_keys(&self) -> Result<Orphans> {
        self.set_foreign_keys(false)?;
        Orphans::new(&self.connection)
    }

    /// Turns foreign keys on or off until the call ends. Unlike the pragma, this works within a transaction.
    pub(super) fn set_foreign_keys(&self, are_on: bool) -> Result<()> {
        if self.connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY)? != are_on {
            CALL.with(|call| call.has_changed_schema.set(true));
            self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, are_on)?;
        }
        Ok(())
    }

    /// If `sql` is a `vacuum` outside a query, defers it until [`Self::file_for_next_connection`], and returns true.
    pub(super) fn defer_vacuum(&self, sql: &str) -> bool {
        let is_vacuum = script::begins_with(sql, &["vacuum"]) && !script::has_word(sql, "into") && !call::is_query();
        if is_vacuum {
            self.wants_vacuum.set(true);
            CALL.with(|call| call.has_changed_schema.set(true));
        }
        is_vacuum
    }

    /// Returns the database file, which is compacted first if a script has requested a `vacuum`. This connection must
    /// run no statement afterwards.
    pub(super) fn file_for_next_connection(&self) -> Result<File> {
        if self.wants_vacuum.get() { vacuum::run(self) } else { Ok(self.file.clone()) }
    }

    /// Runs application statements, whose errors the application may handle. If SQLite has rolled back the transaction
    /// or needed a discarded part of the journal, prevents the call's commit.
    pub(super) fn guard<T>(&self, run: impl FnOnce() -> Result<T>) -> Result<T> {
        let result = run();
        if let Err(error) = &result {
            trap_without_memory(error);
            // After detecting a corrupt page, SQLite rejects all writes until the transaction ends.
            let _ = self.end_idle_transaction();
        }
        if (self.has_begun.get() && self.connection.is_autocommit()) || CALL.with(|call| call.has_lost_journal.get()) {
            let error = result.as_ref().err().cloned();
            prevent_commit(error.unwrap_or_else(|| Error::new("a statement has failed, and can't be undone alone")));
        }
        result
    }

    /// Runs one statement. Returns the number of rows that it changed directly, excluding triggers and foreign key
    /// actions.
    pub(super) fn count_changes(&self, run: impl FnOnce() -> Result<()>) -> Result<u64> {
        let before = self.connection.total_changes();
        run()?;
        Ok(if self.connection.total_changes() == before { 0 } else { self.connection.changes() })
    }

    /// Returns how many rows the current call has changed.
    pub(super) fn call_changes(&self) -> u64 {
        self.connection.total_changes() - self.earlier_changes.get()
    }
}

/// Makes all further statements of the call fail with `error`, and its commit too.
pub(super) fn prevent_commit(error: Error) {
    CALL.with(|call| _ = call.fatal_error.borrow_mut().get_or_insert(error));
}

/// Returns the error that was passed to [`prevent_commit`], if any.
pub(super) fn fatal_error() -> Result<()> {
    CALL.with(|call| call.fatal_error.borrow().clone()).map_or(Ok(()), Err)
}

/// Traps if `error` means out of memory, as a failed allocation would. The host then reports the cause, and retries a
/// timer later.
pub(super) fn trap_without_memory(error: &Error) {
    if cfg!(target_arch = "wasm32") && error.lacks_memory {
        std::process::abort();
    }
}
