//! Checks the `console` blocks of the guide's pages that aren't followed from top to bottom.
//!
//! Such a page shows a command with its output, and says in words what has happened before: "add 3 and 4 in another
//! terminal". The tests here do what the words say. They take each page's [`samples`] as an array of a fixed length, so
//! a new sample fails them until it is checked too.

use std::{fs, net::TcpListener, os::unix::fs::symlink, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use replicator_tests::{Cluster, DEFAULT_TIMEOUT, scenario, source, wait_until};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout},
    time::timeout,
};

use super::{Reader, blocks, is_printed, operations::check_command, steps};

/// The address that the pages use for a node of `replicator dev`.
const DEV_ADDRESS: &str = "127.0.0.1:7101";

/// A command of a page, with the output that the page shows.
pub(super) struct Sample {
    command: String,
    output: Vec<String>,
}

impl Sample {
    fn lines(&self) -> Vec<&str> {
        self.output.iter().map(String::as_str).collect()
    }

    /// Runs the command at the first node of `cluster`, and checks that its output begins as on the page.
    pub(super) async fn check(&self, reader: &Reader<'_>, cluster: &Cluster) -> Result<()> {
        let command = self.command.replace(DEV_ADDRESS, &cluster[0].client_address);
        let fails = self.output.first().is_some_and(|line| line.starts_with("error: "));
        let output = reader.run(&command).await?.exits(fails.into())?;
        let printed = if fails { &output.stderr } else { &output.stdout };
        ensure!(is_printed(&Vec::from_iter(printed.lines()), &self.lines()), "$ {command}\n{output:?}");
        Ok(())
    }
}

pub(super) fn read_page(page: &str) -> Result<String> {
    Ok(fs::read_to_string(source().join("docs/guide").join(page))?)
}

/// Returns all `N` samples of a page.
pub(super) fn samples<const N: usize>(page: &str) -> Result<[Sample; N]> {
    let text = read_page(page)?;
    let console_blocks = blocks(&text).into_iter().filter(|(kind, _)| *kind == "console");
    let samples = console_blocks.flat_map(|(_, block)| steps(block)).map(|(command, output)| Sample {
        command: command.to_owned(),
        output: output.into_iter().map(str::to_owned).collect(),
    });
    Vec::from_iter(samples).try_into().map_err(|all: Vec<_>| anyhow!("{page} has {} samples, not {N}", all.len()))
}

/// Returns a page's first block of this kind.
fn first_block(page: &str, kind: &str) -> Result<String> {
    let text = read_page(page)?;
    let block = blocks(&text).into_iter().find(|(found, _)| *found == kind);
    Ok(block.with_context(|| format!("{page} has no block of {kind}"))?.1.to_owned())
}

/// A command that prints until it is dropped.
struct Watcher {
    _process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Watcher {
    fn start(reader: &Reader<'_>, sample: &Sample) -> Result<Self> {
        let mut process = reader.command(&format!("exec {}", sample.command)).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().context("no standard output")?).lines();
        Ok(Self { _process: process, output })
    }

    async fn next_line(&mut self, limit: Duration) -> Result<String> {
        timeout(limit, self.output.next_line()).await.context("it prints nothing")??.context("it has ended")
    }
}

/// Returns a reader in the folder of `other`, whose commands go to `cluster`.
pub(super) fn reader_at<'a>(other: &Reader<'a>, cluster: &Cluster) -> Reader<'a> {
    let mut environment = other.environment.clone();
    environment.insert("REPLICATOR_ENDPOINTS".to_owned(), cluster.endpoints().join(","));
    Reader {
        scenario: other.scenario,
        folder: other.folder.clone(),
        environment,
        demo: None,
        printed: Default::default(),
    }
}

/// Checks the samples that use a new counter. `author` has just built it, by the page "A service in ten minutes".
pub(super) async fn check_counter_samples(author: &Reader<'_>) -> Result<()> {
    let module = author.folder.join("target/wasm32-unknown-unknown/release/my_app.wasm");
    let cluster = author.scenario.cluster(1, &module).await?;
    let reader = reader_at(author, &cluster);
    let ([_timers, listen], [watch]) = (samples("context.md")?, samples("live.md")?);
    let (mut listener, mut watcher) = (Watcher::start(&reader, &listen)?, Watcher::start(&reader, &watch)?);
    // `listen` doesn't say when it has subscribed. Adding 0 sends an event, and leaves the counter as it is.
    let unchanged = wait_until("`listen` prints an event", async || {
        reader.run("replicator call add 0").await?.exits(0)?;
        listener.next_line(Duration::from_secs(1)).await
    })
    .await?;
    let (mut events, mut results) = (Vec::new(), vec![watcher.next_line(DEFAULT_TIMEOUT).await?]);
    for amount in [3, 4] {
        reader.run(&format!("replicator call add {amount}")).await?.exits(0)?;
        results.push(watcher.next_line(DEFAULT_TIMEOUT).await?);
    }
    while events.len() < 2 {
        events.extend(Some(listener.next_line(DEFAULT_TIMEOUT).await?).filter(|event| *event != unchanged));
    }
    ensure!(events == listen.output && results == watch.output, "they printed {events:?} and {results:?}");

    let program = first_block("clients.md", "js")?.replace(DEV_ADDRESS, &cluster[0].client_address);
    fs::write(reader.folder.join("add.mjs"), program)?;
    for sample in samples::<2>("clients.md")? {
        sample.check(&reader, &cluster).await?;
    }
    Ok(())
}

/// Builds the service in TypeScript that is in `folder`, and starts a node with it and with these `settings`.
pub(super) async fn start_service(reader: &Reader<'_>, folder: &str, settings: &str) -> Result<Cluster> {
    reader.run(&format!("replicator module build '{folder}/app.ts' --out app.wasm")).await?.exits(0)?;
    let mut cluster = reader.scenario.prepare_with(1, 0, settings).await?;
    cluster.start_all().await?;
    cluster.init(&reader.folder.join("app.wasm"), &[]).await?;
    Ok(cluster)
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn hall_prints_the_samples_about_users_timers_webhooks_and_fetches() {
    scenario(async |s| {
        let author = Reader::new(s)?;
        let secret = s.file("trial.secret", "only-a-trial")?;
        let settings = first_block("webhooks.md", "toml")?
            .replace(r#"signature = "slack""#, r#"signature = "token""#)
            .replace("/etc/replicator/slack.secret", &secret.display().to_string());
        // This proxy never answers, so the mail keeps waiting, and nothing leaves this computer.
        let proxy = TcpListener::bind("127.0.0.1:0")?;
        let host = first_block("fetch.md", "toml")?.replace("/etc/replicator/mail.key", &secret.display().to_string());
        let settings = format!("{settings}{host}proxy = 'http://{}'\n", proxy.local_addr()?);
        let hall = source().join("statemachine/typescript/tests/guide");
        let cluster = start_service(&author, &hall.display().to_string(), &settings).await?;
        let reader = reader_at(&author, &cluster);
        for sample in samples::<2>("users.md")?.iter().chain(&samples::<2>("webhooks.md")?) {
            sample.check(&reader, &cluster).await?;
        }
        let [mut timers, _listen] = samples("context.md")?;
        timers.output.iter_mut().for_each(|line| *line = line.replace("2027-01-01 10:46:09", "…"));
        timers.check(&reader, &cluster).await?;
        reader.run("replicator call pay A1 ann@example.org").await?.exits(0)?;
        let [fetches] = samples("fetch.md")?;
        check_command(&reader, &fetches.command, &fetches.lines()).await
    });
}

#[test]
#[ignore = "needs Node.js, and compiles the engine for TypeScript: make test-all"]
fn live_portions_have_no_gaps_when_offers_are_added() {
    const OFFERS: &str = "with recursive n(i) as (select 1 union all select i + 1 from n where i < 120)
        insert into offer select 10 * i, 'A' from n";
    const PROGRAM: &str = r#"import { Hall } from "./client/index.js";
        const hall = new Hall(process.env.REPLICATOR_ENDPOINTS);
        let [shown, onShow] = [[], () => {}];
        const show = (offers) => onShow((shown = offers.map(({ price }) => price)));
        const showing = async (price) => { while (!shown.includes(price)) await new Promise((go) => (onShow = go)); };
        FROM_THE_PAGE
        await showing(500);
        more();
        more(); // a double click
        await showing(1000);
        more();
        await showing(1200);
        for (const price of [5, 505, 1005]) await hall.offer({ price, seat: "B" }).then(() => showing(price));
        console.log(JSON.stringify(shown));
        process.exit();"#;
    scenario(async |s| {
        let author = Reader::new(s)?;
        let hall = source().join("statemachine/typescript/tests/guide");
        let cluster = start_service(&author, &hall.display().to_string(), "").await?;
        cluster.replicator(&["sql", "--write", OFFERS]).await?.exits(0)?;
        let page = read_page("live.md")?;
        let (_, paging) = blocks(&page).into_iter().rfind(|(kind, _)| *kind == "js").context("no block of js")?;
        fs::write(author.folder.join("page.mjs"), PROGRAM.replace("FROM_THE_PAGE", paging))?;
        let script = "replicator module client --lang typescript --dir client app.wasm >&2 && node page.mjs";
        let shown = reader_at(&author, &cluster).run(script).await?.exits(0)?.json()?;
        let mut prices: Vec<u32> = (10..=1_200).step_by(10).chain([5, 505, 1_005]).collect();
        prices.sort_unstable();
        ensure!(shown == serde_json::json!(prices), "the page shows {shown}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn log_lists_a_booking_and_its_refused_repetition_as_on_the_page() {
    const ROOMS: &str = r#"import { refuse, request, service, sql, t } from "replicator";
        const book = request({ room: t.int }, (cx, { room }) => {
          if (!sql`insert or ignore into booking values (${room})`.run()) refuse("somebody has this room");
        });
        export default service({ app: "rooms", methods: { book } });"#;
    scenario(async |s| {
        let author = Reader::new(s)?;
        fs::create_dir(author.folder.join("migrations"))?;
        fs::write(author.folder.join("migrations/001_rooms.sql"), "create table booking (room integer primary key);")?;
        fs::write(author.folder.join("app.ts"), ROOMS)?;
        let cluster = start_service(&author, ".", "").await?;
        let reader = reader_at(&author, &cluster);
        for exit_code in [0, 1] {
            reader.run("replicator call --user account:Ann book --room 7").await?.exits(exit_code)?;
        }
        let [requests] = samples("testing.md")?;
        // Entries, times and fuel differ from run to run, so `check_command` ignores all words with digits.
        let list = reader.run(&requests.command).await?.exits(0)?.stdout;
        for text in [list, requests.output.join("\n")] {
            ensure!(text.matches(r#"book {"room":7}"#).count() == 2, "{text}");
        }
        check_command(&reader, &requests.command, &requests.lines()).await
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn shop_is_moved_asked_and_exported_as_on_the_page() {
    const ROWS: &str = "insert into customers values (1, 'Ann', 'DE'), (2, 'Bob', 'FR'), (3, 'Cem', 'DE');";
    scenario(async |s| {
        let author = Reader::new(s)?;
        fs::write(author.folder.join("old.sql"), first_block("data.md", "sql")? + ROWS)?;
        fs::write(author.folder.join("app.ts"), first_block("data.md", "ts")?)?;
        fs::write(author.folder.join("customers.csv"), first_block("data.md", "csv")?)?;
        author.run("sqlite3 old.db < old.sql").await?.exits(0)?;
        let [schema, build, on_cluster @ ..] = samples::<10>("data.md")?;
        for sample in [schema, build] {
            check_command(&author, &sample.command, &sample.lines()).await?;
        }
        let cluster = s.cluster(1, &author.folder.join("target/shop.wasm")).await?;
        for sample in on_cluster {
            sample.check(&reader_at(&author, &cluster), &cluster).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn application_is_split_by_tenant_as_on_the_page() {
    const PAGE: &str = "../operations/splitting.md";
    const ROWS: &str = "insert into tenants values (1, 'Acme'), (2, 'Bolt');
        insert into orders (tenant, cents) values (1, 100), (1, 200), (1, 300), (2, 400), (2, 500)";
    scenario(async |s| {
        let mut operator = Reader::new(s)?;
        fs::create_dir(operator.folder.join("migrations"))?;
        fs::write(operator.folder.join("migrations/001_shop.sql"), first_block(PAGE, "sql")?)?;
        let app = r#"import { service } from "replicator"; export default service({ app: "shop", methods: {} });"#;
        fs::write(operator.folder.join("app.ts"), app)?;
        operator.run("replicator module build").await?.exits(0)?;
        let module = operator.folder.join("target/shop.wasm");
        let (old, new) = (s.cluster(1, &module).await?, s.cluster(1, &module).await?);
        old.replicator(&["sql", "--write", ROWS]).await?.exits(0)?;
        for (name, cluster) in [("OLD", &old), ("NEW", &new)] {
            operator.environment.insert(name.to_owned(), cluster.endpoints().join(","));
        }
        for sample in samples::<8>(PAGE)? {
            sample.check(&operator, &old).await?;
        }
        for (cluster, expected) in [(&old, "Acme,600"), (&new, "Bolt,900")] {
            let sums = "select name, sum(cents) from tenants left join orders on tenant = tenants.id group by 1";
            let found = cluster.replicator(&["sql", sums, "--format", "plain-csv"]).await?.exits(0)?.stdout;
            ensure!(found.lines().skip(1).eq([expected]), "{found}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn service_prints_the_samples_about_tokens_languages_and_workflows() {
    const APP: &str = r#"import { query, request, service, t } from "replicator";
        import { workflow } from "replicator/workflows";
        import { methods } from "./tokens.ts";
        const checkout = workflow({}, async (cx) => { await cx.sleep(3_600_000); });
        const buy = request({}, (cx) => { cx.start(checkout, {}, { id: "order-1" }); });
        const rows = query({}, t.list(t.string), () => ["en-US", "de-DE", "ja-JP"].map((locale) => {
          const [cents, dueMs] = [123_450, Date.UTC(2027, 0, 15)];
          FROM_THE_PAGE
          return `"${locale}"\` | ${total} | ${day} |`.replaceAll("\u00a0", " ");
        }));
        export default service({ app: "shop", methods: { ...methods, buy, rows }, workflows: { checkout } });"#;
    scenario(async |s| {
        let author = Reader::new(s)?;
        fs::create_dir(author.folder.join("migrations"))?;
        fs::write(author.folder.join("migrations/001_keys.sql"), first_block("tokens.md", "sql")?)?;
        fs::write(author.folder.join("app.ts"), APP.replace("FROM_THE_PAGE", &first_block("languages.md", "ts")?))?;
        fs::copy(source().join("tests/e2e/tests/typescript/packages/tokens.ts"), author.folder.join("tokens.ts"))?;
        symlink(source().join("tests/tools/node_modules"), author.folder.join("node_modules"))?;
        let cluster = start_service(&author, ".", "").await?;
        let reader = reader_at(&author, &cluster);
        reader.run("replicator call buy").await?.exits(0)?;
        for sample in samples::<2>("tokens.md")? {
            sample.check(&reader, &cluster).await?;
        }
        let rows: [String; 3] = serde_json::from_value(reader.run("replicator query rows").await?.exits(0)?.json()?)?;
        for row in rows {
            ensure!(read_page("languages.md")?.contains(&row), "languages.md lacks {row}");
        }
        let [list, cancel] = samples("workflows.md")?;
        wait_until("the run sleeps", async || check_command(&reader, &list.command, &list.lines()).await).await?;
        cancel.check(&reader, &cluster).await
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn counter_in_c_prints_its_samples() {
    scenario(async |s| {
        let author = Reader::new(s)?;
        let build = source().join("statemachine/examples/counter-c/build.sh");
        author.run(&format!("'{}' counter-c.wasm", build.display())).await?.exits(0)?;
        let cluster = s.cluster(1, &author.folder.join("counter-c.wasm")).await?;
        for sample in samples::<2>("bytes.md")? {
            sample.check(&reader_at(&author, &cluster), &cluster).await?;
        }
        Ok(())
    });
}
