//! A hidden staging table (the *twin*), which a large import fills in steps, and which then atomically replaces the
//! target table.
//!
//! The twin has the target's columns, checks and indexes, but no foreign keys, so it doesn't affect requests. If the
//! import appends rows, the target's rows are first copied to the twin. SQLite's update hook reports the rows that
//! requests change meanwhile, and each step copies these rows again. At the end, the two tables and their indexes
//! exchange their root pages.
//!
//! The hook misses rows removed by `replace` or by a `delete` without a condition. The twin then has more copied rows
//! than the target has rows. After such a mismatch or any other error here, the import must run as a single request
//! instead.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    ffi::{CStr, c_char, c_int, c_void},
    rc::Rc,
};

use rusqlite::{Connection, config::DbConfig, ffi};

use crate::sql::{
    Error, Result,
    call::CALL,
    database::Database,
    schema::{self, quoted},
    statements::script,
};

pub(crate) const NAME: &str = "rsm_import";
pub(crate) const DROP: &str = "drop table if exists rsm_import";
/// Limit on the rows that requests may change between two steps. Bounds the memory of an abandoned import.
const CHANGED_MAX: usize = 100_000;
const CHANGED: &str = "other requests have changed too much of the table meanwhile";

pub(crate) struct HiddenTable {
    table: String,
    /// The table's entries in the schema, which must not change.
    definition: Vec<String>,
    /// The names of the table and its indexes, each with the name of its twin.
    twins: Vec<(String, String)>,
    /// None if the import replaces the table's rows.
    copy: Option<TableCopy>,
    /// The `autoincrement` counter at the start, if imported rows get the following ids. The counter must then not
    /// change during the import.
    last_id: Option<i64>,
}

struct TableCopy {
    /// The SQL that copies one row by rowid to the staging table. None if the table has no rowids, and so must stay
    /// empty.
    insert: Option<String>,
    /// The rowids of the staging table's rows that were copied from the target, not imported.
    rowids: BTreeSet<i64>,
    /// The first rowid that hasn't been copied yet. None when the initial copy is complete.
    next: Option<i64>,
    /// Whether SQLite assigns the rowids of imported rows, which can then be renumbered if they collide with new rows
    /// of the target.
    may_move: bool,
    changed: Rc<ChangedRows>,
}

/// The rows of a table that requests have changed since the last step.
pub(crate) struct ChangedRows {
    table: String,
    rowids: RefCell<BTreeSet<i64>>,
}

impl HiddenTable {
    /// Creates the staging table for an import into `table` by the statement `insert`.
    pub(crate) fn create(database: &Database, table: &str, insert: &str, replaces: bool) -> Result<Self> {
        let connection = &*database.connection;
        let objects = "select name, sql from sqlite_schema where lower(tbl_name) = ? and rootpage order by type desc";
        let objects: Vec<(String, Option<String>)> =
            connection.prepare(objects)?.query_map([table], |row| row.try_into())?.collect::<Result<_, _>>()?;
        let Some(((name, Some(sql)), indexes)) = objects.split_first() else {
            return Err(Error::new("it is a view or a virtual table"));
        };
        if script::has_word(sql, "conflict") {
            return Err(Error::new("the table has an `on conflict` clause"));
        }
        connection.execute(&format!("create table {NAME} {}", without_foreign_keys(body(sql))), [])?;
        let mut twins = vec![(name.clone(), NAME.to_owned())];
        for (index, sql) in indexes {
            let mut twin = format!("sqlite_autoindex_{NAME}_{}", index.rsplit('_').next().unwrap_or_default());
            if let Some(sql) = sql {
                let unique = if script::has_word(sql, "unique") { "unique" } else { "" };
                twin = format!("{NAME}_{}", twins.len());
                connection.execute(&format!("create {unique} index {twin} on {NAME} {}", body(sql)), [])?;
            }
            twins.push((index.clone(), twin));
        }
        raise_sequence(connection, NAME, name)?;
        let chooses_rowids = chooses_rowids(connection, table, insert)?;
        let last_id = (replaces && chooses_rowids).then(|| last_id(connection, name));
        let copy = (!replaces).then(|| TableCopy::new(connection, table, chooses_rowids)).transpose()?;
        Ok(Self { table: table.to_owned(), definition: definition(connection, table)?, twins, copy, last_id })
    }

    /// Installs the update hook that tracks changes to the target table. Call this for each new connection.
    pub(crate) fn watch(&self, database: &Database) {
        if let Some(TableCopy { changed, .. }) = &self.copy {
            let changed = Rc::as_ptr(database.changed_rows.get_or_init(|| changed.clone()));
            // SAFETY: the connection is open, and the database keeps `changed` for longer.
            unsafe { ffi::sqlite3_update_hook(database.handle, Some(note_change), changed.cast_mut().cast()) };
        }
    }

    /// Copies the changed rows again, and up to `rows` uncopied rows, to the staging table. Returns whether the copy is
    /// complete.
    pub(crate) fn follow(&mut self, connection: &Connection, rows: u32) -> Result<bool> {
        if definition(connection, &self.table)? != self.definition
            || self.last_id.is_some_and(|id| id != last_id(connection, &self.twins[0].0))
        {
            return Err(Error::new(CHANGED));
        }
        self.copy.as_mut().map_or(Ok(true), |copy| copy.follow(connection, &self.table, rows))
    }

    /// Fails if the row counts of the complete copy and the target differ, as after a deletion that the update hook
    /// missed.
    pub(crate) fn check_copy(&self, connection: &Connection) -> Result<()> {
        let rows = schema::count_rows(connection, &self.table)?;
        if self.copy.as_ref().is_none_or(|copy| copy.rowids.len() as i64 == rows) {
            Ok(())
        } else {
            Err(Error::new(CHANGED))
        }
    }

    /// Replaces the target's rows by the staging table's, by exchanging root pages, and drops the old rows.
    pub(crate) fn take_place(mut self, database: &Database) -> Result<()> {
        let connection = &*database.connection;
        self.follow(connection, 0)?;
        self.check_copy(connection)?;
        // Only imported rows may raise the `autoincrement` counter: a copied row may have got its id by an update.
        let lower = connection.prepare("update sqlite_sequence set seq = max(?, 0) where name = ?");
        if let (Ok(mut lower), Some(TableCopy { rowids, insert: Some(_), .. })) = (lower, &self.copy) {
            let mut all = connection.prepare(&format!("select _rowid_ from {NAME} order by 1 desc"))?;
            let last =
                all.query_map([], |row| row.get(0))?.find(|it| !it.as_ref().is_ok_and(|it: &i64| rowids.contains(it)));
            lower.execute((last.transpose()?.unwrap_or(0), NAME))?;
        }
        raise_sequence(connection, &self.twins[0].0, NAME)?;
        CALL.with(|call| call.has_changed_schema.set(true));
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
        database.execute_own("pragma writable_schema = on")?;
        for (name, twin) in &self.twins {
            let both = "where name in (?1, ?2) and rootpage";
            let sum = format!("select sum(rootpage) from sqlite_schema {both} having count(*) = 2");
            let sum: i64 = connection.query_row(&sum, [name, twin], |row| row.get(0))?;
            connection
                .execute(&format!("update sqlite_schema set rootpage = ?3 - rootpage {both}"), (name, twin, sum))?;
        }
        database.execute_own(&format!("pragma writable_schema = reset; {DROP}"))
    }
}

impl TableCopy {
    fn new(connection: &Connection, table: &str, may_move: bool) -> Result<Self> {
        let names = schema::texts(connection, "select name from pragma_table_info(?)", [table])?;
        let columns = Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ");
        let insert = schema::has_rowid(connection, table).then(|| {
            let select = format!("select {columns}, _rowid_ from {} where _rowid_ = ?", quoted(table));
            format!("insert into {NAME} ({columns}, _rowid_) {select}")
        });
        let changed = Rc::new(ChangedRows { table: table.to_owned(), rowids: RefCell::default() });
        Ok(Self { insert, rowids: BTreeSet::new(), next: Some(i64::MIN), may_move, changed })
    }

    fn follow(&mut self, connection: &Connection, table: &str, rows: u32) -> Result<bool> {
        let Some(insert) = &self.insert else {
            let is_empty = schema::count_rows(connection, table)? == 0;
            return if is_empty { Ok(true) } else { Err(Error::new("the table has rows, but no rowids")) };
        };
        let mut due = self.changed.rowids.take();
        if due.len() >= CHANGED_MAX {
            return Err(Error::new(CHANGED));
        }
        let mut delete = connection.prepare(&format!("delete from {NAME} where _rowid_ = ?"))?;
        due.iter().filter(|rowid| self.rowids.remove(rowid)).try_for_each(|rowid| delete.execute([rowid]).map(drop))?;
        if self.may_move && self.next.is_none() {
            let free = format!("(select max(max(_rowid_), ?2) + 1 from {NAME})");
            let mut update = connection.prepare(&format!("update {NAME} set _rowid_ = {free} where _rowid_ = ?1"))?;
            due.iter().try_for_each(|rowid| update.execute((rowid, due.last())).map(drop))?;
        }
        if let Some(next) = self.next {
            let select = format!("select _rowid_ from {} where _rowid_ >= ? order by 1 limit ? + 1", quoted(table));
            let mut further: Vec<i64> =
                connection.prepare(&select)?.query_map((next, rows), |row| row.get(0))?.collect::<Result<_, _>>()?;
            self.next = if further.len() > rows as usize { further.pop() } else { None };
            due.retain(|rowid| *rowid < next);
            due.extend(further);
        }
        let mut insert = connection.prepare(insert)?;
        for rowid in due {
            self.rowids.extend((insert.execute([rowid])? > 0).then_some(rowid));
        }
        Ok(self.next.is_none())
    }
}

unsafe extern "C" fn note_change(changed: *mut c_void, _: c_int, _: *const c_char, table: *const c_char, rowid: i64) {
    // SAFETY: SQLite passes the pointer from `watch`, and the name of a table.
    let (changed, table) = unsafe { (&*changed.cast::<ChangedRows>(), CStr::from_ptr(table)) };
    if table.to_bytes().eq_ignore_ascii_case(changed.table.as_bytes()) && changed.rowids.borrow().len() < CHANGED_MAX {
        changed.rowids.borrow_mut().insert(rowid);
    }
}

fn definition(connection: &Connection, table: &str) -> Result<Vec<String>> {
    schema::texts(connection, "select concat(rootpage, sql) from sqlite_schema where lower(tbl_name) = ?", [table])
}

/// Whether `insert` leaves the rowids to SQLite. A primary key without an index is the rowid.
fn chooses_rowids(connection: &Connection, table: &str, insert: &str) -> Result<bool> {
    let rowid =
        "select name from pragma_table_info(?1) where pk and 'pk' not in (select origin from pragma_index_list(?1))";
    let is_given = |name: &String| script::has_word(insert, name) || script::has_word(insert, &quoted(name));
    Ok(!schema::texts(connection, rowid, [table])?.iter().any(is_given))
}

/// Returns the highest id that `autoincrement` has assigned in `table`, or 0.
fn last_id(connection: &Connection, table: &str) -> i64 {
    connection.query_row("select seq from sqlite_sequence where name = ?", [table], |row| row.get(0)).unwrap_or(0)
}

/// Raises the `autoincrement` counter of `table` to at least the counter of `other`.
fn raise_sequence(connection: &Connection, table: &str, other: &str) -> Result<()> {
    if let last @ 1.. = last_id(connection, table).max(last_id(connection, other)) {
        connection.execute("delete from sqlite_sequence where name = ?", [table])?;
        connection.execute("insert into sqlite_sequence values (?, ?)", (table, last))?;
    }
    Ok(())
}

/// Returns the definition of a table or index from its first parenthesis on.
fn body(sql: &str) -> &str {
    script::tokens(sql).find(|(_, token)| *token == "(").map_or("", |(at, _)| &sql[at..])
}

/// Replaces each foreign key in the definition of a table by a check that always passes.
fn without_foreign_keys(sql: &str) -> String {
    let lower = sql.to_ascii_lowercase();
    let (offsets, words): (Vec<usize>, Vec<&str>) = script::tokens(&lower).unzip();
    let (mut result, mut kept, mut at) = (String::new(), 0, 0);
    while let Some(found) = words[at..].iter().position(|word| matches!(*word, "foreign" | "references")) {
        at += found;
        result.extend([&sql[kept..offsets[at]], "check (1) "]);
        at += words[at..].iter().take_while(|word| **word != "references").count() + 2;
        loop {
            at += match words[at..] {
                ["(", ..] => words[at..].iter().take_while(|word| **word != ")").count() + 1,
                ["on", _, "set" | "no", ..] => 4,
                ["on", ..] => 3,
                ["match" | "initially", ..] | ["not", "deferrable", ..] => 2,
                ["deferrable", ..] => 1,
                _ => break,
            };
        }
        kept = offsets[at];
    }
    result + &sql[kept..]
}
