//! `replicator app-config`: shows or replaces the application's configuration.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use replicator_proto::replicator::v1 as pb;
use serde_json::{Value, json};

use crate::{
    ClusterArgs, Failure,
    confirmation::{Question, confirm_loss},
    module::{
        losses::{download_lost_variables, losses_text},
        nodes::{Admin, Nodes},
    },
    output,
};

/// Timeout of one RPC, which covers a rehearsal on a copy of the state and the swap itself.
const SWAP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(after_help = "\
Without a file, prints the configuration. Otherwise the file replaces it, on all replicas at the same log index. A new instance \
of the module gets the file and takes over the state, so writes pause for as long as when a module is activated. If the module \
rejects the file, nothing changes, and the exit code is 1. Later versions of the module, rollbacks and restores get the new \
configuration too.")]
pub struct AppConfigArgs {
    /// The whole new configuration, as for `replicator init --app-config`
    file: Option<PathBuf>,
    /// Go on without asking, also if variables are lost or the service may ignore the change
    #[arg(short, long, requires = "file")]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) async fn run(AppConfigArgs { file, yes, cluster }: AppConfigArgs) -> Result<(), Failure> {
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
            && let Some(doubt) = find_doubt(&cluster, interface).await
        {
            confirm_loss(cluster.format(), &doubt, yes, &Question::GO_ON)?;
        }
        let nodes = Nodes::new(client, SWAP_TIMEOUT).waiting_for_swaps(cluster.format());
        let request = pb::SetAppConfigRequest { app_config };
        let set = async |mut admin: Admin| admin.set_app_config(nodes.within(SWAP_TIMEOUT, request.clone())).await;
        // After a lost response, the retry finds the configuration in place, and has no log index.
        (index, is_changed) = (Some(nodes.call(set).await?.into_inner().log_index).filter(|index| *index > 0), true);
    }
    cluster.print(json!({ "changed": is_changed, "log_index": index }), || match index {
        Some(index) => format!("the configuration has changed at log index {index}"),
        None if is_changed => "the configuration has changed".to_owned(),
        None => "the cluster has this configuration already".to_owned(),
    })
}

/// Returns what the operator must accept before the service with this `interface` gets another configuration.
async fn find_doubt(cluster: &ClusterArgs, interface: &Value) -> Option<String> {
    if interface["language"] != "typescript" {
        let ignored = "the service has no #[configure] method, so its state won't get the new values: the stored state \
                       replaces the result of #[init]. First activate a version that has such a method";
        return (interface["configure"] != true).then(|| ignored.to_owned());
    }
    match download_lost_variables(cluster).await {
        Ok(losses) if losses.list.is_empty() => None,
        Ok(losses) => Some(format!("the change loses this data:\n{}", losses_text(&losses).trim_end())),
        Err(failure) => Some(format!("can't find out whether data is lost: {}", failure.message())),
    }
}
