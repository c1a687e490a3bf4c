//! Follows `docs/guide/chat.md` in a copy of this checkout, which stands in for a clone after `make demo`.

use std::{fs, os::unix::fs::symlink, path::PathBuf, process::Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_tests::{CommandOutput, cache_dir, replicator, scenario, source};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout},
    time::timeout,
};

use super::{Reader, STEP_MAX, blocks, is_printed, steps};

/// The beginnings of the lines that `chat` prints at its start. Any other line that is no message reports trouble.
const GREETINGS: [&str; 2] = ["You are ", "/to NAME "];

/// An interactive `chat`, with the messages that it has shown.
struct OpenChat {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    messages: Vec<String>,
}

impl OpenChat {
    /// Starts `command`, and waits until it shows its first message.
    async fn open(reader: &Reader<'_>, command: &str) -> Result<Self> {
        let mut command = reader.command(&format!("exec {command} 2>&1"));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().context("no standard output")?).lines();
        let mut chat = Self { process, output, messages: Vec::new() };
        chat.read_messages(1).await?;
        Ok(chat)
    }

    /// Reads the output until the chat has shown `count` messages in all.
    async fn read_messages(&mut self, count: usize) -> Result<()> {
        while self.messages.len() < count {
            let Ok(Ok(Some(line))) = timeout(STEP_MAX, self.output.next_line()).await else {
                bail!("the chat has shown only {:?}", self.messages);
            };
            match line.split_once(" #") {
                // A star marks an earlier message that was unread.
                Some((_, message)) => self.messages.push(format!("#{}", message.trim_end_matches(" *"))),
                None => {
                    ensure!(GREETINGS.iter().any(|start| line.starts_with(start)), "the chat was disturbed: {line}")
                }
            }
        }
        Ok(())
    }
}

/// Copies the sources into a folder that keeps Cargo's files for the next run, and links the built programs into it.
async fn copy_checkout(reader: &Reader<'_>) -> Result<PathBuf> {
    let copy = cache_dir("guide/checkout");
    fs::create_dir_all(copy.join("target"))?;
    let (from, to) = (source().display().to_string(), copy.display().to_string());
    let clear = format!("find '{to}' -mindepth 1 -maxdepth 1 ! -name target -exec rm -r {{}} +");
    let files = "git ls-files -z --cached --others --exclude-standard";
    let fill = format!("cd '{from}' && {files} | tar -c --null --ignore-failed-read -T - | tar -x -C '{to}'");
    reader.run(&format!("{clear} && {fill}")).await?.exits(0)?;
    let programs = copy.join("target/debug");
    let _ = fs::remove_file(&programs);
    symlink(replicator().with_file_name(""), programs)?;
    Ok(copy)
}

#[test]
#[ignore = "compiles the chat: make test-all"]
fn changed_chat_is_compared_swapped_in_and_rolled_back_under_an_open_client() {
    scenario(async |s| {
        s.may_take(8); // Builds the chat with all its dependencies.
        let mut reader = Reader::new(s)?;
        reader.folder = copy_checkout(&reader).await?;
        // Other tests would wait for the lock of a shared folder.
        reader.environment.remove("CARGO_BUILD_BUILD_DIR");
        reader.environment.insert("CHAT_STATE_DIR".to_owned(), s.dir().join("logins").display().to_string());
        let page = fs::read_to_string(source().join("docs/guide/chat.md"))?;
        let (mut open_chat, mut shown) = (None, None);
        for (kind, block) in blocks(&page) {
            match kind {
                "diff" => reader.apply_diff(block).await?,
                "text" => shown = Some(block.lines().collect::<Vec<_>>()),
                _ => {}
            }
            for (command, expected) in steps(block) {
                if command.ends_with("replicator demo") {
                    reader.start_demo(command).await?;
                    reader.wait_printed("a message waits").await?;
                } else if let Some((key, value)) = command.strip_prefix("export ").and_then(|it| it.split_once('=')) {
                    reader.environment.insert(key.to_owned(), value.to_owned());
                } else if command == "chat --user bob" {
                    open_chat = Some(OpenChat::open(&reader, command).await?);
                } else {
                    let fails = expected.first().is_some_and(|line| line.starts_with("error: "));
                    let CommandOutput { stdout, stderr, .. } = reader.run(command).await?.exits(fails.into())?;
                    let printed = stdout + &stderr;
                    ensure!(is_printed(&printed.lines().collect::<Vec<_>>(), &expected), "$ {command}\n{printed}");
                }
            }
        }
        let (mut chat, shown) = open_chat.zip(shown).context("the page opens no chat, or doesn't say what it shows")?;
        chat.read_messages(shown.len()).await?;
        ensure!(chat.messages == shown, "the chat has shown {:?}", chat.messages);
        drop(chat.process.stdin.take());
        ensure!(timeout(STEP_MAX, chat.process.wait()).await??.success(), "the chat has ended with an error");
        reader.end_demo().await
    });
}
