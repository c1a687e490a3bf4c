//! Runs programs until they end.

use std::{
    io::{Seek as _, Write as _},
    path::Path,
    process::{Command, Output, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use replicator_cluster::clear_environment;
use serde_json::Value;

/// How long a command may take.
const COMMAND_MAX: Duration = Duration::from_secs(60);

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
    run_command(command.into(), COMMAND_MAX).await
}

/// Runs a command until it ends, for at most `max`.
pub async fn run_command(mut command: tokio::process::Command, max: Duration) -> Result<CommandOutput> {
    let what = format!("{:?}", command.as_std());
    let output = tokio::time::timeout(max, command.kill_on_drop(true).output()).await;
    let output = output.with_context(|| format!("`{what}` does not end"))?;
    let Output { status, stdout, stderr } = output.with_context(|| format!("can't start `{what}`"))?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(CommandOutput { what, code: status.code(), stdout: text(stdout), stderr: text(stderr) })
}
