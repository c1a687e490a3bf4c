//! Names the tables that a statement reads and writes as [parts of the state](statemachine::parts), for live queries.
//!
//! The dependencies are part of a request's output, which a swap must not change. So they are a function of only the
//! statement and the schema.

use std::collections::BTreeSet;

use rusqlite::{Connection, Statement};
use statemachine::parts::{also_depends_on, changed, depends_on, depends_on_everything};

use super::{
    Result, call,
    rules::{Author, Seen},
    schema::{self, quoted},
};

/// The dependency key for all tables. It is marked as changed when the written tables are unknown.
const ALL_TABLES: &str = "$tables";
/// Table-valued functions that only read their arguments.
const PURE_FUNCTIONS: [&str; 4] = ["json_each", "json_tree", "jsonb_each", "jsonb_tree"];
/// Maximum nesting of full-text indexes whose content table is another full-text index.
const DEPTH_MAX: usize = 4;

/// Declares that the current query reads only SQL tables, so that a live query is re-evaluated only when they change.
pub fn follow_tables() {
    depends_on(ALL_TABLES);
}

/// Declares that the current call may read or write any table.
pub(super) fn announce_anything() {
    depends_on_everything();
    changed(ALL_TABLES);
}

pub(super) struct Dependencies {
    /// The dependency keys of the tables that the statement writes or, if it is read-only, reads. None if unknown.
    parts: Option<Vec<String>>,
    is_write: bool,
    pub(super) changes_schema: bool,
}

impl Dependencies {
    /// Finds the dependencies of `statement`, whose text is `sql`.
    pub(super) fn of(connection: &Connection, sql: &str, statement: &Statement<'_>) -> Self {
        // Prepare the statement again to record its accesses. The first preparation may also have included statements
        // of virtual tables.
        let (program, seen) = explain(connection, sql);
        let is_write = !statement.readonly();
        let tables = match is_write {
            true => program.ok().map(|_| seen.written().into_iter().map(String::from).collect()),
            false => program.and_then(|program| tables_read(connection, program, &seen, 0)).ok().flatten(),
        };
        let parts = tables.map(|tables| tables.iter().map(|table| format!("$/{table}")).collect());
        Self { parts, is_write, changes_schema: seen.changes_schema }
    }

    /// Declares the statement's reads or writes in the current call's output, for live queries.
    pub(super) fn announce(&self) {
        match (&self.parts, self.is_write) {
            (Some(parts), true) => parts.iter().for_each(|part| changed(part)),
            (None, true) => changed(ALL_TABLES),
            (Some(parts), false) => {
                also_depends_on(ALL_TABLES);
                parts.iter().for_each(|part| also_depends_on(part));
            }
            (None, false) => depends_on_everything(),
        }
    }
}

fn explain<'c>(connection: &'c Connection, sql: &str) -> (Result<Statement<'c>>, Seen) {
    call::written_by(Author::Inspection, || Seen::during(|| Ok(connection.prepare(&format!("explain {sql}"))?)))
}

/// Returns the tables that the `explain` output `program` opens. None if the statement has inputs that can't be
/// tracked, such as pragmas.
fn tables_read(
    connection: &Connection,
    mut program: Statement<'_>,
    seen: &Seen,
    depth: usize,
) -> Result<Option<BTreeSet<String>>> {
    let (mut root_pages, mut virtual_tables) = (BTreeSet::<i64>::new(), BTreeSet::<String>::new());
    let mut instructions = program.raw_query();
    while let Some(instruction) = instructions.next()? {
        match instruction.get_ref("opcode")?.as_str() {
            Ok("OpenRead" | "ReopenIdx") => _ = root_pages.insert(instruction.get("p2")?),
            Ok("VOpen") => _ = virtual_tables.insert(instruction.get("p4")?),
            _ => {}
        }
    }
    let mut tables = BTreeSet::new();
    let mut owner = connection.prepare_cached("select lower(tbl_name) from sqlite_schema where rootpage = ?")?;
    // Page 1 is the root of `sqlite_schema`.
    for page in root_pages.into_iter().filter(|page| *page != 1) {
        tables.insert(owner.query_row([page], |row| row.get::<_, String>(0))?);
    }
    // The bytecode doesn't name virtual tables. So count the recognised tables that the authorizer reported, and
    // compare with the number opened.
    let mut understood = PURE_FUNCTIONS.iter().filter(|function| seen.read.contains(**function)).count();
    for table in schema::virtual_tables(connection)? {
        // Writes to shadow tables bypass the authorizer, so a reader of a shadow table must depend on its virtual
        // table.
        if tables.iter().any(|name| name.strip_prefix(&table.name).is_some_and(|rest| rest.starts_with('_'))) {
            tables.insert(table.name.clone());
        }
        if !seen.read.contains(&table.name) || !matches!(table.module.as_str(), "fts5" | "rtree" | "rtree_i32") {
            continue;
        }
        if let Some(content) = table.content.filter(|_| table.module == "fts5") {
            let (program, seen) = explain(connection, &format!("select * from {}", quoted(&content)));
            let read = if depth < DEPTH_MAX { tables_read(connection, program?, &seen, depth + 1)? } else { None };
            let Some(read) = read else { return Ok(None) };
            tables.extend(read);
        }
        tables.insert(table.name);
        understood += 1;
    }
    let reads_more = seen.has_pragma || understood < virtual_tables.len() || tables.contains("sqlite_sequence");
    Ok(Some(tables).filter(|_| !reads_more))
}
