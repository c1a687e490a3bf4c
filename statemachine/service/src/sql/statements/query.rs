//! The functions with which a service runs statements.

use rusqlite::{Connection, Row, types::Value};
use serde::{Serialize, de::DeserializeOwned};

use super::{dependencies, forms::record_forms, parameters, rows};
use crate::{
    sql::{
        Error, Result, call,
        database::{fatal_error, prevent_commit},
        operator, with_statement,
    },
    time::in_sql_form,
};

/// A statement with its parameters.
#[derive(Debug)]
#[must_use = "a statement runs only by `execute`, `fetch_…` or `for_each`"]
pub struct Query<'a> {
    sql: &'a str,
    parameters: Result<Vec<Value>>,
    /// The indexes of the parameters that have a [`Time`](crate::Time).
    times: Vec<usize>,
}

/// Creates a query from text that is only known at run time. Prefer [`sql!`](crate::sql!), whose statements are
/// checked and prepared in advance. Never put users' values into the text: [bind](Query::bind) them.
pub fn query(sql: &str) -> Query<'_> {
    Query { sql, parameters: Ok(Vec::new()), times: Vec::new() }
}

/// Gives `run` rusqlite's connection, within the current call's transaction.
///
/// `run` may use interfaces of SQLite that the framework doesn't track. So a live query that calls this function is
/// re-evaluated after every log entry, and a request that calls it invalidates all live queries that read tables. The
/// connection is replaced after a swap or a change of the schema: create SQL functions of your own before each use, and
/// leave its hooks alone.
///
/// # Errors
/// Any error of `run`.
pub fn with_connection<T>(run: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
    fatal_error()?;
    let database = call::database();
    if call::is_query() {
        database.end_idle_transaction()?;
    } else {
        database.begin()?;
    }
    dependencies::announce_anything();
    database.guard(|| run(&database.connection))
}

impl Query<'_> {
    /// Adds the next parameter.
    pub fn bind<T: Serialize + ?Sized>(mut self, value: &T) -> Self {
        if let Ok(values) = &mut self.parameters {
            let (converted, is_time) = in_sql_form(|| parameters::convert(value));
            self.times.extend(is_time.then_some(values.len()));
            match converted {
                Ok(value) => values.push(value),
                Err(error) => self.parameters = Err(error.at(format_args!("parameter {}", values.len() + 1))),
            }
        }
        self
    }

    /// Runs the statement, and returns how many rows it has inserted, updated or deleted.
    ///
    /// # Errors
    /// If the statement fails.
    pub fn execute(self) -> Result<u64> {
        call::database().count_changes(|| self.run(&mut |_| Ok(true)))
    }

    /// Returns the first row.
    ///
    /// # Errors
    /// If the statement fails, or the row can't be converted to `T`. [`ErrorKind::NoRow`](crate::sql::ErrorKind) if
    /// there is none.
    pub fn fetch_one<T: DeserializeOwned>(self) -> Result<T> {
        self.fetch_optional()?.ok_or_else(Error::no_row)
    }

    /// Returns the first row, if there is one.
    ///
    /// # Errors
    /// If the statement fails, or the row can't be converted to `T`.
    pub fn fetch_optional<T: DeserializeOwned>(self) -> Result<Option<T>> {
        let mut first = None;
        self.run(&mut |row| {
            first = Some(rows::convert(row)?);
            Ok(false)
        })?;
        Ok(first)
    }

    /// Returns all rows.
    ///
    /// # Errors
    /// If the statement fails, or a row can't be converted to `T`.
    pub fn fetch_all<T: DeserializeOwned>(self) -> Result<Vec<T>> {
        let mut all = Vec::new();
        self.for_each(|row| all.push(row))?;
        Ok(all)
    }

    /// Passes each row to `visit`, which may run other statements.
    ///
    /// # Errors
    /// If the statement fails, or a row can't be converted to `T`.
    pub fn for_each<T: DeserializeOwned>(self, mut visit: impl FnMut(T)) -> Result<()> {
        self.run(&mut |row| {
            visit(rows::convert(row)?);
            Ok(true)
        })
    }

    /// Runs the statement, and passes rows to `visit` as long as it returns true.
    fn run(self, visit: &mut dyn FnMut(&Row<'_>) -> Result<bool>) -> Result<()> {
        let parameters = self.parameters?;
        record_forms(self.sql, &parameters, &self.times);
        with_statement(self.sql, |statement| {
            operator::bind(statement, &parameters)?;
            let is_write = !statement.readonly();
            let mut rows = statement.raw_query();
            while let Some(row) = rows.next()? {
                // A statement with `returning` makes all its changes before its first row, so an error in `visit` must
                // prevent the commit.
                let keep_error = |error: &Error| _ = is_write.then(|| prevent_commit(error.clone()));
                if !visit(row).inspect_err(keep_error)? {
                    while is_write && rows.next()?.is_some() {}
                    break;
                }
            }
            Ok(())
        })
    }
}
