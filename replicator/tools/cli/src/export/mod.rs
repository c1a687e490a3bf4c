//! `replicator export`: writes the data of a module as JSON lines or CSV, or its tables as a SQLite file.

mod cells;
mod csv;
mod database;
mod row_set;
mod rows;
mod state;
mod tables;

use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io::{self, IsTerminal as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use replicator_offline::Replay;
use replicator_storage::restrict_umask;
use serde_json::{Value, json};

use self::row_set::{RowSet, field_sets, names, select};
pub(crate) use self::{
    csv::would_be_interpreted,
    rows::{COLLECTION, RowFormat, RowWriter, inexact_remark},
    state::StateArgs,
};
use crate::{
    ClusterArgs, Failure,
    new_file::NewFile,
    output::{self, EscapingStdout},
    replay::{source::on_machine_thread, state::module_state},
    run_until_signal,
};

/// Maximum length of an exported file's stem. File names may have 255 bytes, including a suffix and the extension.
const STEM_BYTES_MAX: usize = 200;
/// The usual extensions of SQLite files.
pub(crate) const SQLITE_EXTENSIONS: [&str; 4] = ["db", "db3", "sqlite", "sqlite3"];

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).required_unless_present("from")),
    after_help = "The collections are the tables, lists, sets and maps of the state. Their items are the rows, and the key of a map is the column $key.
All other values are in the collection _fields. The state is rebuilt on this computer, so the cluster doesn't pause.

Examples:
  replicator export --list
  replicator export orders --file orders.csv
  replicator export --file shop.sqlite
  replicator export --file copy.sqlite --tables orders,items --every 1m --mode 640
  replicator export --dir all --format csv --from last-night.snapshot
  replicator export customers --at '2026-12-22 14:00' | jq .email"
)]
pub struct ExportArgs {
    /// The collection. Default: all of them
    collection: Option<String>,
    /// Only list the collections, with their columns and numbers of rows
    #[arg(long, conflicts_with_all = ["file", "dir", "format"])]
    list: bool,
    /// Default: csv for a file whose name ends so, sqlite for .sqlite and .db, and otherwise jsonl
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// Write CSV for Excel in countries with a decimal comma: with semicolons between the cells
    #[arg(long)]
    semicolons: bool,
    /// Write to this file. Default: standard output
    #[arg(long, value_name = "FILE", conflicts_with = "dir")]
    file: Option<PathBuf>,
    /// Write a file for each collection into this folder
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
    /// Replace existing files
    #[arg(long)]
    force: bool,
    /// Put only these tables and views into a SQLite file
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    tables: Vec<String>,
    /// Go on, and replace the SQLite file by a fresh one at this interval, such as 30s or 5m
    #[arg(long, value_name = "TIME", value_parser = output::seconds, conflicts_with = "moment")]
    every: Option<Duration>,
    /// The permissions of a SQLite file, in octal. Default: 600
    #[arg(long, value_parser = parse_mode)]
    mode: Option<u32>,
    #[command(flatten)]
    state: StateArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FileFormat {
    /// One JSON object on each line
    Jsonl,
    /// For spreadsheets
    Csv,
    /// CSV for programs, with all values as they are. A spreadsheet may run them as formulas
    PlainCsv,
    /// All tables as one database file
    Sqlite,
}

pub(super) async fn run(args: ExportArgs) -> Result<(), Failure> {
    restrict_umask();
    // Returning drops the unfinished file, which deletes it.
    match args.format() {
        FileFormat::Sqlite => match args.every {
            // `--every` runs until a signal arrives, so a signal is a success.
            Some(period) => run_until_signal(args.keep_fresh(period)).await.unwrap_or(Ok(())),
            None => run_until_signal(args.export_database(false)).await?,
        },
        _ if args.every.is_some() || args.mode.is_some() || !args.tables.is_empty() => {
            Err(Failure::Usage("--tables, --every and --mode are for a SQLite file: give --file NAME.sqlite".into()))
        }
        _ => run_until_signal(args.export_rows()).await?,
    }
}

fn parse_mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok();
    mode.filter(|mode| (0o400..=0o777).contains(mode)).ok_or("expected permissions as for chmod, such as 640")
}

/// Whether `file` has one of `extensions`, ignoring ASCII case.
pub(crate) fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|given| extensions.iter().any(|extension| given.eq_ignore_ascii_case(extension)))
}

impl ExportArgs {
    fn format(&self) -> FileFormat {
        let ends_with = |extensions: &[&str]| self.file.as_deref().is_some_and(|file| has_extension(file, extensions));
        match self.format {
            Some(format) => format,
            None if self.semicolons || ends_with(&["csv"]) => FileFormat::Csv,
            None if ends_with(&SQLITE_EXTENSIONS) => FileFormat::Sqlite,
            None => FileFormat::Jsonl,
        }
    }

    /// Exports the database every `period`. Fails only if the first export fails: later failures keep the previous
    /// file.
    async fn keep_fresh(&self, period: Duration) -> Result<(), Failure> {
        let mut due = tokio::time::sleep(period);
        self.export_database(false).await?;
        loop {
            due.await;
            due = tokio::time::sleep(period);
            if let Err(failure) = self.export_database(true).await {
                output::print_remark(self.cluster.format(), &format!("the file stays as it is: {}", failure.message()));
            }
        }
    }

    async fn export_database(&self, is_repeated: bool) -> Result<(), Failure> {
        let Some(path) = self.file.as_deref().filter(|_| self.collection.is_none()) else {
            return Err(Failure::Usage(
                "a SQLite file holds all tables, or --tables: give --file, and name no collection".into(),
            ));
        };
        // SQLite would apply the journal of an earlier database to the new one.
        if let Some(journal) = journals_of(path).into_iter().find(|journal| journal.exists()) {
            let why = format!("{} belongs to another database: remove it, or name another file", journal.display());
            return Err(Failure::Usage(why));
        }
        let file = NewFile::begin(path, Some(self.force || is_repeated))?;
        let (out, tables) = (file.scratch.to_path_buf(), self.tables.clone());
        let read = move |replay: Replay<'_>| {
            let state = module_state(replay)?;
            let no_tables = || Failure::Usage("the module has no tables: give --format jsonl or csv".into());
            let database = state.database().ok_or_else(no_tables)?;
            database::write(&database, &tables, &out)?;
            Ok((out.metadata()?.len(), names(&field_sets(&state)?)))
        };
        let ((bytes, left_out), mut json) = self.state.rebuild(&self.cluster, read).await?;
        self.mode.map(|mode| fs::set_permissions(&file.scratch, Permissions::from_mode(mode))).transpose()?;
        if !left_out.is_empty() && !is_repeated && self.tables.is_empty() {
            let note = format!("the file lacks the data outside of tables, which --dir exports: {left_out}");
            output::print_remark(self.cluster.format(), &note);
        }
        let text = format!("{}: a database of {}", moment(&json), output::bytes(bytes));
        json["bytes"] = bytes.into();
        file.finish_with(self.cluster.format(), json, || text)
    }

    async fn export_rows(&self) -> Result<(), Failure> {
        let path = self.file.as_deref().filter(|file| *file != Path::new("-"));
        let file = path.map(|path| NewFile::begin(path, Some(self.force))).transpose()?;
        if let Some(dir) = &self.dir {
            fs::create_dir_all(dir).with_context(|| format!("can't make {}", dir.display()))?;
        }
        let wanted = self.collection.clone();
        let read = move |replay: Replay<'_>| select(&module_state(replay)?, wanted.as_deref());
        let (collections, mut json) = self.state.rebuild(&self.cluster, read).await?;
        let writer = self.writer(&collections)?;
        let rows = collections.iter().map(RowSet::rows).sum();
        let bar = output::bar("exporting", rows, "{prefix} {wide_bar} {pos}/{len} rows");
        let described = match (&self.dir, &file) {
            _ if self.list => {
                in_background(move || Ok(collections.iter().map(|one| describe(one, one.columns())).collect())).await?
            }
            (Some(dir), _) => self.write_folder(dir, collections, writer, &bar).await?,
            (None, Some(file)) => write(self, collections, writer, File::create(&file.scratch)?, &bar).await?,
            (None, None) if io::stdout().is_terminal() => {
                return write(self, collections, writer, EscapingStdout::default(), &ProgressBar::hidden())
                    .await
                    .map(drop);
            }
            (None, None) => return write(self, collections, writer, io::stdout(), &bar).await.map(drop),
        };
        bar.finish_and_clear();
        let text = summary(&json, &described);
        json["collections"] = described.into();
        match file {
            Some(file) => file.finish_with(self.cluster.format(), json, || text),
            None => self.cluster.print(json, || text),
        }
    }

    fn writer(&self, collections: &[RowSet]) -> Result<RowWriter, Failure> {
        let format = match self.format() {
            FileFormat::Csv => RowFormat::Csv,
            FileFormat::PlainCsv => RowFormat::PlainCsv,
            _ => RowFormat::Jsonl,
        };
        let names_collection = self.collection.is_none() && self.dir.is_none() && !self.list;
        if format != RowFormat::Jsonl && names_collection && collections.len() > 1 {
            let names = names(collections);
            return Err(Failure::Usage(format!("a CSV file holds one collection: name one of {names}, or give --dir")));
        }
        Ok(RowWriter { names_collection, ..RowWriter::new(format, self.semicolons)? })
    }

    async fn write_folder(
        &self,
        dir: &Path,
        collections: Vec<RowSet>,
        writer: RowWriter,
        bar: &ProgressBar,
    ) -> Result<Vec<Value>, Failure> {
        let (mut taken, mut files, mut described) = (BTreeSet::new(), Vec::new(), Vec::new());
        for collection in collections {
            let name = format!("{}.{}", file_stem(collection.name(), &mut taken), writer.extension());
            let file = NewFile::begin(&dir.join(&name), Some(self.force))?;
            described.extend(write(self, vec![collection], writer, File::create(&file.scratch)?, bar).await?);
            described.last_mut().expect("one collection was written")["file"] = name.into();
            files.push(file);
        }
        files.into_iter().try_for_each(|file| file.finish().map(drop))?;
        Ok(described)
    }
}

/// Returns the paths at which SQLite looks for the write-ahead log and the rollback journal of a database.
pub(crate) fn journals_of(database: &Path) -> [PathBuf; 2] {
    ["-wal", "-journal"].map(|suffix| {
        let mut path = database.as_os_str().to_owned();
        path.push(suffix);
        path.into()
    })
}

/// Turns `collection` into a file stem without path separators, and adds it to `taken`. The stem is unique ignoring
/// case.
fn file_stem(collection: &str, taken: &mut BTreeSet<String>) -> String {
    // Keep combining marks: many writing systems use them for vowels and accents, but they aren't alphanumeric.
    let is_mark = |c: char| matches!(c, '\u{300}'..'\u{600}' | '\u{900}'..'\u{1100}');
    let plain = collection.replace(|c: char| !c.is_alphanumeric() && !is_mark(c) && c != '.', "_");
    let plain = plain.trim_start_matches('.');
    let mut stem = format!("{:.100}", &plain[..plain.floor_char_boundary(STEM_BYTES_MAX)]);
    while stem.is_empty() || !taken.insert(stem.to_lowercase()) {
        stem += &format!("_{}", taken.len());
    }
    stem
}

/// Writes the rows of `collections` to `out`, and describes each collection.
async fn write(
    args: &ExportArgs,
    collections: Vec<RowSet>,
    writer: RowWriter,
    mut out: impl io::Write + Send + 'static,
    bar: &ProgressBar,
) -> Result<Vec<Value>, Failure> {
    let (bar, format) = (bar.clone(), args.cluster.format());
    in_background(move || {
        let each = |one: &RowSet| {
            let [columns, inexact] = one.write(writer, &mut out, &bar).context("can't write the rows")?;
            for column in inexact {
                output::print_remark(format, &inexact_remark(&format!("{}.{column}", one.name())));
            }
            Ok(describe(one, columns))
        };
        collections.iter().map(each).collect()
    })
    .await
}

fn describe(collection: &RowSet, columns: Vec<String>) -> Value {
    json!({ "name": collection.name(), "rows": collection.rows(), "columns": columns })
}

fn summary(state: &Value, collections: &[Value]) -> String {
    let mut table = output::table(&["collection", "rows", "columns"]);
    for collection in collections {
        let columns: Vec<_> =
            collection["columns"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let name = output::escape(collection["name"].as_str().unwrap_or_default());
        table.add_row([name, collection["rows"].to_string(), output::escape(&columns.join(", "))]);
    }
    format!("{}\n{}", moment(state), output::table_text(&mut table))
}

fn moment(state: &Value) -> String {
    let time = output::utc(state["time_us"].as_i64().unwrap_or_default());
    format!("the state after entry {} of {time}", state["log_index"])
}

/// Runs blocking `work` on a thread with a large stack, so that the async runtime can still handle signals.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(|| on_machine_thread(work)).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_stay_in_their_folder_and_apart() {
        let mut taken = BTreeSet::new();
        let stems = ["accounts.logins", "../x", "a", "A", ""].map(|name| file_stem(name, &mut taken));
        assert_eq!(stems, ["accounts.logins", "_x", "a", "A_3", "_4"]);
        for name in ["заказы", "注文", "ग्राहक"] {
            assert_eq!(file_stem(name, &mut taken), name);
        }
        assert_eq!(file_stem(&"注".repeat(100), &mut taken), "注".repeat(66));
    }
}
