//! Finds the statements of a module that read a whole table, by their query plans.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::{Connection, Row, Statement};
use serde::Serialize;

use super::{rules::Author, script};
use crate::sql::{Result, StatementText, call, schema};

/// The conditional jump opcodes with which a `where` clause skips a row.
const CONDITIONS: [&str; 12] =
    ["Eq", "Ne", "Lt", "Le", "Gt", "Ge", "If", "IfNot", "IsNull", "NotNull", "Found", "NotFound"];

/// A line of `explain`. In the instructions that matter here, `p1` is a cursor, and `p2` a root page or a jump's target.
struct Instruction {
    address: i64,
    opcode: String,
    p1: i64,
    p2: i64,
}

#[derive(Serialize)]
pub(crate) struct Scan<'a> {
    sql: &'a str,
    at: &'a str,
    tables: BTreeSet<String>,
    /// Whether the statement appears to need only some rows, so that an index may help.
    is_selective: bool,
}

pub(crate) fn find<'a>(connection: &Connection, statements: &'a [StatementText]) -> Vec<Scan<'a>> {
    let scan = |StatementText { sql, at, .. }: &'a StatementText| {
        let tables = scanned_tables(connection, sql).ok().filter(|tables| !tables.is_empty())?;
        let is_selective = ["where", "limit", "min", "max"].iter().any(|word| script::has_word(sql, word));
        Some(Scan { sql, at, tables, is_selective })
    };
    call::written_by(Author::Inspection, || statements.iter().filter_map(scan).collect())
}

fn scanned_tables(connection: &Connection, sql: &str) -> Result<BTreeSet<String>> {
    let mut plan = explain(connection, &format!("query plan {sql}"))?;
    let plan: Vec<String> = plan.raw_query().mapped(|row| row.get(3)).collect::<Result<_, _>>()?;
    // The plan shows a `min` or `max` lookup as a `SEARCH` without a condition, whether or not it uses an index.
    let may_scan = |line: &String| {
        line.contains("SCAN ") || line.contains("AUTOMATIC") || line.starts_with("SEARCH ") && !line.contains('(')
    };
    let (mut tables, mut root_pages) = (BTreeSet::new(), BTreeMap::new());
    if !plan.iter().any(may_scan) || script::begins_with(sql, &["insert"]) && !script::has_word(sql, "select") {
        return Ok(tables);
    }
    // The plan shows only aliases, so get the table names from the bytecode. Scanning a partial index isn't a full
    // scan.
    let owner = "select tbl_name from sqlite_schema as object where rootpage = ?
                 and name not in (select name from pragma_index_list(object.tbl_name) where partial)";
    let instruction = |row: &Row<'_>| {
        Ok(Instruction {
            address: row.get("addr")?,
            opcode: row.get("opcode")?,
            p1: row.get("p1")?,
            p2: row.get("p2")?,
        })
    };
    let program: Vec<_> = explain(connection, sql)?.raw_query().mapped(instruction).collect::<Result<_, _>>()?;
    // Ignore a subquery's `where` if the outer statement has a `limit`, which still ends the outer loop early.
    let has_outer = |wanted| script::outer_tokens(sql).any(|(_, word)| word.eq_ignore_ascii_case(wanted));
    let has_where = has_outer("where") || !has_outer("limit") && script::has_word(sql, "where");
    for (at, Instruction { opcode, p1: cursor, p2, .. }) in program.iter().enumerate() {
        match &**opcode {
            "Init" => root_pages.clear(), // Each trigger numbers its own cursors.
            "OpenRead" | "OpenWrite" => _ = root_pages.insert(cursor, p2),
            "Rewind" | "Last" if stops_early(&program[at..], has_where) => {}
            "Rewind" | "Last" | "Count" => tables.extend(schema::texts(connection, owner, [root_pages.get(cursor)])?),
            _ => {}
        }
    }
    tables.retain(|table| !table.starts_with("sqlite_"));
    Ok(tables)
}

/// Whether the loop at the start of `program` reads only its first rows: no condition skips a row, and the loop exits
/// at a `limit` or after a `min` or `max` row. With `has_where`, a `limit` doesn't count, as an inner loop may skip
/// rows.
fn stops_early(program: &[Instruction], has_where: bool) -> bool {
    let repeats = |it: &Instruction| matches!(&*it.opcode, "Next" | "Prev") && it.p1 == program[0].p1;
    let Some(end) = program.iter().position(repeats) else { return false };
    let (body, next) = (&program[..end], program[end].address);
    let leaves = |it: &Instruction| {
        it.p2 > next && (it.opcode == "DecrJumpZero" && !has_where || it.opcode == "Goto" && it.address + 1 == next)
    };
    body.iter().any(leaves) && !body.iter().any(|it| it.p2 == next && CONDITIONS.contains(&&*it.opcode))
}

/// Prepares `explain {sql}` with each parameter bound to a prefix pattern, so that `like` and `glob` can use an index.
fn explain<'c>(connection: &'c Connection, sql: &str) -> Result<Statement<'c>> {
    let mut statement = connection.prepare(&format!("explain {sql}"))?;
    (1..=statement.parameter_count()).try_for_each(|at| statement.raw_bind_parameter(at, "a%*"))?;
    Ok(statement)
}
