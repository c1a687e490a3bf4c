//! Tests `replicator log changes`.

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::ExecuteAsRequest;
use replicator_tests::{Cluster, module, replicator, run_with, scenario, until_reached, wait_until};
use serde_json::Value;

async fn changes(cluster: &Cluster) -> Result<Vec<Value>> {
    let told = cluster.replicator(&["log", "changes", "-o", "json"]).await?.exits(0)?.json()?;
    told["changes"].as_array().cloned().context("no changes")
}

#[test]
#[ignore = "a further case: make test-all"]
fn changes_by_operators_and_elections_are_listed_with_names() {
    scenario(async |s| {
        let mut cluster = s.prepare(3).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let (before, next) = until_reached("the primary hands its role over", async || {
            let before = cluster.wait_primary().await?;
            let next = (before + 1) % 3;
            let transfer = ["member", "transfer", &cluster[next].name, "-o", "json"];
            let moved = cluster.replicator(&transfer).await?.exits(0)?.json()?;
            ensure!(moved["to_node_id"] == cluster[next].name, "{moved}");
            Ok(if moved["from_node_id"] == cluster[before].name { Ok((before, next)) } else { Err(moved.to_string()) })
        })
        .await?;
        let name = cluster[next].name.clone();
        cluster.replicator(&["limits", "--sessions", "70000"]).await?.exits(0)?;
        let has = |listed: &[Value], user: &str, node: &str, change: &str| {
            listed.iter().any(|listed| {
                let text = |key: &str| listed[key].as_str().unwrap_or_default();
                text("user") == user && text("node_id").starts_with(node) && text("change").contains(change)
            })
        };
        let listed = wait_until("the new primary is listed", async || {
            let listed = changes(&cluster).await?;
            ensure!(has(&listed, "", &name, "primary"), "{listed:?}");
            Ok(listed)
        })
        .await?;
        for change in ["create the cluster of n1, n2, n3", "upload module ", "set limits: sessions 70000"] {
            ensure!(has(&listed, "operator", "n", change), "{change} is missing: {listed:?}");
        }
        let transfer = format!("make {name} the primary");
        ensure!(has(&listed, "operator", &cluster[before].name, &transfer), "{listed:?}");
        let epochs: Vec<_> = listed.iter().filter_map(|change| change["epoch"].as_u64()).filter(|at| *at > 0).collect();
        ensure!(epochs.is_sorted_by(|a, b| a < b), "elections are listed twice: {listed:?}");
        let told = cluster[before].log_since(0)?;
        let line = told.lines().find(|line| line.contains(&transfer)).context("the transfer isn't logged")?;
        ensure!(line.contains("INFO") && line.contains("operator"), "{line}");

        // Only the node that will be away has this record.
        let request = ExecuteAsRequest { user: "account:bob@example.org".into(), request: "get".into() };
        let client = cluster.builder().endpoints(cluster.endpoints()).build()?;
        let _any_outcome = client.admin(&cluster[next].client_address).await?.execute_as(request).await;
        let file = cluster[next].data_dir.join("requests-as-users");
        ensure!(std::fs::read_to_string(&file)?.contains("bob@"));

        // The records outlast a restart, and a node that is away takes only its own ones along.
        cluster.kill(&[0, 1, 2])?;
        for index in [before, (before + 2) % 3] {
            cluster[index].start(&[])?;
        }
        cluster.wait_primary().await?;
        let table = cluster.replicator(&["log", "changes"]).await?.exits(0)?.stdout;
        ensure!(table.contains(&transfer) && table.contains("election"), "{table}");
        ensure!(table.contains(&cluster[next].client_address) && table.contains("are missing"), "{table}");
        let told = cluster.replicator(&["log", "changes", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(told["missing"][0]["node_id"] == name && told["missing"][0]["reason"] == "no_answer", "{told}");

        wait_until("two replicas erase", async || cluster.replicator(&["erase"]).await?.exits(0)).await?;
        cluster.start(next).await?;
        wait_until("the node that was away has erased the user's name", async || {
            ensure!(!std::fs::read_to_string(&file)?.contains("bob@"));
            ensure!(has(&changes(&cluster).await?, "operator", &name, "send a request as account:(erased)"));
            Ok(())
        })
        .await?;
        ensure!(!cluster[next].log_since(0)?.contains("bob@"), "the node's own log has the name");
        Ok(())
    });
}

#[test]
fn requests_and_queries_as_a_user_are_listed() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("hall")).await?;
        cluster.replicator(&["call", "--user", "account:ann", "book", "1-1", "ann"]).await?.exits(0)?;
        for _ in 0..3 {
            cluster.replicator(&["query", "--user", "account:bob", "free"]).await?.exits(0)?;
        }
        cluster.replicator(&["call", "--user", "account:ann", "book", "1-1", "eve"]).await?.exits(1)?;
        let lines: String = (1..=5).map(|seat| format!("{{\"book\": [\"1-{seat}\", \"eve\"]}}\n")).collect();
        let bulk = ["call", "--stdin", "--user", "account:eve", "--endpoints", &cluster.endpoints()[0]];
        run_with(&replicator(), bulk, &[], lines.as_bytes()).await?;
        let listed = changes(&cluster).await?;
        let bulk: Vec<_> = listed.iter().map(Value::to_string).filter(|text| text.contains("account:eve")).collect();
        let expected = ["(5 requests in ", "; 1 refused)", "\"partial\""];
        ensure!(bulk.len() == 1 && expected.iter().all(|part| bulk[0].contains(part)), "{bulk:?}");
        let count = |change: &str| listed.iter().filter(|listed| listed["change"] == change).count();
        ensure!(count("send a request as account:ann") == 1, "{listed:?}");
        ensure!(count("send a request as account:ann (refused)") == 1, "{listed:?}");
        // A new period for queries may have begun between them.
        ensure!((1..=2).contains(&count("send queries as account:bob")), "{listed:?}");
        let own_list = std::fs::read_to_string(cluster[0].data_dir.join("changes"))?;
        ensure!(!own_list.contains("account:"), "they share the limit of the cluster's changes: {own_list}");
        Ok(())
    });
}
