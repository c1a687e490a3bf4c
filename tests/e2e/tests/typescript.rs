//! Tests the commands for services in TypeScript: `module new --typescript`, `module build`, `test` and `dev`. They run
//! with an empty `PATH`, so they can't use Rust or Node.js.

#[path = "typescript/events.rs"]
mod events;
#[path = "typescript/faults.rs"]
mod faults;
#[path = "typescript/swaps.rs"]
mod swaps;
#[path = "typescript/workflows.rs"]
mod workflows;

use std::{
    env,
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use replicator_client::Consistency;
use replicator_tests::{
    CommandOutput, Scenario, command_with, find_program, python, replicator, run, run_command, scenario, source,
    wait_until, wait_until_within,
};
use serde_json::{Value, json};
use tokio::process::Command;

/// How long a command may take. The first one compiles the engine on a busy machine.
const STEP_MAX: Duration = Duration::from_secs(300);

/// The folder of a service.
struct Folder(PathBuf);

impl Folder {
    /// Makes a folder by `module new --typescript`.
    async fn new(s: &Scenario, name: &str) -> Result<Self> {
        s.may_take(4);
        Self(s.dir().to_owned()).run(&format!("module new --typescript {name}")).await?.exits(0)?;
        Ok(Self(s.dir().join(name)))
    }

    /// Replaces the service by one of the folder beside this file.
    async fn copy_in(&self, fixture: &str) -> Result<()> {
        fs::remove_dir_all(self.0.join("migrations"))?;
        let fixture = source().join("tests/e2e/tests/typescript").join(fixture);
        run(Path::new("cp"), [Path::new("-rT"), &fixture, &self.0], &[]).await?.exits(0).map(drop)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::from(command_with(&replicator(), line.split(' '), &[("PATH", "")]));
        command.current_dir(&self.0).kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str) -> Result<CommandOutput> {
        run_command(self.command(line), STEP_MAX).await
    }

    fn read(&self, file: &str) -> Result<String> {
        Ok(fs::read_to_string(self.0.join(file))?)
    }

    /// Saves a file at once, as editors do.
    fn write(&self, file: &str, content: impl AsRef<[u8]>) -> Result<()> {
        fs::write(self.0.join(".new"), content)?;
        Ok(fs::rename(self.0.join(".new"), self.0.join(file))?)
    }

    async fn check_types(&self) -> Result<()> {
        let tsc = source().join("tests/tools/node_modules/typescript/bin/tsc");
        run(&find_program("node")?, [&tsc, Path::new("-p"), &self.0], &[]).await?.exits(0).map(drop)
    }
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn new_service_passes_its_tests_and_builds_to_the_same_bytes_anywhere() {
    scenario(async |s| {
        let app = Folder::new(s, "mine").await?;
        app.check_types().await?;
        let tested = app.run("test -o json").await?.exits(0)?.json()?;
        ensure!(tested["passed"] == 2 && tested["failed"] == 0, "{tested}");
        let built = app.run("module build -o json").await?.exits(0)?.json()?;
        app.run("module check target/mine.wasm --requests 200").await?.exits(0)?;

        // The same sources in another place, as Windows saves them.
        let moved = Folder(s.dir().join("größer als"));
        fs::rename(&app.0, &moved.0)?;
        for file in ["app.ts", "migrations/001_counter.sql"] {
            let text = format!("\u{feff}{}", moved.read(file)?.replace('\n', "\r\n"));
            moved.write(file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())?;
        }
        let again = moved.run("module build app.ts --out other.wasm -o json").await?.exits(0)?.json()?;
        ensure!(again["sha256"] == built["sha256"], "{built} {again}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn mistakes_are_named_with_their_lines() {
    scenario(async |s| {
        let app = Folder::new(s, "mine").await?;
        let text = app.read("app.ts")?;
        for (line, words) in [
            ("const a: = 1;", &["app.ts:2:", "SyntaxError"][..]),
            ("import fs from 'node:fs'; fs.open();", &["app.ts:2:", "Node.js", "tables"]),
            ("import { nope } from 'replicator'; nope();", &["app.ts:2: replicator doesn't export nope"]),
            ("import 'left-pad';", &["app.ts:2:", "npm install left-pad"]),
            ("setTimeout(() => {}, 1);", &["app.ts:2:", "setTimeout"]),
            ("import 'replicator/test';", &["app.ts:2:", "only tests"]),
        ] {
            app.write("app.ts", format!("\n{line}\n{text}"))?;
            app.run("module build").await?.exits(1)?.complains_of(words)?;
        }

        // The compiler joins lines, moves the values of fields, and adds functions of its own.
        let tsconfig = app.read("tsconfig.json")?;
        app.write("old.cjs", "exports.fail = () =>\n  exports.a.b;")?;
        for (code, target, place) in [
            ("interface A {\n}\nString('😀',\n  [1]\n    .map(nope),\n  2);", "esnext", "app.ts:5: Reference"),
            ("class A {\n  constructor() {}\n  b() {}\n  c = nope();\n}\nnew A();", "es2020", "app.ts:4: Reference"),
            ("class A {\n  @(() => {}) b() {\n    nope();\n  }\n}\nnew A().b();", "esnext", "app.ts:3: Reference"),
            ("type A = 1;\n\nconst b = /(/;", "esnext", "app.ts:3: SyntaxError"),
            ("import old = require('./old.cjs');\nold.fail();", "esnext", "old.cjs:2: TypeError"),
            ("\nimport { nope } from './old.cjs'; [nope];", "esnext", "app.ts:2: old.cjs doesn't export nope"),
        ] {
            app.write("tsconfig.json", tsconfig.replacen("esnext", target, 1))?;
            app.write("app.ts", format!("{code}\n{text}"))?;
            app.run("module build").await?.exits(1)?.complains_of(&[place])?;
        }

        let remembering = text.replace("      return value;", "      seen.push(amount); return value;");
        app.write("app.ts", remembering + "const seen: number[] = [];")?;
        let checked = app.run("module check app.ts --requests 100").await?.exits(0)?.stdout;
        ensure!(checked.contains("requests change variables: app.ts: seen"), "{checked}");
        let timed = text
            .replace("      return value;", "      cx.after(1, late, {}); return value;")
            .replace("  events:", "  timers: { late }, events:");
        let late = r#"import { timer } from "replicator"; const late = timer({}, () => { throw new Error("oh"); });"#;
        app.write("app.ts", format!("{late}\n{timed}"))?;
        let checked = app.run("module check app.ts --requests 400").await?.exits(0)?.stdout;
        ensure!(checked.contains("Correct this timer") && checked.contains("app.ts:1:"), "{checked}");
        app.write("app.ts", text.replace("select value", "select worth"))?;
        let checked = app.run("module check app.ts --requests 100").await?.exits(1)?.stdout;
        ensure!(checked.contains("app.ts:19: ") && checked.contains("no such column: worth"), "{checked}");

        app.run("module build").await?.exits(1)?.complains_of(&["app.ts:19: ", "worth"])?;
        app.write("migrations/002_bad.sql", "create tabel a (b);")?;
        app.run("module build").await?.exits(1)?.complains_of(&["002_bad.sql", "tabel"])?;
        fs::remove_file(app.0.join("migrations/002_bad.sql"))?;

        let failing = r#"import { expect, start, test } from "replicator/test"; import app from "./app";
            test("differs", () => expect({ a: [1, 2] }).toEqual({ a: [1, 3] }));
            test("faults", async () => { await start(app).anonymous.value(); });
            test("forgets", () => { start(app).anonymous.add({ amount: 1 }); });
            test("hangs", () => new Promise(() => {}));
            test("passes", () => console.log("hello"));"#;
        app.write("more.test.ts", failing)?;
        let tested = app.run("test more.test.ts -o json").await?.exits(1)?.json()?;
        let expected = [
            ("a[1]: got 2, expected 3", json!(2)),
            ("worth", json!(3)),
            ("await", json!(4)),
            ("nothing will", json!(null)),
        ];
        for (at, (words, line)) in expected.into_iter().enumerate() {
            let failure = &tested["tests"][at]["failure"];
            ensure!(failure["message"].to_string().contains(words) && failure["line"] == line, "{failure}");
        }
        ensure!(tested["passed"] == 1 && tested["tests"][4]["logs"] == json!(["hello"]), "{tested}");
        app.run("test --name passes").await?.exits(0)?;
        app.run("test --name unheard-of").await?.exits(1)?.complains_of(&["no test has"]).map(drop)
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn out_of_fuel_names_the_line_and_the_statement() {
    scenario(async |s| {
        let app = Folder::new(s, "endless").await?;
        app.copy_in("endless").await?;
        let statement = "count (work.ts:35), in the statement: \
            with recursive n(i) as (select ? union all select i + 1 from n) select count(*) from n";
        let expected = [
            ("loop", "nextWorkday (work.ts:5)"),
            ("arithmetic", "withoutCalls (work.ts:10)"),
            ("regex", "backtrack (work.ts:13)"),
            ("sort", "work.ts:17"),
            ("library", "inLibrary (work.ts:24)"),
            ("job", "afterAwait (work.ts:29)"),
            ("statement", statement),
            ("report", statement),
        ];
        let tested = app.run("test").await?.exits(1)?.stdout;
        for (name, site) in expected {
            let result = tested.split("app.test.ts: ").find(|result| result.starts_with(name));
            ensure!(result.is_some_and(|text| text.contains(&format!("out of fuel in {site}"))), "{name}: {tested}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn rows_as_json_equal_the_json_of_rows_as_objects() {
    scenario(async |s| {
        let app = Folder::new(s, "rows").await?;
        app.copy_in("rows").await?;
        app.check_types().await?;
        let tested = app.run("test").await?.exits(0)?.stdout;
        ensure!(tested.ends_with("2 passed, 0 failed\n"), "{tested}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn tests_control_users_time_fetches_and_webhooks() {
    scenario(async |s| {
        let app = Folder::new(s, "desk").await?;
        app.copy_in("desk").await?;
        app.check_types().await?;
        let tested = app.run("test").await?.exits(0)?.stdout;
        ensure!(tested.ends_with("6 passed, 0 failed\n"), "{tested}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn engine_passes_its_own_tests() {
    scenario(async |s| {
        s.may_take(4);
        Folder(source()).run("test statemachine/typescript/tests").await?.exits(0).map(drop)
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn random_statements_have_the_same_outcomes_as_in_plain_sqlite() {
    scenario(async |s| {
        s.may_take(4);
        let app = Folder(source().join("tests/e2e/tests/typescript/judge"));
        let module = s.dir().join("judge.wasm");
        app.run(&format!("module build app.ts --out {}", module.display())).await?.exits(0)?;
        run_judge(s, &module).await
    });
}

/// `make judge` runs this test with a module that has SQLite's assertions.
#[test]
#[ignore = "needs other languages: make test-all"]
fn random_statements_in_rust_have_the_same_outcomes_as_in_plain_sqlite() {
    scenario(async |s| {
        s.may_take(4);
        run_judge(s, &env::var_os("JUDGE_MODULE").map_or_else(|| replicator_tests::module("judge"), PathBuf::from))
            .await
    });
}

async fn run_judge(s: &Scenario, module: &Path) -> Result<()> {
    let (cluster, script) = (s.cluster(1, module).await?, source().join("tests/e2e/tests/typescript/judge/judge.py"));
    let seeds = env::var("JUDGE_SEEDS").unwrap_or_else(|_| "1".to_owned());
    let mut judge = Command::from(command_with(&python()?, [script, replicator()], &[]));
    judge.arg(&cluster[0].client_address).arg(seeds).arg(s.next_version(module)?).arg(module);
    run_command(judge, STEP_MAX).await?.exits(0).map(drop)
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn refusal_that_has_changed_nothing_is_a_reply_and_no_trap() {
    scenario(async |s| {
        let (app, module) = (Folder(source().join("statemachine/typescript/tests/refusals")), s.dir().join("app.wasm"));
        app.run(&format!("module build app.ts --out {}", module.display())).await?.exits(0)?;
        let script = source().join("tests/e2e/tests/typescript/refusals.mjs");
        run(&find_program("node")?, [script, module], &[]).await?.exits(0).map(drop)
    });
}

#[test]
fn tables_timers_live_queries_and_topics_outlast_a_swap_and_a_failover() {
    scenario(async |s| {
        s.may_take(4);
        let module = s.dir().join("first.wasm");
        let build = format!("module build statemachine/typescript/tests/app.ts --out {}", module.display());
        Folder(source()).run(&build).await?.exits(0)?;
        let next = s.next_version(&module)?;
        let mut cluster = s.cluster(3, &module).await?;
        let client = cluster.client()?;
        let session = client.open_session(None).await?;
        let call = async |request: Value| {
            anyhow::Ok(serde_json::from_slice::<Value>(&session.execute(request.to_string()).await?.response)?)
        };

        let refusal = client.subscribe(None, ["account:Ann"], None).established().await.err();
        ensure!(format!("{refusal:?}").contains("account:Ann"), "a private topic isn't refused: {refusal:?}");
        let mut events = client.subscribe(None, ["items"], None);
        events.established().await?;
        let mut names = client.watch(r#"{"names": {}}"#, None);
        ensure!(names.next().await.context("the live query has ended")??.response == r#"{"ok":[]}"#);
        let pending = call(json!({ "remind": { "text": "once" } })).await?;
        call(json!({ "remind": { "text": "again", "period_ms": 100 } })).await?;

        cluster.replicator(&["module", "activate", &next]).await?.exits(0)?;
        let primary = cluster.wait_primary().await?;
        cluster[primary].kill()?;

        ensure!(call(json!({ "cancel": { "id": pending["ok"] } })).await? == json!({ "ok": true }), "a timer is lost");
        let notes = async || client.query(r#"{"notes": {}}"#, Consistency::Linearizable, None).await;
        let before = notes().await?.response;
        wait_until("the repeated timer is called again", async || {
            ensure!(notes().await?.response != before);
            Ok(())
        })
        .await?;

        // The request is {"add": {"name": "tea"}} in MessagePack, so the answer must be {"ok": …} in MessagePack too.
        let added = session.execute(&b"\x81\xa3add\x81\xa4name\xa3tea"[..]).await?.response;
        ensure!(added.starts_with(b"\x81\xa2ok") && added.windows(4).any(|bytes| bytes == b"\xa3tea"), "{added:?}");
        ensure!(events.next().await.context("the subscription has ended")??.payload == r#"{"Added":{"name":"tea"}}"#);
        while names.next().await.context("the live query has ended")??.response != r#"{"ok":["tea"]}"# {}
        cluster.restart(primary).await?;
        cluster.verify().await.map(drop)
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn packages_from_npm_work() {
    scenario(async |s| {
        let app = Folder::new(s, "packages").await?;
        app.copy_in("packages").await?;
        symlink(source().join("tests/tools/node_modules"), app.0.join("node_modules"))?;
        app.run("test").await?.exits(0).map(drop)
    });
}

/// Compiles the addon of better-sqlite3 in `tests/tools`, unless it is there.
pub(crate) async fn build_better_sqlite3() -> Result<()> {
    static BUILDING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let (_alone, package) = (BUILDING.lock().await, source().join("tests/tools/node_modules/better-sqlite3"));
    if package.join("build/Release/better_sqlite3.node").exists() {
        return Ok(());
    }
    // Use the headers beside Node.js, and don't optimise: that would take minutes.
    let (mut build, node) = (Command::new(find_program("npm")?), find_program("node")?.canonicalize()?);
    build.args(["run", "build-release"]).current_dir(package).envs([("CFLAGS", "-O0"), ("CXXFLAGS", "-O0")]);
    build.env("npm_config_nodedir", node.ancestors().nth(2).context("Node.js has no prefix")?);
    run_command(build, STEP_MAX).await?.exits(0).map(drop)
}

#[test]
#[ignore = "compiles the engine for TypeScript, and better-sqlite3: make test-all"]
fn drizzle_gives_the_results_of_better_sqlite3() {
    scenario(async |s| {
        let (app, node) = (Folder::new(s, "drizzle").await?, find_program("node")?);
        app.copy_in("drizzle").await?;
        let packages = source().join("tests/tools/node_modules");
        symlink(&packages, app.0.join("node_modules"))?;
        build_better_sqlite3().await?;
        app.write("expected.json", run(&node, [app.0.join("expected.mjs")], &[]).await?.exits(0)?.stdout)?;
        let tsconfig = app.read("tsconfig.json")?;
        app.write("tsconfig.json", tsconfig.replace(r#""strict""#, r#""allowJs": true, "strict""#))?;
        app.check_types().await?;
        let tested = app.run("test -o json").await?.exits(0)?.json()?;
        ensure!(tested["passed"].as_u64() > Some(40), "{tested}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn dev_follows_sources_migrations_and_the_page() {
    scenario(async |s| {
        let app = Folder::new(s, "mine").await?;
        s.turn()?; // `dev` prefers fixed ports.
        let log = s.dir().join("dev.log");
        let file = File::create(&log)?;
        let mut dev = app.command("dev app.ts").stderr(file.try_clone()?).stdout(file).spawn()?;
        let printed = async |words: &str, times: usize| {
            wait_until_within(STEP_MAX, &format!("dev prints {words:?}"), async || {
                let printed = fs::read_to_string(&log)?;
                ensure!(printed.matches(words).count() == times, "it has printed: {printed}");
                Ok(printed)
            })
            .await
        };
        let introduction = printed("Ready after", 1).await?;
        s.share();
        let endpoints = introduction.lines().find_map(|line| line.split_once("ENDPOINTS=")).context("no endpoints")?.1;
        let answer = async |verb: &str, rest: &str| {
            anyhow::Ok(app.run(&format!("{verb} --endpoints {endpoints} {rest}")).await?.exits(0)?.stdout)
        };
        ensure!(answer("call", "add 3").await? == "3\n");

        let text = app.read("app.ts")?;
        app.write("app.ts", text.replace("value: query(", "value: query(,"))?;
        printed("app.ts:19:", 1).await?;
        let noisy = "noisy: request({}, t.int, () => { console.warn('ear' + 'lier'); throw new Error('boom') }),";
        app.write("app.ts", text.replace("value: query(", &format!("{noisy} worth: query(")))?;
        printed("runs from log index", 1).await?;
        app.run(&format!("call --endpoints {endpoints} noisy")).await?.exits(1)?;
        printed("noisy  -  earlier", 1).await?;
        ensure!(answer("query", "worth").await? == "3\n", "the state was lost");
        ensure!(app.read("web/client/index.d.ts")?.contains("worth"), "the client is outdated");
        app.write("migrations/002_double.sql", "update counter set value = 2 * value;")?;
        printed("runs from log index", 2).await?;
        ensure!(answer("query", "worth").await? == "6\n", "the migration hasn't run once");
        app.write("web/style.css", "")?;
        printed("runs from log index", 3).await?;
        app.write("migrations/003_forget.sql", "delete from counter;")?;
        printed("no terminal", 1).await?;
        printed("The version before goes on", 1).await?;
        ensure!(answer("query", "worth").await? == "6\n", "the row was deleted unasked");

        let pid = dev.id().context("dev has ended")?.to_string();
        run(Path::new("kill"), ["-INT", &pid], &[]).await?.exits(0)?;
        ensure!(dev.wait().await?.success());
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn dev_leaves_the_nodes_of_another_dev_alone() {
    scenario(async |s| {
        let (slow, quick) = (Folder::new(s, "slow").await?, Folder::new(s, "quick").await?);
        let start = |app: &Folder| app.command("dev").stdout(File::create(app.0.with_extension("log"))?).spawn();
        let line_with = async |app: &Folder, words: &str| {
            wait_until_within(STEP_MAX, &format!("dev prints {words:?}"), async || {
                let printed = fs::read_to_string(app.0.with_extension("log"))?;
                printed.lines().find(|line| line.contains(words)).map(str::to_owned).context(printed)
            })
            .await
        };
        s.turn()?; // `dev` prefers fixed ports.
        // One `dev` has chosen its ports, but starts its nodes only after the other one.
        let text = slow.read("app.ts")?;
        slow.write("app.ts", "(,")?;
        let first = start(&slow)?;
        line_with(&slow, "app.ts:1:").await?;
        let second = start(&quick)?;
        let taken = line_with(&quick, "ENDPOINTS=").await?;
        slow.write("app.ts", text)?;
        ensure!(line_with(&slow, "ENDPOINTS=").await? != taken);
        for mut dev in [first, second] {
            run(Path::new("kill"), ["-INT", &dev.id().context("dev has ended")?.to_string()], &[]).await?.exits(0)?;
            ensure!(dev.wait().await?.success());
        }
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn backfill_that_begins_anew_is_named_as_a_loss() {
    scenario(async |s| {
        let app = Folder::new(s, "mine").await?;
        let module = app.0.join("target/mine.wasm");
        app.run("module build").await?.exits(0)?;
        let cluster = s.cluster(1, &module).await?;
        let backfill = "alter table counter add old int;\n-- replicator: in steps\nupdate counter set old = 1;";
        app.write("migrations/002_old.sql", backfill)?;
        app.run("module build").await?.exits(0)?;
        let (module, risk) = (module.display().to_string(), "002_old.sql:3 begins anew");
        cluster.replicator(&["module", "activate", &module]).await?.exits(0)?;
        cluster.replicator(&["module", "rollback"]).await?.exits(0)?;
        let tried = cluster.replicator(&["module", "activate", &module, "--dry-run"]).await?.exits(0)?;
        ensure!(tried.stdout.contains(risk), "{tried:?}");
        Ok(())
    });
}
