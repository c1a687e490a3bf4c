//! Runs clusters of real nodes from a seed: their programs are unchanged, with all their threads, on real files. Only
//! the clock, the network and waiting are simulated.

mod access;
mod browser;
mod calls;
mod clients;
mod cluster;
mod copies;
mod copy;
mod crowd;
mod disk;
mod distance;
mod growth;
mod host;
mod ledger;
mod limits;
mod module;
mod operator;
mod overload;
mod placement;
mod probes;
mod provider;
mod scenario;
mod shortage;
mod sickness;
mod subscriber;
mod threads;
mod timing;
mod unsynced;
mod upgrade;
mod web;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process,
    sync::OnceLock,
    time::Duration,
};

use rustix::fs::statvfs;

use self::cluster::Cluster;
pub(crate) use self::{calls::poll, scenario::Scenario};
use crate::{
    events::{self, fail, random, tell},
    node::name,
    run::{Run, inject_faults},
    system,
};

/// How long the nodes may need for the first write.
const FOUND_MAX: Duration = Duration::from_secs(20);
/// How long the cluster may need to answer again after all faults have ended.
const RESUME_MAX: Duration = Duration::from_secs(60);
/// How long the nodes may need after that to become full members again, to run all timers and to answer all fetches.
const READY_MAX: Duration = Duration::from_secs(120);
/// With slow disks, `RESUME_MAX` and `READY_MAX` are each extended by the time of this many flushes.
const FLUSHES_MAX: u64 = 30;

/// Free space with which `/dev/shm` is used. Containers often have only 64 MiB there, and a node takes no images if less
/// than 128 MiB are free.
const MEMORY_BYTES_MIN: u64 = 1 << 30;

/// The beginning of the name of a process's folder. The process id follows.
const PREFIX: &str = "simulation-";

/// The directory that holds the data folders of all simulated nodes. It is this process's working directory.
static FOLDER: OnceLock<PathBuf> = OnceLock::new();
/// The path by which nodes reach [`FOLDER`]. It has no process id in it: paths appear in error messages, which would
/// otherwise change the hash of a seed's trace from run to run.
const FOLDER_ALIAS: &str = "/proc/self/cwd";

/// Whether the current thread belongs to a simulation of real nodes.
pub(crate) fn is_simulated() -> bool {
    threads::is_simulated()
}

/// Returns the folder with the folders of all nodes.
fn folder() -> Option<&'static Path> {
    FOLDER.get().map(|_| Path::new(FOLDER_ALIAS))
}

/// Removes the files of the nodes.
pub(crate) fn clean_up() {
    if let Some(folder) = FOLDER.get() {
        let _ = fs::remove_dir_all(folder); // What remains is in a folder for temporary files.
    }
}

fn make_folder() -> &'static Path {
    let memory = Path::new("/dev/shm");
    let has_space = statvfs(memory).is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= MEMORY_BYTES_MIN);
    let parent = if has_space { memory.to_owned() } else { env::temp_dir() };
    // Runs that were killed have left their folders, perhaps with the id that this process has now.
    for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
        let owner = entry.file_name().to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u32>().ok());
        if owner.is_some_and(|owner| owner == process::id() || !Path::new(&format!("/proc/{owner}")).exists()) {
            let _ = fs::remove_dir_all(entry.path()); // It may belong to another user.
        }
    }
    let folder = FOLDER.get_or_init(|| parent.join(format!("{PREFIX}{}", process::id())));
    if let Err(error) = fs::create_dir_all(folder).and_then(|()| env::set_current_dir(folder)) {
        fail(&format!("can't create {}: {error}", folder.display()));
    }
    Path::new(FOLDER_ALIAS)
}

/// Runs one cluster, and ends the process with 1 if it breaks a promise.
pub(crate) fn run(run: &Run) -> ! {
    let _ = replicator_environment::raise_files_max(); // Programs that have crashed leave some files open.
    let claim = run.scenario.claim;
    let checks_access = claim.is_some_and(|(name, _)| name == "access");
    let (folder, (module, _compiled)) =
        (make_folder(), module::load(if claim.is_some() && !checks_access { "counter" } else { "workload" }));
    let _strict = checks_access.then(|| access::prepare(&module));
    system::start_simulation(run.seed); // Compiling uses other random numbers than loading the code.
    threads::begin();
    let settings = run.scenario.draw_settings();
    let hosts = settings.hosts();
    let mut cluster = Cluster::start(folder, settings);
    if let Some((name, claim)) = claim {
        timing::check(claim, cluster, settings, module);
        events::succeed(&format!("real nodes, {settings:?}: the claim {name} holds"));
    }
    clients::spawn(move || async move {
        let client = clients::connect(settings);
        match operator::found_cluster(&client, settings, module).await {
            Ok(()) => tell("the cluster is founded"),
            Err(error) => fail(&format!("the cluster can't be founded: {error}")),
        }
        tokio::join!(limits::limit_answers(&client, settings), clients::run_all(settings));
    });
    if !cluster.wait_until(FOUND_MAX, || clients::answers() > 0) {
        fail("the new cluster accepts no writes");
    }
    let chosen = run.faults.as_deref();
    let faults = run.scenario.play(&mut cluster, chosen).unwrap_or_else(|| inject_faults(&mut cluster, chosen));
    let slowness = run.scenario.draw_slowness();
    cluster.heal(slowness);
    let flushes = Duration::from_millis(FLUSHES_MAX * slowness.flush_ms);
    let (resume_max, ready_max) = (RESUME_MAX + flushes, READY_MAX + flushes);
    wait_for_answer(&mut cluster, resume_max, "after all faults had ended");
    host::set_clocks_to_latest(hosts); // Timers that were set while the cluster's time was ahead wait for this time.
    clients::end();
    cluster.wait_until(resume_max + ready_max, || clients::missing().is_none());
    if let Some(missing) = clients::missing() {
        fail(&format!("long after all faults have ended, {missing}"));
    }
    let lost = usize::try_from(random(0..=hosts as u64 - 1)).unwrap_or(0);
    tell(format!("{} loses its power for good", name(lost)));
    cluster.crash(lost, Duration::from_secs(1 << 30), true);
    clients::write_once(settings);
    wait_for_answer(&mut cluster, resume_max, "after a node was lost for good");
    let answers = clients::answers();
    events::count("answers", answers);
    events::succeed(&format!("real nodes, {settings:?}: {faults} faults, {answers} answers, with {slowness:?}"))
}

/// Waits until a client gets an answer.
fn wait_for_answer(cluster: &mut Cluster, patience: Duration, when: &str) {
    let before = clients::answers();
    if !cluster.wait_until(patience, || clients::answers() > before) {
        fail(&format!("no request was answered for {} s {when}", patience.as_secs()));
    }
}
