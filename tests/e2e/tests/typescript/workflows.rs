//! Tests workflows: beside Node.js, while they stop, and across versions.

mod checkout;

use std::{env, fs, os::unix::fs::symlink, path::Path};

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, CommandOutput, Scenario, find_program, run, scenario, source, wait_until};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

use super::Folder;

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
        let code = r#"import { request, service, signal, sql, t } from "replicator";
            import { workflow } from "replicator/workflows";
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

/// Copies a service with its tests from the folder beside this file.
async fn copy_service(s: &Scenario, folder: &str) -> Result<Folder> {
    let app = Folder::new(s, folder).await?;
    fs::remove_file(app.0.join("app.test.ts"))?;
    app.copy_in(folder).await?;
    Ok(app)
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn replays_repeat_the_past_and_name_what_differs() {
    scenario(async |s| copy_service(s, "workflows").await?.run("test").await?.exits(0).map(drop));
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn no_version_strands_a_run_unasked() {
    scenario(async |s| {
        let app = Folder::new(s, "versions").await?;
        let plain = build(&app, "plain", &app.read("app.ts")?).await?;
        let code = r#"import { request, service, sql, t } from "replicator";
            import { signal, workflow } from "replicator/workflows"; const go = signal("go", t.int);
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
            wait_for_status(&cluster, id, "waiting").await?;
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
        cluster.replicator(&delete).await?.exits(1)?.complains_of(&["also remove", "of rsm_messages"])?;
        cluster.replicator(&[&delete[..], &["--yes"]].concat()).await?.exits(0).map(drop)
    });
}

/// Waits until the run `id` has this status, and returns its result.
async fn wait_for_status(cluster: &Cluster, id: &str, status: &str) -> Result<Value> {
    wait_until(&format!("{id} is {status}"), async || {
        let run = json_of(cluster, &format!("workflows --show {id}")).await?;
        ensure!(run["status"] == status && run["waits"][0] != "its first step", "{run}");
        Ok(run["result"].clone())
    })
    .await
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn version_argument_changes_the_past_and_a_dropped_timeout_is_named_and_ends_no_wait() {
    scenario(async |s| {
        let app = Folder::new(s, "version").await?;
        let new = include_str!("subscription.ts");
        let old = (new.replace("{ version: t.int.optional() }", "{}").replace("{ version: 2 }", "{}"))
            .replace("if (version) await welcome();", "")
            .replace("waitFor(go)", "waitFor(go, { timeoutMs: 15_000 })");
        let (old, new) = (build(&app, "old", &old).await?, build(&app, "new", new).await?);
        let cluster = s.cluster(1, Path::new(&old)).await?;
        command(&cluster, &format!("module upload {new}")).await?.exits(0)?;
        command(&cluster, "call begin old").await?.exits(0)?;
        wait_for_status(&cluster, "old", "waiting").await?;
        let activated = command(&cluster, &format!("module activate --yes {new}")).await?.exits(0)?;
        activated.complains_of(&["subscription: app.ts:11: cx.waitFor go, in 1 run: old", "`version`"])?;
        for id in ["old", "new"] {
            command(&cluster, &format!("call begin {id}")).await?.exits(0)?;
            wait_for_status(&cluster, id, "waiting").await?;
        }
        wait_until("the old timer has run", async || {
            let timers = command(&cluster, "timers").await?.stdout;
            ensure!(!timers.contains("subscription"), "{timers}");
            Ok(())
        })
        .await?;
        let value = async || cluster.replicator(&["sql", "-o", "json", "select value from counter"]).await?.json();
        ensure!(value().await?["rows"][0][0] == 1, "only the new run is welcomed, and none has gone on");
        command(&cluster, "call tell old").await?.exits(0)?;
        wait_for_status(&cluster, "old", "done").await.map(drop)
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn swap_asks_about_exactly_the_stored_values_of_runs_that_it_drops() {
    scenario(async |s| {
        let app = Folder::new(s, "stored").await?;
        let code = include_str!("stored_values.ts");
        let version = async |name: &str, changes: &[(&str, &str)]| {
            build(&app, name, &changes.iter().fold(code.to_owned(), |code, (old, new)| code.replace(old, new))).await
        };
        let cluster = s.cluster(1, Path::new(&version("first", &[]).await?)).await?;
        let saved = s.dir().join("saved").display().to_string();
        let activate =
            async |flags: &str| command(&cluster, &format!("module activate --save-dir {saved} {flags}")).await;
        let losses = async |module: &str| {
            let checked = json_of(&cluster, &format!("module activate --dry-run {module}")).await?;
            let losses = checked["losses"].as_array().into_iter().flatten();
            anyhow::Ok(Vec::from_iter(
                losses.map(|loss| format!("{} ({})", loss["what"].as_str().unwrap_or_default(), loss["count"])),
            ))
        };
        let renamed = version("renamed", &[("phone: t.", "mobile: t.")]).await?;

        // A result counts even if no run waits.
        command(&cluster, "call finish").await?.exits(0)?;
        wait_for_status(&cluster, "done", "done").await?;
        let found = losses(&renamed).await?;
        ensure!(found == ["lookUp: the field phone of the result (1)"], "{found:#?}");

        command(&cluster, "call begin").await?.exits(0)?;
        wait_until("the runs have stored all values", async || {
            let timers = json_of(&cluster, "timers").await?;
            ensure!(
                timers["timers"].as_array().is_some_and(|timers| {
                    timers.iter().filter(|timer| timer["failures"].as_u64() > Some(0)).count() == 2
                }),
                "{timers}"
            );
            let run = json_of(&cluster, "workflows --show reader").await?;
            ensure!(run["waits"][0] == "cx.waitFor go", "{run}");
            Ok(())
        })
        .await?;
        let found = losses(&renamed).await?;
        let expected = [
            "lookUp: the field phone of the result (3)",
            "reader: the field contact.Phone of a row that was read (1)",
            "reader: the field phone of a result of lookUp (2)",
            "reader: the field phone of the pending signal later (1)",
            "reader: the field phone of the signal now (1)",
            "reader: the field to.phone of the arguments (1)",
            "reader: the field to.phone of the arguments of a pending start of reader (1)",
            "stuckAtChild: the field phone of a result of lookUp (1)",
            "stuckAtStart: the field phone of the arguments (1)",
        ];
        ensure!(found == expected, "{found:#?}");
        activate(&renamed)
            .await?
            .exits(1)?
            .complains_of(&["reader: the field to.phone of the arguments: 1 value", "--yes"])?;

        command(&cluster, "call remind").await?.exits(0)?;
        wait_for_status(&cluster, "quiet", "done").await?;
        let retyped = [
            ("serial: t.bigint", "serial: t.union(t.number, t.string)"),
            ("t.bigint", "t.number"),
            ("t.int.min(2)", "t.int.max(1)"), // This regains one memo, and loses another.
            ("bill: Bill", "bill: t.union(t.object({ paid: t.boolean }), Bill)"),
            ("{}, async () => {}", "{}, t.int, async () => 1"),
            ("[Left, Both]", "[Both, Left]"),
            ("{ diet: t.int }", "{}"),
        ];
        let found = losses(&version("retyped", &retyped).await?).await?;
        ensure!(found.len() == 7 && found.contains(&"quiet: the result (1)".to_owned()), "{found:#?}");
        for lost in [
            "ping",
            "the field memos.memo of a row",
            "the field bill.cents of a row",
            "the field pair.right of a row",
            "the field guests.*.diet of a row that was read (2)",
            "the field serial (rounded) of a row",
        ] {
            ensure!(found.iter().any(|loss| loss.contains(lost)), "{found:#?}");
        }

        let harmless = [
            ("via: t.string.nullable(), ", ""),
            ("if (cx) throw", "if (!cx) throw"),
            (
                "note: t.string.nullable(), phone: t.string.optional()",
                "phone: t.string.optional(), fax: t.int.optional()",
            ),
            ("unset: t.int.optional(), ", ""),
            ("empty: t.int.nullable(), ", ""),
            ("{ id: t.int }", "{ id: t.int, address: t.object({ city: t.string }) }"),
            ("t.int.min(1)", "t.int.min(1), label: t.int"), // This regains one of three labels.
        ];
        activate(&version("harmless", &harmless).await?).await?.exits(0)?;
        wait_for_status(&cluster, "pinged", "done").await?;

        // An accepted loss is no reason to ask again, and hides no further loss.
        activate(&format!("--yes {renamed}")).await?.exits(0)?;
        let further = [("phone: t.", "cell: t."), ("room: t.int, ", ""), (r#"signal("later""#, r#"signal("soon""#)];
        let found = losses(&version("further", &further).await?).await?;
        let expected = ["reader: the field room of a row that was read (1)", "reader: the pending signal later (1)"];
        ensure!(found == expected, "{found:#?}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn search_for_dropped_values_does_not_count_against_the_fuel_of_a_run() {
    scenario(async |s| {
        let app = Folder::new(s, "wide").await?;
        let code = r#"import { request, service, sql, t } from "replicator";
            import { signal, workflow } from "replicator/workflows";
            const go = signal("go", t.boolean);
            const reader = workflow({}, async (cx) => {
                sql`with recursive n(i) as (select 1 union all select i + 1 from n limit 2000)
                    select (select json_group_object('f' || i, i) from n where i <= 25) doc from n`
                    .all({ doc: t.object({ f1: t.int, f9: t.int }) });
                await cx.waitFor(go);
            });
            const begin = request({}, (cx) => void cx.start(reader, {}, { id: "a" }));
            export default service({ app: "wide", version: "1", methods: { begin }, workflows: { reader } });"#;
        let cluster = s.cluster(1, Path::new(&build(&app, "first", code).await?)).await?;
        command(&cluster, "call begin").await?.exits(0)?;
        wait_until("the run has read its rows", async || {
            let run = json_of(&cluster, "workflows --show a").await?;
            ensure!(run["waits"][0] == "cx.waitFor go", "{run}");
            Ok(())
        })
        .await?;
        let narrow = build(&app, "narrow", &code.replace(", f9: t.int", "")).await?;
        let checked = json_of(&cluster, &format!("module activate --dry-run {narrow}")).await?;
        let losses = checked["losses"].as_array().map(Vec::as_slice);
        ensure!(
            matches!(losses, Some([loss]) if loss["count"] == 2000 && loss.to_string().contains("doc.f9")),
            "{checked}"
        );
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn cancelled_mailing_sends_no_queued_request() {
    const SLOTS: usize = 16;
    scenario(async |s| {
        let (app, server) = (Folder::new(s, "mailing").await?, TcpListener::bind("127.0.0.1:0").await?);
        let host = server.local_addr()?.to_string();
        let code = r#"import { request, service } from "replicator";
            import { workflow } from "replicator/workflows";
            const mail = (_: unknown, to: number) => fetch(`http://HOST/${to}`, { method: "POST" });
            const mailing = workflow({}, async () => void (await Promise.all(Array.from({ length: 100 }, mail))));
            const begin = request({}, (cx) => void cx.start(mailing, {}, { id: "a" }));
            export default service({ app: "mailing", methods: { begin }, workflows: { mailing } });"#;
        let module = build(&app, "mailing", &code.replace("HOST", &host)).await?;
        let mut cluster = s.prepare_with(1, 0, &format!("[[fetch_host]]\nhost = '{host}'\n")).await?;
        cluster.start_all().await?;
        cluster.init(Path::new(&module), &[]).await?;
        command(&cluster, "call begin").await?.exits(0)?;
        let mut in_flight = Vec::new();
        for _ in 0..SLOTS {
            in_flight.push(server.accept().await?.0);
        }
        command(&cluster, "workflows --cancel a").await?.exits(0)?;
        wait_until("only the requests in flight are pending", async || {
            let listed = command(&cluster, "fetches").await?.exits(0)?.stdout;
            ensure!(listed.matches(&host).count() == SLOTS, "{listed}");
            Ok(())
        })
        .await?;
        for connection in &mut in_flight {
            connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").await?;
        }
        // A further request would get no answer, and keep the run waiting.
        wait_for_status(&cluster, "a", "cancelled").await.map(drop)
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn stopped_runs_begin_nothing_and_clean_up() {
    scenario(async |s| {
        let app = copy_service(s, "stopping").await?;
        symlink(source().join("tests/tools/node_modules"), app.0.join("node_modules"))?;
        // The random tests repeat the events that this script records in Node.js.
        let script = app.0.join("expected.mjs").display().to_string();
        let recorded = run(&find_program("node")?, [script, setting("WORKFLOW_SEEDS", 20)?.to_string()], &[]).await?;
        app.write("expected.json", recorded.exits(0)?.stdout)?;
        app.run("test").await?.exits(0).map(drop)
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn run_gets_a_new_clean_up_and_operators_see_its_changes_and_its_size() {
    scenario(async |s| {
        let app = Folder::new(s, "growing").await?;
        let code = r#"import { request, service, sql, t } from "replicator";
            const add = (amount: number) => sql`update counter set value = value + ${amount}`.run();
            import { signal, workflow } from "replicator/workflows";
            const go = signal("go", t.int);
            const job = workflow({}, async (cx) => {
              add(1900); /* undo */
              await Promise.race([cx.peek(go), cx.sleep(1e9)]);
              sql`with recursive n(a) as (select 1 union all select a + 1 from n limit 6000) select a from n`.all(t.int);
              await cx.sleep(1e9);
            });
            const heavy = workflow({}, async (cx) => { for (;;) { for (let i = 0; i < 5e5; i++); await cx.sleep(0); } });
            const begin = request({}, (cx) => void cx.start(job, {}, { id: "a" }));
            const grow = request({}, (cx) => void [cx.signal("a", go, 1), cx.start(heavy, {})]);
            export default service({ app: "growing", methods: { begin, grow }, workflows: { job, heavy } });"#;
        let undoing = code.replace("/* undo */", "cx.undo(() => add(-7));");
        let cluster = s.cluster(1, Path::new(&build(&app, "old", code).await?)).await?;
        command(&cluster, "call begin").await?.exits(0)?;
        wait_for_status(&cluster, "a", "waiting").await?;
        let dearer = build(&app, "dearer", &undoing.replace("1900", "2400")).await?;
        let named = command(&cluster, &format!("module activate --yes {dearer}")).await?.exits(0)?;
        named.complains_of(&["job: app.ts:2: update counter, in 1 run: a", "changes the past"])?;
        let activated =
            json_of(&cluster, &format!("module activate {}", build(&app, "undoing", &undoing).await?)).await?;
        ensure!(activated["stranded_runs"]["changed_calls"] == json!({}), "{activated}");

        let prints = async |line: &str, words: &str| {
            wait_until(&format!("`{line}` prints {words:?}"), async || {
                let text = command(&cluster, line).await?.stdout;
                ensure!(text.contains(words), "{text}");
                Ok(())
            })
            .await
        };
        ensure!(!command(&cluster, "status").await?.stdout.contains("of its fuel"));
        command(&cluster, "call grow").await?.exits(0)?;
        prints("status", r#"the journal of run "a" of job is 60 % full"#).await?;
        prints("status", "% of its fuel").await?;
        command(&cluster, "workflows --cancel a").await?.exits(0)?;
        prints("workflows --show a", "the run has stopped during cx.sleep").await?;
        let value = cluster.replicator(&["sql", "select value from counter"]).await?.exits(0)?.stdout;
        ensure!(value.contains("1893") && !command(&cluster, "status").await?.stdout.contains("journal"), "{value}");
        Ok(())
    });
}
