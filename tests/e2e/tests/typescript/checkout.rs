//! Runs the example `checkout` with the vendors' libraries, while buyers cancel and primaries die.

use std::{fs, os::unix::fs::symlink, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, Scenario, find_program, run_with, scenario, source, wait_until_within};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use super::{build, command, json_of, setting};
use crate::typescript::{Folder, STEP_MAX};

/// Copies the example, and runs its tests.
async fn checkout(s: &Scenario) -> Result<Folder> {
    let app = Folder::new(s, "checkout").await?;
    fs::remove_file(app.0.join("migrations/001_counter.sql"))?;
    for file in ["app.ts", "app.test.ts", "tsconfig.json", "migrations/001_orders.sql"] {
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
    let call = |number| json!({ "buy": { "email": "ann@example.org", "card": card(number) } });
    call_all(cluster, (0..count).map(call)).await
}

/// Cancels every ninth of `orders`, from the one with this `remainder` on.
async fn cancel(cluster: &Cluster, orders: std::ops::RangeInclusive<u64>, remainder: u64) -> Result<()> {
    let orders = orders.filter(|order| order % 9 == remainder);
    call_all(cluster, orders.map(|order| json!({ "cancel": { "order": order } }))).await
}

async fn call_all(cluster: &Cluster, calls: impl Iterator<Item = Value>) -> Result<()> {
    let line = format!("call --stdin --user account:ann --endpoints {}", cluster.endpoints().join(","));
    let calls: String = calls.map(|call| format!("{call}\n")).collect();
    run_with(&replicator_tests::replicator(), line.split(' '), &[], calls.as_bytes()).await?.exits(0).map(drop)
}

/// Compares each order's run and history with what the vendors have done.
async fn check_orders(cluster: &Cluster, report: &Value, orders: u64) -> Result<()> {
    let query = "select group_concat(status || ':' || coalesce(events, ''), ' ' order by orders.id) ends from orders \
        join rsm_runs on rsm_runs.id = 'order-' || orders.id left join \
        (select order_id, group_concat(event order by rowid) events from history group by 1) on order_id = orders.id";
    let answer = cluster.replicator(&["sql", "-o", "json", query]).await?.exits(0)?.json()?;
    let ends = answer["rows"][0][0].as_str().with_context(|| answer.to_string())?;
    let mut counts = std::collections::BTreeMap::<&str, u64>::new();
    for (order, end) in (1_u64..).zip(ends.split(' ')) {
        let count = |(kind, prefix): (&str, &str)| report[kind][format!("{prefix}{order}")].as_u64().unwrap_or(0);
        let effects = [("charges", ""), ("refunds", "pi_"), ("mails", "Order ")].map(count);
        let is_right = match end {
            "done:paid,sent" => effects == [1, 0, 1],
            "refused:declined" => effects == [0, 0, 0] && order % 10 == 0,
            "cancelled:" => effects == [0, 0, 0] && order % 3 == 0,
            "cancelled:paid,refunded" => effects == [1, 1, 0] && order % 3 == 0,
            _ => false,
        };
        ensure!(is_right, "order {order} is {end}, with these charges, refunds and mails: {effects:?}");
        *counts.entry(end).or_default() += 1;
    }
    println!("ends of the orders: {counts:?}");
    ensure!(counts.values().sum::<u64>() == orders && counts.contains_key("cancelled:paid,refunded"), "{counts:?}");
    Ok(())
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn each_order_is_charged_and_refunded_at_most_once_through_kills_and_swaps() {
    scenario(async |s| {
        let (app, orders) = (checkout(s).await?, setting("WORKFLOW_RUNS", 100)?.next_multiple_of(100));
        let mut vendors = Command::new(find_program("node")?);
        vendors.arg(source().join("tests/e2e/tests/typescript/vendors.mjs")).kill_on_drop(true);
        let mut vendors = vendors.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(vendors.stdout.take().context("no output")?).lines();
        let ports = lines.next_line().await?.context("the servers have ended")?;
        let (stripe, resend) = ports.split_once(' ').context("no ports")?;
        // Two ninths of the orders wait for their cancellation, however late it comes. Another ninth races it.
        let sleep = "sleep(order % 9 === 3 || order % 9 === 6 ? HOUR_MS : 2_000)";
        let (mut code, mut settings) = (app.read("app.ts")?.replace("sleep(HOUR_MS)", sleep), String::new());
        for (name, port, place, options) in [
            ("stripe", stripe, "telemetry: false", format!("protocol: 'http', host: '127.0.0.1', port: {stripe}")),
            ("resend", resend, "\"{secret:resend}\"", format!("{{ baseUrl: 'http://127.0.0.1:{resend}' }}")),
        ] {
            let file = s.file(name, format!("{name}-key"))?;
            code = code.replace(place, &format!("{place}, {options}"));
            settings = format!("{settings}[[fetch_host]]\nhost = '127.0.0.1:{port}'\nsecret_files.{name} = {file:?}\n");
        }
        let first = build(&app, "first", &code).await?;
        let second = build(&app, "second", &code.replace("no such order", "there is no such order")).await?;
        let mut cluster = s.prepare_with(3, 0, &settings).await?;
        cluster.start_all().await?;
        cluster.init(Path::new(&first), &[]).await?;

        let activate = format!("module activate {second}");
        for (round, change) in (0..).zip([&activate, "module rollback", "erase", &activate, "workflows"]) {
            // A third of the orders are cancelled, at three different ages.
            let (first, half) = (round * orders / 5, orders / 10);
            buy(&cluster, half).await?;
            cancel(&cluster, first + 1..=first + half, 0).await?;
            let primary = cluster.wait_primary().await?;
            cluster[primary].kill()?;
            cluster.restart(primary).await?;
            cluster.wait_all_serve().await?;
            buy(&cluster, half).await?;
            cancel(&cluster, first + half + 1..=first + 2 * half, 0).await?;
            cancel(&cluster, first + 1..=first + 2 * half, 3).await?;
            command(&cluster, change).await?.exits(0)?;
            cancel(&cluster, first + 1..=first + 2 * half, 6).await?;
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
        check_orders(&cluster, &report, orders).await?;
        cluster.verify().await.map(drop)
    });
}

#[test]
fn code_in_the_guide_is_from_the_example() {
    let read = |path: &str| fs::read_to_string(source().join(path)).unwrap();
    let files = ["examples/checkout/app.ts", "examples/checkout/app.test.ts", "typescript/tests/payment/app.ts"];
    let example = files.map(|file| read(&format!("statemachine/{file}"))).concat();
    let example = example + &read("tests/e2e/tests/typescript/subscription.ts");
    let example = example + &read("tests/e2e/tests/typescript/stopping/contract.ts");
    let page = read("docs/guide/workflows.md");
    let blocks = Vec::from_iter(page.split("```").filter_map(|block| block.strip_prefix("ts\n")));
    assert!(!blocks.is_empty());
    for part in blocks.iter().flat_map(|block| block.split('…')) {
        assert!(example.contains(part.trim()), "the example lacks: {part}");
    }
}
