//! `replicator import`: fills the tables of a cluster from a SQLite file or a dump, or one table from CSV or JSON lines.
//!
//! The data is first staged in the module, in chunks that fit into requests. It takes effect in one last request, so that
//! nothing is half imported.

pub(crate) mod csv;
pub(crate) mod json_lines;
mod rows;
mod sqlite;
#[path = "../../../../../statemachine/service/src/sql/surrogates.rs"]
mod surrogates;
mod upload;

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use clap::Args;
use serde_json::{Value, json};

use self::{
    csv::{CsvOptions, decode_file},
    rows::{RowSender, Rows},
    upload::Upload,
};
use crate::{
    ClusterArgs, Failure,
    export::{RowFormat, SQLITE_EXTENSIONS, has_extension, in_background},
    output, run_until_signal,
    sql::{
        live::OutcomeUnknown,
        protocol::{Call, Refusal, Schema, Table},
        writer::{Effort, TableWriter, WriteArgs},
    },
};

/// The first bytes of each SQLite file.
const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The first bytes of the files of Excel and LibreOffice: of a ZIP archive, and of Excel's older format.
const SPREADSHEET_MAGICS: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];
const RAISE_FUEL: &str = "raise the limit with `replicator limits --apply-fuel`";

#[derive(Debug, Args)]
#[command(after_help = "\
A SQLite file or dump replaces the module's database, and then gets the migrations that it lacks. The rows of a CSV file are added to a table, \
whose column types say how the fields are read. Either all is imported or nothing. The file isn't changed.

Examples:
  replicator import pb_data/data.db --applied 1
  replicator import customers.csv
  replicator import Preisliste.csv --table prices --replace")]
pub struct ImportArgs {
    /// A SQLite file, a dump of sqlite3, CSV or JSON lines. - means standard input
    file: PathBuf,
    /// Replace existing data: all tables by a SQLite file, or the rows of the table by a CSV file
    #[arg(long)]
    replace: bool,
    /// The SQLite file already has the schema of the module's migrations up to this number or name
    #[arg(long, value_name = "N", conflicts_with_all = ["table", "batches", "CsvOptions"])]
    applied: Option<String>,
    /// Add the rows batch by batch, so that no request waits for the table's triggers. A failure leaves a part imported
    #[arg(long, conflicts_with = "replace")]
    batches: bool,
    /// The table for the rows of a CSV file. Default: the one with the file's name
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    #[command(flatten)]
    csv: CsvOptions,
    #[command(flatten)]
    writing: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: ImportArgs) -> Result<(), Failure> {
    let bytes = args.read_text()?;
    let failed = || format!("nothing was imported from {}", args.name());
    let text = bytes.as_ref().map(|bytes| decode_file(bytes, &args.csv)).transpose().with_context(failed)?;
    match text {
        Some(text) if !args.is_dump(&text) => match args.applied {
            Some(_) => Err(Failure::Usage("--applied is for SQLite files".into())),
            None => args.import_rows(bytes.as_deref().unwrap_or_default(), &text).await,
        },
        _ if args.table.is_some() || args.batches => {
            Err(Failure::Usage("a SQLite file is imported as a whole: leave --table and --batches out".into()))
        }
        dump => args.import_database(dump.map(String::from)).await,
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
        anyhow::ensure!(!bytes.is_empty() || has_extension(&self.file, &["jsonl"]), "{name} is empty");
        let is_spreadsheet = SPREADSHEET_MAGICS.iter().any(|magic| bytes.starts_with(magic));
        anyhow::ensure!(!is_spreadsheet, "{name} is a spreadsheet or an archive: save its table as CSV");
        let is_misnamed = has_extension(&self.file, &SQLITE_EXTENSIONS);
        anyhow::ensure!(!is_misnamed, "{name} is no SQLite file, or it is encrypted");
        source.read_to_end(&mut bytes).with_context(unreadable)?;
        Ok(Some(bytes))
    }

    fn is_dump(&self, text: &str) -> bool {
        let is_comment = |line: &&str| line.is_empty() || line.starts_with("--") || line.starts_with("/*");
        let first = text.lines().find(|line| !is_comment(line)).map(|line| format!("{line:.30}").to_ascii_lowercase());
        let begins = |start: &&str| first.as_ref().is_some_and(|first| first.starts_with(start));
        let has_statements = ["pragma ", "begin transaction;", "create table "].iter().any(begins);
        self.csv.format.is_none() && (has_statements || has_extension(&self.file, &["sql"]))
    }

    async fn import_database(&self, dump: Option<String>) -> Result<(), Failure> {
        let mut writer = TableWriter::connect(&self.cluster, None, &self.writing).await?;
        let (database, flaws) = {
            // Returning drops the folder, which deletes the copies of the data.
            let scratch = tempfile::tempdir().context("can't create a temporary folder")?;
            let (file, folder, name) = (self.file.clone(), scratch.path().to_owned(), self.name());
            let read = move || {
                let read = dump
                    .map_or_else(|| sqlite::normalise(&file, &folder), |dump| sqlite::normalise_dump(&dump, &folder));
                Ok((read.with_context(|| format!("can't read {name}"))?, sqlite::find_flaws(&folder)?))
            };
            run_until_signal(in_background(read)).await??
        };
        flaws.iter().for_each(|flaw| output::print_remark(self.cluster.format(), flaw));
        let upload = Upload::new(&self.cluster, &database).await?;
        let applied = self.applied.as_deref().map(|last| last.parse::<u64>().map_or_else(|_| last.into(), Value::from));
        let call = Call::ImportFile { id: upload.id(), bytes: database.len(), applied, replace: self.replace };
        let imported = match upload.stage(&mut writer).await {
            Ok(()) => upload.conclude(&mut writer, call, Effort::Unknown).await,
            Err(error) => Err(error),
        };
        let log_index = upload.end(&mut writer, imported).await.map_err(|error| match error.downcast() {
            Ok(Refusal::OutOfFuel) => {
                anyhow!("nothing was imported: the migrations need more computing time than one request may use; {RAISE_FUEL}")
            }
            Ok(Refusal::Sql(why)) if self.applied.is_none() && why.contains("already exists") => {
                anyhow!("nothing was imported: {why}. If the file has the schema of the first N migrations, give --applied N")
            }
            Ok(refusal) => anyhow!("nothing was imported: {refusal}"),
            Err(unknown) if unknown.is::<OutcomeUnknown>() => unknown,
            Err(other) => other.context("nothing was imported"),
        })?;
        self.cluster.print(json!({ "bytes": database.len(), "log_index": log_index }), || {
            format!("imported a database of {} at log index {log_index}", output::bytes(database.len() as u64))
        })?;
        if writer.knows_steps {
            writer.finish_migrations().await?;
        }
        Ok(())
    }

    /// Reads the rows in the bytes of a `file`, whose decoded `text` is given too.
    async fn read_rows(
        &self,
        writer: &mut TableWriter<'_>,
        table: &Table,
        file: &[u8],
        text: &str,
    ) -> anyhow::Result<Rows> {
        let mut options = self.csv.clone();
        // An export has the generated columns, but they can't be inserted.
        let generated = "select name from pragma_table_xinfo(?) where hidden in (2, 3)";
        options.skip_column.extend(writer.tables.texts(generated, &[&table.name]).await?);
        let is_array = text.trim_start().strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'));
        anyhow::ensure!(!is_array, "it is a JSON array: write one object on each line, as `jq -c '.[]'` does");
        let seems_json = text.trim_start().starts_with("{\"") || has_extension(&self.file, &["jsonl", "ndjson"]);
        match options.format.map_or(seems_json, |format| format == RowFormat::Jsonl) {
            true if options.needs_csv() => Err(anyhow!(
                "JSON lines are taken as they are: --null, --decimal, --header-line and --date-… are for CSV"
            )),
            true => json_lines::read(text, table, &options.skip_column),
            false => csv::read(file, table, &options),
        }
    }

    async fn import_rows(&self, file: &[u8], text: &str) -> Result<(), Failure> {
        let mut writer = TableWriter::connect(&self.cluster, None, &self.writing).await?;
        self.batches.then(|| writer.require("--batches")).transpose()?;
        let schema: Schema = serde_json::from_value(writer.tables.query(Call::Tables {}.encode()).await?.0)?;
        let (table, name) = (self.find_table(&schema)?, self.name());
        let rows = self.read_rows(&mut writer, table, file, text).await;
        let rows = rows.with_context(|| format!("nothing was imported from {name}"))?;
        rows.remarks.iter().for_each(|remark| output::print_remark(self.cluster.format(), remark));
        let sender = RowSender {
            writer,
            rows: &rows,
            table: &table.name,
            replaces: self.replace,
            batched: self.batches.then_some(0),
        };
        let log_index = sender.send(Upload::new(&self.cluster, &rows.values).await?, &name).await?;
        let count = output::count(rows.lines.len(), "row");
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
