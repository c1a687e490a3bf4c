//! Checks a new version of the module, compares it with the running one, and activates it.

use std::{process::Stdio, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use replicator_cli::{
    Failure,
    failure::error_json,
    module::{
        activate::activate_module,
        nodes::{Nodes, word},
        trial::{self, Comparison, Finding},
        upload,
    },
    output,
};
use replicator_client::Client;
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1 as pb;

use super::{DevArgs, PROGRAM_MISSING, build::Build, replicator_command, steps::Steps};
use crate::demo::{Settings, print_line, step};

/// Timeout for an upload or an activation. Generous, because the nodes share one host and the state may be large.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of recent log entries that are replayed on the old and the new module to compare them.
const COMPARED_ENTRIES: u64 = 10_000;
/// Number of generated requests with which `check_module` exercises a module.
const CHECKED_REQUESTS: u64 = 400;
/// Index of the node whose log is replayed to compare versions. If it is down, a lower index is used.
const COMPARED_NODE: usize = 2;
/// An activation that pauses the state machine longer than this, or whose module exceeds [`LARGE_MODULE_BYTES`],
/// triggers an image (a state snapshot). That speeds up later comparisons, which replay every activation since the
/// newest image.
const LONG_PAUSE: Duration = Duration::from_millis(200);
const LARGE_MODULE_BYTES: usize = 2 << 20;

/// Activates the new version. If its code is new, checks it first, and compares it with the active version.
pub(super) async fn update(
    &DevArgs { ref settings, yes, .. }: &DevArgs,
    cluster: &Cluster,
    build: &Build,
    steps: &mut Steps,
) -> anyhow::Result<()> {
    if build.is_new_code && !build.is_compiled {
        // The check compiles the module into this user's cache, where the nodes find it.
        check_module(&build.module, settings, steps).await?;
    }
    let client = cluster.builder().endpoints(cluster.replica_endpoints()).build()?;
    // Create a new `Nodes` for each step, so that each step gets the full timeout.
    let nodes = || Nodes::new(client.clone(), STEP_TIMEOUT);
    let upload = async { upload::upload_to_all(&nodes(), build.module.clone(), STEP_TIMEOUT).await };
    let (may_lose_data, uploaded) = if build.is_new_code && build.is_compiled {
        let check = async { check_module(&build.module, settings, &mut Steps::begin()).await };
        let all = async { tokio::join!(check, compare(&client, cluster, build), upload) };
        let (checked, may_lose_data, uploaded) = steps.time("checking", all).await;
        (may_lose_data, checked.and(uploaded))
    } else if build.is_new_code {
        steps.time("comparing", async { tokio::join!(compare(&client, cluster, build), upload) }).await
    } else {
        (false, steps.time("uploading", upload).await)
    };
    let uploaded = uploaded?;
    upload::judge(&uploaded)?;
    let activated = async {
        if may_lose_data {
            return run_activate_command(cluster, &uploaded.sha256, yes).await.map(|()| Duration::MAX);
        }
        let done = activate_module(&nodes(), &uploaded.sha256, &nodes().active().await?).await?;
        Ok(Duration::from_micros(done.paused_us))
    };
    let pause = match steps.time("activating", activated).await {
        Ok(pause) => pause,
        // The activation may have succeeded with its response lost, so ask the cluster which version is active.
        Err(_) if nodes().active().await? == uploaded.sha256 => Duration::MAX,
        Err(error) => bail!(
            "{}.\n  The version before goes on. To begin with an empty state, start `replicator dev` again, without the old data",
            error_json(&error)["message"].as_str().unwrap_or_default()
        ),
    };
    // Wait for all live nodes to apply the activation, because a lagging node would reject calls of new methods.
    for index in 0..cluster.len() {
        if cluster.status(index).await.is_ok() {
            let _ =
                cluster.wait_status(index, "has activated it", |status| status.module_sha256 == uploaded.sha256).await;
        }
    }
    let active = nodes().list().await?.into_iter().find(|module| module.active);
    let log_index = active.and_then(|active| active.since_log_indexes.last().copied()).unwrap_or_default();
    let [app, version] = ["app", "version"].map(|key| word(&uploaded.description, key).unwrap_or_default());
    step(&format!("{app} {version} runs from log index {log_index} on, after {steps}"));
    let index = COMPARED_NODE;
    if (pause > LONG_PAUSE || build.module.len() > LARGE_MODULE_BYTES) && cluster.status(index).await.is_ok() {
        // Ignore errors: without the image, the next comparison is merely slower.
        if let Ok(mut admin) = client.admin(&cluster[index].client_address).await {
            let _ = admin.take_snapshot(pb::TakeSnapshotRequest {}).await;
        }
    }
    Ok(())
}

/// Replays recent log entries on the running and the new module, and prints notable differences. Returns true if
/// activation would lose data, or if the comparison fails.
async fn compare(client: &Client, cluster: &Cluster, build: &Build) -> bool {
    let compared = async {
        let mut answer = Err(anyhow!("there are no nodes"));
        for index in (0..=COMPARED_NODE).rev() {
            answer = cluster.status(index).await.map(|status| (&cluster[index].client_address, status));
            if answer.is_ok() {
                break;
            }
        }
        let (endpoint, status) = answer?;
        trial::compare(client, (endpoint, &status), build.module.clone(), COMPARED_ENTRIES).await
    };
    report_comparison(compared.await.map_err(to_error))
}

/// Prints the notable lines of a comparison, or its error. Returns true if activation may lose data.
fn report_comparison(compared: anyhow::Result<Comparison>) -> bool {
    match compared {
        Ok(Comparison { text, has_loss }) => {
            select_lines(&text).into_iter().for_each(print_line);
            has_loss
        }
        // Even a module that rejects the state may lose data: the comparison starts from an earlier state, and the
        // module may accept the current state.
        Err(error) => {
            print_line(format_args!("{error:#}"));
            print_line("the versions couldn't be compared");
            true
        }
    }
}

/// Selects the lines of a `module diff` report that are worth printing.
fn select_lines(text: &str) -> Vec<&str> {
    let from = |label: &'static str| text.lines().skip_while(move |line| !line.starts_with(label));
    let mut lines: Vec<&str> = from("fuel:").take(1).collect();
    lines.extend(from("runs:").take_while(|line| !line.starts_with("results:")));
    if from("results:").next().is_some_and(|line| !line.ends_with("is the same")) {
        lines.extend(from("results:"));
    }
    lines
}

/// Runs `module activate` for an uploaded module. That command names the losses, asks on this process's terminal unless
/// `yes` is set, and saves the previous state in the cluster's `saved` directory.
async fn run_activate_command(cluster: &Cluster, hash: &[u8], yes: bool) -> anyhow::Result<()> {
    let (hash, timeout) = (output::hex(hash), STEP_TIMEOUT.as_secs().to_string());
    let mut command = replicator_command()?;
    command.args(["module", "activate", &hash, "--strand-runs", "--timeout", &timeout]).args(yes.then_some("--yes"));
    command.arg("--allow-mixed-values"); // `check_module` has looked for them.
    command.arg("--endpoints").arg(cluster.replica_endpoints().join(","));
    command.arg("--save-dir").arg(cluster.dir().join("saved"));
    let status = command.stdout(Stdio::null()).status().await.context(PROGRAM_MISSING)?;
    ensure!(status.success(), "the new version isn't activated");
    Ok(())
}

/// Gives the cluster the file of `--app-config` by the command `app-config`, unless the file still has the content
/// `configured`. That command may ask on this process's terminal.
pub(super) async fn configure(
    DevArgs { settings, yes, .. }: &DevArgs,
    cluster: &Cluster,
    configured: &mut Option<Vec<u8>>,
) -> anyhow::Result<()> {
    let Some(file) = &settings.app_config else { return Ok(()) };
    let content = std::fs::read(file).with_context(|| format!("can't read {}", file.display()))?;
    if configured.as_ref() == Some(&content) {
        return Ok(());
    }
    let mut command = replicator_command()?;
    command
        .args(["app-config", "--strand-runs"])
        .args(yes.then_some("--yes"))
        .arg("--endpoints")
        .arg(cluster.replica_endpoints().join(","));
    let status = command.arg("--").arg(file).stdout(Stdio::null()).status().await.context(PROGRAM_MISSING)?;
    ensure!(status.success(), "the configuration in {} isn't in effect", file.display());
    if configured.replace(content).is_some() {
        step("the nodes have the new configuration");
    }
    Ok(())
}

/// Checks a module like `module check`, and prints the problems.
pub(super) async fn check_module(module: &Bytes, settings: &Settings, steps: &mut Steps) -> anyhow::Result<()> {
    let check = trial::check(module.clone(), CHECKED_REQUESTS, settings.app_config(module)?);
    let report = steps.time("checking", check).await.map_err(to_error)?;
    steps.split_last("compiling", report.compile_time.unwrap_or_default());
    for result in report.results.iter().filter(|result| result.finding != Finding::Ok) {
        let (word, ..) = trial::finding_style(result.finding);
        print_line(format_args!("{word} {}: {}", result.name, result.message));
    }
    if let Some(costliest) = &report.costliest_call {
        print_line(format_args!("check:   {costliest}"));
    }
    trial::judge(&report).map_err(to_error)
}

fn to_error(failure: Failure) -> anyhow::Error {
    match failure {
        Failure::Failed(error) | Failure::Damage(error) => error,
        Failure::Usage(message) => anyhow!(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_comparison_counts_as_possible_data_loss() {
        assert!(report_comparison(Err(anyhow!("the log can't be read"))));
        assert!(!report_comparison(Ok(Comparison { text: String::new(), has_loss: false })));
    }

    #[test]
    fn stranded_runs_are_shown_although_all_answers_are_the_same() {
        let text = "new: b\nfuel: 7\nruns: 1 doesn't fit:\n  run a\nresults: all is the same\nstate: equal\n";
        assert_eq!(select_lines(text), ["fuel: 7", "runs: 1 doesn't fit:", "  run a"]);
    }
}
