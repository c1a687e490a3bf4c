//! Tests `replicator logs`.

use std::{fs, path::PathBuf, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::QueryRequest;
use replicator_tests::{Cluster, Scenario, command_with, replicator, scenario, wait_until};
use serde_json::{Value, json};

use crate::memory::peak_bytes;

/// The flags of `init` for the module of [`talker`].
pub(crate) const LIMITS: [&str; 2] = ["--request-bytes", "50000"];

/// Returns the file of a module that logs its requests, and whose faults have the text `swordfish`.
pub(crate) fn talker(s: &Scenario) -> Result<PathBuf> {
    s.file("talker.wasm", wat::parse_str(include_str!("logs.wat"))?)
}

fn parse(json_lines: &str) -> Result<Vec<Value>> {
    Ok(json_lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

async fn logs(cluster: &Cluster, flags: &[&str]) -> Result<Vec<Value>> {
    parse(&cluster.replicator(&[&["logs", "-o", "json"], flags].concat()).await?.exits(0)?.stdout)
}

/// Sends a query to the node `index`. Returns false if the query fails.
async fn query(cluster: &Cluster, index: usize, request: &str) -> Result<bool> {
    let query = QueryRequest { request: request.to_owned().into(), ..QueryRequest::default() };
    Ok(cluster.node(index).await?.query(query).await.is_ok())
}

#[test]
fn follow_prints_each_line_once_across_a_failover() {
    scenario(async |s| {
        let mut cluster = s.cluster_with(3, &talker(s)?, &LIMITS).await?;
        let primary = cluster.wait_primary().await?;
        let [out, notes] = ["out", "notes"].map(|name| s.dir().join(name));
        // The command knows only the node that dies.
        let args = ["logs", "--follow", "-o", "json", "--endpoints", &cluster[primary].client_address];
        let mut command = tokio::process::Command::from(command_with(&replicator(), args, &[]));
        command.stdin(Stdio::null()).stdout(fs::File::create(&out)?).stderr(fs::File::create(&notes)?);
        let _following = command.kill_on_drop(true).spawn()?;
        let printed = async |last: &str| {
            wait_until("the last line is printed", async || {
                let lines = parse(&fs::read_to_string(&out)?)?;
                let texts = Vec::from_iter(lines.iter().filter_map(|line| Some(line["text"].as_str()?.to_owned())));
                ensure!(texts.iter().any(|text| text == last), "{texts:?}");
                Ok(texts)
            })
            .await
        };

        let session = cluster.client()?.open_session(None).await?;
        let mut expected = Vec::from_iter((0..30).map(|number| json!({ "say": number }).to_string()));
        for (number, request) in expected.iter().enumerate() {
            session.execute(request.clone()).await?;
            if number == 0 {
                printed(request).await?;
            } else if number == 15 {
                cluster.kill(&[primary])?;
            }
        }
        let name = cluster[primary].name.clone();
        wait_until("the dead node is named", async || fs::read_to_string(&notes)?.find(&name).context("it isn't"))
            .await?;
        // The restarted node replays the requests. A query's line comes after all earlier lines of its node.
        cluster.restart(primary).await?;
        let mut texts = Vec::new();
        for index in 0..3 {
            let request = json!({ "ask": index }).to_string();
            wait_until("the node answers", async || {
                query(&cluster, index, &request).await?.then_some(()).context("no")
            })
            .await?;
            texts = printed(&request).await?;
            expected.push(request);
        }
        texts.retain(|text| text != "get nothing"); // The query by which `restart` waits for the node.
        texts.sort();
        expected.sort();
        ensure!(texts == expected, "{texts:?}");
        Ok(())
    });
}

#[test]
fn lines_are_filtered_escaped_bounded_and_erased() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(1, 0, "log = \"warn\"\n").await?;
        cluster[0].environment.push(("MIMALLOC_PURGE_DELAY".to_owned(), "0".to_owned()));
        cluster.start_all().await?;
        cluster.init(&talker(s)?, &LIMITS).await?;
        let session = cluster.client()?.open_session(None).await?;
        let hostile = "{\"say\": \x1b[2J\x1b[31m\r\nforged\u{202e}\u{9b}";
        let index = session.execute(hostile).await?.log_index.0;
        cluster
            .replicator(&["query", "--user", "certificate:shop#ann", "--hex", "7b226661696c223a317d"])
            .await?
            .exits(1)?;

        let text = cluster.replicator(&["logs"]).await?.exits(0)?.stdout;
        ensure!(text.lines().count() == 3 && text.contains(r"\u001b[2J\u001b[31m\r\nforged\u202e\u009b"), "{text}");
        let all = logs(&cluster, &[]).await?;
        let shown =
            Vec::from_iter(all.iter().map(|line| json!([line["level"], line["method"], line["user"], line["text"]])));
        let expected = [
            json!(["info", "say", null, hostile]),
            json!(["warning", "fail", "certificate:shop#ann", "before"]),
            json!(["fault", "fail", "certificate:shop#ann", "the module panicked: swordfish"]),
        ];
        ensure!(shown == expected && all[0]["log_index"] == index, "{all:?}");
        for (flags, expected) in [
            (["--level", "error"], &all[2..]),
            (["--method", "say"], &all[..1]),
            (["--user", "ann"], &all[1..]),
            (["--fault", all[2]["fault_id"].as_str().context("the fault has no id")?], &all[1..]),
            (["--index", "0"], &[]),
            (["--until", "2000-01-01 00:00"], &[]),
            (["--since", "2000-01-01 00:00"], &all),
            (["--limit", "1"], &all[2..]),
        ] {
            ensure!(logs(&cluster, &flags).await? == expected, "{flags:?}");
        }

        let process = format!("/proc/{}", cluster[0].pid().context("the node doesn't run")?);
        fs::write(format!("{process}/clear_refs"), "5")?; // Resets the peak to the present size.
        let before = peak_bytes(&process)?;
        for _ in 0..200 {
            session.execute(r#"{"many":{}}"#).await?; // 80 MB in all.
        }
        let growth = peak_bytes(&process)? - before;
        ensure!(growth < 32 << 20, "the node has grown by {} MiB", growth >> 20);
        let faults = cluster.replicator(&["logs", "--level", "fault"]).await?.complains_of(&["has dropped"])?;
        ensure!(faults.stdout.contains("swordfish"), "the flood has evicted the fault");

        cluster.replicator(&["erase"]).await?.exits(0)?;
        ensure!(logs(&cluster, &[]).await?.is_empty(), "lines have outlasted the erasure");
        Ok(())
    });
}
