//! Detects double-quoted words that a migration uses as string literals, which SQLite allows in other applications.
//!
//! For example, `lower("nmae")` uses the string `nmae` if no column has that name. Each statement is first prepared
//! with such literals disabled. SQLite then rejects the statement, and names one offending word.

use rusqlite::{Connection, Statement, config::DbConfig};

use crate::sql::{
    Error, Result,
    schema::{self, quoted},
    statements::script,
};

/// Maximum number of words listed in the warning for one migration.
const NAMED_MAX: usize = 5;

/// For each statement with double-quoted string literals: its line, and one such literal.
#[derive(Default)]
pub(crate) struct QuotedTexts(Vec<(usize, String)>);

impl QuotedTexts {
    /// Prepares a statement, and records it if it has a double-quoted string literal.
    pub(crate) fn prepare<'a>(
        &mut self,
        connection: &'a Connection,
        sql: &str,
        line: usize,
    ) -> rusqlite::Result<Statement<'a>> {
        // `alter table` reparses the existing schema while it runs, which may contain double-quoted string literals.
        allow(connection, script::begins_with(sql, &["alter"]))?;
        connection.prepare(sql).or_else(|strict| {
            let word = Error::from(strict).to_string().split('"').nth(1).unwrap_or_default().to_owned();
            allow(connection, true)?;
            connection.prepare(sql).inspect(|_| self.0.push((line, word)))
        })
    }

    /// Records `sql` if it adds a column whose definition has a double-quoted string literal. SQLite never rejects that
    /// in `alter table`, so this prepares an equivalent `create table`.
    pub(crate) fn inspect_new_column(&mut self, connection: &Connection, sql: &str, line: usize) {
        let tokens = Vec::from_iter(script::tokens(if script::begins_with(sql, &["alter"]) { sql } else { "" }));
        let around_add = tokens.windows(3).find(|three| three[1].1.eq_ignore_ascii_case("add"));
        let Some(&[(_, table), _, (at, next)]) = around_add else { return };
        let added = &sql[at + if next.eq_ignore_ascii_case("column") { next.len() } else { 0 }..];
        if added.contains('"') && added.contains('(') {
            // Ignore errors here: the real statement reports them.
            let old = schema::columns(connection, &schema::unquoted(table)).unwrap_or_default();
            let old = Vec::from_iter(old.iter().map(|column| quoted(&column.name))).join(", ");
            _ = self.prepare(connection, &format!("create temp table {table} ({old}, {added}\n)"), line);
        }
    }

    /// Restores the connection's settings after the migration `name`. Returns a warning if the migration used
    /// double-quoted string literals.
    pub(crate) fn finish(self, connection: &Connection, name: &str) -> Result<Option<String>> {
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, true)?;
        let named = self.0.iter().take(NAMED_MAX).map(|(line, word)| format!("\"{word:.40}\" (line {line})"));
        Ok((!self.0.is_empty()).then(|| {
            format!(
                "{name} has words in double quotes that name no column, and so become texts, such as {}. At most one \
                 word of each statement is named: put texts in single quotes, and see if a misspelt column remains",
                Vec::from_iter(named).join(", ")
            )
        }))
    }
}

fn allow(connection: &Connection, is_allowed: bool) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, is_allowed)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, is_allowed).map(drop)
}
