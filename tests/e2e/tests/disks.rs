//! Tests failing disks: fsyncs that fail, and full disks. No acknowledged request is lost, and no linearizable read is
//! stale. Other nodes continue, and when the cause has gone, the affected node recovers by itself or after a restart.
//!
//! The disks are those of `tests/forgetful`, small disks in memory, and an ext4 image on one of them. They need root,
//! so `make faults` runs these tests.

use std::{
    fs,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::StatusResponse;
use replicator_tests::{
    Cluster, Mode, PowerLoss, Residents, SYNC_TIME, SmallDisk, module, scenario, wait_until, wait_until_within,
};

/// Takes an image after each 64 KiB of log, so that images and log segments are created and removed all the time.
const IMAGES: &str = "[images]\nlog_bytes = 65536\n";
/// Number of answers that shows that a node continues to serve.
const ADVANCE: u64 = 20;
/// Size of a node's disk: the log's reserve of 64 MiB, and some space besides.
const DISK_BYTES: u64 = 160 << 20;
const MINUTE: Duration = Duration::from_secs(60);

async fn serve(cluster: &mut Cluster) -> Result<Residents> {
    cluster.start_all().await?;
    cluster.init(&module("counter"), &[]).await?;
    let mut residents = Residents::start(cluster).await?;
    let all: Vec<usize> = cluster.replicas().collect();
    residents.advance(&all, ADVANCE, ADVANCE).await?;
    Ok(residents)
}

fn without(cluster: &Cluster, victim: usize) -> Vec<usize> {
    cluster.replicas().filter(|&index| index != victim).collect()
}

/// Waits until all replicas serve again, and checks that they have exactly the acknowledged requests.
async fn wait_recovered(cluster: &Cluster, mut residents: Residents) -> Result<()> {
    cluster.wait_all_serve().await?;
    let all: Vec<usize> = cluster.replicas().collect();
    residents.advance(&all, ADVANCE, ADVANCE).await?;
    residents.settle(cluster).await?;
    cluster.verify().await?;
    Ok(())
}

/// Endings of the names of files whose fsync fails: log segments, new files, and any file.
const FAILING: [&str; 3] = [".seg", ".new", ""];

#[test]
#[ignore = "needs root: make faults"]
fn failed_fsync_stops_the_node_and_loses_no_acknowledged_write() {
    for mode in Mode::ALL {
        scenario(async |s| {
            s.may_take(3);
            let mut cluster = mode.prepare(s, IMAGES).await?;
            cluster.on_forgetful_disks()?;
            let mut residents = serve(&mut cluster).await?;
            for (turn, ending) in (0_u64..).zip(FAILING).chain((3..).zip(FAILING)) {
                let primary = cluster.wait_primary().await?;
                // Alternates between the primary and a backup.
                let victim = if turn.is_multiple_of(2) { primary } else { without(&cluster, primary)[0] };
                let what = format!("{mode:?}: an fsync of {ending:?} fails at {}", cluster[victim].name);
                let since = cluster[victim].log_bytes();
                cluster.disk(victim).fail_sync(ending, turn % 3);
                let told = cluster[victim].wait_for_exit_code(3, since, &["Input/output error"]).await;
                let told = told.with_context(|| what.clone())?;
                ensure!(cluster.disk(victim).failed_syncs() > 0, "{what}: none has failed");
                ensure!(!told.contains("panicked"), "{what}: {told}");
                let others = without(&cluster, victim);
                residents.advance(&others, ADVANCE, ADVANCE).await.with_context(|| what.clone())?;
                // Simulates a power loss, so that the content of the failed fsync is lost, as when a dying disk is
                // replaced by its copy.
                cluster.restore_disk(victim, PowerLoss::Clean)?;
                cluster.restart(victim).await.with_context(|| what.clone())?;
            }
            wait_recovered(&cluster, residents).await
        });
    }
}

/// Which disks are full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Full {
    Primary,
    Backup,
    All,
}

fn small_disks(cluster: &Cluster) -> Result<Vec<SmallDisk>> {
    cluster.replicas().map(|index| Ok(SmallDisk::mount_for(&cluster[index], DISK_BYTES)?)).collect()
}

/// Continues to write with full disks. Whether writes are acknowledged or refused, reads continue wherever they can.
async fn write_on(cluster: &Cluster, residents: &mut Residents, full: Full, victim: usize) -> Result<()> {
    let all: Vec<usize> = cluster.replicas().collect();
    let others = without(cluster, victim);
    if full != Full::Backup {
        wait_until("writes are refused for want of room", async || {
            let now = residents.refused_for_full_disk();
            ensure!(now > 10, "{now} were refused; the primary: {:?}", capacity_status(cluster, victim).await);
            Ok(())
        })
        .await?;
        let (disk_full, _, detail) = capacity_status(cluster, victim).await.context("the primary is silent")?;
        ensure!(disk_full && detail.contains("full"), "{detail}");
        residents.advance(&all, 0, ADVANCE).await.context("reads don't go on")?;
    }
    match full {
        // The primary hands over to a replica whose disk has space.
        Full::Primary => residents.advance(&others, 5 * ADVANCE, 5 * ADVANCE).await.context("no other took over"),
        Full::All => residents.advance(&all, 0, 10 * ADVANCE).await.context("reads don't go on"),
        Full::Backup => {
            let stuffing = fill_logs(cluster, others[0]).await?;
            wait_until("the full node's log stands still, or the chain leaves it out", async || {
                let (_, free, detail) = capacity_status(cluster, victim).await.context("the backup is silent")?;
                ensure!(
                    detail.contains("waits for free space") || detail.contains("not in the chain"),
                    "{free} free: {detail}"
                );
                Ok(())
            })
            .await?;
            stuffing.abort();
            // A new primary needs a vote or a promise of each node. The full one must store it or keep silent, and
            // live.
            let primary = cluster.wait_primary_among(&others).await?;
            let next = others.iter().find(|index| **index != primary).context("no other replica")?;
            wait_until("another node is the primary", async || {
                cluster.replicator(&["member", "transfer", &cluster[*next].name]).await?.exits(0).map(drop)
            })
            .await?;
            residents.advance(&others, ADVANCE, 5 * ADVANCE).await.context("the others don't go on")
        }
    }
}

/// Fills the log of all nodes with large requests to this node, one after the other, which the module refuses. Runs
/// until it is aborted.
async fn fill_logs(cluster: &Cluster, node: usize) -> Result<tokio::task::JoinHandle<()>> {
    let session = cluster.client_of(node)?.open_session(None).await?;
    Ok(tokio::spawn(async move {
        loop {
            drop(session.execute(vec![b'x'; 200 << 10]).await);
        }
    }))
}

/// Number of the chain's members, and the problems that the nodes report.
async fn chain_of(cluster: &Cluster) -> Result<(usize, String)> {
    let (mut members, mut details) = (0, String::new());
    for index in 0..cluster.len() {
        let status: StatusResponse = cluster.status(index).await?;
        members = members.max(status.chain.context("no chain")?.members.len());
        details += &status.detail;
    }
    Ok((members, details))
}

#[test]
#[ignore = "needs root: make faults"]
fn chain_excludes_a_slow_disk_until_it_is_fast_again() {
    scenario(async |s| {
        let mut cluster = Mode::BackupsFirst.prepare(s, IMAGES).await?;
        cluster.on_forgetful_disks()?;
        let mut residents = serve(&mut cluster).await?;
        let primary = cluster.wait_primary().await?;
        let backup = without(&cluster, primary)[0];
        for victim in [backup, primary] {
            let told = format!("{} is slow", cluster[victim].name);
            cluster.disk(victim).set_sync_time(Duration::from_millis(250));
            wait_until_within(MINUTE, "the chain goes on without the slow disk", async || {
                let (members, details) = chain_of(&cluster).await?;
                ensure!(members == 2 && details.contains(&told), "{members} members, {details:?}");
                Ok(())
            })
            .await?;
            residents.advance(&without(&cluster, victim), ADVANCE, ADVANCE).await?;
            cluster.disk(victim).set_sync_time(SYNC_TIME);
            wait_until_within(MINUTE, "the fast disk is in the chain again", async || {
                let (members, details) = chain_of(&cluster).await?;
                ensure!(members == 3 && !details.contains("slow"), "{members} members, {details:?}");
                Ok(())
            })
            .await?;
        }
        wait_recovered(&cluster, residents).await
    });
}

async fn capacity_status(cluster: &Cluster, index: usize) -> Option<(bool, u64, String)> {
    let status: Option<StatusResponse> = cluster.status(index).await.ok();
    status.map(|status| (status.disk_full, status.disk_free_bytes, status.detail))
}

#[test]
#[ignore = "needs root: make faults"]
fn full_disk_refuses_writes_but_not_reads_and_recovers_by_itself() {
    for mode in Mode::ALL {
        for full in [Full::Primary, Full::Backup, Full::All] {
            scenario(async |s| {
                s.may_take(2);
                let mut cluster = mode.prepare(s, IMAGES).await?;
                let disks = small_disks(&cluster)?;
                let mut residents = serve(&mut cluster).await?;
                let primary = cluster.wait_primary().await?;
                let filled = match full {
                    Full::Primary => vec![primary],
                    Full::Backup => vec![without(&cluster, primary)[0]],
                    Full::All => cluster.replicas().collect(),
                };
                for &index in &filled {
                    disks[index].fill(0)?;
                }
                let before = residents.acknowledged();
                let what = || format!("{mode:?}, full: {full:?}");
                write_on(&cluster, &mut residents, full, filled[0]).await.with_context(what)?;
                let meanwhile = residents.acknowledged() - before;
                for &index in &filled {
                    ensure!(!cluster[index].has_ended(), "{}: {} has ended", what(), cluster[index].name);
                    disks[index].free()?;
                }
                let freed = Instant::now();
                let all: Vec<usize> = cluster.replicas().collect();
                residents.advance(&all, ADVANCE, ADVANCE).await.with_context(what)?;
                println!(
                    "{}: {meanwhile} acknowledged and {} refused meanwhile, all go on {:.1} s after there is room",
                    what(),
                    residents.refused_for_full_disk(),
                    freed.elapsed().as_secs_f64()
                );
                let done = wait_recovered(&cluster, residents).await.with_context(what);
                drop(cluster);
                drop(disks);
                done
            });
        }
    }
}

/// A node that starts on a full disk reports that or serves. It serves once there is space.
#[test]
#[ignore = "needs root: make faults"]
fn node_started_on_a_full_disk_serves_after_space_is_freed() {
    for mode in [Mode::Majority, Mode::Parallel] {
        scenario(async |s| {
            let mut cluster = mode.prepare(s, IMAGES).await?;
            let disks = small_disks(&cluster)?;
            let mut residents = serve(&mut cluster).await?;
            for left in [0, 4 << 10, 100 << 10, 2 << 20] {
                cluster.kill(&[1])?;
                disks[1].fill(left)?;
                residents.advance(&[0, 2], ADVANCE, ADVANCE).await?;
                let since = cluster[1].log_bytes();
                cluster[1].start(&[])?;
                let told = wait_until("it ends, or answers", async || {
                    if let Ok(status) = cluster.status(1).await {
                        return Ok(format!("{:?} {}", status.state(), status.detail));
                    }
                    let told = cluster[1].log_since(since)?;
                    ensure!(told.contains("full"), "{told}");
                    Ok(told)
                })
                .await
                .with_context(|| format!("{mode:?}, {left} bytes left"))?;
                println!("{mode:?}, {left} bytes left: {}", told.lines().last().unwrap_or_default());
                residents.advance(&[0, 2], ADVANCE, ADVANCE).await?;
                disks[1].free()?;
                if cluster[1].has_ended() {
                    cluster[1].start(&[])?;
                }
                cluster.wait_serves(1).await.with_context(|| format!("{mode:?}, {left} bytes were left"))?;
            }
            let done = wait_recovered(&cluster, residents).await;
            drop(cluster);
            drop(disks);
            done
        });
    }
}

/// A node with an empty folder fetches the whole state onto a disk that is too small, and completes the transfer once
/// there is space.
#[test]
#[ignore = "needs root: make faults"]
fn image_transfer_to_a_full_disk_completes_after_space_is_freed() {
    for mode in [Mode::Majority, Mode::Parallel] {
        scenario(async |s| {
            let mut cluster = mode.prepare(s, IMAGES).await?;
            let disks = small_disks(&cluster)?;
            let mut residents = serve(&mut cluster).await?;
            cluster.wait_status(0, "drops what is in images", |status| status.purged_log_index > 0).await?;
            cluster.kill(&[2])?;
            let folder = fs::canonicalize(&cluster[2].data_dir)?;
            for entry in fs::read_dir(&folder)? {
                let path = entry?.path();
                if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
            }
            // Enough space for a new log, but not for an image besides the reserve.
            disks[2].fill(24 << 20)?;
            cluster[2].start(&[])?;
            cluster.wait_answers(2).await?;
            residents.advance(&[0, 1], 5 * ADVANCE, 5 * ADVANCE).await?;
            // In majority mode the primary reports it.
            let refused = wait_until_within(Duration::from_secs(15), "the image finds no room", async || {
                let logs: Result<String> = cluster.replicas().map(|index| cluster[index].log_since(0)).collect();
                ensure!(logs?.contains("bytes are needed, and"), "nobody says so");
                Ok(())
            });
            let refused = refused.await;
            ensure!(refused.is_ok() || mode == Mode::Majority, "{refused:?}");
            residents.advance(&[0, 1], ADVANCE, ADVANCE).await?;
            println!("{mode:?}, {refused:?}: {:?}", capacity_status(&cluster, 2).await);
            ensure!(!cluster[2].has_ended(), "it has ended: {}", cluster[2].log_since(0)?);
            disks[2].free()?;
            let done = wait_recovered(&cluster, residents).await;
            drop(cluster);
            drop(disks);
            done
        });
    }
}

/// A file system on a device that runs out of space. ext4 notices this only when it writes cached data, and reports it
/// once, at an fsync.
struct Ext4 {
    device: SmallDisk,
    path: std::path::PathBuf,
}

/// Size of the file system. Its device is much smaller.
const EXT4_BYTES: u64 = 512 << 20;

impl Ext4 {
    fn mount(dir: &std::path::Path, device_bytes: u64) -> Result<Self> {
        let device = SmallDisk::mount(dir.join("device"), device_bytes)?;
        let image = device.path().join("image");
        fs::File::create(&image)?.set_len(EXT4_BYTES)?;
        command("mkfs.ext4", &["-q", "-F", &image.display().to_string()])?;
        let path = dir.join("ext4");
        fs::create_dir(&path)?;
        let disk = Self { device, path };
        disk.attach()?;
        Ok(disk)
    }

    fn attach(&self) -> Result<()> {
        let image = self.device.path().join("image");
        command("mount", &["-o", "loop", &image.display().to_string(), &self.path.display().to_string()])
    }

    /// Unmounts the file system, enlarges its device, repairs it and mounts it again.
    fn repair(&self, device_bytes: u64) -> Result<()> {
        command("umount", &[&self.path.display().to_string()])?;
        self.device.resize(device_bytes)?;
        let image = self.device.path().join("image").display().to_string();
        // Exit codes below 4 mean that the file system is intact or was repaired.
        let ended = Command::new("e2fsck").args(["-f", "-y", &image]).output()?;
        ensure!(ended.status.code().is_some_and(|code| code < 4), "e2fsck: {ended:?}");
        self.attach()
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        let _ = command("umount", &["-l", &self.path.display().to_string()]);
    }
}

fn command(program: &str, args: &[&str]) -> Result<()> {
    let ended = Command::new(program).args(args).output().with_context(|| format!("can't run {program}"))?;
    ensure!(ended.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(())
}

#[test]
#[ignore = "needs root: make faults"]
fn lost_ext4_device_loses_no_acknowledged_write() {
    for mode in [Mode::Majority, Mode::Parallel] {
        scenario(async |s| {
            let mut cluster = mode.prepare(s, IMAGES).await?;
            let disk = Ext4::mount(cluster.dir(), 40 << 20)?;
            let folder = disk.path.join("data");
            fs::create_dir(&folder)?;
            std::os::unix::fs::symlink(folder, &cluster[1].data_dir)?;
            let mut residents = serve(&mut cluster).await?;
            disk.device.fill(0)?;
            let since = cluster[1].log_bytes();
            wait_until("the node ends, or says that its disk is full", async || {
                if cluster[1].has_ended() {
                    return Ok(());
                }
                ensure!(cluster[1].log_since(since)?.contains("full"), "{:?}", capacity_status(&cluster, 1).await);
                Ok(())
            })
            .await?;
            residents.advance(&[0, 2], 5 * ADVANCE, 5 * ADVANCE).await?;
            let said = cluster[1].log_since(since)?;
            println!("{mode:?}: {}", said.lines().last().unwrap_or_default());
            if !cluster[1].has_ended() {
                cluster.kill(&[1])?;
            }
            disk.repair(300 << 20)?;
            cluster.restart(1).await?;
            let done = wait_recovered(&cluster, residents).await;
            drop(cluster);
            drop(disk);
            done
        });
    }
}
