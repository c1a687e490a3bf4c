//! Simulates an activation locally to find data loss, and saves the previous state.

use std::{
    env, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use replicator_machine::keep_memory_once;
use replicator_offline::{
    DownloadedHistory, History as _, Loss, LossKind, Losses, OfflineError, Rehearsal, StrandedRuns, rehearse,
    rehearse_app_config, takes_visitors_as_users,
};
use replicator_types::{LogIndex, ModuleHash};
use serde_json::{Value, json};

use super::{
    nodes::word,
    online::{Reach, Replica},
};
use crate::{
    ClusterArgs, Failure,
    new_file::NewFile,
    output::{self, Format},
    replay::source::on_machine_thread,
    snapshot::until::save_at,
};

/// The result of simulating an activation locally, on a copy of the cluster's state.
pub(super) struct LossCheck {
    pub(super) replica: Replica,
    history: DownloadedHistory,
    pub(super) rehearsal: Rehearsal,
}

/// Maximum number of retries of a failed state download.
const RETRIES_MAX: usize = 2;

/// Downloads the history from `reach` on. After a failure, retries with another replica.
async fn download(cluster: &ClusterArgs, reach: Reach) -> Result<(DownloadedHistory, Replica), Failure> {
    let mut failed: Vec<String> = Vec::new();
    loop {
        let replica = Replica::choose_avoiding(cluster, None, &failed).await?;
        match replica.download(reach).await {
            Err(_) if failed.len() < RETRIES_MAX => failed.push(replica.status.node_id.clone()),
            history => return Ok((history?, replica)),
        }
    }
}

/// Downloads the cluster's state, and simulates a change of the configuration to `config` on it.
pub(crate) async fn check_app_config(cluster: &ClusterArgs, config: &Bytes) -> Result<(Losses, StrandedRuns), Failure> {
    keep_memory_once();
    let (history, replica) = download(cluster, Reach::Present).await?;
    replica.release_log().await;
    let until = history.committed().ok_or(OfflineError::Empty)?;
    on_machine_thread(|| {
        let bar = output::bar("looking for losses", until.0 + 1, output::ENTRIES);
        Ok(rehearse_app_config(&history, config, until, &mut |at| bar.set_position(at.0))?)
    })
}

impl LossCheck {
    /// Downloads the cluster's state within `timeout`, and simulates the swap to `module` on it.
    pub(super) async fn run(cluster: &ClusterArgs, module: Bytes, timeout: Duration) -> Result<Self, Failure> {
        keep_memory_once();
        let downloaded = tokio::time::timeout(timeout, async {
            // If login secrets are users of the active module, the rehearsal searches the recent log for their requests.
            let interface = cluster.client()?.describe_application().await;
            let needs_log = interface.map_or(true, |interface| takes_visitors_as_users(&interface));
            download(cluster, if needs_log { Reach::NewestImage } else { Reach::Present }).await
        });
        let (history, replica) = downloaded.await.context("the state wasn't downloaded within --timeout")??;
        let until = history.committed().ok_or(OfflineError::Empty)?;
        let rehearsal = on_machine_thread(|| {
            let bar = output::bar("looking for losses", until.0 + 1, output::ENTRIES);
            Ok(rehearse(&history, module, until, &mut |at| bar.set_position(at.0))?)
        })?;
        Ok(Self { replica, history, rehearsal })
    }

    /// Prints the result of a dry run.
    pub(super) fn print(&self, cluster: &ClusterArgs) -> Result<(), Failure> {
        let Rehearsal { position, old, new, losses, pause, stranded, .. } = &self.rehearsal;
        let module =
            |(hash, module): &(ModuleHash, String)| json!({ "module": module, "module_sha256": hash.to_string() });
        let json = json!({
            "log_index": position.index.0,
            "active": module(old),
            "new": module(new),
            "losses": losses_json(losses),
            "pause_us": pause.as_micros() as u64,
            "stranded_runs": stranded,
            "migrates": losses.migrates,
        });
        cluster.print(json, || match losses.list.is_empty() {
            true => format!("{} would keep all data of entry {}", new.1, position.index),
            false => format!("{} would lose:\n{}", new.1, losses_text(losses)),
        })
    }

    /// Downloads the log entries up to `wanted`. Falls back to another replica if the current replica fails.
    async fn catch_up(&mut self, cluster: &ClusterArgs, wanted: LogIndex) -> Result<(), Failure> {
        let read = self.replica.catch_up(&mut self.history, wanted).await;
        if read.is_ok() {
            return read;
        }
        let other = Replica::choose_avoiding(cluster, None, std::slice::from_ref(&self.replica.status.node_id)).await?;
        if other.status.cluster_id != self.replica.status.cluster_id {
            return read;
        }
        self.replica = other;
        self.replica.catch_up(&mut self.history, wanted).await
    }

    /// Saves the state from just before the entry `activation` in `folder`, and returns the file's path.
    pub(super) async fn save(
        &mut self,
        cluster: &ClusterArgs,
        activation: LogIndex,
        folder: Option<&Path>,
    ) -> Result<PathBuf, Failure> {
        let folder = folder.map_or_else(default_folder, |folder| Ok(folder.to_owned()))?;
        fs::create_dir_all(&folder).with_context(|| format!("can't make {}", folder.display()))?;
        let before = LogIndex(activation.0.saturating_sub(1));
        let caught_up = tokio::time::timeout(Duration::from_secs(60), self.catch_up(cluster, before));
        let _ = caught_up.await; // An older state is better than none.
        let last = self.history.committed().map_or(before, |last| last.min(before));
        let status = &self.replica.status;
        let file = std::path::absolute(folder)?.join(format!("{}-{last}.snapshot", output::hex(&status.cluster_id)));
        let new = NewFile::begin(&file, Some(true))?;
        save_at(
            &self.history,
            last,
            (status.cluster_id[..].try_into()?, &status.node_id, &status.mode),
            &new.scratch,
            Format::Json,
        )?;
        new.finish()?;
        if last < before {
            let text = format!("the saved state lacks entries {} to {before}, which couldn't be read", last.0 + 1);
            output::print_remark(cluster.format(), &text);
        }
        Ok(file)
    }
}

fn default_folder() -> anyhow::Result<PathBuf> {
    let folder = |name| env::var_os(name).map(PathBuf::from).filter(|folder| folder.is_absolute());
    let base = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
    Ok(base.ok_or_else(|| anyhow!("HOME isn't set, and --save-dir names no folder"))?.join("replicator"))
}

/// Describes what the operator must accept before a swap to `module`: the data that it loses, or else its changes to the
/// past of waiting runs. None if there is neither.
pub(super) fn loss_text(module: &str, losses: &Losses, runs: &StrandedRuns) -> Option<String> {
    if !losses.list.is_empty() {
        return Some(format!("{module} loses this data:\n{}", losses_text(losses).trim_end()));
    }
    (!runs.changed_calls.is_empty()).then(|| format!("{module} changes the past of waiting runs"))
}

/// Formats each data loss as an indented line.
pub(crate) fn losses_text(losses: &Losses) -> String {
    let lines: String = losses.list.iter().map(|loss| format!("  {}\n", output::escape(&loss.to_string()))).collect();
    let doubt = "  The schemas differ, so a conversion may have moved some of this to another place.\n";
    let may_have_moved = |loss: &Loss| {
        matches!(
            loss.kind,
            LossKind::Field | LossKind::Entries | LossKind::Values | LossKind::Records | LossKind::Bytes
        )
    };
    if losses.migrates && losses.list.iter().any(may_have_moved) { lines + doubt } else { lines }
}

/// Says that the swap can't be rolled back. None if the active module reads the schema of the new module.
pub(super) fn one_way_text(Rehearsal { old, new, .. }: &Rehearsal) -> Option<String> {
    let (schema, version) = (word(&new.1, "schema")?, word(&old.1, "version")?);
    let is_read = word(&old.1, "accepts_from")?.split(',').any(|accepted| accepted == schema);
    (!is_read).then(|| format!("this swap can't be rolled back, because version {version} can't read schema {schema}"))
}

/// Lists the waiting workflow runs that the new module can't resume. None if there are none.
pub(crate) fn stranded_text(StrandedRuns { count, examples, .. }: &StrandedRuns) -> Option<String> {
    let runs = output::count(*count, "waiting run");
    (*count > 0).then(|| format!("the module can't continue {runs}:\n  {}", examples.join("\n  ")))
}

/// How an author changes what waiting runs have passed already.
pub(super) const VERSION_ADVICE: &str =
    "give the workflow an optional argument such as `version`, and change its past only for the runs that have it";

/// Lists the past calls and open waits of workflow runs that have other values after the swap, and ends with `advice`.
/// None if there are none.
pub(crate) fn changed_past_text(runs: &StrandedRuns, advice: &str) -> Option<String> {
    let lines = runs.changed_calls.iter().map(|(call, runs)| {
        let (count, more) =
            (output::count(runs.count, "run"), if runs.count > runs.examples.len() { ", …" } else { "" });
        format!("  {}\n", output::escape(&format!("{call}, in {count}: {}{more}", runs.examples.join(", "))))
    });
    let lines: String = lines.collect();
    (!lines.is_empty()).then(|| {
        format!(
            "waiting runs have made these calls with other values than the module would:\n{lines}\
             The calls aren't repeated, and open waits keep their old times, but the runs go on with the new values. \
             To avoid that, {advice}"
        )
    })
}

pub(super) fn losses_json(losses: &Losses) -> Value {
    let each = |loss: &Loss| json!({ "what": loss.what, "kind": loss.kind.name(), "count": loss.count, "text": loss.to_string() });
    losses.list.iter().map(each).collect()
}

/// Prints how long a change will pause the service. Fails instead if `pause` exceeds `max`.
pub(crate) fn announce_pause(format: Format, pause: Duration, max: Option<Duration>) -> anyhow::Result<()> {
    let text = format!("pause for about {pause:.1?}, as measured on this computer");
    anyhow::ensure!(max.is_none_or(|max| pause <= max), "the service would {text}, which is more than --max-pause");
    output::print_remark(format, &format!("the service will {text}"));
    Ok(())
}
