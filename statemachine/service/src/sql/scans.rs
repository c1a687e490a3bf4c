//! Finds the statements of a module that read a whole table, by their query plans.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::{Connection, Statement};
use serde::Serialize;

use super::{Result, StatementText, call, rules::Author, schema, script};

#[derive(Serialize)]
pub(super) struct Scan<'a> {
    sql: &'a str,
    at: &'a str,
    tables: BTreeSet<String>,
    /// Whether the statement wants only some of the rows, so that an index may help.
    is_selective: bool,
}

pub(super) fn find<'a>(connection: &Connection, statements: &'a [StatementText]) -> Vec<Scan<'a>> {
    let scan = |StatementText { sql, at, .. }: &'a StatementText| {
        let tables = scanned_tables(connection, sql).ok().filter(|tables| !tables.is_empty())?;
        Some(Scan { sql, at, tables, is_selective: ["where", "limit"].iter().any(|word| script::has_word(sql, word)) })
    };
    call::written_by(Author::Inspection, || statements.iter().filter_map(scan).collect())
}

fn scanned_tables(connection: &Connection, sql: &str) -> Result<BTreeSet<String>> {
    let mut plan = explain(connection, &format!("query plan {sql}"))?;
    let plan: Vec<String> = plan.raw_query().mapped(|row| row.get(3)).collect::<Result<_, _>>()?;
    let has = |words| plan.iter().any(|line| line.contains(words));
    let stops_early = script::has_word(sql, "limit") && !script::has_word(sql, "where") && !has("TEMP B-TREE");
    let (mut tables, mut root_pages) = (BTreeSet::new(), BTreeMap::<i64, i64>::new());
    if stops_early
        || !(has("SCAN ") || has("AUTOMATIC"))
        || script::begins_with(sql, &["insert"]) && !script::has_word(sql, "select")
    {
        return Ok(tables);
    }
    // The plan has only aliases, so the program must tell the tables. A partial index isn't the whole table.
    let owner = "select tbl_name from sqlite_schema as object where rootpage = ?
                 and name not in (select name from pragma_index_list(object.tbl_name) where partial)";
    let mut program = explain(connection, sql)?;
    let mut instructions = program.raw_query();
    while let Some(instruction) = instructions.next()? {
        let cursor = instruction.get("p1")?;
        match instruction.get_ref("opcode")?.as_str() {
            Ok("Init") => root_pages.clear(), // Each trigger numbers its own cursors.
            Ok("OpenRead" | "OpenWrite") => _ = root_pages.insert(cursor, instruction.get("p2")?),
            Ok("Rewind" | "Last" | "Count") => {
                tables.extend(schema::texts(connection, owner, [root_pages.get(&cursor)])?)
            }
            _ => {}
        }
    }
    tables.retain(|table| !table.starts_with("sqlite_"));
    Ok(tables)
}

/// Explains a statement as if each parameter were a prefix for `like` and `glob`, which an index can find.
fn explain<'c>(connection: &'c Connection, sql: &str) -> Result<Statement<'c>> {
    let mut statement = connection.prepare(&format!("explain {sql}"))?;
    (1..=statement.parameter_count()).try_for_each(|at| statement.raw_bind_parameter(at, "a%*"))?;
    Ok(statement)
}
