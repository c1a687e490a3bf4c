//! A copy of a node's data directory, like a snapshot of its disk, and the program that runs on it.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use replicator_environment::build_runtime;
use replicator_node::config::NodeConfig;
use replicator_storage::{Meta, NodeDir};
use tokio::runtime::Builder;

use super::{folder, host, threads, unsynced};
use crate::{
    events::{self, fail, tell},
    node::name,
    system::now_ns,
};

/// The unit in which files are copied. Blocks of zeros, which fill most of a log segment, become holes.
const BLOCK_BYTES: usize = 64 << 10;

/// A crash-consistent copy of a data directory.
///
/// All paths in this file are relative to the working directory, so [`unsynced`] doesn't track these writes.
pub(super) struct DirectoryCopy {
    /// The host of the original.
    pub(super) host: usize,
    pub(super) taken_ns: u64,
    /// The value of [`events::starts`] for `host` at `taken_ns`.
    starts: u64,
    pub(super) meta: Arc<Meta>,
    path: PathBuf,
}

impl DirectoryCopy {
    /// Copies the directory of a running node. The copy is atomic, because no other thread runs meanwhile.
    pub(super) fn take(host: usize) -> Self {
        let (taken_ns, starts) = (now_ns(), events::starts(host));
        let path = PathBuf::from(format!("{}-at-{taken_ns}", name(host)));
        copy_tree(Path::new(&name(host)), &path).expect("the directory can be copied");
        let meta = NodeDir::open_for_recovery(&path).expect("the copy is a data directory").meta();
        let copy = Self { host, taken_ns, starts, meta, path };
        tell(format!("{copy} is taken"));
        copy
    }

    pub(super) fn has_original_restarted(&self) -> bool {
        events::starts(self.host) != self.starts
    }

    /// True if the node had stored no membership yet.
    pub(super) fn is_blank(&self) -> bool {
        self.meta.members.is_empty()
    }

    /// True if the node was its cluster's only voter, and so needs no peer to serve clients.
    pub(super) fn is_lone_voter(&self) -> bool {
        !self.is_blank() && self.meta.members.iter().all(|member| member.voter == (member.disk == self.meta.disk))
    }

    /// Makes this copy the data directory of the host `at`, which must have none.
    pub(super) fn install(&self, at: usize) {
        copy_tree(&self.path, Path::new(&name(at))).expect("the directory can be copied");
    }
}

impl std::fmt::Display for DirectoryCopy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let members =
            self.meta.members.iter().map(|it| format!("{}{}", it.node, if it.voter { "" } else { " learns" }));
        let (seconds, members) = (self.taken_ns as f64 / 1e9 - 1.0, members.collect::<Vec<_>>().join(", "));
        write!(formatter, "{}'s copy of {seconds:.3} s [{members}]", name(self.host))
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        return fs::read_dir(from)?.try_for_each(|entry| {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))
        });
    }
    let (source, target) = (File::open(from)?, File::create(to)?);
    let (size, mut block, zeros) = (source.metadata()?.len(), vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    for offset in (0..size).step_by(BLOCK_BYTES) {
        let bytes = source.read_at(&mut block, offset)?;
        if block[..bytes] != zeros[..bytes] {
            target.write_all_at(&block[..bytes], offset)?;
        }
    }
    target.set_len(size)
}

/// Moves the data directory of a stopped node out of the way, as if its disk were unplugged.
pub(super) fn unplug_original(host: usize) {
    unsynced::forget(host);
    fs::rename(name(host), format!("{}-original", name(host))).expect("the node has a directory");
}

/// Undoes [`unplug_original`]. The host must have no data directory.
pub(super) fn plug_original(host: usize) {
    fs::rename(format!("{}-original", name(host)), name(host)).expect("the original was unplugged");
}

/// Starts a node with `config` on the host `at`. Returns a cell that gets the error with which the program exits.
pub(super) fn start(at: usize, config: NodeConfig) -> Arc<OnceLock<String>> {
    events::count_start(at);
    let exit = Arc::new(OnceLock::new());
    let shared = exit.clone();
    let run_node = async move || -> Result<String, Box<dyn std::error::Error>> {
        let node = replicator_server::start(config, host::environment(at)).await?;
        replicator_server::serve(node.clone()).await?;
        Ok(node.failed().await.to_string())
    };
    let run = move || {
        let runtime = build_runtime(&mut Builder::new_current_thread()).expect("the host lacks nothing");
        let why = runtime.block_on(run_node()).unwrap_or_else(|error| error.to_string());
        events::after(Duration::ZERO, at, move || {
            tell(format!("the copy exits: {why}"));
            kill(at);
            shared.get_or_init(|| why);
        });
        threads::wait(threads::Signal::Nothing, None);
    };
    if let Err(error) = threads::spawn(at, name(at), run) {
        fail(&format!("no thread: {error}"));
    }
    exit
}

/// Ends the program that runs on a copy, if it still runs.
pub(super) fn kill(at: usize) {
    host::crash(folder().expect("the cluster runs"), at, false);
}
