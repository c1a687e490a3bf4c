//! The migrations and the statements that the build has found.

use serde::Deserialize;
use service::sql::{Definition, Migration, StatementText};

/// Words after which a statement expects a value.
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
    name: String,
    sql: String,
}

#[derive(Deserialize)]
struct Statement {
    /// The text, with a `?` for each `${…}`.
    sql: String,
    at: String,
}

impl File {
    fn number(&self) -> Option<u64> {
        self.name.split(['_', '-', '.']).next()?.parse().ok()
    }
}

impl Statement {
    /// Whether each `?` is where a value may be. Others stand for fragments, so the text isn't the whole statement.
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
    /// Sorts the migrations, and drops the statements that can't be prepared in advance.
    pub(crate) fn checked(mut self) -> Result<Self, String> {
        if let Some(file) = self.migrations.iter().find(|file| file.number().is_none()) {
            return Err(format!("the migration {} needs a number, as in 001_tables.sql", file.name));
        }
        self.migrations.sort_by_key(File::number);
        if let Some(pair) = self.migrations.windows(2).find(|pair| pair[0].number() == pair[1].number()) {
            return Err(format!("the migrations {} and {} have the same number", pair[0].name, pair[1].name));
        }
        self.statements.retain(Statement::has_only_values);
        Ok(self)
    }

    pub(crate) fn migration_names(&self) -> Vec<&str> {
        self.migrations.iter().map(|file| file.name.as_str()).collect()
    }

    pub(crate) fn definition(&'static self) -> Definition {
        let migration = |file: &'static File| Migration {
            number: file.number().expect("the name was checked"),
            name: file.name.clone(),
            sql: file.sql.as_str().into(),
        };
        let statement = |Statement { sql, at }: &Statement| StatementText { sql: sql.clone(), at: at.clone() };
        Definition {
            migrations: self.migrations.iter().map(migration).collect(),
            statements: self.statements.iter().map(statement).collect(),
        }
    }
}
