//! The prepared statements of a connection.
//!
//! A query's memory writes are discarded, including any statements that it prepares. So the module's known statements
//! are prepared in advance.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use rusqlite::{Connection, PrepFlags, Statement};
use serde::Serialize;
use statemachine::parts::depends_on_everything;

use super::{
    dependencies,
    rules::{Author, Effects},
    script,
};
use crate::sql::{Error, Registered, Result, StatementText, call, database::fatal_error};

/// Maximum number of cached ad hoc statements. At the limit, all ad hoc statements are evicted.
const UNKNOWN_MAX: usize = 200;
/// Maximum length of a cached ad hoc statement, in bytes.
const UNKNOWN_BYTES_MAX: usize = 4_000;

pub(crate) struct Statements {
    connection: &'static Connection,
    /// The cached statements, keyed by SQL length, which is faster to compare than the text.
    cache: RefCell<BTreeMap<usize, Vec<Rc<Prepared>>>>,
    unknown_count: Cell<usize>,
    /// The module's statements that are invalid for the current schema.
    pub(crate) faults: RefCell<Vec<Fault>>,
}

struct Prepared {
    sql: String,
    statement: RefCell<Statement<'static>>,
    changes_schema: bool,
    is_known: bool,
}

/// A statement of the module that is invalid for the current schema.
#[derive(Clone, PartialEq, Serialize)]
pub(crate) struct Fault {
    sql: String,
    pub(crate) at: String,
    pub(crate) error: String,
}

/// Runs `run` with the prepared statement for `sql`, in the current call's transaction. Calls may nest.
///
/// # Errors
/// If the statement can't be prepared, or would write in a query. Also any error of `run`.
pub fn with_statement<T>(sql: &str, run: impl FnOnce(&mut Statement<'_>) -> Result<T>) -> Result<T> {
    fatal_error()?;
    let database = call::database();
    let prepared = database.guard(|| database.statements.find_or_prepare(sql, false));
    // A schema change may make the statement valid, so a live query must be re-evaluated.
    let mut prepared = prepared.inspect_err(|_| depends_on_everything())?;
    if prepared.changes_schema && !database.has_begun() {
        // A pragma takes effect when prepared, and some pragmas last only for a transaction. So prepare it again inside
        // one.
        database.begin()?;
        prepared = database.guard(|| database.statements.find_or_prepare(sql, false))?;
    }
    let mut statement = prepared.statement.borrow_mut();
    if !statement.readonly() || prepared.changes_schema {
        database.begin()?;
    }
    dependencies::announce_read();
    let result = database.guard(|| run(&mut statement));
    statement.clear_bindings();
    result
}

impl Statements {
    pub(crate) fn new(connection: &'static Connection) -> Self {
        Self { connection, cache: RefCell::default(), unknown_count: Cell::new(0), faults: RefCell::default() }
    }

    /// Prepares the module's statements, and records the invalid statements in `faults`.
    pub(crate) fn prepare_known(&self, known: &[StatementText]) {
        for text @ StatementText { sql, at, .. } in known {
            let prepared = call::written_by(Author::Inspection, || self.find_or_prepare(sql, true));
            if let Err(error) = prepared.and_then(|prepared| check_uses(&prepared, text)) {
                self.faults.borrow_mut().push(Fault { sql: sql.clone(), at: at.clone(), error: error.into() });
            }
        }
    }

    /// Fails if a statement of the module is invalid for the schema, unless `is_excused` accepts its fault. `create`,
    /// `alter` and `drop` are always excused, as they may be valid only at the time they run.
    pub(crate) fn check_fit(&self, is_excused: impl Fn(&Fault) -> bool) -> Result<()> {
        let counts =
            |fault: &&Fault| !is_excused(fault) && !script::begins_with(&fault.sql, &["create", "alter", "drop"]);
        let Some(Fault { sql, at, error }) = self.faults.borrow().iter().find(counts).cloned() else { return Ok(()) };
        let sql = Vec::from_iter(sql.split_whitespace()).join(" ");
        Err(Error::new(format!("the schema doesn't fit the module: {at}: {error}, in: {sql:.300}")))
    }

    /// Returns a cached statement for `sql` that isn't in use, or else prepares a new statement.
    fn find_or_prepare(&self, sql: &str, is_known: bool) -> Result<Rc<Prepared>> {
        let is_idle = |prepared: &&Rc<Prepared>| is_same_text(&prepared.sql, sql) && Rc::strong_count(prepared) == 1;
        if let Some(cached) = self.cache.borrow().get(&sql.len()).and_then(|similar| similar.iter().find(is_idle)) {
            return Ok(cached.clone());
        }
        // Few statements outlast the query that prepares them, and SQLite's lookaside allocator dirties fewer pages.
        let flags = if call::is_query() { PrepFlags::empty() } else { PrepFlags::SQLITE_PREPARE_PERSISTENT };
        let (statement, Effects { changes_schema, has_pragma }) =
            Effects::during(|| self.connection.prepare_with_flags(&script::hide_limits(sql), flags));
        let prepared = Rc::new(Prepared { sql: sql.into(), statement: statement?.into(), changes_schema, is_known });
        // The authorizer must see each use of a pragma, or of a statement that changes the schema.
        if !changes_schema && !has_pragma && (is_known || sql.len() <= UNKNOWN_BYTES_MAX) {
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

/// Compares eight bytes at a time. In a module, `==` compares byte by byte, which took 5 % of a small request.
fn is_same_text(one: &str, other: &str) -> bool {
    let [(words, rest), (other_words, other_rest)] = [one, other].map(|text| text.as_bytes().as_chunks());
    let is_same = |(word, other): (&[u8; 8], &[u8; 8])| u64::from_ne_bytes(*word) == u64::from_ne_bytes(*other);
    one.len() == other.len() && words.iter().zip(other_words).all(is_same) && rest == other_rest
}

/// Checks that the `sql!` at the source location `at` passes the right number of parameters, and that the result
/// columns match `rows`.
fn check_uses(prepared: &Prepared, StatementText { at, rows, .. }: &StatementText) -> Result<()> {
    rows.check(&Vec::from_iter(prepared.statement.borrow().column_names()))?;
    let is_here = |used: &&Registered| used.sql == prepared.sql && *at == format!("{}:{}", used.file, used.line);
    let mut uses = inventory::iter::<Registered>().filter(is_here);
    uses.try_for_each(|used| check_parameter_count(prepared.statement.borrow().parameter_count(), used.parameters))
}

pub(crate) fn check_parameter_count(expected: usize, given: usize) -> Result<()> {
    if expected == given {
        return Ok(());
    }
    Err(Error::new(format!("wrong number of parameters: the SQL has {expected}, but gets {given}")))
}
