//! `replicator import`: fills the tables of a cluster from a SQLite file, or one table from a CSV file.
//!
//! The data is first staged in the module, in chunks that fit into requests. One more request then imports all of it in
//! one transaction, so that nothing is half imported.

mod csv;
mod sqlite;
mod upload;

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use clap::Args;
use replicator_offline::quoted;
use serde_json::json;

use self::{
    csv::{CsvOptions, CsvRows},
    upload::Upload,
};
use crate::{
    ClusterArgs, Failure,
    export::{SQLITE_EXTENSIONS, has_extension, in_background},
    output, run_until_signal,
    sql::{
        live::LiveTables,
        protocol::{Call, Refusal, ResultSet, Schema, Table},
    },
};

/// The first bytes of each SQLite file.
const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The first bytes of the files of Excel and LibreOffice: of a ZIP archive, and of Excel's older format.
const SPREADSHEET_MAGICS: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];
const RAISE_FUEL: &str = "raise the limit with `replicator limits --apply-fuel`";

#[derive(Debug, Args)]
#[command(after_help = "\
A SQLite file replaces the module's database, and then gets the migrations that it lacks. The rows of a CSV file are added to a table, \
whose column types say how the fields are read. Either all is imported or nothing, and other requests wait meanwhile. The file isn't changed.

Examples:
  replicator import pb_data/data.db --applied 1
  replicator import customers.csv
  replicator import Preisliste.csv --table prices --replace")]
pub struct ImportArgs {
    /// A SQLite file, or a CSV file. With -, CSV is read from standard input
    file: PathBuf,
    /// Replace existing data: all tables by a SQLite file, or the rows of the table by a CSV file
    #[arg(long)]
    replace: bool,
    /// The SQLite file already has the schema of the module's migrations up to this number
    #[arg(long, value_name = "N", conflicts_with_all = ["table", "CsvOptions"])]
    applied: Option<u64>,
    /// The table for the rows of a CSV file. Default: the one with the file's name
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    #[command(flatten)]
    csv: CsvOptions,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: ImportArgs) -> Result<(), Failure> {
    match args.read_text()? {
        Some(_) if args.applied.is_some() => Err(Failure::Usage("--applied is for SQLite files".into())),
        Some(text) => args.import_rows(&text).await,
        None if args.table.is_some() => {
            Err(Failure::Usage("a SQLite file is imported as a whole: leave --table out".into()))
        }
        None => args.import_database().await,
    }
}

impl ImportArgs {
    fn name(&self) -> String {
        if self.file == Path::new("-") { "standard input".to_owned() } else { self.file.display().to_string() }
    }

    /// Returns the content of the file. None if it is a SQLite file.
    fn read_text(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let name = self.name();
        let unreadable = || format!("can't read {name}");
        let mut source: Box<dyn Read> = match self.file == Path::new("-") {
            true => Box::new(io::stdin()),
            false => Box::new(File::open(&self.file).with_context(unreadable)?),
        };
        let mut bytes = Vec::new();
        source.by_ref().take(SQLITE_MAGIC.len() as u64).read_to_end(&mut bytes).with_context(unreadable)?;
        if bytes == SQLITE_MAGIC {
            anyhow::ensure!(self.file.is_file(), "a SQLite file can't be read from a pipe: give its path");
            return Ok(None);
        }
        anyhow::ensure!(!bytes.is_empty(), "{name} is empty");
        let is_spreadsheet = SPREADSHEET_MAGICS.iter().any(|magic| bytes.starts_with(magic));
        anyhow::ensure!(!is_spreadsheet, "{name} is a spreadsheet or an archive: save its table as CSV");
        let is_misnamed = has_extension(&self.file, &SQLITE_EXTENSIONS);
        anyhow::ensure!(!is_misnamed, "{name} is no SQLite file, or it is encrypted");
        source.read_to_end(&mut bytes).with_context(unreadable)?;
        Ok(Some(bytes))
    }

    async fn import_database(&self) -> Result<(), Failure> {
        let mut tables = LiveTables::connect(&self.cluster, None).await?;
        let database = {
            // Returning drops the folder, which deletes the copies of the data.
            let scratch = tempfile::tempdir().context("can't create a temporary folder")?;
            let (file, folder, name) = (self.file.clone(), scratch.path().to_owned(), self.name());
            let read = move || Ok(sqlite::normalise(&file, &folder).with_context(|| format!("can't read {name}"))?);
            run_until_signal(in_background(read)).await??
        };
        let upload = Upload::new(&self.cluster, &database).await?;
        let call =
            Call::ImportFile { id: upload.id(), bytes: database.len(), applied: self.applied, replace: self.replace };
        let (_, log_index) = upload.import(&mut tables, &call).await.map_err(|error| match error.downcast() {
            Ok(Refusal::OutOfFuel) => {
                anyhow!("nothing was imported: the migrations need more computing time than one request may use; {RAISE_FUEL}")
            }
            Ok(refusal) => anyhow!("nothing was imported: {refusal}"),
            Err(other) => other,
        })?;
        self.cluster.print(json!({ "bytes": database.len(), "log_index": log_index }), || {
            format!("imported a database of {} at log index {log_index}", output::bytes(database.len() as u64))
        })
    }

    async fn import_rows(&self, text: &[u8]) -> Result<(), Failure> {
        let mut tables = LiveTables::connect(&self.cluster, None).await?;
        let schema: Schema = serde_json::from_value(tables.query(Call::Tables {}.encode()).await?.0)?;
        let table = self.find_table(&schema)?;
        let failed = format!("nothing was imported from {}", self.name());
        let mut options = self.csv.clone();
        options.skip_column.extend(generated_columns(&mut tables, table).await?);
        let rows = CsvRows::read(text, table, &options).with_context(|| failed.clone())?;
        let upload = Upload::new(&self.cluster, &rows.values).await?;
        let before = self.replace.then(|| format!("delete from {}", quoted(&table.name)));
        let call = Call::ImportRows { before, sql: rows.insert.clone(), id: upload.id(), bytes: rows.values.len() };
        let count = output::count(rows.lines.len(), "row");
        let (_, log_index) = upload.import(&mut tables, &call).await.map_err(|error| match error.downcast() {
            Ok(Refusal::Row { row, message }) if (1..=rows.lines.len()).contains(&row) => {
                anyhow!("{failed}: line {}: {message}", rows.lines[row - 1])
            }
            Ok(Refusal::OutOfFuel) => anyhow!(
                "{failed}: {count} need more computing time than one request may use. Split the file, or {RAISE_FUEL}"
            ),
            Ok(refusal) => anyhow!("{failed}: {refusal}"),
            Err(other) => other,
        })?;
        let json = json!({
            "table": table.name,
            "rows": rows.lines.len(),
            "header_line": rows.header_line,
            "log_index": log_index,
        });
        self.cluster.print(json, || {
            let header = match rows.header_line {
                1 => String::new(),
                line => format!("; the header is in line {line}"),
            };
            format!("imported {count} into {} at log index {log_index}{header}", output::escape(&table.name))
        })
    }

    fn find_table<'a>(&self, schema: &'a Schema) -> Result<&'a Table, Failure> {
        let stem = || self.file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let wanted = self.table.clone().unwrap_or_else(stem);
        let names: Vec<&str> = schema.tables.iter().map(|table| table.name.as_str()).collect();
        let found = csv::find_name(&names, &wanted).ok_or_else(|| {
            Failure::Usage(format!("there is no table {wanted:?}: give --table with one of {}", names.join(", ")))
        })?;
        Ok(&schema.tables[found])
    }
}

/// Returns the columns that SQLite computes. An export has them, but they can't be inserted.
async fn generated_columns(tables: &mut LiveTables, table: &Table) -> anyhow::Result<Vec<String>> {
    let sql = "select name from pragma_table_xinfo(?) where hidden in (2, 3)".to_owned();
    let call = Call::Sql { sql, parameters: vec![table.name.as_str().into()], limit: None };
    let result: ResultSet = serde_json::from_value(tables.query(call.encode()).await?.0)?;
    Ok(result.rows.iter().flatten().filter_map(|name| Some(name.as_str()?.to_owned())).collect())
}
