//! `replicator log`: inspects a stopped node's data directory, and lists administrative changes and user requests.

mod changes;
mod latest_calls;
pub(crate) mod requests;

use std::path::Path;

use anyhow::{Context as _, anyhow};
use clap::{Args, Subcommand};
use replicator_machine::{Command, Entry, LogOut};
use replicator_storage::{DumpedRecord, ImagesReport, LogReport, NodeDir, NodeKind, NodeReport, RecordKind};
use replicator_types::{LogIndex, codec};
use serde_json::{Value, json};

use super::{
    ClusterArgs, Failure, FolderArgs, Output,
    output::{self, Format},
};

#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Read every byte of a stopped node's folder and report all damage in logs, meta files, modules and snapshots.
    /// Changes nothing. Exit code 3 if there is corruption
    Verify(FolderArgs),
    /// Print the records of a stopped node's log
    Dump(DumpArgs),
    /// List the recent changes of a running cluster: what each operator has changed or sent as a user, and all elections
    Changes(ClusterArgs),
    /// List the requests of users, with time, user, arguments and answer, from a running cluster or a stopped node
    Requests(requests::RequestsArgs),
}

#[derive(Debug, Args)]
pub struct DumpArgs {
    /// The log to print: `log`, or `configuration` for the log of a chain's configuration group
    #[arg(long, default_value = "log", value_name = "NAME")]
    log: String,
    /// First log index to print
    #[arg(long, default_value_t = 0, value_name = "INDEX")]
    from: u64,
    /// Maximum number of records
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    folder: FolderArgs,
}

pub(super) async fn run(command: LogCommand) -> Result<(), Failure> {
    match command {
        LogCommand::Verify(args) => verify(&args),
        LogCommand::Dump(args) => dump(&args),
        LogCommand::Changes(cluster) => changes::run(&cluster).await,
        LogCommand::Requests(args) => requests::run(args).await,
    }
}

fn verify(args: &FolderArgs) -> Result<(), Failure> {
    let report = NodeDir::verify(&args.data_dir)?;
    output::print(args.output.output, report_json(&report), || report_text(&report))?;
    match report.damages().count() {
        0 => Ok(()),
        n => Err(Failure::Damage(anyhow!(
            "{} found in {}. Start the node: it repairs everything that its peers still have. If it reports that it can't, and other nodes have the data, start it with --rejoin, which fetches the state from them and keeps the data directory's content",
            output::count(n, "corruption"),
            args.data_dir.display()
        ))),
    }
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn report_text(report: &NodeReport) -> String {
    let mut text = String::new();
    if let Ok(meta) = &report.meta {
        text += &format!("node {}, replica id {}, started {} times\n", meta.node, meta.disk, meta.incarnation.0);
    }
    let mut table = output::table(&["file", "holds", "bytes", "first", "last"]);
    let at = |position: Option<replicator_types::Position>| position.map_or("-".to_owned(), |at| at.to_string());
    for log in &report.logs {
        for segment in &log.segments {
            let file = format!("{}/{}", name(&log.path), name(&segment.path));
            let holds = match segment.start {
                Some(_) => format!("{} records", segment.records),
                None => "nothing".to_owned(),
            };
            table.add_row([file, holds, output::bytes(segment.bytes), at(segment.first), at(segment.last)]);
        }
    }
    for hash in &report.modules.whole {
        table.add_row(["modules/", &format!("{hash}.wasm"), "", "", ""]);
    }
    for folder in &report.snapshots {
        for snapshot in folder.snapshots.iter().filter_map(|snapshot| snapshot.manifest.as_ref().ok()) {
            let (file, last) = (format!("{}/", name(&folder.path)), snapshot.position().to_string());
            table.add_row([file, "image".into(), output::bytes(snapshot.data_bytes), "-".into(), last]);
        }
    }
    text += &output::table_text(&mut table);
    for log in &report.logs {
        let purged = log.purged.map_or(String::new(), |purged| format!(", begins after {purged}"));
        text += &format!("{}: ends at {}, durable to {}{purged}\n", name(&log.path), at(log.last), at(log.durable));
        if let Some(tail) = &log.torn_tail {
            text += &format!(
                "{}: torn tail in {} at byte {}: {} bytes, {} whole records; none of them was acknowledged\n",
                name(&log.path),
                tail.file.display(),
                tail.offset,
                tail.bytes,
                tail.records
            );
        }
    }
    let red = output::paint(anstyle::AnsiColor::Red);
    for damage in report.damages() {
        text += &format!("{red}corruption:{red:#} {damage}\n");
    }
    for repair in &report.repairs {
        let (seconds, what) = repair.split_once(' ').unwrap_or(("", repair));
        let at = output::utc(seconds.parse().unwrap_or(0_i64).saturating_mul(1_000_000));
        text += &format!("repaired before, {at}: {what}\n");
    }
    if report.is_whole() {
        text += "everything is as it was written\n";
    }
    text
}

fn report_json(report: &NodeReport) -> Value {
    let log = |log: &LogReport| {
        json!({
            "name": name(&log.path),
            "purged": log.purged.map(|at| at.index.0),
            "last": log.last.map(|at| at.index.0),
            "durable": log.durable.map(|at| at.index.0),
            "torn_tail": log.torn_tail.as_ref().map(|tail| json!({
                "file": tail.file, "offset": tail.offset, "bytes": tail.bytes, "records": tail.records,
            })),
            "segments": log.segments.iter().map(|segment| json!({
                "file": name(&segment.path),
                "bytes": segment.bytes,
                "records": segment.records,
                "first": segment.first.map(|at| at.index.0),
                "last": segment.last.map(|at| at.index.0),
            })).collect::<Vec<_>>(),
        })
    };
    let snapshots = |folder: &ImagesReport| {
        let whole = folder.snapshots.iter().filter_map(|snapshot| snapshot.manifest.as_ref().ok());
        json!({ "name": name(&folder.path), "log_indexes": whole.map(|m| m.position().index.0).collect::<Vec<_>>() })
    };
    json!({
        "node_id": report.meta.as_ref().ok().map(|meta| meta.node.clone()),
        "disk_id": report.meta.as_ref().ok().map(|meta| meta.disk.to_string()),
        "logs": report.logs.iter().map(log).collect::<Vec<_>>(),
        "modules": report.modules.whole.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "snapshots": report.snapshots.iter().map(snapshots).collect::<Vec<_>>(),
        "repairs": report.repairs,
        "damages": report.damages().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn dump(args: &DumpArgs) -> Result<(), Failure> {
    let FolderArgs { data_dir, output: Output { output: format } } = &args.folder;
    let framed = framing(data_dir, &args.log)?;
    let records = NodeDir::dump(data_dir, &args.log, LogIndex(args.from))?;
    let mut damages = 0;
    for record in records.take(args.limit.unwrap_or(usize::MAX)) {
        match (record, *format) {
            (Ok(record), Format::Json) => output::print_json_line(&record_json(&record, framed))?,
            (Ok(record), Format::Table) => {
                let kind = kind(record.kind);
                let (at, what) = (record.position, describe_record(&record, framed));
                output::print_text(format_args!("{at:<16} {kind:<14} {:>8} B  {what}", record.payload.len()))?;
            }
            (Err(error), _) => {
                damages += 1;
                output::print_remark(*format, &error.to_string());
            }
        }
    }
    if damages > 0 {
        let why = "see `replicator log verify` for whether it is corruption or a torn tail";
        return Err(Failure::Damage(anyhow!("{} can't be read; {why}", output::count(damages, "place"))));
    }
    Ok(())
}

/// Whether the entries of the log named `log` start with a byte for their kind, as Raft entries do.
fn framing(dir: &Path, log: &str) -> Result<bool, Failure> {
    let report = NodeDir::verify_meta(dir)?;
    let mode = report.mode.context("this node belongs to no cluster")?;
    Ok(log != "log" || mode == NodeKind::Majority)
}

const fn kind(kind: RecordKind) -> &'static str {
    match kind {
        RecordKind::Append => "append",
        RecordKind::TruncateAfter => "truncate after",
        RecordKind::PurgeThrough => "purge through",
        RecordKind::TruncateAll => "truncate all",
    }
}

/// Describes the command in an entry, as far as this program knows it.
fn describe_record(record: &DumpedRecord, framed: bool) -> String {
    if record.kind != RecordKind::Append {
        return String::new();
    }
    let payload = match (framed, record.payload.split_first()) {
        (false, _) => &record.payload[..],
        (true, Some((1, rest))) => rest,
        (true, Some((0, _))) => return "no-op: a primary begins its term".into(),
        (true, Some((2, _))) => return "members".into(),
        (true, _) => return "unknown".into(),
    };
    let Ok(entry) = codec::decode::<Entry>(payload) else { return "an entry of another kind".into() };
    command_text(&entry.command)
}

/// Describes the command of a log entry in a few words.
pub(super) fn command_text(command: &Command) -> String {
    match command {
        Command::Genesis(genesis) => format!("genesis of cluster {}, module {}", genesis.cluster, genesis.module),
        Command::OpenSession { ttl_us } => format!("open a session for {} s", ttl_us / 1_000_000),
        Command::OpenSharedSession => "open a shared session".into(),
        Command::CloseSession { session } => format!("close session {session}"),
        Command::KeepAlive { session } => format!("keep session {session}"),
        Command::Request { session, sequence, request, .. } => {
            format!("request {sequence} of session {session}, {} bytes", request.len())
        }
        Command::UserRequest { user, session, sequence, request, .. } => {
            format!("request {sequence} of {user} in session {session}, {} bytes", request.len())
        }
        Command::Tick => "tick".into(),
        Command::Recover { replaces, lineage } => format!("recovery: lineage {lineage} after {replaces}"),
        Command::Activate { module, expected } => format!("activate module {module} in place of {expected}"),
        Command::Upgrade { from, to } => format!("engine barrier: {to} after {from}"),
        Command::SetBack { .. } => "set the log's time back".into(),
        Command::RaiseLevel { level } => format!("feature level {level}"),
        Command::SetLimits { changes } => {
            let changes: Vec<String> =
                changes.iter().map(|(limit, value)| format!("{} {value}", limit.name())).collect();
            format!("limits: {}", changes.join(", "))
        }
        Command::SetAppConfig { config } => format!("configuration, {} bytes", config.len()),
        Command::Erase { before } => format!("erase deleted data, and the answers and events before {before}"),
        Command::LogIn { user, lasts_us, .. } => format!("{user} logs in for {} s", lasts_us / 1_000_000),
        Command::LogOut { which: LogOut::Login(_) } => "log out".into(),
        Command::LogOut { which: LogOut::AllOf(user) } => format!("{user} logs out everywhere"),
        Command::AnswerFetch { fetch, answer } => format!("answer to fetch {fetch}, {} bytes", answer.len()),
        Command::MarkFetch { fetch, to, .. } if to.is_sent() => format!("fetch {fetch} is about to be sent"),
        Command::MarkFetch { fetch, .. } => format!("fetch {fetch} may be sent again"),
        Command::HoldFetches { is_held: true } => "hold all fetches".to_owned(),
        Command::HoldFetches { is_held: false } => "release the held fetches".to_owned(),
    }
}

fn record_json(record: &DumpedRecord, framed: bool) -> Value {
    json!({
        "epoch": record.position.epoch.0,
        "log_index": record.position.index.0,
        "kind": kind(record.kind),
        "segment": record.segment,
        "byte": record.byte,
        "payload_bytes": record.payload.len(),
        "entry": describe_record(record, framed),
    })
}
