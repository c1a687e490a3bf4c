//! Tests what operators see of a service's timers, and that only they can end one.

use anyhow::{Context as _, ensure};
use replicator_tests::{module, scenario, wait_until};

use super::{http, shell};

#[test]
fn failing_timer_is_in_the_status_until_an_operator_ends_it() {
    scenario(async |s| {
        let mut cluster = s.prepare(3).await?;
        cluster.start_all().await?;
        cluster.init(&module("workload"), &["--tick-ms", "100"]).await?;
        shell(&cluster, &["timers"]).await?.exits(0)?;
        for ending in ["Success", "Panic"] {
            shell(&cluster, &["call", "repeat", "--every-ms", "100", "--ending", ending]).await?.exits(0)?;
        }
        let status_warns = async |expected: bool| {
            let status = shell(&cluster, &["status"]).await?.exits(0)?.stdout;
            ensure!(status.contains("keeps failing") == expected, "{status}");
            Ok(())
        };
        wait_until("the status names the failing timer", async || status_warns(true).await).await?;
        let list = shell(&cluster, &["timers", "-o", "json"]).await?.exits(0)?.json()?;
        let failing = &list["timers"][0];
        ensure!(list["total"] == 2 && failing["every_us"] == 100_000, "{list}");
        ensure!(failing["failure"].as_str().is_some_and(|why| why.contains("as requested")), "{list}");
        let id = failing["id"].as_u64().context("no id")?.to_string();

        // Clients have the same calls refused, over gRPC and HTTP.
        let end = format!(r#"{{"$end_timer": {{"id": {id}}}}}"#);
        for (command, request) in [("call", end.as_str()), ("query", r#"{"$timers": {}}"#)] {
            let answer = shell(&cluster, &[command, request]).await?;
            ensure!(format!("{}{}", answer.stdout, answer.stderr).contains("there is no method"), "{answer:?}");
        }
        let answer = http(&cluster, 0, "POST /v1/call/$end_timer", &[], &format!(r#"{{"id": {id}}}"#)).await?;
        ensure!(answer.0 == 400, "{answer:?}");

        for expected in [true, false] {
            let ended = shell(&cluster, &["timers", "--end", &id, "-o", "json"]).await?.exits(0)?.json()?;
            ensure!(ended["timers"][0]["ended"] == expected, "{ended}");
        }
        wait_until("the status is clean again", async || status_warns(false).await).await?;
        let table = shell(&cluster, &["timers", "--method", "fire"]).await?.exits(0)?.stdout;
        ensure!(table.contains("Success") && table.contains("every 100 ms") && !table.contains("Panic"), "{table}");
        Ok(())
    });
}
