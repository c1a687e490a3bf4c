//! Tests the clients that `replicator module client` generates, in each language: they book seats while nodes are
//! killed. Each seat is booked once, and each event arrives once and in order. A scripted node then gives answers that
//! real nodes and proxies give only now and then. Each client also uploads a picture, and gets it back.
//!
//! `KILLS=20` kills more nodes than usual.

mod programs;
mod scripted_node;
mod street;

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_tests::{
    Address, Cluster, DEFAULT_TIMEOUT, Scenario, Way, module, number, replicator, run, run_command, scenario, source,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Child,
};

use self::{
    programs::{Programs, build, build_for, compile, typescript_compiler},
    scripted_node::ScriptedNode,
};

/// The program `watch`, which prints how many seats are free, and the address by which it reaches the nodes.
struct Watcher {
    address: Address,
    program: Child,
}

impl Watcher {
    /// Starts a program for each [`Way`] to the nodes.
    async fn start_all(s: &Scenario, programs: &Programs, cluster: &Cluster) -> Result<Vec<Self>> {
        let mut watchers = Vec::new();
        for way in Way::selected()? {
            let address = s.address_by(way, cluster, 0).await?;
            let program = programs.command("watch", &[&address.endpoints]).envs(address.environment()).spawn()?;
            watchers.push(Self { address, program });
        }
        Ok(watchers)
    }

    /// Checks that the program sees the last seat sold, and never more free seats than before.
    async fn sees_end(mut self) -> Result<()> {
        let way = self.address.way.name();
        let mut lines = BufReader::new(self.program.stdout.take().context("no output")?).lines();
        let mut free = 1_001;
        while free > 800 {
            let line = tokio::time::timeout(DEFAULT_TIMEOUT, lines.next_line()).await;
            let Some(line) = line.with_context(|| format!("{way}: nothing comes after {free}"))?? else {
                let mut told = String::new();
                self.program.stderr.take().context("no errors")?.read_to_string(&mut told).await?;
                bail!("{way}: it has ended after {free}: {told}");
            };
            let now = line.parse()?;
            ensure!(now < free, "{way}: {now} seats are free after {free}");
            free = now;
        }
        Ok(())
    }
}

/// Runs the program `check` on a cluster whose nodes are killed and restarted one after the other. Meanwhile, a program
/// for each [`Way`] to the nodes watches how many seats are free.
async fn holds(s: &Scenario, programs: &Programs) -> Result<()> {
    let mut cluster: Cluster = s.prepare(3).await?;
    cluster.start_all().await?;
    cluster.init(&module("hall"), &[]).await?;
    let watchers = Watcher::start_all(s, programs, &cluster).await?;
    let mut child = programs.command("check", &[&cluster.replica_endpoints().join(",")]).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let kills = usize::try_from(number("KILLS", 4))?.min(100);
    let (mut booked, mut killed, mut last) = (0, 0, String::new());
    while let Some(line) = lines.next_line().await? {
        (booked, last) = (booked + 1, line);
        if killed < kills && booked == (killed + 1) * 200 / (kills + 1) {
            // Every other time kills the primary.
            let victim = if killed % 2 == 0 { cluster.wait_primary().await? } else { killed % 3 };
            cluster[victim].kill()?;
            cluster.restart(victim).await?;
            killed += 1;
        }
    }
    let mut told = String::new();
    child.stderr.take().context("no errors")?.read_to_string(&mut told).await?;
    ensure!(
        child.wait().await?.success() && last == "all is well",
        "after {booked} lines, the last one {last:?}: {told}"
    );
    ensure!(killed == kills, "only {killed} nodes were killed");
    let ended = Instant::now();
    for watcher in watchers {
        let way = watcher.address.way.name();
        watcher.sees_end().await?;
        println!("{way} shows everything after {:.1} s", ended.elapsed().as_secs_f64());
    }
    cluster.verify().await?;
    Ok(())
}

/// Checks what the client makes of late, missing and compressed answers, and of those that come from a proxy.
async fn understands_answers(programs: &Programs) -> Result<()> {
    let node = ScriptedNode::start().await?;
    let at_once = "slow,slowly refused,slowly unavailable,cut,silent,blocked,misdirected,compressed,busy,late";
    let command = programs.command("answers", &[&node.address, at_once, "closed,again", "endless"]);
    let outcomes = run_command(command, Duration::from_secs(60)).await?.exits(0)?.stdout;
    let expected = "slow: ann\nslowly refused: refused\nslowly unavailable: ann\ncut: ann\nsilent: ann\n\
                    blocked: 403 Forbidden: Blocked by the proxy\nmisdirected: 421 Misdirected Request: unknown host\n\
                    compressed: ann\nbusy: ann\nlate: ann\nclosed: ann\nagain: ann\nendless: unanswered\n";
    ensure!(outcomes == expected, "{outcomes}");
    let mut repeated = node.calls();
    repeated.retain(|_, calls| *calls > 1);
    ensure!(
        repeated.keys().eq(["busy", "cut", "late", "silent", "slowly unavailable"]),
        "these were sent several times: {repeated:?}"
    );
    Ok(())
}

/// Installs the client's package into a folder of its own, with a copy of `answers.py`.
async fn install_python_client(s: &Scenario, programs: Programs) -> Result<Programs> {
    let python = programs.interpreter()?;
    let installed = s.dir().join("installed");
    let (package, to) = (programs.dir.display().to_string(), installed.display().to_string());
    let options = ["-m", "pip", "install", "--quiet", "--no-index", "--no-build-isolation", "--target", &to, &package];
    run(python, options, &[]).await?.exits(0)?;
    fs::copy(programs.dir.join("answers.py"), installed.join("answers.py"))?;
    Ok(Programs { dir: installed, ..programs })
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn python_client_books_each_seat_once() {
    scenario(async |s| {
        let programs = build(s, "python", &["answers", "check", "watch"]).await?;
        holds(s, &programs).await?;
        understands_answers(&install_python_client(s, programs).await?).await
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn typescript_client_books_each_seat_once() {
    scenario(async |s| {
        let programs = build(s, "typescript", &["check", "watch"]).await?;
        // The tests of the library and of the service worker, and the types in the library's comments.
        let tests = programs.dir.join("test");
        fs::create_dir(&tests)?;
        for file in fs::read_dir(source().join("replicator/tools/codegen/libraries/typescript/test"))? {
            let file = file?.path();
            fs::copy(&file, tests.join(file.file_name().context("a name")?))?;
        }
        fs::copy(source().join("replicator/web/src/http/pages/worker.js"), programs.dir.join("worker.js"))?;
        compile(programs.interpreter()?, &["--test", &tests.display().to_string()], &[]).await?;
        let [compiler, library] =
            [typescript_compiler(), source().join("replicator/tools/codegen/libraries/typescript")]
                .map(|path| path.display().to_string());
        compile(programs.interpreter()?, &[&compiler, "--project", &library], &[]).await?;
        holds(s, &programs).await
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn go_client_books_each_seat_once() {
    scenario(async |s| {
        let programs = build(s, "go", &["answers", "check", "watch"]).await?;
        // The library's own tests.
        let package = programs.dir.parent().context("a folder")?;
        let test = fs::read_to_string(source().join("replicator/tools/codegen/libraries/go/replicator_test.go"))?;
        fs::write(package.join("replicator_test.go"), test.replacen("package replicator", "package hall", 1))?;
        compile(Path::new("bash"), &["-c", &format!("cd '{}' && go test .", package.display())], &[]).await?;
        understands_answers(&programs).await?;
        holds(s, &programs).await
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn rust_client_books_each_seat_once() {
    scenario(async |s| {
        let programs = build(s, "rust", &["answers", "check", "watch"]).await?;
        understands_answers(&programs).await?;
        holds(s, &programs).await
    });
}

#[test]
#[ignore = "needs other languages, and compiles the engine for TypeScript: make test-all"]
fn picture_of_700_kb_goes_in_and_out_through_each_client() {
    scenario(async |s| {
        s.may_take(4);
        let (folder, in_typescript) = (source().join("tests/e2e/tests/clients/album"), s.dir().join("album-ts.wasm"));
        let command = ["module".as_ref(), "build".as_ref(), folder.as_path(), "--out".as_ref(), &in_typescript];
        run(&replicator(), command, &[]).await?.exits(0)?;
        for module in [module("album"), in_typescript] {
            // With this limit, the picture fits into a result only as base64, just as into a request.
            let cluster = s.cluster_with(1, &module, &["--output-bytes", "1048576"]).await?;
            for language in ["typescript", "python", "go", "rust"] {
                let programs = build_for(s, &module, language, &["picture"]).await?;
                let command = programs.command("picture", &[&cluster[0].client_address]);
                run_command(command, Duration::from_secs(60)).await?.exits(0)?;
            }
            cluster.replicator(&["call", "upload", "--picture", "AP8"]).await?.exits(0)?;
            let picture = cluster.replicator(&["query", "picture"]).await?.exits(0)?.json()?;
            ensure!(picture == serde_json::json!([0, 255]), "without `$base64`, the result is {picture}");
        }
        Ok(())
    });
}
