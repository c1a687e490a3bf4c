//! Tests `replicator app-config`, which replaces the application's configuration.

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, module, scenario};

use crate::losses::needs_yes;

async fn has_seat(cluster: &Cluster, seat: &str) -> Result<bool> {
    Ok(cluster.replicator(&["call", "book", seat, "Ann"]).await?.stdout.contains("code"))
}

#[test]
fn new_configuration_outlasts_restarts_swaps_and_rollbacks() {
    scenario(async |s| {
        let file = |name, text| anyhow::Ok(s.file(name, text)?.display().to_string());
        let (small, large) = (file("small.json", r#"{"rows": 1}"#)?, file("large.json", r#"{"rows": 2}"#)?);
        let mut cluster = s.cluster_with(3, &module("hall"), &["--app-config", &small]).await?;
        ensure!(has_seat(&cluster, "1-1").await? && !has_seat(&cluster, "2-1").await?);
        let changed = cluster.replicator(&["app-config", &large, "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(changed["log_index"].is_u64() && has_seat(&cluster, "2-1").await?, "{changed}");
        let again = cluster.replicator(&["app-config", &large, "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(again["changed"] == false, "{again}");
        for (rejected, reason) in [(&file("wrong.json", r#"{"rosw": 3}"#)?, "rosw"), (&small, "can only grow")] {
            cluster
                .replicator(&["app-config", rejected])
                .await?
                .exits(1)?
                .complains_of(&[reason, "Nothing was done"])?;
        }

        // One node restarts from an image, and the others replay the entry.
        cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
        cluster.kill(&[0, 1, 2])?;
        cluster.start_all().await?;
        cluster.replicator(&["module", "activate", &s.next_version(&module("hall"))?]).await?.exits(0)?;
        cluster.replicator(&["module", "rollback"]).await?.exits(0)?;
        ensure!(cluster.replicator(&["app-config"]).await?.exits(0)?.stdout.trim() == r#"{"rows": 2}"#);
        ensure!(has_seat(&cluster, "2-2").await? && !has_seat(&cluster, "1-1").await?);
        cluster.verify().await.map(drop)
    });
}

#[test]
fn service_that_would_ignore_the_change_needs_yes() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("tally")).await?;
        let file = s.file("empty.json", "{}")?.display().to_string();
        needs_yes(&cluster, &["app-config", &file], "#[configure]", &["app-config"]).await
    });
}
