//! Tests the alert rules of `docs/monitoring` with the metrics of real nodes: restarts and a new node fire none, and
//! each fault fires its own. `promtool` evaluates the rules, as Prometheus would.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_client::CallChannel;
use replicator_tests::{
    Cluster, Requests as _, find_program, free_ports, module, replicator, run, scenario, source, wait_until,
};
use serde_json::json;
use test_harness::copy_folder;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_client::HealthClient};

/// The time between two readings, as the rules see it. Between the test's own readings, less time passes.
const INTERVAL_S: usize = 15;
/// How long the last values stay, as the rules see it, in readings.
const STAY: usize = 600;
const DAY_S: usize = 24 * 3_600;
/// The hard limit on open files with which a node has 36 places for connections.
const OPEN_FILES: u64 = 420;
/// The cluster's limit on sessions.
const SESSIONS_MAX: u32 = 20;

/// What Prometheus would have read from the nodes.
#[derive(Default)]
struct Monitor {
    /// Name and metrics address of each node.
    nodes: Vec<(String, String)>,
    readings: usize,
    /// The values of each series, by the number of the reading.
    series: BTreeMap<String, BTreeMap<usize, f64>>,
}

impl Monitor {
    /// Gives each node an address for its metrics, from its next start on.
    fn watch(&mut self, cluster: &mut Cluster) -> Result<()> {
        for node in &mut cluster[self.nodes.len()..] {
            let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
            node.environment.push(("REPLICATOR_METRICS_ADDRESS".to_owned(), address.clone()));
            self.nodes.push((node.name.clone(), address));
        }
        Ok(())
    }

    /// Reads the metrics of all nodes once.
    async fn read(&mut self) -> Result<()> {
        for (name, address) in &self.nodes {
            let text = metrics(address).await.ok();
            let up = format!("up {}", u8::from(text.is_some()));
            for line in text.iter().flat_map(|text| text.lines()).filter(|line| !line.starts_with('#')).chain([&*up]) {
                let (metric, value) = line.rsplit_once(' ').with_context(|| format!("{line:?} has no value"))?;
                let (metric, labels) = metric.trim_end_matches('}').split_once('{').unwrap_or((metric, ""));
                let comma = if labels.is_empty() { "" } else { "," };
                let series = format!("{metric}{{job=\"replicator-test\",instance=\"{name}\"{comma}{labels}}}");
                self.series.entry(series).or_default().insert(self.readings, value.parse()?);
            }
        }
        self.readings += 1;
        Ok(())
    }

    fn forget(&mut self) {
        (self.readings, self.series) = (0, BTreeMap::new());
    }

    /// Returns the alerts that fire at any of these times after the first reading.
    async fn firing(&self, dir: &Path, times_s: &[usize]) -> Result<BTreeSet<String>> {
        self.evaluate(dir, INTERVAL_S, 0, times_s).await
    }

    /// Checks which alerts fire if nothing changes for so many days.
    async fn expect_after(&self, dir: &Path, days: usize, expected: &[&str]) -> Result<()> {
        // The first reading is a day after the beginning of promtool's clock, since the times in it are a little older.
        let firing = self.evaluate(dir, DAY_S, DAY_S, &[(1 + days) * DAY_S]).await?;
        let expected: BTreeSet<String> = expected.iter().map(|&alert| alert.to_owned()).collect();
        ensure!(firing == expected, "these fire after {days} days: {firing:?}, not {expected:?}");
        Ok(())
    }

    /// Evaluates the rules with one reading per interval, the first one at `first_s` by promtool's clock, which begins
    /// at 0. Returns the alerts that fire at any of `times_s`.
    async fn evaluate(
        &self,
        dir: &Path,
        interval_s: usize,
        first_s: usize,
        times_s: &[usize],
    ) -> Result<BTreeSet<String>> {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
        let series = self.series.iter().map(|(series, values)| {
            let is_time = series.contains("_time_seconds") || series.contains("_timestamp_seconds");
            let shift = if is_time { now_s - first_s as f64 } else { 0.0 };
            let value = |reading| values.get(&reading).map_or("_".to_owned(), |value| (value - shift).to_string());
            let before = (0..first_s / interval_s).map(|_| "_".to_owned());
            let values: Vec<String> = before.chain((0..self.readings).map(value)).collect();
            // The last values stay: `1x9` is 1 and nine repetitions.
            json!({ "series": series, "values": format!("{}x{STAY}", values.join(" ")) })
        });
        let firing = |at: &usize| json!({ "expr": "ALERTS{alertstate=\"firing\"}", "eval_time": format!("{at}s") });
        let interval = format!("{interval_s}s");
        let test = json!({
            "rule_files": [source().join("docs/monitoring/alerts.yml")],
            "evaluation_interval": interval,
            "tests": [{
                "interval": interval,
                "input_series": series.collect::<Vec<_>>(),
                "promql_expr_test": times_s.iter().map(firing).collect::<Vec<_>>(),
            }],
        });
        // JSON is valid YAML.
        let file = dir.join("rules.test.yml");
        fs::write(&file, test.to_string())?;
        let told = run(&find_program("promtool")?, [Path::new("test"), Path::new("rules"), &file], &[]).await?;
        let text = told.stdout + &told.stderr;
        let alerts: BTreeSet<String> =
            text.split("alertname=\"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect();
        ensure!(alerts.is_empty() == (told.code == Some(0)), "promtool can't use the rules or the metrics: {text}");
        Ok(alerts)
    }
}

async fn metrics(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: n\r\nconnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (_, text) = answer.split_once("\r\n\r\n").context("it answers no HTTP")?;
    Ok(text.to_owned())
}

/// Restarts all nodes one after the other, as for an upgrade, and adds one.
async fn restart_each_and_add_one(cluster: &mut Cluster, monitor: &mut Monitor) -> Result<()> {
    monitor.read().await?;
    for index in 0..cluster.len() {
        cluster[index].shut_down().await?;
        monitor.read().await?;
        cluster.restart(index).await?;
        for _ in 0..2 {
            monitor.read().await?;
        }
    }
    let new = cluster.add_node("n4", true)?;
    monitor.watch(cluster)?;
    cluster.start(new).await?;
    monitor.read().await?;
    cluster.wait_serves(new).await?;
    monitor.read().await?;
    // The rules see the last reading for hours, and a node is in the chain a moment before its health check passes.
    for index in 0..cluster.len() {
        cluster.wait_status(index, "is ready", |status| status.unready().is_empty()).await?;
    }
    monitor.read().await
}

/// Writes a program that runs `replicator` with fewer open files.
fn with_few_files(dir: &Path) -> Result<PathBuf> {
    let path = dir.join("replicator-with-few-files");
    fs::write(&path, format!("#!/bin/sh\nulimit -n {OPEN_FILES}\nexec '{}' \"$@\"\n", replicator().display()))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

type Call = (HealthClient<CallChannel>, tonic::Streaming<HealthCheckResponse>);

/// Opens connections with a call that lasts, until one is refused. The places are full while the result lives.
async fn fill_places(cluster: &Cluster, index: usize) -> Result<Vec<Call>> {
    let mut calls = Vec::new();
    while calls.len() < 64 {
        let mut health = HealthClient::new(cluster.channel(index).await?);
        match health.watch(HealthCheckRequest::default()).await {
            Ok(call) => calls.push((health, call.into_inner())),
            Err(refused) if refused.code() == Code::ResourceExhausted => return Ok(calls),
            Err(error) => return Err(error.into()),
        }
    }
    bail!("all of {} calls were taken", calls.len())
}

/// Saves a backup, and looks at the nodes' certificates, which are valid for 30 days, in the next month.
async fn grow_old(cluster: &mut Cluster, monitor: &mut Monitor, dir: &Path) -> Result<()> {
    cluster.replicator(&["snapshot", "save", &dir.join("backup").display().to_string()]).await?.exits(0)?;
    monitor.read().await?;
    monitor.expect_after(dir, 1, &[]).await?;
    monitor.expect_after(dir, 3, &["ReplicatorBackupOld"]).await?;
    monitor.expect_after(dir, 17, &["ReplicatorBackupOld", "ReplicatorCertificateExpires"]).await?;
    monitor.expect_after(dir, 31, &["ReplicatorBackupOld", "ReplicatorCertificateExpired"]).await
}

async fn fail_to_store_an_image(cluster: &mut Cluster, monitor: &mut Monitor, dir: &Path) -> Result<()> {
    let (images, elsewhere) = (cluster[1].data_dir.join("snapshots"), dir.join("images"));
    fs::rename(&images, &elsewhere)?;
    cluster.replicator(&["snapshot", "take", "n2"]).await?.exits(1)?;
    monitor.read().await?;
    let firing = monitor.firing(dir, &[600]).await?;
    ensure!(firing == ["ReplicatorImageFails".to_owned()].into(), "{firing:?}");
    fs::rename(&elsewhere, &images)?;
    cluster.replicator(&["snapshot", "take", "n2"]).await?.exits(0)?;
    Ok(())
}

/// Restarts n3 with a wrong clock and few places for connections, and takes them all.
async fn fill_places_of_a_slow_clock(cluster: &mut Cluster, monitor: &mut Monitor, dir: &Path) -> Result<()> {
    let clock = dir.join("clock");
    cluster[2].shut_down().await?;
    cluster[2].environment.push(("REPLICATOR_CLOCK_AHEAD".to_owned(), clock.display().to_string()));
    cluster[2].program = with_few_files(dir)?;
    cluster.restart(2).await?;
    monitor.read().await?;
    fs::write(&clock, "-90")?;
    let _full = fill_places(cluster, 2).await?;
    wait_until("n3 reports both problems", async || {
        let status = cluster.status(2).await?;
        ensure!(status.detail.contains("clock") && status.detail.contains("places"), "{}", status.detail);
        let (faults, advice) = (status.faults.concat(), status.advice.concat());
        ensure!(faults.contains("places") && !faults.contains("clock") && advice.contains("clock"), "{status:?}");
        ensure!(status.round_trips.iter().any(|trip| trip.node_id == "n1" && trip.round_trip_us > 0), "{status:?}");
        Ok(())
    })
    .await?;
    for _ in 0..10 {
        fill_places(cluster, 2).await?;
        monitor.read().await?;
    }
    let firing = monitor.firing(dir, &[150]).await?;
    ensure!(firing == ["ReplicatorClockWrong", "ReplicatorOverloaded"].map(str::to_owned).into(), "{firing:?}");
    Ok(fs::remove_file(&clock)?)
}

async fn open_too_many_sessions(cluster: &mut Cluster, monitor: &mut Monitor, dir: &Path) -> Result<()> {
    monitor.read().await?;
    let mut node = cluster.node(0).await?;
    let mut refused = 0;
    for _ in 0..SESSIONS_MAX + 10 {
        refused += u32::from(node.session(0).await.is_err());
    }
    ensure!(refused > 3, "only {refused} sessions were refused");
    monitor.read().await?;
    let firing = monitor.firing(dir, &[400]).await?;
    ensure!(firing.contains("ReplicatorLimitNear") && firing.contains("ReplicatorLimitReached"), "{firing:?}");
    Ok(())
}

async fn lose_the_majority(cluster: &mut Cluster, monitor: &mut Monitor, dir: &Path) -> Result<()> {
    cluster.kill(&[1, 2, 3])?;
    monitor.read().await?;
    let firing = monitor.firing(dir, &[300]).await?;
    ensure!(firing.contains("ReplicatorNoWrites") && firing.contains("ReplicatorNodeDown"), "{firing:?}");
    Ok(())
}

#[test]
#[ignore = "needs Prometheus: make test-all"]
fn planned_changes_are_silent_and_faults_fire_alerts() {
    scenario(async |s| {
        let (dir, mut monitor) = (s.dir(), Monitor::default());
        let mut cluster = s.prepare_with(3, 2, "mode = \"chain\"\n").await?;
        cluster.certify()?;
        monitor.watch(&mut cluster)?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &["--sessions", &SESSIONS_MAX.to_string()]).await?;

        restart_each_and_add_one(&mut cluster, &mut monitor).await?;
        let all_along: Vec<usize> = (0..monitor.readings + 60).map(|reading| reading * INTERVAL_S).collect();
        let firing = monitor.firing(dir, &all_along).await?;
        ensure!(firing.is_empty(), "these fire after planned changes: {firing:?}");

        monitor.forget();
        grow_old(&mut cluster, &mut monitor, dir).await?;
        monitor.forget();
        fail_to_store_an_image(&mut cluster, &mut monitor, dir).await?;
        monitor.forget();
        fill_places_of_a_slow_clock(&mut cluster, &mut monitor, dir).await?;
        monitor.forget();
        open_too_many_sessions(&mut cluster, &mut monitor, dir).await?;
        monitor.forget();
        lose_the_majority(&mut cluster, &mut monitor, dir).await
    });
}

/// A lone voter and a copy of its data directory know nothing of each other, so both start the same epoch.
#[test]
#[ignore = "needs Prometheus: make test-all"]
fn two_primaries_of_one_epoch_fail_status_and_fire_an_alert() {
    for mode in ["majority", "chain"] {
        scenario(async |s| {
            let settings = format!("mode = \"{mode}\"\n");
            let (mut original, mut copy) =
                (s.prepare_with(1, 0, &settings).await?, s.prepare_with(1, 0, &settings).await?);
            original.start_all().await?;
            original.init(&module("counter"), &[]).await?;
            original.kill(&[0])?;
            copy_folder(&original[0].data_dir, &copy[0].data_dir)?;
            let mut monitor = Monitor::default();
            for (instance, cluster) in [("original", &mut original), ("copy", &mut copy)] {
                let mut own = Monitor::default();
                own.watch(cluster)?;
                monitor.nodes.extend(own.nodes.into_iter().map(|(_, address)| (instance.to_owned(), address)));
                cluster.restart(0).await?;
            }
            let endpoints = [original.endpoints(), copy.endpoints()].concat().join(",");
            for flags in [&[][..], &["--wait", "ready"], &["--verify"], &["-o", "json"]] {
                let shown = run(&replicator(), [&["status", "--endpoints", &endpoints], flags].concat(), &[]).await?;
                let shown = shown.exits(1)?.complains_of(&["has 2 primaries", "--rejoin"])?;
                ensure!(shown.stdout.contains("has 2 primaries") == flags.contains(&"json"), "{}", shown.stdout);
            }
            monitor.read().await?;
            let firing = monitor.firing(s.dir(), &[0]).await?;
            ensure!(firing == ["ReplicatorTwoPrimaries".to_owned()].into(), "{firing:?}");
            Ok(())
        });
    }
}
