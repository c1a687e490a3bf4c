//! Tests workflows: beside Node.js, across versions, and with vendors' libraries while primaries die.

use std::{env, fs, os::unix::fs::symlink, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, CommandOutput, Scenario, find_program, run, run_with, scenario, source, wait_until, wait_until_within,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use super::{Folder, STEP_MAX};

fn setting(variable: &str, default: u64) -> Result<u64> {
    Ok(env::var(variable).map_or(Ok(default), |text| text.parse())?)
}

/// Builds a module from this `app.ts`, and returns its path.
async fn build(app: &Folder, name: &str, code: &str) -> Result<String> {
    app.write("app.ts", code)?;
    app.run(&format!("module build --out {name}.wasm")).await?.exits(0)?;
    Ok(app.0.join(format!("{name}.wasm")).display().to_string())
}

async fn command(cluster: &Cluster, line: &str) -> Result<CommandOutput> {
    cluster.replicator(&Vec::from_iter(line.split(' '))).await
}

async fn json_of(cluster: &Cluster, line: &str) -> Result<Value> {
    command(cluster, &format!("{line} -o json")).await?.exits(0)?.json()
}

#[test]
fn waiting_run_outlasts_a_crash_and_executes_each_step_once() {
    scenario(async |s| {
        let app = Folder::new(s, "steps").await?;
        let code = r#"import { request, service, signal, sql, t, workflow } from "replicator";
            const go = signal("go", t.int);
            const add = (amount: number) => sql`update counter set value = value + ${amount} returning value`.one(t.int);
            const job = workflow({}, t.int, async (cx) => {
              add(100);
              await cx.sleep(1);
              add(20);
              return add(await cx.waitFor(go));
            });
            const begin = request({ id: t.string }, (cx, { id }) => void cx.start(job, {}, { id }));
            const tell = request({ id: t.string }, (cx, { id }) => void cx.signal(id, go, 3));
            export default service({ app: "steps", methods: { begin, tell }, workflows: { job } });"#;
        let mut cluster = s.cluster(1, Path::new(&build(&app, "steps", code).await?)).await?;
        command(&cluster, "call begin a").await?.exits(0)?;
        let runs = json_of(&cluster, "workflows").await?;
        ensure!(runs["waiting"] == 1 && runs["runs"][0]["id"] == "a", "{runs}");

        cluster[0].kill()?;
        cluster.restart(0).await?;
        command(&cluster, "call tell a").await?.exits(0)?;
        let run = wait_until("the run has a result", async || {
            let run = json_of(&cluster, "workflows --show a").await?;
            ensure!(run["result"].is_string(), "{run}");
            Ok(run)
        })
        .await?;
        ensure!(run["result"] == "123", "a step was lost or repeated: {run}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn runs_behave_as_in_node_js() {
    scenario(async |s| {
        let app = Folder::new(s, "workflows").await?;
        app.copy_in("workflows").await?;
        let arguments = [app.0.join("expected.mjs").display().to_string(), setting("WORKFLOW_SEEDS", 20)?.to_string()];
        app.write("expected.json", run(&find_program("node")?, arguments, &[]).await?.exits(0)?.stdout)?;
        app.run("test").await?.exits(0).map(drop)
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn no_version_strands_a_run_unasked() {
    scenario(async |s| {
        let app = Folder::new(s, "versions").await?;
        let plain = build(&app, "plain", &app.read("app.ts")?).await?;
        let code = r#"import { request, service, signal, sql, t, workflow } from "replicator";
            const go = signal("go", t.int);
            const job = workflow({}, t.int, async (cx) => { /* past */ return (await cx.waitFor(go)) /* future */; });
            const begin = request({ id: t.string }, (cx, { id }) => void cx.start(job, {}, { id }));
            const tell = request({ id: t.string }, (cx, { id }) => void cx.signal(id, go, 1));
            export default service({ app: "versions", methods: { begin, tell }, workflows: { job } });"#;
        let first = build(&app, "first", code).await?;
        let unfit = build(&app, "unfit", &code.replace("/* past */", "await cx.sleep(1);")).await?;
        let fit = build(&app, "fit", &code.replace("/* future */", "+ sql`select 41`.one(t.int)")).await?;
        let slow = build(&app, "slow", &code.replace("/* past */", "for (let i = 0; i < 2e7; i++);")).await?;
        let cluster = s.cluster(1, Path::new(&plain)).await?;
        command(&cluster, &format!("module activate --yes {first}")).await?.exits(0)?;
        let empty = s.dir().join("empty.sqlite").display().to_string();
        command(&cluster, &format!("export --file {empty}")).await?.exits(0)?;
        for id in ["a", "b", "c"] {
            command(&cluster, &format!("call begin {id}")).await?.exits(0)?;
        }
        command(&cluster, "module rollback --yes")
            .await?
            .exits(1)?
            .complains_of(&["3 waiting runs", "no workflows"])?;
        let file = s.dir().join("tables.sqlite").display().to_string();
        command(&cluster, &format!("export --file {file}")).await?.exits(0)?;
        for file in [file, empty] {
            command(&cluster, &format!("import --replace {file}")).await?.exits(1)?.complains_of(&["waiting runs"])?;
        }
        let place = r#"run "a" of job, step 1: app.ts:3: "#;
        command(&cluster, &format!("module activate --yes {unfit}")).await?.exits(1)?.complains_of(&[place])?;
        let compared = command(&cluster, &format!("module diff {unfit}")).await?.exits(0)?.stdout;
        ensure!(compared.contains("3 waiting runs") && compared.contains(place), "{compared}");

        let shows = async |id: &str, field: &str, words: &str| {
            wait_until(&format!("the {field} of {id} has {words:?}"), async || {
                let run = json_of(&cluster, &format!("workflows --show {id}")).await?;
                ensure!(run[field].as_str().is_some_and(|text| text.contains(words)), "{run}");
                Ok(())
            })
            .await
        };
        command(&cluster, &format!("module activate --strand-runs {unfit}")).await?.exits(0)?;
        command(&cluster, "call tell a").await?.exits(0)?;
        shows("a", "failure", place).await?;
        wait_until("the status warns", async || {
            let status = command(&cluster, "status").await?.stdout;
            ensure!(status.contains("keeps failing, and `replicator timers` says why"), "{status}");
            Ok(())
        })
        .await?;
        ensure!(command(&cluster, "timers").await?.stdout.contains("step 1: app.ts:3: "));
        command(&cluster, "workflows --end c").await?.exits(0)?;
        command(&cluster, &format!("module activate {fit}")).await?.exits(0)?;
        shows("a", "result", "42").await?;
        command(&cluster, &format!("module activate {slow}")).await?.exits(1)?.complains_of(&[r#"run "b""#, "fuel"])?;
        command(&cluster, "workflows --cancel b").await?.exits(0)?;
        shows("b", "status", "cancelled").await?;
        let delete = ["sql", "--write", "delete from rsm_runs"];
        cluster.replicator(&delete).await?.exits(1)?.complains_of(&["can only be read"])?;
        command(&cluster, &format!("module activate --yes {plain}")).await?.exits(0)?;
        cluster.replicator(&delete).await?.exits(0).map(drop)
    });
}

/// Copies the example, and runs its tests.
async fn checkout(s: &Scenario) -> Result<Folder> {
    let app = Folder::new(s, "checkout").await?;
    fs::remove_file(app.0.join("migrations/001_counter.sql"))?;
    for file in ["app.ts", "app.test.ts", "migrations/001_orders.sql"] {
        fs::copy(source().join("statemachine/examples/checkout").join(file), app.0.join(file))?;
    }
    symlink(source().join("tests/tools/node_modules"), app.0.join("node_modules"))?;
    app.check_types().await?;
    app.run("test").await?.exits(0)?;
    Ok(app)
}

/// Buys `count` times. Every tenth card will be declined.
async fn buy(cluster: &Cluster, count: u64) -> Result<()> {
    let card = |number| if number % 10 == 9 { "pm_card_chargeDeclined" } else { "pm_card_visa" };
    let call = |number| json!({ "buy": { "email": "ann@example.org", "card": card(number) } }).to_string() + "\n";
    let line = format!("call --stdin --user account:ann --endpoints {}", cluster.endpoints().join(","));
    let calls: String = (0..count).map(call).collect();
    run_with(&replicator_tests::replicator(), line.split(' '), &[], calls.as_bytes()).await?.exits(0).map(drop)
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn each_order_is_charged_once_through_kills_and_swaps() {
    scenario(async |s| {
        let (app, orders) = (checkout(s).await?, setting("WORKFLOW_RUNS", 100)?.next_multiple_of(100));
        let mut vendors = Command::new(find_program("node")?);
        vendors.arg(source().join("tests/e2e/tests/typescript/vendors.mjs")).kill_on_drop(true);
        let mut vendors = vendors.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(vendors.stdout.take().context("no output")?).lines();
        let ports = lines.next_line().await?.context("the servers have ended")?;
        let (stripe, resend) = ports.split_once(' ').context("no ports")?;
        let (mut code, mut settings) = (app.read("app.ts")?.replace("3 * DAY_MS", "2_000"), String::new());
        for (name, port, options) in [
            ("stripe", stripe, json!({ "protocol": "http", "host": "127.0.0.1", "port": stripe })),
            ("resend", resend, json!({ "baseUrl": format!("http://127.0.0.1:{resend}") })),
        ] {
            let (placeholder, file) = (format!("\"{{secret:{name}}}\""), s.file(name, format!("{name}-key"))?);
            code = code.replace(&placeholder, &format!("{placeholder}, {options}"));
            settings = format!("{settings}[[fetch_host]]\nhost = '127.0.0.1:{port}'\nsecret_files.{name} = {file:?}\n");
        }
        let first = build(&app, "first", &code).await?;
        let second = build(&app, "second", &code.replace("How was it?", "Did you like it?")).await?;
        let mut cluster = s.prepare_with(3, 0, &settings).await?;
        cluster.start_all().await?;
        cluster.init(Path::new(&first), &[]).await?;

        let activate = format!("module activate {second}");
        for change in [&activate, "module rollback", "erase", &activate, "workflows"] {
            buy(&cluster, orders / 10).await?;
            let primary = cluster.wait_primary().await?;
            cluster[primary].kill()?;
            cluster.restart(primary).await?;
            cluster.wait_all_serve().await?;
            buy(&cluster, orders / 10).await?;
            command(&cluster, change).await?.exits(0)?;
        }
        wait_until_within(STEP_MAX, "all runs have ended", async || {
            let runs = json_of(&cluster, "workflows --limit 1").await?;
            ensure!(runs["total"] == orders && runs["waiting"] == 0, "{runs}");
            Ok(())
        })
        .await?;

        drop(vendors.stdin.take());
        let report: Value = serde_json::from_str(&lines.next_line().await?.context("no report")?)?;
        println!("answers of the servers: {}", report["statuses"]);
        let paid = || (1..=orders).filter(|order| order % 10 != 0);
        for (kind, prefix) in [("charges", ""), ("mails", "Order ")] {
            let once: Value = paid().map(|order| (format!("{prefix}{order}"), 1)).collect();
            ensure!(report[kind] == once, "{kind}: {}", report[kind]);
        }
        let right = "select 'right: ' || count(*) || '.' from orders where iif(id % 10, 'succeeded,asked', 'declined') \
            = (select group_concat(event) from history where order_id = id)";
        let rows = cluster.replicator(&["sql", right]).await?.exits(0)?.stdout;
        ensure!(rows.contains(&format!("right: {orders}.")), "{rows}");
        cluster.verify().await.map(drop)
    });
}

#[test]
fn code_in_the_guide_is_from_the_example() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let example =
        ["app.ts", "app.test.ts"].map(|file| read(&format!("statemachine/examples/checkout/{file}"))).concat();
    let page = read("docs/guide/workflows.md");
    let blocks = Vec::from_iter(page.split("```").filter_map(|block| block.strip_prefix("ts\n")));
    assert!(!blocks.is_empty());
    for part in blocks.iter().flat_map(|block| block.split('…')) {
        assert!(example.contains(part.trim()), "the example lacks: {part}");
    }
}
