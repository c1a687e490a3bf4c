//! `replicator snapshot restore`.

use std::{path::PathBuf, sync::Arc};

use clap::Args;
use replicator_environment::Environment;
use replicator_node::{
    Recovered, Restore, clusters_of_peers,
    config::{NodeConfig, NodeFlags},
};
use replicator_storage::restrict_umask;
use replicator_tls::Tls;
use serde_json::json;

use super::images::saved_json;
use crate::{Failure, Output, limits::ChangeFlags, output, recover};

#[derive(Debug, Args)]
#[command(
    mut_arg("rejoin", |arg| arg.hide(true)),
    mut_arg("log", |arg| arg.hide(true)),
    mut_arg("persist_order", |arg| arg.hide(true)),
    after_help = "\
Use the same options as for starting the node, or its configuration file. The node becomes the first one of a new cluster, with \
a new id and history, and possibly another mode. The saved cluster isn't affected. The configuration's other nodes join by \
themselves when they are started with new folders.

If the command is interrupted, no node starts with the folder. The same command then continues."
)]
pub struct RestoreArgs {
    /// The saved snapshot
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    flags: NodeFlags,
    /// The names of the peers that are witnesses, which vote in a chain and hold no data
    #[arg(long = "witness", value_name = "NAME,…", value_delimiter = ',')]
    witnesses: Vec<String>,
    #[command(flatten)]
    limits: ChangeFlags,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    restrict_umask();
    if args.flags.rejoin {
        return Err(Failure::Usage("--rejoin is for `replicator node`: restore into an empty folder".into()));
    }
    let config = NodeConfig::load(&args.flags, false).map_err(|error| Failure::Usage(error.to_string()))?;
    let restore = Restore::open(&args.file)?.with_limits(args.limits.changes()?)?;
    let bar = output::bar("restoring", restore.head().manifest.data_bytes, output::BYTES);
    let restored =
        restore.carry_out(&config, &args.witnesses, &Environment::real(), &mut |bytes, _| bar.set_position(bytes));
    bar.finish_and_clear();
    let restored = restored?;
    let format = args.output.output;
    if let Some(old) = old_cluster(&config).await {
        output::print_remark(format, &old);
    }
    if restored.carried_on {
        output::print_remark(format, "a restore was begun here before, and had not ended: it was carried on");
    }
    let json = json!({
        "saved": saved_json(restore.head()),
        "restored": {
            "node_id": restored.node,
            "disk_id": restored.disk.to_string(),
            "cluster_id": restored.cluster.to_string(),
            "lineage": restored.lineage.to_string(),
            "mode": config.mode.to_string(),
            "least_chain": restored.least_chain,
            "join": restored.others.iter().map(|(name, _)| name).collect::<Vec<_>>(),
            "carried_on": restored.carried_on,
        },
    });
    output::print(format, json, || {
        let Recovered { node, disk, cluster, lineage, .. } = &restored;
        let old = &restore.head().manifest.info;
        let joining = ["with new folders: they join by themselves", "with `replicator witness`, with new folders too"];
        format!(
            "{node} is the first node of the new cluster {cluster}, lineage {lineage}, as disk {disk}, with all of {} up to entry {}. Next:\n{}\
             - clients with a session, an event cursor or a log index of the old cluster get LINEAGE_MISMATCH here: they open a new session, and read \
             the state again",
            old.cluster,
            old.position.index,
            recover::next(&restored, joining)
        )
    })
}

/// Returns a warning if configured peers are running and belong to another cluster, because clients could then write to
/// either one.
async fn old_cluster(config: &NodeConfig) -> Option<String> {
    let mut environment = Environment::real();
    if let Some(path) = &config.tls {
        // If the certificate can't be read, the node reports it when it starts.
        environment = environment.with_tls(Arc::new(Tls::read(path).ok()?));
    }
    let peers = clusters_of_peers(config, &environment).await;
    let (_, cluster) = peers.first()?;
    let names: Vec<&str> = peers.iter().map(|(node, _)| node.as_str()).collect();
    Some(format!(
        "{} of the configuration's peers still run, and belong to cluster {cluster}. Stop them before you start {}, and give the new nodes other folders: the old ones may have writes that the backup lacks. Otherwise there \
         are two clusters, and clients may write to either",
        names.join(", "),
        config.name
    ))
}
