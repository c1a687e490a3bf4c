//! Overrides the SQL functions whose results depend on a connection's history, such as `random()` and `changes()`. A
//! swap opens a new connection, which must not change any results.

use rusqlite::{Connection, functions::FunctionFlags, limits::Limit};

use crate::sql::call;

const FLAGS: FunctionFlags = FunctionFlags::SQLITE_UTF8.union(FunctionFlags::SQLITE_INNOCUOUS);

pub(crate) fn register(connection: &Connection) -> rusqlite::Result<()> {
    connection.create_scalar_function(c"random", 0, FLAGS, |_| {
        let mut bytes = [0; 8];
        call::fill_randomly(&mut bytes);
        // As in SQLite, `abs(random())` never overflows.
        Ok(i64::from_le_bytes(bytes).max(-i64::MAX))
    })?;
    let bytes_max = i64::from(connection.limit(Limit::SQLITE_LIMIT_LENGTH)?);
    connection.create_scalar_function(c"randomblob", 1, FLAGS, move |arguments| {
        let len = number(arguments.get_raw(0)).map_or(1, |len| (len as i64).max(1));
        if len > bytes_max {
            return Err(rusqlite::Error::UserFunctionError("string or blob too big".into()));
        }
        let mut bytes = vec![0; len as usize];
        call::fill_randomly(&mut bytes);
        Ok(bytes)
    })?;
    connection.create_scalar_function(c"changes", 0, FLAGS, |_| Ok(changes() as i64))?;
    connection.create_scalar_function(c"total_changes", 0, FLAGS, |_| Ok(total_changes() as i64))?;
    #[cfg(not(target_arch = "wasm32"))]
    native::add_math(connection)?;
    Ok(())
}

/// Returns how many rows the last insert, update or delete of this call has changed.
#[must_use]
pub fn changes() -> u64 {
    let database = call::database();
    if database.call_changes() == 0 { 0 } else { database.connection.changes() }
}

/// Returns how many rows this call has changed so far, also by triggers and foreign key actions.
#[must_use]
pub fn total_changes() -> u64 {
    call::database().call_changes()
}

/// Returns the id of the last row that this call has inserted, or 0.
#[must_use]
pub fn last_insert_rowid() -> i64 {
    call::database().connection.last_insert_rowid()
}

fn number(value: rusqlite::types::ValueRef<'_>) -> Option<f64> {
    match value {
        rusqlite::types::ValueRef::Integer(integer) => Some(integer as f64),
        rusqlite::types::ValueRef::Real(real) => Some(real),
        other => other.as_str().ok()?.trim().parse().ok(),
    }
}

/// Native tests use the SQLite that rusqlite builds, which has other options than `sqlite/module.c`.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) mod native {
    use std::{f64::consts::PI, ptr};

    use rusqlite::{
        Connection, ffi,
        functions::FunctionFlags,
        types::{Value, ValueRef},
    };

    use super::{FLAGS, number};

    type Unary = (&'static str, fn(f64) -> f64);
    type Binary = (&'static str, fn(f64, f64) -> f64);

    const ROUNDING: [Unary; 4] =
        [("ceil", f64::ceil), ("ceiling", f64::ceil), ("floor", f64::floor), ("trunc", f64::trunc)];
    #[rustfmt::skip]
    const UNARY: [Unary; 20] = [
        ("acos", f64::acos), ("acosh", f64::acosh), ("asin", f64::asin), ("asinh", f64::asinh), ("atan", f64::atan),
        ("atanh", f64::atanh), ("cos", f64::cos), ("cosh", f64::cosh), ("sin", f64::sin), ("sinh", f64::sinh),
        ("tan", f64::tan), ("tanh", f64::tanh), ("degrees", f64::to_degrees), ("radians", f64::to_radians),
        ("exp", f64::exp), ("sqrt", f64::sqrt), ("ln", |x| positive(x).ln()), ("log", |x| positive(x).log10()),
        ("log10", |x| positive(x).log10()), ("log2", |x| positive(x).log2()),
    ];
    const BINARY: [Binary; 5] = [
        ("atan2", f64::atan2),
        ("log", |base, x| positive(x).ln() / positive(base.ln())),
        ("mod", |x, y| x % y),
        ("pow", f64::powf),
        ("power", f64::powf),
    ];

    /// Returns NaN, which SQLite turns into null, unless `x` is positive.
    fn positive(x: f64) -> f64 {
        if x > 0.0 { x } else { f64::NAN }
    }

    /// Adds the math functions.
    pub(super) fn add_math(connection: &Connection) -> rusqlite::Result<()> {
        let flags = FLAGS | FunctionFlags::SQLITE_DETERMINISTIC;
        connection.create_scalar_function("pi", 0, flags, |_| Ok(PI))?;
        for (name, round) in ROUNDING {
            connection.create_scalar_function(name, 1, flags, move |arguments| match arguments.get_raw(0) {
                ValueRef::Integer(integer) => Ok(Value::Integer(integer)),
                other => Ok(number(other).map_or(Value::Null, |x| Value::Real(round(x)))),
            })?;
        }
        for (name, function) in UNARY {
            connection.create_scalar_function(name, 1, flags, move |arguments| {
                Ok(number(arguments.get_raw(0)).map(function))
            })?;
        }
        for (name, function) in BINARY {
            connection.create_scalar_function(name, 2, flags, move |arguments| {
                Ok(number(arguments.get_raw(0)).zip(number(arguments.get_raw(1))).map(|(x, y)| function(x, y)))
            })?;
        }
        Ok(())
    }

    /// Unregisters the virtual table modules that the wasm build of SQLite lacks. Call this before the connection reads
    /// the schema, or it still protects their shadow tables.
    pub(in crate::sql) fn remove_virtual_tables(connection: &Connection) {
        for name in [c"dbstat", c"fts3", c"fts4", c"fts4aux", c"fts3tokenize"] {
            // SAFETY: the connection is open, and a null pointer removes the module.
            unsafe {
                ffi::sqlite3_create_module_v2(connection.handle(), name.as_ptr(), ptr::null(), ptr::null_mut(), None)
            };
        }
    }
}
