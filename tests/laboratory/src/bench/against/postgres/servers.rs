//! Creates, starts and removes PostgreSQL servers on this machine.
//!
//! The servers listen only on 127.0.0.1, and require a random password, because their superuser can run programs.

use std::{
    fs::{self, File, Permissions},
    io::Write as _,
    os::unix::{
        fs::{PermissionsExt as _, chown},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, ensure};
use replicator_cluster::{free_ports, wait_until};
use rustix::process::{Signal, geteuid};

use super::connection::Connection;
use crate::bench::against::processes::{Processes, find_program};

/// Names of the servers and of their data folders. The first server is the primary.
const NAMES: [&str; 3] = ["primary", "standby1", "standby2"];

/// Non-default PostgreSQL settings. The buffers hold all data, and the WAL can grow without forcing a checkpoint.
const SETTINGS: &str = "
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 512MB
max_wal_size = 4GB
synchronous_standby_names = 'ANY 1 (*)'
";

/// SQL that counts the synchronous streaming standbys. Yields 0 if `synchronous_commit` or `fsync` isn't `on`.
const SYNCHRONOUS_STANDBYS: &str = "
select count(*) from pg_stat_replication where state = 'streaming' and sync_state = 'quorum'
  and current_setting('synchronous_commit') = 'on' and current_setting('fsync') = 'on'";

/// PostgreSQL's immediate shutdown signal. Unlike SIGKILL, it also stops child processes and frees shared memory.
const IMMEDIATE_SHUTDOWN: Signal = Signal::QUIT;

/// A PostgreSQL primary and two standbys. Dropping this stops them and deletes their data, but keeps their logs.
pub(crate) struct Servers {
    processes: Processes,
    /// The folder of PostgreSQL's programs.
    programs: PathBuf,
    dir: PathBuf,
    /// The uid and gid that the servers run as, if this process is root.
    owner: Option<(u32, u32)>,
    ports: Vec<u16>,
    password: String,
}

impl Servers {
    /// Creates `dir`, and starts the servers in it. The parent of `dir` must be private to this benchmark, because its
    /// permissions may be changed.
    pub(crate) async fn start(dir: &Path) -> anyhow::Result<Self> {
        let random = || getrandom::u64().context("no random bytes");
        let mut servers = Self {
            processes: Processes::default(),
            programs: find_program("postgres")?.canonicalize()?.with_file_name(""),
            dir: dir.to_owned(),
            owner: geteuid().is_root().then(find_unprivileged_user).transpose()?,
            ports: free_ports(NAMES.len())?,
            password: format!("{:016x}{:016x}", random()?, random()?),
        };
        servers.create_primary()?;
        servers.start_server(0)?;
        wait_until("PostgreSQL accepts connections", async || servers.connect().await).await?;
        for (index, name) in NAMES.into_iter().enumerate().skip(1) {
            let mut copy = servers.command("pg_basebackup");
            copy.args(["--host=127.0.0.1", "--username=postgres", "--port", &servers.ports[0].to_string()]);
            copy.args([
                "--pgdata",
                name,
                "--write-recovery-conf",
                "--checkpoint=fast",
                "--create-slot",
                "--slot",
                name,
            ]);
            run(copy.env("PGPASSWORD", &servers.password))?;
            servers.start_server(index)?;
        }
        let mut admin = servers.connect().await?;
        wait_until("PostgreSQL's standbys are synchronous", async || check_standbys(&mut admin).await).await?;
        Ok(servers)
    }

    /// Opens a connection to the primary.
    pub(crate) async fn connect(&self) -> anyhow::Result<Connection> {
        Connection::open(self.ports[0], &self.password).await
    }

    /// Returns the environment variables with which libpq and similar clients connect to the primary.
    pub(crate) fn client_variables(&self) -> [(&'static str, String); 4] {
        let (host, port, user) = ("127.0.0.1".to_owned(), self.ports[0].to_string(), "postgres".to_owned());
        [("PGHOST", host), ("PGPORT", port), ("PGUSER", user), ("PGPASSWORD", self.password.clone())]
    }

    /// Process id of each server's postmaster, the parent of its other processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.pids()
    }

    fn create_primary(&self) -> anyhow::Result<()> {
        fs::create_dir(&self.dir)?;
        fs::set_permissions(&self.dir, Permissions::from_mode(0o700))?;
        let password = self.dir.join("password");
        fs::write(&password, &self.password)?;
        if let Some((user, group)) = self.owner {
            fs::set_permissions(self.dir.join(".."), Permissions::from_mode(0o711))?;
            chown(&password, Some(user), Some(group))?;
            chown(&self.dir, Some(user), Some(group))?;
            run(self.command("postgres").arg("--version")).with_context(|| {
                format!(
                    "PostgreSQL refuses root, and user {user} can't run it in {}; give --data-dir a folder that all \
                     users may enter",
                    self.dir.display()
                )
            })?;
        }
        let flags = ["--pgdata", NAMES[0], "--username=postgres", "--auth=password", "--pwfile=password"];
        run(self.command("initdb").args(flags))?;
        let mut settings = File::options().append(true).open(self.dir.join(NAMES[0]).join("postgresql.conf"))?;
        Ok(settings.write_all(SETTINGS.as_bytes())?)
    }

    fn start_server(&mut self, index: usize) -> anyhow::Result<()> {
        let mut server = self.command("postgres");
        server.args(["-D", NAMES[index], "-p", &self.ports[index].to_string()]);
        // Set a parent-death signal, so that the server also stops if this process is killed.
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        #[cfg(target_os = "linux")]
        unsafe {
            server.pre_exec(|| Ok(rustix::process::set_parent_process_death_signal(Some(IMMEDIATE_SHUTDOWN))?));
        }
        self.processes.start(&mut server, &self.dir.join(format!("{}.log", NAMES[index])))
    }

    /// Builds a command for a PostgreSQL program. It has its own process group, so Ctrl-C doesn't reach it, and a
    /// cleared environment, so variables such as `PGHOSTADDR` can't redirect it to another server.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(&self.dir).env_clear().env("LC_ALL", "C").process_group(0);
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.processes.stop(IMMEDIATE_SHUTDOWN);
        for name in NAMES {
            let _ = fs::remove_dir_all(self.dir.join(name));
        }
    }
}

pub(super) async fn check_standbys(primary: &mut Connection) -> anyhow::Result<()> {
    let count = primary.query(SYNCHRONOUS_STANDBYS).await?.unwrap_or_default();
    ensure!(count == "2", "only {} of 2 standbys can confirm a commit", String::from_utf8_lossy(&count));
    Ok(())
}

/// Returns the uid and gid of `postgres` or `nobody`, because PostgreSQL refuses to run as root.
fn find_unprivileged_user() -> anyhow::Result<(u32, u32)> {
    let id = |flag, user| run(Command::new("id").args([flag, user])).ok()?.trim().parse().ok();
    let found = ["postgres", "nobody"].into_iter().find_map(|user| id("-u", user).zip(id("-g", user)));
    found.context("PostgreSQL refuses root, and `id` finds no user postgres or nobody; run this as another user")
}

/// Runs `command`, and returns its stdout. Blocks on purpose, so that cancellation can't remove a directory that is
/// still being written.
fn run(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("can't run {program}"))?;
    ensure!(output.status.success(), "{program} has failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
