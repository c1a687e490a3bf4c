//! The prepared statements of a connection.
//!
//! What a query prepares is discarded with its view of the memory. So all known statements are prepared in advance.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use rusqlite::{Connection, PrepFlags, Statement};
use serde::Serialize;
use statemachine::parts::depends_on_everything;

use super::{
    Error, Registered, Result, StatementText, call, database::fatal_error, dependencies::Dependencies, rules::Author,
};

/// Maximum number of cached statements that weren't known in advance. One more drops them all.
const UNKNOWN_MAX: usize = 200;
/// Maximum length of the text of such a statement, in bytes.
const UNKNOWN_BYTES_MAX: usize = 4_000;

pub(super) struct Statements {
    connection: &'static Connection,
    /// The statements by the lengths of their texts, which are faster to compare than the texts.
    cache: RefCell<BTreeMap<usize, Vec<Rc<Prepared>>>>,
    unknown_count: Cell<usize>,
    /// The known statements that can't be prepared.
    pub(super) faults: RefCell<Vec<Fault>>,
}

struct Prepared {
    sql: String,
    statement: RefCell<Statement<'static>>,
    dependencies: Dependencies,
    is_known: bool,
}

/// A statement of the module that doesn't fit the schema.
#[derive(Clone, PartialEq, Serialize)]
pub(super) struct Fault {
    sql: String,
    pub(super) at: String,
    pub(super) error: String,
}

/// Runs `run` with the prepared statement for `sql`, in the current call's transaction. Calls may nest.
///
/// # Errors
/// If the statement can't be prepared, or would write in a query. Also those of `run`.
pub fn with_statement<T>(sql: &str, run: impl FnOnce(&mut Statement<'_>) -> Result<T>) -> Result<T> {
    fatal_error()?;
    let database = call::database();
    let prepared = database.guard(|| database.statements.find_or_prepare(sql, false));
    // Another schema may mend the statement.
    let prepared = prepared.inspect_err(|_| depends_on_everything())?;
    let mut statement = prepared.statement.borrow_mut();
    if !statement.readonly() || prepared.dependencies.changes_schema {
        database.begin()?;
    }
    prepared.dependencies.announce();
    let result = database.guard(|| run(&mut statement));
    statement.clear_bindings();
    result
}

impl Statements {
    pub(super) fn new(connection: &'static Connection) -> Self {
        Self { connection, cache: RefCell::default(), unknown_count: Cell::new(0), faults: RefCell::default() }
    }

    /// Prepares the module's statements, and notes those that fail.
    pub(super) fn prepare_known(&self, known: &[StatementText]) {
        for StatementText { sql, at } in known {
            let prepared = call::written_by(Author::Inspection, || self.find_or_prepare(sql, true));
            if let Err(error) = prepared.and_then(|prepared| check_uses(&prepared, at)) {
                self.faults.borrow_mut().push(Fault { sql: sql.clone(), at: at.clone(), error: error.into() });
            }
        }
    }

    /// Returns a statement that isn't running.
    fn find_or_prepare(&self, sql: &str, is_known: bool) -> Result<Rc<Prepared>> {
        let is_idle = |prepared: &&Rc<Prepared>| prepared.sql == sql && Rc::strong_count(prepared) == 1;
        if let Some(cached) = self.cache.borrow().get(&sql.len()).and_then(|similar| similar.iter().find(is_idle)) {
            return Ok(cached.clone());
        }
        let statement = self.connection.prepare_with_flags(sql, PrepFlags::SQLITE_PREPARE_PERSISTENT)?;
        let dependencies = Dependencies::of(self.connection, sql, &statement);
        let prepared = Rc::new(Prepared { sql: sql.into(), statement: statement.into(), dependencies, is_known });
        // The rules must see each use of a statement that changes the schema.
        if !prepared.dependencies.changes_schema && (is_known || sql.len() <= UNKNOWN_BYTES_MAX) {
            self.insert(prepared.clone());
        }
        Ok(prepared)
    }

    fn insert(&self, prepared: Rc<Prepared>) {
        let mut cache = self.cache.borrow_mut();
        if self.unknown_count.get() == UNKNOWN_MAX {
            cache.values_mut().for_each(|similar| similar.retain(|prepared| prepared.is_known));
            self.unknown_count.set(0);
        }
        self.unknown_count.update(|count| count + usize::from(!prepared.is_known));
        cache.entry(prepared.sql.len()).or_default().push(prepared);
    }
}

/// Checks that the `sql!` at this place gives a statement as many parameters as it has.
fn check_uses(prepared: &Prepared, at: &str) -> Result<()> {
    let is_here = |used: &&Registered| used.sql == prepared.sql && at == format!("{}:{}", used.file, used.line);
    let mut uses = inventory::iter::<Registered>().filter(is_here);
    uses.try_for_each(|used| check_parameter_count(prepared.statement.borrow().parameter_count(), used.parameters))
}

pub(super) fn check_parameter_count(expected: usize, given: usize) -> Result<()> {
    if expected == given {
        return Ok(());
    }
    Err(Error::new(format!("wrong number of parameters: the SQL has {expected}, but gets {given}")))
}
