//! Tests a module whose tables have filled its memory, or whose SQL uses up its fuel.

use anyhow::{Context as _, Result, ensure};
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
        cluster.replicator(&["erase"]).await?.exits(0)?;
        ensure!(cluster.replicator(&["query", "total"]).await?.exits(0)?.stdout.trim() == "100000000000000");
        let deleted = sql(&cluster, "delete from note where account >= 0").await?;
        ensure!(deleted.contains(&format!(r#""changes":{}"#, 300 * batches)), "{deleted}");
        cluster.replicator(&["call", "fill", "--accounts", "150000"]).await?.exits(0)?;
        ensure!(sql(&cluster, "pragma integrity_check").await?.contains(r#"[["ok"]]"#));
        Ok(())
    });
}

/// Returns the percentage of the memory limit that `replicator limits` shows as used.
async fn used_percent(cluster: &Cluster) -> Result<u64> {
    let listed = cluster.replicator(&["limits", "-o", "json"]).await?.exits(0)?.json()?;
    let memory = listed["limits"].as_array().into_iter().flatten().find(|limit| limit["name"] == "memory_pages");
    let percent = memory.and_then(|memory| Some(100 * memory["used"].as_u64()? / memory["value"].as_u64()?));
    percent.with_context(|| format!("no use of the memory is in {listed}"))
}

#[test]
#[ignore = "compiles a module with SQLite: make test-all"]
fn deleted_rows_free_memory_and_a_full_database_can_be_vacuumed() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("bank"), &["--memory-pages", "1000"]).await?;
        let insert = "insert into note (account, text) select id, printf('%.900c', 'x') from account limit 2000";
        while sql(&cluster, insert).await?.contains(r#""changes":2000"#) {}
        let warns = async || Ok::<_, anyhow::Error>(cluster.status(0).await?.detail.contains("its memory limit"));
        let full = used_percent(&cluster).await?;
        ensure!(full > 85 && warns().await?, "{full} %");

        // Each page keeps three of its four rows, so only a vacuum frees memory.
        sql(&cluster, "delete from note where id % 4 = 0").await?;
        let (sparse, notes) = (used_percent(&cluster).await?, "select count(*), sum(id), sum(length(text)) from note");
        let before = cluster.replicator(&["sql", notes]).await?.exits(0)?.stdout;
        cluster.replicator(&["sql", "--write", "vacuum"]).await?.exits(0)?;
        let compact = used_percent(&cluster).await?;
        ensure!(sparse > 85 && (60..75).contains(&compact), "{sparse} %, and {compact} % after the vacuum");
        ensure!(cluster.replicator(&["sql", notes]).await?.exits(0)?.stdout == before);

        // These rows fill whole pages. A swap gives most of those pages no memory, which must not count twice.
        sql(&cluster, "delete from note where id < (select max(id) / 2 from note)").await?;
        let freed = used_percent(&cluster).await?;
        ensure!((30..48).contains(&freed) && !warns().await?, "{freed} %");
        cluster.replicator(&["erase"]).await?.exits(0)?;
        let swapped = used_percent(&cluster).await?;
        cluster.replicator(&["sql", "--write", "vacuum"]).await?.exits(0)?;
        let last = used_percent(&cluster).await?;
        ensure!(swapped.abs_diff(freed) < 5 && last.abs_diff(freed) < 5, "{freed}, {swapped} and {last} %");
        ensure!(sql(&cluster, "pragma integrity_check").await?.contains(r#"[["ok"]]"#));

        let raised = cluster.replicator(&["limits", "--memory-pages", "65536"]).await?.exits(0)?.stdout;
        ensure!(raised.contains("65535"), "{raised}");
        let refused = cluster.replicator(&["limits", "--memory-pages", "65537"]).await?.exits(2)?.stderr;
        ensure!(refused.contains("docs/operations/splitting.md"), "{refused}");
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
