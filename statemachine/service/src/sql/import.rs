//! Stages the data of an import, which arrives in many requests, and imports a database file.
//! [`row_import`] imports rows.

pub(super) mod bookkeeping;
pub(super) mod file_history;
pub(super) mod hidden_table;
pub(super) mod missing_modules;
pub(super) mod row_dump;
pub(super) mod row_import;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use serde::Deserialize;

use self::{file_history::MigrationName, row_import::ImportProgress};
use super::{
    Error, Result, accounts, call,
    database::Database,
    migrations::{
        self, MigrateOptions,
        schema_facts::{FactReader, SchemaFacts},
    },
    operator::ok,
    schema::{self, quoted},
    statements::{dependencies, rules, statistics},
    storage::{pages::Pages, stream, vfs::File},
    tables::Store,
};

/// Maximum number of responses kept to deduplicate retried requests.
const ANSWERS_MAX: usize = 256;

/// The uploaded data and the progress of the current import. Not part of snapshots, so a swap drops them.
#[derive(Default)]
pub(super) struct Staging {
    id: String,
    data: Pages,
    pub(super) progress: ImportProgress,
    /// The ids and responses of recent successful imports and steps, newest first. The CLI retries a request whose
    /// response was lost.
    answers: VecDeque<(String, String)>,
}

#[derive(Deserialize)]
pub(super) struct Stage {
    id: String,
    offset: u64,
    /// True if this request only frees the data of the failed import `id`. It is ignored if another import has started.
    #[serde(default)]
    is_end: bool,
}

#[derive(Deserialize)]
pub(super) struct FileImport {
    id: String,
    bytes: u64,
    /// The last migration already applied to the file, if the operator has named it.
    applied: Option<MigrationName>,
    /// Whether the import may discard the rows of the current database.
    #[serde(default)]
    replace: bool,
    /// Whether to reject the import if a migration cascades to other tables, or has risks. Defaults to true.
    refuse_losses: Option<bool>,
}

impl Staging {
    pub(super) fn append(
        &mut self,
        database: &Database,
        Stage { id, offset, is_end }: Stage,
        bytes: &[u8],
    ) -> Result<()> {
        if self.answer_to(&id).is_some() || is_end && id != self.id {
            return Ok(());
        }
        if offset == 0 {
            (self.id, self.data) = (id, Pages::default());
            if mem::take(&mut self.progress).hidden.is_some() {
                database.connection.execute_batch(hidden_table::DROP)?;
            }
        } else if id != self.id || offset > self.data.len() as u64 {
            return Err(interrupted());
        }
        self.data.write_with_headroom(offset as usize, bytes).map_err(|_| Error::memory_full())
    }

    /// Returns the uploaded data and the progress of the import `id`. Fails unless exactly `bytes` bytes are staged for
    /// it.
    pub(super) fn open(&mut self, id: &str, bytes: u64) -> Result<(&mut Pages, &mut ImportProgress)> {
        let is_complete = id == self.id && self.data.len() as u64 == bytes;
        if is_complete { Ok((&mut self.data, &mut self.progress)) } else { Err(interrupted()) }
    }

    pub(super) fn answer_to(&self, id: &str) -> Option<&String> {
        self.answers.iter().find(|(finished, _)| finished == id).map(|(_, answer)| answer)
    }

    /// Stores a response for deduplication. The steps of one statement have ids `NAME/N`, and only the latest step's
    /// response is kept.
    pub(super) fn keep_answer(&mut self, id: &str, answer: String) -> String {
        self.answers.retain(|(finished, _)| finished.split('/').next() != id.split('/').next());
        self.answers.truncate(ANSWERS_MAX - 1);
        self.answers.push_front((id.to_owned(), answer.clone()));
        answer
    }
}

fn interrupted() -> Error {
    Error::new("data of this import is missing, as after another import, a swap or an erasure: begin it again")
}

/// Runs `import` on the staged data, and returns its response. If `id` has already succeeded, returns the stored
/// response instead.
pub(super) fn once(
    store: &mut Store,
    id: &str,
    bytes: u64,
    import: impl FnOnce(&mut Store, Pages) -> Result<String>,
) -> Result<String> {
    if let Some(answer) = store.staging.answer_to(id) {
        return Ok(answer.clone());
    }
    let data = mem::take(store.staging.open(id, bytes)?.0);
    dependencies::announce_anything();
    let answer = import(store, data)?;
    Ok(store.staging.keep_answer(id, answer))
}

/// Replaces the database by the uploaded file, and runs the migrations that the file lacks. The accounts stay if the
/// file has no table for them.
pub(super) fn file(
    store: &mut Store,
    FileImport { id, bytes, applied, replace, refuse_losses }: FileImport,
) -> Result<String> {
    once(store, &id, bytes, |store, file| {
        stream::check_format(&file)?;
        check_no_run_waits(store)?;
        let (own, fresh) = (store.definition.written_migrations(), Database::open(File::default())?);
        accounts::install(&fresh, store.definition.accounts, None)?;
        let (mut reader, mut schemas) = (FactReader::default(), vec![SchemaFacts::new()]);
        let mut read = || reader.read(&fresh.connection).map(|schema| schemas.push(schema));
        migrations::migrate(&fresh, own, MigrateOptions { after_each: Some(&mut read), ..MigrateOptions::default() })?;
        let file = File::new(file.into());
        let imported = Database::open(file.clone())?;
        let previous = accounts::previous(store.database());
        if !replace {
            check_unused(
                store,
                &fresh,
                previous.is_some() && !schema::is_ordinary(&imported.connection, "rsm_accounts")?,
            )?;
        }
        let chosen = applied.map(|name| name.point(&store.definition.migrations));
        let chosen = chosen.transpose()?.map(|point| point.min(own.len()));
        let history = file_history::find(&imported.connection, own, &schemas, chosen)?;
        let needed = &schema::names(&store.database().connection)? & &schema::names(&fresh.connection)?;
        call::select(None);
        drop(imported); // This closes the connection to the file.
        let (assumed, refuses_losses) = (history.assumed, refuse_losses.unwrap_or(true));
        let options = MigrateOptions { assumed, refuses_losses, after_each: None };
        store.replace(file.take(), previous, options)?;
        if let Some(table) = needed.difference(&schema::names(&store.database().connection)?).next() {
            return Err(Error::new(format!("the file lacks {table}, which the module's migrations create")));
        }
        statistics::update_all(store.database())?;
        Ok(ok(&history))
    })
}

/// Fails if a workflow run is unfinished. The import would drop the run with its tables, perhaps in the middle of a
/// payment.
fn check_no_run_waits(store: &Store) -> Result<()> {
    let (connection, waiting) = (&store.database().connection, "select 1 from rsm_runs where ended_ms is null");
    if rules::are_workflow_tables_locked()
        && schema::names(connection)?.contains("rsm_runs")
        && connection.prepare(waiting)?.exists([])?
    {
        return Err(Error::new(
            "the cluster has waiting runs of workflows, which would be lost: let them end, cancel them with \
             `replicator workflows`, or import into a new cluster",
        ));
    }
    Ok(())
}

/// Checks that no table has more rows than in the `fresh` database of a new cluster. With `keeps_accounts`,
/// the tables of accounts may have more.
fn check_unused(store: &Store, fresh: &Database, keeps_accounts: bool) -> Result<()> {
    let (mut seeded, connection) = (BTreeMap::new(), &store.database().connection);
    for table in schema::tables(&fresh.connection)?.into_iter().filter(|table| table.kind != "view") {
        let count = format!("select count(*) from {}", quoted(&table.name));
        seeded.insert(table.name, fresh.connection.query_row(&count, [], |row| row.get::<_, i64>(0)).unwrap_or(0));
    }
    let is_kept = |name: &str| keeps_accounts && matches!(name, "rsm_accounts" | "rsm_logins" | "rsm_names");
    for table in schema::tables(connection)?.iter().filter(|table| table.kind != "view" && !is_kept(&table.name)) {
        let surplus = format!("select 1 from {} limit 1 offset ?", quoted(&table.name));
        let seeded = seeded.get(&table.name).copied().unwrap_or(0);
        // Some virtual tables can't be read as a whole.
        if connection.prepare(&surplus).and_then(|mut surplus| surplus.exists([seeded])).unwrap_or(false) {
            return Err(Error::new(format!("the table {} has rows, which would be lost: use --replace", table.name)));
        }
    }
    Ok(())
}
