//! `replicator backup`: the commands of a continuous backup. `replicator-backup` does their work.

mod contents;
mod restore;
pub(crate) mod store;

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::anyhow;
use clap::{Args, Subcommand};
use futures::future::pending;
use replicator_backup::Store;
use replicator_proto::replicator::v1 as pb;
use replicator_storage::restrict_umask;
use serde_json::json;

use self::store::AccessArgs;
use crate::{
    ClusterArgs, Failure, output, run_until_signal,
    status::{NodeSurvey, answers},
};

/// From this age on, `status` warns of the backup. The alert has the same limit.
const OLD: Duration = Duration::from_mins(5);

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Copy the cluster's state and log to a store, every second, until you stop the command
    Follow(FollowArgs),
    /// Show which times can be restored from a store, and any gap
    List(contents::ContentsArgs),
    /// Read and replay a whole store, and compare it with the digests that the cluster had; exit code 3 for damage
    Verify(contents::ContentsArgs),
    /// Create the first node of a new cluster from a store
    Restore(Box<restore::RestoreArgs>),
    /// Stop showing the backup's age in `status` and the metrics, after you have ended `follow` for good
    Forget(ClusterArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and for other providers AWS_ENDPOINT_URL. The bucket must \
exist. Each new base passes through TMPDIR.")]
pub struct FollowArgs {
    /// s3://BUCKET/PATH, or a folder
    #[arg(value_name = "STORE", env = "REPLICATOR_BACKUP_STORE")]
    store: PathBuf,
    /// Delete what is only needed to restore older times than this, such as 14d. Default: delete nothing
    #[arg(long, value_name = "TIME", env = "REPLICATOR_BACKUP_KEEP", value_parser = replicator_terminal::duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    access: AccessArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(command: BackupCommand) -> Result<(), Failure> {
    restrict_umask();
    match command {
        BackupCommand::Follow(args) => follow(args).await,
        BackupCommand::List(args) => contents::list(&args).await,
        BackupCommand::Verify(args) => contents::verify(&args).await,
        BackupCommand::Restore(args) => restore::run(&args).await,
        BackupCommand::Forget(cluster) => forget(&cluster).await,
    }
}

async fn follow(FollowArgs { store, keep, access, cluster }: FollowArgs) -> Result<(), Failure> {
    let (client, format) = (cluster.client()?, cluster.format());
    let store = Store::open(&store, &access.secrets(), true)?;
    let notes = Arc::new(move |note: &str| output::print_remark(format, note));
    Ok(replicator_backup::follow(client, store, keep, notes, run_until_signal(pending::<()>())).await?)
}

async fn forget(cluster: &ClusterArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.survey().await?;
    let mut told = Vec::new();
    for (endpoint, status) in answers(&nodes).filter(|(_, status)| status.backup.is_some()) {
        client.admin(endpoint).await?.forget_backup(pb::ForgetBackupRequest {}).await?;
        told.push(&status.node_id);
    }
    if let Some(silent) = nodes.iter().find(|node| node.status.is_err()) {
        return Err(anyhow!("{} doesn't answer; repeat the command when it is back", silent.endpoint).into());
    }
    cluster.print(json!({ "node_ids": told }), || "no node expects a continuous backup now".to_owned())
}

/// Describes the age of the continuous backup for `status`, by the newest report. None if there is no such backup.
pub(crate) fn describe_age(nodes: &[NodeSurvey]) -> Option<String> {
    let reports = answers(nodes).filter_map(|(_, status)| status.backup);
    let advice = "see whether `replicator backup follow` runs, and what it prints";
    Some(match reports.map(|report| report.age_ms.map_or(Duration::MAX, Duration::from_millis)).min()? {
        Duration::MAX => format!("backup: not complete yet; {advice}"),
        age if age >= OLD => format!("backup: {} min old; {advice}", age.as_secs() / 60),
        age => format!("backup: {} s old", age.as_secs()),
    })
}
