//! `replicator upgrade`: appends a barrier entry at which all replicas halt until they restart with the new wasm
//! engine. `--hold` instead pins the feature level, so that a downgrade stays possible.

mod hold;

use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use replicator_client::Client;
use replicator_machine::{engine_fingerprint, precompile};
use replicator_proto::replicator::v1 as pb;
use serde_json::json;

use super::{
    ClusterArgs, Failure,
    interface::fetch_interface,
    output,
    status::{NodeSurvey, answers},
};

const ROUTES_NEED_STEPS: &str = "the module's routes were built with 0.8, and an upgraded node doesn't serve them. So \
    upgrade only one node, activate the rebuilt module there, and then upgrade the others. See \"Routes\" in the changelog";

#[derive(Debug, Args)]
#[command(
    after_help = "Run this with the new program while all nodes run the old one. At the barrier every replica takes an image and stops applying
entries. Then stop all nodes, and start the new program with their data directories. Clients aren't served in between. Every replica must
be running: one that is down has no image of the barrier, and has to join again (--rejoin). If the wasm engines are equal, there is
no barrier, and the nodes can be restarted one after the other."
)]
pub struct UpgradeArgs {
    /// The wasm engine to change to, as shown by `status -o json` of a node that has it. Default: this program's
    #[arg(long, value_name = "ENGINE")]
    to: Option<String>,
    /// Change the wasm engine if the programs have different ones. All replicas then stop
    #[arg(long)]
    yes: bool,
    /// Keep the cluster's feature level although all nodes run a newer program, so that the old one can return. Run
    /// this before you replace the program of the last node
    #[arg(long, conflicts_with_all = ["to", "yes"])]
    hold: bool,
    /// End --hold. Once the feature level has risen, the old program can't return
    #[arg(long, conflicts_with_all = ["to", "yes", "hold"])]
    finish: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: UpgradeArgs) -> Result<(), Failure> {
    if args.hold || args.finish {
        return hold::run(&args.cluster, args.hold).await;
    }
    let (client, nodes) = args.cluster.survey().await?;
    let to = args.to.unwrap_or_else(engine_fingerprint);
    let (endpoint, from) = current_engine(&nodes)?;
    if from == to {
        if fetch_interface(&client).await?.is_some_and(|interface| interface.has_outdated_routes()) {
            return Err(anyhow!(ROUTES_NEED_STEPS).into());
        }
        return args.cluster.print(json!({ "engine": to, "log_index": null }), || {
            format!(
                "the cluster runs on this wasm engine already ({to}), so you can upgrade its nodes one after the other"
            )
        });
    }
    if !args.yes {
        return Err(Failure::Usage(format!(
            "this stops all replicas at the same log index, until they are restarted with the wasm engine {to:?}. To confirm, give --yes"
        )));
    }
    check_all_answer(&nodes)?;
    if to == engine_fingerprint() {
        check_modules(&client, endpoint, &nodes).await?;
    }
    let request = pb::UpgradeEngineRequest { from_engine: from.to_owned(), to_engine: to.clone() };
    let index = client.admin(endpoint).await?.upgrade_engine(request).await?.into_inner().log_index;
    args.cluster.print(json!({ "from": from, "engine": to, "log_index": index }), || {
        format!(
            "the barrier is at log index {index}. When `replicator status` shows every replica as halted there, stop them all, and start the new program"
        )
    })
}

/// Checks that this program can run the active and the previous module, because the upgrade barrier can't be undone.
async fn check_modules(client: &Client, endpoint: &str, nodes: &[NodeSurvey]) -> anyhow::Result<()> {
    let replicas = answers(nodes).filter(|(_, status)| !status.witness);
    let named = replicas.flat_map(|(_, status)| [&status.module_sha256, &status.previous_module_sha256]);
    let hashes: BTreeSet<_> = named.filter(|hash| !hash.is_empty()).cloned().collect();
    for hash in hashes {
        let module = replicator_backup::download_module(&mut client.admin(endpoint).await?, &hash).await?;
        let checked = tokio::task::spawn_blocking(move || precompile(&module).map(drop)).await?;
        checked.with_context(|| {
            format!(
                "this program can't run the module {}, which the cluster runs or may go back to. Nothing was done",
                output::hex(&hash)
            )
        })?;
    }
    Ok(())
}

/// Fails if a node is unreachable, because it would miss the upgrade barrier and have to rejoin.
fn check_all_answer(nodes: &[NodeSurvey]) -> anyhow::Result<()> {
    let silent = nodes.iter().filter(|node| node.status.is_err()).map(|node| node.endpoint.as_str());
    let silent: Vec<&str> = silent.collect();
    if !silent.is_empty() {
        bail!(
            "{} doesn't respond: an upgrade needs all nodes, because a missing one would have to join again. Nothing was changed",
            silent.join(", ")
        );
    }
    Ok(())
}

/// Returns a replica's address and its wasm engine. Fails if the replicas' engines differ, or if an upgrade is in
/// progress.
fn current_engine(nodes: &[NodeSurvey]) -> anyhow::Result<(&str, &str)> {
    let replicas = answers(nodes).filter(|(_, status)| !status.witness);
    if let Some((_, status)) = replicas.clone().find(|(_, status)| !status.awaited_engine.is_empty()) {
        bail!("{} stands at an engine barrier already, and awaits {:?}", status.node_id, status.awaited_engine);
    }
    let (endpoint, first) = replicas.clone().next().context("no replica responds")?;
    let engines: BTreeSet<&str> = replicas.map(|(_, status)| status.engine.as_str()).collect();
    if engines.len() > 1 {
        let engines: Vec<&str> = engines.into_iter().collect();
        bail!("the replicas' programs have different wasm engines: {}", engines.join("; "));
    }
    Ok((endpoint, &first.engine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_versions_are_compared_without_an_unreachable_node() {
        let status = pb::StatusResponse { engine: "today's".into(), ..pb::StatusResponse::default() };
        let nodes = [("at-n1", Err("down".to_owned())), ("at-n2", Ok(status))]
            .map(|(endpoint, status)| NodeSurvey { endpoint: endpoint.into(), status });
        assert_eq!(current_engine(&nodes).unwrap(), ("at-n2", "today's"));
        assert!(check_all_answer(&nodes).unwrap_err().to_string().contains("at-n1"));
        check_all_answer(&nodes[1..]).unwrap();
    }
}
