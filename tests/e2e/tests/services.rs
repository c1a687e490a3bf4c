//! Tests typed services, from a shell, over plain HTTP and by the generated asynchronous client.

#[rustfmt::skip]
#[allow(dead_code, unreachable_pub, unused_imports, reason = "the file is generated, and has more than these tests need")]
mod hall_client;
mod timers;

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use replicator_tests::{Cluster, CommandOutput, module, replicator, run, scenario, source, until_reached, wait_until};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use self::hall_client::{CallError, Event, Hall, Refusal, Service};

async fn shell(cluster: &Cluster, args: &[&str]) -> Result<CommandOutput> {
    run(&replicator(), args, &[("REPLICATOR_ENDPOINTS", &cluster.replica_endpoints().join(","))]).await
}

/// Sends an HTTP request, and returns the status and the body of the answer.
async fn http(cluster: &Cluster, node: usize, request: &str, headers: &[&str], body: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(&cluster[node].client_address).await?;
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let text = format!(
        "{request} HTTP/1.1\r\nhost: node\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").with_context(|| format!("no answer: {answer:?}"))?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.with_context(|| format!("no status: {head}"))?, body.to_owned()))
}

async fn hall(s: &replicator_tests::Scenario, settings: &str) -> Result<Cluster> {
    let mut cluster = s.prepare_with(3, 0, settings).await?;
    cluster.start_all().await?;
    cluster.init(&module("hall"), &[]).await?;
    Ok(cluster)
}

#[test]
fn service_methods_are_callable_from_the_shell() {
    scenario(async |s| {
        let mut cluster = hall(s, "").await?;
        let booked = shell(&cluster, &["call", "book", "--seat", "1-1", "--name", "ann"]).await?.exits(0)?;
        ensure!(booked.json()?["name"] == "ann", "{booked:?}");
        shell(&cluster, &["call", "book", "1-1", "bob"]).await?.exits(1)?.complains_of(&["error: taken"])?;
        shell(&cluster, &["call", "book", "1-2"])
            .await?
            .exits(2)?
            .complains_of(&["--name is missing", "usage: book"])?;
        shell(&cluster, &["call", "free", "twice"]).await?.exits(2)?.complains_of(&["too much"])?;
        for command in ["call", "query"] {
            let free = shell(&cluster, &[command, "free"]).await?.exits(0)?;
            ensure!(free.stdout == "999\n", "{free:?}");
        }
        // The same query as raw bytes.
        let raw = shell(&cluster, &["query", r#"{"free": {}}"#]).await?.exits(0)?;
        ensure!(raw.stdout == "{\"ok\":999}\n", "{raw:?}");
        // The help lists no methods if the cluster doesn't answer at once.
        until_reached("the help lists the methods", async || {
            let help = shell(&cluster, &["call", "--help"]).await?.exits(0)?.stdout;
            let is_listed = help.contains("book --seat SEAT --name NAME\n      Holds a seat until it is paid for.");
            Ok(if is_listed { Ok(()) } else { Err(help) })
        })
        .await?;
        // A refusal by the service is no trap, and changes no replica's state.
        let primary = cluster.wait_primary().await?;
        ensure!(cluster.status(primary).await?.traps == 0, "refusals were counted as traps");
        cluster[primary].kill()?;
        cluster.restart(primary).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
fn calls_over_http_are_executed_once() {
    scenario(async |s| {
        let cluster = hall(s, "allowed_origins = [\"https://hall.example\"]\n").await?;
        let call = async |node, key: &str, name: &str| {
            let body = json!({ "seat": "1-1", "name": name }).to_string();
            http(&cluster, node, "POST /v1/call/book", &[&format!("Idempotency-Key: {key}")], &body).await
        };
        let first = call(0, "a", "ann").await?;
        ensure!(first.0 == 200 && first.1.starts_with("{\"ok\":"), "{first:?}");
        ensure!(call(1, "a", "ann").await? == first, "a repeat has another answer");
        ensure!(call(2, "b", "ann").await? == (409, "{\"error\":\"taken\"}".to_owned()), "it was booked twice");
        let reused = call(2, "a", "bob").await?;
        ensure!(reused.0 == 400 && reused.1.contains("another request"), "{reused:?}");

        let get = async |path: &str, headers: &[&str]| http(&cluster, 1, &format!("GET {path}"), headers, "").await;
        ensure!(get("/v1/query/seats", &[]).await? == (200, "{\"ok\":{\"1-1\":\"ann\"}}".to_owned()));
        for (path, status) in
            [("/v1/query/book?seat=1-2&name=a", 400), ("/v1/query/none", 400), ("/v1/x", 404), ("/v1/call/book", 405)]
        {
            let answer = get(path, &[]).await?;
            ensure!(answer.0 == status && serde_json::from_str::<Value>(&answer.1).is_ok(), "{path}: {answer:?}");
        }
        ensure!(get("/v1/query/free", &["Origin: https://elsewhere.example"]).await?.0 == 403, "any page may call");
        ensure!(get("/v1/query/free", &["Origin: https://hall.example"]).await?.0 == 200, "a page that may call can't");
        // A gRPC-Web request has a frame with an empty message. The last frame of the answer has the status.
        let describe = "POST /replicator.v1.ReplicatorService/DescribeApplication";
        let headers = ["Content-Type: application/grpc-web+proto", "Origin: https://hall.example"];
        let (status, answer) = http(&cluster, 2, describe, &headers, "\0\0\0\0\0").await?;
        ensure!(status == 200 && answer.contains("Holds a seat") && answer.contains("grpc-status:0"), "{answer}");

        // Through a proxy with HTTP/1.0: the client hears from the node while its request is still on the way.
        let body = json!({ "seat": "1-1", "name": "bob" }).to_string();
        let head = "POST /v1/call/book HTTP/1.0\r\nhost: node\r\nheartbeats: 1\r\ncontent-length";
        let mut slow = TcpStream::connect(&cluster[1].client_address).await?;
        slow.write_all(format!("{head}: {}\r\n\r\n", body.len()).as_bytes()).await?;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n ") {
            let read = tokio::time::timeout(Duration::from_secs(10), slow.read_buf(&mut answer)).await??;
            ensure!(read > 0, "no heartbeat, but {}", String::from_utf8_lossy(&answer));
        }
        slow.write_all(body.as_bytes()).await?;
        slow.read_to_end(&mut answer).await?;
        let answer = String::from_utf8(answer)?;
        ensure!(
            answer.contains(" {\"status\":409,\"position\":\"") && answer.ends_with("\"error\":\"taken\"}"),
            "{answer}"
        );
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn query_is_live_for_whoever_wants_events() {
    scenario(async |s| {
        let mut cluster = hall(s, "").await?;
        let mut stream = TcpStream::connect(&cluster[1].client_address).await?;
        stream.write_all(b"GET /v1/query/free HTTP/1.1\r\nhost: node\r\naccept: text/event-stream\r\n\r\n").await?;
        let mut heard = Vec::new();
        for (left, seat) in [(1_000, "1-1"), (999, "1-2"), (998, "1-3")] {
            let expected = format!("data: {{\"ok\":{left}}}");
            while !String::from_utf8_lossy(&heard).contains(&expected) {
                let read = tokio::time::timeout(Duration::from_secs(10), stream.read_buf(&mut heard)).await??;
                ensure!(read > 0, "the stream has ended after {}", String::from_utf8_lossy(&heard));
            }
            shell(&cluster, &["call", "book", seat, "ann"]).await?.exits(0)?;
        }
        // Without the other nodes, this one can't know the latest state.
        cluster.kill(&[0, 2])?;
        let ended = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut heard)).await;
        ensure!(ended.is_ok(), "the node still answers, though it has no primary");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn timer_releases_an_unpaid_seat_once_despite_failover() {
    scenario(async |s| {
        // In UTF-16, as PowerShell writes it.
        let config: Vec<u8> = "\u{feff}{\"hold_seconds\": 2}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let config = s.file("hall.json", config)?.display().to_string();
        let mut cluster = s.prepare(3).await?;
        cluster.start_all().await?;
        cluster.init(&module("hall"), &["--app-config", &config]).await?;
        let hall = Hall(Service::new(cluster.client()?));
        let mut events = hall.0.subscribe::<Event>("seats", None);
        events.established().await?;
        let book = async |name: &str| hall.book("1-1".to_owned(), name.to_owned()).await;
        let held = book("ann").await?;
        ensure!(held.name == "ann");
        // The log's time decides whether the seat is still held.
        let released_ms = held.until_ms.context("the seat is held for ever")?;
        match book("bob").await {
            Ok(late) => ensure!(late.until_ms >= Some(released_ms + 2_000), "{late:?} while {held:?} holds"),
            Err(refused) => ensure!(matches!(refused, CallError::Refused(Refusal::Taken)), "{refused:?}"),
        }
        let refused = hall.book_all(vec!["1-3".to_owned(); 2], "bob".to_owned()).await;
        ensure!(matches!(refused, Err(CallError::Refused(Refusal::Taken))), "{refused:?}");
        let primary = cluster.wait_primary().await?;
        cluster[primary].kill()?;
        for free in [false, true] {
            let Event::Changed(change) = events.next().await.context("no event")??;
            ensure!(change.seat == "1-1" && change.free == free, "{change:?}");
        }
        cluster.restart(primary).await?;
        wait_until("the seat can be booked again", async || {
            book("bob").await?;
            Ok(())
        })
        .await?;
        let once = hall.with_key("order-1");
        let book = async || once.book("1-2".to_owned(), "ann".to_owned()).await;
        ensure!(book().await? == book().await?, "a repeated request has another answer");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
fn committed_asynchronous_client_is_what_the_program_generates() {
    scenario(async |s| {
        let (dir, module) = (s.dir().join("client").display().to_string(), module("hall").display().to_string());
        let command = ["module", "client", "--lang", "rust", "--grpc", "https://git.example/replicator", &module];
        run(&replicator(), [&command[..], &["--dir", &dir]].concat(), &[]).await?.exits(0)?;
        let committed = source().join("tests/e2e/tests/services/hall_client.rs");
        let is_same = fs::read(s.dir().join("client/src/lib.rs"))? == fs::read(&committed)?;
        ensure!(is_same, "{} is old: copy src/lib.rs of `replicator {}`", committed.display(), command.join(" "));
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn answered_http_calls_make_room_for_a_long_reply_and_delay_no_later_call() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("workload")).await?;
        shell(&cluster, &["limits", "--kept-reply-bytes", "300000"]).await?.exits(0)?;
        let pad = async |bytes: u32| {
            anyhow::Ok(http(&cluster, 0, "POST /v1/call/pad", &[], &format!(r#"{{"bytes": {bytes}}}"#)).await?.0)
        };
        ensure!(try_join_all([5_000; 40].map(pad)).await? == [200; 40]);
        // One session drops its reply for the long one. If the calls didn't overlap, there is no other.
        let sessions = cluster.status(0).await?.sessions;
        ensure!(pad(298_000).await? == if sessions > 1 { 429 } else { 200 }, "with {sessions} sessions");
        cluster.wait_status(0, "has closed the sessions", |status| sessions == 1 || status.sessions == 0).await?;
        let (before, began) = (cluster.status(0).await?.applied_log_index, Instant::now());
        ensure!(pad(298_000).await? == 200);
        // A request in a closed session, a new session, the request again, and a tick each second.
        let entries = cluster.status(0).await?.applied_log_index - before;
        ensure!(entries <= 4 + began.elapsed().as_secs(), "the call has cost {entries} entries");
        Ok(())
    });
}
