//! The error of a statement.

use std::{borrow::Cow, ffi::c_int, fmt};

use rusqlite::ffi;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{call::CALL, statements::script};

/// The result of a statement.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a SQL statement. Clients receive it as a string, and errors with the same message are equal.
///
/// `?` converts it to `String`. For your own error type, implement `From<sql::Error>`.
#[derive(Debug, Clone)]
pub struct Error {
    kind: ErrorKind,
    /// SQLite's extended result code. `SQLITE_ERROR` if the error doesn't come from SQLite.
    code: c_int,
    message: String,
    /// Whether the module's memory is full.
    pub(super) lacks_memory: bool,
}

/// The failures that a method may want to tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// [`fetch_one`](super::Query::fetch_one) has found no row.
    NoRow,
    /// Another row has the same primary key, or the same values in a unique index.
    Unique,
    /// A foreign key constraint has failed.
    ForeignKey,
    /// A column that is `not null` would be null.
    NotNull,
    /// A `check` constraint has failed.
    Check,
    /// A trigger has called `raise`.
    Raised,
    /// Any other failure, such as invalid SQL, or a row that can't be converted to the requested type.
    Other,
}

impl Error {
    /// Returns the kind of the failure.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the name of SQLite's [result code](https://sqlite.org/rescode.html), such as `SQLITE_CONSTRAINT_UNIQUE`.
    /// An error without a more specific code has `SQLITE_ERROR`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        macro_rules! named {
            ($($name:ident)*) => { [$((ffi::$name, stringify!($name))),*] };
        }
        let codes = named!(
            SQLITE_CONSTRAINT_CHECK SQLITE_CONSTRAINT_DATATYPE SQLITE_CONSTRAINT_FOREIGNKEY SQLITE_CONSTRAINT_NOTNULL
            SQLITE_CONSTRAINT_PRIMARYKEY SQLITE_CONSTRAINT_ROWID SQLITE_CONSTRAINT_TRIGGER SQLITE_CONSTRAINT_UNIQUE
            SQLITE_CONSTRAINT_VTAB SQLITE_CORRUPT_VTAB SQLITE_ERROR_MISSING_COLLSEQ SQLITE_LOCKED_VTAB
            SQLITE_ABORT SQLITE_AUTH SQLITE_CONSTRAINT SQLITE_CORRUPT SQLITE_FULL SQLITE_IOERR SQLITE_LOCKED
            SQLITE_MISMATCH SQLITE_NOMEM SQLITE_RANGE SQLITE_READONLY SQLITE_TOOBIG
        );
        let find = |code: c_int| codes.iter().find(|(known, _)| *known == code);
        // The low byte of an extended code is its primary code.
        find(self.code).or_else(|| find(self.code & 0xff)).map_or("SQLITE_ERROR", |(_, name)| name)
    }

    /// Creates an error of the kind [`ErrorKind::Other`].
    pub fn new(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Other, code: ffi::SQLITE_ERROR, message: message.into(), lacks_memory: false }
    }

    pub(super) fn no_row() -> Self {
        Self { kind: ErrorKind::NoRow, ..Self::new("no row was found") }
    }

    pub(super) fn read_only() -> Self {
        Self { code: ffi::SQLITE_READONLY, ..Self::new("a query is read-only: only a request can change the database") }
    }

    pub(super) fn memory_full() -> Self {
        let message = "the module's memory is full: delete rows, or raise `replicator limits --memory-pages`. If that is \
                       4 GiB already, see docs/operations/splitting.md";
        Self { code: ffi::SQLITE_FULL, lacks_memory: true, ..Self::new(message) }
    }

    /// Prefixes the message with the failure's location.
    pub(super) fn at(self, place: impl fmt::Display) -> Self {
        Self { message: format!("{place}: {}", self.message), ..self }
    }

    fn of_sqlite(error: ffi::Error, message: String) -> Self {
        let code = error.extended_code.get();
        let kind = match code {
            ffi::SQLITE_CONSTRAINT_UNIQUE | ffi::SQLITE_CONSTRAINT_PRIMARYKEY | ffi::SQLITE_CONSTRAINT_ROWID => {
                ErrorKind::Unique
            }
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY => ErrorKind::ForeignKey,
            // SQLite implements `on delete restrict` by a trigger.
            ffi::SQLITE_CONSTRAINT_TRIGGER if message == "FOREIGN KEY constraint failed" => ErrorKind::ForeignKey,
            ffi::SQLITE_CONSTRAINT_TRIGGER => ErrorKind::Raised,
            ffi::SQLITE_CONSTRAINT_NOTNULL => ErrorKind::NotNull,
            ffi::SQLITE_CONSTRAINT_CHECK => ErrorKind::Check,
            ffi::SQLITE_CONSTRAINT_COMMITHOOK => return Self::read_only(),
            ffi::SQLITE_FULL | ffi::SQLITE_NOMEM | ffi::SQLITE_IOERR_NOMEM => return Self::memory_full(),
            ffi::SQLITE_AUTH => {
                return Self { code, ..Self::new(CALL.with(|call| call.denial.take()).map_or(message, Into::into)) };
            }
            _ => ErrorKind::Other,
        };
        Self { kind, code, ..Self::new(message) }
    }
}

/// Whether `sql` is an `update` or `delete` whose syntax error at the byte `offset` is its `order by` or `limit`. Only
/// some builds of SQLite have these clauses.
fn is_limited_write(sql: &str, offset: c_int) -> bool {
    let tokens = Vec::from_iter(script::outer_tokens(sql));
    let is_one_of = |token: &str, words: [&str; 2]| words.iter().any(|word| token.eq_ignore_ascii_case(word));
    script::begins_with(sql, &["update", "delete", "with"])
        && tokens.iter().any(|(_, token)| is_one_of(token, ["update", "delete"]))
        && tokens.iter().any(|(at, token)| *at == offset as usize && is_one_of(token, ["order", "limit"]))
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        match error {
            rusqlite::Error::SqliteFailure(code, message) => {
                Self::of_sqlite(code, message.unwrap_or_else(|| code.to_string()))
            }
            rusqlite::Error::SqlInputError { msg, sql, offset, .. } if is_limited_write(&sql, offset) => Self::new(
                msg + "; an update or delete takes no `order by` or `limit`: write `where id in (select id from … limit …)`",
            ),
            rusqlite::Error::SqlInputError { error, msg, .. } => Self::of_sqlite(error, msg),
            rusqlite::Error::QueryReturnedNoRows => Self::no_row(),
            rusqlite::Error::MultipleStatement => Self::new("the text has several statements: run each by itself"),
            other => Self::new(other.to_string()),
        }
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.message
    }
}

impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        self.message == other.message
    }
}

impl Eq for Error {}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message.to_string())
    }
}

impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.message)
    }
}

impl<'de> Deserialize<'de> for Error {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::new)
    }
}

impl JsonSchema for Error {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}
