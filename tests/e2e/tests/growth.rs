//! Runs each command that touches the state on a large shop, with the default limits, and prints the time and memory
//! that it takes. `ORDERS` sets the size.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, command_with, module, number, replicator, run, run_command, scenario, source};
use serde_json::{Value, json};
use tokio::{io::AsyncBufReadExt as _, process::Command};

const MIB: u64 = 1 << 20;
/// How much memory `export` may take beside the module's.
const EXPORT_BYTES_MAX: u64 = 100 * MIB;
/// How often the memory of a command is read.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);

/// Returns the command `replicator WORDS -o json`, for this cluster and in its folder.
fn command(cluster: &Cluster, words: &str) -> Command {
    let (endpoints, dir) = (cluster.endpoints().join(","), cluster.dir().display().to_string());
    let environment = [("REPLICATOR_ENDPOINTS", &*endpoints), ("XDG_STATE_HOME", &dir)];
    let mut command = Command::from(command_with(&replicator(), words.split(' ').chain(["-o", "json"]), &environment));
    command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

/// Returns a size in the status of a running process.
fn status_bytes(pid: u32, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<u64>().ok()? << 10)
}

/// Returns the memory of a node as a container counts it: anonymous pages, and those of memory files.
fn node_bytes(pid: u32) -> Option<u64> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.filter_map(|file| {
        let path = file.ok()?.path();
        let is_memory = fs::read_link(&path).ok()?.to_string_lossy().contains("memfd:");
        Some(fs::metadata(&path).ok().filter(|_| is_memory)?.blocks() * 512)
    });
    Some(status_bytes(pid, "RssAnon:")? + files.sum::<u64>())
}

/// Prints a figure. The test harness would hide it if it came from `eprintln`.
fn report(what: &str, took: Duration, remark: &str) {
    let _ = writeln!(io::stderr(), "  {what:<58} {:6.2} s  {remark}", took.as_secs_f64());
}

/// Runs a command that must succeed. Returns its output and its highest memory in bytes.
async fn measure(cluster: &Cluster, words: &str) -> Result<(Value, u64)> {
    let (began, child) = (Instant::now(), command(cluster, words).stderr(Stdio::piped()).spawn()?);
    let (pid, mut peak, mut node_peak) = (child.id().context("no pid")?, 0, 0);
    let mut ended = Box::pin(child.wait_with_output());
    let output = loop {
        tokio::select! {
            output = &mut ended => break output?,
            () = tokio::time::sleep(SAMPLE_PERIOD) => {
                peak = status_bytes(pid, "VmHWM:").unwrap_or(peak);
                node_peak = cluster.pids().into_iter().filter_map(node_bytes).fold(node_peak, u64::max);
            }
        }
    };
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "`{words}` ended with {}: {stdout}{stderr}", output.status);
    report(words, began.elapsed(), &format!("{} MiB, node {} MiB", peak / MIB, node_peak / MIB));
    Ok((serde_json::from_str(&stdout).with_context(|| format!("`{words}` printed {stdout}"))?, peak))
}

/// Opens the console, and returns the first page of the orders, by the requests that the console's page makes.
async fn first_table(cluster: &Cluster) -> Result<Value> {
    let mut console = command(cluster, "console --no-browser").env("TMPDIR", cluster.dir()).spawn()?;
    let mut lines = tokio::io::BufReader::new(console.stdout.take().context("no output")?).lines();
    let line = loop {
        let line = lines.next_line().await?.context("the console has ended")?;
        if line.contains("http://") {
            break line;
        }
    };
    let address = line.split('"').find(|part| part.starts_with("http://")).context("no address")?;
    let curl = async |args: &[&str]| {
        run(Path::new("curl"), [&["-sS", "--fail-with-body"], args].concat(), &[]).await?.exits(0)
    };
    let session = curl(&["--write-out", "%{redirect_url}", "--output", "/dev/null", address]).await?.stdout;
    let post = async |path: &str, body: Value| {
        curl(&["--json", &body.to_string(), &format!("{session}api/{path}")]).await?.json()
    };
    let began = Instant::now();
    let state = post("state", json!({})).await?["output"].take();
    let page = post("rows", json!({ "state": state["id"], "collection": "orders", "selection": {}, "limit": 50 }));
    let page = page.await?;
    report("the console's first table", began.elapsed(), "");
    Ok(page)
}

async fn count_orders(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.replicator(&["query", "count", "--deadline", "50"]).await?.exits(0)?.stdout.trim().parse()?)
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn large_shop_is_exported_compared_swapped_and_restored() {
    scenario(async |s| {
        s.may_take(3);
        let orders = number("ORDERS", 1_000_000);
        let mut cluster = s.cluster(1, &module("shop")).await?;
        let folder = replicator().parent().context("no folder")?.display().to_string();
        let path = format!("{folder}:{}", std::env::var("PATH")?);
        let environment = [("PATH", &*path), ("REPLICATOR_ENDPOINTS", &cluster.endpoints()[0])];
        let fill =
            command_with(&source().join("statemachine/examples/shop/fill.sh"), [orders.to_string()], &environment);
        run_command(fill.into(), Duration::from_secs(240)).await?.exits(0)?;

        measure(&cluster, "snapshot save shop.snapshot").await?;
        let memory = measure(&cluster, "replay shop.snapshot").await?.0["memory_bytes"].as_u64().context("no size")?;
        let (_, peak) = measure(&cluster, "export orders --file orders.jsonl").await?;
        ensure!(peak <= memory + EXPORT_BYTES_MAX, "the export of {memory} bytes of memory took {peak}");
        let rows = BufReader::new(File::open(cluster.dir().join("orders.jsonl"))?).lines().count();
        ensure!(rows as u64 == orders, "the export has {rows} rows");
        let page = first_table(&cluster).await?;
        ensure!(page["total"] == orders && page["rows"][49]["id"] == 49, "{page}");

        fs::rename(s.next_version(&module("shop"))?, cluster.dir().join("next.wasm"))?;
        measure(&cluster, "module diff next.wasm").await?;
        let (activated, _) = measure(&cluster, "module activate next.wasm --timeout 300").await?;
        ensure!(activated["losses"] == json!([]), "{activated}");
        let paused_us = activated["paused_us"].to_string().trim_matches('"').parse()?;
        report("its pause", Duration::from_micros(paused_us), &format!("module {} MiB", memory / MIB));
        ensure!(count_orders(&cluster).await? == orders);

        cluster.stop().await;
        let data_dir = cluster[0].data_dir.display();
        measure(&cluster, &format!("module check next.wasm --log {data_dir}")).await?;
        cluster.wipe(0)?;
        measure(&cluster, &format!("snapshot restore shop.snapshot --config {}", cluster[0].config.display())).await?;
        cluster.start(0).await?;
        cluster.wait_serves(0).await?;
        ensure!(count_orders(&cluster).await? == orders);
        Ok(())
    });
}
