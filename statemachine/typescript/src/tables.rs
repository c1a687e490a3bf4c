//! The migrations and the statements that the build has found.

use serde::Deserialize;
use service::sql::{Definition, Migration, RowUse, StatementText, UserIds};

/// SQL keywords that can be followed by a value.
const BEFORE_VALUES: [&str; 15] = [
    "and", "between", "else", "glob", "is", "like", "limit", "match", "not", "offset", "or", "select", "then", "when",
    "where",
];

#[derive(Deserialize)]
pub(crate) struct Tables {
    migrations: Vec<File>,
    statements: Vec<Statement>,
}

#[derive(Deserialize)]
struct File {
    number: u64,
    name: String,
    sql: String,
}

#[derive(Deserialize)]
struct Statement {
    /// The text, with a `?` for each `${…}`.
    sql: String,
    at: String,
    rows: RowUse,
}

impl Statement {
    /// Whether every `?` is in a value position. Any other `?` stands for a nested fragment, so the text is incomplete.
    fn has_only_values(&self) -> bool {
        self.sql.match_indices('?').all(|(at, _)| {
            let before = self.sql[..at].trim_end();
            let word = before.rsplit(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or("");
            before.ends_with(['=', '<', '>', '(', ',', '+', '-', '*', '/', '%', '|', '&'])
                || BEFORE_VALUES.iter().any(|known| word.eq_ignore_ascii_case(known))
        })
    }
}

impl Tables {
    pub(crate) fn has_steps(&self) -> bool {
        self.migrations.iter().any(|file| service::sql::has_steps(&file.sql))
    }

    /// Drops the statements that contain fragments, because they can't be prepared in advance.
    pub(crate) fn without_fragments(mut self) -> Self {
        self.statements.retain(Statement::has_only_values);
        self
    }

    pub(crate) fn migration_names(&self) -> Vec<&str> {
        self.migrations.iter().map(|file| file.name.as_str()).collect()
    }

    pub(crate) fn definition(&'static self, accounts: Option<UserIds>) -> Definition {
        let migration = |file: &'static File| Migration {
            number: file.number,
            name: file.name.clone(),
            sql: file.sql.as_str().into(),
        };
        let statement = |Statement { sql, at, rows }: &Statement| StatementText {
            sql: sql.clone(),
            at: at.clone(),
            rows: rows.clone(),
        };
        Definition {
            migrations: self.migrations.iter().map(migration).collect(),
            statements: self.statements.iter().map(statement).collect(),
            owns_statements: true,
            accounts,
        }
    }
}
