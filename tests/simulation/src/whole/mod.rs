//! Runs clusters of real nodes from a seed: their programs are unchanged, with all their threads, on real files. Only
//! the clock, the network and waiting are simulated.

mod calls;
mod clients;
mod cluster;
mod disk;
mod host;
mod operator;
mod shortage;
mod subscriber;
mod threads;
mod unsynced;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process,
    sync::OnceLock,
    time::Duration,
};

use bytes::Bytes;
use rustix::fs::statvfs;

pub(crate) use self::calls::poll;
use self::{cluster::Cluster, host::Settings};
use crate::{
    events::{self, fail, one_in, random, tell},
    node::name,
    run::{Run, inject_faults},
};

/// How long the nodes may need for the first write.
const FOUND_MAX: Duration = Duration::from_secs(20);
/// How long the cluster may need to answer again after all faults have ended.
const RESUME_MAX: Duration = Duration::from_secs(60);
/// How long the nodes may need to become full members again after that.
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

/// Reads a module that `make` has built.
fn read_module(name: &str) -> Vec<u8> {
    let program = env::current_exe().unwrap_or_default();
    let file = program.parent().unwrap_or(&program).join("../modules").join(name).with_extension("wasm");
    fs::read(&file).unwrap_or_else(|error| fail(&format!("{}: {error}; run `make modules` first", file.display())))
}

/// Runs one cluster, and ends the process with 1 if it breaks a promise.
pub(crate) fn run(run: &Run) -> ! {
    let _ = replicator_environment::raise_files_max(); // Programs that have crashed leave some files open.
    let (folder, module) = (make_folder(), Bytes::from(read_module("counter")));
    if let Err(halt) = replicator_machine::precompile(&module) {
        fail(&format!("the module can't run: {halt}"));
    }
    threads::begin();
    let settings = draw_settings();
    let hosts = settings.hosts();
    let mut cluster = Cluster::start(folder, settings);
    clients::spawn(0, move |host| async move {
        let client = clients::connect(host, hosts);
        match operator::found_cluster(&client, hosts, module).await {
            Ok(()) => tell("the cluster is founded"),
            Err(error) => fail(&format!("the cluster can't be founded: {error}")),
        }
        clients::start(hosts);
    });
    if !cluster.wait_until(FOUND_MAX, || clients::answers() > 0) {
        fail("the new cluster accepts no writes");
    }
    let faults = inject_faults(&mut cluster, run.faults.as_deref());
    let slowness = cluster.heal();
    let flushes = Duration::from_millis(FLUSHES_MAX * slowness.flush_ms);
    let (resume_max, ready_max) = (RESUME_MAX + flushes, READY_MAX + flushes);
    wait_for_answer(&mut cluster, resume_max, "after all faults had ended");
    clients::end(ready_max);
    if !cluster.wait_until(resume_max + ready_max, clients::have_ended) {
        fail("some clients get no answers");
    }
    let lost = usize::try_from(random(0..=hosts as u64 - 1)).unwrap_or(0);
    tell(format!("{} loses its power for good", name(lost)));
    cluster.crash(lost, Duration::from_secs(1 << 30), true);
    clients::write_once(hosts);
    wait_for_answer(&mut cluster, resume_max, "after a node was lost for good");
    let (answers, flush_ms) = (clients::answers(), slowness.flush_ms);
    events::count("answers", answers);
    events::succeed(&format!(
        "real nodes, {settings:?}: {faults} faults, {answers} answers, with {flush_ms} ms for a flush"
    ))
}

/// Waits until a client gets an answer.
fn wait_for_answer(cluster: &mut Cluster, patience: Duration, when: &str) {
    let before = clients::answers();
    if !cluster.wait_until(patience, || clients::answers() > before) {
        fail(&format!("no request was answered for {} s {when}", patience.as_secs()));
    }
}

fn draw_settings() -> Settings {
    match random(0..=3) {
        0 | 1 => Settings { is_chain: false, replicas: if one_in(4) { 5 } else { 3 }, witnesses: 0 },
        2 => Settings { is_chain: true, replicas: 3, witnesses: 0 },
        _ => Settings { is_chain: true, replicas: 3, witnesses: 2 },
    }
}
