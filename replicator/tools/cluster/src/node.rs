//! A node as a child process.

use std::{
    fs::{self, OpenOptions},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::{Proxy, clear_environment, wait_until};

/// A node's configuration and file paths, and its child process while running. Dropping it kills the process.
#[derive(Debug)]
pub struct NodeProcess {
    pub name: String,
    pub client_address: String,
    pub peer_address: String,
    /// The proxy at `peer_address`, if the other nodes reach this one through a proxy.
    pub link: Option<Proxy>,
    pub data_dir: PathBuf,
    /// Path of the configuration file.
    pub config: PathBuf,
    /// Path of the file to which the node's stderr is appended, across restarts.
    pub log: PathBuf,
    /// Path of the node's certificate, if it has one.
    pub tls: Option<PathBuf>,
    /// Peer address of an existing member through which this node joins the cluster.
    pub join: Option<String>,
    pub witness: bool,
    /// Path of the node's executable. A change takes effect at the next start.
    pub program: PathBuf,
    /// Extra environment variables for the node's process.
    pub environment: Vec<(String, String)>,
    /// The group id of the process, if it differs from this process's. Setting it needs root.
    pub group: Option<u32>,
    child: Option<Child>,
}

impl NodeProcess {
    /// Describes a node with its files in `dir`, and its client and peer addresses. If its name begins with `w`, it is
    /// a witness. Creates no files.
    pub fn new(program: &Path, dir: &Path, name: &str, [client_address, peer_address]: [String; 2]) -> Self {
        Self {
            name: name.to_owned(),
            client_address,
            peer_address,
            link: None,
            data_dir: dir.join(name),
            config: dir.join(format!("{name}.toml")),
            log: dir.join(format!("{name}.log")),
            tls: None,
            join: None,
            witness: name.starts_with('w'),
            program: program.to_owned(),
            environment: Vec::new(),
            group: None,
            child: None,
        }
    }

    /// Path of the file that injects clock skew: it holds the node's clock offset in seconds. No file means no skew.
    pub fn clock_file(&self) -> PathBuf {
        self.config.with_extension("clock")
    }

    /// Writes the configuration file, with `settings` as its last lines.
    pub fn configure<'a>(&self, peers: impl Iterator<Item = &'a Self>, settings: &str) -> Result<()> {
        let peers: String = peers
            .map(|peer| format!("    {{ name = \"{}\", peer_address = \"{}\" }},\n", peer.name, peer.peer_address))
            .collect();
        let Self { name, client_address, peer_address, .. } = self;
        // A JSON string is valid in TOML too, whatever characters the path contains.
        let quoted = |path: &Path| serde_json::Value::from(path.display().to_string());
        let data_dir = quoted(&self.data_dir);
        let tls = self.tls.as_deref().map(|tls| format!("\n[tls]\nidentity = {}\n", quoted(tls))).unwrap_or_default();
        let listens = self.link.as_ref().map(|link| format!("peer_listen_address = \"{}\"\n", link.target));
        let listens = listens.unwrap_or_default();
        let join = self.join.as_ref().map(|member| format!("join = \"{member}\"\n")).unwrap_or_default();
        let text = format!(
            "name = \"{name}\"\ndata_dir = {data_dir}\nclient_address = \"{client_address}\"\npeer_address = \"{peer_address}\"\n\
             {listens}{join}peers = [\n{peers}]\n{settings}{tls}"
        );
        fs::write(&self.config, text).with_context(|| format!("can't write {}", self.config.display()))
    }

    /// Starts the process with these flags and `--config`.
    pub fn start(&mut self, flags: &[&str]) -> Result<()> {
        ensure!(self.child.is_none(), "{} runs already", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&self.program);
        clear_environment(&mut command);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        // The node exits when its stdin closes, so it never outlives this process, even after a crash.
        command
            .args([if self.witness { "witness" } else { "node" }, "--exit-with-stdin", "--config"])
            .arg(&self.config)
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log);
        if let Some(group) = self.group {
            command.gid(group);
        }
        let child = command.spawn().context("can't start a node")?;
        if let Some(link) = &self.link {
            link.set_pid(child.id());
        }
        self.child = Some(child);
        Ok(())
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let Some(child) = &self.child else { bail!("{} doesn't run", self.name) };
        kill_process(Pid::from_child(child), signal).with_context(|| format!("can't signal {}", self.name))
    }

    /// Sends SIGKILL, without waiting for the process to exit.
    pub fn send_kill(&self) -> Result<()> {
        self.signal(Signal::KILL)
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub fn kill(&mut self) -> Result<()> {
        self.send_kill()?;
        self.reap();
        Ok(())
    }

    /// Kills the process if it is still running, and reaps it.
    pub(crate) fn reap(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Suspends the process with SIGSTOP, leaving its sockets open, and waits until all its threads have stopped. If
    /// this process dies meanwhile, the node's parent-death signal resumes the node, which then exits on its closed
    /// stdin.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        waitid(WaitId::Pid(Pid::from_child(self.child.as_ref().context("it runs")?)), WaitIdOptions::STOPPED)
            .with_context(|| format!("{} did not stop", self.name))?;
        Ok(())
    }

    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM, waits for the process to exit, and fails unless the exit code is 0.
    pub async fn shut_down(&mut self) -> Result<()> {
        self.signal(Signal::TERM)?;
        let status = self.wait_for_exit().await?;
        ensure!(status.success(), "{} ended with {status} after SIGTERM", self.name);
        Ok(())
    }

    /// Waits for the process to exit, without signalling it.
    pub async fn wait_for_exit(&mut self) -> Result<ExitStatus> {
        let Self { child, name, .. } = self;
        let Some(running) = child else { bail!("{name} doesn't run") };
        let status = wait_until(&format!("{name} ends"), async || running.try_wait()?.context("it runs")).await?;
        self.child = None;
        Ok(status)
    }

    /// Returns the exit status if the process has exited. `None` if it is running, was never started, or was already
    /// cleaned up, as by [`Self::kill`].
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
    }

    /// Returns true if the node has no running process. Discards the exit status of a process that has exited.
    pub fn has_ended(&mut self) -> bool {
        if self.exit_status().is_some() {
            self.child = None;
        }
        self.child.is_none()
    }

    /// Waits for the process to exit, and checks that its exit code is `code` and that its log after byte offset
    /// `since` contains all `words`. Returns that part of the log.
    pub async fn wait_for_exit_code(&mut self, code: i32, since: usize, words: &[&str]) -> Result<String> {
        let status = self.wait_for_exit().await?;
        let told = self.log_since(since)?;
        ensure!(status.code() == Some(code), "{} ended with {status}, not {code}: {told}", self.name);
        for word in words {
            ensure!(told.contains(word), "{} did not mention {word:?}: {told}", self.name);
        }
        Ok(told)
    }

    pub fn log_bytes(&self) -> usize {
        fs::metadata(&self.log).map_or(0, |meta| usize::try_from(meta.len()).unwrap_or(usize::MAX))
    }

    /// The node's log after byte `since`.
    pub fn log_since(&self, since: usize) -> Result<String> {
        let log = fs::read(&self.log)?;
        Ok(String::from_utf8_lossy(log.get(since..).unwrap_or_default()).into_owned())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.reap();
    }
}
