//! Tests modules in C, in Go, and in Rust for WASI in a cluster: their replicas agree, also when nodes are killed.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, Scenario, cache_dir, module, run_command, scenario, source};

/// Compiles the counter in a language, and returns its path.
async fn counter_in(s: &Scenario, language: &str) -> Result<PathBuf> {
    let mut build =
        tokio::process::Command::new(source().join(format!("statemachine/examples/counter-{language}/build.sh")));
    let wasm = s.dir().join(format!("counter-{language}.wasm"));
    build.arg(&wasm);
    run_command(build, Duration::from_secs(300)).await?.exits(0)?;
    Ok(wasm)
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn c_counter_executes_requests_once_while_nodes_are_killed() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &counter_in(s, "c").await?).await?;
        count_while_nodes_are_killed(&mut cluster, "c").await
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn c_counter_runs_in_a_chain() {
    scenario(async |s| {
        let in_c = counter_in(s, "c").await?;
        count_and_swap_with_rust(&s.chain(3, 2, "parallel", &in_c).await?, &in_c).await
    });
}

/// Uses one cluster for everything, as each node needs seconds to compile Go's runtime.
#[test]
#[ignore = "needs other languages: make test-all"]
fn go_counter_survives_kills_and_swaps() {
    scenario(async |s| {
        s.may_take(4);
        let in_go = counter_in(s, "go").await?;
        let mut cluster = s.cluster(3, &in_go).await?;
        count_while_nodes_are_killed(&mut cluster, "go").await?;
        count_and_swap_with_rust(&cluster, &in_go).await
    });
}

async fn count_while_nodes_are_killed(cluster: &mut Cluster, language: &str) -> Result<()> {
    let status = cluster.status(0).await?;
    ensure!(status.module_description.starts_with(&format!("app=counter version=0.1.0-{language} ")), "{status:?}");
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
}

async fn count_and_swap_with_rust(cluster: &Cluster, own: &Path) -> Result<()> {
    for (request, answer) in [("add a 2", "2"), ("add b 9223372036854775807", "9223372036854775807")] {
        let told = cluster.replicator(&["call", request]).await?.exits(0)?;
        ensure!(told.stdout.trim() == answer, "{told:?}");
    }
    let told = cluster.replicator(&["call", "add b 1"]).await?.exits(0)?;
    ensure!(told.stdout == "error: b would overflow\n", "{told:?}");
    cluster.expect_counter("a", 2).await?;
    // The module in Rust takes over the state from the other one, and the other way round.
    for next in [&module("counter"), own] {
        cluster.replicator(&["module", "activate", &next.display().to_string()]).await?.exits(0)?;
        cluster.expect_counter("a", 2).await?;
    }
    cluster.verify().await?;
    Ok(())
}

/// Compiles `tests/modules/visits` for WASI, and returns its path.
async fn visits() -> Result<PathBuf> {
    let mut cargo = tokio::process::Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--release", "--target", "wasm32-wasip1", "--package", "visits-module"]);
    // In the usual folder, Cargo would wait for any other optimised build, such as that of the simulation.
    cargo.arg("--target-dir").arg(cache_dir("wasi")).current_dir(source());
    run_command(cargo, Duration::from_secs(600)).await?.exits(0)?;
    Ok(cache_dir("wasi/wasm32-wasip1/release/visits_module.wasm"))
}

#[test]
#[ignore = "needs Rust's target wasm32-wasip1: make test-all"]
fn rust_service_for_wasi_has_time_and_output_from_the_log_and_no_files() {
    scenario(async |s| {
        s.may_take(8);
        let file = visits().await?;
        let name = file.display().to_string();
        let cluster = s.cluster(3, &file).await?;
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).map(|time| time.as_secs());
        let before = now()?;
        let time: u64 = cluster.replicator(&["call", "visit", "home"]).await?.exits(0)?.stdout.trim().parse()?;
        ensure!((before - 60..now()? + 60).contains(&time), "{time}");
        let counts = cluster.replicator(&["query", "counts"]).await?.exits(0)?.json()?;
        ensure!(counts == serde_json::json!({ "home": 1 }), "{counts}");
        cluster.replicator(&["query", "read", "/notes.txt"]).await?.complains_of(&["No such file"])?;
        cluster.replicator(&["query", "page", "5"]).await?.complains_of(&["lib.rs", "out of bounds"])?;
        cluster.verify().await?;
        for index in 0..3 {
            ensure!(cluster[index].log_since(0)?.contains("somebody visits home"), "node {index} hasn't logged it");
        }
        // Every command links the file to the same module.
        let uploaded = cluster.replicator(&["module", "upload", &name, "-o", "json"]).await?.exits(0)?;
        let hash = uploaded.json()?["sha256"].as_str().unwrap_or_default().to_owned();
        let active: String = cluster.status(0).await?.module_sha256.iter().map(|byte| format!("{byte:02x}")).collect();
        ensure!(hash == active, "{hash} isn't {active}");
        uploaded.complains_of(&["WASI was linked", &hash])?;
        cluster.replicator(&["module", "check", &name, "--requests", "300"]).await?.exits(0)?;
        let client = s.dir().join("client").display().to_string();
        cluster.replicator(&["module", "client", &name, "--lang", "python", "--dir", &client]).await?.exits(0)?;
        Ok(())
    });
}
