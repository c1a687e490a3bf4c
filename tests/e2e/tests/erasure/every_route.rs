//! A property test of erasure: random texts get into a cluster by every route, and some are deleted. After one erasure
//! and `history`, the nodes' folders and a new backup have exactly the others. The variable `CHOICE` is the seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::ChaCha12Rng, seq::SliceRandom as _};
use replicator_tests::{
    Cluster, MODES, Scenario, command_with, number, read_http_request, replicator, run, run_command, run_with,
    scenario, source, wait_until,
};
use serde_json::json;
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

use super::search;

const SERVICE: &str = "tests/e2e/tests/typescript/notes";
/// The routes that take a command for each text.
const SINGLE_ROUTES: [&str; 5] = ["statement", "parameter", "user", "reply", "refusal"];
/// The routes of requests that are sent together.
const REQUEST_ROUTES: [&str; 8] = ["row", "undone", "search", "tombstone", "place", "event", "timer", "fetch"];
const IMPORT_ROUTES: [&str; 2] = ["file", "csv"];
const TOMBSTONES: &str = "
    create virtual table tombstones using fts5 (text, content = '', contentless_delete = 1);
    insert into tombstones (tombstones, rank) values ('deletemerge', 0);
    insert into tombstones (rowid, text) select id, text from note where route = 'tombstone';
    create trigger buried after delete on note begin delete from tombstones where rowid = old.id; end";

struct Mark {
    route: &'static str,
    text: String,
    is_kept: bool,
}

impl Mark {
    /// Returns the part that is searched for. Allocators overwrite beginnings, and full-text indexes share them.
    fn end(&self) -> &str {
        &self.text[8..]
    }
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn exactly_the_deleted_texts_leave_folders_and_backups() {
    scenario(async |s| {
        let (module, mut random) = (build(s).await?, ChaCha12Rng::seed_from_u64(number("CHOICE", 0)));
        for mode in s.one_of(MODES) {
            let host = start_echo().await?;
            let settings = format!("[images]\nhistory = \"4s\"\n[[fetch_host]]\nhost = \"{host}\"\n");
            let mut cluster = s.blank_by(mode, &settings).await?;
            cluster.start_all().await?;
            cluster.init(&module, &[]).await?;
            let marks = draw_marks(&mut random);
            import(&cluster, &marks).await?;
            write(&cluster, &marks, &host, &mut random).await?;
            // A failure is reported at the end, so that it doesn't hide what the other routes leave.
            let indexed = command(&cluster, &["sql", "--write", TOMBSTONES]).await;
            cluster.verify().await?;
            for node in cluster.replicas().filter(|_| random.random()) {
                command(&cluster, &["snapshot", "take", &cluster[node].name]).await?;
            }
            delete(&cluster, &marks).await?;
            wait_until("the search finds all texts", async || expect(&cluster[0].data_dir, &marks, |_| true).await)
                .await?;

            let folders = erase_amid_restarts(&mut cluster, &marks, &mut random).await;
            // A backup takes an image, so it comes only after the idle nodes have cleaned their folders.
            let file = cluster.dir().join("after.snapshot");
            command(&cluster, &["snapshot", "save", &file.display().to_string()]).await?;
            let backup = expect(&file, &marks, |mark| mark.is_kept).await;
            let faults = [indexed.err(), folders.err(), backup.err()].into_iter().flatten();
            let faults: Vec<String> = faults.map(|fault| format!("{fault:#}")).collect();
            ensure!(faults.is_empty(), "{}", faults.join("\n"));
            check_survivors(&mut cluster, &marks).await?;
        }
        Ok(())
    });
}

/// Builds the service with the program under test.
async fn build(s: &Scenario) -> Result<PathBuf> {
    s.may_take(4);
    run(Path::new("cp"), [Path::new("-r"), &source().join(SERVICE), s.dir()], &[]).await?.exits(0)?;
    let mut build = command_with(&replicator(), ["module", "build"], &[]);
    build.current_dir(s.dir().join("notes"));
    run_command(build.into(), Duration::from_secs(300)).await?.exits(0)?;
    Ok(s.dir().join("notes/target/notes.wasm"))
}

/// Starts a server that answers each request with its body. Returns its address.
async fn start_echo() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (_, body) = read_http_request(&mut stream).await?;
                let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
            });
        }
    });
    Ok(address)
}

/// Returns texts in random order. Of each route, a third is kept.
fn draw_marks(random: &mut ChaCha12Rng) -> Vec<Mark> {
    let mut marks = Vec::new();
    for route in [&SINGLE_ROUTES[..], &REQUEST_ROUTES, &IMPORT_ROUTES].concat() {
        for number in 0..if SINGLE_ROUTES.contains(&route) { 3 } else { random.random_range(10..40) } {
            // The groups of letters ascend, as the coordinates of a box must.
            let mut groups: [String; 6] = [(); 6].map(|()| (0..4).map(|_| random.random_range('a'..='z')).collect());
            groups.sort();
            marks.push(Mark { route, text: groups.concat(), is_kept: number % 3 == 0 && route != "refusal" });
        }
    }
    marks.shuffle(random);
    marks
}

/// Imports a database whose indexes and statistics have texts that it has deleted already, and then a CSV file.
async fn import(cluster: &Cluster, marks: &[Mark]) -> Result<()> {
    let of = |route: &'static str| marks.iter().filter(move |mark| mark.route == route);
    let [file, csv] = ["notes.db", "note.csv"].map(|name| cluster.dir().join(name).display().to_string());
    let database = rusqlite::Connection::open(&file)?;
    let schema = fs::read_to_string(source().join(SERVICE).join("migrations/001_notes.sql"))?;
    database.execute_batch(&format!("pragma synchronous = off; {schema}"))?;
    for mark in of("file") {
        database.execute("insert into note (route, text) values ('file', ?)", [&mark.text])?;
    }
    database.execute_batch(
        "analyze; insert into no_content (no_content) values ('optimize');
         create virtual table legacy using fts4 (text, content=note)",
    )?;
    for mark in of("file").filter(|mark| !mark.is_kept).take(3) {
        database.execute("delete from note where text = ?", [&mark.text])?;
        database.execute("insert into note (route, text) values ('row', ?)", [&mark.text])?;
    }
    database.execute_batch("insert into legacy (legacy) values ('rebuild')")?;
    command(cluster, &["import", &file, "--applied", "1"]).await?;
    fs::write(&csv, of("csv").fold("route,text\n".to_owned(), |lines, mark| lines + "csv," + &mark.text + "\n"))?;
    command(cluster, &["import", &csv]).await.map(drop)
}

/// Writes the texts that aren't imported, and waits for their timers and fetches.
async fn write(cluster: &Cluster, marks: &[Mark], host: &str, random: &mut ChaCha12Rng) -> Result<()> {
    let mut requests = Vec::new();
    for Mark { route, text, .. } in marks.iter().filter(|mark| !IMPORT_ROUTES.contains(&mark.route)) {
        let copies = if matches!(*route, "row" | "undone") { random.random_range(1..250) } else { 1 };
        let arguments = json!({ "route": route, "text": text.repeat(copies), "url": format!("http://{host}/") });
        let call = json!({ "add": arguments }).to_string();
        let insert = |value: &str| format!("insert into note (text) values ({value})");
        // The session stays open, and so keeps its last answer.
        let session = cluster.dir().join(text).display().to_string();
        match *route {
            "statement" => _ = command(cluster, &["sql", "--write", &insert(&format!("'{text}'"))]).await?,
            "parameter" => _ = command(cluster, &["sql", "--write", &insert("?"), "--param", text]).await?,
            "user" => _ = command(cluster, &["call", "--user", &format!("certificate:shop#{text}"), &call]).await?,
            "reply" => _ = command(cluster, &["call", "--session", &session, &call]).await?,
            "refusal" => {
                let refused = cluster.replicator(&["call", "--session", &session, &call]).await?;
                ensure!([refused.stdout, refused.stderr].concat().contains(text));
                let failing = format!("insert into note (folder, text) values (7, '{text}')");
                cluster.replicator(&["sql", "--write", &failing]).await?.complains_of(&["FOREIGN KEY"])?;
            }
            _ => requests.push(call),
        }
    }
    send(cluster, &requests).await?;
    let stored = marks.iter().filter(|mark| mark.route != "refusal").count();
    wait_until("all texts are stored", async || expect_notes(cluster, stored).await).await
}

async fn delete(cluster: &Cluster, marks: &[Mark]) -> Result<()> {
    let mut requests = Vec::new();
    for mark in marks.iter().filter(|mark| !mark.is_kept) {
        if mark.route == "undone" {
            requests.push(json!({ "misfile": {} }).to_string());
        }
        requests.push(json!({ "remove": { "text": mark.text } }).to_string());
    }
    send(cluster, &requests).await
}

/// Erases once while a replica is down, and restarts another one. Waits until all folders are clean.
async fn erase_amid_restarts(cluster: &mut Cluster, marks: &[Mark], random: &mut ChaCha12Rng) -> Result<()> {
    let mut replicas = [0, 1, 2];
    replicas.shuffle(random);
    let [down, restarted, steady] = replicas;
    let wait_clean = async |cluster: &Cluster, node: usize| {
        let is_expected = |mark: &Mark| mark.is_kept && replicas.contains(&node);
        wait_until("a folder is clean", async || expect(&cluster[node].data_dir, marks, is_expected).await).await
    };
    cluster.kill(&[down])?;
    wait_until("two replicas erase", async || command(cluster, &["erase"]).await).await?;
    cluster.kill(&[restarted])?;
    cluster.start(restarted).await?;
    if random.random() {
        // Then the returning replica gets an image, and never applies the erasure's entry.
        wait_clean(cluster, steady).await?;
        wait_clean(cluster, restarted).await?;
    }
    cluster.start(down).await?;
    for node in 0..cluster.endpoints().len() {
        wait_clean(cluster, node).await?;
        let log = cluster[node].log_since(0)?;
        let logged = marks.iter().find(|mark| log.contains(mark.end())).map(|mark| mark.route);
        ensure!(logged.is_none(), "{} has logged a text of the route {logged:?}", cluster[node].name);
    }
    Ok(())
}

/// Checks that the replicas start from what is left, and that their indexes find the kept texts.
async fn check_survivors(cluster: &mut Cluster, marks: &[Mark]) -> Result<()> {
    cluster.kill(&[0, 1, 2])?;
    for node in 0..3 {
        cluster.start(node).await?;
    }
    cluster.wait_all_serve().await?;
    cluster.verify().await?;
    let kept = || marks.iter().filter(|mark| mark.is_kept);
    expect_notes(cluster, kept().count()).await?;
    let count = |routes: &[&str]| kept().filter(|mark| routes.contains(&mark.route)).count();
    let facts = "select (select * from pragma_integrity_check) as integrity, (select count(*) from place) as places,
        (select count(*) from note, tombstones(note.text) where route = 'tombstone') as tombstones,
        (select count(*) from note, own_content(note.text), external_content(note.text),
            no_content(note.text)) as found";
    let facts: serde_json::Value = command(cluster, &["sql", facts, "--format", "jsonl"]).await?.parse()?;
    let (places, tombstones, found) = (count(&["place"]), count(&["tombstone"]), count(&["search", "file"]));
    let expected = json!({ "integrity": "ok", "places": places, "tombstones": tombstones, "found": found });
    ensure!(facts == expected, "{facts} instead of {expected}");
    Ok(())
}

/// Checks that a file or a folder has exactly the expected texts.
async fn expect(path: &Path, marks: &[Mark], is_expected: impl Fn(&Mark) -> bool) -> Result<()> {
    let found = search::find(&[path], &Vec::from_iter(marks.iter().map(Mark::end))).await?;
    let mut left = BTreeMap::<_, BTreeSet<_>>::new();
    for mark in marks {
        let files = found.get(mark.end());
        if is_expected(mark) {
            files.with_context(|| format!("{} lacks a text of the route {}", path.display(), mark.route))?;
            continue;
        }
        for file in files.into_iter().flatten() {
            left.entry(file).or_default().insert(mark.route);
        }
    }
    ensure!(left.is_empty(), "deleted texts of these routes are left: {left:?}");
    Ok(())
}

async fn expect_notes(cluster: &Cluster, expected: usize) -> Result<()> {
    let count: usize = command(cluster, &["query", "count"]).await?.trim().parse()?;
    ensure!(count == expected, "{count} notes instead of {expected}");
    Ok(())
}

async fn send(cluster: &Cluster, requests: &[String]) -> Result<()> {
    let call = ["call", "--stdin", "--endpoints", &cluster.replica_endpoints().join(",")];
    run_with(&replicator(), call, &[], requests.join("\n").as_bytes()).await?.exits(0).map(drop)
}

async fn command(cluster: &Cluster, args: &[&str]) -> Result<String> {
    Ok(cluster.replicator(args).await?.exits(0)?.stdout)
}
