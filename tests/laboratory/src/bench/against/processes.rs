//! Finds, starts and stops the server programs of the systems under comparison.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// Debian's directory of server programs, which isn't in every user's PATH.
const SERVER_FOLDER: &str = "/usr/sbin";

/// Installation hint for each server program, by executable name.
const INSTALLATION: [(&str, &str); 5] = [
    ("postgres", "in Debian, install the package postgresql; elsewhere, add the folder of its programs to PATH"),
    ("etcd", "in Debian, install the package etcd-server"),
    ("nats-server", "install the package nats-server of Debian 13 or later, or a release from nats.io"),
    ("valkey-server", "install the package valkey-server of Debian 13 or later, or of conda-forge, and add it to PATH"),
    ("node", "install a release from nodejs.org"),
];

/// Returns the path of an installed program, or an error that says how to install it.
pub(crate) fn find_program(name: &str) -> anyhow::Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut folders = env::split_paths(&path).chain([SERVER_FOLDER.into()]).chain(newest_postgres_folder());
    let program = folders.find_map(|folder| Some(folder.join(name)).filter(|program| program.is_file()));
    program.with_context(|| format!("{name} isn't installed: {}", installation_hint(name)))
}

/// Like [`find_program`], but also fails if the program's version is below `[major, minor]`.
pub(crate) fn find_version(name: &str, required: [u32; 2]) -> anyhow::Result<PathBuf> {
    let program = find_program(name)?;
    let output = Command::new(&program).arg("--version").output().with_context(|| format!("can't run {name}"))?;
    let ([major, minor], printed) = (required, String::from_utf8_lossy(&output.stdout));
    ensure!(
        parse_version(&printed) >= Some(required),
        "{name} {major}.{minor} or later is needed, but {} prints {:?}: {}",
        program.display(),
        printed.trim(),
        installation_hint(name)
    );
    Ok(program)
}

/// Returns the major and minor version in a text such as `nats-server: v2.10.27`.
fn parse_version(text: &str) -> Option<[u32; 2]> {
    let mut numbers = text.split_whitespace().find_map(|word| word.strip_prefix('v'))?.split('.');
    Some([numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?])
}

fn installation_hint(name: &str) -> &'static str {
    INSTALLATION.iter().find(|(program, _)| *program == name).map_or("", |(_, hint)| hint)
}

/// Returns the `bin` directory of the newest PostgreSQL server in Debian's layout, `/usr/lib/postgresql/VERSION/bin`.
fn newest_postgres_folder() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib/postgresql").ok()?.flatten().filter_map(|entry| {
        let version: u32 = entry.file_name().to_str()?.parse().ok()?;
        Some((version, entry.path().join("bin")))
    });
    folders.filter(|(_, folder)| folder.join("postgres").is_file()).max().map(|(_, folder)| folder)
}

/// Returns these processes and their children.
pub(crate) fn with_children(pids: &[u32]) -> Vec<u32> {
    let children = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?;
        pids.contains(&parent).then_some(pid)
    });
    pids.iter().copied().chain(children).collect()
}

/// Processes that are killed when this is dropped.
#[derive(Default)]
pub(crate) struct Processes(Vec<Child>);

impl Processes {
    /// Starts a process, whose output goes to the file `log`.
    pub(crate) fn start(&mut self, command: &mut Command, log: &Path) -> anyhow::Result<()> {
        let log = File::create(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.0.push(command.spawn().with_context(|| format!("can't start {}", command.get_program().display()))?);
        Ok(())
    }

    /// Process ids, in the order of the starts.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }

    pub(crate) fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.0[index].kill()?;
        self.0[index].wait()?;
        Ok(())
    }

    /// Sends `signal` to all running processes, and waits for them to exit.
    pub(crate) fn stop(&mut self, signal: Signal) {
        // A process that has only just started may still ignore the signal, so it is repeated.
        loop {
            self.0.retain_mut(|process| matches!(process.try_wait(), Ok(None)));
            if self.0.is_empty() {
                return;
            }
            for process in &self.0 {
                let _ = kill_process(Pid::from_child(process), signal);
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.stop(Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_end_when_they_are_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let mut processes = Processes::default();
        processes.start(Command::new("sleep").arg("600"), &folder.path().join("log")).unwrap();
        let process = PathBuf::from(format!("/proc/{}", processes.pids()[0]));
        assert!(process.exists());
        drop(processes);
        assert!(!process.exists());
    }

    #[test]
    fn versions_are_parsed_as_numbers() {
        let versions = ["nats-server: v2.9.10\n", "nats-server: v2.10.27", "v26.1.0", "unknown"].map(parse_version);
        assert_eq!(versions, [Some([2, 9]), Some([2, 10]), Some([26, 1]), None]);
    }

    #[test]
    fn missing_program_is_named() {
        let error = find_program("no-such-program").unwrap_err().to_string();
        assert!(error.starts_with("no-such-program isn't installed"), "{error}");
    }
}
