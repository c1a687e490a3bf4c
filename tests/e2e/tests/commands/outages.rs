//! Tests that `replicator status` exits with 1 exactly while writes are refused.

use anyhow::Result;
use replicator_client::proto::CloseSessionRequest;
use replicator_tests::{Cluster, Requests as _, module, scenario, until_reached, wait_until};

/// Waits until `status` exits with 1 and gives a reason with these words.
async fn wait_for_outage(cluster: &Cluster, words: &[&str]) -> Result<()> {
    wait_until(&format!("status says {words:?}"), async || {
        cluster.replicator(&["status"]).await?.exits(1)?.complains_of(words).map(drop)
    })
    .await
}

/// Checks that a write succeeds, and that `status` exits with 0 right after it.
async fn check_writes(cluster: &Cluster, deadline_s: &str) -> Result<()> {
    until_reached("status succeeds after a write", async || {
        cluster.replicator(&["call", "--deadline", deadline_s, "add x 1"]).await?.exits(0)?;
        let status = cluster.replicator(&["status"]).await?;
        if status.stderr.contains("takes no writes") {
            return Ok(Err(status.stderr));
        }
        status.exits(0).map(|_| Ok(()))
    })
    .await
}

#[test]
#[ignore = "a further case: make test-all"]
fn status_fails_while_a_chain_is_too_short() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(2, 1, "mode = \"chain\"\n[chain]\nleast_length = 2\n").await?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        check_writes(&cluster, "10").await?;
        cluster.kill(&[1])?;
        wait_for_outage(&cluster, &["takes no writes"]).await?;
        cluster.replicator(&["call", "--deadline", "2", "add x 1"]).await?.exits(1)?;
        wait_for_outage(&cluster, &["takes no writes"]).await?;
        cluster[1].start(&[])?;
        check_writes(&cluster, "30").await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn status_fails_while_sessions_or_memory_are_used_up() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("blocks"), &["--sessions", "2", "--memory-pages", "64"]).await?;
        let mut node = cluster.node(0).await?;
        let first = node.session(0).await?;
        node.session(0).await?;
        cluster.replicator(&["status"]).await?.exits(0)?;
        cluster.replicator(&["call", "fill 1"]).await?.exits(1)?;
        wait_for_outage(&cluster, &["new clients are refused", "--sessions"]).await?;
        node.close_session(CloseSessionRequest { session_id: first }).await?;
        cluster.replicator(&["status"]).await?.exits(0)?;

        // One request that is too large is no outage.
        cluster.replicator(&["call", "fill 1024"]).await?.exits(1)?;
        cluster.replicator(&["status"]).await?.exits(0)?;
        for _ in 0..2 {
            cluster.replicator(&["call", "fill 1024"]).await?.exits(1)?;
        }
        wait_for_outage(&cluster, &["memory", "--memory-pages"]).await?;
        cluster.replicator(&["limits", "--memory-pages", "256"]).await?.exits(0)?;
        cluster.replicator(&["status"]).await?.exits(0)?;
        cluster.replicator(&["call", "fill 1024"]).await?.exits(0)?;
        Ok(())
    });
}
