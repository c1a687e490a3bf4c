//! Tests routes with one API in TypeScript and in Rust. The scripts in the folder `routes` are its clients.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, CommandOutput, Scenario, command_with, find_program, module, replicator, run, run_command, scenario,
    source,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

/// How long a command may take. The first build compiles the engine on a busy machine.
const STEP_MAX: Duration = Duration::from_secs(300);
/// Lets Node.js resolve "replicator" to the adapter.
const PACKAGE: &str = r#"{ "name": "replicator", "type": "module", "exports": "./adapter.mjs" }"#;

/// A copy of the folder `routes`, with migrations and packages.
struct Folder(PathBuf);

impl Folder {
    async fn new(s: &Scenario) -> Result<Self> {
        s.may_take(4);
        let folder = s.dir().join("notes");
        run(Path::new("cp"), [Path::new("-r"), &source().join("tests/e2e/tests/routes"), &folder], &[])
            .await?
            .exits(0)?;
        symlink(source().join("tests/modules/notes/migrations"), folder.join("migrations"))?;
        symlink(source().join("tests/tools/node_modules"), folder.join("node_modules"))?;
        fs::write(folder.join("package.json"), PACKAGE)?;
        Ok(Self(folder))
    }

    fn command(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::from(command_with(program, arguments, &[]));
        command.current_dir(&self.0).kill_on_drop(true);
        command
    }

    async fn run(&self, program: &Path, arguments: &[&str]) -> Result<CommandOutput> {
        run_command(self.command(program, arguments), STEP_MAX).await?.exits(0)
    }

    async fn build(&self) -> Result<PathBuf> {
        self.run(&replicator(), &["module", "build", "app.ts", "--out", "notes.wasm"]).await?;
        Ok(self.0.join("notes.wasm"))
    }
}

async fn start(s: &Scenario, module: &Path) -> Result<Cluster> {
    let secret = s.file("secret", "only-a-trial")?;
    let settings = format!(
        "allowed_origins = ['http://localhost:5173']\n\
         [[webhook]]\npath = '/api/paid'\nsignature = 'token'\nheader = 'x-sender'\nsecret_file = {secret:?}\n"
    );
    let mut cluster = s.prepare_with(1, 0, &settings).await?;
    cluster.start_all().await?;
    cluster.init(module, &[]).await?;
    Ok(cluster)
}

/// Runs `cases.mjs`, and checks that its secrets are in no data directory, snapshot or log output.
async fn check_cases(s: &Scenario, folder: &Folder, module: &Path, language: &str) -> Result<Cluster> {
    let cluster = start(s, module).await?;
    let program = replicator().display().to_string();
    let arguments = ["cases.mjs", &cluster[0].client_address, &program, language];
    let secrets = folder.run(&find_program("node")?, &arguments).await?.stdout;
    let requests = cluster.replicator(&["log", "requests", "--limit", "100000"]).await?.exits(0)?.stdout;
    ensure!(requests.contains("add_token") && !requests.contains("/api/"), "{requests}");
    let logged = cluster.replicator(&["log", "requests", "--limit", "100000", "-o", "json"]).await?.exits(0)?.stdout;
    fs::write(cluster.dir().join("requests"), logged)?;
    let [dir, snapshot] = [cluster.dir(), &cluster.dir().join("snapshot")].map(|path| path.display().to_string());
    cluster.replicator(&["snapshot", "save", &snapshot]).await?.exits(0)?;
    let texts = ["milk-and-honey", "a bug after the write"].map(|text| (text, true));
    for (text, is_expected) in texts.into_iter().chain(secrets.lines().map(|secret| (secret, false))) {
        let found =
            run(Path::new("grep"), ["-rlaF", "--exclude-dir=notes", "--exclude=*.wasm", "-e", text, &dir], &[]).await?;
        ensure!(found.stdout.is_empty() != is_expected, "{text}: {found:?}");
    }
    ensure!(cluster[0].log_since(0)?.contains("a bug after the write"), "the handler's log line is lost");
    Ok(cluster)
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn api_on_hono_serves_its_clients_and_logs_no_secret() {
    scenario(async |s| {
        let folder = Folder::new(s).await?;
        let cluster = check_cases(s, &folder, &folder.build().await?, "hono").await?;
        let requests = cluster.replicator(&["log", "requests", "-o", "json"]).await?.exits(0)?.json()?;
        let (entry, endpoint) = (requests["requests"][0]["log_index"].to_string(), &cluster[0].client_address);
        folder
            .run(&replicator(), &["replay", "--endpoints", endpoint, "--until", &entry, "--test", "first.test.ts"])
            .await?;
        // A recorded test expects another response than the cluster's, until its author removes the `not`.
        let recorded = folder.0.join("first.test.ts");
        fs::write(&recorded, fs::read_to_string(&recorded)?.replace(".not.toEqual(", ".toEqual("))?;
        folder.run(&replicator(), &["test"]).await.map(drop)
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn api_in_rust_serves_its_clients_and_logs_no_secret() {
    scenario(async |s| check_cases(s, &Folder::new(s).await?, &module("notes"), "rust").await.map(drop));
}

#[test]
#[ignore = "compiles the engine for TypeScript, and better-sqlite3: make test-all"]
fn random_requests_get_the_same_responses_as_on_node_js() {
    scenario(async |s| {
        let folder = Folder::new(s).await?;
        crate::typescript::build_better_sqlite3().await?;
        let cluster = start(s, &folder.build().await?).await?;
        let url = format!("http://{}", cluster[0].client_address);
        folder.run(&find_program("node")?, &["compare.mjs", &url]).await.map(drop)
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn keys_and_checks_hold_while_the_primary_is_killed_and_the_module_is_swapped() {
    scenario(async |s| {
        let folder = Folder::new(s).await?;
        let mut cluster = s.cluster(3, &module("notes")).await?;
        let mut client = folder.command(&find_program("node")?, &["retries.mjs", &replicator().display().to_string()]);
        let mut client = client.args(cluster.endpoints()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let ready = BufReader::new(client.stdout.take().context("no standard output")?).lines().next_line().await?;
        ready.context("the client has failed at healthy nodes")?;
        let versions = [s.next_version(&module("notes"))?, module("notes").display().to_string()];
        for round in 0..10 {
            if round % 3 == 1 {
                cluster.replicator(&["module", "activate", &versions[round / 3 % 2]]).await?.exits(0)?;
            }
            let primary = cluster.wait_primary().await?;
            let begun = cluster.wait_answers(primary).await?.last_log_index;
            cluster.wait_status(primary, "the client writes", |status| status.last_log_index > begun + 20).await?;
            cluster.kill(&[primary])?;
            cluster.wait_primary_among(&cluster.others(primary)).await?;
            cluster.restart(primary).await?;
        }
        let output = client.wait_with_output().await?; // Closes standard input.
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    });
}
