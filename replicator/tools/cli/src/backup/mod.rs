//! `replicator backup`: the commands of a continuous backup. `replicator-backup` does their work.

mod contents;
pub(crate) mod health;
mod restore;
pub(crate) mod store;
mod terms;

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{Args, Subcommand, builder::BoolishValueParser};
use futures::future::pending;
use replicator_backup::{Keep, Settings, Store};
use replicator_storage::restrict_umask;

use self::store::{AccessArgs, NameArgs};
use crate::{ClusterArgs, Failure, output, run_until_signal};

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Copy the cluster's state and log to a store, every second, until you stop the command
    Follow(FollowArgs),
    /// Show which times can be restored from a store, and any gap
    List(contents::ContentsArgs),
    /// Replay the times of a store that --keep covers, and compare them with the digests that the cluster had; exit
    /// code 3 for corruption
    Verify(contents::VerifyArgs),
    /// Create the first node of a new cluster from a store
    Restore(Box<restore::RestoreArgs>),
    /// Go on in spite of the faults that `status` shows: lost times, a second history, or a much shorter --keep
    Accept(terms::TermsArgs),
    /// Stop expecting a backup in a store, after you have ended its `follow` for good
    Forget(terms::TermsArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and for other providers AWS_ENDPOINT_URL. The bucket must \
exist. Each new base passes through TMPDIR.")]
pub struct FollowArgs {
    /// s3://BUCKET/PATH, or a folder
    #[arg(value_name = "STORE", env = "REPLICATOR_BACKUP_STORE")]
    store: PathBuf,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    access: AccessArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The settings of a backup. `verify` takes them like `follow`, so that both can share one configuration.
#[derive(Debug, Args)]
struct SettingsArgs {
    /// How far back times must be restorable, such as 14d. `follow` deletes what only older times need, and `verify`
    /// ignores it. Default: all times, but `verify` with --endpoints takes the --keep of `follow`
    #[arg(long, value_name = "TIME", env = "REPLICATOR_BACKUP_KEEP")]
    keep: Option<Keep>,
    /// Let `follow` delete nothing, as when a lifecycle rule removes the times before --keep
    #[arg(long, env = "REPLICATOR_BACKUP_NO_PRUNE", value_parser = BoolishValueParser::new())]
    no_prune: bool,
    /// The time between two uploads of `follow`, from 1s to 1h. If all nodes are lost, so are the writes of this time
    #[arg(long, value_name = "TIME", env = "REPLICATOR_BACKUP_INTERVAL", value_parser = interval, default_value = "1s")]
    interval: Duration,
    #[command(flatten)]
    name: NameArgs,
}

pub(super) async fn run(command: BackupCommand) -> Result<(), Failure> {
    restrict_umask();
    match command {
        BackupCommand::Follow(args) => follow(args).await,
        BackupCommand::List(args) => contents::list(&args).await,
        BackupCommand::Verify(args) => contents::verify(args).await,
        BackupCommand::Restore(args) => restore::run(&args).await,
        BackupCommand::Accept(args) => terms::accept(&args).await,
        BackupCommand::Forget(args) => terms::forget(&args).await,
    }
}

async fn follow(args: FollowArgs) -> Result<(), Failure> {
    let FollowArgs { store, settings: SettingsArgs { keep, no_prune, interval, name }, access, cluster } = args;
    if no_prune && keep.is_none() {
        return Err(Failure::Usage("--no-prune needs --keep, which says how far back times must be restorable".into()));
    }
    let (client, format) = (cluster.client()?, cluster.format());
    let settings = Settings { name: name.of(&store)?, keep: keep.unwrap_or_default(), prunes: !no_prune, interval };
    let store = Store::open(&store, &access.secrets(), true)?;
    let notes = Arc::new(move |note: &str| output::print_remark(format, note));
    Ok(replicator_backup::follow(client, store, settings, notes, run_until_signal(pending::<()>())).await?)
}

fn interval(text: &str) -> Result<Duration, String> {
    let is_allowed = |time: &Duration| (Duration::from_secs(1)..=Duration::from_hours(1)).contains(time);
    replicator_terminal::seconds(text)
        .ok()
        .filter(is_allowed)
        .ok_or("expected a time from 1s to 1h, such as 1min".into())
}
