//! The hosts of a cluster of real nodes. Each runs the node's program in threads of its own, on a folder of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io, mem,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::{FutureExt, future::BoxFuture};
use replicator_environment::{Clock, Environment, build_runtime};
use replicator_machine::bench::ImitatedHost;
use replicator_node::{
    Node, NodeCondition,
    config::{NodeConfig, NodeFlags},
    set_folder_aside,
};
use rustix::{
    fs::{Mode, OFlags, fstat, open},
    io::{pread, pwrite},
};
use tokio::{runtime::Builder, sync::Notify};

use super::{clients, disk, overload::SlowModule, provider, shortage, threads, unsynced, upgrade};
use crate::{
    events::{self, fail, pick, random, random_ms, tell},
    network::{self, SimulatedNetwork},
    node::name,
    progress::Knowledge,
    system::{lock, now_ns},
};

const CLIENT_PORT: u16 = 7_101;
/// How often [`check_node`] looks at each node.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// Bits flip only in this many bytes at the beginning of a file.
const DAMAGED_BYTES_MAX: usize = 1 << 20;

/// The address of a host for clients.
pub(super) fn client_address(host: usize) -> String {
    format!("{}:{CLIENT_PORT}", name(host))
}

/// Why a program has ended by itself.
pub(super) enum Ending {
    /// The program was told to stop, or lacked something for its start.
    Stopped,
    /// The program was told to stop, and no other node has taken its role.
    StoppedAsPrimary,
    /// The folder has damage that can't be repaired, which this message describes.
    Damaged(String),
}

/// The hosts whose programs have ended by themselves.
static ENDED: Mutex<Vec<(usize, Ending)>> = Mutex::new(Vec::new());
/// The signals that stop the programs, by host.
static STOP_SIGNALS: Mutex<BTreeMap<usize, Arc<Notify>>> = Mutex::new(BTreeMap::new());

/// The hosts in whose files bits have flipped.
static DAMAGED: Mutex<BTreeSet<usize>> = Mutex::new(BTreeSet::new());

/// What each node knew at its last check. A node whose folder was damaged or replaced is missing until it catches up.
static KNOWLEDGE: Mutex<BTreeMap<usize, Knowledge>> = Mutex::new(BTreeMap::new());

pub(super) fn knowledge(host: usize) -> Option<Knowledge> {
    lock(&KNOWLEDGE).get(&host).cloned()
}

pub(super) fn take_ended() -> Vec<(usize, Ending)> {
    mem::take(&mut *lock(&ENDED))
}

/// By how many microseconds the clock of a host is ahead.
static AHEAD_US: Mutex<BTreeMap<usize, i64>> = Mutex::new(BTreeMap::new());

/// The most by which any clock has been ahead, in seconds.
static AHEAD_MAX_S: AtomicI64 = AtomicI64::new(0);

/// Sets all clocks as far ahead as any of them has ever been.
pub(super) fn set_clocks_to_latest(hosts: usize) {
    (0..hosts).for_each(|host| set_clock(host, AHEAD_MAX_S.load(Relaxed)));
}

/// Sets the clock of a host ahead, or back.
pub(super) fn set_clock(host: usize, ahead_s: i64) {
    AHEAD_MAX_S.fetch_max(ahead_s, Relaxed);
    lock(&AHEAD_US).insert(host, ahead_s * 1_000_000);
}

/// The clock of a host, in virtual time.
struct VirtualClock(usize);

impl Clock for VirtualClock {
    fn now_us(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ahead_us = lock(&AHEAD_US).get(&self.0).copied().unwrap_or_default();
        i64::try_from(since.as_micros()).unwrap_or(i64::MAX) + ahead_us
    }

    fn steady_us(&self) -> i64 {
        (now_ns() / 1_000).cast_signed()
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()> {
        tokio::time::sleep(duration).boxed()
    }
}

/// What all nodes of a cluster have in common.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) is_chain: bool,
    pub(super) replicas: usize,
    /// The number of witnesses, which follow the replicas.
    pub(super) witnesses: usize,
    /// Whether the cluster begins with a held upgrade, at [`upgrade::HELD_LEVEL`].
    pub(super) is_held: bool,
    /// Whether the cluster begins with one node. No configuration has `peers` then.
    pub(super) grows: bool,
}

impl Settings {
    pub(super) const fn hosts(&self) -> usize {
        self.replicas + self.witnesses
    }

    /// Returns the number of hosts in the cluster's initial membership. They are the first hosts.
    pub(super) const fn founders(&self) -> usize {
        if self.grows { 1 } else { self.hosts() }
    }

    /// Returns the host of a random replica.
    pub(super) fn draw_replica(&self) -> usize {
        random(0..=self.replicas as u64 - 1) as usize
    }
}

/// The ways in which hosts keep the module's memory. Of any three neighbours, at least one keeps it once and one twice.
/// One kind answers its queries on other threads, as if they were long.
const MEMORY_KINDS: [Option<ImitatedHost>; 5] = [
    None,
    Some(ImitatedHost::SecondCopyUpTo(0)),
    Some(ImitatedHost::BriefQueryFuel(100)),
    Some(ImitatedHost::SecondCopyUpTo(0)),
    Some(ImitatedHost::SecondCopyUpTo(300 << 10)),
];

/// How each host keeps the module's memory, unless it does so in the usual way.
static IMITATED: Mutex<BTreeMap<usize, ImitatedHost>> = Mutex::new(BTreeMap::new());

/// Gives the hosts different ways to keep the module's memory. Their states must be equal nevertheless.
pub(super) fn draw_memory_kinds(hosts: usize) {
    let kinds = MEMORY_KINDS.into_iter().cycle().skip(random(0..=4) as usize);
    *lock(&IMITATED) = (0..hosts).zip(kinds).filter_map(|(host, kind)| Some((host, kind?))).collect();
}

/// Runs the body of a new thread, with its host's way to keep the module's memory.
pub(super) fn run_thread<T>(body: impl FnOnce() -> T) -> T {
    let imitated = lock(&IMITATED).get(&threads::host()).copied();
    match imitated {
        Some(imitated) => imitated.runs(body),
        None => body(),
    }
}

/// Writes the configuration file of a node.
pub(super) fn configure(folder: &Path, host: usize, settings: &Settings) -> io::Result<()> {
    let peers = (0..settings.hosts()).filter(|_| !settings.grows).map(|peer| {
        let (name, address) = (name(peer), network::address(peer));
        format!("    {{ name = \"{name}\", peer_address = \"{address}\" }},\n")
    });
    let keys = folder.join("keys.json");
    fs::write(&keys, provider::key_set())?;
    let text = format!(
        "name = \"{}\"\ndata_dir = \"{}\"\nclient_address = \"{}\"\npeer_address = \"{}\"\nmode = \"{}\"\n\
         peers = [\n{}]\n\
         public = true\npublic_calls_per_sec = 1000000\n\
         [chain]\nleast_length = 1\n\
         [images]\nlog_bytes = 65536\n\
         [[login]]\nissuer = \"{}\"\naudience = \"{}\"\nkeys = \"{}\"\nallowed_domains = \"*\"\n\
         [[fetch_host]]\nhost = \"{}\"\n",
        name(host),
        data_dir(folder, host).display(),
        client_address(host),
        network::address(host),
        if settings.is_chain { "chain" } else { "majority" },
        peers.collect::<String>(),
        provider::ISSUER,
        provider::AUDIENCE,
        keys.display(),
        name(clients::HOST),
    );
    fs::write(config_file(folder, host), text)
}

pub(super) fn config_file(folder: &Path, host: usize) -> PathBuf {
    folder.join(name(host)).with_extension("toml")
}

fn data_dir(folder: &Path, host: usize) -> PathBuf {
    folder.join(name(host))
}

fn load_config(file: PathBuf, is_witness: bool) -> NodeConfig {
    let flags = NodeFlags { config: Some(file), ..NodeFlags::default() };
    let mut config = NodeConfig::load(&flags, is_witness).unwrap_or_else(|error| fail(&error.to_string()));
    config.access.operator_secret = Some(operator_secret());
    config
}

/// Returns the secret that the simulated nodes demand of their operators.
pub(super) fn operator_secret() -> replicator_client::OperatorSecret {
    "the-secret-of-all-simulated-nodes".parse().expect("it is long enough")
}

/// Returns the configuration of the node `original`, with the data directory and the addresses of the host `at`.
pub(super) fn load_config_of_copy(original: usize, at: usize, settings: &Settings) -> NodeConfig {
    let folder = super::folder().expect("the cluster runs");
    let mut text = fs::read_to_string(config_file(folder, original)).expect("the node was configured");
    let values = |host| [data_dir(folder, host).display().to_string(), client_address(host), network::address(host)];
    for (old, new) in values(original).into_iter().zip(values(at)) {
        text = text.replace(&old, &new);
    }
    fs::write(config_file(folder, at), text).expect("there is room");
    load_config(config_file(folder, at), original >= settings.replicas)
}

pub(super) fn environment(host: usize) -> Environment {
    Environment {
        clock: Arc::new(VirtualClock(host)),
        network: Arc::new(SimulatedNetwork(host)),
        faults: Some(Arc::new(SlowModule)),
        ..Environment::real()
    }
}

/// Starts the host's program. With `rejoins`, the program first moves the content of its folder aside.
pub(super) fn start(folder: &Path, host: usize, settings: &Settings, rejoins: bool) {
    events::count_start(host);
    let mut config = load_config(config_file(folder, host), host >= settings.replicas);
    if settings.is_held {
        config.level_floor = upgrade::HELD_LEVEL;
    }
    let stop = Arc::new(Notify::new());
    lock(&STOP_SIGNALS).insert(host, stop.clone());
    let run = move || {
        let began_ns = now_ns();
        let end = |ending: Result<Ending, String>| {
            let ending = ending.unwrap_or_else(|why| {
                // A node that runs must survive these faults, but one that starts may give up.
                if !disk::was_full(host, began_ns) && !shortage::has_lacked(host, began_ns) {
                    fail(&format!("{} can't start: {why}", name(host)));
                }
                tell(format!("{} can't start: {why}", name(host)));
                Ending::Stopped
            });
            lock(&ENDED).push((host, ending));
            threads::wait(threads::Signal::Nothing, None); // The whole program ends.
        };
        match build_runtime(&mut Builder::new_current_thread()) {
            Ok(runtime) => end(runtime.block_on(run_node(config, host, rejoins, &stop))),
            Err(error) => end(Err(error.to_string())),
        }
    };
    if let Err(error) = threads::spawn(host, name(host), run) {
        fail(&format!("no thread: {error}"));
    }
}

/// Runs a node as `replicator node` does, until it gets the signal `stop`. Returns an error if it can't start.
async fn run_node(config: NodeConfig, host: usize, rejoins: bool, stop: &Notify) -> Result<Ending, String> {
    let environment = environment(host);
    if rejoins {
        set_folder_aside(&config, &environment).await.map_err(|error| error.to_string())?;
    }
    let node = match replicator_server::start(config, environment).await {
        Ok(node) => node,
        Err(error) if error.is_damage() => return Ok(Ending::Damaged(error.to_string())),
        Err(error) => return Err(error.to_string()),
    };
    replicator_server::serve(node.clone()).await.map_err(|error| error.to_string())?;
    tell(format!("{} serves clients and peers", name(host)));
    loop {
        tokio::select! {
            biased;
            error = node.failed() => match error {
                error if error.is_damage() => return Ok(Ending::Damaged(error.to_string())),
                error if node.running().is_err() => return Err(error.to_string()), // It hasn't joined its group yet.
                error => fail(&format!("{} has stopped: {error}", name(host))),
            },
            () = stop.notified() => break,
            () = tokio::time::sleep(CHECK_PERIOD) => {}
        }
        check_node(&node, host);
    }
    node.hand_over_and_leave().await;
    Ok(if node.is_primary() { Ending::StoppedAsPrimary } else { Ending::Stopped })
}

/// Checks what a running node says about itself.
fn check_node(node: &Node, host: usize) {
    let status = node.status();
    upgrade::on_level(host, status.applied.level);
    if let Some(found) = status.divergence {
        fail(&format!("the state of {} is wrong: {found:?}", name(host)));
    }
    if status.condition == NodeCondition::Halted {
        fail(&format!("{} has halted: {}", name(host), status.faults.join("; ")));
    }
    let repairs = node.restarting.start_report().repaired;
    if let Some(repair) = repairs.iter().find(|repair| repair.contains("was damaged"))
        && !lock(&DAMAGED).contains(&host)
    {
        fail(&format!("{} reports damage of a sound disk: {repair}", name(host)));
    }
    if !(status.starting || status.members.is_empty()) || knowledge(host).is_some() {
        let members = status.members.into_iter().map(|(member, _)| member).collect();
        let known = Knowledge { disk: node.identity.disk, members, chain: status.chain };
        lock(&KNOWLEDGE).insert(host, known);
    }
}

/// Keeps the machine of a host busy for some seconds, as a slow query does.
pub(super) fn occupy_machine(host: usize) {
    let time = random_ms(1_000..=5_000);
    tell(format!("{}'s machine is busy for {} ms", name(host), time.as_millis()));
    threads::pause_thread(host, c"apply", time);
}

/// Tells the host's program to stop, as SIGTERM does.
pub(super) fn terminate(host: usize) {
    let stop = lock(&STOP_SIGNALS).get(&host).cloned();
    stop.inspect(|stop| stop.notify_one());
}

/// Ends the host's program without warning. If the power fails, peers don't notice that the connections have ended.
pub(super) fn crash(folder: &Path, host: usize, is_power_failure: bool) {
    threads::stop_host(host);
    network::close_host(host, is_power_failure);
    events::count_start(host); // What was on its way to the program is lost.
    disk::close_files(&data_dir(folder, host));
    if is_power_failure {
        unsynced::lose(host);
    }
}

/// Flips a bit in a file of a host whose program doesn't run. Returns the path of the file in the node's folder, or None
/// if there is no file of the kind that was drawn.
pub(super) fn flip_bit(folder: &Path, host: usize) -> Option<PathBuf> {
    let data_dir = data_dir(folder, host);
    let inner = fs::read_dir(data_dir.join(pick(["", "log", "log", "configuration", "snapshots", "modules"]))).ok()?;
    let is_filled = |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
    let mut files: Vec<PathBuf> = inner.flatten().map(|file| file.path()).filter(is_filled).collect();
    files.sort();
    let path = files.get(usize::try_from(random(0..=(files.len() as u64).checked_sub(1)?)).ok()?)?;
    let damage = || {
        let file = open(path, OFlags::RDWR, Mode::empty())?;
        let mut content = vec![0; usize::try_from(fstat(&file)?.st_size).unwrap_or(0).min(DAMAGED_BYTES_MAX)];
        pread(&file, &mut content, 0)?;
        // Most of a log's segment is zeros that wait for entries.
        let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let at = random(0..=used as u64);
        pwrite(&file, &[content[at as usize] ^ (1 << random(0..=7))], at)
    };
    if let Err(error) = damage() {
        fail(&format!("can't damage {}: {error}", path.display()));
    }
    lock(&DAMAGED).insert(host);
    lock(&KNOWLEDGE).remove(&host);
    path.strip_prefix(&data_dir).ok().map(Path::to_owned)
}

/// Replaces the disk of a host whose program doesn't run by a blank one.
pub(super) fn replace_disk(folder: &Path, host: usize) {
    unsynced::forget(host);
    lock(&KNOWLEDGE).remove(&host);
    // The folder is missing if the program hasn't started since the last replacement.
    if let Err(error) = fs::remove_dir_all(data_dir(folder, host))
        && error.kind() != std::io::ErrorKind::NotFound
    {
        fail(&format!("can't remove the folder of {}: {error}", name(host)));
    }
}
