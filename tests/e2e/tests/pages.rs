//! Tests web pages that modules contain: every node serves them, they stay connected through failures, and they are
//! replaced with the module.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Browser, Cluster, Device, Scenario, Way, module, replicator, run, scenario, wait_until};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// The page's script, which receives events about seats. The tests use `hall` to do the rest.
const SCRIPT: &str = r#"
import { Hall } from "./client/index.js";
window.hall = new Hall();
hall.onState((state) => (window.state = state));
hall.free.watch((free) => (window.free = free));
const events = await hall.subscribe("seats");
window.heard = [];
for await (const { event } of events) heard.push(event.Changed.seat);
"#;

/// The `hall` module with a page that has this title.
async fn with_page(s: &Scenario, title: &str) -> Result<PathBuf> {
    let (folder, file) = (s.dir().join("page"), s.dir().join(format!("{title}.wasm")));
    let text = |path: &Path| path.display().to_string();
    fs::copy(module("hall"), &file)?;
    let client = ["module", "client", "--lang", "typescript", "--dir", &text(&folder.join("client")), &text(&file)];
    run(&replicator(), client, &[]).await?.exits(0)?;
    let scripts = format!("<script>document.title = '{title}'</script><script type=module src=main.js></script>");
    fs::write(folder.join("index.html"), format!("<!doctype html>{scripts}"))?;
    fs::write(folder.join("main.js"), SCRIPT)?;
    fs::create_dir_all(folder.join("about"))?;
    fs::write(folder.join("about/index.html"), "<!doctype html>About")?;
    fs::create_dir_all(folder.join("_astro"))?;
    fs::write(folder.join("_astro/index.3f2a1b9c.css"), "body { margin: 0 }")?;
    fs::write(folder.join("song.mp3"), [b'a'; 1_000])?;
    fs::write(folder.join(format!("{title}-3f2a1b9c.css")), "body { color: black }")?;
    run(&replicator(), ["module", "web", &text(&folder), &text(&file)], &[]).await?.exits(0)?;
    fs::remove_file(folder.join(format!("{title}-3f2a1b9c.css")))?;
    Ok(file)
}

/// Status, headers in lower case, and length of an answer.
type Answer = (u16, BTreeMap<String, String>, usize);

async fn get(cluster: &Cluster, node: usize, request: &str, headers: &str) -> Result<Answer> {
    let address = &cluster[node].client_address;
    let mut stream = TcpStream::connect(address).await?;
    let text = format!("{request} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(text.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("no answer")?;
    let head = String::from_utf8_lossy(&answer[..end]).into_owned();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).context("no status")?;
    let fields = head.lines().skip(1).filter_map(|line| line.split_once(": "));
    let fields = fields.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    Ok((status, fields, answer.len() - end - 4))
}

async fn activate(cluster: &Cluster, file: &Path) -> Result<()> {
    cluster.replicator(&["module", "activate", &file.display().to_string()]).await?.exits(0)?;
    Ok(())
}

#[test]
fn every_node_serves_the_web_page_with_correct_headers() {
    scenario(async |s| {
        let mut cluster = s.prepare(3).await?;
        cluster.start_all().await?;
        cluster.init(&with_page(s, "first").await?, &[]).await?;
        for node in 0..3 {
            let (status, index, bytes) = get(&cluster, node, "GET /", "").await?;
            ensure!((status, &*index["content-type"]) == (200, "text/html; charset=utf-8") && bytes > 0, "{index:?}");
            ensure!(index["cache-control"] == "no-cache", "{index:?}");
            ensure!(index["content-security-policy"].contains("default-src 'self'"), "{index:?}");
            let known = format!("if-none-match: {}\r\n", index["etag"]);
            ensure!(matches!(get(&cluster, node, "GET /", &known).await?, (304, _, 0)));
            ensure!(matches!(get(&cluster, node, "HEAD /", "").await?, (200, _, 0)));
            let (_, route, _) = get(&cluster, node, "GET /rows/7", "").await?;
            ensure!(route["etag"] == index["etag"], "a route has another page");
            ensure!(route["server-timing"].contains("path;desc=\"/rows/7\", nodes;desc=\"http://"), "{route:?}");
        }
        let (status, song, bytes) = get(&cluster, 0, "GET /song.mp3", "range: bytes=100-199\r\n").await?;
        ensure!((status, &*song["content-range"], bytes) == (206, "bytes 100-199/1000", 100), "{song:?}");
        let (status, folder, _) = get(&cluster, 0, "GET /about?from=mail", "").await?;
        ensure!((status, &*folder["location"]) == (301, "./about/?from=mail"), "{folder:?}");
        let (_, script, _) = get(&cluster, 0, "GET /client/connection.js", "accept-encoding: gzip\r\n").await?;
        ensure!(script["content-encoding"] == "gzip" && script["content-type"].starts_with("text/javascript"));
        let (_, style, _) = get(&cluster, 0, "GET /first-3f2a1b9c.css", "").await?;
        ensure!(style["cache-control"] == "no-cache", "{style:?}");
        let (_, style, _) = get(&cluster, 0, "GET /_astro/index.3f2a1b9c.css", "").await?;
        ensure!(style["cache-control"].contains("immutable"), "{style:?}");
        for (request, expected) in
            [("GET /gone.js", 404), ("POST /", 405), ("GET /v1/x", 404), ("GET /v1/interface", 200)]
        {
            ensure!(get(&cluster, 0, request, "").await?.0 == expected, "{request}");
        }
        activate(&cluster, &with_page(s, "second").await?).await?;
        wait_until("the first node has applied the activation", async || {
            ensure!(get(&cluster, 0, "GET /second-3f2a1b9c.css", "").await?.0 == 200, "it has the first page");
            Ok(())
        })
        .await?;
        for (path, expected) in [("/first-3f2a1b9c.css", 200), ("/third-3f2a1b9c.css", 404)] {
            ensure!(get(&cluster, 0, &format!("GET {path}"), "").await?.0 == expected, "{path} after the activation");
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn notice_of_an_outage_gives_way_to_the_page_and_keeps_its_fragment() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let mut cluster = s.prepare(1).await?;
        cluster.start_all().await?;
        let mut tabs = Vec::new();
        for fragment in ["", "#/c/2"] {
            let tab = browser.open(&format!("http://{}/{fragment}", cluster[0].client_address)).await?;
            browser.shows(&tab, "document.title", json!("Please wait a moment")).await?;
            tabs.push((tab, fragment));
        }
        cluster.init(&with_page(s, "first").await?, &[]).await?;
        for (tab, fragment) in &tabs {
            browser.shows(tab, "document.title + location.hash", json!(format!("first{fragment}"))).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn open_page_survives_failures_and_learns_of_a_new_version() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let mut cluster = s.prepare(3).await?;
        cluster.start_all().await?;
        cluster.init(&with_page(s, "first").await?, &[]).await?;
        let url = s.address(&cluster, 0).await?.page();
        // More tabs than a browser opens connections to one server.
        let mut tabs = Vec::new();
        for _ in 0..8 {
            tabs.push(browser.open(&url).await?);
        }
        // One page for each proxy or network link, on different devices. More would delay the nodes on two cores.
        // Only `make test-proxies` uses the links on which this test takes half a minute longer.
        let ways = Way::selected()?;
        let is_chosen = ways.len() == 1;
        for way in ways.into_iter().filter(|way| is_chosen || !matches!(way, Way::Slow | Way::Dying)) {
            let url = s.address_by(way, &cluster, 0).await?.page();
            tabs.push(browser.open_apart(&url).await?);
        }
        // If a connection dies while a page is loaded, browsers wait for ever, and people load the page again.
        let reload = "window.state === undefined && performance.now() > 20_000 && location.reload()";
        for tab in &tabs {
            let shown = format!("({reload}, window.state + window.heard?.length)");
            browser.shows(tab, &shown, json!("online0")).await?;
        }
        let book = |seat: &str| format!("hall.book({{ seat: '{seat}', name: 'ann' }}).then((booking) => booking.name)");
        browser.shows(&tabs[7], &book("1-1"), json!("ann")).await?;
        for tab in &tabs {
            browser.shows(tab, "heard.join() + ' ' + free", json!("1-1 999")).await?;
        }

        let bookmark = format!("http://{}/", cluster[0].client_address);
        let visited = browser.open(&bookmark).await?;
        let worker =
            "navigator.serviceWorker.register('/replicator-worker.js').then(() => navigator.serviceWorker.ready)";
        browser.shows(&visited, &format!("{worker}.then(({{ active }}) => active !== null)"), json!(true)).await?;

        // Kills the node that serves the page, and later all nodes. A phone has frozen the page meanwhile.
        let phone = tabs[8..].iter().find(|tab| tab.device == Device::Phone).cloned();
        if let Some(phone) = &phone {
            browser.freeze(phone, true).await?;
        }
        cluster[0].kill()?;
        let reopened = browser.open(&bookmark).await?;
        browser.shows(&reopened, "document.title + window.state", json!("firstonline")).await?;
        browser.shows(&tabs[0], &book("1-2"), json!("ann")).await?;
        browser.shows(&tabs[1], "heard.join() + ' ' + free", json!("1-1,1-2 998")).await?;
        if let Some(phone) = &phone {
            browser.freeze(phone, false).await?;
            browser.shows(phone, "heard.join() + ' ' + free", json!("1-1,1-2 998")).await?;
        }
        cluster.kill(&[1, 2])?;
        browser.shows(&tabs[1], "window.state", json!("offline")).await?;
        cluster.start_all().await?;
        browser.shows(&tabs[1], "window.state", json!("online")).await?;
        browser.shows(&tabs[2], &book("1-3"), json!("ann")).await?;
        for tab in &tabs {
            browser.shows(tab, "heard.join() + ' ' + free", json!("1-1,1-2,1-3 997")).await?;
        }

        activate(&cluster, &with_page(s, "second").await?).await?;
        for tab in &tabs {
            browser.shows(tab, "window.state", json!("reload needed")).await?;
        }
        browser.evaluate(&tabs[0], "location.reload()").await?;
        browser.shows(&tabs[0], "document.title + window.state", json!("secondonline")).await?;
        Ok(())
    });
}
