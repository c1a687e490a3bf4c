//! The script of `demo --script`: a chat conversation during which the primary is killed and the module is swapped.
//! Finally, it verifies that every message was delivered exactly once.

use std::time::Instant;

use anyhow::{bail, ensure};
use bytes::Bytes;
use replicator_cli::status::{self, ReplicaComparison};
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT, wait_until};

use super::{
    print_fault, print_line, step, swap,
    talk::{Chat, Conversation, DeliveryReport, number},
};
use crate::local_cluster::{OPEN_CHAT, bundled_module, found_with, survey};

/// Version of the chat module at the start of a demo script.
pub(super) const FIRST: &str = "chat-v1";
/// Number of chat messages from alice to bob. Nodes are killed after a third are acknowledged.
const MESSAGES: usize = 300;
/// Number of chat messages from bob to alice while nodes are dead.
const ANSWERS: usize = 20;

/// Runs the script. An error means that a step failed.
pub(super) async fn play(cluster: &mut Cluster, second: &Bytes) -> anyhow::Result<()> {
    let began = Instant::now();
    let chat = Chat::of(cluster)?;
    print_line(format_args!(
        "A chat on {} nodes, replicated by majority, and what happens when nodes die, and when its program is replaced.",
        cluster.len()
    ));
    found_with(cluster, &bundled_module(FIRST)?, OPEN_CHAT, Default::default()).await?;
    step(&format!("{} nodes run and have founded a cluster", cluster.len()));
    chat.log_in().await?;

    // Kill a minority of the nodes, including the primary, while alice is sending.
    let mut talk = Conversation::start(&chat)?;
    talk.type_lines(MESSAGES).await?;
    talk.wait_acknowledged(MESSAGES / 3).await?;
    let victims = (cluster.len() - 1) / 2;
    let primary = cluster.wait_primary().await?;
    let killed: Vec<usize> = (0..victims).map(|i| (primary + i) % cluster.len()).collect();
    let mut dead = Vec::new();
    for &index in &killed {
        let pid = cluster[index].pid().unwrap_or_default();
        cluster[index].kill()?;
        let role = if index == primary { "the primary" } else { "a follower" };
        dead.push(format!("{} ({role}, pid {pid})", cluster[index].name));
    }
    print_fault(&format!(
        "kill -9 {} in mid-conversation, {} messages acknowledged",
        dead.join(" and "),
        talk.acknowledged()
    ));
    // The first acknowledgements may predate the kill, so measure the outage as the longest gap between any two.
    let gap = talk.wait_acknowledged(MESSAGES / 3).await?;
    let next = cluster.wait_primary().await?;
    step(&format!(
        "{} leads now; alice waited {} ms for it, and lost nothing she knows of",
        cluster[next].name,
        gap.as_millis()
    ));
    let mut answers = Vec::new();
    for line in 1..=ANSWERS {
        answers.push((number(&chat.run("bob", &["send", "alice", &answer(line)]).await?, "message_id")?, answer(line)));
    }
    step(&format!("bob has answered {ANSWERS} times meanwhile"));
    for &index in &killed {
        cluster.start(index).await?;
        let back = cluster.wait_healthy(index).await?;
        step(&format!("{} is back, and has caught up to log index {}", back.node_id, back.applied_log_index));
    }
    talk.wait_acknowledged(MESSAGES / 3).await?;
    swap::run(cluster, &chat, &mut talk, second).await?;
    conclude(cluster, &chat, talk, answers, began).await
}

/// Final checks of both scripts: each acknowledged message is stored exactly once, and all replicas have equal state.
pub(super) async fn conclude(
    cluster: &Cluster,
    chat: &Chat,
    talk: Conversation,
    to_alice: Vec<(u64, String)>,
    began: Instant,
) -> anyhow::Result<()> {
    let to_bob = talk.end().await?;
    let mut account = DeliveryReport::default();
    account.check(&chat.run("bob", &["messages"]).await?, to_bob)?;
    account.check(&chat.run("alice", &["messages"]).await?, to_alice)?;
    ensure!(account.holds(), "{account}");
    step(&format!("every acknowledged message is in its mailbox, once: {account}"));
    // A node that was just started may have no state to compare yet.
    for index in 0..cluster.len() {
        cluster.wait_healthy(index).await?;
    }
    match compare_replicas(cluster).await? {
        ReplicaComparison::Equal { replicas, log_index, digest, state_hash } => {
            step(&format!(
                "all {replicas} replicas are equal at log index {log_index}: digest {digest:016x}, whole state {state_hash:016x}"
            ));
        }
        other => bail!("{other}"),
    }
    status::print(&survey(cluster).await)?;
    print_line(format_args!("Every step held, in {:.1} s.", began.elapsed().as_secs_f64()));
    Ok(())
}

/// Compares the states of all replicas. Retries, because a replica on a loaded host may time out.
async fn compare_replicas(cluster: &Cluster) -> anyhow::Result<ReplicaComparison> {
    let client = cluster.observer().with_deadline(DEFAULT_TIMEOUT);
    wait_until("all replicas are compared", async || {
        let comparison = status::verify(&client, &survey(cluster).await).await;
        let is_complete = match comparison {
            ReplicaComparison::Equal { replicas, .. } => replicas == cluster.replicas().count(),
            ReplicaComparison::Differ(_) => true,
            ReplicaComparison::Unknown(_) => false,
        };
        ensure!(is_complete, "{comparison}");
        Ok(comparison)
    })
    .await
}

fn answer(line: usize) -> String {
    format!("bob's answer {line} of {ANSWERS}")
}
