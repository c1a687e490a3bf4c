//! `replicator import`: fills the tables of a cluster from a SQLite file, a dump, CSV or JSON lines.
//!
//! The data is first staged in the module, in chunks that fit into requests. It takes effect in one last request, so that
//! nothing is half imported.

pub(crate) mod csv;
mod files;
mod input;
pub(crate) mod json_lines;
mod replacing;
mod rows;
mod sqlite;
mod upload;

use std::path::PathBuf;

use anyhow::{Context as _, anyhow};
use clap::Args;
use serde_json::{Value, json};

use self::{
    csv::CsvOptions,
    input::Input,
    rows::{RowSender, Rows},
    upload::Upload,
};
use crate::{
    ClusterArgs, Failure,
    export::{RowFormat, has_extension, in_background},
    output, run_until_signal,
    sql::{
        live::OutcomeUnknown,
        protocol::{Call, FileHistory, Refusal, Schema, Table},
        writer::{TableWriter, WriteArgs},
    },
};

const RAISE_FUEL: &str = "raise the limit with `replicator limits --apply-fuel`";
/// Selects the names of a table's insert triggers. SQLite has no pragma for a trigger's event.
const INSERT_TRIGGERS: &str = "select name from sqlite_schema where type = 'trigger' and tbl_name = ? collate nocase \
    and lower(sql) glob '*[^a-z0-9_]insert[^a-z0-9_]*on[^a-z0-9_]*begin*' order by 1";

#[derive(Debug, Args)]
#[command(after_help = "\
A SQLite file or dump replaces the module's database, and then gets the migrations that it lacks, as its schema \
shows. The rows of a CSV file are added to a table, whose column types say how the fields are read. Several \
files, or a dump with only rows, are one change, whose foreign keys are checked at its end. \
Either all is imported or nothing. The file isn't changed.

Examples:
  replicator import pb_data/data.db
  replicator import customers.csv
  replicator import stores.csv staff.csv
  replicator import Preisliste.csv --table prices --replace")]
pub struct ImportArgs {
    /// A SQLite file, a dump of sqlite3, or files of CSV or JSON lines. - means standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Replace existing data: all tables by a SQLite file, or the rows of the table by a CSV file
    #[arg(long)]
    replace: bool,
    /// The number or name of the last migration that the SQLite file has had, or `none`, if the file leaves that open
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
    let inputs = args.files.iter().map(|file| Input::read(file)).collect::<anyhow::Result<Vec<_>>>()?;
    let (first, is_alone) = (&inputs[0], inputs.len() == 1);
    let text = first.text(&args.csv)?;
    let is_dump = text.as_ref().is_some_and(|text| first.is_dump(text, &args.csv));
    let is_database = is_alone && text.as_ref().is_none_or(|text| is_dump && !sqlite::has_only_rows(text));
    match text {
        _ if is_database && (args.table.is_some() || args.batches) => {
            Err(Failure::Usage("a SQLite file is imported as a whole: leave --table and --batches out".into()))
        }
        dump if is_database => args.import_database(first, dump.map(String::from)).await,
        _ if args.applied.is_some() => Err(Failure::Usage("--applied is for SQLite files".into())),
        Some(text) if is_alone && !is_dump => args.import_rows(first, &text).await,
        _ => args.import_files(&inputs).await,
    }
}

/// Turns the error of a single-request import into a message that says whether anything was imported.
fn explain_failure(error: anyhow::Error) -> anyhow::Error {
    match error.downcast() {
        Ok(Refusal::OutOfFuel) => {
            anyhow!("nothing was imported: it needs more computing time than one request may use; {RAISE_FUEL}")
        }
        Ok(refusal) => anyhow!("nothing was imported: {refusal}"),
        Err(unknown) if unknown.is::<OutcomeUnknown>() => unknown,
        Err(other) => other.context("nothing was imported"),
    }
}

impl ImportArgs {
    async fn import_database(&self, input: &Input<'_>, dump: Option<String>) -> Result<(), Failure> {
        let mut writer = TableWriter::connect(&self.cluster, None, &self.writing).await?;
        let (database, has_tables, flaws) = {
            // Dropping the temporary directory deletes the copies of the data, also on an early return.
            let scratch = tempfile::tempdir().context("can't create a temporary folder")?;
            let (file, folder, name) = (input.file.to_owned(), scratch.path().to_owned(), input.name.clone());
            let read = move || {
                let read = dump
                    .map_or_else(|| sqlite::normalise(&file, &folder), |dump| sqlite::normalise_dump(&dump, &folder));
                let database = read.with_context(|| format!("can't read {name}"))?;
                Ok((database, sqlite::has_tables(&folder)?, sqlite::find_flaws(&folder)?))
            };
            run_until_signal(in_background(read)).await??
        };
        flaws.iter().for_each(|flaw| output::print_remark(self.cluster.format(), flaw));
        let upload = Upload::new(&self.cluster, &database).await?;
        if self.replace {
            replacing::guard_database(&mut writer, has_tables).await.map_err(explain_failure)?;
        }
        let applied = self.applied.as_deref().map(|last| last.parse::<u64>().map_or_else(|_| last.into(), Value::from));
        let (bytes, replace) = (database.len(), self.replace);
        let call = Call::ImportFile { id: upload.id(), bytes, applied, replace, refuse_losses: false };
        let (mut json, log_index) = upload.import_at_once(&mut writer, call).await.map_err(explain_failure)?;
        let history: FileHistory = serde_json::from_value(json.clone())?;
        (json["bytes"], json["log_index"]) = (bytes.into(), log_index.into());
        self.cluster.print(json, || {
            let history = history.describe();
            format!("imported a database of {} at log index {log_index}{history}", output::bytes(bytes as u64))
        })?;
        if let Some(later) = history.describe_later(&writer.tables.migrations(false).await?.0) {
            output::print_remark(self.cluster.format(), &later);
        }
        let named = writer.named_losses.clone();
        writer.finish_migrations(|risk| named.contains(risk)).await?;
        Ok(())
    }

    /// Parses the rows of `input`, whose decoded content is `text`, and checks that `--replace` is safe. Returns the
    /// target table's name and the rows.
    async fn read_rows(
        &self,
        writer: &mut TableWriter<'_>,
        input: &Input<'_>,
        text: &str,
    ) -> Result<(String, Rows), Failure> {
        let schema: Schema = serde_json::from_value(writer.tables.query(Call::Tables {}.encode()).await?.0)?;
        let table = self.find_table(&schema, input)?;
        let mut rows = self.parse_rows(writer, table, input, text).await.with_context(|| input.failed())?;
        let triggers = writer.tables.texts(INSERT_TRIGGERS, &[&table.name]).await?;
        if !triggers.is_empty() && !rows.lines.is_empty() {
            let names = output::escape(&triggers.join(", "));
            rows.remarks.push(format!("each row fires the table's insert triggers, like a new row: {names}"));
        }
        if self.replace {
            rows.check_children(writer, &table.name).await.with_context(|| input.failed())?;
            replacing::guard_table(writer, &table.name, &rows).await.with_context(|| input.failed())?;
        }
        let prefix = if self.files.len() > 1 { format!("{}: ", input.name) } else { String::new() };
        rows.remarks
            .iter()
            .for_each(|remark| output::print_remark(self.cluster.format(), &format!("{prefix}{remark}")));
        Ok((table.name.clone(), rows))
    }

    async fn parse_rows(
        &self,
        writer: &mut TableWriter<'_>,
        table: &Table,
        input: &Input<'_>,
        text: &str,
    ) -> anyhow::Result<Rows> {
        let mut options = self.csv.clone();
        // Skip generated columns: an export contains them, but they can't be inserted.
        let generated = "select name from pragma_table_xinfo(?) where hidden in (2, 3)";
        options.skip_column.extend(writer.tables.texts(generated, &[&table.name]).await?);
        let is_array = text.trim_start().strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'));
        anyhow::ensure!(!is_array, "it is a JSON array: write one object on each line, as `jq -c '.[]'` does");
        let seems_json = text.trim_start().starts_with("{\"") || has_extension(input.file, &["jsonl", "ndjson"]);
        match options.format.map_or(seems_json, |format| format == RowFormat::Jsonl) {
            true if options.needs_csv() => Err(anyhow!(
                "JSON lines are taken as they are: --null, --decimal, --header-line and --date-… are for CSV"
            )),
            true => json_lines::read(text, table, &options.skip_column),
            false => csv::read(input.bytes.as_deref().unwrap_or_default(), table, &options),
        }
    }

    async fn import_rows(&self, input: &Input<'_>, text: &str) -> Result<(), Failure> {
        let mut writer = TableWriter::connect(&self.cluster, None, &self.writing).await?;
        let (table, rows) = self.read_rows(&mut writer, input, text).await?;
        let sender = RowSender { writer, rows: &rows, replaces: self.replace, batched: self.batches.then_some(0) };
        let log_index = sender.send(Upload::new(&self.cluster, &rows.values).await?, &input.name).await?;
        let count = output::count(rows.lines.len(), "row");
        let json = json!({
            "table": table,
            "rows": rows.lines.len(),
            "header_line": rows.header_line,
            "log_index": log_index,
        });
        self.cluster.print(json, || {
            let header = match rows.header_line {
                1 => String::new(),
                line => format!("; the header is in line {line}"),
            };
            format!("imported {count} into {} at log index {log_index}{header}", output::escape(&table))
        })
    }

    fn find_table<'a>(&self, schema: &'a Schema, input: &Input<'_>) -> Result<&'a Table, Failure> {
        let stem = || input.file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let wanted = self.table.clone().unwrap_or_else(stem);
        let names: Vec<&str> = schema.tables.iter().map(|table| table.name.as_str()).collect();
        let found = csv::find_name(&names, &wanted).ok_or_else(|| {
            let advice =
                if self.files.len() > 1 { "leave its file out, or name it after" } else { "give --table with" };
            Failure::Usage(format!("there is no table {wanted:?}: {advice} one of {}", names.join(", ")))
        })?;
        Ok(&schema.tables[found])
    }
}
