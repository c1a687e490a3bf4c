//! Runs a script as `sqlite3` would: a migration, an operator's statements, or a dump of rows.
//!
//! The whole script is one transaction of the framework, so SQLite doesn't run its `begin` and `commit`. The runner
//! still tracks them, because `pragma foreign_keys` is a no-op within a transaction. For example, the deletion in
//! `pragma foreign_keys = on; begin; pragma foreign_keys = off; delete from parent; commit` cascades.

use rusqlite::Statement;

use super::{
    rules::{Author, Seen},
    script,
};
use crate::sql::{
    Error, Result,
    call::{self, CALL},
    database::Database,
    import::missing_modules,
    migrations::{
        backfills,
        losses::Losses,
        orphans::{Orphan, Orphans},
        quoted_texts::QuotedTexts,
    },
    schema,
};

/// Runs the scripts of one migration run, import or operator request, and collects data for the caller's final checks.
pub(crate) struct Runner<'a> {
    pub(crate) database: &'a Database,
    /// None if SQLite checks all foreign keys itself.
    pub(crate) orphans: Option<Orphans>,
    pub(crate) losses: Losses,
    /// Records double-quoted string literals in migrations. None for other scripts.
    pub(crate) quoted_texts: Option<QuotedTexts>,
    transaction: ScriptTransaction,
}

/// A statement of a script that is ready to run.
pub(crate) struct Prepared<'a> {
    pub(crate) statement: Statement<'a>,
    pub(crate) sql: &'a str,
    pub(crate) seen: &'a Seen,
    /// The line in which the statement begins, from 1.
    pub(crate) line: usize,
}

type Execute<'a> = &'a mut dyn FnMut(Prepared<'_>) -> Result<()>;

impl<'a> Runner<'a> {
    pub(crate) fn new(database: &'a Database, orphans: Option<Orphans>, refuses_losses: bool) -> Self {
        let (losses, transaction) = (Losses::new(refuses_losses), ScriptTransaction::default());
        Self { database, orphans, losses, quoted_texts: None, transaction }
    }

    /// Prepares each statement of `text`, and passes it to `execute`. An error is returned with its line number.
    pub(crate) fn run(&mut self, text: &str, execute: Execute<'_>) -> Result<(), (usize, Error)> {
        self.transaction = ScriptTransaction::default();
        let author = if call::is_query() { Author::Application } else { Author::Script };
        let may_undo = !call::is_query() && script::has_word(text, "rollback");
        CALL.with(|call| call.keeps_journal.set(may_undo));
        let (database, mut line, mut counted) = (self.database, 1, 0);
        for (start, sql) in script::statements(text).filter(|(_, sql)| !database.defer_vacuum(sql)) {
            (line, counted) = (line + text[counted..start].matches('\n').count(), start);
            if let Some(texts) = &mut self.quoted_texts {
                call::written_by(author, || texts.inspect_new_column(&database.connection, sql, line));
            }
            call::written_by(author, || match Seen::during(|| self.prepare(sql, line)) {
                (Ok(statement), seen) => {
                    self.run_one(Prepared { statement, sql, seen: &seen, line }, execute).map_err(|error| (line, error))
                }
                (Err(error), _) if is_made_by_sqlite(sql, &error) => Ok(()),
                (Err(error), _) => {
                    let offset = if let rusqlite::Error::SqlInputError { offset, .. } = error { offset } else { 0 };
                    let line = line + sql.get(..offset as usize).unwrap_or_default().matches('\n').count();
                    missing_modules::retry_drop(database, sql, error.into()).map_err(|error| (line, error))
                }
            })?;
        }
        // If the script kept a complete journal, force a reconnect, which frees the journal.
        CALL.with(|call| call.has_changed_schema.set(call.keeps_journal.take() || call.has_changed_schema.get()));
        Ok(())
    }

    fn prepare(&mut self, sql: &str, line: usize) -> rusqlite::Result<Statement<'a>> {
        let connection = &*self.database.connection;
        let Some(texts) = &mut self.quoted_texts else { return connection.prepare(sql) };
        texts.prepare(connection, sql, line)
    }

    fn run_one(&mut self, prepared: Prepared<'_>, execute: Execute<'_>) -> Result<()> {
        let (connection, sql, seen) = (&*self.database.connection, prepared.sql, prepared.seen);
        if let Some(are_on) = self.transaction.follow(sql) {
            self.database.set_foreign_keys(are_on)?;
        }
        backfills::check_schema_change(connection, sql, seen)?;
        self.orphans.iter_mut().try_for_each(|orphans| orphans.expect(self.database, sql, seen))?;
        self.losses.during(connection, (sql, seen), || execute(prepared))
    }

    /// Imports rows through `run`, and tracks cascading data loss and possible foreign key violations. `sql` inserts one
    /// row, and `seen` has the accesses of all statements in `run`.
    pub(crate) fn watch(&mut self, (sql, seen): (&str, &Seen), run: impl FnOnce() -> Result<()>) -> Result<()> {
        let connection = &*self.database.connection;
        if let Some(orphans) = &mut self.orphans {
            seen.touched().try_for_each(|table| orphans.touch(connection, table))?;
        }
        self.losses.during(connection, (sql, seen), run)
    }

    /// Fails if the last script ended inside a transaction, which `sqlite3` would roll back. Not used for migrations,
    /// as migration tools commit for them.
    pub(crate) fn check_committed(&self) -> Result<()> {
        match self.transaction.is_open() {
            true => Err(Error::new("the statements end within a transaction, so nothing was changed: add `commit`")),
            false => Ok(()),
        }
    }

    /// Returns a foreign key violation that the scripts have introduced so far, if any.
    pub(crate) fn find_orphan(&mut self) -> Result<Option<Orphan>> {
        self.orphans.as_mut().map_or(Ok(None), |orphans| orphans.find_new(&self.database.connection))
    }
}

pub(crate) fn run_to_end(statement: &mut Statement<'_>) -> Result<()> {
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

/// Whether `sql` failed because it creates a table that SQLite manages itself. The output of `.schema` has such
/// statements.
fn is_made_by_sqlite(sql: &str, error: &rusqlite::Error) -> bool {
    error.to_string().strip_prefix("object name reserved for internal use: ").is_some_and(|name| {
        let is_shadow = !name.starts_with("sqlite_")
            && ["CREATE TABLE IF NOT EXISTS", "CREATE TABLE '"].iter().any(|start| sql.starts_with(start));
        is_shadow || name.starts_with("sqlite_sequence") || name.starts_with("sqlite_stat")
    })
}

/// The transaction that `sqlite3` would have open after the statements so far.
#[derive(Default)]
struct ScriptTransaction {
    has_begun: bool,
    /// Whether `sqlite3` would have foreign keys on. It begins without them.
    has_keys: bool,
    /// The names of the open savepoints, in lower case. A savepoint outside of `begin` opens a transaction too.
    savepoints: Vec<String>,
}

impl ScriptTransaction {
    /// Tracks the transaction state after `sql`. Returns the foreign key setting if `sql` is a `pragma foreign_keys`
    /// that takes effect.
    fn follow(&mut self, sql: &str) -> Option<bool> {
        let words = words_if_begins_with(sql, &["begin", "commit", "end", "savepoint", "release", "rollback"]);
        let named = self.savepoints.iter().rposition(|name| Some(name) == words.last());
        match (words.first().map(String::as_str), named) {
            (Some("begin"), _) => self.has_begun = true,
            (Some("commit" | "end"), _) => (self.has_begun, self.savepoints) = (false, Vec::new()),
            (Some("savepoint"), _) => self.savepoints.extend(words.last().cloned()),
            (Some("release"), Some(at)) => self.savepoints.truncate(at),
            (Some("rollback"), Some(at)) => self.savepoints.truncate(at + 1),
            _ => {}
        }
        // Within a transaction, `sqlite3` ignores the pragma, so it counts only if it repeats the current setting.
        self.has_keys = foreign_keys_setting(sql).filter(|are_on| !self.is_open() || *are_on == self.has_keys)?;
        Some(self.has_keys)
    }

    fn is_open(&self) -> bool {
        self.has_begun || !self.savepoints.is_empty()
    }
}

/// Returns the value that a `pragma foreign_keys = …` statement sets. None for any other statement.
pub(crate) fn foreign_keys_setting(sql: &str) -> Option<bool> {
    let words = words_if_begins_with(sql, &["pragma"]);
    let sign = words.iter().position(|word| word == "=" || word == "(").filter(|at| words[at - 1] == "foreign_keys")?;
    let value = words[sign + 1..].iter().find(|word| *word != "+")?;
    // SQLite treats every other value as "off".
    Some(["on", "yes", "true"].contains(&&**value) || value.bytes().take_while(u8::is_ascii_digit).any(|it| it != b'0'))
}

/// Returns the tokens of `sql`, unquoted and in lower case, if it begins with one of `verbs`. Otherwise the result is
/// empty.
fn words_if_begins_with(sql: &str, verbs: &[&str]) -> Vec<String> {
    let sql = if script::begins_with(sql, verbs) { sql } else { "" };
    script::tokens(sql).map(|(_, token)| schema::unquoted(token).to_ascii_lowercase()).collect()
}
