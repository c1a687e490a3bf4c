//! Rebuilds the state of a cluster or a backup on this computer, for exports and SQL.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use replicator_backup::{Goal, Store};
use replicator_machine::keep_memory_once;
use replicator_offline::{History, OfflineError, PointInTime, Replay};
use replicator_types::LogIndex;
use serde_json::{Value, json};

use super::in_background;
use crate::{
    ClusterArgs, Failure,
    backup::store::ReadStoreArgs,
    module::{
        nodes::Nodes,
        online::{Reach, Replica},
    },
    output::{self, Format},
    replay::{last_entry_to_apply, source::Source, state::run},
    snapshot::until::parse_time,
};

/// Whose state is read, and of which moment.
#[derive(Debug, Default, Args)]
pub(crate) struct StateArgs {
    /// Read a backup's store, a saved snapshot, a stopped node's data directory or a fixture, instead of a running cluster
    #[arg(long, value_name = "STORE|DIR|FILE", conflicts_with_all = ["node", "before_activation"])]
    from: Option<PathBuf>,
    /// The running node to read from. Default: a replica that isn't the primary
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The state as it was at this time, in UTC: "2026-12-22 14:05:30"
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "moment")]
    at: Option<i64>,
    /// The state after the log entry with this index
    #[arg(long, value_name = "N", group = "moment")]
    index: Option<u64>,
    /// The state just before the active module was activated
    #[arg(long, group = "moment")]
    before_activation: bool,
    #[command(flatten)]
    store: ReadStoreArgs,
}

impl StateArgs {
    /// Whether the flags select the current state of a running cluster, and not a backup or an earlier time.
    pub(crate) const fn is_live(&self) -> bool {
        self.from.is_none() && self.at.is_none() && self.index.is_none() && !self.before_activation
    }

    pub(crate) fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Rebuilds the selected state locally, and calls `read` on it. Returns the result, and JSON with the state's log
    /// index, time and module.
    pub(crate) async fn rebuild<T: Send + 'static>(
        &self,
        cluster: &ClusterArgs,
        read: impl FnOnce(Replay<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> Result<(T, Value), Failure> {
        keep_memory_once();
        let (format, mut at) = (cluster.format(), self.at);
        let mut index =
            if self.before_activation { Some(before_activation(cluster).await?) } else { self.index.map(LogIndex) };
        let source = match &self.from {
            Some(path) if Store::is_at(path) => {
                let goal = self.index.map(Goal::Index).or(at.map(Goal::Time)).unwrap_or(Goal::Newest);
                let download = self.store.download(path, goal, format).await?;
                (index, at) = (Some(LogIndex(download.end.log_index)), None);
                Source::Log(Box::new(download.history))
            }
            Some(path) => Source::open(path, format)?,
            None => {
                let reach = index.map(Reach::Index).or(at.map(Reach::Time)).unwrap_or(Reach::Present);
                Source::Log(Box::new(Replica::choose(cluster, self.node.as_deref()).await?.download(reach).await?))
            }
        };
        in_background(move || {
            let (replay, described) = replay(source.history(), index, at, format)?;
            Ok((read(replay)?, described))
        })
        .await
    }
}

/// Returns the log index just before the active module's activation.
async fn before_activation(cluster: &ClusterArgs) -> Result<LogIndex, Failure> {
    let modules = Nodes::new(cluster.client()?, Duration::from_secs(15)).list().await?;
    let since = modules.iter().find(|module| module.active).and_then(|active| active.since_log_indexes.last());
    match since.filter(|_| modules.iter().any(|module| module.previous)) {
        Some(since) => Ok(LogIndex(since.saturating_sub(1))),
        None => Err(Failure::Usage("the cluster still runs its first module: leave --before-activation out".into())),
    }
}

fn replay(
    history: &dyn History,
    index: Option<LogIndex>,
    at_us: Option<i64>,
    format: Format,
) -> Result<(Replay<'_>, Value), Failure> {
    let begins_later = |at_us, begin_us| {
        let (at, begin) = (output::utc(at_us), output::utc(begin_us));
        Failure::Usage(format!(
            "the state of {at} can't be rebuilt: the log begins later, at {begin}. Give an older backup with --from"
        ))
    };
    let index = match at_us.map(|at_us| PointInTime::find(history, at_us)).transpose()? {
        Some(PointInTime::Within { last, .. }) => Some(last).max(history.earliest_start()),
        Some(PointInTime::TooEarly { first_us }) => {
            Some(history.earliest_start().ok_or_else(|| begins_later(at_us.unwrap_or_default(), first_us))?)
        }
        Some(PointInTime::TooLate { .. }) | None => index,
    };
    let until = last_entry_to_apply(history, index, false)?;
    let mut replay = Replay::begin(history, until, history.modules())?;
    replay.notes().iter().for_each(|note| output::print_remark(format, note));
    run(&mut replay, until, "replaying", |_, _, _| Ok(()))?;
    let machine = replay.machine();
    let time_us = machine.time().ok_or(OfflineError::Empty)?.now_us;
    if let Some(at_us) = at_us.filter(|at_us| *at_us < time_us) {
        return Err(begins_later(at_us, time_us));
    }
    let described = json!({
        "log_index": until.0,
        "time_us": time_us,
        "module": machine.stats().module_description,
        "module_sha256": machine.active_module().map(|module| module.to_string()),
    });
    Ok((replay, described))
}
