//! Tables: SQLite within the module. Needs the feature `sql`.
//!
//! `#[service(tables = "migrations")]` gives a service a database, whose schema the folder's files `NUMBER_name.sql`
//! create. Methods, their helper functions, `#[init]` and conversions of earlier states use it by
//! [`sql!`](crate::sql!):
//!
//! ```ignore
//! fn order(&self, id: i64) -> sql::Result<Order> {
//!     sql!("select id, customer, total from orders where id = ?", id).fetch_one()
//! }
//! ```
//!
//! Cargo notices a new file in the folder only if the crate's `build.rs` prints `cargo::rerun-if-changed=migrations`.
//!
//! # Values
//!
//! Serde converts parameters and rows. A struct takes a row's columns by their names, and a tuple by their positions.
//! Other types take the only column.
//!
//! | Rust | SQL |
//! |---|---|
//! | integers, `bool` | integer |
//! | [`Time`](crate::Time) | integer of milliseconds since 1970 |
//! | `f32`, `f64` | real |
//! | strings, variants without data | text |
//! | `Vec<u8>`, `[u8; N]` | blob |
//! | `None` | null |
//! | structs, lists, maps, variants with data | text with JSON |
//!
//! # Transactions
//!
//! Each request or timer is one transaction, which an `Err` rolls back. A statement that fails has no effect, unless it
//! says `or fail`, and the method may go on. But if SQLite can't undo the statement alone, the request is refused even
//! if the method handles the error: after `or rollback`, or if the statement has already changed more than 1 MiB of
//! pages. A violation of a deferred foreign key refuses the request too. Queries can't write.
//!
//! Time and `random()` come from the log, and the local time is UTC. Migrations, `#[init]` and conversions get them
//! from the entry of their [`setup`](crate::setup).
//!
//! # Live queries
//!
//! A node evaluates a live query again only after a write to a key that the query has looked up, or to a table that it
//! has scanned. That requires that the query can't have read anything else: its body doesn't use `self`, or the state
//! has no fields. Other queries are evaluated after every log entry, unless they declare their dependencies on fields
//! with [`depends_on`](crate::depends_on).

#[cfg_attr(not(feature = "accounts"), path = "sql/no_accounts.rs")]
pub(crate) mod accounts;
mod call;
mod database;
mod error;
mod import;
mod json;
mod migrations;
mod operator;
mod operator_script;
mod schema;
mod statements;
mod storage;
mod tables;

use std::borrow::Cow;

#[doc(hidden)]
pub use inventory;
pub use rusqlite;

use self::migrations::migration_text::MigrationText;
pub(crate) use self::tables::Tables;
#[doc(hidden)]
pub use self::{
    call::{ReadOnly, has_only_read},
    migrations::migration_text::has_steps,
    statements::{
        columns::{RowUse, find_column, is_similar, json_text},
        dependencies::follow_tables,
        forms::record_forms,
        functions::{changes, last_insert_rowid, total_changes},
        prepared::with_statement,
        rules::lock_workflow_tables,
        trap_site::TrapSite,
    },
    tables::plan_setup,
};
pub use self::{
    error::{Error, ErrorKind, Result},
    statements::query::{Query, query, with_connection},
};

/// Creates a [`Query`](crate::sql::Query) from one statement and its parameters, which are borrowed.
///
/// The module prepares all these statements in advance, and `replicator module check` reports statements that are
/// invalid for the schema.
#[macro_export]
macro_rules! sql {
    ($text:expr $(, $parameter:expr)* $(,)?) => {{
        $crate::sql::inventory::submit! {
            $crate::sql::Registered {
                sql: $text,
                file: ::core::file!(),
                line: ::core::line!(),
                parameters: <[&str]>::len(&[$(::core::stringify!($parameter)),*]),
            }
        }
        $crate::sql::query($text)$(.bind(&$parameter))*
    }};
}

/// A use of [`sql!`](crate::sql!) anywhere in the program.
#[doc(hidden)]
#[derive(Debug)]
pub struct Registered {
    pub sql: &'static str,
    pub file: &'static str,
    pub line: u32,
    /// Number of the parameters that are given.
    pub parameters: usize,
}

inventory::collect!(Registered);

/// The migrations and statements of a module.
#[doc(hidden)]
#[derive(Debug)]
pub struct Definition {
    /// In the order in which they run.
    pub migrations: Vec<Migration>,
    /// The statements to prepare in advance.
    pub statements: Vec<StatementText>,
    /// Whether all `statements` belong to this service. False in native tests, where several services share one
    /// registry.
    pub owns_statements: bool,
    /// `Some` if the service has accounts, which the database then stores.
    pub accounts: Option<UserIds>,
}

/// The form of the user that a new account gets at its sign-up.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserIds {
    /// `account:Ann`
    Named,
    /// `account:#17`
    Numbered,
}

/// A file with statements that change the schema.
#[doc(hidden)]
#[derive(Debug)]
pub struct Migration {
    pub number: u64,
    pub name: String,
    pub sql: Cow<'static, str>,
}

/// A SQL statement, and its source location as `FILE:LINE`.
#[doc(hidden)]
#[derive(Debug)]
pub struct StatementText {
    pub sql: String,
    pub at: String,
    pub rows: RowUse,
}

impl Definition {
    /// Builds a definition from `(number, name, sql)` migrations and all registered uses of [`sql!`](crate::sql!).
    #[must_use]
    pub fn embedded(migrations: &[(u64, &str, &'static str)], accounts: Option<UserIds>) -> Self {
        #[cfg(target_arch = "wasm32")]
        {
            unsafe extern "C" {
                fn __wasm_call_ctors();
            }
            // SAFETY: the linker defines this function. The constructors of `inventory` may run more than once.
            unsafe { __wasm_call_ctors() };
        }
        let mut registered: Vec<&Registered> = inventory::iter::<Registered>().collect();
        registered.sort_by_key(|statement| (statement.file, statement.line, statement.sql));
        let statements = registered.iter().map(|Registered { sql, file, line, .. }| StatementText {
            sql: (*sql).into(),
            at: format!("{file}:{line}"),
            rows: RowUse::Unknown,
        });
        let migrations =
            migrations.iter().map(|&(number, name, sql)| Migration { number, name: name.into(), sql: sql.into() });
        Self {
            migrations: migrations.collect(),
            statements: statements.collect(),
            owns_statements: cfg!(target_arch = "wasm32"),
            accounts,
        }
    }

    /// Returns the migrations without trailing empty files. The author is still writing those files, and couldn't edit
    /// them once they were applied.
    fn written_migrations(&self) -> &[Migration] {
        let is_written = |migration: &Migration| !MigrationText::of(migration).is_empty();
        &self.migrations[..self.migrations.iter().rposition(is_written).map_or(0, |last| last + 1)]
    }

    /// Returns the field `tables` of the module's interface.
    pub(crate) fn describe(&self) -> serde_json::Value {
        let names: Vec<&str> = self.written_migrations().iter().map(|migration| migration.name.as_str()).collect();
        serde_json::json!({ "migrations": names })
    }
}
