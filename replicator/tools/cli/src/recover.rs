//! `replicator recover`: restarts a cluster from one node's data directory after a permanent loss of quorum.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use clap::Args;
use replicator_environment::Environment;
use replicator_node::{FolderSummary, Recovered, Recovery};
use replicator_offline::{History as _, OfflineError, Replay};
use replicator_replication::Member;
use replicator_storage::restrict_umask;
use serde_json::{Value, json};

use super::{
    Failure, Output,
    confirmation::{Question, Unconfirmed, confirm_loss},
    export::in_background,
    old_logins::OldLogins,
    output::{self, Format},
    stopped,
};

#[derive(Debug, Args)]
#[command(after_help = "\
Use this only if so many nodes are lost for ever that the others have no majority. Otherwise start them again. If several \
data directories are left, recover the one with the most entries: the command first prints what it has, and without --dead it \
changes nothing.

The node becomes the only voter of a new history (lineage) of the same cluster, with all entries of its log. The other nodes \
stay members without a vote, until they return with --rejoin or an empty data directory. None of them may continue with its old data.")]
pub struct RecoverArgs {
    /// The stopped node's data directory
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The other members, including witnesses, by name: you confirm that they are lost, or will only be started with
    /// --rejoin
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    dead: Vec<String>,
    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: RecoverArgs) -> Result<(), Failure> {
    restrict_umask();
    let format = args.output.output;
    let recovery = Recovery::open(&args.data_dir, &Environment::real())?;
    let account = recovery.account().cloned();
    let (recovery, logins) = match &account {
        None => {
            let remark = "continuing an unfinished recovery of this data directory, which was confirmed before";
            output::print_remark(format, remark);
            (recovery, None)
        }
        Some(account) => {
            if format == Format::Table {
                print(account)?;
            } else {
                backup_advice(account).for_each(|advice| output::print_remark(format, &advice));
            }
            drop(recovery); // Unlocks the data directory for the replay.
            let (recovery, logins) = plan_and_confirm(account, &args).await.inspect_err(|_| {
                if format == Format::Json {
                    let _ = output::print_json(&json!({ "account": summary_json(account), "recovered": null }));
                }
            })?;
            (recovery, Some(logins))
        }
    };
    let recovered = recovery.carry_out()?;
    let json = json!({
        "account": account.as_ref().map(summary_json),
        "recovered": {
            "node_id": recovered.node,
            "disk_id": recovered.disk.to_string(),
            "lineage": recovered.lineage.to_string(),
            "least_chain": recovered.least_chain,
            "ended_logins": logins.as_ref().map(|logins| logins.reset.logins),
            "rejoin": recovered.others.iter().map(|(name, _)| name).collect::<Vec<_>>(),
        },
    });
    output::print(format, json, || {
        let Recovered { node, disk, lineage, .. } = &recovered;
        let joining = [
            "with `replicator node --rejoin`, one after the other, on new or old computers",
            "with `replicator witness --rejoin`",
        ];
        let logins = logins.as_ref().map_or_else(|| Some(OldLogins::next_step_without_plan()), OldLogins::next_step);
        let learners = match recovered.others.is_empty() {
            true => "",
            false => {
                "- a node at a new address also needs `join`, or `replicator member add`\n\
                 - the other nodes stay members, as learners without a vote. If one won't return, remove it with `replicator member remove`\n"
            }
        };
        format!(
            "\n{node} is the only voter of lineage {lineage} now, with replica id {disk}. Next:\n{}{learners}\
             - clients with an older session, event cursor or log index get LINEAGE_MISMATCH: they open a new session and read the state again. \
             Only by reading can they find out whether a request without a response was executed",
            next(&recovered, joining, logins)
        )
    })
}

/// Plans the recovery of the data directory that `account` describes, and asks for confirmation. Also returns
/// what the recovery does about old logins.
async fn plan_and_confirm(account: &FolderSummary, args: &RecoverArgs) -> Result<(Recovery, OldLogins), Failure> {
    check_lost_members(account, args)?;
    let path = args.data_dir.clone();
    let logins = in_background(move || Ok(replay_for_old_logins(&path).unwrap_or_else(OldLogins::unplanned))).await?;
    let recovery = Recovery::open_with_requests(&args.data_dir, &logins.reset.requests, &Environment::real())?;
    if recovery.account().is_none_or(|now| now.last != account.last) {
        return Err(
            anyhow!("another process has written to the data directory meanwhile; run the command again").into()
        );
    }
    confirm_recovery(account, logins.describe_failure(), args)?;
    Ok((recovery, logins))
}

/// Plans the reset of the service's accounts, on the state after the last entry in the data directory `path`.
fn replay_for_old_logins(path: &Path) -> anyhow::Result<OldLogins> {
    let folder = stopped::open(path)?;
    let last = folder.last().ok_or(OfflineError::Empty)?.index;
    let mut replay = Replay::begin(&folder, last, folder.modules())?;
    replay.run_to(last, &mut |_| {})?;
    Ok(OldLogins::plan(replay.machine()))
}

/// Checks that `--dead` names exactly the other members.
fn check_lost_members(account: &FolderSummary, args: &RecoverArgs) -> Result<(), Failure> {
    let (strangers, missing) = account.unattested(&args.dead);
    if !strangers.is_empty() {
        let why = format!(
            "--dead names {}: this data directory's cluster has no other member with such a name",
            strangers.join(", ")
        );
        return Err(Failure::Usage(why));
    }
    if !missing.is_empty() {
        return Err(Failure::Usage(format!(
            "--dead doesn't name {}. Nothing was changed. If one of these can still be started with its data directory, start it instead; if all of them are \
             lost for ever, name each",
            missing.join(", ")
        )));
    }
    Ok(())
}

fn confirm_recovery(account: &FolderSummary, failed_reset: Option<String>, args: &RecoverArgs) -> Result<(), Failure> {
    let cluster = account.cluster.map(|cluster| cluster.to_string());
    let answers: Vec<&str> = [Some(account.node.as_str()), cluster.as_deref()].into_iter().flatten().collect();
    let prompt = "To go on, type the node's name or the cluster's id:";
    let question = Question { prompt, answers: &answers, ignores_case: false };
    let loss = "a recovery can't be undone, and loses the writes that this data directory lacks";
    let loss = failed_reset.map_or_else(|| loss.to_owned(), |why| format!("{loss}\n{why}"));
    confirm_loss(args.output.output, &loss, args.yes, &question).map_err(|error| match error {
        Unconfirmed::NoTerminal(_) => Failure::Usage(error.to_string()),
        _ => error.into(),
    })
}

fn print(account: &FolderSummary) -> io::Result<()> {
    let mut out = anstream::stdout().lock();
    let cluster = account.cluster.map_or_else(|| "none".to_owned(), |cluster| cluster.to_string());
    writeln!(out, "node        {}, replica id {}", account.node, account.disk)?;
    writeln!(out, "cluster     {cluster}, lineage {}, {} mode", account.lineage, account.mode)?;
    writeln!(out, "log         ends at entry {} of epoch {}", account.last.index, account.last.epoch)?;
    match account.committed {
        Some(committed) => writeln!(out, "committed   known up to entry {committed}")?,
        None => writeln!(out, "committed   not known")?,
    }
    if let Some(peers) = account.peers_durable {
        writeln!(out, "others      had entry {peers} durably at their last report")?;
    }
    let own = account.own.as_ref().map_or_else(|| format!("not this replica of {}", account.node), member_words);
    let members: Vec<String> = [own].into_iter().chain(account.others.iter().map(member_words)).collect();
    writeln!(out, "members     {}", members.join("; "))?;
    if let Some(chain) = &account.chain {
        let start =
            chain.start.map_or_else(|| "on empty logs".to_owned(), |start| format!("after entry {}", start.index));
        writeln!(out, "chain       epoch {}: {}, begun {start}", chain.epoch, chain.members.join(" → "))?;
    }
    writeln!(out, "\nWhat a recovery of this data directory means:")?;
    account.losses.iter().cloned().chain(backup_advice(account)).try_for_each(|line| writeln!(out, "- {line}"))
}

/// Returns a warning for each backup store that the folder remembers.
fn backup_advice(account: &FolderSummary) -> impl Iterator<Item = String> {
    account.backup_stores.iter().map(|(name, history)| {
        let place = if name.is_empty() { "its store".to_owned() } else { output::escape(name) };
        format!(
            "the cluster's backup in {place} may have newer writes than this data directory. Compare first: if `replicator \
             backup list STORE --lineage {history}` shows an entry after {}, restore that history instead",
            account.last.index
        )
    })
}

fn member_words(member: &Member) -> String {
    let part = match (member.witness, member.voter) {
        (true, _) => " (witness)",
        (false, true) => "",
        (false, false) => " (no voter)",
    };
    format!("{}{part} with replica id {}", member.node, member.disk)
}

/// Formats the next steps after a recovery or restore. `joining` says how to start
/// `[the other replicas, the witnesses]`. `logins` is from [`OldLogins::next_step`].
pub(super) fn next(
    Recovered { node, others, least_chain, .. }: &Recovered,
    joining: [&str; 2],
    logins: Option<String>,
) -> String {
    let mut next = format!("- start {node} as ever\n");
    for (witnesses, how) in [false, true].into_iter().zip(joining) {
        let names: Vec<&str> =
            others.iter().filter(|(_, witness)| *witness == witnesses).map(|(name, _)| name.as_str()).collect();
        if !names.is_empty() {
            next += &format!("- start {} {how}\n", names.join(", "));
        }
    }
    if *least_chain > 1 && others.iter().any(|(_, witness)| !witness) {
        next += &format!(
            "- the chain takes writes from {least_chain} members on: until then it only reads, unless you lower \
             `replicator limits --least-length`\n"
        );
    }
    if let Some(step) = logins {
        next += &format!("- {step}\n");
    }
    next + "- the module's requests to other servers are held, as they may have been sent before: `replicator fetches` lists, ends \
            and releases them\n"
}

fn summary_json(account: &FolderSummary) -> Value {
    let member = |member: &Member| json!({ "node_id": member.node, "disk_id": member.disk.to_string(), "voter": member.voter, "witness": member.witness });
    json!({
        "node_id": account.node,
        "disk_id": account.disk.to_string(),
        "cluster_id": account.cluster.map(|cluster| cluster.to_string()),
        "lineage": account.lineage.to_string(),
        "mode": account.mode.to_string(),
        "last": { "epoch": account.last.epoch.0, "log_index": account.last.index.0 },
        "committed_log_index": account.committed.map(|index| index.0),
        "peers_durable_log_index": account.peers_durable.map(|index| index.0),
        "member": account.own.as_ref().map(member),
        "others": account.others.iter().map(member).collect::<Vec<_>>(),
        "chain": account.chain.as_ref().map(|chain| json!({
            "epoch": chain.epoch.0,
            "members": chain.members,
            "start_log_index": chain.start.map(|start| start.index.0),
            "holds_this_disk": chain.holds,
        })),
        "losses": account.losses,
        "backup_stores": Vec::from_iter(account.backup_stores.iter().map(|(name, history)| json!({ "name": name, "history": history }))),
    })
}
