//! Runs the chat's example in Python with the commands of the chat's README, on accounts that `chat` has registered.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    DEFAULT_TIMEOUT, Scenario, chat, command_with, module, python, run, run_command, scenario, source,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

const FOLDER: &str = "statemachine/chat/python";
const PASSWORD: &str = "\u{fc}ber \u{ff21} secret";

/// A copy of the example, and the address of a node that runs the chat.
struct Example {
    dir: PathBuf,
    address: String,
    readme: String,
}

impl Example {
    fn new(s: &Scenario, address: &str) -> Result<Self> {
        let dir = s.dir().join("checkout");
        fs::create_dir_all(dir.join(FOLDER))?;
        fs::copy(source().join(FOLDER).join("example.py"), dir.join(FOLDER).join("example.py"))?;
        symlink(source().join("proto"), dir.join("proto"))?;
        let readme = fs::read_to_string(source().join("statemachine/chat/README.md"))?;
        Ok(Self { dir, address: address.to_owned(), readme })
    }

    /// The README's block of code that begins with these words, without its first line, which names the language.
    fn block(&self, start: &str) -> Result<&str> {
        let block = self.readme.split("```").find(|block| block.starts_with(start));
        Ok(block.and_then(|block| block.split_once('\n')).with_context(|| format!("no block has {start:?}"))?.1)
    }

    /// The README's commands, with `name` instead of alice. They use the environment of `tests/install.sh`, so
    /// `pip` only checks that it has the packages.
    fn command(&self, name: &str, password: &str) -> Result<Command> {
        let activate = python()?.with_file_name("activate");
        let script = self
            .block(&format!("bash\ncd {FOLDER}"))?
            .replace("python3 -m venv venv && . venv/bin/activate", &format!(". '{}'", activate.display()))
            .replace("pip install", "pip install --quiet --no-index")
            .replace("python example.py", "exec python example.py")
            .replace(" alice bob ", &format!(" {name} bob "));
        let environment = [("CHAT_PASSWORD", password), ("CHAT_ENDPOINTS", &self.address)];
        let mut command = Command::from(command_with(Path::new("bash"), ["-ec", script.as_str()], &environment));
        command.current_dir(&self.dir).stdin(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }

    /// Runs `chat`, and returns what it prints.
    async fn chat(&self, args: &[&str]) -> Result<String> {
        let state_dir = self.dir.join("state").display().to_string();
        let environment = [
            ("CHAT_ENDPOINTS", self.address.as_str()),
            ("CHAT_STATE_DIR", state_dir.as_str()),
            ("CHAT_PASSWORD", PASSWORD),
            ("CHAT_DEADLINE", "20"),
        ];
        Ok(run(&chat(), args, &environment).await?.exits(0)?.stdout)
    }

    /// Runs the example as `name`. bob must get its message, and it must print his answer as the README shows.
    async fn talks_to_bob(&self, name: &str, typed_name: &str, typed_password: &str) -> Result<()> {
        let mut child = self.command(typed_name, typed_password)?.stdout(Stdio::piped()).spawn()?;
        let mut stdout = BufReader::new(child.stdout.take().context("no standard output")?);
        let mut printed = String::new();
        timeout(DEFAULT_TIMEOUT, stdout.read_line(&mut printed)).await.context("the example sends nothing")??;
        let read = self.chat(&["read"]).await?;
        ensure!(read.contains(name) && read.contains("Hello from Python"), "after {printed:?}, bob reads {read:?}");

        self.chat(&["send", name, "Hello, Alice"]).await?;
        timeout(DEFAULT_TIMEOUT, stdout.read_to_string(&mut printed))
            .await
            .context("the example gets no message")??;
        ensure!(printed == self.block("text\nsent to")?, "the example prints {printed:?}");
        ensure!(child.wait().await?.success(), "the example has failed");
        Ok(())
    }
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn python_example_logs_in_sends_and_gets_a_message() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let example = Example::new(s, &cluster[0].client_address)?;
        for name in ["alice", "Zo\u{eb}", "bob"] {
            example.chat(&["register", name]).await?;
        }
        example.chat(&["login", "bob"]).await?;

        example.talks_to_bob("alice", "alice", PASSWORD).await?;
        // The same name and password from another keyboard.
        example.talks_to_bob("Zo\u{eb}", "\u{ff3a}oe\u{308}", "u\u{308}ber\u{a0}\u{ff21}\u{3000}secret").await?;

        // Full-width letters are replaced only in names, so this password is another one.
        let refused = run_command(example.command("alice", "\u{fc}ber A secret")?, DEFAULT_TIMEOUT).await?;
        refused.exits(1)?.complains_of(&["WRONG_PASSWORD"])?;
        Ok(())
    });
}
