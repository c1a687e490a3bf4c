//! `replicator snapshot save`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use clap::Args;
use jiff::Timestamp;
use replicator_environment::Environment;
use replicator_proto::replicator::v1 as pb;
use replicator_storage::{
    NodeDir, SavedSnapshotHead, SavedSnapshotSource, SavedSnapshotWriter, StorageError, restrict_umask,
};
use replicator_types::LogIndex;
use serde_json::Value;

use super::{
    images::saved_json,
    keeping::{is_of_cluster, names_from, remove_oldest, remove_unfinished},
    online::{candidates, fetch, name_node, save_from_any},
    until,
};
use crate::{
    ClusterArgs, Failure,
    module::online::{Reach, Replica},
    new_file::{NewFile, UnnamedFile},
    output::{self, Format},
    signals::run_until_signal,
    stopped,
};

/// Size of each read when an image is copied from a local data directory.
const PIECE_BYTES: usize = 1 << 20;

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).required_unless_present("data_dir")),
    after_help = "\
The file has all data of the clients and the ids of their sessions, so protect it like the nodes' data directories. It is written under a \
temporary name in the same folder, checked, and then renamed. For standard output or a pipe it is written to TMPDIR first."
)]
pub struct SaveArgs {
    /// The file to create; - is standard output. With --keep, the folder to create it in
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The node whose state is saved. Default: a replica that isn't the primary
    #[arg(long, value_name = "NAME", conflicts_with = "data_dir")]
    node: Option<String>,
    /// Save the node's newest existing image instead of taking a new one
    #[arg(long, conflicts_with = "data_dir")]
    newest: bool,
    /// Save an image from a stopped node's data directory, instead of asking a running node
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// With --data-dir: the log index of the image to save. Default: the newest image
    #[arg(long, value_name = "INDEX", requires = "data_dir")]
    index: Option<u64>,
    /// Save the state as it was at this time, in UTC: "2026-12-22 14:05:30". It is rebuilt on this computer from an
    /// older image and the log after it, so it can't be older than they are
    #[arg(long, value_name = "TIME", value_parser = until::parse_time, conflicts_with_all = ["newest", "index", "keep"])]
    until: Option<i64>,
    /// Name the file after the current time, and delete this cluster's older such files in the folder, so that this many are left
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Replace an existing file
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: SaveArgs) -> Result<(), Failure> {
    restrict_umask();
    let format = args.cluster.output.output;
    let Some(keep) = args.keep else {
        let new = NewFile::begin(&args.file, Some(args.force))?;
        let (head, up_to_date) = save(&args, &new.scratch).await?;
        let (json, text) = describe(&head, up_to_date, &args.file);
        return new.finish_with(format, json, || text);
    };
    let folder = &args.file;
    fs::create_dir_all(folder).with_context(|| format!("can't make {}", folder.display()))?;
    remove_unfinished(folder);
    let (names, new) = (names_from(Timestamp::now()), UnnamedFile::begin(folder)?);
    let (head, up_to_date) = save(&args, &new.scratch).await?;
    let saved = new.finish(names)?;
    let (json, text) = describe(&head, up_to_date, &saved);
    output::print(format, json, || text)?;
    let removed = remove_oldest(folder, &saved, keep as usize, |file| is_of_cluster(file, head.manifest.info.cluster));
    Ok(removed.with_context(|| format!("can't remove older ones in {}", folder.display()))?)
}

/// Writes the snapshot into `file`. Returns the same as [`from_cluster`].
async fn save(args: &SaveArgs, file: &Path) -> Result<(SavedSnapshotHead, Option<bool>), Failure> {
    let format = args.cluster.output.output;
    let (head, up_to_date) = match (&args.data_dir, args.until) {
        (Some(folder), None) => (from_folder(folder, args.index.map(LogIndex), file)?, None),
        (Some(folder), Some(until_us)) => (from_log(folder, until_us, file, format)?, None),
        (None, _) => {
            // After a signal, the caller drops the temporary file, which deletes it.
            let saved = run_until_signal(from_cluster(args, file)).await;
            saved.map_err(|signal| anyhow!("{signal}; nothing was saved"))??
        }
    };
    if up_to_date == Some(false) {
        output::print_remark(
            format,
            "no primary has confirmed that this replica has all acknowledged requests, so the snapshot may lack some of them",
        );
    }
    Ok((head, up_to_date))
}

/// Returns the command's result, as JSON and as text.
fn describe(head: &SavedSnapshotHead, up_to_date: Option<bool>, file: &Path) -> (Value, String) {
    let mut json = saved_json(head);
    json["file"] = file.display().to_string().into();
    json["up_to_date"] = up_to_date.into();
    let (info, bytes) = (&head.manifest.info, output::bytes(head.manifest.data_bytes));
    let (node, index, file) = (&head.origin.node, info.position.index, file.display());
    (json, format!("saved {} of {node} up to entry {index} ({bytes} of state) into {file}", info.cluster))
}

fn from_folder(folder: &Path, index: Option<LogIndex>, file: &Path) -> Result<SavedSnapshotHead, Failure> {
    let source = NodeDir::saved(folder, index, env!("CARGO_PKG_VERSION"), Environment::real().clock.now_us())?;
    let source = source.with_context(|| match index {
        Some(index) => format!("there is no image of index {index}; `replicator snapshot list` shows those there are"),
        None => {
            "there is no image in this data directory: the whole state is in its log, and only a running node can take an image. Start the node, and save \
             from it"
                .to_owned()
        }
    })?;
    let mut writer = SavedSnapshotWriter::begin(file, true)?;
    copy(&source, &mut writer)?;
    Ok(writer.finish()?)
}

/// Copies a whole snapshot from local files into `writer`.
pub(super) fn copy(source: &SavedSnapshotSource, writer: &mut SavedSnapshotWriter) -> Result<(), StorageError> {
    let bar = output::bar("saving", source.bytes(), output::BYTES);
    while writer.written() < source.bytes() {
        writer.take(&source.read_at(writer.written(), PIECE_BYTES)?)?;
        bar.set_position(writer.written());
    }
    Ok(())
}

/// Saves the state that a stopped node had at `until_us`.
fn from_log(folder: &Path, until_us: i64, file: &Path, format: Format) -> Result<SavedSnapshotHead, Failure> {
    let history = stopped::open(folder)?;
    history.notes().iter().for_each(|note| output::print_remark(format, note));
    let meta = history.meta();
    let mode = meta.mode.map(|mode| mode.to_string()).unwrap_or_default();
    let saved = until::save(&history, until_us, (meta.cluster.unwrap_or_default().0, &meta.node, &mode), file, format);
    saved.map_err(|failure| until::explain(until_us, name_node(&meta.node, failure)))
}

/// Saves a running cluster's state from the first node that succeeds. Also returns whether the snapshot certainly
/// includes every request acknowledged before the call, or None with `--newest` or `--until`.
async fn from_cluster(args: &SaveArgs, file: &Path) -> Result<(SavedSnapshotHead, Option<bool>), Failure> {
    let format = args.cluster.output.output;
    let (client, nodes) = args.cluster.find_nodes(args.node.as_deref()).await?;
    let candidates = candidates(&nodes, args.node.as_deref())?;
    let saved = save_from_any(&candidates, format, async |node| match args.until {
        None => {
            let request = pb::SaveSnapshotRequest { newest: args.newest, ..Default::default() };
            let (head, up_to_date) = fetch(&client, node.endpoint, request, file).await?;
            Ok((head, (!args.newest).then_some(up_to_date)))
        }
        Some(until_us) => {
            let history = Replica::at(&client, node.endpoint, node.status, format).download(Reach::Farthest).await?;
            let origin =
                (node.status.cluster_id[..].try_into()?, node.status.node_id.as_str(), node.status.mode.as_str());
            Ok((until::save(&history, until_us, origin, file, format)?, None))
        }
    });
    saved.await.map_err(|failure| match args.until {
        Some(until_us) => until::explain(until_us, failure),
        None => failure,
    })
}
