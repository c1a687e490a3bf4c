//! Tests reads with every consistency at every node, and events, which have no gaps even if the node that sends them is
//! killed.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use replicator_client::{
    Cursor, Error, ErrorReason as Reason, LogIndex,
    proto::{
        Consistency, Cursor as WireCursor, NumberedQuery, QueryRequest, QueryStreamRequest, SubscribeRequest,
        SubscribeResponse, WatchRequest, WatchResponse, WatchedQuery, query_result, subscribe_response::Item,
        watch_response::Result as Watched,
    },
};
use replicator_proto::chat::v1 as chat;
use replicator_tests::{Load, Requests as _, module, reason, request, scenario, until_reached, wait_until, within};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

const SECOND: Duration = Duration::from_secs(1);

fn linearizable(request: &str) -> QueryRequest {
    QueryRequest { request: request.to_owned().into(), ..QueryRequest::default() }
}

#[test]
fn linearizable_read_sees_a_write_just_acknowledged_elsewhere() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let mut nodes = Vec::new();
        for index in 0..3 {
            nodes.push(cluster.node(index).await?);
        }
        let session = nodes[0].session(0).await?;
        for sequence in 1..=150 {
            let writer = sequence as usize % 3;
            let written = nodes[writer].execute(request(&session, sequence, "add x 1")).await?.into_inner();
            for reader in [(writer + 1) % 3, (writer + 2) % 3] {
                let read = nodes[reader].query(linearizable("get x")).await?.into_inner();
                ensure!(read.response == sequence.to_string(), "{read:?} after {written:?}");
                ensure!(read.log_index >= written.log_index, "{read:?} after {written:?}");
                ensure!(read.node_id == cluster[reader].name, "{read:?} was answered by another node");
            }
        }
        Ok(())
    });
}

/// Waits for the next result of a live query.
async fn next_result(results: &mut Streaming<WatchResponse>) -> Result<(u64, Vec<u8>)> {
    loop {
        let next = tokio::time::timeout(10 * SECOND, results.message()).await??.context("the stream has ended")?;
        match next.result {
            Some(Watched::Response(response)) => {
                return Ok((std::str::from_utf8(&response.response)?.parse()?, next.tag.into()));
            }
            Some(Watched::Error(error)) => bail!("{error:?}"),
            None => {} // Nothing has changed for a while.
        }
    }
}

#[test]
#[ignore = "a further case: make test-all"]
fn live_query_never_goes_back_in_time_when_its_watcher_moves() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let mut nodes = Vec::new();
        for index in 0..3 {
            nodes.push(cluster.node(index).await?);
        }
        let session = nodes[0].session(0).await?;
        let get = |known_tag: Vec<u8>| {
            let query = WatchedQuery {
                number: 7,
                request: "get x".into(),
                known_tag: known_tag.into(),
                ..WatchedQuery::default()
            };
            WatchRequest { queries: vec![query] }
        };
        let mut known_tag = Vec::new();
        for sequence in (1..60).step_by(2) {
            let [writer, watcher] = [sequence as usize % 3, (sequence as usize + 1) % 3];
            nodes[writer].execute(request(&session, sequence, "add x 1")).await?;
            let mut results = nodes[watcher].watch(get(known_tag)).await?.into_inner();
            ensure!(next_result(&mut results).await?.0 == sequence, "what was acknowledged before is missing");
            nodes[writer].execute(request(&session, sequence + 1, "add x 1")).await?;
            let (value, tag) = next_result(&mut results).await?;
            ensure!(value == sequence + 1, "{value} after {sequence}");
            known_tag = tag;
        }
        // With a known result, only a different one is sent.
        let mut results = nodes[0].watch(get(known_tag)).await?.into_inner();
        nodes[1].execute(request(&session, 61, "add y 1")).await?;
        nodes[1].execute(request(&session, 62, "add x 1")).await?;
        ensure!(next_result(&mut results).await?.0 == 61);
        Ok(())
    });
}

#[test]
fn live_query_with_parts_follows_its_part_its_session_and_the_limits() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("tally")).await?;
        let client = cluster.client()?;
        let (writer, session) = (client.open_session(None).await?, client.open_session(None).await?);
        let long = "x".repeat(10_000); // It takes more than the lowest limit on fuel.
        let get = format!(r#"{{"get": {{"name": "{long}"}}}}"#);
        let mut both = [client.watch(get.clone(), None), client.watch(get, Some(&session))];
        for value in 0..3 {
            for results in &mut both {
                let answer = tokio::time::timeout(10 * SECOND, results.next()).await?.context("it has ended")??;
                ensure!(answer.response == format!(r#"{{"ok":{value}}}"#), "{answer:?} instead of {value}");
            }
            for name in ["y", &long].into_iter().filter(|_| value < 2) {
                writer.execute(format!(r#"{{"add": {{"name": "{name}", "amount": 1}}}}"#)).await?;
            }
        }
        // The module names no part for these changes.
        session.close().await?;
        let expired = tokio::time::timeout(10 * SECOND, both[1].next()).await?;
        ensure!(matches!(expired, Some(Err(Error::SessionExpired { .. }))), "{expired:?}");
        cluster.replicator(&["limits", "--query-fuel", "10000"]).await?.exits(0)?;
        let trapped = tokio::time::timeout(10 * SECOND, both[0].next()).await?;
        ensure!(matches!(trapped, Some(Err(Error::ModuleTrapped { .. }))), "{trapped:?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn session_read_waits_for_its_index_and_local_read_does_not() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let primary = cluster.wait_primary().await?;
        let lag = cluster.others(primary)[0];
        let mut writer = cluster.node(primary).await?;
        let mut reader = cluster.node(lag).await?;
        let session = writer.session(0).await?;
        let at_least = |log_index: u64| QueryRequest {
            consistency: Consistency::Session.into(),
            min_log_index: log_index,
            ..linearizable("get x")
        };
        for sequence in 1..=100 {
            let written = writer.execute(request(&session, sequence, "add x 1")).await?.into_inner();
            let read = reader.query(at_least(written.log_index)).await?.into_inner();
            ensure!(read.log_index >= written.log_index && read.response == sequence.to_string(), "{read:?}");
        }
        // The replica waits for a log index that doesn't exist yet, until the caller's deadline.
        let last = cluster.status(lag).await?.applied_log_index;
        let status = until_reached("the node's error arrives before the client's own timeout", async || {
            let read = reader.query(within(SECOND, at_least(last + 1_000))).await;
            let status = read.expect_err("it read the future");
            Ok(if reason(&status).is_some() { Ok(status) } else { Err(status.to_string()) })
        })
        .await?;
        ensure!((status.code(), reason(&status)) == (Code::Unavailable, Some(Reason::NotReady)), "{status:?}");
        let held = tokio::spawn({
            let (mut reader, query) = (reader.clone(), within(20 * SECOND, at_least(last + 20)));
            async move { reader.query(query).await }
        });
        for sequence in 101..=130 {
            writer.execute(request(&session, sequence, "add x 1")).await?;
        }
        let read = held.await??.into_inner();
        ensure!(read.log_index >= last + 20, "{read:?}");
        // A local read needs no other node.
        let others = cluster.others(lag);
        cluster.kill(&others)?;
        let local = QueryRequest { consistency: Consistency::Local.into(), ..linearizable("get x") };
        let read = reader.query(local).await?.into_inner();
        ensure!(!read.response.is_empty(), "{read:?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn queries_of_one_stream_are_answered_independently() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let mut writer = cluster.node(0).await?;
        let session = writer.session(0).await?;
        // A session id of this history that was never used.
        let unknown = [&session[..15], &[!session[15]]].concat();
        // The query that waits has this number plus its round.
        const WAITING: u64 = 100;
        let numbered = |number, query| NumberedQuery { number, query: Some(query) };
        for reader in 0..3 {
            let mut node = cluster.node(reader).await?;
            let (queries, outgoing) = tokio::sync::mpsc::channel(16);
            let mut answers = node.query_stream(ReceiverStream::new(outgoing)).await?.into_inner();
            for round in 1..=20 {
                let sequence = reader as u64 * 20 + round;
                let written = writer.execute(request(&session, sequence, "add x 1")).await?.into_inner();
                let at_least = |min_log_index| QueryRequest {
                    consistency: Consistency::Session.into(),
                    min_log_index,
                    ..linearizable("get x")
                };
                let group = vec![
                    numbered(1, linearizable("get x")),
                    // Waits for a much later index, without delaying the other queries.
                    numbered(WAITING + round, at_least(written.log_index + 1_000_000)),
                    numbered(3, at_least(written.log_index)),
                    numbered(4, QueryRequest { session_id: vec![1; 3].into(), ..linearizable("get x") }),
                    numbered(5, QueryRequest { consistency: Consistency::Local.into(), ..linearizable("get y") }),
                    numbered(6, QueryRequest { session_id: session.clone(), ..linearizable("get x") }),
                    numbered(7, QueryRequest { session_id: unknown.clone().into(), ..linearizable("get x") }),
                    numbered(8, QueryRequest { session_id: vec![1; 16].into(), ..linearizable("get x") }),
                ];
                queries.send(QueryStreamRequest { queries: group }).await?;
                let mut found = BTreeMap::new();
                while found.len() < 7 {
                    let message = tokio::time::timeout(5 * SECOND, answers.message()).await?;
                    for result in message?.context("the answers ended")?.results {
                        // The waiting query of an earlier round may have reached its deadline.
                        if (WAITING..WAITING + round).contains(&result.number) {
                            ensure!(matches!(result.result, Some(query_result::Result::Error(_))), "{result:?}");
                            continue;
                        }
                        let before = found.insert(result.number, result.result.context("an empty result")?);
                        ensure!(before.is_none(), "two answers to {}", result.number);
                    }
                }
                for number in [1, 3, 6] {
                    let query_result::Result::Response(read) = &found[&number] else {
                        bail!("{number}: {:?}", found[&number]);
                    };
                    ensure!(read.response == sequence.to_string() && read.node_id == cluster[reader].name, "{read:?}");
                }
                let refused = [(4, Reason::InvalidRequest), (7, Reason::SessionExpired), (8, Reason::LineageMismatch)];
                for (number, expected) in refused {
                    let query_result::Result::Error(error) = &found[&number] else { bail!("{:?}", found[&number]) };
                    ensure!(error.reason() == expected, "{error:?}");
                }
                ensure!(
                    matches!(&found[&5], query_result::Result::Response(read) if read.response == "0"),
                    "{found:?}"
                );
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn concurrent_queries_are_answered_independently() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("echo")).await?;
        let session = cluster.node(0).await?.session(0).await?;
        let unknown = [&session[..15], &[!session[15]]].concat();
        for reader in 0..3 {
            let node = cluster.node(reader).await?;
            // More queries than one batch takes, with different deadlines. Some have a session that was never opened.
            let mut asked = JoinSet::new();
            for number in 0..600_u32 {
                let session_id = if number % 7 == 0 { unknown.clone().into() } else { session.clone() };
                let text = format!("{reader} {number}");
                let query = within((5 + number % 9) * SECOND, QueryRequest { session_id, ..linearizable(&text) });
                let mut node = node.clone();
                asked.spawn(async move { (number, text, node.query(query).await) });
            }
            while let Some(answered) = asked.join_next().await {
                let (number, text, answer) = answered?;
                let right = match &answer {
                    Ok(read) => number % 7 != 0 && read.get_ref().response == text,
                    Err(status) => number % 7 == 0 && reason(status) == Some(Reason::SessionExpired),
                };
                ensure!(right, "{text}: {answer:?}");
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn index_cursor_or_session_of_another_lineage_is_refused() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let lineage = cluster.status(0).await?.lineage;
        for index in 0..3 {
            let mut node = cluster.node(index).await?;
            for consistency in [Consistency::Linearizable, Consistency::Session, Consistency::Local] {
                let good = QueryRequest { consistency: consistency.into(), lineage, ..linearizable("get x") };
                node.query(good.clone()).await?;
                let status = node.query(QueryRequest { lineage: lineage ^ 1, ..good }).await.expect_err("it was read");
                let mismatch = (Code::FailedPrecondition, Some(Reason::LineageMismatch));
                ensure!((status.code(), reason(&status)) == mismatch, "{status:?}");
                let after = Some(WireCursor { lineage: lineage ^ 1, log_index: 1, ordinal: 0 });
                let topics = vec!["counters".to_owned()];
                let subscribe = SubscribeRequest { topics, after, ..SubscribeRequest::default() };
                let status = node.subscribe(subscribe).await.expect_err("it was subscribed to");
                ensure!((status.code(), reason(&status)) == mismatch, "{status:?}");
            }
        }
        Ok(())
    });
}

async fn next(events: &mut Streaming<SubscribeResponse>) -> Result<Item> {
    let message = tokio::time::timeout(20 * SECOND, events.message()).await.context("no event for 20 s")?;
    message?.context("the events ended")?.item.context("an empty message")
}

fn counters(after: Option<WireCursor>) -> SubscribeRequest {
    SubscribeRequest { topics: vec!["counters".to_owned()], after, ..SubscribeRequest::default() }
}

#[test]
#[ignore = "a further case: make test-all"]
fn every_replica_sends_the_same_events_in_order_and_progress() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let mut streams = Vec::new();
        for index in 0..3 {
            let mut events = cluster.node(index).await?.subscribe(counters(None)).await?.into_inner();
            let first = next(&mut events).await?;
            ensure!(matches!(first, Item::Progress(_)), "the first message is {first:?}");
            streams.push(events);
        }
        let mut writer = cluster.node(1).await?;
        let session = writer.session(0).await?;
        let mut written = Vec::new();
        for sequence in 1..=100 {
            written.push(writer.execute(request(&session, sequence, "add x 1")).await?.into_inner().log_index);
        }
        for events in &mut streams {
            let expected = written.iter().zip(1..);
            let mut last = WireCursor::default();
            for (log_index, number) in expected {
                let push = loop {
                    match next(events).await? {
                        Item::Push(push) => break push,
                        Item::Progress(at) => ensure!(at.log_index < *log_index, "{at:?} skips {log_index}"),
                        Item::Ephemeral(push) => bail!("no query pushes: {push:?}"),
                    }
                };
                let cursor = push.cursor.context("no cursor")?;
                ensure!(cursor.log_index == *log_index && push.topic == "counters", "{cursor:?}, not {log_index}");
                ensure!(push.payload == format!("x {number}"), "{:?} is event {number}", push.payload);
                last = cursor;
            }
            // Ticks push no events, so the subscription only reports progress.
            let mut progress = next(events).await?;
            if matches!(progress, Item::Progress(at) if at == last) {
                progress = next(events).await?; // A heartbeat has repeated the last position.
            }
            let place = |at: WireCursor| (at.log_index, at.ordinal);
            ensure!(matches!(progress, Item::Progress(at) if place(at) > place(last)), "{progress:?} after {last:?}");
        }
        // Subscribes again at every node, from a cursor in the middle.
        for index in 0..3 {
            let lineage = cluster.status(index).await?.lineage;
            let after = WireCursor { lineage, log_index: written[49], ordinal: 0 };
            let mut events = cluster.node(index).await?.subscribe(counters(Some(after))).await?.into_inner();
            ensure!(matches!(next(&mut events).await?, Item::Progress(at) if at == after), "no progress first");
            for log_index in &written[50..] {
                let item = next(&mut events).await?;
                let right =
                    matches!(&item, Item::Push(push) if push.cursor.is_some_and(|at| at.log_index == *log_index));
                ensure!(right, "{item:?}, not {log_index}");
            }
        }
        Ok(())
    });
}

#[test]
fn subscription_survives_killed_nodes_without_gaps_or_duplicates() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let mut events = cluster.client()?.subscribe(None, ["counters"], None);
        events.established().await?;
        let load = Load::start(&cluster, "x", 16).await?;
        let (mut seen, mut cursor) = (0_u64, events.cursor());
        for killed in 0..3 {
            let goal = load.acknowledged() + 200;
            while seen < goal {
                let push = events.next().await.context("the events ended")??;
                seen += 1;
                ensure!(push.payload == format!("x {seen}"), "{:?} came as event {seen}", push.payload);
                ensure!(Some(push.cursor) > cursor, "{:?} after {cursor:?}", push.cursor);
                cursor = Some(push.cursor);
                if seen == goal - 150 {
                    cluster.kill(&[killed])?;
                }
            }
            cluster.restart(killed).await?;
        }
        let written = load.settle(&cluster).await?;
        while seen < written {
            let push = events.next().await.context("the events ended")??;
            seen += 1;
            ensure!(push.payload == format!("x {seen}"), "{:?} came as event {seen}", push.payload);
        }
        // After the last cursor there are no more events at any node, and after the first one all of them.
        let lineage = cursor.context("no cursor")?.lineage;
        for index in 0..3 {
            let start = Some(Cursor { lineage, log_index: LogIndex(1), ordinal: u32::MAX });
            let mut again = cluster.client_of(index)?.subscribe(None, ["counters"], start);
            for number in 1..=written {
                let push = again.next().await.context("the events ended")??;
                ensure!(push.payload == format!("x {number}"), "{:?} came as event {number}", push.payload);
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn cursor_before_the_retained_events_is_expired_at_every_node() {
    scenario(async |s| {
        let cluster = s.cluster_with(3, &module("counter"), &["--retained-push-bytes", "1000"]).await?;
        let mut writer = cluster.node(0).await?;
        let session = writer.session(0).await?;
        let mut written = Vec::new();
        for sequence in 1..=50 {
            written.push(writer.execute(request(&session, sequence, "add x 1")).await?.into_inner().log_index);
        }
        let lineage = cluster.status(0).await?.lineage;
        for index in 0..3 {
            let mut node = cluster.node(index).await?;
            wait_until("the replica has applied them", async || {
                ensure!(cluster.status(index).await?.applied_log_index >= written[49], "it is behind");
                Ok(())
            })
            .await?;
            let old = WireCursor { lineage, log_index: written[10], ordinal: 0 };
            let status = node.subscribe(counters(Some(old))).await.expect_err("a forgotten place was subscribed to");
            ensure!((status.code(), reason(&status)) == (Code::OutOfRange, Some(Reason::CursorExpired)), "{status:?}");
            let kept = WireCursor { lineage, log_index: written[45], ordinal: 0 };
            let mut events = node.subscribe(counters(Some(kept))).await?.into_inner();
            ensure!(matches!(next(&mut events).await?, Item::Progress(_)), "no progress first");
            for log_index in &written[46..] {
                let item = next(&mut events).await?;
                let right =
                    matches!(&item, Item::Push(push) if push.cursor.is_some_and(|at| at.log_index == *log_index));
                ensure!(right, "{item:?}, not {log_index}");
            }
            // The client library reports the expired cursor too, and ends the subscription.
            let cursor = Some(Cursor::from(old));
            let mut events = cluster.client_of(index)?.subscribe(None, ["counters"], cursor);
            let expired = events.next().await;
            ensure!(matches!(expired, Some(Err(Error::CursorExpired { .. }))), "{expired:?}");
        }
        Ok(())
    });
}

#[test]
fn listen_prints_the_events_after_a_cursor() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let session = cluster.client()?.open_session(None).await?;
        let first = session.execute("add x 1").await?.log_index;
        session.execute("add x 2").await?;
        let after = format!("{}/{}/0", cluster.status(0).await?.lineage, first.0);
        let printed = cluster.replicator(&["listen", "counters", "--after", &after, "--count", "1"]).await?.exits(0)?;
        ensure!(printed.stdout.trim_end().ends_with("x 3") && printed.stdout.lines().count() == 1, "{printed:?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn subscription_needs_a_known_session_or_topic() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let mut node = cluster.node(0).await?;
        let session = node.session(0).await?;
        let status = node.subscribe(SubscribeRequest::default()).await.expect_err("nothing was subscribed to");
        ensure!(reason(&status) == Some(Reason::InvalidRequest), "{status:?}");
        let mut unknown = session.to_vec();
        unknown[15] ^= 1;
        for index in 0..3 {
            let mut node = cluster.node(index).await?;
            let of =
                |session_id: Vec<u8>| SubscribeRequest { session_id: session_id.into(), ..SubscribeRequest::default() };
            let status = node.subscribe(of(unknown.clone())).await.expect_err("an unknown session was subscribed to");
            ensure!((status.code(), reason(&status)) == (Code::NotFound, Some(Reason::SessionExpired)), "{status:?}");
            node.subscribe(of(session.to_vec())).await?;
        }
        Ok(())
    });
}

fn chat_request(action: chat::chat_request::Action) -> Vec<u8> {
    chat::ChatRequest { action: Some(action) }.encode_to_vec()
}

fn chat_answer(response: &[u8]) -> Result<chat::chat_response::Result> {
    chat::ChatResponse::decode(response)?.result.context("an empty answer")
}

#[test]
#[ignore = "a further case: make test-all"]
fn chat_state_survives_a_restart() {
    use chat::{chat_request::Action, chat_response::Result as Answer};
    scenario(async |s| {
        let config = s.file("chat.conf", "registration=open")?.display().to_string();
        let mut cluster = s.cluster_with(3, &module("chat"), &["--app-config", &config]).await?;
        let client = cluster.client()?;
        let session = client.open_session(None).await?;
        let register = |account: &str| {
            chat_request(Action::Register(chat::Register { account: account.into(), public_key: vec![3; 32] }))
        };
        let answer = chat_answer(&session.execute(register("alice")).await?.response)?;
        ensure!(matches!(answer, Answer::Registered(_)), "{answer:?}");
        let send = chat_request(Action::Send(chat::Send { to: "alice".into(), text: "hi".into() }));
        match chat_answer(&session.execute(send).await?.response)? {
            Answer::Error(error) => ensure!(error.code() == chat::ChatErrorCode::NotLoggedIn, "{error:?}"),
            other => anyhow::bail!("sent without a login: {other:?}"),
        }
        let garbage = chat_answer(&session.execute("\u{1}\u{2}garbage").await?.response)?;
        ensure!(matches!(garbage, Answer::Error(_)), "{garbage:?}");
        let before = cluster.verify().await?;
        cluster.kill(&[0, 1, 2])?;
        cluster.start_all().await?;
        cluster.wait_all_serve().await?;
        let after = cluster.verify().await?;
        ensure!(before["log_index"].as_u64() <= after["log_index"].as_u64(), "{before} {after}");
        let answer = chat_answer(&session.execute(register("alice")).await?.response)?;
        ensure!(matches!(answer, Answer::Error(_)), "an account was registered twice: {answer:?}");
        Ok(())
    });
}

/// Regression test: a primary that resumed its term after a restart would answer reads at the term's first index,
/// before it had applied the later entries.
#[test]
#[ignore = "a further case: make test-all"]
fn linearizable_read_after_a_restart_sees_all_acknowledged_writes() {
    scenario(async |s| {
        for nodes in [1, 3] {
            let mut cluster = s.cluster(nodes, &module("counter")).await?;
            let load = Load::unpaced(&cluster, 0).await?;
            load.advance(2_000).await?;
            let acknowledged = load.settle(&cluster).await?;
            let all: Vec<usize> = (0..nodes).collect();
            for _ in 0..2 {
                cluster.kill(&all)?;
                cluster.start_all().await?;
                // Sends reads from the first moment on. They are refused for a while, and then see everything.
                for index in 0..nodes {
                    let mut node = cluster.node(index).await?;
                    let read = loop {
                        match node.query(linearizable("get written")).await {
                            Ok(read) => break read.into_inner(),
                            Err(status) if status.code() == Code::Unavailable => {}
                            Err(status) => anyhow::bail!("{status:?}"),
                        }
                    };
                    ensure!(read.response == acknowledged.to_string(), "{read:?} of {acknowledged} at node {index}");
                }
            }
        }
        Ok(())
    });
}
