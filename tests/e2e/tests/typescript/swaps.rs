//! Tests what an operator learns before a swap, and during a long one.

use std::path::Path;

use anyhow::{Result, ensure};
use replicator_tests::{scenario, wait_until_within};

use super::{Folder, STEP_MAX};
use crate::losses::needs_yes;

/// A statement that runs for some seconds.
const SLOW: &str =
    "with recursive n(i) as (select 1 union all select i + 1 from n where i < 8000000) select max(i) from n";

/// Builds the service with these further migrations, and returns the module's path.
async fn build(app: &Folder, name: &str, migrations: &[(&str, &str)]) -> Result<String> {
    migrations.iter().try_for_each(|(file, sql)| app.write(&format!("migrations/{file}"), sql))?;
    app.run(&format!("module build --out {name}.wasm")).await?.exits(0)?;
    Ok(app.0.join(format!("{name}.wasm")).display().to_string())
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn long_swap_is_named_and_outlasts_the_timeout_of_activate() {
    scenario(async |s| {
        let app = Folder::new(s, "slow").await?;
        let first = build(&app, "first", &[]).await?;
        // The condition spares the build, which migrates a new database.
        let slow = format!("update counter set value = value + ({SLOW}) where value > 0");
        let second = build(&app, "second", &[("002_slow.sql", &slow)]).await?;
        let cluster = s.cluster(1, Path::new(&first)).await?;
        cluster.replicator(&["call", "add", "1"]).await?.exits(0)?;
        cluster.replicator(&["limits", "--restore-fuel", "100000000000"]).await?.exits(0)?;
        cluster.replicator(&["module", "upload", &second]).await?.exits(0)?;

        let activate = ["module", "activate", "--skip-check", "--yes", "--timeout", "1", &second];
        let observe = async {
            wait_until_within(STEP_MAX, "the node reports its swap", async || {
                let swap = cluster.status(0).await?.swap;
                ensure!(swap.contains("swapping in the module"), "it reports {swap:?}");
                Ok(())
            })
            .await?;
            let query = ["query", "value", "--deadline", "0.5"];
            let (status, query) = tokio::try_join!(cluster.replicator(&["status"]), cluster.replicator(&query))?;
            ensure!(status.stdout.contains("has been swapping in the module"), "{status:?}");
            ensure!(query.stderr.contains("has been swapping"), "{query:?}");
            Ok(())
        };
        let (activated, ()) = tokio::try_join!(cluster.replicator(&activate), observe)?;
        ensure!(activated.stdout.contains("runs from log index"), "{activated:?}");
        activated.exits(0)?.complains_of(&["waiting"])?;
        ensure!(cluster.replicator(&["query", "value"]).await?.exits(0)?.stdout == "8000001\n");
        ensure!(cluster.status(0).await?.swap.is_empty(), "the swap has ended");
        ensure!(cluster[0].log_since(0)?.contains("swapping in another module"), "the log lacks the swap");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn module_that_mixes_times_enters_no_cluster_by_default() {
    const MIXED: &str = "sql`select value from counter where since < ${new Date().toISOString()}`";
    const WORDS: [&str; 3] = ["app.ts:", "two forms of time", "--allow-mixed-values"];
    scenario(async |s| {
        let app = Folder::new(s, "times").await?;
        let migration = "alter table counter add since text; update counter set since = current_timestamp";
        let source = app.read("app.ts")?.replace("+ ${amount}", "+ ${amount}, since = current_timestamp");
        app.write("app.ts", &source)?;
        let right = build(&app, "right", &[("002_since.sql", migration)]).await?;
        app.write("app.ts", source.replace("sql`select value from counter`", MIXED))?;
        let wrong = build(&app, "wrong", &[]).await?;

        let mut cluster = s.blank(1).await?;
        cluster.try_init(Path::new(&wrong), &[]).await?.exits(1)?.complains_of(&WORDS)?;
        cluster.init(Path::new(&wrong), &["--allow-mixed-values"]).await?;
        let hash = app.run("module build -o json").await?.exits(0)?.json()?["sha256"].clone();
        cluster.replicator(&["module", "activate", &right]).await?.exits(0)?;
        for arguments in
            [&[&wrong, "--yes", "--skip-check"][..], &[&wrong, "--dry-run"], &[hash.as_str().unwrap_or_default()]]
        {
            let command = [&["module", "activate"], arguments].concat();
            cluster.replicator(&command).await?.exits(1)?.complains_of(&WORDS)?;
        }
        cluster.replicator(&["module", "rollback"]).await?.exits(0)?;
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn pause_names_the_backfill_that_a_later_file_forces() {
    scenario(async |s| {
        let app = Folder::new(s, "filling").await?;
        let cluster = s.cluster(1, Path::new(&build(&app, "first", &[]).await?)).await?;
        let backfill = "-- replicator: in steps\nupdate counter set value = 7 where value < 7";
        let last = build(&app, "last", &[("002_fill.sql", backfill)]).await?;
        let forced = build(&app, "forced", &[("003_later.sql", "create table later (id)")]).await?;
        for (module, is_forced) in [(last, false), (forced, true)] {
            let tried = cluster.replicator(&["module", "activate", &module, "--dry-run", "--max-pause", "100"]).await?;
            let remarks = tried.exits(0)?.stderr;
            ensure!(remarks.contains("includes the backfill at 002_fill.sql:2") == is_forced, "{remarks}");
        }
        Ok(())
    });
}

/// A service whose timer `NAME` is repeated by the request `subscribe`, and whose timer `count` has a `SCHEDULE`.
const SHOP: &str = r#"import { configuration, query, request, service, sql, t, timer } from "replicator";
const config = configuration({ step: t.int.optional() });
const carts = new Map<string, string>();
const count = timer({}, () => sql`update counter set value = value + ${config().step ?? 1}`.run())SCHEDULE;
const NAME = timer({}, () => {});
const methods = {
  put: request({}, () => void carts.set("bob", "tea")),
  subscribe: request({}, (cx) => void cx.every(86_400_000, NAME, {})),
  carts: query({}, t.int, () => carts.size),
  value: query({}, t.int, () => sql`select value from counter`.one(t.int)),
};
export default service({ app: "shop", methods, timers: { count, NAME } });"#;

async fn build_shop(app: &Folder, name: &str, schedule: &str) -> Result<String> {
    app.write("app.ts", SHOP.replace("NAME", name).replace("SCHEDULE", schedule))?;
    build(app, name, &[]).await
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn swap_asks_before_it_drops_variables_or_timers_and_schedules_follow_the_code() {
    scenario(async |s| {
        let app = Folder::new(s, "shop").await?;
        let first = build_shop(&app, "monthly", ".every(1000)").await?;
        let second = build_shop(&app, "bill", "").await?;
        let mut cluster = s.cluster(1, Path::new(&first)).await?;
        let step = s.file("step.json", r#"{"step": 1000000}"#)?.display().to_string();
        cluster.replicator(&["app-config", &step]).await?.exits(0)?;
        cluster.kill(&[0])?;
        cluster.restart(0).await?;
        wait_until_within(STEP_MAX, "the schedule runs with the new configuration", async || {
            let value: u64 = cluster.replicator(&["query", "value"]).await?.exits(0)?.stdout.trim().parse()?;
            ensure!(value >= 1_000_000, "the value is {value}");
            Ok(())
        })
        .await?;

        // Neither the end of a schedule in the code nor an unchanged variable is a loss.
        cluster.replicator(&["module", "activate", &second]).await?.exits(0)?;
        let timers = cluster.replicator(&["timers", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(timers["total"] == 0, "{timers}");

        cluster.replicator(&["call", "subscribe"]).await?.exits(0)?;
        let saved = s.dir().join("saved").display().to_string();
        let rollback = ["module", "rollback", "--save-dir", &saved];
        needs_yes(&cluster, &rollback, "bill: 1 repeated timer", &["timers", "--method", "bill"]).await?;

        let none = s.file("none.json", "{}")?.display().to_string();
        for command in [&["app-config", &none][..], &["module", "activate", &second, "--save-dir", &saved]] {
            cluster.replicator(&["call", "put"]).await?.exits(0)?;
            // The check begins at the newest image, in which the variable has changed already.
            cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
            needs_yes(&cluster, command, "app.ts: carts", &["query", "carts"]).await?;
        }
        Ok(())
    });
}

/// A service whose request `book` sets the timer `NAME`, and whose workflow reads the configuration before it waits.
const HOTEL: &str = r#"import { configuration, query, request, service, sql, t, timer } from "replicator";
import { signal, workflow } from "replicator/workflows";
const config = configuration({ price: t.int.optional(), isApproved: t.boolean.optional() });
const approved = signal("approved", t.boolean);
const confirm = workflow({}, async (cx) => {
  sql`update counter set value = ${config().price ?? 1}`.run();
  if (!config().isApproved) await cx.waitFor(approved);
  await cx.sleep(86_400_000);
});
const NAME = timer({}, () => {});
const methods = {
  book: request({}, (cx) => void cx.after(86_400_000, NAME, {})),
  pay: request({}, (cx) => void cx.start(confirm, {}, { id: "first" })),
  value: query({}, t.int, () => sql`select value from counter`.one(t.int)),
  roll: query({}, t.number, () => Math.random()),
};
export default service({ app: "hotel", methods, timers: { NAME }, workflows: { confirm } });"#;

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn waiting_timers_and_runs_are_checked_before_a_swap_and_votes_agree_on_random_numbers() {
    scenario(async |s| {
        let app = Folder::new(s, "hotel").await?;
        app.write("app.ts", HOTEL.replace("NAME", "release"))?;
        let first = build(&app, "first", &[]).await?;
        app.write("app.ts", HOTEL.replace("NAME", "expire"))?;
        let renamed = build(&app, "renamed", &[]).await?;
        let with_room = HOTEL.replace("timer({}", "timer({ room: t.int }").replace("NAME, {}", "NAME, { room: 1 }");
        app.write("app.ts", with_room.replace("NAME", "release"))?;
        let with_argument = build(&app, "with_argument", &[]).await?;
        app.write(
            "app.ts",
            r#"import { service } from "replicator"; export default service({ app: "hotel", methods: {} });"#,
        )?;
        let without_timers = build(&app, "without_timers", &[]).await?;
        let cluster = s.cluster(3, Path::new(&first)).await?;

        let roll = async || anyhow::Ok(cluster.replicator(&["query", "roll"]).await?.exits(0)?.stdout.clone());
        ensure!(roll().await? != roll().await?);
        cluster.replicator(&["query", "--vote", "roll"]).await?.exits(0)?;

        cluster.replicator(&["call", "book"]).await?.exits(0)?;
        let saved = s.dir().join("saved").display().to_string();
        for module in [&renamed, &with_argument, &without_timers] {
            let activated = cluster.replicator(&["module", "activate", module, "--save-dir", &saved]).await?;
            activated.exits(1)?.complains_of(&["release: 1 waiting timer", "--yes"])?;
        }

        cluster.replicator(&["call", "pay"]).await?.exits(0)?;
        wait_until_within(STEP_MAX, "the run waits for its approval", async || {
            ensure!(cluster.replicator(&["query", "value"]).await?.exits(0)?.stdout.trim() == "1");
            Ok(())
        })
        .await?;
        let price = s.file("price.json", r#"{"price": 2}"#)?.display().to_string();
        needs_yes(&cluster, &["app-config", &price], "with other values", &["app-config"]).await?;
        // An accepted change is no reason to ask again, but a further change is.
        let same_price = s.file("same.json", r#"{"price": 2, "isApproved": false}"#)?.display().to_string();
        cluster.replicator(&["app-config", &same_price]).await?.exits(0)?;
        let higher = s.file("higher.json", r#"{"price": 3}"#)?.display().to_string();
        needs_yes(&cluster, &["app-config", &higher], "with other values", &["app-config"]).await?;
        let approved = s.file("approved.json", r#"{"isApproved": true}"#)?.display().to_string();
        let stranding = cluster.replicator(&["app-config", &approved, "--yes"]).await?;
        stranding.exits(1)?.complains_of(&["can't continue 1 waiting run", "--strand-runs"])?;
        cluster.replicator(&["app-config", &approved, "--yes", "--strand-runs"]).await?.exits(0)?;
        Ok(())
    });
}

/// A service whose request `book` sets the timers `once` and `daily`, each with the arguments `to` and `room`.
const ALARMS: &str = r#"import { request, service, t, timer } from "replicator";
const to = t.list(t.object({ phone: t.string.optional() }));
const once = timer({ to, room: t.int }, () => {});
const daily = timer({ to, room: t.int }, () => {});
const book = request({}, (cx) => {
  cx.after(86_400_000, once, { to: [{ phone: "110" }], room: 1 });
  cx.every(86_400_000, daily, { to: [{ phone: "110" }], room: 1 });
});
export default service({ app: "alarms", methods: { book }, timers: { once, daily } });"#;

/// Builds [`ALARMS`] with each text of `changes` replaced.
async fn build_alarms(app: &Folder, name: &str, changes: &[(&str, &str)]) -> Result<String> {
    app.write("app.ts", changes.iter().fold(ALARMS.to_owned(), |source, (old, new)| source.replace(old, new)))?;
    build(app, name, &[]).await
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn swap_asks_about_exactly_the_timers_that_would_fail_or_lose_values() {
    scenario(async |s| {
        let app = Folder::new(s, "alarms").await?;
        let first = build_alarms(&app, "first", &[]).await?;
        let removed = build_alarms(&app, "removed", &[("room: t.int", ""), ("room: 1", "")]).await?;
        let renamed = build_alarms(&app, "renamed", &[("room", "suite")]).await?;
        let other_field = build_alarms(&app, "other_field", &[("phone", "mobile")]).await?;
        let further = [("t.object({", "t.object({ fax: t.string.optional(),")];
        let further_field = build_alarms(&app, "further_field", &further).await?;
        let cluster = s.cluster(1, Path::new(&first)).await?;
        cluster.replicator(&["call", "book"]).await?.exits(0)?;
        let saved = s.dir().join("saved").display().to_string();
        for module in [&removed, &renamed, &other_field] {
            let refused = cluster.replicator(&["module", "activate", module, "--save-dir", &saved]).await?;
            refused.exits(1)?.complains_of(&["once: 1 waiting timer", "daily: 1 waiting timer", "--yes"])?;
        }
        cluster.replicator(&["module", "activate", &further_field, "--save-dir", &saved]).await?.exits(0)?;

        // After `--yes` has accepted the loss of one field, a swap that breaks the same timers must ask again.
        cluster.replicator(&["module", "activate", &other_field, "--save-dir", &saved, "--yes"]).await?.exits(0)?;
        let refused = cluster.replicator(&["module", "activate", &renamed, "--save-dir", &saved]).await?;
        refused.exits(1)?.complains_of(&["once: 1 waiting timer", "daily: 1 waiting timer", "--yes"])?;
        Ok(())
    });
}
