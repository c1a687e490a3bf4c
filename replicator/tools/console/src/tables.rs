//! Shows the collections of a module's state as tables.
//!
//! `replicator export` replays the log once, and writes a JSON Lines file for each collection. Pagination, sorting and
//! filtering use these files, so neither this process nor the browser holds a whole collection.

mod rows;
mod sort_key;

use std::{
    collections::VecDeque,
    fs::File,
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::Context as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{process::Command, task::spawn_blocking};

use self::rows::{Rows, Selection};

/// How many exports are kept, so that a second tab can look at another log index.
const EXPORTS_MAX: usize = 2;
/// Maximum number of rows per page.
const PAGE_ROWS_MAX: usize = 200;

/// The body of `POST api/state`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StateRequest {
    /// The value for `export --index`, as it was typed. None for the latest state.
    log_index: Option<String>,
}

/// The body of `POST api/rows`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RowsRequest {
    /// The export's `id`, from the response to a [`StateRequest`].
    state: String,
    collection: String,
    selection: Selection,
    /// How many of the selected rows come before the page.
    #[serde(default)]
    skip: usize,
    #[serde(default)]
    limit: usize,
}

/// The exports whose rows pages can request, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Tables(Mutex<VecDeque<Arc<Export>>>);

#[derive(Debug)]
struct Export {
    folder: TempDir,
    /// The JSON output of `replicator export`, with an added `id` field.
    summary: Value,
    /// Cache of the last selection, with its collection's name and matching rows, so that paging needs no rescan.
    selected: Mutex<Option<(String, Selection, Arc<Rows>)>>,
}

/// A collection in the output of `replicator export`.
#[derive(Deserialize)]
struct Collection {
    file: String,
}

impl Tables {
    /// Runs `replicator export` into a new directory in `parent`. Returns its `exit_code`, and its `output` or `error`.
    pub(crate) async fn state(
        &self,
        request: StateRequest,
        mut replicator: Command,
        parent: &Path,
    ) -> anyhow::Result<Value> {
        let folder = TempDir::with_prefix_in("state-", parent)?;
        replicator.args(["export", "-o", "json", "--dir"]).arg(folder.path());
        replicator.args(request.log_index.map(|index| format!("--index={index}")));
        let output = replicator.stdin(Stdio::null()).kill_on_drop(true).output().await;
        let output = output.context("can't run `replicator export`")?;
        if !output.status.success() {
            let mut remarks = serde_json::Deserializer::from_slice(&output.stderr).into_iter::<Value>();
            let error = remarks.find_map(|line| line.ok()?.get("error").cloned());
            return Ok(json!({ "error": error, "exit_code": output.status.code() }));
        }
        let mut summary: Value = serde_json::from_slice(&output.stdout)?;
        summary["id"] = folder.path().file_name().unwrap_or_default().to_string_lossy().into();
        let export = Export { folder, summary: summary.clone(), selected: Mutex::default() };
        let mut exports = lock(&self.0);
        exports.push_back(Arc::new(export));
        if exports.len() > EXPORTS_MAX {
            exports.pop_front();
        }
        Ok(json!({ "output": summary, "exit_code": 0 }))
    }

    /// Returns a page of the selected rows, with long values shortened, and the number of all selected rows.
    pub(crate) async fn page(&self, request: RowsRequest) -> anyhow::Result<Value> {
        let rows = self.select(&request).await?;
        spawn_blocking(move || {
            let page = rows.read(request.skip).take(request.limit.min(PAGE_ROWS_MAX));
            let page = page.map(|line| Ok(rows::shorten_row(serde_json::from_slice(&line?)?)));
            Ok(json!({ "total": rows.len(), "rows": page.collect::<anyhow::Result<Vec<_>>>()? }))
        })
        .await?
    }

    /// Returns the selected rows of a collection. Dropping the future ends the search.
    async fn select(&self, request: &RowsRequest) -> anyhow::Result<Arc<Rows>> {
        let RowsRequest { state, collection: name, selection, .. } = request;
        let export = lock(&self.0).iter().find(|export| export.summary["id"] == **state).cloned();
        let export = export.context("another tab has replaced this state: press Refresh")?;
        let mut collections = export.summary["collections"].as_array().into_iter().flatten();
        let found = collections.find(|collection| collection["name"] == **name);
        let Collection { file } =
            Collection::deserialize(found.with_context(|| format!("the state has no collection {name}"))?)?;
        if let Some((_, _, rows)) =
            lock(&export.selected).as_ref().filter(|last| (&last.0, &last.1) == (name, selection))
        {
            return Ok(rows.clone());
        }
        let (file, wanted, waiting) = (File::open(export.folder.path().join(file))?, selection.clone(), Arc::new(()));
        let waiter = Arc::downgrade(&waiting);
        let rows = spawn_blocking(move || Rows::select(file, &wanted, || waiter.strong_count() == 0));
        let rows = Arc::new(rows.await??);
        *lock(&export.selected) = Some((name.clone(), selection.clone(), rows.clone()));
        Ok(rows)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Stands in for `replicator export -o json --dir FOLDER`.
    fn exporter() -> Command {
        let script = r#"printf '{"$key":1,"name":"Zoë"}\n{"$key":2,"name":"=Al"}\n{"$key":3}\n' >"$5/a.jsonl"
            echo '{"collections": [{"name": "people", "rows": 3, "columns": ["$key", "name"], "file": "a.jsonl"}]}'"#;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]);
        command
    }

    fn request(state: &Value, mut fields: Value) -> RowsRequest {
        (fields["state"], fields["collection"]) = (state["id"].clone(), "people".into());
        serde_json::from_value(fields).unwrap()
    }

    #[tokio::test]
    async fn pages_come_from_one_export_and_old_exports_are_removed() {
        let (tables, parent) = (Tables::default(), TempDir::new().unwrap());
        let export = || tables.state(StateRequest { log_index: None }, exporter(), parent.path());
        let state = export().await.unwrap()["output"].take();
        let descending = json!({ "sort": "$key", "descending": true });
        let page = tables.page(request(&state, json!({ "selection": descending, "skip": 1, "limit": 1 }))).await;
        assert_eq!(page.unwrap(), json!({ "total": 3, "rows": [{ "$key": 2, "name": "=Al" }] }));

        for _ in 0..EXPORTS_MAX {
            export().await.unwrap();
        }
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), EXPORTS_MAX);
        let error = tables.page(request(&state, json!({ "selection": {} }))).await.unwrap_err();
        assert!(error.to_string().contains("Refresh"), "{error}");
    }
}
