//! Checks a new version of the module, compares it with the running one, and activates it.

use std::{path::Path, time::Duration};

use anyhow::{anyhow, bail};
use replicator_cli::{
    failure::error_json,
    module::{
        activate::activate_module,
        losses::confirm,
        nodes::{Nodes, word},
        upload,
    },
    output,
};
use replicator_cluster::Cluster;
use serde_json::Value;
use tokio::process::Command;

use super::{build::Build, error_message, finish, replicator_command, steps::Steps};
use crate::demo::{Settings, print_line, step};

/// How long an upload or an activation may take. The nodes share this computer, and the state may be large.
const STEP_MAX: Duration = Duration::from_secs(600);
/// How many of the latest log entries both versions execute.
const COMPARED_ENTRIES: &str = "10000";
/// Index and name of the node whose history the comparison reads, unless that node is down.
const COMPARED_NODE: (usize, &str) = (2, "n3");
/// If an activation pauses a node longer than this, later comparisons begin with an image, so that they don't repeat it.
const LONG_PAUSE: Duration = Duration::from_millis(200);

/// Activates the new version. If its code is new, checks it first, and compares it with the active version.
pub(super) async fn update(
    settings: &Settings,
    cluster: &Cluster,
    build: &Build,
    steps: &mut Steps,
) -> anyhow::Result<()> {
    if build.is_new_code {
        // This compiles the module. The comparison and the nodes then find the result in this user's cache.
        check_module(&build.file, settings, steps).await?;
    }
    let client = cluster.builder().endpoints(cluster.replica_endpoints()).build()?;
    // Each step has a deadline of its own.
    let nodes = || Nodes::new(client.clone(), STEP_MAX);
    let upload = async { upload::upload_to_all(&nodes(), build.module.clone(), STEP_MAX).await };
    let (loses_data, uploaded) = if build.is_new_code {
        steps.time("comparing", async { tokio::join!(compare(cluster, build), upload) }).await
    } else {
        (Ok(false), steps.time("uploading", upload).await)
    };
    let (loses_data, uploaded) = (loses_data?, uploaded?);
    upload::judge(&uploaded)?;
    if loses_data && !tokio::task::spawn_blocking(confirm).await?? {
        bail!("The version before goes on, with all its data");
    }
    let activated = async {
        if loses_data {
            return activate_and_save(cluster, &uploaded.sha256).await;
        }
        let done = activate_module(&nodes(), &uploaded.sha256, &nodes().active().await?).await?;
        Ok((done.log_index, Duration::from_micros(done.paused_us)))
    };
    let (log_index, pause) = match steps.time("activating", activated).await {
        Ok(done) => done,
        // The answer may have been lost, so only the cluster knows which version runs.
        Err(error) => match nodes().list().await?.into_iter().find(|module| module.active) {
            Some(active) if active.sha256 == uploaded.sha256 => {
                (active.since_log_indexes.last().copied().unwrap_or_default(), Duration::MAX)
            }
            _ => bail!(
                "{}.\n  The version before goes on. To begin with an empty state, start `replicator dev` again, without the old data",
                error_json(&error)["message"].as_str().unwrap_or_default()
            ),
        },
    };
    let [app, version] = ["app", "version"].map(|key| word(&uploaded.description, key).unwrap_or_default());
    step(&format!("{app} {version} runs from log index {log_index} on, after {steps}"));
    let (index, name) = COMPARED_NODE;
    if pause > LONG_PAUSE && cluster.status(index).await.is_ok() {
        let _ = cluster.wait_status(index, "has activated it", |status| status.applied_log_index >= log_index).await;
        finish(cluster_command(cluster, &["snapshot", "take", name])?).await?;
    }
    Ok(())
}

fn cluster_command(cluster: &Cluster, words: &[&str]) -> anyhow::Result<Command> {
    let mut command = replicator_command()?;
    command.args(words).arg("--endpoints").arg(cluster.replica_endpoints().join(","));
    Ok(command)
}

/// Compares the new version with the running one over the latest entries, and prints what the author should know.
/// Returns whether an activation would lose data.
async fn compare(cluster: &Cluster, build: &Build) -> anyhow::Result<bool> {
    let mut command = cluster_command(cluster, &["module", "diff", "--last", COMPARED_ENTRIES])?;
    command.arg(&build.file);
    if cluster.status(COMPARED_NODE.0).await.is_ok() {
        command.args(["--node", COMPARED_NODE.1]);
    }
    let output = finish(command).await?;
    if !output.status.success() {
        print_line(error_message(&output.stderr));
        return Ok(false);
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let (lines, loses_data) = select_lines(&text);
    lines.into_iter().for_each(print_line);
    Ok(loses_data)
}

/// Selects the lines of `module diff` that tell news. Also returns whether they name losses.
fn select_lines(text: &str) -> (Vec<&str>, bool) {
    let from = |label: &'static str| text.lines().skip_while(move |line| !line.starts_with(label));
    let loses_data = from("data:").next().is_some_and(|line| line.ends_with("lose:"));
    let mut lines: Vec<&str> = from("fuel:").take(1).collect();
    if from("results:").next().is_some_and(|line| !line.ends_with("is the same")) {
        lines.extend(from("results:"));
    } else if loses_data {
        lines.extend(from("data:").take_while(|line| !line.starts_with("swap:")));
    }
    (lines, loses_data)
}

/// Activates an uploaded module, and saves the state from before beside the nodes' folders. Returns the log index of the
/// activation, and how long it has paused a node.
async fn activate_and_save(cluster: &Cluster, hash: &[u8]) -> anyhow::Result<(u64, Duration)> {
    let (hash, timeout) = (output::hex(hash), STEP_MAX.as_secs().to_string());
    let mut command = cluster_command(cluster, &["module", "activate", &hash, "--timeout", &timeout, "-o", "json"])?;
    command.arg("--save-dir").arg(cluster.dir().join("saved"));
    let output = finish(command).await?;
    let Ok(done) = serde_json::from_slice::<Value>(&output.stdout) else {
        let last = output.stderr.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        let failure: Value = serde_json::from_slice(last).unwrap_or_default();
        return Err(anyhow!("{}", failure["error"]["message"].as_str().unwrap_or("the activation has failed")));
    };
    if let Some(file) = done["saved_state"].as_str() {
        print_line(format_args!("the state from before is in {file}; `replicator dev --from` begins with it"));
    }
    let number = |name: &str| done[name].as_u64().unwrap_or_default();
    Ok((number("log_index"), Duration::from_micros(number("paused_us"))))
}

/// Checks a module like `module check`, and prints the problems.
pub(super) async fn check_module(file: &Path, settings: &Settings, steps: &mut Steps) -> anyhow::Result<()> {
    let mut check = replicator_command()?;
    check.args(["module", "check", "--requests", "400", "-o", "json"]).arg(file);
    check.args(settings.app_config.iter().flat_map(|config| [Path::new("--app-config"), config]));
    let output = steps.time("checking", finish(check)).await?;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    steps.split_last("compiling", Duration::from_millis(report["compile_ms"].as_f64().unwrap_or_default() as u64));
    // Ignore warnings about floats, because the libraries of every service contain some.
    let told = |check: &&Value| check["result"] != "ok" && check["check"] != "floats";
    for check in report["checks"].as_array().into_iter().flatten().filter(told) {
        let text = |key: &str| check[key].as_str().unwrap_or_default().to_owned();
        print_line(format_args!("{} {}: {}", text("result"), text("check"), text("message")));
    }
    if let Some(dearest) = report["dearest_call"]["text"].as_str() {
        print_line(format_args!("check:   {dearest}"));
    }
    if !output.status.success() {
        bail!("{}", error_message(&output.stderr));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_shown_although_all_answers_are_the_same() {
        let text =
            |data| format!("new: b\nfuel: 7\nresults: all is the same\nstate: equal\ndata: {data}\nswap: 1 ms\n");
        assert_eq!(select_lines(&text("all is kept")), (vec!["fuel: 7"], false));
        let expected = vec!["fuel: 7", "data: it would lose:", "  note: 1"];
        assert_eq!(select_lines(&text("it would lose:\n  note: 1")), (expected, true));
    }
}
