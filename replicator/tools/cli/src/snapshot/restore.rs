//! `replicator snapshot restore`, which is also the last step of `replicator backup restore`.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::anyhow;
use clap::Args;
use replicator_environment::Environment;
use replicator_node::{
    Recovered, Restore, RestoreError, clusters_of_peers,
    config::{NodeConfig, NodeFlags},
};
use replicator_storage::{StorageError, restrict_umask};
use replicator_tls::Tls;
use serde_json::json;

use super::{
    images::{refuse_store, saved_json},
    overdue::OverdueWork,
};
use crate::{
    Failure, Output,
    confirmation::{Question, confirm_loss},
    export::in_background,
    limits::ChangeFlags,
    old_logins::OldLogins,
    output::{self, Format},
    recover,
};

#[derive(Debug, Args)]
#[command(after_help = "\
Use the same options as for starting the node, or its configuration file. The node becomes the first one of a new cluster, with \
a new id and history, and possibly another mode. The saved cluster isn't affected. The configuration's other nodes join by \
themselves when they are started with new data directories.

If the command is interrupted, no node starts with the data directory. The same command then continues.")]
pub struct RestoreArgs {
    /// The saved snapshot
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    node: NewNodeArgs,
}

/// The first node of a restored cluster.
#[derive(Debug, Args)]
#[command(
    mut_arg("rejoin", |arg| arg.hide(true)),
    mut_arg("log", |arg| arg.hide(true)),
    mut_arg("persist_order", |arg| arg.hide(true)),
)]
pub(crate) struct NewNodeArgs {
    #[command(flatten)]
    flags: NodeFlags,
    /// The names of the peers that are witnesses, which vote in a chain and hold no data
    #[arg(long = "witness", value_name = "NAME,…", value_delimiter = ',')]
    witnesses: Vec<String>,
    /// Restore even if the logins to the service's accounts can't be ended
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    limits: ChangeFlags,
    #[command(flatten)]
    pub(crate) output: Output,
}

pub(super) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    restrict_umask();
    refuse_store(&args.file)?;
    args.node.restore(&args.node.config()?, &args.file).await
}

impl NewNodeArgs {
    fn config(&self) -> Result<NodeConfig, Failure> {
        if self.flags.rejoin {
            return Err(Failure::Usage(
                "--rejoin is for `replicator node`: restore into an empty data directory".into(),
            ));
        }
        NodeConfig::load(&self.flags, false).map_err(|error| Failure::Usage(error.to_string()))
    }

    /// Loads the node's configuration, and runs the checks that need no snapshot, such as that its data directory is
    /// empty.
    pub(crate) fn config_of_blank_node(&self) -> Result<NodeConfig, Failure> {
        let config = self.config()?;
        self.limits.changes()?;
        match Restore::check_target(&config, &self.witnesses) {
            Err(error @ RestoreError::Storage(StorageError::NotEmpty { .. })) => {
                Err(anyhow!("{error}. If an interrupted restore has left this, delete it").into())
            }
            checked => Ok(checked.map(|()| config)?),
        }
    }

    /// Creates the node's data directory from the snapshot `file`, and prints the next steps.
    pub(crate) async fn restore(&self, config: &NodeConfig, file: &Path) -> Result<(), Failure> {
        let (file, limits) = (file.to_owned(), self.limits.changes()?);
        let (restore, overdue, logins) = in_background(move || {
            let (restore, mut machine) = Restore::open_with_machine(&file)?;
            let overdue = OverdueWork::find(&mut machine, Environment::real().clock.now_us());
            let logins = OldLogins::plan(&mut machine);
            drop(machine);
            Ok((restore.with_limits(limits)?, overdue, logins))
        })
        .await?;
        overdue.describe().iter().for_each(|work| output::print_remark(self.output.output, work));
        if let Some(failure) = logins.describe_failure() {
            confirm_loss(self.output.output, &failure, self.yes, &Question::GO_ON)?;
        }
        let restore = restore.with_requests(logins.reset.requests.clone());
        let restored =
            restore.carry_out(config, &self.witnesses, &Environment::real(), &mut output::byte_bar("restoring"))?;
        if let Some(old) = old_cluster(config).await {
            output::print_remark(self.output.output, &old);
        }
        print(self.output.output, config, &restore, &restored, &overdue, &logins)
    }
}

fn print(
    format: Format,
    config: &NodeConfig,
    restore: &Restore,
    restored: &Recovered,
    overdue: &OverdueWork,
    logins: &OldLogins,
) -> Result<(), Failure> {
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
            "holds_fetches": true,
            "ended_logins": logins.reset.logins,
        },
        "overdue": overdue,
    });
    output::print(format, json, || {
        let Recovered { node, disk, cluster, lineage, .. } = restored;
        let old = &restore.head().manifest.info;
        let joining = [
            "with new data directories: they join by themselves",
            "with `replicator witness`, with new data directories too",
        ];
        format!(
            "{node} is the first node of the new cluster {cluster}, lineage {lineage}, with replica id {disk} and all of {} up to entry {}. Next:\n{}\
             - clients with a session, an event cursor or a log index of the old cluster get LINEAGE_MISMATCH here: they open a new session, and read \
             the state again",
            old.cluster,
            old.position.index,
            recover::next(restored, joining, logins.next_step())
        )
    })
}

/// Returns a split-brain warning if configured peers are still running in another cluster.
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
        "{} of the configuration's peers still run, and belong to cluster {cluster}. Stop them before you start {}, and give the new nodes other data directories: the old ones may have writes that the backup lacks. Otherwise there \
         are two clusters, and clients may write to either",
        names.join(", "),
        config.name
    ))
}
