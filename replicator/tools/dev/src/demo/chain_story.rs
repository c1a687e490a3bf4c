//! The script of `demo --mode chain --script`. Kills the head, a middle node, the tail, then two nodes at once,
//! activates a new version, and kills all nodes. No acknowledged message may be lost.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use replicator_cli::chain;
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT};
use replicator_proto::replicator::v1::NodeState;

use super::{
    print_fault, print_line, step,
    story::{FIRST, conclude},
    swap,
    talk::{Chat, Conversation},
};
use crate::local_cluster::{OPEN_CHAT, bundled_module, found_with, survey};

/// Chat messages sent in each phase of the script. Nodes are killed after a third are acknowledged.
const MESSAGES: usize = 60;
const POLL: Duration = Duration::from_millis(20);

/// Runs the script. An error means that a step failed.
pub(super) async fn play(cluster: &mut Cluster, second: &Bytes) -> anyhow::Result<()> {
    let began = Instant::now();
    let chat = Chat::of(cluster)?;
    let replicas = cluster.replica_endpoints().len();
    print_line(format_args!(
        "A chat on a chain of {replicas} replicas with {} witnesses, and what happens when nodes die, and when its program is replaced.",
        cluster.len() - replicas
    ));
    found_with(cluster, &bundled_module(FIRST)?, OPEN_CHAT, Default::default()).await?;
    step("the nodes run and have founded a cluster");
    print_chain(cluster, replicas).await?;
    chat.log_in().await?;
    let mut talk = Conversation::start(&chat)?;

    let middle = replicas / 2;
    for (what, places) in [
        ("the primary", vec![0]),
        ("the middle", vec![middle]),
        ("the tail", vec![replicas - 1]),
        ("two at once, the primary among them", vec![0, middle]),
    ] {
        talk.type_lines(MESSAGES).await?;
        talk.wait_acknowledged(MESSAGES / 3).await?;
        let chain = members(cluster).await?;
        let victims: Vec<usize> = places.iter().filter_map(|place| chain.get(*place).copied()).collect();
        cluster.kill(&victims)?;
        let names = victims.iter().map(|victim| cluster[*victim].name.as_str()).collect::<Vec<_>>().join(" and ");
        print_fault(&format!("kill -9 {names}: {what}, {} messages acknowledged", talk.acknowledged()));
        let gap = talk.wait_acknowledged(MESSAGES - MESSAGES / 3).await?;
        step(&format!("the chain goes on; alice waited {} ms, and lost nothing she knows of", gap.as_millis()));
        print_chain(cluster, replicas - victims.len()).await?;
        for &victim in &victims {
            cluster.start(victim).await?;
        }
        print_chain(cluster, replicas).await?;
        step(&format!("{names} learned what was missing, and the chain is whole"));
    }
    swap::run(cluster, &chat, &mut talk, second).await?;
    kill_with_unequal_logs(cluster, &mut talk).await?;

    conclude(cluster, &chat, talk, Vec::new(), began).await
}

/// Briefly suspends the tail so that the replicas' logs end at different indexes, then kills and restarts all nodes.
async fn kill_with_unequal_logs(cluster: &mut Cluster, talk: &mut Conversation) -> anyhow::Result<()> {
    talk.type_lines(MESSAGES).await?;
    talk.wait_acknowledged(MESSAGES / 3).await?;
    let chain = members(cluster).await?;
    let tail = *chain.last().context("the chain is empty")?;
    cluster[tail].pause()?;
    tokio::time::sleep(Duration::from_millis(150)).await; // Short enough that the chain doesn't remove the tail.
    for index in 0..cluster.len() {
        cluster[index].kill()?;
    }
    print_fault(&format!(
        "kill -9 of all {} nodes, {} a moment earlier out of step, {} messages acknowledged",
        cluster.len(),
        cluster[tail].name,
        talk.acknowledged()
    ));
    let mut ends = Vec::new();
    for &index in &chain {
        let status = cluster.start(index).await?;
        ends.push(format!("{} ends at {}", cluster[index].name, status.last_log_index));
    }
    for index in 0..cluster.len() {
        if cluster[index].pid().is_none() {
            cluster.start(index).await?;
        }
    }
    step(&format!("all are started again, with their files as they were: {}", ends.join(", ")));
    let gap = talk.wait_acknowledged(MESSAGES - MESSAGES / 3).await?;
    print_chain(cluster, chain.len()).await?;
    step(&format!("the freshest log won, the others were made equal to it; alice waited {} ms", gap.as_millis()));
    Ok(())
}

/// Returns the indexes of the chain's members in `cluster`, from primary to tail.
async fn members(cluster: &Cluster) -> anyhow::Result<Vec<usize>> {
    let nodes = survey(cluster).await;
    let chains = nodes.iter().filter_map(|node| node.status.as_ref().ok()?.chain.as_ref());
    let newest = chains.max_by_key(|chain| chain.epoch).context("no node knows a chain")?;
    let index = |name: &str| (0..cluster.len()).find(|index| cluster[*index].name == name);
    Ok(newest.members.iter().filter_map(|member| index(&member.node_id)).collect())
}

/// Waits until the chain has `length` active members, and prints it.
async fn print_chain(cluster: &Cluster, length: usize) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let nodes = survey(cluster).await;
        let statuses = nodes.iter().filter_map(|node| node.status.as_ref().ok());
        let newest = statuses.clone().filter_map(|status| status.chain.as_ref()).max_by_key(|chain| chain.epoch);
        let epoch = newest.map_or(0, |chain| chain.epoch);
        let active = statuses.filter(|status| {
            matches!(status.state(), NodeState::Primary | NodeState::Follower)
                && status.chain.as_ref().is_some_and(|chain| chain.epoch == epoch)
        });
        let reached = newest.is_some_and(|chain| chain.members.len() == length) && active.count() == length;
        let drawn = chain::chain_line(&nodes).unwrap_or_default();
        if reached {
            print_line(format_args!("    {drawn}"));
            return Ok(());
        }
        if began.elapsed() > DEFAULT_TIMEOUT {
            bail!("the chain did not come to have {length} members within {} s: {drawn}", DEFAULT_TIMEOUT.as_secs());
        }
        tokio::time::sleep(POLL).await;
    }
}
