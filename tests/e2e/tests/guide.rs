//! Tests the guide for authors, `docs/guide`, and `replicator module new`: runs every command of the pages about
//! services as it is written there, in an empty folder and without a network.
//!
//! A `console` block has commands after `$ `, each followed by its expected output. `…` stands for any text, and on a
//! line of its own for any lines. A `diff` block is a change to the crate. `replicator demo` continues in the
//! background, and the `export` lines that it prints apply to the later commands. Other blocks aren't run.

mod accounts;
mod backup;
mod chat;
mod crates;
mod languages;
mod operations;
mod routes;
mod samples;
mod team;
mod typescript;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_tests::{
    CommandOutput, Scenario, cache_dir, command_with, replicator, run, run_command, scenario, source, wait_until_within,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, Command},
};

/// How long a command may take. Some of them build crates on a busy machine.
const STEP_MAX: Duration = Duration::from_secs(600);

/// What a demo suggests for the service that `module new` creates.
const HOW_TO_CALL: &str = "replicator call add --";

/// Follows the steps of the guide.
struct Reader<'a> {
    scenario: &'a Scenario,
    folder: PathBuf,
    environment: BTreeMap<String, String>,
    demo: Option<Child>,
    /// What the demo has printed to standard output.
    printed: Arc<Mutex<String>>,
}

impl<'a> Reader<'a> {
    /// Starts in an empty folder, with the programs in `PATH`, and with an offline cargo. This workspace has all crates
    /// that a service needs.
    fn new(s: &'a Scenario) -> Result<Self> {
        let folder = s.dir().join("work");
        fs::create_dir(&folder)?;
        let programs = replicator().parent().context("it lies in a folder")?.display().to_string();
        let path = std::env::var("PATH").context("there is no PATH")?;
        let environment = BTreeMap::from([
            ("PATH".to_owned(), format!("{programs}:{path}")),
            ("CARGO_NET_OFFLINE".to_owned(), "true".to_owned()),
            // Shares compiled dependencies between the crates of these tests.
            ("CARGO_BUILD_BUILD_DIR".to_owned(), cache_dir("guide").display().to_string()),
        ]);
        Ok(Self { scenario: s, folder, environment, demo: None, printed: Arc::default() })
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command_with(Path::new("bash"), ["-c", &format!("set -euo pipefail; {line}")], &[]);
        // Settings for this test's cargo must not affect the guide's commands.
        for key in ["CARGO_TARGET_DIR", "CARGO_BUILD_TARGET", "CARGO_ENCODED_RUSTFLAGS", "RUSTFLAGS"] {
            command.env_remove(key);
        }
        command.current_dir(&self.folder).envs(&self.environment).stdin(Stdio::null());
        let mut command = Command::from(command);
        command.kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str) -> Result<CommandOutput> {
        // Clusters of other tests need the cores more than a compiler does.
        run_command(self.command(&format!("renice -n 10 $$ >/dev/null; {line}")), STEP_MAX).await
    }

    /// Carries out all steps of a page.
    async fn read(&mut self, page: &str) -> Result<()> {
        let text = fs::read_to_string(source().join("docs/guide").join(page))?;
        for (kind, block) in blocks(&text) {
            match kind {
                "console" => {
                    for (command, expected) in steps(block) {
                        self.step(command, &expected).await.with_context(|| format!("{page}: $ {command}"))?;
                    }
                }
                "diff" => self.apply_diff(block).await.with_context(|| format!("{page}: the change"))?,
                _ => {}
            }
        }
        Ok(())
    }

    async fn step(&mut self, command: &str, expected: &[&str]) -> Result<()> {
        if let Some(folder) = command.strip_prefix("cd ") {
            self.folder.push(folder);
            ensure!(self.folder.is_dir(), "there is no {}", self.folder.display());
            return Ok(());
        }
        if command.starts_with("replicator demo") || command.starts_with("replicator dev") {
            self.start_demo(command).await?;
            return self.wait_printed(HOW_TO_CALL).await;
        }
        let CommandOutput { stdout, stderr, .. } = self.run(command).await?.exits(0)?;
        let printed = if command.contains("--vote") { stdout + &stderr } else { stdout };
        ensure!(
            is_printed(&printed.lines().collect::<Vec<_>>(), expected),
            "it printed\n{printed}\nand not\n{}",
            expected.join("\n")
        );
        Ok(())
    }

    async fn start_demo(&mut self, command: &str) -> Result<()> {
        // Only one demo at a time looks for free ports, because each tries the same ones first.
        self.scenario.turn()?;
        // Starts the command without a shell in between, so that it ends with this test.
        let mut child = self.command(&format!("exec {command}")).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no standard output")?).lines();
        self.demo = Some(child);
        let (mut told, printed) = (Vec::new(), self.printed.clone());
        let started = async {
            while let Some(line) = lines.next_line().await? {
                if line == "Ctrl-C ends it all." {
                    tokio::spawn(async move {
                        while let Ok(Some(line)) = lines.next_line().await {
                            lock(&printed).push_str(&line);
                        }
                    });
                    return Ok(());
                }
                told.push(line);
            }
            bail!("the demo ended")
        };
        tokio::time::timeout(STEP_MAX, started).await.context("the demo does not start")??;
        self.scenario.share();
        let exports: Vec<&str> = told.iter().filter_map(|line| line.trim().strip_prefix("export ")).collect();
        for (key, value) in exports.iter().flat_map(|line| line.split(' ')).filter_map(|word| word.split_once('=')) {
            let before = self.environment.get(key).cloned().unwrap_or_default();
            self.environment.insert(key.to_owned(), value.replace(&format!("${key}"), &before));
        }
        ensure!(self.environment.contains_key("REPLICATOR_ENDPOINTS"), "no endpoints: {told:?}");
        *lock(&self.printed) = told.concat();
        Ok(())
    }

    /// Waits until the demo has printed these words.
    async fn wait_printed(&self, words: &str) -> Result<()> {
        wait_until_within(STEP_MAX, &format!("the demo prints {words:?}"), async || {
            let printed = lock(&self.printed);
            ensure!(printed.contains(words), "it has printed: {printed}");
            Ok(())
        })
        .await
    }

    /// Interrupts the demo, like Ctrl-C.
    async fn end_demo(&mut self) -> Result<()> {
        let mut demo = self.demo.take().context("no demo runs")?;
        let pid = demo.id().context("the demo has ended")?;
        run(Path::new("kill"), ["-INT", &pid.to_string()], &[]).await?.exits(0)?;
        let ended = tokio::time::timeout(STEP_MAX, demo.wait()).await??;
        ensure!(ended.success(), "the demo ended with {ended}");
        Ok(())
    }

    async fn apply_diff(&self, diff: &str) -> Result<()> {
        let mut child = self.command("git apply --verbose -").stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().context("no standard input")?.write_all(diff.as_bytes()).await?;
        let done = child.wait_with_output().await?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }
}

fn lock(text: &Mutex<String>) -> MutexGuard<'_, String> {
    text.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The kind and content of each block of a page.
fn blocks(page: &str) -> Vec<(&str, &str)> {
    let mut parts = page.split("```");
    let mut blocks = Vec::new();
    while let (Some(_), Some(block)) = (parts.next(), parts.next()) {
        blocks.extend(block.split_once('\n'));
    }
    blocks
}

/// The commands of a block, each with its expected output.
fn steps(block: &str) -> Vec<(&str, Vec<&str>)> {
    let mut steps: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in block.lines() {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push((command, Vec::new())),
            (None, Some((_, expected))) => expected.push(line),
            (None, None) => {}
        }
    }
    steps
}

/// Whether a command's output is as expected. If none is given, any output is accepted.
fn is_printed(lines: &[&str], expected: &[&str]) -> bool {
    fn matches(lines: &[&str], expected: &[&str]) -> bool {
        match (lines, expected) {
            (_, ["…"]) | ([], []) => true,
            ([], ["…", rest @ ..]) => matches(&[], rest),
            ([_, more @ ..], ["…", rest @ ..]) => matches(lines, rest) || matches(more, expected),
            ([line, more @ ..], [wanted, rest @ ..]) => is_line(line, wanted) && matches(more, rest),
            _ => false,
        }
    }
    // The output may continue after the expected lines.
    expected.is_empty() || (0..=lines.len()).any(|len| matches(&lines[..len], expected))
}

fn is_line(line: &str, wanted: &str) -> bool {
    match wanted.split_once('…') {
        Some((start, end)) => line.len() >= start.len() + end.len() && line.starts_with(start) && line.ends_with(end),
        None => line == wanted,
    }
}

#[test]
fn expected_lines_may_contain_ellipses() {
    for (lines, expected, same) in [
        (&["a", "b"][..], &["a", "b"][..], true),
        (&["a", "b"], &["a"], true),
        (&["a", "b"], &["b"], false),
        (&["x", "y", "b 17"], &["…", "b …"], true),
        (&["b"], &["…", "b"], true),
        (&["x", "y"], &["…", "b"], false),
        (&[], &["a"], false),
        (&["a"], &[], true),
    ] {
        assert_eq!(is_printed(lines, expected), same, "{lines:?} {expected:?}");
    }
    assert_eq!(steps("$ one\n1\n…\n$ two\n"), [("one", vec!["1", "…"]), ("two", vec![])]);
    assert_eq!(blocks("text\n```console\n$ a\n```\n```\nb\n```\n"), [("console", "$ a\n"), ("", "b\n")]);
}

#[test]
#[ignore = "compiles services: make test-all"]
fn every_command_of_the_guide_works_as_described() {
    scenario(async |s| {
        s.may_take(8); // Builds a crate four times.
        let mut reader = Reader::new(s)?;
        reader.read("service.md").await?;
        samples::check_counter_samples(&reader).await?;
        reader.read("versions.md").await?;
        let description = reader
            .run("grep -ao 'app=my-app version=[ -~]*' target/wasm32-unknown-unknown/release/my_app.wasm")
            .await?;
        let described = description.exits(0)?.stdout;
        ensure!(described.contains("app=my-app version=0.2.0 schema=1 accepts_from=1"), "{described}");
        // A wrong answer of the running cluster becomes a test, which fails natively for the same reason.
        let case = "replicator replay --query value --test tests/value.rs --expect 18 && cargo test --test value";
        let tested = reader.run(case).await?.exits(101)?;
        ensure!(tested.stdout.contains(r#"left: "{\"ok\":17}""#), "{tested:?}");
        reader.end_demo().await?;
        Ok(())
    });
}

#[test]
#[ignore = "compiles services: make test-all"]
fn every_command_of_the_page_about_tables_works_as_described() {
    scenario(async |s| {
        s.may_take(6); // Builds a crate with SQLite three times.
        let mut reader = Reader::new(s)?;
        reader.read("tables.md").await?;
        // A recorded state with tables is restored natively.
        let case = "replicator replay --query notes --test tests/notes.rs --expect '[]' && cargo test --test notes";
        let tested = reader.run(case).await?.exits(101)?;
        ensure!(tested.stdout.contains("Buy tea"), "{tested:?}");
        // The template's client must be the one that the module describes.
        let wasm = "target/wasm32-unknown-unknown/release/notes.wasm";
        let generate = format!("replicator module client {wasm} --lang typescript --dir fresh");
        reader.run(&format!("{generate} && diff fresh/index.d.ts web/client/index.d.ts")).await?.exits(0)?;
        reader.end_demo().await
    });
}

#[test]
fn code_on_the_page_about_tables_is_from_the_shop() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let files = ["src/lib.rs", "src/collections.rs", "migrations/001_shop.sql"];
    let shop = files.map(|file| read(&format!("statemachine/examples/shop-tables/{file}"))).concat();
    // The shop has no backfill, so that example is a file which the service's tests run.
    let shop = shop + &read("statemachine/service/tests/service/tables/cents.sql");
    let page = read("docs/guide/tables.md");
    let code: Vec<_> = blocks(&page).into_iter().filter(|(kind, _)| ["rust", "sql"].contains(kind)).collect();
    assert!(code.len() >= 4);
    for part in code.iter().flat_map(|(_, block)| block.split('…')) {
        assert!(shop.contains(part.trim()), "the shop lacks: {part}");
    }
}

#[test]
fn bytes_module_builds_without_a_registry_and_runs_in_dev() {
    scenario(async |s| {
        let mut reader = Reader::new(s)?;
        let empty = s.dir().join("cargo");
        fs::create_dir(&empty)?;
        reader.environment.insert("CARGO_HOME".to_owned(), empty.display().to_string());
        reader.run("replicator module new --bytes plain").await?.exits(0)?;
        let tested = reader.run("cd plain && cargo test").await?.exits(0)?;
        ensure!(tested.stdout.contains("test result: ok. 3 passed"), "{tested:?}");
        reader.start_demo("replicator dev plain").await?;
        let status = reader.run("replicator status").await?.exits(0)?.stdout;
        ensure!(status.contains("plain"), "{status}");
        reader.end_demo().await
    });
}

#[test]
#[ignore = "compiles services: make test-all"]
fn dev_reloads_the_module_after_each_saved_change() {
    scenario(async |s| {
        s.may_take(4); // Builds a crate three times.
        let mut reader = Reader::new(s)?;
        reader.run("replicator module new mine").await?.exits(0)?;
        reader.start_demo("replicator dev mine").await?;
        reader.wait_printed(HOW_TO_CALL).await?;
        reader.run("replicator call add 3").await?.exits(0)?;
        let source = reader.folder.join("mine/src/lib.rs");
        let text = fs::read_to_string(&source)?;
        fs::write(&source, text.replace("fn value(", "fn value( this doesn't build"))?;
        reader.wait_printed("doesn't build").await?;
        ensure!(reader.run("replicator query value").await?.exits(0)?.stdout == "3\n", "the old version has stopped");
        fs::write(&source, text.replace("fn value(", "fn worth("))?;
        wait_until_within(STEP_MAX, "the new version runs", async || {
            let worth = reader.run("replicator query worth").await?.exits(0)?;
            ensure!(worth.stdout == "3\n", "the state was lost: {worth:?}");
            Ok(())
        })
        .await?;
        reader.run("replicator snapshot save backup").await?.exits(0)?;
        reader.end_demo().await?;
        reader.start_demo("replicator dev mine --from backup --data-dir data").await?;
        let worth = reader.run("replicator query worth").await?.exits(0)?;
        ensure!(worth.stdout == "3\n", "the backup's data is missing: {worth:?}");
        reader.end_demo().await?;
        ensure!(reader.folder.join("data/n1").is_dir(), "the data wasn't kept");
        Ok(())
    });
}

#[test]
#[ignore = "compiles services: make test-all"]
fn module_with_the_feature_calendar_runs_a_timer_at_the_time_of_its_zone() {
    const METHODS: &str = r#"
    fn plan(&mut self, cx: &mut Context) -> Result<i64, String> {
        let due_s = cx.now_ms() / 1_000 + 3;
        let local_s = (due_s + 19_800) % 86_400; // India is five and a half hours ahead.
        cx.at(&format!("{}:{}:{} Asia/Kolkata", local_s / 3_600, local_s / 60 % 60, local_s % 60), Timer::Ring {})?;
        Ok(due_s)
    }

    #[timer]
    fn ring(&mut self) {
        self.value += 1;
    }

    fn value("#;
    scenario(async |s| {
        s.may_take(4); // Builds a crate with the rules of all zones.
        let mut reader = Reader::new(s)?;
        reader.run("replicator module new mine").await?.exits(0)?;
        let changes =
            [("Cargo.toml", r#""allocator""#, r#""allocator", "calendar""#), ("src/lib.rs", "fn value(", METHODS)];
        for (file, old, new) in changes {
            let file = reader.folder.join("mine").join(file);
            fs::write(&file, fs::read_to_string(&file)?.replacen(old, new, 1))?;
        }
        reader.start_demo("replicator dev mine").await?;
        reader.wait_printed(HOW_TO_CALL).await?;
        let due_s: i64 = reader.run("replicator call plan").await?.exits(0)?.stdout.trim().parse()?;
        wait_until_within(STEP_MAX, "the timer has run", async || {
            let value = reader.run("replicator query value").await?.exits(0)?;
            ensure!(value.stdout == "1\n", "{value:?}");
            Ok(())
        })
        .await?;
        let list = reader.run("replicator timers -o json").await?.exits(0)?.json()?;
        ensure!(list["timers"][0]["due_us"] == (due_s + 86_400) * 1_000_000, "it isn't due a day later: {list}");
        reader.end_demo().await
    });
}

#[test]
#[ignore = "compiles services: make test-all"]
fn module_new_uses_an_existing_sdk_and_refuses_invalid_names() {
    scenario(async |s| {
        let reader = Reader::new(s)?;
        let sdk = source().join("statemachine/sdk").display().to_string();
        let made = reader.run(&format!("replicator module new mine --sdk '{sdk}' -o json")).await?.exits(0)?.json()?;
        ensure!(made["name"] == "mine" && made["sdk"] == sdk, "{made}");
        ensure!(!reader.folder.join("mine/statemachine").exists(), "it has a copy that it doesn't use");
        reader.run("cd mine && cargo check").await?.exits(0)?;

        let told = reader.run("replicator module new mine").await?.exits(2)?;
        told.complains_of(&["mine is there already", "another name"])?;
        reader.run("replicator module new Mine").await?.exits(2)?.complains_of(&["all lower case"])?;
        reader.run("replicator module new self").await?.exits(2)?.complains_of(&["choose another name"])?;
        reader.run("replicator module new nowhere/app").await?.exits(1)?.complains_of(&["can't make nowhere/app"])?;
        reader.run("replicator module new other --sdk .").await?.exits(2)?.complains_of(&["leave out --sdk"])?;
        ensure!(!reader.folder.join("other").exists(), "a refused command left a folder behind");
        Ok(())
    });
}

/// Only a real module can tell string literals from other text.
#[test]
#[ignore = "compiles services: make test-all"]
fn new_service_sends_secrets_only_where_its_author_has_put_them() {
    const SERVICE: &str = r#"
        use service::*;

        #[derive(Default, serde::Serialize, serde::Deserialize)]
        pub struct Notifier {}

        #[service(app = "notifier", schema = 1)]
        impl Notifier {
            fn notify(&mut self, cx: &mut Context, server: String, text: String) {
                let on_stack: [u8; 10] = text.as_bytes().try_into().unwrap();
                let request = Request::get(&format!("http://{server}/{text}?q={text}"))
                    .query(&[("key", "{secret:k}")])
                    .header("x-announced", &format!("{} {{secret:k}}", text.len()))
                    .secrets_in("x-announced")
                    .header("x-literal", "{secret:k}")
                    .header("x-heap", &text)
                    .header("x-stack", std::str::from_utf8(&on_stack).unwrap());
                cx.fetch(request, Timer::Sent {});
            }

            #[timer]
            fn sent(&mut self, _answer: &Answer) {}
        }
    "#;
    scenario(async |s| {
        s.may_take(4); // Builds a crate.
        let reader = Reader::new(s)?;
        reader.run("replicator module new notifier").await?.exits(0)?;
        fs::write(reader.folder.join("notifier/src/lib.rs"), SERVICE)?;
        reader.run("cd notifier && cargo build --release --target wasm32-unknown-unknown").await?.exits(0)?;
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let (host, key) = (server.local_addr()?.to_string(), s.file("key", "s3cret")?);
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ k = {key:?} }}\n");
        let mut cluster = s.prepare_with(1, 0, &settings).await?;
        cluster.start_all().await?;
        cluster.init(&reader.folder.join("notifier/target/wasm32-unknown-unknown/release/notifier.wasm"), &[]).await?;
        cluster.replicator(&["call", "notify", &host, "{secret:k}"]).await?.exits(0)?;
        let (head, _) = replicator_tests::read_http_request(&mut server.accept().await?.0).await?;
        let url = "GET /%7Bsecret:k%7D?q=%7Bsecret:k}&key=s3cret HTTP/1.1";
        for expected in
            [url, "x-literal: s3cret", "x-announced: 10 s3cret", "x-heap: {secret:k}", "x-stack: {secret:k}"]
        {
            ensure!(head.lines().any(|line| line == expected), "{expected} is missing: {head}");
        }
        Ok(())
    });
}
