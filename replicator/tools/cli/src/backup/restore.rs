//! `replicator backup restore`: replays a backup store into a snapshot file, and then continues as `snapshot restore`.

use std::{fs::File, os::fd::AsRawFd as _, path::PathBuf};

use anyhow::anyhow;
use clap::Args;
use replicator_backup::Goal;
use replicator_node::backup_stores::BackupStores;
use replicator_offline::OfflineError;
use replicator_storage::NodeDir;
use replicator_types::{LogIndex, codec};

use super::store::ReadStoreArgs;
use crate::{
    Failure, output, run_until_signal,
    snapshot::{
        restore::NewNodeArgs,
        until::{parse_time, save_at},
    },
};

#[derive(Debug, Args)]
#[command(after_help = "\
Use the same options as for starting the node, or its configuration file. Its data directory must be empty. The log is replayed on this \
computer, and compared with the digests that the cluster had. TMPDIR needs free space for three copies of the compressed state, and the \
log since the last base.")]
pub struct RestoreArgs {
    /// s3://BUCKET/PATH, or a folder
    #[arg(value_name = "STORE", env = "REPLICATOR_BACKUP_STORE")]
    store: PathBuf,
    /// Restore the state of this time, in UTC: "2026-12-22 14:05:30". Default: the newest state
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<i64>,
    #[command(flatten)]
    reading: ReadStoreArgs,
    #[command(flatten)]
    node: NewNodeArgs,
}

pub(super) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let (config, format) = (args.node.config_of_blank_node()?, args.node.output.output);
    let download = args.reading.download(&args.store, args.until.map_or(Goal::Newest, Goal::Time), format).await?;
    let source = download.source;
    output::print_remark(format, &format!("replaying {source} until {}", download.end));
    // Dropping the temporary directory deletes the unencrypted state, also on an early return.
    let scratch = tempfile::tempdir().map_err(OfflineError::Scratch)?;
    let file = scratch.path().join("state.snapshot");
    let replaying = tokio::task::spawn_blocking({
        let file = file.clone();
        move || {
            let (last, origin) = (LogIndex(download.end.log_index), &download.origin);
            save_at(&download.history, last, (source.cluster, &origin.node, &origin.mode), &file, format)
        }
    });
    let restoring = async {
        replaying.await?.map_err(|failure| match failure {
            Failure::Damage(error) => {
                Failure::Damage(anyhow!("{error}. `replicator backup verify` shows which times can be restored"))
            }
            other => other,
        })?;
        // Unlink the file and keep it open, so that the kernel deletes it even if this process is killed.
        let nameless = File::open(&file).map_err(OfflineError::Scratch)?;
        drop(scratch);
        let file = PathBuf::from(format!("/dev/fd/{}", nameless.as_raw_fd()));
        args.node.restore(&config, &file).await
    };
    run_until_signal(restoring).await??;
    let expected = codec::encode(&BackupStores::restored_from(source.to_string()));
    NodeDir::open(&config.data_dir, config.name.as_str())?.set_backup_stores(expected)?;
    output::print_remark(
        format,
        "the new cluster has no backup until `replicator backup follow` runs with its addresses",
    );
    Ok(())
}
