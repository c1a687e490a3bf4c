//! Runs each test in a folder of its own, with at most one cluster per core at the same time. Reports how to repeat a test
//! that failed.

use std::{
    any::type_name,
    cell::{Cell, RefCell},
    env,
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow};
use tempfile::TempDir;

use crate::{
    Cluster, number, programs,
    progress::{record_progress, time_without_progress},
    street::{self, Between},
};

/// The replication modes.
pub const MODES: [&str; 2] = ["majority", "chain"];
/// How long a test with a cluster may make no progress before it fails as hung.
const STALL_MAX: Duration = Duration::from_secs(240);
/// When a test is taken for an endless loop, although it makes progress. Most tests need a few seconds.
const ENDLESS_AFTER: Duration = Duration::from_secs(1_800);

/// How often a test looks for a free place while others run their clusters.
const PLACE_PERIOD: Duration = Duration::from_millis(20);

/// The environment of a test.
#[derive(Debug)]
pub struct Scenario {
    dir: TempDir,
    /// Locked files, one for each place that this test has taken.
    places: RefCell<Vec<File>>,
    clusters: Cell<usize>,
    /// When the test got its place, or when it started.
    began: Cell<Instant>,
    /// The factor for [`STALL_MAX`] and [`ENDLESS_AFTER`] in this test.
    times: Cell<u32>,
    again: RefCell<Option<String>>,
    /// The next value of [`Scenario::next_choice`].
    choice: Cell<usize>,
    /// The proxy servers and simulated links between people and the nodes.
    between: RefCell<Vec<Between>>,
}

/// Runs `body` as a test. If it fails, keeps its folder, and prints the path and the command that repeats the test.
pub fn scenario<F>(body: F)
where
    F: AsyncFnOnce(&Scenario) -> Result<()>,
{
    let name = type_name::<F>().trim_end_matches("::{{closure}}");
    let test = name.split_once("::").map_or(name, |(_program, test)| test);
    let prefix = format!("replicator-{}-", test.split("::").next().unwrap_or_default());
    let dir = tempfile::Builder::new().prefix(&prefix).tempdir().expect("a temporary folder");
    let (places, again, began) = (RefCell::default(), RefCell::default(), Cell::new(Instant::now()));
    let of_name = test.bytes().fold(street::first_choice(), |sum, byte| sum * 31 % 1_009 + usize::from(byte));
    let choice = Cell::new(of_name + number("CHOICE", 0) as usize);
    let (clusters, times, between) = (Cell::new(0), Cell::new(1), RefCell::default());
    let scenario = Scenario { dir, places, clusters, began, times, again, choice, between };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let ended = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(async {
            tokio::select! {
                done = body(&scenario) => done,
                error = scenario.hung() => Err(error),
            }
        })
    }));
    runtime.shutdown_background();
    // The test harness hides what a test that passes prints with `eprintln`.
    let took = format!("{:6.1} s  {test}\n", scenario.began.get().elapsed().as_secs_f64());
    let _ = io::stderr().write_all(took.as_bytes());
    if matches!(ended, Ok(Ok(()))) {
        return;
    }
    let Scenario { dir, places, again, .. } = scenario;
    let kept = dir.keep();
    drop(places);
    let again = again.take().unwrap_or_else(|| command_of(test));
    eprintln!("\n{test} failed; the nodes' folders and logs are kept in {}\nrun it again:  {again}\n", kept.display());
    match ended {
        Ok(Err(error)) => panic!("{error:#}"), // Prints no backtrace, because it would be useless for async functions.
        Err(panicked) => resume_unwind(panicked),
        Ok(Ok(())) => {}
    }
}

/// Returns the command that runs a test with the settings of this run.
fn command_of(test: &str) -> String {
    let setting = |name| Some(format!("{name}={} ", env::var(name).ok()?));
    let settings: String = ["CHOICE", "PROGRAMS", "MODES", "STREET"].into_iter().filter_map(setting).collect();
    format!("{settings}cargo test --workspace --test end_to_end -- --include-ignored {test}")
}

impl Scenario {
    /// Returns when the test has stalled or never ends, not counting the wait for its turn.
    async fn hung(&self) -> anyhow::Error {
        record_progress();
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (stalled, took) = (time_without_progress(), self.began.get().elapsed());
            if self.clusters.get() > 0 && stalled > STALL_MAX * self.times.get() {
                return anyhow!("the test has made no progress for {} s", stalled.as_secs());
            }
            if took > ENDLESS_AFTER * self.times.get() {
                return anyhow!("the test did not end within {} s", took.as_secs());
            }
        }
    }

    /// Multiplies the time limits of this test.
    pub fn may_take(&self, times: u32) {
        self.times.set(times);
    }

    /// Sets the command that repeats this test. Otherwise it is made from the test's name.
    pub fn run_again_by(&self, command: String) {
        self.again.replace(Some(command));
    }

    /// Returns the next number of a sequence that depends only on the test's name and the variable `CHOICE`. Tests choose
    /// a browser, a proxy or a replication mode by it, where trying all of them would take too long.
    pub(crate) fn next_choice(&self) -> usize {
        self.choice.replace(self.choice.get() + 1)
    }

    /// Returns one of two replication modes or persist orders, for tests whose result hardly depends on them.
    /// Returns both if the variable `MODES` is `all`.
    pub fn one_of(&self, both: [&'static str; 2]) -> Vec<&'static str> {
        let one = both[self.next_choice() % 2];
        if env::var("MODES").is_ok_and(|modes| modes == "all") { both.to_vec() } else { vec![one] }
    }

    /// Keeps a proxy server or simulated link running until the test ends.
    pub(crate) fn keep(&self, between: Between) {
        self.between.borrow_mut().push(between);
    }

    /// The test's folder.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Writes a file to the test's folder, and returns its path.
    pub fn file(&self, name: &str, content: impl AsRef<[u8]>) -> Result<std::path::PathBuf> {
        let path = self.dir().join(name);
        fs::write(&path, content).with_context(|| format!("can't write {}", path.display()))?;
        Ok(path)
    }

    /// Writes a copy of `module` with an empty custom section, and returns its path. The copy has the same code but
    /// another hash, so a cluster can swap to it.
    pub fn next_version(&self, module: &Path) -> Result<String> {
        let next = [&std::fs::read(module)?[..], b"\0\x05\x04next"].concat();
        Ok(self.file("next.wasm", next)?.display().to_string())
    }

    /// Waits until no other test runs a cluster, and keeps others from starting one until this test ends. For tests
    /// that load all cores, or measure times. Call it before the test creates a cluster.
    pub fn turn(&self) -> Result<()> {
        self.take_places(true)
    }

    /// After [`Scenario::turn`], lets other clusters run beside that of this test again.
    pub fn share(&self) {
        self.places.borrow_mut().truncate(1);
    }

    /// Takes one place for a cluster, or all of them. There is no time limit, because each test that has a place has
    /// one. The places are free again when this test ends.
    fn take_places(&self, all: bool) -> Result<()> {
        if !self.places.borrow().is_empty() {
            return Ok(());
        }
        let folder = programs::lock_dir();
        fs::create_dir_all(&folder)?;
        let open = |name: String| {
            let path = folder.join(name);
            File::create(&path).with_context(|| format!("can't create {}", path.display()))
        };
        // Only one test at a time looks for places, so that a test that needs all of them gets them in the end.
        let queue = open("replicator-tests.lock".to_owned())?;
        queue.lock().context("can't lock the queue of the tests")?;
        // A cluster is idle half of the time, for example until an election.
        let places = thread::available_parallelism().map_or(1, |cores| cores.get());
        let mut free =
            (0..places).map(|place| open(format!("replicator-tests-{place}.lock"))).collect::<Result<Vec<_>>>()?;
        let mut taken = Vec::new();
        while taken.is_empty() || (all && !free.is_empty()) {
            for place in std::mem::take(&mut free) {
                match place.try_lock() {
                    Ok(()) if all || taken.is_empty() => taken.push(place),
                    Ok(()) => drop(place),
                    Err(TryLockError::WouldBlock) => free.push(place),
                    Err(TryLockError::Error(error)) => return Err(error).context("can't lock a place for a cluster"),
                }
            }
            thread::sleep(PLACE_PERIOD);
        }
        self.places.replace(taken);
        self.began.set(Instant::now());
        record_progress();
        Ok(())
    }

    /// Creates nodes without starting them.
    pub async fn prepare(&self, nodes: usize) -> Result<Cluster> {
        self.prepare_with(nodes, 0, "").await
    }

    /// Creates replicas and witnesses without starting them. `settings` are the last lines of each configuration.
    pub async fn prepare_with(&self, replicas: usize, witnesses: usize, settings: &str) -> Result<Cluster> {
        self.take_places(false)?;
        let number = self.clusters.get() + 1;
        self.clusters.set(number);
        let dir = self.dir().join(format!("cluster-{number}"));
        Cluster::prepare(&dir, replicas, witnesses, settings)
    }

    /// Creates three replicas in one of [`MODES`] without starting them, and two witnesses for a chain.
    pub async fn blank_by(&self, mode: &str, settings: &str) -> Result<Cluster> {
        let witnesses = if mode == "chain" { 2 } else { 0 };
        self.prepare_with(3, witnesses, &format!("mode = \"{mode}\"\n{settings}")).await
    }

    /// Starts a cluster with three replicas in one of [`MODES`], and two witnesses for a chain. It runs `module`.
    pub async fn cluster_by(&self, mode: &str, settings: &str, module: &Path, flags: &[&str]) -> Result<Cluster> {
        let mut cluster = self.blank_by(mode, settings).await?;
        cluster.start_all().await?;
        cluster.init(module, flags).await?;
        Ok(cluster)
    }

    /// Starts a chain that runs `module`.
    pub async fn chain(&self, replicas: usize, witnesses: usize, order: &str, module: &Path) -> Result<Cluster> {
        self.chain_with(replicas, witnesses, &format!("persist_order = \"{order}\"\n"), module).await
    }

    /// Like [`Scenario::chain`], for a chain whose last replica takes writes alone.
    pub async fn chain_down_to_one(
        &self,
        replicas: usize,
        witnesses: usize,
        order: &str,
        module: &Path,
    ) -> Result<Cluster> {
        self.chain_with(replicas, witnesses, &format!("persist_order = \"{order}\"\nleast_length = 1\n"), module).await
    }

    async fn chain_with(&self, replicas: usize, witnesses: usize, table: &str, module: &Path) -> Result<Cluster> {
        let settings = format!("mode = \"chain\"\n[chain]\n{table}");
        let mut cluster = self.prepare_with(replicas, witnesses, &settings).await?;
        cluster.start_all().await?;
        cluster.init(module, &[]).await?;
        Ok(cluster)
    }

    /// Starts nodes that belong to no cluster yet.
    pub async fn blank(&self, nodes: usize) -> Result<Cluster> {
        let mut cluster = self.prepare(nodes).await?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Starts a cluster that runs `module`.
    pub async fn cluster(&self, nodes: usize, module: &Path) -> Result<Cluster> {
        self.cluster_with(nodes, module, &[]).await
    }

    /// Starts a cluster that runs `module`, with additional flags for `replicator init`.
    pub async fn cluster_with(&self, nodes: usize, module: &Path, flags: &[&str]) -> Result<Cluster> {
        let mut cluster = self.blank(nodes).await?;
        cluster.init(module, flags).await?;
        Ok(cluster)
    }
}
