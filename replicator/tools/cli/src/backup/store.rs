//! The flags with which commands open a store, and choose one of its histories.

use std::path::{Path, PathBuf};

use clap::Args;
use replicator_backup::{Access, Catalog, Download, Goal, HistoryId, Store};

use crate::{
    Failure,
    output::{self, Format},
};

#[derive(Debug, Default, Args)]
pub(crate) struct AccessArgs {
    /// The key that encrypts the store: 32 bytes, as `openssl rand -hex 32` prints them
    #[arg(long, value_name = "FILE", env = "REPLICATOR_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// The credentials for S3, as in ~/.aws/credentials. Default: the variables AWS_*, or else that file
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Without other credentials, ask the cloud's metadata service for those of this computer or container
    #[arg(long)]
    cloud_credentials: bool,
}

impl AccessArgs {
    pub(super) fn secrets(&self) -> Access {
        let (key_file, credentials_file) = (self.key_file.clone(), self.credentials_file.clone());
        Access { key_file, credentials_file, uses_metadata_service: self.cloud_credentials }
    }
}

#[derive(Debug, Default, Args)]
pub(crate) struct ReadStoreArgs {
    /// The history to read, if the store has several: its name in `replicator backup list`, or a part of that
    #[arg(long, value_name = "ID")]
    lineage: Option<String>,
    #[command(flatten)]
    access: AccessArgs,
}

impl ReadStoreArgs {
    /// Opens a store, and returns the histories that the flags select. There is at least one.
    pub(super) async fn open(&self, location: &Path) -> Result<(Store, Vec<HistoryId>), Failure> {
        let store = Store::open(location, &self.access.secrets(), false)?;
        let mut histories = store.histories().await?;
        let wanted = self.lineage.as_deref().unwrap_or_default().trim().to_ascii_lowercase();
        if histories.is_empty() {
            return Err(
                anyhow::anyhow!("{store} has no backup; give the same path as to `replicator backup follow`").into()
            );
        }
        histories.retain(|history| history.to_string().contains(&wanted));
        if histories.is_empty() {
            return Err(Failure::Usage(format!(
                "{store} has no history {wanted}; `replicator backup list` shows them"
            )));
        }
        Ok((store, histories))
    }

    /// Downloads what the state at `goal` needs, with a progress bar.
    pub(crate) async fn download(&self, location: &Path, goal: Goal, format: Format) -> Result<Download, Failure> {
        let (store, histories) = self.open(location).await?;
        let [history] = histories[..] else {
            let mut choices = format!("{store} has several histories; choose one with --lineage:");
            for history in histories {
                let end =
                    Catalog::read(&store, history).await?.spans().pop().map(|span| format!("ends at {}", span.last));
                choices += &format!("\n  {history} {}", end.as_deref().unwrap_or("has nothing to restore"));
            }
            return Err(Failure::Usage(choices));
        };
        let download = replicator_backup::download(&store, history, goal, &output::byte_bar("downloading")).await?;
        for fault in &download.faults {
            output::print_remark(format, &format!("{}; this state doesn't need it", fault.message));
        }
        if download.next_digest().is_none() {
            output::print_remark(
                format,
                "the store has no digest for its last entries, so only their checksums are verified",
            );
        }
        if download.omits_unstamped {
            output::print_remark(
                format,
                "the next entries are left out: their time is unknown, as the nodes' clocks hadn't agreed on one",
            );
        }
        Ok(download)
    }
}
