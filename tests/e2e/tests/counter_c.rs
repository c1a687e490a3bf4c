//! Tests the counter module in C in a cluster: its replicas agree, also when nodes are killed.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use replicator_tests::{Scenario, module, run, scenario, source};

/// Compiles the module, and returns its path.
async fn counter_in_c(s: &Scenario) -> Result<PathBuf> {
    let script = source().join("statemachine/examples/counter-c/build.sh");
    let wasm = s.dir().join("counter-c.wasm");
    run(&script, [&wasm], &[]).await?.exits(0)?;
    Ok(wasm)
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn c_counter_executes_requests_once_while_nodes_are_killed() {
    scenario(async |s| {
        let module = counter_in_c(s).await?;
        let mut cluster = s.cluster(3, &module).await?;
        let status = cluster.status(0).await?;
        ensure!(status.module_description.starts_with("app=counter version=0.1.0-c "), "{status:?}");
        for round in 1..=3_u64 {
            let primary = cluster.wait_primary().await?;
            let told = cluster.replicator(&["call", "add apples 5"]).await?.exits(0)?;
            ensure!(told.stdout == format!("{}\n", 5 * round), "{told:?}");
            cluster.kill(&[primary])?;
            let told = cluster.replicator(&["query", "get apples"]).await?.exits(0)?;
            ensure!(told.stdout == format!("{}\n", 5 * round), "{told:?}");
            cluster.restart(primary).await?;
        }
        cluster.expect_counter("apples", 15).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn c_counter_runs_in_a_chain() {
    scenario(async |s| {
        let in_c = counter_in_c(s).await?;
        let cluster = s.chain(3, 2, "parallel", &in_c).await?;
        for (request, answer) in [("add a 2", "2"), ("add b 9223372036854775807", "9223372036854775807")] {
            let told = cluster.replicator(&["call", request]).await?.exits(0)?;
            ensure!(told.stdout.trim() == answer, "{told:?}");
        }
        let told = cluster.replicator(&["call", "add b 1"]).await?.exits(0)?;
        ensure!(told.stdout == "error: b would overflow\n", "{told:?}");
        cluster.expect_counter("a", 2).await?;
        // The module in Rust takes over the state from the one in C, and the other way round.
        for next in [module("counter"), in_c] {
            cluster.replicator(&["module", "activate", &next.display().to_string()]).await?.exits(0)?;
            cluster.expect_counter("a", 2).await?;
        }
        cluster.verify().await?;
        Ok(())
    });
}
