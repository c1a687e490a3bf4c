//! Tests a module whose tables have filled its memory, or whose SQL uses up its fuel.

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, module, scenario, wait_until};
use serde_json::json;

/// Runs SQL as a request, and returns what the command has printed.
async fn sql(cluster: &Cluster, text: &str) -> Result<String> {
    let request = json!({ "$sql": { "sql": text } }).to_string();
    let output = cluster.replicator(&["call", "--user", "operator:sql", &request]).await?;
    Ok(output.stdout + &output.stderr)
}

#[test]
#[ignore = "compiles a module with SQLite: make test-all"]
fn full_database_can_be_read_swapped_and_emptied() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("bank"), &["--memory-pages", "400"]).await?;
        let insert = "insert into note (account, text) select id, printf('%.3000c', 'x') from account limit 300";
        let mut batches = 0;
        while sql(&cluster, insert).await?.contains(r#""changes":300"#) {
            batches += 1;
            ensure!(batches < 25, "the memory doesn't get full");
        }
        ensure!(batches > 8 && sql(&cluster, insert).await?.contains("memory is full"), "after {batches} batches");
        cluster.replicator(&["call", "fill", "--accounts", "150000"]).await?.complains_of(&["memory"])?;

        cluster.replicator(&["call", "transfer", "--from", "1", "--to", "2", "--amount", "3"]).await?.exits(0)?;
        wait_until("the feature level allows it", async || cluster.replicator(&["erase"]).await?.exits(0)).await?;
        ensure!(cluster.replicator(&["query", "total"]).await?.exits(0)?.stdout.trim() == "100000000000000");
        let deleted = sql(&cluster, "delete from note where account >= 0").await?;
        ensure!(deleted.contains(&format!(r#""changes":{}"#, 300 * batches)), "{deleted}");
        cluster.replicator(&["call", "fill", "--accounts", "150000"]).await?.exits(0)?;
        ensure!(sql(&cluster, "pragma integrity_check").await?.contains(r#"[["ok"]]"#));
        Ok(())
    });
}

#[test]
#[ignore = "compiles a module with SQLite: make test-all"]
fn out_of_fuel_names_the_statement() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("bank")).await?;
        let endless = "with recursive n(i) as (select 1 union all select i + 1 from n) select count(*) from n";
        ensure!(sql(&cluster, endless).await?.contains("more computing time"));
        wait_until("the node logs the statement", async || {
            let log = cluster[0].log_since(0)?;
            ensure!(log.contains(&format!("out of fuel in the statement: {endless}")), "{log}");
            Ok(())
        })
        .await
    });
}
