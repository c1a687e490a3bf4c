//! Imports a database file or rows. They arrive in many requests, and take effect in one.

use std::{collections::BTreeMap, mem};

use rusqlite::Statement;
use serde::Deserialize;
use serde_json::json;

use super::{
    Error, Result,
    database::Database,
    dependencies,
    json::parameters,
    migrations,
    operator::{bind, ok, refuse, run_script, shortened},
    pages::Pages,
    schema::{self, quoted},
    stream,
    tables::Store,
    vfs::File,
};

/// How much of the staged lines is read at a time.
const BLOCK_BYTES: usize = 64 << 10;

/// The data of the next import. It isn't part of the state, so a swap drops it.
#[derive(Default)]
pub(super) struct Staging {
    id: String,
    data: Pages,
    /// The id and the answer of the last import that has succeeded. Tools repeat a request if they get no answer.
    finished: Option<(String, String)>,
}

#[derive(Deserialize)]
pub(super) struct Stage {
    id: String,
    offset: u64,
}

#[derive(Deserialize)]
pub(super) struct FileImport {
    id: String,
    bytes: u64,
    /// Number of the last migration whose schema the file has.
    applied: Option<u64>,
    /// Whether the rows of the current database may be lost.
    #[serde(default)]
    replace: bool,
}

#[derive(Deserialize)]
pub(super) struct RowImport {
    id: String,
    bytes: u64,
    /// Statements to run before the first row.
    before: Option<String>,
    /// The statement to run for each row.
    sql: String,
}

impl Staging {
    pub(super) fn append(&mut self, Stage { id, offset }: Stage, bytes: &[u8]) -> Result<()> {
        if self.answer_to(&id).is_some() {
            return Ok(());
        }
        if offset == 0 {
            (self.id, self.data) = (id, Pages::default());
        } else if id != self.id || offset > self.data.len() as u64 {
            return Err(interrupted());
        }
        self.data.write_with_headroom(offset as usize, bytes).map_err(|_| Error::memory_full())
    }

    fn answer_to(&self, id: &str) -> Option<&String> {
        self.finished.as_ref().filter(|(finished, _)| finished == id).map(|(_, answer)| answer)
    }
}

fn interrupted() -> Error {
    Error::new("data of this import is missing, as after another import or a swap: begin it again")
}

/// Passes the staged data to `import`, unless that has succeeded before. Returns the answer.
fn once(
    store: &mut Store,
    id: String,
    bytes: u64,
    import: impl FnOnce(&mut Store, Pages) -> Result<String>,
) -> Result<String> {
    if let Some(answer) = store.staging.answer_to(&id) {
        return Ok(answer.clone());
    }
    let data = if id == store.staging.id { mem::take(&mut store.staging.data) } else { Pages::default() };
    if data.len() as u64 != bytes {
        return Err(interrupted());
    }
    dependencies::announce_anything();
    let answer = import(store, data)?;
    store.staging.finished = Some((id, answer.clone()));
    Ok(answer)
}

/// Makes the staged file the database.
pub(super) fn file(store: &mut Store, FileImport { id, bytes, applied, replace }: FileImport) -> Result<String> {
    once(store, id, bytes, |store, file| {
        stream::check_format(&file)?;
        if !replace {
            check_unused(store)?;
        }
        let known_faults = store.database().statements.faults.take();
        store.replace(file, applied)?;
        match store.database().statements.faults.borrow().iter().find(|fault| !known_faults.contains(fault)) {
            Some(fault) => Err(Error::new(format!("the file doesn't fit the module: {}: {}", fault.at, fault.error))),
            None => Ok(ok(&json!({}))),
        }
    })
}

/// Checks that no table has more rows than after the migrations.
fn check_unused(store: &Store) -> Result<()> {
    let fresh = Database::open(File::default())?;
    migrations::migrate(&fresh, store.definition.written_migrations(), None)?;
    let (mut seeded, connection) = (BTreeMap::new(), &store.database().connection);
    for table in schema::tables(&fresh.connection)?.into_iter().filter(|table| table.kind != "view") {
        let count = format!("select count(*) from {}", quoted(&table.name));
        seeded.insert(table.name, fresh.connection.query_row(&count, [], |row| row.get::<_, i64>(0)).unwrap_or(0));
    }
    for table in schema::tables(connection)?.iter().filter(|table| table.kind != "view") {
        let surplus = format!("select 1 from {} limit 1 offset ?", quoted(&table.name));
        let seeded = seeded.get(&table.name).copied().unwrap_or(0);
        // Some virtual tables can't be read as a whole.
        if connection.prepare(&surplus).and_then(|mut surplus| surplus.exists([seeded])).unwrap_or(false) {
            return Err(Error::new(format!("the table {} has rows, which would be lost: use --replace", table.name)));
        }
    }
    Ok(())
}

/// Runs a statement for each staged line.
pub(super) fn rows(store: &mut Store, RowImport { id, bytes, before, sql }: RowImport) -> Result<String> {
    once(store, id, bytes, |store, lines| {
        let database = store.database();
        database.begin()?;
        run_script(database, &before.unwrap_or_default(), &[], Some(0))?;
        let mut statement = database.connection.prepare(&sql)?;
        let (mut row, mut changes) = (0_u64, 0);
        for_each_line(&lines, |line| {
            row += 1;
            changes += database
                .count_changes(|| import_row(&mut statement, line))
                .unwrap_or_else(|error| refuse(&json!({ "row": row, "message": shortened(&error) })));
        });
        Ok(ok(&json!({ "changes": changes })))
    })
}

fn import_row(statement: &mut Statement<'_>, line: &[u8]) -> Result<()> {
    let values = serde_json::from_slice(line).map_err(|error| Error::new(error.to_string()))?;
    bind(statement, &parameters(values)?)?;
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

fn for_each_line(file: &Pages, mut visit: impl FnMut(&[u8])) {
    let (mut block, mut line) = (vec![0; BLOCK_BYTES], Vec::new());
    for offset in (0..file.len()).step_by(BLOCK_BYTES) {
        let len = file.read(offset, &mut block);
        for part in block[..len].split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.ends_with(b"\n") {
                visit(&line);
                line.clear();
            }
        }
    }
    if !line.is_empty() {
        visit(&line);
    }
}
