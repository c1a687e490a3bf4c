//! Sends imported rows so that other requests are delayed least. Few rows go in one ordinary request. Many rows go in
//! steps that stay invisible until the end. If the table rules that out, they go in one long request, or with
//! `--batches` in many.

use anyhow::{Context as _, anyhow, ensure};
use replicator_offline::quoted;
use serde_json::Value;

use super::upload::Upload;
use crate::{
    output, run_until_signal,
    sql::{
        live::OutcomeUnknown,
        protocol::{Call, Refusal, RowImport},
        steps::ROWS_BAR,
        writer::{Effort, TableWriter},
    },
};

/// Rows per import step. Halved whenever a step runs out of fuel.
const STEP_ROWS: u32 = 5_000;
/// An import of at most this many rows is first tried as a single request.
const FEW_ROWS: usize = 40_000;

/// The rows of a file, ready for the module.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    /// The statement that inserts one row.
    pub(crate) insert: String,
    /// Each column of `insert`, with the first line of the file in which its value is null.
    pub(super) columns: Vec<(String, Option<usize>)>,
    /// The parameters of `insert`: a line with a JSON array for each row.
    pub(crate) values: Vec<u8>,
    /// For each row, the number of its first line in the file.
    pub(super) lines: Vec<usize>,
    pub(super) header_line: usize,
    /// Notes for the operator about how the file was parsed.
    pub(super) remarks: Vec<String>,
}

impl Rows {
    pub(super) fn push(&mut self, line: usize, values: &[Value]) {
        serde_json::to_writer(&mut self.values, values).expect("values are JSON");
        self.values.push(b'\n');
        self.lines.push(line);
        for ((_, null_line), _) in self.columns.iter_mut().zip(values).filter(|(_, value)| value.is_null()) {
            null_line.get_or_insert(line);
        }
    }
}

pub(super) struct RowSender<'a> {
    pub(super) writer: TableWriter<'a>,
    pub(super) rows: &'a Rows,
    pub(super) replaces: bool,
    /// With `--batches`: the number of rows committed so far. Otherwise None.
    pub(super) batched: Option<usize>,
}

impl RowSender<'_> {
    /// Imports the rows of the file `name`, and returns the last log index.
    pub(super) async fn send(mut self, upload: Upload<'_>, name: &str) -> anyhow::Result<u64> {
        let (sql, bytes, replace) = (self.rows.insert.clone(), self.rows.values.len(), self.replaces);
        let import = RowImport { sql, id: upload.id(), bytes, replace, ..RowImport::default() };
        let imported = match upload.confirm(&mut self.writer, &Call::ImportRows(import.clone()), Effort::Request).await
        {
            Ok(()) => {
                let imported = self.import(&upload, import).await;
                upload.end(&mut self.writer, imported).await
            }
            Err(error) => Err(error),
        };
        let lines = &self.rows.lines;
        let failed = match self.batched.and_then(|rows| rows.checked_sub(1)) {
            Some(last) => format!("only the rows up to line {} were imported from {name}", lines[last]),
            None => format!("nothing was imported from {name}"),
        };
        imported.map_err(|error| match error.downcast() {
            Ok(Refusal::Row { row, message }) if (1..=lines.len()).contains(&row) => {
                anyhow!("{failed}: line {}: {message}", lines[row - 1])
            }
            Ok(Refusal::OutOfFuel) => anyhow!(
                "{failed}: {} need more computing time than one request may use. Split the file, or {}",
                output::count(lines.len(), "row"),
                super::RAISE_FUEL
            ),
            Ok(refusal) => anyhow!("{failed}: {refusal}"),
            Err(unknown) if unknown.is::<OutcomeUnknown>() && self.batched.is_none() => unknown,
            Err(other) => other.context(failed),
        })
    }

    async fn import(&mut self, upload: &Upload<'_>, import: RowImport) -> anyhow::Result<u64> {
        let last = || Call::ImportRows(import.clone());
        upload.stage(&mut self.writer).await?;
        let is_small =
            self.rows.lines.len() <= FEW_ROWS && self.batched.is_none() && self.writer.args.max_pause.is_none();
        if is_small {
            match upload.conclude(&mut self.writer, last(), Effort::Request).await {
                Err(error) if error.downcast_ref() == Some(&Refusal::OutOfFuel) => {}
                imported => return imported,
            }
        }
        let mut has_begun = false;
        let imported = match run_until_signal(self.make_steps(&import, &mut has_begun)).await {
            Ok(Ok(())) => upload.conclude(&mut self.writer, last(), Effort::Conclusion).await,
            Ok(Err(error)) if error.downcast_ref() == Some(&Refusal::OutOfFuel) && self.batched.is_none() => {
                Err(Refusal::NeedsOneRequest("a single step needs too much fuel".into()).into())
            }
            Err(signal) if self.batched.is_some() => Err(signal.context("one more batch may have been imported")),
            Ok(Err(error)) | Err(error) => Err(error),
        };
        let Some(Refusal::NeedsOneRequest(why)) = imported.as_ref().err().and_then(anyhow::Error::downcast_ref) else {
            return imported;
        };
        let remark = format!(
            "the rows must be imported in one request, for which others wait: {why}. With --batches they don't wait, but \
             see the rows arrive"
        );
        output::print_remark(self.writer.cluster.format(), &remark);
        if has_begun {
            upload.stage(&mut self.writer).await?; // The steps have freed the data that they have read.
        }
        upload.conclude(&mut self.writer, last(), Effort::Unknown).await
    }

    async fn make_steps(&mut self, import: &RowImport, has_begun: &mut bool) -> anyhow::Result<()> {
        let (bar, mut rows) = (output::bar("importing", self.rows.lines.len() as u64, ROWS_BAR), STEP_ROWS);
        let kind = if self.batched.is_some() { Call::ImportBatch } else { Call::ImportStep };
        while bar.position() < self.rows.lines.len() as u64 {
            let (answer, _) = self.writer.step(&mut rows, |rows| kind(RowImport { rows, ..import.clone() })).await?;
            bar.set_position(answer["rows"].as_u64().context("the module doesn't tell its progress")?);
            (*has_begun, self.batched) = (true, self.batched.and(Some(bar.position() as usize)));
        }
        Ok(())
    }
}

impl Rows {
    /// Fails if replacing `table` could attach the rows that refer to it by a foreign key to other parents.
    pub(super) async fn check_children(&self, writer: &mut TableWriter<'_>, table: &str) -> anyhow::Result<()> {
        let keys = r#"select object.name, "from", ifnull(parent.name, ''), iif(pk, 'key', '')
            from sqlite_schema as object, pragma_foreign_key_list(object.name)
            left join pragma_table_info(?1) as parent on ifnull(parent.name = "to" collate nocase, pk = seq + 1)
            where object.type = 'table' and object.name != ?1 and "table" = ?1 collate nocase"#;
        for [child, from, to, kind] in writer.tables.texts(keys, &[table]).await?.as_chunks().0 {
            let any = format!("select 'a row' from {} where {} not null limit 1", quoted(child), quoted(from));
            if writer.tables.texts(&any, &[]).await?.is_empty() {
                continue;
            }
            let risk = format!("so the rows of {child} could get other parents");
            match self.columns.iter().find(|(name, _)| name == to) {
                Some((_, Some(line))) => ensure!(kind != "key", "line {line} has no {to}, {risk}"),
                found => ensure!(found.is_some() || to.is_empty(), "it lacks the column {to}, {risk}"),
            }
        }
        Ok(())
    }
}
