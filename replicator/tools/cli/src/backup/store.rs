//! Flags and helpers for opening a backup store and choosing a history in it. A history is the backup of one cluster
//! lineage.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use clap::Args;
use replicator_backup::{Access, BackupError, Download, Goal, HistoryId, Notes, Outline, Store, check_key};

use crate::{
    Failure,
    output::{self, Format},
};

/// Minimum interval between two notes about retried requests to the store.
const REMINDER_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The store's name in `status` and the metrics, if its path doesn't tell it from another store. Default: the path
    #[arg(long, value_name = "NAME", env = "REPLICATOR_BACKUP_NAME")]
    name: Option<String>,
}

impl NameArgs {
    /// Returns the name under which the cluster tracks the backup store at `location`: `--name`, or else its path.
    pub(super) fn of(&self, location: &Path) -> Result<String, BackupError> {
        let given = self.name.as_deref().map(str::trim).filter(|name| !name.is_empty());
        given.map_or_else(|| Store::name_of(location), |name| Ok(name.to_owned()))
    }
}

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
    /// Whether the flags select only some of a store's histories.
    pub(super) const fn is_partial(&self) -> bool {
        self.lineage.is_some()
    }

    /// Opens a backup store, checks the encryption key, and returns the histories that the flags select, at least one.
    /// If `needs_key` is false, a missing key causes only a note.
    pub(super) async fn open(
        &self,
        location: &Path,
        needs_key: bool,
        format: Format,
    ) -> Result<(Store, Vec<HistoryId>), Failure> {
        let store = Store::open(location, &self.access.secrets(), false)?.patient(reminders(format));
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
        for history in &histories {
            match check_key(&store, *history).await {
                Err(BackupError::Key(_)) if !needs_key && self.access.key_file.is_none() => {
                    output::print_remark(format, &format!("{history} is encrypted; give --key-file to check your key"));
                }
                checked => checked?,
            }
        }
        Ok((store, histories))
    }

    /// Opens the backup store at `location`, and downloads the snapshot and the log needed to rebuild the state at
    /// `goal`.
    pub(crate) async fn download(&self, location: &Path, goal: Goal, format: Format) -> Result<Download, Failure> {
        let (store, histories) = self.open(location, true, format).await?;
        let history = match histories[..] {
            [only] => only,
            _ => choose_history(&store, &histories, goal, format).await?,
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

/// Chooses the history to read for `goal`, and prints the choice. If that is ambiguous, the error lists the candidates.
async fn choose_history(store: &Store, all: &[HistoryId], goal: Goal, format: Format) -> Result<HistoryId, Failure> {
    let mut outlines = Vec::new();
    for history in all {
        outlines.push(Outline::read(store, *history).await?);
    }
    let Some(chosen) = Outline::choose(&outlines, goal) else {
        let choices = String::from_iter(outlines.iter().map(|outline| format!("\n  {outline}")));
        return Err(Failure::Usage(format!(
            "{store} has several histories, and none has clearly replaced the others; choose one with --lineage:{choices}\n\
             To look into one, run `replicator sql` or `export` with --from and --lineage"
        )));
    };
    let count = all.len();
    output::print_remark(format, &format!("of {count} histories, this one is taken: {chosen}"));
    Ok(chosen.history)
}

/// Returns a callback that prints retry notes, at most one per [`REMINDER_PERIOD`], because many concurrent requests
/// may fail together.
fn reminders(format: Format) -> Notes {
    let printed_at = Mutex::new(None::<Instant>);
    Arc::new(move |note| {
        let mut printed_at = printed_at.lock().unwrap_or_else(PoisonError::into_inner);
        if printed_at.is_none_or(|at| at.elapsed() >= REMINDER_PERIOD) {
            *printed_at = Some(Instant::now());
            output::print_remark(format, note);
        }
    })
}
