//! Shows the collections of a module's state as tables.
//!
//! `replicator export` replays the log once, and writes a JSON Lines file for each collection. Pagination, sorting,
//! filtering and downloads all use these files, so neither this process nor the browser holds a whole collection.

mod download;
mod rows;
mod sort_key;

use std::{
    collections::VecDeque,
    fs::File,
    io,
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::Stream;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{process::Command, task::spawn_blocking};

use self::{
    download::Format,
    rows::{Rows, Selection},
};

/// How many exports are kept, so that a second tab can look at another log index.
const EXPORTS_MAX: usize = 2;
/// An export that took less than this is redone on each request. Slower exports are reused until the user refreshes.
const CACHED_EXPORT_TIME_MIN: Duration = Duration::from_secs(1);
/// Maximum number of rows per page.
const PAGE_ROWS_MAX: usize = 200;

/// The body of `POST api/state`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StateRequest {
    /// None for the latest state.
    log_index: Option<u64>,
    /// Forces a new export, even if a cached export was slow to produce.
    refresh: bool,
}

/// The body of `POST api/rows`, and the query of `GET api/rows`.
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
    /// The format of a download.
    #[serde(default)]
    format: Format,
}

/// The cached state exports, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Tables(Mutex<VecDeque<Arc<Export>>>);

#[derive(Debug)]
struct Export {
    folder: TempDir,
    /// The log index that was asked for.
    log_index: Option<u64>,
    took: Duration,
    /// The JSON output of `replicator export`, with an added `id` field.
    summary: Value,
    /// Cache of the last selection, with its collection's name and matching rows, so that paging needs no rescan.
    selected: Mutex<Option<(String, Selection, Arc<Rows>)>>,
}

/// A collection in the output of `replicator export`.
#[derive(Deserialize)]
struct Collection {
    columns: Vec<String>,
    file: String,
}

impl Tables {
    /// Returns the summary of an exported state. Unless it is cached, runs `replicator export` into a new directory in
    /// `parent`.
    pub(crate) async fn state(
        &self,
        request: StateRequest,
        mut replicator: Command,
        parent: &Path,
    ) -> anyhow::Result<Value> {
        let StateRequest { log_index, refresh } = request;
        let kept = lock(&self.0).iter().rfind(|export| export.log_index == log_index).cloned();
        if let Some(kept) = kept.filter(|kept| !refresh && kept.took >= CACHED_EXPORT_TIME_MIN) {
            return Ok(kept.summary.clone());
        }
        let (folder, began) = (TempDir::with_prefix_in("state-", parent)?, Instant::now());
        replicator.args(["export", "-o", "json", "--dir"]).arg(folder.path());
        replicator.args(log_index.map(|index| format!("--index={index}")));
        let output = replicator.stdin(Stdio::null()).kill_on_drop(true).output().await;
        let output = output.context("can't run `replicator export`")?;
        if !output.status.success() {
            let remarks = serde_json::Deserializer::from_slice(&output.stderr).into_iter::<Value>();
            let error =
                remarks.map_while(Result::ok).find_map(|line| Some(line["error"]["message"].as_str()?.to_owned()));
            bail!(error.unwrap_or_else(|| format!("`replicator export` has ended with {}", output.status)));
        }
        let mut summary: Value = serde_json::from_slice(&output.stdout)?;
        summary["id"] = folder.path().file_name().unwrap_or_default().to_string_lossy().into();
        let export =
            Export { folder, log_index, took: began.elapsed(), summary: summary.clone(), selected: Mutex::default() };
        let mut exports = lock(&self.0);
        exports.push_back(Arc::new(export));
        if exports.len() > EXPORTS_MAX {
            exports.pop_front();
        }
        Ok(summary)
    }

    /// Returns a page of the selected rows, with long values shortened, and the number of all selected rows.
    pub(crate) async fn page(&self, request: RowsRequest) -> anyhow::Result<Value> {
        let (_, rows) = self.select(&request).await?;
        spawn_blocking(move || {
            let page = rows.read(request.skip).take(request.limit.min(PAGE_ROWS_MAX));
            let page = page.map(|line| Ok(rows::shorten_row(serde_json::from_slice(&line?)?)));
            Ok(json!({ "total": rows.len(), "rows": page.collect::<anyhow::Result<Vec<_>>>()? }))
        })
        .await?
    }

    /// Streams all selected rows as a file, in chunks.
    pub(crate) async fn download(
        &self,
        request: RowsRequest,
    ) -> anyhow::Result<impl Stream<Item = io::Result<Bytes>> + use<>> {
        let (columns, rows) = self.select(&request).await?;
        Ok(download::stream(rows, columns, request.format))
    }

    /// Returns the columns of a collection, and its selected rows. Dropping the future ends the search.
    async fn select(&self, request: &RowsRequest) -> anyhow::Result<(Vec<String>, Arc<Rows>)> {
        let RowsRequest { state, collection: name, selection, .. } = request;
        let export = lock(&self.0).iter().find(|export| export.summary["id"] == **state).cloned();
        let export = export.context("another tab has replaced this state: press Refresh")?;
        let mut collections = export.summary["collections"].as_array().into_iter().flatten();
        let found = collections.find(|collection| collection["name"] == **name);
        let Collection { columns, file } =
            Collection::deserialize(found.with_context(|| format!("the state has no collection {name}"))?)?;
        if let Some((_, _, rows)) =
            lock(&export.selected).as_ref().filter(|last| (&last.0, &last.1) == (name, selection))
        {
            return Ok((columns, rows.clone()));
        }
        let (file, wanted, waiting) = (File::open(export.folder.path().join(file))?, selection.clone(), Arc::new(()));
        let waiter = Arc::downgrade(&waiting);
        let rows = spawn_blocking(move || Rows::select(file, &wanted, || waiter.strong_count() == 0));
        let rows = Arc::new(rows.await??);
        *lock(&export.selected) = Some((name.clone(), selection.clone(), rows.clone()));
        Ok((columns, rows))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures::TryStreamExt as _;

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
    async fn pages_and_downloads_come_from_one_export_and_old_exports_are_removed() {
        let (tables, parent) = (Tables::default(), TempDir::new().unwrap());
        let export = || tables.state(StateRequest { log_index: None, refresh: true }, exporter(), parent.path());
        let state = export().await.unwrap();
        let descending = json!({ "sort": "$key", "descending": true });
        let page = tables.page(request(&state, json!({ "selection": descending, "skip": 1, "limit": 1 }))).await;
        assert_eq!(page.unwrap(), json!({ "total": 3, "rows": [{ "$key": 2, "name": "=Al" }] }));

        let download = async |format: &str| {
            let pieces = tables.download(request(&state, json!({ "selection": { "filter": "zo" }, "format": format })));
            let pieces: Vec<Bytes> = pieces.await.unwrap().try_collect().await.unwrap();
            String::from_utf8(pieces.concat()).unwrap()
        };
        assert_eq!(download("jsonl").await, "{\"$key\":1,\"name\":\"Zoë\"}\n");
        assert_eq!(download("csv").await.lines().skip(1).collect::<Vec<_>>(), ["1,Zoë"]);

        for _ in 0..EXPORTS_MAX {
            export().await.unwrap();
        }
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), EXPORTS_MAX);
        let error = tables.page(request(&state, json!({ "selection": {} }))).await.unwrap_err();
        assert!(error.to_string().contains("Refresh"), "{error}");
    }
}
