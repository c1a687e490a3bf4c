//! `replicator module list`, `download` and `remove`: manages the modules stored by the replicas.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use replicator_backup::download_module;
use replicator_proto::replicator::v1 as pb;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::nodes::{self, Nodes, short};
use crate::{ClusterArgs, Failure, new_file::NewFile, output};

/// Deadline for listing the cluster's modules, including retries.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long failed module downloads are retried. A download in progress isn't aborted.
const DOWNLOAD_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub struct DownloadArgs {
    /// The first digits of the module's hash, as shown by `module list`
    #[arg(value_name = "HASH")]
    module: String,
    /// The file to write, or - for standard output. An existing file is never overwritten
    #[arg(value_name = "FILE.wasm")]
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
#[command(
    after_help = "A replica rejects this while it needs the module: if it is the active or the previous one, or if the remaining log or an image
needs it. Replicas that are down keep it. Exit code 0: no replica that responds has it any more."
)]
pub struct RemoveArgs {
    /// The first digits of the module's hash
    #[arg(value_name = "HASH")]
    module: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn list(cluster: ClusterArgs) -> Result<(), Failure> {
    let nodes = Nodes::new(cluster.client()?, LIST_TIMEOUT);
    let modules = nodes.list().await?;
    nodes.warn_if_old(cluster.format()).await;
    cluster.print(json!({ "modules": modules }), || text(&modules))
}

fn text(modules: &[pb::Module]) -> String {
    let nodes = modules.first().into_iter().flat_map(|module| &module.nodes).map(|node| node.node_id.as_str());
    let head = ["module", "", "app", "version", "schema", "size", "ran from"];
    let head: Vec<&str> = head.into_iter().chain(nodes).collect();
    let mut table = output::table(&head);
    let mut remarks = Vec::new();
    for module in modules {
        let word = |key| nodes::word(&module.description, key).unwrap_or("-").to_owned();
        let part = match (module.active, module.previous) {
            (true, _) => "active",
            (_, true) => "previous",
            _ => "",
        };
        let since: Vec<String> = module.since_log_indexes.iter().map(u64::to_string).collect();
        let of_module = [
            short(&module.sha256),
            part.to_owned(),
            word("app"),
            word("version"),
            word("schema"),
            output::bytes(module.bytes),
            if since.is_empty() { "-".to_owned() } else { since.join(", ") },
        ];
        table.add_row(of_module.into_iter().chain(module.nodes.iter().map(|node| node.state().word())));
        let details = module.nodes.iter().filter(|node| !node.detail.is_empty());
        remarks.extend(details.map(|node| (format!("{} at {}", short(&module.sha256), node.node_id), &node.detail)));
    }
    output::table_text(&mut table) + &output::remarks(remarks)
}

pub(super) async fn download(DownloadArgs { module, file, cluster }: DownloadArgs) -> Result<(), Failure> {
    let new = NewFile::begin(&file, None)?;
    let nodes = Nodes::new(cluster.client()?, DOWNLOAD_RETRY_TIMEOUT);
    let hash = nodes.find_hash(&module).await?;
    let module = fetch_from_any(&nodes, &hash).await?;
    fs::write(&new.scratch, &module).with_context(|| format!("can't write {}", file.display()))?;
    let (bytes, hash) = (module.len(), output::hex(&hash));
    new.finish_with(
        cluster.output.output,
        json!({ "sha256": hash, "bytes": bytes, "file": file.display().to_string() }),
        || format!("{}: {hash} ({})", file.display(), output::bytes(bytes as u64)),
    )
}

/// Downloads a module from the first replica that has it.
pub(super) async fn fetch_from_any(nodes: &Nodes, hash: &[u8]) -> anyhow::Result<Bytes> {
    let elsewhere = |status: Status| match status.code() {
        Code::NotFound => Status::unavailable(status.message()),
        _ => status,
    };
    nodes.call(async |mut admin| download_module(&mut admin, hash).await.map_err(elsewhere)).await
}

pub(super) async fn remove(RemoveArgs { module, cluster }: RemoveArgs) -> Result<(), Failure> {
    let nodes = Nodes::new(cluster.client()?, LIST_TIMEOUT);
    let hash = nodes.find_hash(&module).await?;
    let mut told: Vec<(String, Result<&str, String>)> = Vec::new();
    for node in nodes.survey().await {
        match node.status {
            Ok(status) if !status.witness => {
                let request = pb::RemoveModuleRequest { sha256: hash.clone() };
                let removed = match nodes.client.admin(&node.endpoint).await?.remove_module(request).await {
                    Ok(removed) if removed.get_ref().existed => Ok("removed"),
                    Ok(_) => Ok("had none"),
                    Err(status) => Err(status.message().to_owned()),
                };
                told.push((status.node_id, removed));
            }
            Ok(_) => {}
            Err(_) => told.push((node.endpoint, Ok("doesn't respond, and keeps it"))),
        }
    }
    let json = |(node, told): &(String, Result<&str, String>)| json!({ "node_id": node, "result": told.as_ref().ok(), "refused": told.as_ref().err() });
    let json: Vec<Value> = told.iter().map(json).collect();
    cluster.print(json!({ "sha256": output::hex(&hash), "nodes": json }), || {
        let mut table = output::table(&["node", &short(&hash)]);
        table.add_rows(told.iter().map(|(node, told)| [node.as_str(), told.as_ref().map_or("refused", |told| told)]));
        output::table_text(&mut table)
    })?;
    match told.into_iter().find_map(|(node, told)| Some((node, told.err()?))) {
        Some((node, why)) => Err(anyhow!("{node}: {why}").into()),
        None => Ok(()),
    }
}
