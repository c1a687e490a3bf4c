//! Follows the shop from collections to tables, and through migrations, an erasure and a full memory.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, Scenario, module, scenario, source, wait_until};
use serde_json::Value;

/// A name that can't be compressed, in the lower case of the full-text index.
const NAME: &str = "zq8vk2xwm5rb7tn4yc1hd9fg6js3lp0a";
const PLACE: &str = r#"{"place": {"customer": 7, "address": "Ulm", "lines": [{"sku": "a", "count": 1, "cents": 9}]}}"#;
const DROP_COLUMN: &str = "alter table orders drop column payment";

/// Writes a version of the shop in which `new` replaces the text `old`, and returns its path. That takes much less time
/// than linking another module.
fn patched(s: &Scenario, name: &str, base: &Path, old: &str, new: &str) -> Result<String> {
    let mut wasm = fs::read(base)?;
    let found = wasm.windows(old.len()).enumerate().filter(|(_, text)| *text == old.as_bytes());
    let starts: Vec<usize> = found.map(|(start, _)| start).collect();
    ensure!(!starts.is_empty(), "the text is missing");
    ensure!(new.len() <= old.len(), "the new text is too long");
    for start in starts {
        wasm[start..][..old.len()].copy_from_slice(format!("{new:0$}", old.len()).as_bytes());
    }
    Ok(s.file(&format!("{name}.wasm"), wasm)?.display().to_string())
}

/// Writes a version with another last migration. A blank one doesn't count.
fn with_last_migration(s: &Scenario, name: &str, sql: &str) -> Result<String> {
    let file = source().join("statemachine/examples/shop-tables/migrations/003_orders_by_date.sql");
    patched(s, name, &module("shop-tables"), &fs::read_to_string(file)?, sql)
}

/// Writes a version that drops the column `payment`, and whose statements don't use it.
fn without_payments(s: &Scenario) -> Result<String> {
    let mut version = with_last_migration(s, "dropping", DROP_COLUMN)?;
    for old in [", payment = ?", "total_cents, payment)"] {
        version = patched(s, "dropping", version.as_ref(), old, &old.replace("payment", "address"))?;
    }
    Ok(version)
}

/// Runs `replicator`, which must succeed, and returns its output.
async fn output(cluster: &Cluster, args: &[&str]) -> Result<String> {
    Ok(cluster.replicator(args).await?.exits(0)?.stdout)
}

/// Returns the texts of the losses that a command reports.
async fn losses(cluster: &Cluster, args: &[&str]) -> Result<Vec<String>> {
    let result: Value = serde_json::from_str(&output(cluster, &[args, &["-o", "json"]].concat()).await?)?;
    let losses = result["losses"].as_array().with_context(|| format!("the losses are unknown: {result}"))?;
    Ok(losses.iter().filter_map(|loss| Some(loss["text"].as_str()?.to_owned())).collect())
}

async fn answers(cluster: &Cluster) -> Result<Vec<String>> {
    let mut answers = Vec::new();
    for query in ["query count", "query orders_of 7", "query order 19999", "query revenue 0 9000000000000"] {
        answers.push(output(cluster, &query.split(' ').collect::<Vec<_>>()).await?);
    }
    Ok(answers)
}

/// Tries versions that must not be activated, or not without a warning.
async fn try_faulty_versions(s: &Scenario, cluster: &Cluster) -> Result<()> {
    let backup = s.dir().join("tables.snapshot").display().to_string();
    output(cluster, &["snapshot", "save", &backup]).await?;
    let failing = with_last_migration(s, "failing", "delete from customers; create unique index a on orders (status)")?;
    let refused = cluster.replicator(&["module", "activate", &failing]).await?.exits(1)?;
    refused.complains_of(&["003_orders_by_date.sql", "UNIQUE constraint failed"])?;

    let unfit = with_last_migration(s, "unfit", DROP_COLUMN)?;
    let causes = ["shop-tables/src/lib.rs:", "no such column: payment"];
    cluster.replicator(&["module", "activate", &unfit]).await?.exits(1)?.complains_of(&causes)?;
    let checked = cluster.replicator(&["module", "check", &unfit, "--log", &backup]).await?.exits(1)?.stdout;
    ensure!(causes.iter().all(|cause| checked.contains(cause)), "{checked}");

    let dropping = without_payments(s)?;
    let lost = losses(cluster, &["module", "activate", &dropping, "--dry-run"]).await?;
    ensure!(matches!(&lost[..], [one] if one.starts_with("orders.payment: 1") && one.ends_with("dropped")), "{lost:?}");
    let checked = cluster.replicator(&["module", "check", &dropping, "--log", &backup]).await?.exits(0)?.stdout;
    ensure!(checked.contains("would lose orders.payment"), "{checked}");

    // The order that was placed after the move gets another amount only if the migration runs after it.
    let changing = with_last_migration(s, "changing", "update orders set total_cents = 10 where total_cents = 9")?;
    output(cluster, &["call", PLACE]).await?;
    let compared = output(cluster, &["module", "diff", &changing]).await?;
    for expected in ["in the table orders", "].total_cents: 10 is now 9", "would keep all of it"] {
        ensure!(compared.contains(expected), "{expected} is missing: {compared}");
    }
    Ok(())
}

async fn erase_customer(s: &Scenario, cluster: &Cluster) -> Result<()> {
    let backup_has_name = async |flags: &[&str]| {
        let file = s.dir().join("backup.snapshot");
        output(cluster, &[&["snapshot", "save", &file.display().to_string()], flags].concat()).await?;
        let bytes = fs::read(&file)?;
        fs::remove_file(&file)?;
        anyhow::Ok(bytes.windows(20).any(|window| window == &NAME.as_bytes()[12..]))
    };
    let customer = output(cluster, &["call", "register", NAME, "z@example.org", "CH"]).await?;
    ensure!(output(cluster, &["query", "search", NAME]).await?.contains(NAME));
    ensure!(backup_has_name(&[]).await?, "the test can't find the name in a backup");
    output(cluster, &["call", "erase", customer.trim()]).await?;
    output(cluster, &["erase"]).await?;
    wait_until("the newest image lacks the name", async || {
        ensure!(!backup_has_name(&["--newest"]).await?);
        Ok(())
    })
    .await
}

#[test]
#[ignore = "compiles SQLite: make test-all"]
fn shop_moves_into_tables_and_is_migrated_and_rolled_back() {
    scenario(async |s| {
        s.may_take(2);
        let cluster = s.cluster(3, &module("shop")).await?;
        output(&cluster, &["call", "fill", "20000"]).await?;
        let before = answers(&cluster).await?;
        let first = with_last_migration(s, "first", "")?;
        let moved = losses(&cluster, &["module", "activate", &first, "--yes", "--timeout", "300"]).await?;
        ensure!(
            moved.contains(&"orders: 20000 entries; the table orders has gained as many rows".to_owned()),
            "{moved:?}"
        );
        ensure!(answers(&cluster).await? == before, "the move has changed an answer");

        let mut count = cluster.client()?.watch(r#"{"count": {}}"#, None);
        let mut next_count = async || {
            let next = tokio::time::timeout(Duration::from_secs(30), count.next()).await?;
            anyhow::Ok(serde_json::from_slice::<Value>(&next.context("the live query has ended")??.response)?)
        };
        ensure!(next_count().await?["ok"] == 20_000);
        try_faulty_versions(s, &cluster).await?;
        ensure!(next_count().await?["ok"] == 20_001);

        let before = answers(&cluster).await?;
        let indexed = module("shop-tables").display().to_string();
        ensure!(losses(&cluster, &["module", "activate", &indexed]).await?.is_empty());
        let applied = output(&cluster, &["query", "--user", "operator:sql", r#"{"$tables": {}}"#]).await?;
        ensure!(applied.contains("orders_by_date on orders"), "{applied}");
        ensure!(losses(&cluster, &["module", "rollback"]).await?.is_empty());
        let edited = with_last_migration(s, "edited", DROP_COLUMN)?;
        cluster.replicator(&["module", "activate", &edited]).await?.exits(1)?.complains_of(&["003_orders_by_date"])?;
        ensure!(answers(&cluster).await? == before, "a swap has changed an answer");
        output(&cluster, &["call", PLACE]).await?;
        ensure!(next_count().await?["ok"] == 20_002);

        erase_customer(s, &cluster).await?;
        cluster.verify().await.map(drop)
    });
}

#[test]
#[ignore = "compiles SQLite: make test-all"]
fn full_shop_is_read_emptied_and_swapped_but_a_dropped_column_has_no_way_back() {
    scenario(async |s| {
        let first = with_last_migration(s, "first", "")?;
        let cluster = s.cluster_with(1, first.as_ref(), &["--memory-pages", "256"]).await?;
        for count in ["4000", "200", "10"] {
            let refused = loop {
                let filled = cluster.replicator(&["call", "fill", count]).await?;
                if filled.code != Some(0) {
                    break filled;
                }
            };
            refused.complains_of(&["memory"])?;
        }
        let before = answers(&cluster).await?;
        ensure!(before[0].trim().parse::<u64>()? > 10_000, "{before:?}");
        let same = s.next_version(first.as_ref())?;
        output(&cluster, &["module", "activate", &same]).await?;
        ensure!(answers(&cluster).await? == before, "the swap has changed an answer");
        for customer in 0..7 {
            output(&cluster, &["call", "erase", &customer.to_string()]).await?;
        }
        output(&cluster, &["call", PLACE]).await?;

        output(&cluster, &["limits", "--memory-pages", "1024"]).await?;
        output(&cluster, &["module", "activate", "--yes", &without_payments(s)?]).await?;
        cluster
            .replicator(&["module", "rollback"])
            .await?
            .exits(1)?
            .complains_of(&["003_orders_by_date", "payment"])?;
        Ok(())
    });
}
