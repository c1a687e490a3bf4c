//! Imports several files, or a dump without a schema, in one transaction.
//!
//! The files are concatenated and staged in the module. One request then inserts all rows before it checks the foreign
//! keys, so `stores.csv` and `staff.csv` may refer to each other. The module identifies a bad row by its line in the
//! staged data.

use anyhow::anyhow;
use serde_json::{Value, json};

use super::{ImportArgs, explain_failure, input::Input, upload::Upload};
use crate::{
    Failure, output,
    sql::{
        protocol::{Call, Refusal, RowImport, StagedFile},
        writer::TableWriter,
    },
};

#[derive(Default)]
struct StagedFiles<'a> {
    data: Vec<u8>,
    files: Vec<StagedFile>,
    /// For each line of `data`: the name of its file, and its line there.
    origins: Vec<(&'a str, usize)>,
}

impl<'a> StagedFiles<'a> {
    fn add(&mut self, name: &'a str, sql: Option<String>, data: &[u8], lines: impl IntoIterator<Item = usize>) {
        self.data.extend(data);
        self.data.extend(data.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
        self.files.push(StagedFile { sql, end: self.data.len() });
        self.origins.extend(lines.into_iter().map(|line| (name, line)));
    }

    /// Rewrites the error of a rejected row to name its source file and line.
    fn locate(&self, error: anyhow::Error) -> anyhow::Error {
        let Some(Refusal::Row { row, message }) = error.downcast_ref() else { return error };
        let Some((name, line)) = self.origins.get(row.wrapping_sub(1)) else { return error };
        anyhow!("{name}, line {line}: {message}")
    }
}

impl ImportArgs {
    pub(super) async fn import_files(&self, inputs: &[Input<'_>]) -> Result<(), Failure> {
        if self.batches {
            return Err(Failure::Usage("--batches is for a single file of CSV or JSON lines".into()));
        }
        let mut writer = TableWriter::connect(&self.cluster, None, &self.writing).await?;
        let mut staged = StagedFiles::default();
        for input @ Input { name, .. } in inputs {
            let alone = || Failure::Usage(format!("{name} is a whole database: import it alone"));
            let text = input.text(&self.csv)?.ok_or_else(alone)?;
            if input.is_dump(&text, &self.csv) {
                if self.replace || self.table.is_some() {
                    return Err(Failure::Usage(format!("{name} can only add rows: leave --replace and --table out")));
                }
                staged.add(name, None, text.as_bytes(), 1..=text.lines().count());
                continue;
            }
            let (_, rows) = self.read_rows(&mut writer, input, &text).await?;
            staged.add(name, Some(rows.insert), &rows.values, rows.lines);
        }
        let upload = Upload::new(&self.cluster, &staged.data).await?;
        let (files, bytes, replace) = (staged.files.clone(), staged.data.len(), self.replace);
        let call = Call::ImportRows(RowImport { files, id: upload.id(), bytes, replace, ..RowImport::default() });
        let imported = upload.import_at_once(&mut writer, call).await;
        let (answer, log_index) = imported.map_err(|error| explain_failure(staged.locate(error)))?;
        let rows = answer.get("changes").and_then(Value::as_u64).unwrap_or_default() as usize;
        self.cluster.print(json!({ "files": inputs.len(), "rows": rows, "log_index": log_index }), || {
            let (rows, files) = (output::count(rows, "row"), output::count(inputs.len(), "file"));
            format!("imported {rows} from {files} at log index {log_index}")
        })
    }
}
