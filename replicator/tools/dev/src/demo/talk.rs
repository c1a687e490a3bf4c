//! The chat conversation in the scripted demos. It runs the real chat client as child processes, and relies only on
//! their output.

use std::{
    cell::Cell,
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use replicator_cluster::{Cluster, clear_environment};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

use super::step;

/// Timeout for a chat process's next output line. Allows for an election.
const LINE_TIMEOUT: Duration = Duration::from_secs(20);

/// The accounts whose conversation the scripts show. Each has its name as password.
pub(super) const PEOPLE: [&str; 2] = ["alice", "bob"];
/// The account for visitors who open the demo in a browser. They find a message from [`HOST`], and can also register
/// other names.
pub(super) const GUEST: &str = "guest";
const HOST: &str = "host";

/// Installs both programs. With `--git`, Cargo ignores `.cargo/config.toml`, so the command sets SQLite's flags itself.
const INSTALL_COMMAND: &str =
    "LIBSQLITE3_FLAGS=SQLITE_ENABLE_MATH_FUNCTIONS cargo install --locked --git URL replicator chat";

/// Returns the path of the `chat` executable in the directory of the executable `replicator`.
fn find_chat_beside(replicator: &Path) -> anyhow::Result<PathBuf> {
    let chat = replicator.with_file_name("chat");
    ensure!(
        chat.is_file(),
        "{} is not there; install both programs with `{INSTALL_COMMAND}`, where URL is replicator's Git repository, or \
         run `make demo` in a checkout",
        chat.display()
    );
    Ok(chat)
}

/// Runs the `chat` command-line client, with its login state in the demo's directory.
pub(super) struct Chat {
    program: PathBuf,
    endpoints: String,
    tls: Option<PathBuf>,
    state_dir: PathBuf,
}

impl Chat {
    /// Locates the `chat` executable next to the current executable.
    pub(super) fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        let program = find_chat_beside(&std::env::current_exe()?)?;
        let endpoints = cluster.replica_endpoints().join(",");
        let tls = cluster.tls().map(Path::to_owned);
        Ok(Self { program, endpoints, tls, state_dir: cluster.dir().join("chat-logins") })
    }

    pub(super) async fn log_in(&self) -> anyhow::Result<()> {
        self.register_and_log_in(PEOPLE).await?;
        step("alice and bob have registered and logged in");
        Ok(())
    }

    async fn register_and_log_in(&self, people: [&str; 2]) -> anyhow::Result<()> {
        for user in people {
            self.run(user, &["register", user]).await?;
            self.run(user, &["login", user]).await?;
        }
        Ok(())
    }

    /// Creates the guest's account with a message in its mailbox. Fails if the account exists already.
    pub(super) async fn greet(&self) -> anyhow::Result<()> {
        self.register_and_log_in([GUEST, HOST]).await?;
        let text = "Welcome! Kill a node while you write to me: nothing is lost, and nothing comes twice.";
        self.run(HOST, &["send", GUEST, text]).await?;
        Ok(())
    }

    fn command(&self, user: &str, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        clear_environment(command.as_std_mut());
        command
            .env("CHAT_ENDPOINTS", &self.endpoints)
            .envs(self.tls.iter().map(|tls| ("CHAT_TLS", tls)))
            .env("CHAT_STATE_DIR", &self.state_dir)
            .env("CHAT_PASSWORD", user)
            .args(["-o", "json", "--user", user, "--deadline", "20"])
            .args(args)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Runs a command of the chat client as `user`, and parses the JSON that it prints.
    pub(super) async fn run(&self, user: &str, args: &[&str]) -> anyhow::Result<Value> {
        let done = self.command(user, args).output().await.context("can't start chat")?;
        let told = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        ensure!(done.status.success(), "chat {} failed for {user}: {told}", args.join(" "));
        serde_json::from_slice(&done.stdout).with_context(|| format!("chat {} printed no JSON", args.join(" ")))
    }

    /// Runs a command of the chat client that must fail, and returns its error.
    pub(super) async fn run_expecting_error(&self, user: &str, args: &[&str]) -> anyhow::Result<String> {
        let done = self.command(user, args).output().await.context("can't start chat")?;
        ensure!(!done.status.success(), "chat {} did not fail for {user}", args.join(" "));
        Ok(String::from_utf8_lossy(&done.stderr).trim().to_owned())
    }
}

/// A running chat command that prints a line of JSON for each message.
struct ChatProcess {
    command: Command,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    what: &'static str,
}

impl ChatProcess {
    fn start(mut command: Command, what: &'static str) -> anyhow::Result<Self> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take().context("no standard output")?;
        Ok(Self { command, child, lines: BufReader::new(stdout).lines(), what })
    }

    /// Returns the next line, or None at the end of the output.
    async fn next_line(&mut self) -> anyhow::Result<Option<String>> {
        let line = tokio::time::timeout(LINE_TIMEOUT, self.lines.next_line()).await;
        Ok(line.map_err(|_| anyhow!("{} printed nothing for {} s", self.what, LINE_TIMEOUT.as_secs()))??)
    }

    async fn next(&mut self) -> anyhow::Result<Value> {
        let line = self.next_line().await?;
        self.parse(line).await
    }

    /// Like [`ChatProcess::next`], but restarts `chat listen` if it has exited on its `--timeout`. The new process
    /// resumes after the last printed message.
    async fn next_or_restart(&mut self) -> anyhow::Result<Value> {
        let mut line = self.next_line().await?;
        if line.is_none() && self.child.wait().await?.success() {
            self.child = self.command.spawn()?;
            self.lines = BufReader::new(self.child.stdout.take().context("no standard output")?).lines();
            line = self.next_line().await?;
        }
        self.parse(line).await
    }

    async fn parse(&mut self, line: Option<String>) -> anyhow::Result<Value> {
        match line {
            Some(line) => serde_json::from_str(&line).with_context(|| format!("{} printed {line:?}", self.what)),
            None => {
                let mut told = String::new();
                if let Some(mut stderr) = self.child.stderr.take() {
                    let _ = tokio::io::AsyncReadExt::read_to_string(&mut stderr, &mut told).await;
                }
                bail!("{} ended too early: {}", self.what, told.trim())
            }
        }
    }
}

pub(super) fn number(value: &Value, key: &str) -> anyhow::Result<u64> {
    value[key].as_u64().with_context(|| format!("no {key} in {value}"))
}

/// A chat in which alice sends messages, and bob's client prints them.
pub(super) struct Conversation {
    /// bob's running `chat listen` command, which prints each message that he gets.
    listener: ChatProcess,
    sender: ChatProcess,
    typed: ChildStdin,
    /// How many messages were written to the input of alice's chat client, one per line.
    sent: usize,
    /// The message id of each acknowledged line.
    acknowledged: BTreeMap<usize, u64>,
    /// New texts of edited messages, by line number.
    edited: BTreeMap<usize, String>,
}

impl Conversation {
    pub(super) fn start(chat: &Chat) -> anyhow::Result<Self> {
        // The timeout ends the listener even if the demo is killed.
        let listener = ChatProcess::start(chat.command("bob", &["listen", "--timeout", "300"]), "bob's listener")?;
        let mut sender = ChatProcess::start(chat.command("alice", &["send", "bob", "--stdin"]), "alice's sender")?;
        let typed = sender.child.stdin.take().context("no standard input")?;
        Ok(Self { listener, sender, typed, sent: 0, acknowledged: BTreeMap::new(), edited: BTreeMap::new() })
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// The last acknowledged line, and its message id.
    pub(super) fn last(&self) -> anyhow::Result<(usize, u64)> {
        self.acknowledged.last_key_value().map(|(line, id)| (*line, *id)).context("nothing is acknowledged yet")
    }

    pub(super) async fn type_lines(&mut self, messages: usize) -> anyhow::Result<()> {
        let lines: String = (self.sent + 1..=self.sent + messages).map(|line| text(line) + "\n").collect();
        self.sent += messages;
        Ok(self.typed.write_all(lines.as_bytes()).await?)
    }

    /// Waits for `messages` acknowledgements. Returns the longest wait for any single acknowledgement.
    pub(super) async fn wait_acknowledged(&mut self, messages: usize) -> anyhow::Result<Duration> {
        let mut gap = Duration::ZERO;
        let mut before = Instant::now();
        for _ in 0..messages {
            let told = self.sender.next().await?;
            let line = usize::try_from(number(&told, "line")?)?;
            let doubled = self.acknowledged.insert(line, number(&told, "message_id")?);
            ensure!(doubled.is_none(), "line {line} was acknowledged twice");
            gap = gap.max(before.elapsed());
            before = Instant::now();
        }
        Ok(gap)
    }

    /// Sends messages sequentially while the future `other` runs. Returns the result of `other`, and the longest
    /// acknowledgement latency.
    pub(super) async fn send_during<T>(
        &mut self,
        other: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, Duration)> {
        let done = Cell::new(false);
        let other = async {
            let result = other.await;
            done.set(true);
            result
        };
        let talking = async {
            let mut longest = Duration::ZERO;
            while !done.get() {
                self.type_lines(1).await?;
                longest = longest.max(self.wait_acknowledged(1).await?);
            }
            anyhow::Ok(longest)
        };
        let (result, longest) = futures::future::join(other, talking).await;
        Ok((result?, longest?))
    }

    pub(super) fn record_edit(&mut self, line: usize, text: String) {
        self.edited.insert(line, text);
    }

    /// Ends the conversation, and checks that each message was acknowledged and reached bob's listener exactly once.
    /// Returns the expected `(id, text)` pairs of bob's mailbox.
    pub(super) async fn end(self) -> anyhow::Result<Vec<(u64, String)>> {
        let Self { mut listener, mut sender, typed, sent, acknowledged, edited } = self;
        drop(typed);
        let ended = sender.child.wait().await?;
        ensure!(ended.success(), "alice's sender ended with {ended}");
        ensure!(acknowledged.len() == sent, "{} of {sent} are acknowledged", acknowledged.len());
        step(&format!("all {sent} of alice's messages are acknowledged"));
        let (mut heard, mut messages) = (BTreeMap::new(), 0);
        while messages < sent {
            let told = listener.next_or_restart().await?;
            // Edits have an event type, new messages don't.
            if told["event"].is_null() {
                messages += 1;
                *heard.entry(number(&told, "id")?).or_insert(0_usize) += 1;
            }
        }
        let once = acknowledged.values().all(|id| heard.get(id) == Some(&1));
        ensure!(once && heard.len() == sent, "bob's listener missed messages, or showed some twice");
        step(&format!("bob's listener showed all {sent} as they came, each once"));
        let says = |line: usize| edited.get(&line).cloned().unwrap_or_else(|| text(line));
        Ok(acknowledged.iter().map(|(line, id)| (*id, says(*line))).collect())
    }
}

fn text(line: usize) -> String {
    format!("alice's line {line}")
}

/// Counts of acknowledged, lost, duplicated and unexpected chat messages.
#[derive(Default)]
pub(super) struct DeliveryReport {
    acknowledged: usize,
    lost: usize,
    doubled: usize,
    /// Messages in a mailbox that match no acknowledged message.
    unknown: usize,
}

impl DeliveryReport {
    pub(super) const fn holds(&self) -> bool {
        self.lost == 0 && self.doubled == 0 && self.unknown == 0
    }

    /// Compares a mailbox with the acknowledged messages.
    pub(super) fn check(
        &mut self,
        mailbox: &Value,
        acknowledged: impl IntoIterator<Item = (u64, String)>,
    ) -> anyhow::Result<()> {
        let mut texts: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for message in mailbox["messages"].as_array().context("no messages in the answer")? {
            texts.entry(message["text"].as_str().unwrap_or_default()).or_default().push(number(message, "id")?);
        }
        for (id, text) in acknowledged {
            self.acknowledged += 1;
            let found = texts.remove(text.as_str()).unwrap_or_default();
            self.lost += usize::from(!found.contains(&id));
            self.doubled += found.len().saturating_sub(1);
        }
        self.unknown += texts.len();
        Ok(())
    }
}

impl std::fmt::Display for DeliveryReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { acknowledged, lost, doubled, unknown } = self;
        write!(f, "acknowledged={acknowledged} lost={lost} doubled={doubled} unknown={unknown}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_chat_is_reported_with_the_install_command_of_the_manual() {
        let dir = tempfile::tempdir().unwrap();
        let error = find_chat_beside(&dir.path().join("replicator")).unwrap_err().to_string();
        assert!(error.contains(INSTALL_COMMAND), "{error}");
        let manual = include_str!("../../../../../docs/operations/installing.md");
        assert!(manual.lines().any(|line| line == INSTALL_COMMAND), "the manual has another command");
    }

    #[test]
    fn install_command_sets_the_sqlite_flags_of_a_checkout() {
        let config = include_str!("../../../../../.cargo/config.toml");
        let flags = config.lines().find_map(|line| line.strip_prefix("LIBSQLITE3_FLAGS = ")).unwrap().trim_matches('"');
        assert!(INSTALL_COMMAND.starts_with(&format!("LIBSQLITE3_FLAGS={flags} cargo ")), "a checkout sets {flags}");
    }
}
