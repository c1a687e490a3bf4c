//! `replicator app-config`: shows or replaces the application's configuration.

use std::{path::PathBuf, time::Duration};

use anyhow::ensure;
use bytes::Bytes;
use clap::Args;
use replicator_proto::replicator::v1 as pb;
use serde_json::{Value, json};

use crate::{
    ClusterArgs, Failure,
    confirmation::{Question, confirm_loss},
    module::{
        losses::{changed_past_text, check_app_config, losses_text, stranded_text},
        nodes::{Admin, Nodes},
    },
    output,
};

/// Timeout of one RPC, which covers a rehearsal on a copy of the state and the swap itself.
const SWAP_TIMEOUT: Duration = Duration::from_secs(60);
/// How an author keeps a change of the configuration out of the past of waiting runs.
const ARGUMENT_ADVICE: &str = "pass the setting to new runs as an argument of `cx.start`";

#[derive(Debug, Args)]
#[command(after_help = "\
Without a file, prints the configuration. Otherwise the file replaces it, on all replicas at the same log index. A new instance \
of the module gets the file and takes over the state, so writes pause for as long as when a module is activated. If the module \
rejects the file, nothing changes, and the exit code is 1. Later versions of the module, rollbacks and restores get the new \
configuration too.")]
pub struct AppConfigArgs {
    /// The whole new configuration, as for `replicator init --app-config FILE`
    file: Option<PathBuf>,
    /// Go on without asking, also if variables are lost, waiting runs change, or the service may ignore the change
    #[arg(short, long, requires = "file")]
    yes: bool,
    /// Go on although waiting runs of workflows don't fit the configuration. They wait for one that fits
    #[arg(long, requires = "file")]
    strand_runs: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) async fn run(AppConfigArgs { file, yes, strand_runs, cluster }: AppConfigArgs) -> Result<(), Failure> {
    let get = async |mut admin: Admin| admin.get_app_config(pb::GetAppConfigRequest {}).await;
    let current = cluster.call_any_replica(get).await?.app_config;
    let Some(file) = file else {
        return match str::from_utf8(&current) {
            Ok(text) => cluster.print(json!({ "app_config": text }), || text.to_owned()),
            Err(_) => cluster.print(json!({ "app_config_hex": output::hex(&current) }), || output::hex(&current)),
        };
    };
    let client = cluster.client()?;
    let interface: Option<Value> = serde_json::from_str(&client.describe_application().await?).ok();
    let app_config = super::read_for(&file, || interface.is_some(), cluster.format())?;
    let mut index = None;
    let mut is_changed = false;
    if app_config != current {
        if let Some(interface) = &interface
            && let Some(doubt) = find_doubt(&cluster, interface, &app_config, strand_runs).await?
        {
            confirm_loss(cluster.format(), &doubt, yes, &Question::GO_ON)?;
        }
        let nodes = Nodes::new(client, SWAP_TIMEOUT).waiting_for_swaps(cluster.format());
        let request = pb::SetAppConfigRequest { app_config };
        let set = async |mut admin: Admin| admin.set_app_config(nodes.within(SWAP_TIMEOUT, request.clone())).await;
        // After a lost response, the retry finds the configuration in place, and has no log index.
        index = Some(nodes.change(set).await?.into_inner().log_index).filter(|index| *index > 0);
        is_changed = true;
    }
    cluster.print(json!({ "changed": is_changed, "log_index": index }), || match index {
        Some(index) => format!("the configuration has changed at log index {index}"),
        None if is_changed => "the configuration has changed".to_owned(),
        None => "the cluster has this configuration already".to_owned(),
    })
}

/// Returns what the operator must accept before the service with this `interface` gets `config`. Fails if waiting
/// workflow runs couldn't resume, unless `strand_runs` is set.
async fn find_doubt(
    cluster: &ClusterArgs,
    interface: &Value,
    config: &Bytes,
    strand_runs: bool,
) -> anyhow::Result<Option<String>> {
    if interface["language"] != "typescript" {
        let ignored = "the service has no #[configure] method, so its state won't get the new values: the stored state \
                       replaces the result of #[init]. First activate a version that has such a method";
        return Ok((interface["configure"] != true).then(|| ignored.to_owned()));
    }
    let (losses, runs) = match check_app_config(cluster, config).await {
        Ok(found) => found,
        Err(failure) => {
            return Ok(Some(format!(
                "can't find out whether data is lost, or waiting runs fail: {}",
                failure.message()
            )));
        }
    };
    if let Some(text) = stranded_text(&runs) {
        ensure!(
            strand_runs,
            "with this configuration, {text}\nWait until they have ended, and {ARGUMENT_ADVICE}. \
             --strand-runs goes on anyway"
        );
        output::print_remark(cluster.format(), &text);
    }
    let lost =
        (!losses.list.is_empty()).then(|| format!("the change loses this data:\n{}", losses_text(&losses).trim_end()));
    let doubts = Vec::from_iter(lost.into_iter().chain(changed_past_text(&runs, ARGUMENT_ADVICE)));
    Ok((!doubts.is_empty()).then(|| doubts.join("\n")))
}
