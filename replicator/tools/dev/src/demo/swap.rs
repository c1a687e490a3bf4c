//! The module swap in both demo scripts: `chat` replaces `chat-v1` while alice sends messages.

use std::time::Instant;

use anyhow::ensure;
use bytes::Bytes;
use replicator_cli::module::{
    activate,
    nodes::{self, Nodes},
    upload,
};
use replicator_client::{Client, proto as pb};
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT};

use super::{
    step,
    talk::{Chat, Conversation},
};

pub(super) async fn run(cluster: &Cluster, chat: &Chat, talk: &mut Conversation, second: &Bytes) -> anyhow::Result<()> {
    talk.type_lines(1).await?;
    talk.wait_acknowledged(1).await?;
    let (line, message) = talk.last()?;
    let id = message.to_string();
    let refused = chat.run_expecting_error("bob", &["react", &id, "👍"]).await?;
    ensure!(refused.contains("UNKNOWN_ACTION"), "it was refused otherwise: {refused}");
    step("bob can't react to a message: the version that runs knows no reactions");

    let client = cluster.builder().endpoints(cluster.replica_endpoints()).build()?;
    let began = Instant::now();
    let (uploaded, waited) = talk.send_during(upload_and_compile(&client, second)).await?;
    upload::judge(&uploaded)?;
    step(&format!(
        "the second version is at every replica, checked and compiled, after {} ms; alice talks on, and waited at most {} ms",
        began.elapsed().as_millis(),
        waited.as_millis()
    ));
    let replicas = Nodes::new(client, DEFAULT_TIMEOUT);
    let expected = replicas.active().await?;
    let (done, waited) = talk.send_during(activate::activate_module(&replicas, &uploaded.sha256, &expected)).await?;
    ensure!(!done.already, "it was active already");
    step(&format!(
        "{} runs from log index {} on, in place of the first version: the state machine stood still for {:.1} ms, alice waited at most {} ms; digest {:016x}",
        ["app", "version"].map(|key| nodes::word(&done.description, key).unwrap_or_default()).join(" "),
        done.log_index,
        done.paused_us as f64 / 1e3,
        waited.as_millis(),
        done.state_digest
    ));
    for index in cluster.replicas() {
        cluster.wait_status(index, "runs the module", |status| status.module_sha256 == uploaded.sha256).await?;
    }
    step("every replica runs it");

    chat.run("bob", &["react", &id, "👍"]).await?;
    let changed = format!("alice's line {line}, edited");
    chat.run("alice", &["edit", "bob", &id, &changed]).await?;
    talk.record_edit(line, changed);
    step(&format!("bob has reacted to message {id}, which the first version took, and alice has edited it"));
    Ok(())
}

/// Uploads a module, and waits until no replica is still validating it. Replicas compile at low priority, which can
/// take minutes on a loaded host.
async fn upload_and_compile(client: &Client, module: &Bytes) -> anyhow::Result<pb::Module> {
    loop {
        let uploaded =
            upload::upload_to_all(&Nodes::new(client.clone(), DEFAULT_TIMEOUT), module.clone(), DEFAULT_TIMEOUT)
                .await?;
        if uploaded.nodes.iter().all(|node| node.state() != pb::ModuleState::Checking) {
            return Ok(uploaded);
        }
    }
}
