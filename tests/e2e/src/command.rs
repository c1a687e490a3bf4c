//! Runs programs until they end.

use std::{
    io::{self, Seek as _, Write as _},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_cluster::clear_environment;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::progress::record_progress;

/// How long a command may run without printing anything.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The result of a command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The command line, for error messages.
    pub what: String,
    /// The exit code. None if a signal ended the program.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Checks the exit code.
    pub fn exits(self, code: i32) -> Result<Self> {
        let Self { what, stdout, stderr, .. } = &self;
        ensure!(
            self.code == Some(code),
            "`{what}` ended with {:?}, not {code}\nstdout: {stdout}\nstderr: {stderr}",
            self.code
        );
        Ok(self)
    }

    /// Checks that standard error contains all of `words`.
    pub fn complains_of(self, words: &[&str]) -> Result<Self> {
        for word in words {
            ensure!(self.stderr.contains(word), "`{}` did not mention {word:?}: {}", self.what, self.stderr);
        }
        Ok(self)
    }

    /// Standard output as JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("`{}` printed no JSON: {}", self.what, self.stdout))
    }
}

/// A command with these environment variables. All other `REPLICATOR_` and `CHAT_` variables of the test are removed.
pub fn command_with<S: AsRef<std::ffi::OsStr>>(
    program: &Path,
    args: impl IntoIterator<Item = S>,
    environment: &[(&str, &str)],
) -> Command {
    let mut command = Command::new(program);
    clear_environment(&mut command);
    command.args(args).envs(environment.iter().copied());
    command
}

/// Runs `program` until it ends, with this standard input, and with the environment of [`command_with`].
pub async fn run_with<S: AsRef<std::ffi::OsStr>>(
    program: &Path,
    args: impl IntoIterator<Item = S>,
    environment: &[(&str, &str)],
    input: &[u8],
) -> Result<CommandOutput> {
    // Uses a file as standard input, because a full pipe could block both programs.
    let mut file = tempfile::tempfile()?;
    file.write_all(input)?;
    file.rewind()?;
    run_from(program, args, environment, file.into()).await
}

/// Runs `program` until it ends, without standard input, and with the environment of [`command_with`].
pub async fn run<S: AsRef<std::ffi::OsStr>>(
    program: &Path,
    args: impl IntoIterator<Item = S>,
    environment: &[(&str, &str)],
) -> Result<CommandOutput> {
    run_from(program, args, environment, Stdio::null()).await
}

async fn run_from<S: AsRef<std::ffi::OsStr>>(
    program: &Path,
    args: impl IntoIterator<Item = S>,
    environment: &[(&str, &str)],
    input: Stdio,
) -> Result<CommandOutput> {
    let mut command = command_with(program, args, environment);
    command.stdin(input);
    run_command(command.into(), SILENCE_MAX).await
}

/// Runs a command until it ends. Fails if it prints nothing for `silence_max`.
pub async fn run_command(mut command: tokio::process::Command, silence_max: Duration) -> Result<CommandOutput> {
    let what = format!("{:?}", command.as_std());
    let child = command.kill_on_drop(true).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("can't start `{what}`"))?;
    let mut stdout = Pipe::new(child.stdout.take());
    let mut stderr = Pipe::new(child.stderr.take());
    let status = loop {
        let is_open = stdout.is_open() || stderr.is_open();
        tokio::select! {
            read = stdout.read(), if stdout.is_open() => read?,
            read = stderr.read(), if stderr.is_open() => read?,
            status = child.wait(), if !is_open => break status?,
            () = tokio::time::sleep(silence_max) => {
                let (seconds, stdout, stderr) = (silence_max.as_secs(), stdout.text(), stderr.text());
                bail!("`{what}` does not end, and has printed nothing for {seconds} s\nstdout: {stdout}\nstderr: {stderr}");
            }
        }
        record_progress();
    };
    Ok(CommandOutput { what, code: status.code(), stdout: stdout.text(), stderr: stderr.text() })
}

/// An output of a running command.
struct Pipe<R> {
    /// None after the command has closed the output.
    reader: Option<R>,
    bytes: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Pipe<R> {
    const fn new(reader: Option<R>) -> Self {
        Self { reader, bytes: Vec::new() }
    }

    const fn is_open(&self) -> bool {
        self.reader.is_some()
    }

    /// Waits for more bytes, or for the end of the output. Loses nothing if it is cancelled.
    async fn read(&mut self) -> io::Result<()> {
        if let Some(reader) = &mut self.reader
            && reader.read_buf(&mut self.bytes).await? == 0
        {
            self.reader = None;
        }
        Ok(())
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}
