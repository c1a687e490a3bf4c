//! Checks a change that runs without foreign keys, such as the rebuild of a table: it must leave no new *orphan*, a row
//! that refers to a missing parent.
//!
//! An imported database may have orphans already. So orphans are listed before the change first touches a table, and
//! again at the end. An orphan is identified by its tables and the values of its key, because rowids change in a
//! rebuild. Only the touched tables and their children are read, and a statement that concerns no foreign key touches
//! no table.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::{Connection, config::DbConfig, ffi, params_from_iter, types::Value};

use crate::sql::{
    Error, Result, call,
    database::Database,
    schema::{self, quoted},
    statements::{
        rules::{Author, Seen},
        script,
    },
};

/// Maximum total length of the statements for one table that [`concerns_key`] inspects. Each inspection costs as much
/// fuel as several inserts, so a long list of rows gets one check of its table instead.
const INSPECTED_BYTES_MAX: usize = 100_000;

/// Tracks the foreign key violations that existed before a change, to detect new violations. All names are in lower
/// case.
pub(crate) struct Orphans {
    /// The tables from before the change.
    old_tables: BTreeSet<String>,
    /// The tables that existed at the last successful check. `touched` has the tables changed since then.
    checked: BTreeSet<String>,
    touched: BTreeSet<String>,
    /// The tables whose orphans are in `keys`.
    listed: BTreeSet<String>,
    /// Number of pre-existing orphans per `[child table, parent table, key values]`.
    keys: BTreeMap<[String; 3], u64>,
    /// Pre-existing "foreign key mismatch" errors, which later checks ignore.
    mismatches: BTreeSet<String>,
    /// Total length of the inspected statements, by their target table.
    inspected_bytes: BTreeMap<Option<String>, usize>,
}

pub(crate) struct Orphan {
    pub(crate) table: String,
    pub(crate) rowid: Option<i64>,
    parent: String,
    /// The columns of the foreign key.
    columns: Vec<String>,
    /// The values of the foreign key as SQL. Empty for a table without rowids.
    key: String,
}

impl From<Orphan> for Error {
    fn from(Orphan { table, rowid, parent, columns, key }: Orphan) -> Self {
        let row = rowid.map_or_else(|| "a row".to_owned(), |rowid| format!("the row {rowid}"));
        let key = if key.is_empty() { key } else { format!(" with the key {key}") }
            + ", by its column "
            + &columns.join(", ");
        Self::new(format!("FOREIGN KEY constraint failed: {row} of {table} refers to no row of {parent}{key}"))
    }
}

impl Orphans {
    pub(crate) fn new(connection: &Connection) -> Result<Self> {
        let (touched, listed, keys, mismatches, inspected_bytes) = Default::default();
        let old_tables = schema::names(connection)?;
        Ok(Self { checked: old_tables.clone(), old_tables, touched, listed, keys, mismatches, inspected_bytes })
    }

    /// Records the existing orphans of the tables that `sql` will change, unless it leaves all foreign keys alone. Call
    /// this before the statement runs.
    pub(crate) fn expect(&mut self, database: &Database, sql: &str, seen: &Seen) -> Result<()> {
        let only_adds_column = script::begins_with(sql, &["alter"])
            && script::has_word(sql, "add")
            && !script::has_word(sql, "references");
        if only_adds_column || seen.touched().all(|table| self.touched.contains(table)) {
            return Ok(());
        }
        let inspected_bytes = self.inspected_bytes.entry(seen.target.clone()).or_default();
        *inspected_bytes += sql.len();
        if seen.changes_schema || *inspected_bytes > INSPECTED_BYTES_MAX || concerns_key(database, sql, seen)? {
            seen.touched().try_for_each(|table| self.touch(&database.connection, table))?;
        }
        Ok(())
    }

    /// Records the existing orphans in `table` and its child tables. Call this before `table` changes.
    pub(crate) fn touch(&mut self, connection: &Connection, table: &str) -> Result<()> {
        if !self.touched.insert(table.to_owned()) || self.old_tables.is_empty() {
            return Ok(());
        }
        for related in related(connection, |name| name == table)? {
            if self.old_tables.contains(&related) && self.listed.insert(related.clone()) {
                let count = |orphan: Orphan| {
                    *self.keys.entry([orphan.table, orphan.parent.to_ascii_lowercase(), orphan.key]).or_default() += 1;
                    None
                };
                find(connection, &related, count).or_else(|error| match is_mismatch(&error) {
                    true => {
                        self.mismatches.insert(error.into());
                        Ok(None)
                    }
                    false => Err(error),
                })?;
            }
        }
        Ok(())
    }

    /// Returns a foreign key violation that the change has introduced, if any.
    pub(crate) fn find_new(&mut self, connection: &Connection) -> Result<Option<Orphan>> {
        let tables = schema::names(connection)?;
        self.touched.extend(tables.difference(&self.checked).cloned());
        if self.touched.is_empty() {
            return Ok(None);
        }
        // A table that doesn't exist both before and after may have been renamed, so match its orphans without its
        // name.
        let lasting =
            |name: &str| self.old_tables.get(&name.to_ascii_lowercase()).filter(|name| tables.contains(*name));
        let mut old = BTreeMap::<_, u64>::new();
        for ([table, parent, key], count) in &self.keys {
            *old.entry((lasting(table), lasting(parent), key.clone())).or_default() += count;
        }
        for table in related(connection, |name| self.touched.contains(name))? {
            let if_new = |orphan: Orphan| match old.get_mut(&(
                lasting(&orphan.table),
                lasting(&orphan.parent),
                orphan.key.clone(),
            )) {
                Some(count @ 1..) => {
                    *count -= 1;
                    None
                }
                _ => Some(orphan),
            };
            match find(connection, &table, if_new) {
                Ok(None) => {}
                Err(error) if self.mismatches.contains(&error.to_string()) => {}
                found => return found,
            }
        }
        (self.checked, self.touched) = (tables, BTreeSet::new());
        Ok(None)
    }
}

/// Whether `sql`, which changes only rows, may add an orphan or delete one. A deleted orphan must be recorded, because a
/// later statement may insert it again.
///
/// SQLite decides: with foreign keys on, it compiles a check for each key that the statement, its triggers or a
/// `replace` may violate.
fn concerns_key(database: &Database, sql: &str, seen: &Seen) -> Result<bool> {
    let find_check = || -> rusqlite::Result<bool> {
        let mut program = database.connection.prepare(&format!("explain {sql}"))?;
        let mut instructions = program.raw_query();
        while let Some(instruction) = instructions.next()? {
            let (p1, p2): (i32, i32) = (instruction.get(2)?, instruction.get(3)?);
            match &*instruction.get::<_, String>(1)? {
                // Adds `p2` to the number of violations. A new parent or a deleted child only subtracts.
                "FkCounter" if p2 > 0 || !seen.deleted.is_empty() => return Ok(true),
                // A statement that writes a single row fails at once instead of counting.
                "Halt" if p1 == ffi::SQLITE_CONSTRAINT_FOREIGNKEY => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    };
    let were_on = database.connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY)?;
    database.set_foreign_keys(true)?;
    // Compiling fails if a key's parent table or unique index is missing.
    let has_check = call::written_by(Author::Framework, find_check).unwrap_or(true);
    database.set_foreign_keys(were_on).map(|()| has_check)
}

/// Identifies the foreign key that made `insert` fail with these `values`. Inserts the row with foreign keys off, so
/// the call must be rolled back. Unlike [`Orphans`], this reads no other row of `table`.
pub(crate) fn explain(database: &Database, (insert, table): (&str, &str), values: &[Value]) -> Result<Orphan> {
    let connection = &*database.connection;
    let cases = r#"select format(
            'when %s and not exists (select 1 from "%w" as rsm_parent where %s) then json_array(%d, %Q, %s)',
            group_concat(own || ' not null', ' and '), parent,
            group_concat(format('rsm_parent."%w" = +%s', other, own), ' and '),
            id, parent, group_concat(format('quote(%s)', own), ' || '', '' || '))
        from (select id, "table" as parent, format('"%w"."%w"', ?1, "from") as own,
            ifnull("to", (select name from pragma_table_info("table") where pk = seq + 1)) as other
            from pragma_foreign_key_list(?1)) group by id"#;
    let insert = format!("{insert} returning case {} end", schema::texts(connection, cases, [table])?.join(" "));
    database.set_foreign_keys(false)?;
    let found = schema::texts(connection, &insert, params_from_iter(values))?.concat();
    let (key_id, parent, key) = serde_json::from_str(&found).map_err(|error| Error::new(error.to_string()))?;
    Ok(Orphan { table: table.to_owned(), rowid: None, parent, columns: key_columns(connection, table, key_id)?, key })
}

fn key_columns(connection: &Connection, table: &str, key_id: i64) -> Result<Vec<String>> {
    let select = r#"select "from" from pragma_foreign_key_list(?) where id = ? order by seq"#;
    schema::texts(connection, select, (table, key_id))
}

/// Whether a foreign key can't be checked at all, because its parent lacks a unique index.
fn is_mismatch(error: &Error) -> bool {
    error.to_string().starts_with("foreign key mismatch")
}

/// Returns the child table of each foreign key whose child or parent `is_chosen`.
fn related(connection: &Connection, is_chosen: impl Fn(&str) -> bool) -> Result<BTreeSet<String>> {
    let keys = schema::foreign_keys(connection)?.into_iter();
    Ok(keys.filter(|(child, parent)| is_chosen(child) || is_chosen(parent)).map(|(child, _)| child).collect())
}

/// Passes each foreign key violation in `table` to `choose`, and returns the first for which `choose` returns `Some`.
fn find(
    connection: &Connection,
    table: &str,
    mut choose: impl FnMut(Orphan) -> Option<Orphan>,
) -> Result<Option<Orphan>> {
    let mut check = connection.prepare(&format!("pragma main.foreign_key_check({})", quoted(table)))?;
    let (mut rows, mut selects) = (check.raw_query(), BTreeMap::new());
    while let Some(row) = rows.next()? {
        let (rowid, parent, key_id): (Option<i64>, _, i64) = (row.get(1)?, row.get(2)?, row.get(3)?);
        if rowid.is_some() && !selects.contains_key(&key_id) {
            let values = schema::literals(&key_columns(connection, table, key_id)?);
            let select = format!("select {values} from main.{} where _rowid_ = ?", quoted(table));
            selects.insert(key_id, connection.prepare(&select)?);
        }
        let key = selects.get_mut(&key_id).map(|select| select.query_row([rowid], |row| row.get::<_, String>(0)));
        // Strip the quotes, because a table rebuild may change the key's type.
        let key = key.transpose()?.unwrap_or_default().replace('\'', "");
        if let Some(chosen) = choose(Orphan { table: table.to_owned(), rowid, parent, columns: Vec::new(), key }) {
            return Ok(Some(Orphan { columns: key_columns(connection, table, key_id)?, ..chosen }));
        }
    }
    Ok(None)
}
