//! `laboratory failover`: measures the time from killing the primary to the next write, with slow disks, and
//! compares it with etcd.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use clap::Args;
use replicator_bench::local_cluster_args::LocalClusterArgs;
use replicator_cli::Failure;
use replicator_cluster::{Cluster, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::{against::etcd::Etcd, clusters::run_experiment, comparison::Comparison};

#[derive(Debug, Args)]
#[command(
    after_help = "In each round the primary of three nodes is killed, and clients try to write until a write is answered. Before that, strace
makes each flush of one or both other nodes slower. Then the same happens to etcd. Both programs must be installed.

  laboratory failover
  laboratory failover --slower-ms 0,300 --rounds 9"
)]
pub(crate) struct FailoverArgs {
    /// How much longer each flush to the disk takes, in milliseconds
    #[arg(long, value_name = "MS,…", value_delimiter = ',', default_value = "0,50,100,300,1000", value_parser = clap::value_parser!(u64).range(..=10_000))]
    slower_ms: Vec<u64>,
    /// How often the primary dies with each speed of the disks
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

/// Timeout for the first write after the kill. Also the reported result if the write times out.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(args: FailoverArgs) -> Result<(), Failure> {
    let measuring = async |cluster: &mut Cluster, found: &mut Comparison| measure(&args, cluster, found).await;
    run_experiment(&args.cluster, 3, "", "echo", measuring).await
}

async fn measure(args: &FailoverArgs, cluster: &mut Cluster, found: &mut Comparison) -> anyhow::Result<()> {
    found.about = format!("from the death of the primary to the next write, {} rounds in turn with etcd", args.rounds);
    found.notes.push(format!("{} s: there was no write in this time", WRITE_TIMEOUT.as_secs()));
    for slower_ms in &args.slower_ms {
        let slower = Duration::from_millis(*slower_ms);
        let nodes: &[_] = if slower.is_zero() { &[(0, "")] } else { &[(1, " on one node"), (2, " on both nodes")] };
        for (slow_nodes, where_) in nodes {
            let what = format!("flushes take {slower_ms} ms longer{where_}");
            for _ in 0..args.rounds {
                let ours = kill_primary(cluster, slower, *slow_nodes).await.with_context(|| what.clone())?;
                let theirs = kill_leader(&cluster.dir().join("etcd"), slower, *slow_nodes).await;
                let theirs = theirs.with_context(|| format!("etcd: {what}"))?;
                found.figure(&what, "s", ours.as_secs_f64()).add_reference("etcd", theirs.as_secs_f64());
            }
        }
    }
    Ok(())
}

/// Slows each fsync of `slow_nodes` followers by `slower`, and kills the primary. Returns the time until the next write
/// succeeds.
async fn kill_primary(cluster: &mut Cluster, slower: Duration, slow_nodes: usize) -> anyhow::Result<Duration> {
    cluster.wait_all_serve().await?;
    let primary = cluster.wait_primary().await?;
    let others: Vec<usize> = cluster.replicas().filter(|node| *node != primary).collect();
    let endpoints: Vec<String> = others.iter().map(|node| cluster.endpoints()[*node].clone()).collect();
    let client = cluster.builder().endpoints(endpoints).deadline(WRITE_TIMEOUT).build()?;
    let session = client.open_session(None).await?;
    session.execute("before").await?;
    let slowed: Vec<SlowDisk> = others[..slow_nodes]
        .iter()
        .map(|node| {
            SlowDisk::of_node(cluster[*node].pid().context("the node has ended")?, &cluster[*node].data_dir, slower)
        })
        .collect::<anyhow::Result<_>>()?;
    for disk in &slowed {
        disk.wait_slow().await?;
    }
    cluster.kill(&[primary])?;
    let died = Instant::now();
    let _ = session.execute("after").await; // Fails only after `WRITE_TIMEOUT`.
    let took = died.elapsed().min(WRITE_TIMEOUT);
    drop(slowed);
    cluster.restart(primary).await?;
    Ok(took)
}

/// Like `kill_primary`, for a fresh etcd cluster in `dir`.
async fn kill_leader(dir: &Path, slower: Duration, slow_nodes: usize) -> anyhow::Result<Duration> {
    let mut etcd = Etcd::start(dir).await?;
    etcd.write(WRITE_TIMEOUT).await?;
    let others = etcd.followers();
    let slowed: Vec<SlowDisk> =
        others[..slow_nodes].iter().map(|pid| SlowDisk::of(*pid, slower, &[])).collect::<anyhow::Result<_>>()?;
    for disk in &slowed {
        disk.wait_slow().await?;
    }
    etcd.kill_leader()?;
    let died = Instant::now();
    let _ = etcd.write(WRITE_TIMEOUT).await;
    let took = died.elapsed().min(WRITE_TIMEOUT);
    drop(slowed);
    drop(etcd);
    fs::remove_dir_all(dir)?;
    Ok(took)
}

/// Injects latency into a process's fsync calls with strace, until dropped.
struct SlowDisk {
    process: u32,
    strace: Child,
}

impl SlowDisk {
    /// Slows a replicator node's durable writes. Each write to its log is a flush (`O_DSYNC`), but other writes aren't,
    /// so the delay is restricted to the log, vote and metadata files.
    fn of_node(process: u32, data_dir: &Path, slower: Duration) -> anyhow::Result<Self> {
        let data_dir = data_dir.canonicalize()?;
        let log = data_dir.join("log");
        let mut files: Vec<PathBuf> = (0..20).map(|sequence| log.join(format!("{sequence:010}.seg"))).collect();
        files.extend(["vote", "vote.new", "meta.new", "meta.copy.new"].map(|name| data_dir.join(name)));
        files.extend([data_dir, log]);
        Self::of(process, slower, &files)
    }

    /// Delays each `fsync`, `fdatasync` and `pwrite64` on `files` by `slower`. If `files` is empty, delays `fsync` and
    /// `fdatasync` on all files.
    fn of(process: u32, slower: Duration, files: &[PathBuf]) -> anyhow::Result<Self> {
        let calls = if files.is_empty() { "fsync,fdatasync" } else { "fsync,fdatasync,pwrite64" };
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")]);
        command.args(["-e", &format!("inject={calls}:delay_enter={}", slower.as_micros())]);
        command.args(files.iter().flat_map(|file| ["-P".as_ref(), file.as_os_str()]));
        command.args(["-p", &process.to_string()]).stdin(Stdio::null()).stderr(Stdio::null());
        let strace = command.spawn().context("can't start strace, which makes the disks slow; install it")?;
        Ok(Self { process, strace })
    }

    /// Waits until all threads of the process are traced.
    async fn wait_slow(&self) -> anyhow::Result<()> {
        wait_until("strace traces the node", async || {
            for thread in fs::read_dir(format!("/proc/{}/task", self.process))? {
                let status = fs::read_to_string(thread?.path().join("status"))?;
                if status.lines().any(|line| line.split_whitespace().eq(["TracerPid:", "0"])) {
                    bail!("a thread isn't traced; is this user allowed to trace processes?");
                }
            }
            Ok(())
        })
        .await
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // On SIGTERM, strace detaches from the node and exits.
        if kill_process(Pid::from_child(&self.strace), Signal::TERM).is_ok() {
            let _ = self.strace.wait();
        }
    }
}
