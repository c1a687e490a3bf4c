//! Converts any SQLite file or dump to the form that a module takes: UTF-8, pages of 4,096 bytes, no journal, no auto-vacuum.
//!
//! SQLite writes to a database when it recovers a journal, and creates files beside it. So it opens only a copy.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use replicator_offline::{IS_DATA, quoted};
use rusqlite::{
    Batch, Connection, config::DbConfig, fallible_iterator::FallibleIterator as _, functions::FunctionFlags,
    limits::Limit, params_from_iter,
};
use statemachine_wire::trial_use;

use crate::export::journals_of;

const PAGE_FORMAT: &str = "pragma page_size = 4096; pragma auto_vacuum = none;";
/// Maximum number of attempts to copy a database that another program keeps changing.
const COPIES_MAX: usize = 5;

/// Returns the committed content of the database `file`. Writes only into the empty folder `scratch`.
pub(super) fn normalise(file: &Path, scratch: &Path) -> anyhow::Result<Vec<u8>> {
    let copy = scratch.join("copy");
    // Resolve symbolic links, because SQLite keeps the journals beside the link's target.
    copy_with_journals(&file.canonicalize()?, &copy)?;
    convert(&copy, scratch)
}

/// Whether `dump` lacks a schema, which shows in a statement that uses a table before any is created.
pub(super) fn has_only_rows(dump: &str) -> bool {
    let run_until_first_table = || -> rusqlite::Result<()> {
        let empty = Connection::open_in_memory()?;
        empty.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
        let mut statements = Batch::new(&empty, dump);
        while !empty.prepare("select 1 from sqlite_schema")?.exists([])?
            && let Some(mut statement) = statements.next()?
        {
            statement.exists([])?;
        }
        Ok(())
    };
    run_until_first_table().is_err_and(|error| error.to_string().starts_with("no such table"))
}

/// Like [`normalise`], for the database that the statements of a dump create.
pub(super) fn normalise_dump(dump: &str, scratch: &Path) -> anyhow::Result<Vec<u8>> {
    ensure!(!dump.contains('\0'), "it has a zero byte");
    ensure!(!dump.trim_end().ends_with("-- due to errors"), "sqlite3 has met errors when it wrote the dump");
    let copy = scratch.join("copy");
    let source = Connection::open(&copy)?;
    source.execute_batch("pragma foreign_keys = off; pragma synchronous = off; pragma journal_mode = memory")?;
    source.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?; // The statements must open no other file.
    // Remove the `CREATE TABLE sqlite_sequence` that `.schema` prints, because only SQLite may create that table.
    // Search only before the first `INSERT`, since later matches could be data.
    let (schema, rows) = dump.split_at(dump.find("\nINSERT INTO ").unwrap_or(dump.len()));
    let dump = schema.replacen("\nCREATE TABLE sqlite_sequence(name,seq);", "\n", 1) + rows + "\0";
    // Without the trailing zero byte, SQLite would copy the rest of the dump for each statement.
    source.execute_batch(&dump).map_err(|error| match error {
        rusqlite::Error::SqlInputError { msg, sql, offset, .. } => {
            let before = dump.bytes().take(dump.len() - sql.len() + usize::try_from(offset).unwrap_or(0));
            anyhow!("line {}: {msg:.300}", 1 + before.filter(|byte| *byte == b'\n').count())
        }
        other => other.into(),
    })?;
    ensure!(source.is_autocommit(), "it ends before its COMMIT, so a part is missing");
    ensure!(source.prepare("select 1 from sqlite_schema")?.exists([])?, "it creates no table");
    drop(source);
    convert(&copy, scratch)
}

/// Returns true if the database that [`normalise`] has left in `scratch` has a table of an application.
pub(super) fn has_tables(scratch: &Path) -> anyhow::Result<bool> {
    let own = format!("select 1 from sqlite_schema where type = 'table' and {IS_DATA}");
    Ok(Connection::open(scratch.join("result"))?.prepare(&own)?.exists([])?)
}

/// Returns warnings about the database that [`normalise`] has left in `scratch`: unusable tables, and dangling
/// references.
pub(super) fn find_flaws(scratch: &Path) -> anyhow::Result<Vec<String>> {
    let (database, mut flaws) = (Connection::open(scratch.join("result"))?, Vec::new());
    database.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
    // Only modules have the SQL function with which `rsm_accounts` numbers its users.
    database.create_scalar_function(c"rsm_next_user", 0, FunctionFlags::SQLITE_UTF8, |_| Ok(""))?;
    let objects =
        "select name, lower(sql) from sqlite_schema where type in ('table', 'view') and name not glob 'sqlite_*'";
    for (name, sql) in text_pairs(&database, objects)? {
        if let Some(error) = trial_use::find_error(&database, &name) {
            flaws.push(format!("statements with {name} will fail: {error}"));
        } else if sql.starts_with("create virtual") && (sql.contains("fts3") || sql.contains("fts4")) {
            flaws.push(format!("modules can't read {name}, only drop it: they have FTS5, and neither FTS3 nor FTS4"));
        } else if let Ok(count @ 1..) =
            database.query_row("select count(*) from pragma_foreign_key_check(?)", [&name], |row| row.get::<_, i64>(0))
        {
            flaws.push(format!(
                "{count} of the references in {name} lead to no row; `pragma foreign_key_check` lists them"
            ));
        }
    }
    Ok(flaws)
}

fn convert(copy: &Path, scratch: &Path) -> anyhow::Result<Vec<u8>> {
    let (source, result) = (Connection::open(copy)?, scratch.join("result"));
    // Rebuild the indexes on expressions, which another version of SQLite may have evaluated differently.
    let computed = "select name, sql from sqlite_schema as object where type = 'index'
                    and -2 in (select cid from pragma_index_xinfo(object.name))";
    text_pairs(&source, computed)?
        .iter()
        .try_for_each(|(name, _)| source.execute_batch(&format!("reindex main.{}", quoted(name))))?;
    check_integrity(&source)?;
    check_backfills(&source)?;
    check_runs(&source)?;
    let encoding: String = source.query_row("pragma encoding", [], |row| row.get(0))?;
    if encoding == "UTF-8" {
        source.execute_batch(PAGE_FORMAT)?;
        // Unlike a vacuum in place, this keeps all rowids.
        source.execute("vacuum into ?", [result.to_str().context("the path of TMPDIR isn't UTF-8")?])?;
    } else {
        copy_objects(&source, &Connection::open(&result)?)?;
    }
    Ok(fs::read(result)?)
}

/// Fails if runs of workflows are waiting, because their timers and requests aren't part of a database.
fn check_runs(source: &Connection) -> anyhow::Result<()> {
    let has = |sql: &str| source.prepare(sql)?.exists([]);
    ensure!(
        !has("select 1 from sqlite_schema where name = 'rsm_runs'")?
            || !has("select 1 from rsm_runs where status = 'waiting'")?,
        "it has waiting runs of workflows, but not their timers. Restore a backup to keep them, or drop the file's \
         tables rsm_runs, rsm_steps and rsm_messages"
    );
    Ok(())
}

/// Fails if the database is corrupt. A stale FTS3 or FTS4 index is tolerated: modules neither read nor update such
/// indexes, so exports can contain them.
fn check_integrity(source: &Connection) -> anyhow::Result<()> {
    let is_unused_index = |fault: &str| {
        let rest = fault.strip_prefix("malformed").or_else(|| fault.strip_prefix("unable to validate the"));
        let version = rest.and_then(|rest| rest.strip_prefix(" inverted index for FTS"));
        version.is_some_and(|version| version.starts_with(['3', '4']))
    };
    for fault in source.prepare("pragma integrity_check")?.query_map([], |row| row.get::<_, String>(0))? {
        let fault = fault?;
        // One row can list many faults, after a line with the name of the database.
        let first = Vec::from_iter(fault.lines().take(2)).join("\n");
        ensure!(fault == "ok" || is_unused_index(&fault), "the database is damaged: {first}");
    }
    Ok(())
}

/// Fails if an unfinished backfill would resume at a rowid that a dump or a `vacuum` may have renumbered since the
/// export. Renumbering shows in `rsm_backfills`, where `rowid = -id` otherwise. Tables with an `integer primary key` or
/// `without rowid` are unaffected.
fn check_backfills(source: &Connection) -> anyhow::Result<()> {
    let renumbered = "select place, target from rsm_backfills where rowid != -id and after not null
        and exists (select 1 from pragma_table_list(target) where not wr)
        and (exists (select 1 from pragma_index_list(target) where origin = 'pk')
             or not exists (select 1 from pragma_table_info(target) where pk))";
    if source.table_exists(None, "rsm_backfills")?
        && let Some((place, table)) = text_pairs(source, renumbered)?.first()
    {
        bail!(
            "{place} is unfinished, and goes on by the rowids of {table}, which a dump or a vacuum changes: import the \
             file as it was exported"
        );
    }
    Ok(())
}

/// Copies a database and its journals consistently: retries if their sizes or modification times change meanwhile.
fn copy_with_journals(file: &Path, copy: &Path) -> anyhow::Result<()> {
    let parts = |path: &Path| -> Vec<PathBuf> { [path.to_owned()].into_iter().chain(journals_of(path)).collect() };
    let version = |path: &PathBuf| fs::metadata(path).ok().map(|meta| (meta.len(), meta.modified().ok()));
    let versions = || parts(file).iter().map(version).collect::<Vec<_>>();
    for _ in 0..COPIES_MAX {
        let before = versions();
        for (from, to) in parts(file).iter().zip(parts(copy)) {
            // Not `fs::copy`, which would make the copy of a read-only file read-only. SQLite ignores an empty journal.
            let mut to = File::create(to).context("can't create a temporary file")?;
            match File::open(from) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
                opened => opened.and_then(|mut from| io::copy(&mut from, &mut to)),
            }
            .with_context(|| format!("can't copy {}", from.display()))?;
        }
        if versions() == before {
            return Ok(());
        }
    }
    bail!("another program keeps changing it: stop that program, or make a copy with `.backup` of sqlite3")
}

/// Copies all objects and rows into the empty database `target`. SQLite can't change an encoding in any other way.
fn copy_objects(source: &Connection, target: &Connection) -> anyhow::Result<()> {
    target.execute_batch(&format!("{PAGE_FORMAT} pragma foreign_keys = off; pragma synchronous = off; begin"))?;
    let tables =
        "select name, sql from sqlite_schema where type = 'table' and rootpage > 0 and name not glob 'sqlite_*'";
    for (name, sql) in text_pairs(source, tables)? {
        target.execute_batch(&sql)?;
        copy_rows(source, target, &name).with_context(|| format!("can't convert table {name:?}"))?;
    }
    if target.table_exists(None, "sqlite_sequence")? {
        target.execute_batch("delete from sqlite_sequence")?;
        copy_rows(source, target, "sqlite_sequence")?;
    }
    let indexes = "select name, sql from sqlite_schema where type = 'index' and sql is not null";
    text_pairs(source, indexes)?.iter().try_for_each(|(_, sql)| target.execute_batch(sql))?;
    // Views, triggers and virtual tables have no pages. Creating a virtual table would create its shadow tables again.
    target.execute_batch("pragma writable_schema = on")?;
    let objects = "select * from sqlite_schema where coalesce(rootpage, 0) = 0";
    insert_all(source, objects, target, "insert into sqlite_schema values (?, ?, ?, ?, ?)")?;
    for pragma in ["user_version", "application_id"] {
        target.pragma_update(None, pragma, source.pragma_query_value(None, pragma, |row| row.get::<_, i64>(0))?)?;
    }
    Ok(target.execute_batch("commit")?)
}

fn text_pairs(connection: &Connection, select: &str) -> rusqlite::Result<Vec<(String, String)>> {
    connection.prepare(select)?.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

/// Copies the rows of a table with their rowids, to which full-text indexes refer.
fn copy_rows(source: &Connection, target: &Connection, table: &str) -> rusqlite::Result<()> {
    // `pragma_table_info` omits generated columns, which can't be inserted.
    let mut listed = source.prepare("select name from pragma_table_info(?)")?;
    let mut columns: Vec<String> = listed.query_map([table], |row| row.get(0))?.collect::<Result<_, _>>()?;
    let has_rowid: bool = source.query_row("select not wr from pragma_table_list(?)", [table], |row| row.get(0))?;
    let is_free = |alias: &&str| !columns.iter().any(|column| column.eq_ignore_ascii_case(alias));
    let rowid = ["rowid", "_rowid_", "oid"].into_iter().find(is_free).filter(|_| has_rowid);
    columns.extend(rowid.map(str::to_owned));
    let (names, table) = (columns.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", "), quoted(table));
    let insert = format!("insert into {table} ({names}) values ({})", vec!["?"; columns.len()].join(", "));
    insert_all(source, &format!("select {names} from {table}"), target, &insert)
}

fn insert_all(source: &Connection, select: &str, target: &Connection, insert: &str) -> rusqlite::Result<()> {
    let (mut select, mut insert) = (source.prepare(select)?, target.prepare(insert)?);
    let (columns, mut rows) = (select.column_count(), select.query([])?);
    while let Some(row) = rows.next()? {
        insert.execute(params_from_iter((0..columns).map(|at| row.get_ref_unwrap(at))))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &str = "
        create table notes (body text, size as (length(body)));
        insert into notes (rowid, body) values (7, 'Zoë 名前'), (9, 'gone');
        create virtual table search using fts5(body, content = notes);
        insert into search (search) values ('rebuild');
        create table ids (id integer primary key autoincrement, data unique);
        insert into ids values (5, x'00ff'), (8, null); delete from ids where id = 8;
        create table pairs (a, b, primary key (a, b)) without rowid; insert into pairs values (1, 2.5);
        create index by_b on pairs (b); create view bodies as select body from notes;
        create trigger count after insert on pairs begin insert into ids (data) values (new.a); end;
        pragma user_version = 3;";

    fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }

    /// Creates a database with `settings`, runs `then`, and checks its conversion while it is still open.
    fn check(settings: &str, then: &str) {
        let (folder, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let source = Connection::open(folder.path().join("a.db")).unwrap();
        source.execute_batch(&format!("{settings}; {CONTENT} {then}")).unwrap();
        source.cache_flush().unwrap();
        let before = files(folder.path());
        let converted = normalise(&folder.path().join("a.db"), scratch.path()).unwrap();
        assert!(files(folder.path()) == before, "the files have changed with {settings}");
        // The page size, the journal mode, auto-vacuum and the encoding.
        assert_eq!((&converted[16..20], &converted[52..60]), (&[16, 0, 1, 1][..], &[0, 0, 0, 0, 0, 0, 0, 1][..]));

        let result = Connection::open(scratch.path().join("result")).unwrap();
        result.execute_batch("insert into pairs values ('new', 1)").unwrap();
        let facts = "select concat_ws('|', (select * from pragma_integrity_check), (select count(*) from bodies),
            (select rowid || body from search('zoe')), (select group_concat(id || quote(data), ' ' order by id) from ids),
            (select sum(b) from pairs indexed by by_b), (select * from pragma_user_version))";
        let facts: String = result.query_row(facts, [], |row| row.get(0)).unwrap();
        assert_eq!(facts, "ok|2|7Zoë 名前|5X'00FF' 9'new'|3.5|3", "{settings}");
    }

    #[test]
    fn each_format_is_converted_and_left_unchanged() {
        let fast = "pragma synchronous = off";
        check(&format!("{fast}; pragma page_size = 512; pragma auto_vacuum = full"), "");
        check(&format!("{fast}; pragma page_size = 65536; pragma journal_mode = wal"), "");
        check(&format!("{fast}; pragma encoding = 'UTF-16be'; pragma auto_vacuum = 2; pragma journal_mode = wal"), "");
    }

    #[test]
    fn hot_journal_is_rolled_back() {
        check("pragma synchronous = off", "begin; delete from notes; drop table pairs");
    }

    #[test]
    fn outdated_index_is_damage_only_if_modules_can_use_it() {
        for (module, change, is_sound) in [
            ("fts3(a)", "delete from old_content where rowid = 1", true),
            ("fts4(a)", "delete from old_segdir", true),
            ("fts4(a, content=texts)", "drop table texts", true),
            ("fts5(a)", "delete from old_content where rowid = 1", false),
        ] {
            let source = Connection::open_in_memory().unwrap();
            source.execute_batch(&format!("create table texts (a); create virtual table old using {module}")).unwrap();
            source.execute_batch(&format!("insert into old (rowid, a) values (1, 'x'), (2, 'y'); {change}")).unwrap();
            assert_eq!(check_integrity(&source).is_ok(), is_sound, "{module}");
        }
    }

    #[test]
    fn unfinished_statement_is_refused_only_if_its_rowids_have_changed() {
        for (table, is_kept) in [
            ("(a)", false),
            ("(a text primary key)", false),
            ("(a integer primary key)", true),
            ("(a primary key) without rowid", true),
        ] {
            let source = Connection::open_in_memory().unwrap();
            let backfill = "create table rsm_backfills (id, place, target, after);
                insert into rsm_backfills (rowid, id, place, target, after) values (-1, 1, '2.sql:3', 't', '[]')";
            source.execute_batch(&format!("create table t {table}; {backfill}")).unwrap();
            check_backfills(&source).unwrap();
            source.execute_batch("vacuum").unwrap();
            assert_eq!(check_backfills(&source).is_ok(), is_kept, "{table}");
        }
    }

    #[test]
    fn truncated_file_is_refused() {
        let (mut source, folder) = (Connection::open_in_memory().unwrap(), tempfile::tempdir().unwrap());
        source.execute_batch(CONTENT).unwrap();
        fs::write(folder.path().join("cut.db"), &source.serialize("main").unwrap()[..3 * 4096]).unwrap();
        let error = normalise(&folder.path().join("cut.db"), folder.path()).unwrap_err();
        assert!(error.to_string().contains("malformed"), "{error}");
    }

    #[test]
    fn dump_is_taken_only_whole_and_its_flaws_are_named() {
        let flaws = |dump: &str| {
            let scratch = tempfile::tempdir().unwrap();
            normalise_dump(dump, scratch.path())
                .and_then(|_| find_flaws(scratch.path()))
                .map_or_else(|error| error.to_string(), |all| all.concat())
        };
        let dump = "BEGIN TRANSACTION;\nCREATE TABLE t (id primary key, boss references t, up as (ceil(id)));\n";
        assert_eq!(flaws(&format!("{dump}COMMIT;")), "");
        assert_eq!(flaws(&format!("{dump}CREATE TABLE sqlite_sequence(name,seq);\nCOMMIT;")), "");
        assert_eq!(
            ["BEGIN;", dump].map(|start| has_only_rows(&format!("{start}INSERT INTO u VALUES (1)"))),
            [true, false]
        );
        for (end, expected) in [
            ("", "a part is missing"),
            ("\nINSRT", "line 4: "),
            ("INSERT INTO t VALUES (1, 2); COMMIT;", "1 of the references in t"),
            ("CREATE VIEW v AS SELECT \"new\"; COMMIT;", "statements with v will fail"),
            ("COMMIT; ATTACH '' AS other;", "attached"),
        ] {
            assert!(flaws(&format!("{dump}{end}")).contains(expected), "{end}");
        }
    }
}
