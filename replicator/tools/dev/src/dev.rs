//! `replicator dev`: runs a module under development on a local cluster, and activates each new version.

mod build;
mod files;
mod module_log;
mod steps;
mod update;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use futures::future::join_all;
use replicator_cli::{Failure, module::upload};
use replicator_cluster::{Cluster, clear_environment};
use tokio::process::Command;

use self::{
    build::{Build, Source},
    files::{WatchedFiles, has_sources},
    module_log::ModuleLog,
    steps::Steps,
    update::{check_module, configure, update},
};
use crate::{
    cluster_layout::ClusterLayout,
    demo::{Settings, print_console_address, print_fault, print_introduction, print_line, print_page_address, step},
    local_cluster::{self, ClusterRunResult, temporary_dir},
    node_settings,
};

/// Interval at which the source files and the module's log lines are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Log settings that show the module's own log lines and all warnings.
const LOG: &str = "log = \"warn,module=info\"\n";
/// Maximum attempts to start the nodes. They get new ports after each port conflict.
const START_ATTEMPTS_MAX: usize = 5;
/// How long to wait for newly started nodes to respond to status requests.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The error if a command of this program can't be spawned.
const PROGRAM_MISSING: &str = "can't run `replicator` again; if its file was replaced, start `replicator dev` again";

#[derive(Debug, Args)]
#[command(
    after_help = "Whenever you save a file, the module is built and checked. The new version is compared with the running one over the latest requests, and takes over
its state. If it would lose data, you are asked first. If the build, the check or the takeover fails, the running version continues. The module's log lines and faults are printed.

Examples:
  replicator dev app.ts                           # needs neither Rust nor Node.js
  replicator dev --data-dir ../my-data            # goes on with this data at the next start
  replicator dev --from last-night.snapshot       # begins with the data of a backup"
)]
pub struct DevArgs {
    /// The folder of a Rust crate, or a service in TypeScript: its main file, or a folder with app.ts
    #[arg(default_value = ".", value_name = "FOLDER|FILE.ts")]
    source: PathBuf,
    /// Keep the nodes' data in this directory, and go on with it at the next start. Default: a temporary one, which is
    /// removed at the end
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Begin with the data of a saved snapshot, such as a backup of a real cluster
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Activate a version that loses data without asking
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    settings: Settings,
}

pub(crate) async fn run(args: DevArgs) -> Result<(), Failure> {
    let source = Source::open(&args.source)?;
    if let Some(dir) = args.data_dir.as_deref().filter(|dir| has_sources(dir, source.folder())) {
        let told = format!("{} has source files: give --data-dir a directory of its own, such as data", dir.display());
        return Err(Failure::Usage(told));
    }
    let dir = args.data_dir.clone().unwrap_or_else(|| temporary_dir(None, "dev"));
    if args.data_dir.is_none() {
        let _ = fs::remove_dir_all(&dir); // An earlier process with this id may have crashed.
    }
    let mut cluster = args.prepare(&dir)?;
    args.settings.check_node_config(&cluster, args.data_dir.is_none())?;
    if args.from.is_some() && has_data(&cluster) {
        let told = format!("{} has data already: leave out --from, or choose another --data-dir", dir.display());
        return Err(Failure::Usage(told));
    }
    let is_crate = matches!(source, Source::Crate(_));
    print_line(if is_crate { "building; the first time this takes a minute or so" } else { "building" });
    let ClusterRunResult { result, is_interrupted, .. } =
        local_cluster::run_on_cluster(&mut cluster, async |cluster| args.develop(&source, cluster).await).await;
    if args.data_dir.is_none() {
        let _ = fs::remove_dir_all(cluster.dir());
    }
    if is_interrupted { Ok(()) } else { Ok(result?) }
}

/// Returns true if the first node's data directory exists, from an earlier run or a restored backup.
fn has_data(cluster: &Cluster) -> bool {
    cluster[0].data_dir.exists()
}

impl DevArgs {
    /// Configures three nodes on fixed ports, so that open browser tabs and bundler settings stay valid across runs.
    fn prepare(&self, dir: &Path) -> anyhow::Result<Cluster> {
        let layout = ClusterLayout::majority(3);
        let defaults = [local_cluster::PAGE_SETTINGS, LOG, &layout.settings()].concat();
        let settings = node_settings::combine(&defaults, &self.settings.node_config()?);
        Cluster::prepare_stable(&std::env::current_exe()?, dir, layout.replicas, &settings)
    }

    /// Starts the nodes. On a port conflict, a temporary, empty cluster is reconfigured with other ports and retried.
    async fn start(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.stop().await; // The nodes are still running if an earlier version of the module was refused.
        for _ in 0..START_ATTEMPTS_MAX {
            // Another `dev` may have taken the ports during the build. If so, status responses would come from its
            // nodes.
            let has_ports = cluster.iter().all(|node| std::net::TcpStream::connect(&node.client_address).is_err());
            for node in cluster.iter_mut() {
                node.start(&[])?;
            }
            let end = Instant::now() + START_TIMEOUT;
            let exit_error = loop {
                let exit_error = cluster.check_none_ended().err();
                let answers = join_all((0..cluster.len()).map(|index| cluster.status(index))).await;
                if exit_error.is_some() || (has_ports && answers.iter().all(Result::is_ok)) || Instant::now() > end {
                    break exit_error;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
            let Some(exit_error) = exit_error else { return Ok(()) };
            let is_port_taken =
                cluster.iter().any(|node| node.log_since(0).is_ok_and(|log| log.contains("another process has it")));
            cluster.stop().await;
            // An existing cluster can't change ports, because its members have stored each other's addresses.
            if !is_port_taken || self.data_dir.is_some() || self.from.is_some() {
                return Err(exit_error);
            }
            let dir = cluster.dir().to_owned();
            fs::remove_dir_all(&dir)?;
            *cluster = self.prepare(&dir)?;
        }
        bail!("other programs take each port that is free; try again")
    }

    /// Builds and activates the module whenever a file is saved, until the user stops the command.
    async fn develop(&self, source: &Source, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut watched = WatchedFiles::default();
        watched.add(source.folder());
        self.settings.app_config.iter().for_each(|file| watched.add(file));
        let mut log = ModuleLog::from_now();
        let mut has_started = false;
        // The version that this process has activated.
        let mut running: Option<Bytes> = None;
        // The content of `--app-config` that the cluster is known to have.
        let mut configured = None;
        loop {
            let mut steps = Steps::begin();
            let built = steps.time("building", source.build(running.as_ref())).await;
            built.iter().flat_map(|build| &build.outside).for_each(|path| watched.add(path));
            source.outside_scripts().iter().for_each(|path| watched.add(path));
            let activated = match &built {
                Ok(build) if running.as_ref() == Some(&build.module) => {
                    step("it builds, and the nodes run this version already");
                    Ok(())
                }
                Ok(build) if has_started => update(self, cluster, build, &mut steps).await,
                Ok(build) => self.begin(cluster, build, &mut steps, &mut has_started).await,
                Err(error) => Err(anyhow!("{error:#}")),
            };
            match (activated, built) {
                (Ok(()), Ok(build)) => running = Some(build.module),
                (Err(error), _) => print_fault(&format!("{error:#}")),
                (Ok(()), Err(_)) => {}
            }
            if has_started && let Err(error) = configure(self, cluster, &mut configured).await {
                print_fault(&format!("{error:#}"));
            }
            while !watched.have_changed() {
                if has_started {
                    log.print_new_lines(cluster).await?;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            print_line("building");
        }
    }

    /// Starts the nodes with the first version that builds. If they already run another module, swaps to this version.
    async fn begin(
        &self,
        cluster: &mut Cluster,
        build: &Build,
        steps: &mut Steps,
        has_started: &mut bool,
    ) -> anyhow::Result<()> {
        check_module(&build.module, &self.settings, steps).await?;
        let starting = async {
            if let Some(backup) = self.from.as_deref().filter(|_| !has_data(cluster)) {
                restore(cluster, backup).await?;
                print_line("requests to other servers are held until you run `replicator fetches --release`");
            }
            self.start(cluster).await?;
            self.settings.found_running(cluster, &build.module).await
        };
        steps.time("starting the nodes", starting).await?;
        *has_started = true;
        let is_active = cluster.status(0).await?.module_sha256 == upload::hash(&build.module);
        let activated = if is_active { Ok(()) } else { update(self, cluster, build, steps).await };
        print_introduction(cluster, "").await?;
        print_page_address(cluster, &build.module);
        print_console_address(cluster, None).await?;
        print_line(format_args!(
            "\nReady after {steps}.\nSave a source file, and the nodes go on with what it says.\n"
        ));
        activated
    }
}

/// Restores the snapshot file `backup` into the first node's data directory. The other nodes replicate from it on
/// start.
async fn restore(cluster: &Cluster, backup: &Path) -> anyhow::Result<()> {
    let mut command = replicator_command()?;
    command.args(["snapshot", "restore"]).arg(backup).arg("--config").arg(&cluster[0].config);
    let output = finish(command).await?;
    if output.status.success() { Ok(()) } else { Err(anyhow!("{}", error_message(&output.stderr))) }
}

fn replicator_command() -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    clear_environment(command.as_std_mut());
    command.stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// Runs a command created by [`replicator_command`] to completion, and captures its output.
async fn finish(mut command: Command) -> anyhow::Result<Output> {
    command.output().await.context(PROGRAM_MISSING)
}

/// Returns the error message that a `replicator` command has printed.
fn error_message(stderr: &[u8]) -> String {
    String::from_utf8_lossy(stderr).trim().trim_start_matches("error: ").to_owned()
}
