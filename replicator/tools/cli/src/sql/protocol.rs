//! The JSON protocol between operators' commands and a module with SQL tables (`docs/reference/guest-abi.md`).

use std::ops::Not;

use bytes::Bytes;
use replicator_machine::limits::{memory_advice, names_memory_max};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Failure, output};

/// A query or request of the user `operator:sql`. The SQL comes first, because `log changes` shows only a request's beginning.
#[derive(Debug, Serialize)]
pub(crate) enum Call {
    #[serde(rename = "$sql")]
    Sql {
        sql: String,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        parameters: Vec<Value>,
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<u32>,
        #[serde(skip_serializing_if = "Not::not")]
        refuse_losses: bool,
    },
    #[serde(rename = "$step")]
    Step { sql: Option<String>, parameters: Vec<Value>, id: String, resumes: bool, rows: u32, refuse_losses: bool },
    #[serde(rename = "$migrations")]
    Migrations { counts: bool },
    #[serde(rename = "$tables")]
    Tables {},
    /// Appends the bytes after the request's first line to the module's staging buffer.
    #[serde(rename = "$stage")]
    Stage {
        id: String,
        offset: usize,
        #[serde(skip_serializing_if = "Not::not")]
        is_end: bool,
    },
    /// Replaces the module's database by the staged SQLite file.
    #[serde(rename = "$import_file")]
    ImportFile { id: String, bytes: usize, applied: Option<Value>, replace: bool, refuse_losses: bool },
    #[serde(rename = "$import_rows")]
    ImportRows(RowImport),
    #[serde(rename = "$import_step")]
    ImportStep(RowImport),
    #[serde(rename = "$import_batch")]
    ImportBatch(RowImport),
}

/// Arguments of a row import. The module runs `sql` with the values of each staged line.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct RowImport {
    pub(crate) replace: bool,
    pub(crate) sql: String,
    /// For a multi-file import: each file's statement and extent in the staged data. Replaces `sql`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) files: Vec<StagedFile>,
    pub(crate) id: String,
    pub(crate) bytes: usize,
    /// Maximum number of rows in this step or batch.
    pub(crate) rows: u32,
    pub(crate) refuse_losses: bool,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct StagedFile {
    /// The statement to run for each line. None for a dump, which contains its own statements.
    pub(crate) sql: Option<String>,
    /// Offset in the staged data just past the file's last line feed.
    pub(crate) end: usize,
}

impl Call {
    /// Sets whether the module rejects the call if other tables would lose rows, for example by a cascade.
    pub(super) const fn refuse_losses(&mut self, refuses: bool) {
        match self {
            Self::Sql { refuse_losses, .. }
            | Self::Step { refuse_losses, .. }
            | Self::ImportFile { refuse_losses, .. } => *refuse_losses = refuses,
            Self::ImportRows(import) | Self::ImportBatch(import) => import.refuse_losses = refuses,
            _ => {}
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a call has only strings as keys").into()
    }
}

/// The response to [`Call::Sql`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ResultSet {
    pub(super) columns: Vec<String>,
    /// A value is null, a number, a string, `{"blob": HEX}`, or `{"real": "inf"}`.
    pub(crate) rows: Vec<Vec<Value>>,
    /// Number of rows that were inserted, updated or deleted.
    pub(super) changes: u64,
    /// Whether `rows` was truncated.
    pub(super) is_cut: bool,
    /// The declared type of each column, which the command adds if it prints the rows as a file.
    #[serde(skip)]
    pub(super) types: Vec<Option<String>>,
}

/// The response to [`Call::Tables`].
#[derive(Debug, Deserialize)]
pub(crate) struct Schema {
    pub(crate) tables: Vec<Table>,
    #[serde(flatten)]
    pub(crate) migrations: Migrations,
}

/// The response to [`Call::ImportFile`]: the migrations that the imported file already had.
#[derive(Debug, Deserialize)]
pub(crate) struct FileHistory {
    applied: Vec<String>,
    listed_in: Option<String>,
    extra: Vec<String>,
}

impl FileHistory {
    /// Describes the file's migrations for the operator. Each line is preceded by a line feed.
    pub(crate) fn describe(&self) -> String {
        let last = self.applied.last().map(|last| format!(", up to {last}")).unwrap_or_default();
        let source = self.listed_in.as_ref().map_or("schema".to_owned(), |table| format!("table {table}"));
        let count = output::count(self.applied.len(), "migration");
        let mut lines = vec![format!("the file has had {count}{last}, which agrees with its {source}")];
        if !self.extra.is_empty() {
            lines.push(format!("it keeps what no migration creates: {}", self.extra.join(", ")));
        }
        lines.iter().fold(String::new(), |text, line| format!("{text}\n{}", output::escape(line)))
    }

    /// Names the migrations that the import has run on the file. `migrations` is the module's list after the import.
    /// Returns None if the import has run no migration.
    pub(crate) fn describe_later(&self, migrations: &Migrations) -> Option<String> {
        let later = migrations.applied.iter().filter(|name| !self.applied.contains(name));
        let later = Vec::from_iter(later.map(String::as_str));
        (!later.is_empty()).then(|| format!("the import has run the later migrations: {}", later.join(", ")))
    }
}

/// The response to [`Call::Migrations`].
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Migrations {
    #[serde(rename = "migrations")]
    pub(crate) applied: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The subset of `warnings` that the last module swap or import has treated as possible data loss.
    pub(super) risks: Vec<String>,
    /// Source locations of the backfills (migration statements that run in steps) that haven't finished.
    pub(crate) unfinished: Vec<String>,
    /// Source locations of the unfinished backfills that the last module swap has discarded.
    dropped: Vec<String>,
    /// One message for each interrupted `sql --in-steps`, which says how to finish or abandon it.
    interrupted: Vec<String>,
    /// Number of rows that the first unfinished backfill has yet to visit. None unless a count was requested.
    pub(super) rows_left: Option<u64>,
    /// Progress of the module's backfill timer. None if its SDK is too old to run backfills by itself.
    pub(super) timer: Option<BackfillTimer>,
}

/// Progress of the backfill steps that the module has run by itself since the last swap.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct BackfillTimer {
    pub(super) visited: u64,
    pub(super) changes: u64,
    /// Why the last step has failed.
    pub(super) failure: Option<String>,
}

impl Migrations {
    /// Returns a backfill that was unfinished in `before`, and that a module swap has discarded since. Older SDKs don't
    /// report that, so a swap to such a module counts as discarding every backfill.
    pub(super) fn find_dropped<'a>(&self, before: &'a Self) -> Option<&'a String> {
        let is_unknown = before.timer.is_some() && self.timer.is_none();
        before.unfinished.iter().find(|place| is_unknown || self.dropped.contains(place))
    }

    /// Returns the warnings, and a note on each unfinished statement.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        self.warnings.iter().cloned().chain(self.unfinished_notes())
    }

    /// Returns a note on each statement that has changed only some of its rows so far.
    pub(crate) fn unfinished_notes(&self) -> impl Iterator<Item = String> {
        let left = self.rows_left.map(|rows| format!(", with {} left", output::count(rows as usize, "row")));
        let note = move |(index, place)| match self.timer.as_ref().map(|timer| &timer.failure) {
            None => format!("{place} is unfinished: rebuild the module, and activate it"),
            Some(_) if index > 0 => format!("{place} is unfinished, and waits for its turn"),
            Some(Some(failure)) => {
                format!(
                    "{place} is unfinished, as its next step fails: {}",
                    failure.trim_start_matches(&format!("{place}: "))
                )
            }
            Some(None) => format!("{place} is unfinished, and runs in steps{}", left.as_deref().unwrap_or_default()),
        };
        self.unfinished.iter().enumerate().map(note).chain(self.interrupted.iter().cloned())
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Table {
    pub(crate) name: String,
    /// The statement that has created the table or view.
    pub(crate) sql: String,
    pub(crate) indexes: Vec<String>,
    pub(crate) columns: Vec<Column>,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) declared_type: String,
    pub(crate) not_null: bool,
    #[serde(default, rename = "key")]
    pub(crate) is_key: bool,
    /// The default value, as an expression in SQL.
    pub(crate) default: Option<String>,
}

/// Why a module has rejected or aborted a SQL call. The call had no effect.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    Sql(String),
    /// The module has rejected a row of an import. `row` counts from 1.
    #[error("{message}")]
    Row { row: usize, message: String },
    /// Other tables would lose rows.
    #[error("{0}")]
    Losses(String),
    /// An import can't run in steps, for this reason.
    #[error("{0}")]
    NeedsOneRequest(String),
    #[error("the SQL needs more computing time than one call may use, and had no effect")]
    OutOfFuel,
    #[error("the result is larger than the cluster's limit for an answer (--output-bytes), so the SQL had no effect")]
    AnswerTooLarge,
    #[error("{}; {}", .0, memory_advice(names_memory_max(.0)))]
    OutOfMemory(String),
    #[error("{0}")]
    Trapped(String),
}

impl Refusal {
    /// Classifies a trap by its message, in the wording of either a node or a local replay.
    pub(super) fn of_trap(message: &str) -> Self {
        let has = |words| message.contains(words);
        if has("more computing time") || has("out of fuel") {
            Self::OutOfFuel
        } else if has("output list too large") {
            Self::AnswerTooLarge
        } else if has("memory is full") {
            Self::OutOfMemory(message.to_owned())
        } else {
            Self::Trapped(message.to_owned())
        }
    }
}

/// Parses a module's response: `{"ok": VALUE}` gives the value, and anything else a [`Refusal`].
pub(super) fn read_answer(answer: &[u8]) -> Result<Value, Refusal> {
    #[derive(Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum SqlResponse {
        Ok(Value),
        Error(Reason),
    }
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Reason {
        Text(String),
        Steps { needs_one_request: String },
        Row { row: usize, message: String },
        // Last, because serde takes the first variant whose fields are present.
        Losses { message: String },
    }
    match serde_json::from_slice(answer) {
        Ok(SqlResponse::Ok(value)) => Ok(value),
        Ok(SqlResponse::Error(Reason::Text(message))) => Err(Refusal::Sql(message)),
        Ok(SqlResponse::Error(Reason::Row { row, message })) => Err(Refusal::Row { row, message }),
        Ok(SqlResponse::Error(Reason::Losses { message })) => Err(Refusal::Losses(message)),
        Ok(SqlResponse::Error(Reason::Steps { needs_one_request })) => Err(Refusal::NeedsOneRequest(needs_one_request)),
        Err(_) => Err(Refusal::Sql(format!("the module answers {:.300}", String::from_utf8_lossy(answer)))),
    }
}

/// Fails unless the module's `interface` declares tables. Any other module could mistake SQL calls for its own
/// requests.
pub(super) fn check_has_tables(interface: &str) -> Result<(), Failure> {
    if serde_json::from_str::<Value>(interface).is_ok_and(|interface| interface["tables"].is_object()) {
        return Ok(());
    }
    let advice = "`replicator export` writes its data, and `replicator module new --sql` shows how to declare tables";
    Err(Failure::Usage(format!("the module has no tables: {advice}")))
}

#[cfg(test)]
mod tests {
    use replicator_machine::TrapKind;

    use super::*;

    #[test]
    fn dropped_backfill_differs_from_a_finished_one() {
        let timer = Some(BackfillTimer { visited: 0, changes: 0, failure: None });
        let (finished, places) = (Migrations { timer, ..Migrations::default() }, vec!["2.sql:3".to_owned()]);
        let before = Migrations { unfinished: places.clone(), ..finished.clone() };
        assert_eq!(finished.find_dropped(&before), None);
        assert_eq!(Migrations::default().find_dropped(&before), places.first());
        assert_eq!(Migrations { dropped: places.clone(), ..finished }.find_dropped(&before), places.first());
    }

    #[test]
    fn answers_keep_integers_and_name_refusals() {
        assert_eq!(read_answer(br#"{"ok": -9223372036854775807}"#), Ok((-i64::MAX).into()));
        let refused = read_answer(br#"{"error": {"row": 2, "message": "no"}}"#);
        assert_eq!(refused, Err(Refusal::Row { row: 2, message: "no".into() }));
        assert!(read_answer(br#"{"invalid": "no method"}"#).unwrap_err().to_string().contains("no method"));
        assert_eq!(Refusal::of_trap(&TrapKind::OutOfFuel.to_string()), Refusal::OutOfFuel);
        assert_eq!(Refusal::of_trap(&TrapKind::OutputTooLarge.to_string()), Refusal::AnswerTooLarge);
    }

    #[test]
    fn later_migration_is_named_although_a_repeatable_one_follows_it() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let file = FileHistory { applied: names(&["V1", "R__views"]), listed_in: None, extra: Vec::new() };
        let after = Migrations { applied: names(&["V1", "V2", "R__views"]), ..Migrations::default() };
        assert_eq!(file.describe_later(&after).as_deref(), Some("the import has run the later migrations: V2"));
    }
}
