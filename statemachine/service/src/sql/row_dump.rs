//! Adapts the output of `.dump --data-only`, which also has the rows of tables that aren't the application's.
//!
//! For example, a row of the full-text table `f` comes twice: as `INSERT INTO f VALUES('tea')`, which lacks its rowid,
//! and as `INSERT INTO f_content VALUES(7,'tea')`, which only SQLite may run. A trigger may add it a third time. So
//! both statements are left out, and at the end `f` gets exactly the rows of `f_content`.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::{
    Error, Result, bookkeeping,
    rules::Seen,
    schema::{self, VirtualTable, quoted},
    script,
};

/// The statements with which a dump makes room for its counters.
const COUNTER_RESETS: [&str; 4] = [
    "pragma writable_schema = on",
    "create table if not exists sqlite_sequence (name, seq)",
    "delete from sqlite_sequence",
    "pragma writable_schema = off",
];
/// Keeps the higher counter of each `autoincrement` table: that of the database, or that of the dump.
const MERGE_COUNTERS: &str = "delete from sqlite_sequence
    where rowid not in (select id from (select rowid as id, max(seq) from sqlite_sequence group by name))";

/// Returns the statements of a `dump` that run, in their old lines, and the statements that must follow them.
pub(super) fn adapt(connection: &Connection, dump: &str) -> Result<(String, Vec<String>)> {
    let statements = Vec::from_iter(script::statements(dump));
    let mut dumped = BTreeSet::new();
    dumped.extend(statements.iter().filter_map(|(_, sql)| Some(inserted_table(sql)?.0)));
    let (own, mut ending) = (schema::names(connection)?, Vec::new());
    let mut skipped = schema::texts(connection, "select lower(name) from pragma_table_list where type = 'shadow'", [])?;
    let is_foreign = |it: &&String| it.starts_with("sqlite_stat") || bookkeeping::is_list(it) && !own.contains(*it);
    skipped.extend(dumped.iter().filter(is_foreign).cloned());
    match connection.prepare(MERGE_COUNTERS) {
        Ok(_) => ending.push(MERGE_COUNTERS.to_owned()),
        Err(_) => skipped.push("sqlite_sequence".to_owned()),
    }
    // For each shadow table with texts: how a statement begins that gives them to their full-text table.
    let mut heads = BTreeMap::new();
    for VirtualTable { name, module, content } in schema::virtual_tables(connection)? {
        let (table, texts) = (quoted(&name), format!("{name}_content"));
        let is_dumped = |suffix| dumped.contains(&format!("{name}{suffix}"));
        let has_rows = is_dumped("") || is_dumped("_idx");
        if module != "fts5" || !has_rows || !is_dumped("_config") {
            continue;
        } else if content.is_some() {
            ending.push(format!("insert into {table} ({table}) values ('rebuild')"));
        } else if own.contains(&texts) && !schema::has_rows(connection, &texts)? {
            let columns = Vec::from_iter(schema::columns(connection, &name)?.iter().map(|it| quoted(&it.name)));
            ending.push(format!("delete from {table}"));
            heads.insert(texts, format!("insert into {table} (rowid, {})", columns.join(", ")));
        } else {
            let why = "has rows already, or keeps no texts";
            return Err(Error::new(format!("the full-text table {name} {why}: dump only the other tables")));
        }
        skipped.push(name);
    }
    let (mut adapted, mut copied) = (String::with_capacity(dump.len()), 0);
    for (start, sql) in statements {
        let is_skipped = match inserted_table(sql) {
            Some((table, values)) => {
                ending.extend(heads.get(&table).map(|head| format!("{head} {values}")));
                skipped.contains(&table)
            }
            None => COUNTER_RESETS.iter().any(|reset| script::are_alike(sql, reset)),
        };
        if is_skipped {
            adapted.extend([&dump[copied..start]].into_iter().chain(sql.matches('\n')));
            copied = start + sql.len();
        }
    }
    Ok((adapted + &dump[copied..], ending))
}

/// Returns the table of an `insert into` in lower case, and the rest of the statement.
fn inserted_table(sql: &str) -> Option<(String, &str)> {
    let mut tokens = script::tokens(sql);
    let ((_, verb), (_, into), (at, name)) = (tokens.next()?, tokens.next()?, tokens.next()?);
    (verb.eq_ignore_ascii_case("insert") && into.eq_ignore_ascii_case("into"))
        .then(|| (schema::unquoted(name).to_ascii_lowercase(), &sql[at + name.len()..]))
}

/// Whether a statement asks to replace or update the rows with which its own collide.
pub(super) fn overwrites(sql: &str, seen: &Seen) -> bool {
    let mut verbs = script::outer_tokens(sql).take_while(|(_, word)| !word.eq_ignore_ascii_case("into"));
    verbs.any(|(_, word)| word.eq_ignore_ascii_case("replace"))
        || !seen.updated.is_empty() && script::has_word(sql, "update")
}
