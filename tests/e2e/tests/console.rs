//! Tests the console of a demo in a browser, as somebody uses it who sees the product for the first time. After each
//! button, the page must say what `replicator status` says.
//!
//! `console/console.test.mjs` has the tests that need real clicks, or control over the page's requests.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use replicator_tests::{
    Browser, CommandOutput, Device, Scenario, Tab, command_with, find_program, free_ports, module, replicator, run,
    run_command, scenario, source, wait_until_within,
};
use serde_json::{Value, json};
use test_harness::copy_folder;

use crate::commands::Demo;

const HELPERS: &str = include_str!("console/helpers.js");
/// How long the cluster and the page may take to reach a state.
const STATE_MAX: Duration = Duration::from_secs(60);

const WORKS: &str = "The service works";
const GOES_ON: &str = "The service goes on";
const NO_WRITES: &str = "The service takes no writes";
const SILENT: &str = "The cluster doesn't respond";

/// The console of a demo, in a browser.
struct Page {
    browser: Browser,
    tab: Tab,
    /// The variables with which `replicator` finds the demo's nodes.
    environment: BTreeMap<String, String>,
}

impl Page {
    /// Runs a command against the demo's nodes, which must succeed.
    async fn replicator(&self, args: &[&str]) -> Result<CommandOutput> {
        let environment: Vec<_> = self.environment.iter().map(|(name, value)| (&**name, &**value)).collect();
        run(&replicator(), args, &environment).await?.exits(0)
    }

    /// Evaluates an expression until it is true.
    async fn shows(&mut self, expression: &str) -> Result<()> {
        self.browser.shows(&self.tab, expression, json!(true)).await
    }

    /// Returns the names of the nodes, in the order of the page: the primary is the first, and witnesses are the last.
    async fn names(&mut self) -> Result<Vec<String>> {
        self.shows("!!document.querySelector('.node')").await?;
        let names = "[...document.querySelectorAll('.node strong')].map((name) => name.textContent)";
        Ok(serde_json::from_value(self.browser.evaluate(&self.tab, names).await?)?)
    }

    /// Presses a button on the cards of these nodes, and waits until the page shows `title`, and `role` on these cards,
    /// and agrees with `status`. The buttons are pressed again if they return, as that of a killed node does.
    async fn reach(&mut self, button: &str, names: &[String], role: &str, title: &str) -> Result<()> {
        let press = format!("for (const name of {}) press(`{button} ${{name}}`, '.node button'); true", json!(names));
        wait_until_within(STATE_MAX, &format!("after {button} {names:?}, the page says {title:?}"), async || {
            self.browser.evaluate(&self.tab, &press).await?;
            let view = self.browser.evaluate(&self.tab, "view()").await?;
            let has_roles = role.is_empty() || names.iter().all(|name| view["roles"][name] == role);
            ensure!(view["title"] == title && has_roles, "it shows {view}");
            let status = status(&self.environment).await?;
            compare(&view, &status.json()?, status.code == Some(0))
                .with_context(|| format!("{view}\n{}", status.stdout))
        })
        .await
    }

    /// Waits until the whole cluster works.
    async fn recover(&mut self, button: &str, names: &[String]) -> Result<()> {
        self.reach(button, names, "", WORKS).await
    }

    /// Waits until "What has happened" has a text.
    async fn tells(&mut self, text: &str) -> Result<()> {
        self.shows(&format!("textOf('.events').includes({})", json!(text))).await
    }

    /// Opens the details of a node, and evaluates `action` until it is true.
    async fn act_on(&mut self, name: &str, action: &str) -> Result<()> {
        self.shows(&format!("details('{name}') && {action}")).await
    }

    /// Enters a fault of a node, or the load. `setting` has the field's label and the value.
    async fn set(&mut self, name: &str, setting: &str) -> Result<()> {
        self.act_on(name, &format!("!document.querySelector('.live .running') && type({setting})")).await
    }

    /// Types a statement into the field for SQL, and sends it.
    async fn ask(&mut self, sql: &str) -> Result<()> {
        self.shows(&format!("enter(document.querySelector('.sql textarea'), {})", json!(sql))).await?;
        self.shows("press('Ask', '.sql button')").await
    }

    /// Runs the command of the open dialog, and closes the dialog.
    async fn confirm(&mut self) -> Result<()> {
        self.shows("press('Run', 'dialog button')").await?;
        self.shows("!!document.querySelector('dialog .success') && press('Close', 'dialog button')").await
    }
}

async fn status(environment: &BTreeMap<String, String>) -> Result<CommandOutput> {
    let environment: Vec<_> = environment.iter().map(|(name, value)| (&**name, &**value)).collect();
    run(&replicator(), ["status", "-o", "json"], &environment).await
}

/// Returns the variables that the demo has printed, with the addresses of its witnesses too.
async fn find_environment(s: &Scenario) -> Result<BTreeMap<String, String>> {
    let printed = fs::read_to_string(s.dir().join("demo.out"))?;
    let exported = printed.lines().filter_map(|line| line.trim().strip_prefix("export ")?.split_once('='));
    let variables = exported.filter(|(name, _)| name.starts_with("REPLICATOR_"));
    let mut environment = variables.map(|(name, value)| (name.into(), value.trim_matches('\'').into())).collect();
    let status = status(&environment).await?.json()?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let endpoints: Vec<_> = nodes.iter().filter_map(|node| node["endpoint"].as_str()).collect();
    environment.insert("REPLICATOR_ENDPOINTS".into(), endpoints.join(","));
    Ok(environment)
}

/// Compares what the page shows with the output of `status`, which has succeeded if the cluster `takes_writes`.
fn compare(view: &Value, status: &Value, takes_writes: bool) -> Result<()> {
    ensure!(view["lies"] == json!([]), "the page has shown what can't be");
    ensure!([WORKS, GOES_ON].iter().any(|title| view["title"] == *title) == takes_writes, "the headline differs");
    ensure!((view["flows"] != 0) == takes_writes, "writes flow only if the cluster takes them");
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let roles = view["roles"].as_object().context("no roles")?;
    let silent = roles.values().filter(|role| *role == "killed" || *role == "frozen").count();
    ensure!(nodes.len() == roles.len(), "the nodes differ");
    ensure!(nodes.iter().filter(|node| node["error"].is_string()).count() == silent, "other nodes are silent");
    let primary = nodes.iter().filter(|node| node["state"] == "primary").max_by_key(|node| node["epoch"].as_u64());
    for node in nodes.iter().filter(|node| node["state"].is_string()) {
        let name = node["node_id"].as_str().context("no name")?;
        let (is_primary, serves) = (Some(node) == primary, node["unready"] == "" && node["excluded"] == false);
        let is_right = match roles.get(name).and_then(Value::as_str).context("no card")? {
            "primary" => is_primary,
            "follower" | "replica" | "tail" => node["state"] == "follower" && (serves || !takes_writes),
            "witness" => node["state"] == "witness",
            "removed" => node["excluded"] == true,
            "cut off" | "no majority" | "candidate" => !serves || !takes_writes,
            _ => !takes_writes,
        };
        ensure!(is_right, "the card of {name} differs");
    }
    Ok(())
}

/// Kills, disconnects, freezes and slows down nodes, in numbers that the cluster survives and in those that it doesn't.
async fn break_nodes(page: &mut Page) -> Result<()> {
    page.shows("type('Load', 5)").await?;
    page.recover("Start", &[]).await?;
    let names = page.names().await?;
    page.shows("press(`Kill ${primary()}, the primary`)").await?;
    page.reach("Kill", &names[..1], "killed", GOES_ON).await?;
    page.tells("Writes go on, after a pause of").await?;
    page.recover("Start", &names).await?;

    // The primary, a follower, and the last node, which is a witness in a chain.
    for place in [0, 1, names.len() - 1] {
        let name = [page.names().await?.remove(place)];
        page.reach("Disconnect", &name, "cut off", GOES_ON).await?;
        page.tells(&format!("{} is cut off", name[0])).await?;
        page.recover("Connect", &name).await?;
    }

    let majority = page.names().await?[1..=names.len() / 2 + 1].to_vec();
    page.reach("Disconnect", &majority, "cut off", NO_WRITES).await?;
    page.shows("textOf('.troubles').includes('Too few nodes are connected')").await?;
    page.recover("Connect", &majority).await?;
    page.reach("Kill", &names, "killed", SILENT).await?;
    page.recover("Start", &names).await?;

    let primary = [page.names().await?.remove(0)];
    page.act_on(&primary[0], "press('Freeze')").await?;
    page.reach("Start", &primary, "frozen", GOES_ON).await?;
    page.act_on(&primary[0], "press('Let it continue')").await?;
    page.recover("Start", &[]).await?;

    let primary = page.names().await?.remove(0);
    for setting in ["'Slow down', 50", "'Clock', 3600", "'Load', 45"] {
        page.set(&primary, setting).await?;
    }
    page.shows("textOf('.timeline .hint').includes('are delayed') && textOf('.advice').includes('Wrong clock')")
        .await?;
    page.recover("Start", &[]).await?;
    for setting in ["'Slow down', 0", "'Clock', 0", "'Load', 5"] {
        page.set(&primary, setting).await?;
    }
    page.shows("Math.abs(textOf('.clients strong') - 25) <= 3 && textOf('.advice').endsWith('Nothing.')").await
}

/// Calls a method, finds its data in a table, replaces the module, and looks at the way of a request.
async fn use_service(page: &mut Page, next_module: &[u8]) -> Result<()> {
    page.shows("location.hash = 'data'; !!document.querySelector('.method')").await?;
    page.shows("type('name', 'apples') && type('amount', '7')").await?;
    page.shows("press('Send')").await?;
    page.shows("textOf('.method .json').trim() === '7'").await?;
    page.shows("textOf('.record') === 'apples7'").await?;
    page.shows("enter(document.querySelector('[type=search]'), 'pears')").await?;
    page.shows("textOf('[aria-label=State] [role=status]') === 'No rows'").await?;

    page.shows("location.hash = 'operate'; !!document.querySelector('[type=file]')").await?;
    page.shows(&format!("choose('next.wasm', '{}'); true", BASE64_STANDARD.encode(next_module))).await?;
    page.confirm().await?;
    page.shows("press('Roll back')").await?;
    page.shows("textOf('dialog').includes('takes over the whole state') && press('Cancel', 'dialog button')").await?;

    page.shows("location.hash = 'requests'; press('add', '.requests td')").await?;
    page.shows("textOf('[aria-selected=true] + tr .changed').includes('apples') && textOf('.way').includes('fuel')")
        .await?;
    page.shows("type('To', '2020-01-01T00:00')").await?;
    page.shows("!document.querySelector('.request') && !document.querySelector('[aria-busy=true]')").await?;
    page.shows("location.hash = 'cluster'; textOf('.events').includes('Another module runs')").await
}

/// Moves the primary's role, takes an image, and removes a node.
async fn change_members(page: &mut Page) -> Result<()> {
    let names = page.names().await?;
    page.act_on(&names[1], "press('Make it the primary')").await?;
    page.confirm().await?;
    page.reach("Start", &names[1..2], "primary", WORKS).await?;
    page.act_on(&names[1], "press('Take an image')").await?;
    page.confirm().await?;
    page.act_on(&names[2], "press('Remove')").await?;
    page.confirm().await?;
    page.reach("Start", &names[2..3], "removed", WORKS).await
}

async fn try_demo(s: &Scenario, mode: &str, nodes: usize) -> Result<()> {
    let mut browser = Browser::start(s).await?;
    let folder = s.dir().join("page");
    fs::create_dir(&folder)?;
    fs::write(folder.join("index.html"), "<!doctype html>The next version")?;
    let next = s.dir().join("next.wasm");
    fs::copy(module("tally"), &next)?;
    run(&replicator(), ["module", "web", &folder.display().to_string(), &next.display().to_string()], &[])
        .await?
        .exits(0)?;
    let demo = Demo::start_with(s, &["--mode", mode, "--module", &module("tally").display().to_string()]).await?;
    s.share();
    let tab = browser.open(&demo.console_address(s).await?).await?;
    browser.shows(&tab, "document.querySelectorAll('.node').length", json!(nodes)).await?;
    browser.evaluate(&tab, &format!("(() => {{ {HELPERS} return true; }})()")).await?;
    let mut page = Page { browser, tab, environment: find_environment(s).await? };
    break_nodes(&mut page).await?;
    use_service(&mut page, &fs::read(&next)?).await?;
    change_members(&mut page).await
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn page_agrees_with_status_after_each_button_of_a_majority() {
    scenario(async |s| try_demo(s, "majority", 3).await);
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn page_agrees_with_status_after_each_button_of_a_chain() {
    scenario(async |s| try_demo(s, "chain", 5).await);
}

/// Starts a demo with `module`, makes one call, and opens the console.
async fn open_after_call(s: &Scenario, module: &Path, call: &[&str]) -> Result<(Demo, Page)> {
    let mut browser = Browser::start(s).await?;
    let demo = Demo::start_with(s, &["--module", &module.display().to_string()]).await?;
    s.share();
    let tab = browser.open(&demo.console_address(s).await?).await?;
    browser.shows(&tab, "document.querySelectorAll('.node').length", json!(3)).await?;
    browser.evaluate(&tab, &format!("(() => {{ {HELPERS} return true; }})()")).await?;
    let page = Page { browser, tab, environment: find_environment(s).await? };
    page.replicator(&[&["call"], call].concat()).await?;
    Ok((demo, page))
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn run_of_a_workflow_is_shown_with_its_steps_and_cancelled() {
    scenario(async |s| {
        let (project, built) = (s.dir().join("workflows"), s.dir().join("workflows.wasm"));
        copy_folder(&source().join("tests/e2e/tests/typescript/workflows"), &project)?;
        let build = ["module", "build", &project.display().to_string(), "--out", &built.display().to_string()];
        run(&replicator(), build, &[]).await?.exits(0)?;
        let (_demo, mut page) = open_after_call(s, &built, &["begin", "poisoned", "unused"]).await?;
        wait_until_within(STATE_MAX, "the run has executed its first step", async || {
            let listed = page.replicator(&["workflows"]).await?.stdout;
            ensure!(listed.contains("cx.waitFor number"), "{listed}");
            Ok(())
        })
        .await?;
        page.shows("location.hash = 'operate'; press('Steps', '[aria-label=Workflows] button')").await?;
        page.shows("textOf('[aria-label=Workflows]').includes('after start: cx.waitFor number')").await?;
        page.shows("press('Cancel…', '[aria-label=Workflows] button')").await?;
        page.confirm().await?;
        wait_until_within(STATE_MAX, "the run is cancelled", async || {
            let listed = page.replicator(&["workflows"]).await?.stdout;
            ensure!(listed.contains("cancelled"), "{listed}");
            Ok(())
        })
        .await?;
        page.shows("textOf('[aria-label=Workflows] .tag') === 'cancelled'").await
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn tables_are_shown_and_sql_changes_them_only_after_a_confirmation() {
    const COUNT: &str = "select count(*), 9007199254740993, x'00ff', null, '<b>' from orders";
    scenario(async |s| {
        let (_demo, mut page) = open_after_call(s, &module("shop-tables"), &["fill", "150"]).await?;

        page.shows("location.hash = 'data'; press('orders', '.sql button')").await?;
        page.shows("textOf('.sql pre').includes('orders_by_customer')").await?;
        page.shows("textOf('.sql [role=status]') === 'The first 100 rows'").await?;
        page.ask("select nothing_at_all from orders").await?;
        page.shows("textOf('.sql .error').includes('no such column')").await?;
        page.ask("-- too many\ndelete from orders where id >= 7").await?;
        page.shows("!!seek('.sql button', 'Change the data')").await?;
        page.ask(COUNT).await?;
        page.shows("textOf('.sql .record') === `1509007199254740993x'00ff'null<b>`").await?;
        page.ask("delete from orders where id >= 7").await?;
        page.shows("press('Change the data', '.sql button')").await?;
        page.confirm().await?;
        page.shows("textOf('.sql [role=status]') === 'Changed rows: 143'").await?;
        page.shows("seek('[aria-label=Collections] button', 'orders')?.textContent === 'orders 7'").await?;

        let create = "create table labels (id references orders on delete cascade); insert into labels values (1)";
        page.replicator(&["sql", "--write", create]).await?.exits(0)?;
        page.ask("delete from orders where id = 1").await?;
        page.shows("press('Change the data', '.sql button')").await?;
        page.shows("press('Run', 'dialog button')").await?;
        page.shows("textOf('dialog .losses').includes('1 row of labels')").await?;
        page.confirm().await?;
        page.shows("textOf('.sql [role=status]') === 'Changed rows: 1'").await
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn page_shows_only_what_the_commands_say() {
    /// How long the script may print nothing. Its first step compiles the engine for TypeScript.
    const SILENCE_MAX: Duration = Duration::from_secs(300);
    scenario(async |s| {
        s.may_take(4);
        s.turn()?;
        s.share();
        let ports: Vec<_> = free_ports(10)?.iter().map(u16::to_string).collect();
        let script = source().join("tests/e2e/tests/console/console.test.mjs");
        let mut node = command_with(&find_program("node")?, [script], &[("PORTS", &ports.join(","))]);
        node.env("PROGRAM", replicator()).env("FOLDER", s.dir()).env("CHROMIUM", Device::Chromium.program()?);
        run_command(node.into(), SILENCE_MAX).await?.exits(0).map(drop)
    });
}
