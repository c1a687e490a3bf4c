//! Clients make a node hold ten times as much as its limits allow (docs/reference/limits.md), in each way that they can.

use std::{any::Any, fs, future::poll_fn};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use replicator_client::CallChannel;
use replicator_proto::replicator::v1::{self as pb, replicator_service_client::ReplicatorServiceClient};
use replicator_tests::{Cluster, Requests as _, reason, scenario, wait_until};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, sync::mpsc, task::JoinSet};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{
    body::Body,
    codegen::{Service as _, http},
    transport::Channel,
};

/// The node's `client_memory_bytes`.
const LIMIT: usize = 8 << 20;
/// What each kind of client makes the node hold, if nothing stops it.
const DEMAND: usize = 10 * LIMIT;
/// How much the node may grow. That includes its code, the buffers of connections, and fragmentation.
const GROWTH_MAX: usize = 4 * LIMIT;
/// The size of a long request or reply.
const LONG: usize = 256 << 10;
/// The tags of output records (docs/reference/guest-abi.md).
const REPLY: u32 = 0;
const PUSH: u32 = 1;

/// The connections and streams that make the node hold memory, until they are dropped.
type Held = Box<dyn Any + Send>;
type Client = ReplicatorServiceClient<CallChannel>;

#[test]
#[ignore = "a further case: make test-all"]
fn clients_cannot_make_a_node_exceed_its_limits() {
    scenario(async |s| {
        let module = s.file("memory.wasm", wat::parse_str(include_str!("memory.wat"))?)?;
        let mut cluster = s.prepare_with(1, 0, &format!("client_memory_bytes = {LIMIT}\n")).await?;
        // By default mimalloc keeps freed pages for a second, so the peak would depend on the machine's speed.
        cluster[0].environment.push(("MIMALLOC_PURGE_DELAY".to_owned(), "0".to_owned()));
        cluster.start_all().await?;
        cluster.init(&module, &["--retained-push-bytes", "1048576"]).await?;
        serves_others(&cluster).await?;
        let process = format!("/proc/{}", cluster[0].pid().context("the node doesn't run")?);
        fs::write(format!("{process}/clear_refs"), "5")?; // Resets the peak to the present size.
        let before = peak_bytes(&process)?;

        let check = async |what: &str, held: Result<Held>| {
            let held = held.context(what.to_owned())?;
            serves_others(&cluster).await.context(what.to_owned())?;
            let growth = peak_bytes(&process)? - before;
            println!("{what}: the node has grown by {} MiB", growth >> 20);
            ensure!(growth <= GROWTH_MAX, "{what}: the node has grown by {} MiB", growth >> 20);
            drop(held);
            wait_until(&format!("{what}: the memory is free again"), async || is_free(&cluster).await).await
        };
        check("open streams", open_streams(&cluster).await).await?;
        check("topics", topics(&cluster).await).await?;
        check("unfinished requests", unfinished_requests(&cluster).await).await?;
        check("requests that grow when parsed", growing_requests(&cluster).await).await?;
        check("unread answers", unread_answers(&cluster).await).await?;
        check("unread QueryStream", unread_query_stream(&cluster).await).await?;
        check("waiting queries", waiting_queries(&cluster).await).await?;
        check("unread ExecuteStream", unread_execute_stream(&cluster).await).await?;
        check("unread events", unread_events(&cluster).await).await?;
        check("results of live queries", live_results(&cluster).await).await?;
        check("buffers of streams", stream_buffers(&cluster).await).await
    });
}

/// Returns the largest resident size that a process has had.
pub(crate) fn peak_bytes(process: &str) -> Result<usize> {
    let status = fs::read_to_string(format!("{process}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("the node has ended")?;
    Ok(peak.trim().trim_end_matches(" kB").parse::<usize>()? << 10)
}

/// Waits until the node executes a request of another client, and answers its query.
async fn serves_others(cluster: &Cluster) -> Result<()> {
    wait_until("the node serves another client", async || {
        let mut client = cluster.node(0).await?;
        let session = client.session(0).await?;
        client.execute(request(&session, 1, output(REPLY, 8, &[0; 16]))).await?;
        let reply = client.query(query(output(REPLY, 8, &[0; 16]))).await?.into_inner().response;
        ensure!(reply.len() == 8, "{reply:?}");
        Ok(())
    })
    .await
}

/// Fails unless the node reads a request that needs nearly all the memory that one connection may hold.
async fn is_free(cluster: &Cluster) -> Result<()> {
    let long = request(&vec![0; 16].into(), 1, vec![0; LIMIT / 8 * 3 - LONG / 2].into());
    let refused = cluster.node(0).await?.execute(long).await.err().context("the request is too long")?;
    ensure!(reason(&refused) == Some(pb::ErrorReason::RequestTooLarge), "{refused}");
    Ok(())
}

/// Returns a request for which the module outputs a record of `bytes` bytes.
fn output(tag: u32, bytes: usize, to: &[u8]) -> Bytes {
    [&tag.to_le_bytes()[..], &(bytes as u32).to_le_bytes(), to].concat().into()
}

fn long_reply() -> Bytes {
    output(REPLY, LONG, &[0; 16])
}

/// Returns a request that acknowledges all earlier ones, so that its session keeps no other reply.
fn request(session: &Bytes, sequence: u64, request: Bytes) -> pb::ExecuteRequest {
    pb::ExecuteRequest { session_id: session.clone(), sequence, acked_below: sequence, request }
}

fn query(request: Bytes) -> pb::QueryRequest {
    pb::QueryRequest { request, ..pb::QueryRequest::default() }
}

fn watch(requests: impl IntoIterator<Item = Bytes>) -> pb::WatchRequest {
    let queries = requests.into_iter().map(|request| pb::WatchedQuery { request, ..pb::WatchedQuery::default() });
    pb::WatchRequest { queries: queries.collect() }
}

/// Opens a connection on which the node can send headers, but no answers.
async fn unread_channel(cluster: &Cluster) -> Result<CallChannel> {
    let endpoint = Channel::from_shared(format!("http://{}", cluster[0].client_address))?;
    Ok(endpoint.initial_stream_window_size(1).connect().await?.into())
}

/// Returns a stream of requests that stays open until its sender is dropped.
fn open_requests<T>(first: Option<T>) -> (mpsc::Sender<T>, impl Stream<Item = T>) {
    let (sender, later) = mpsc::channel(1);
    (sender, tokio_stream::iter(first).chain(ReceiverStream::new(later)))
}

/// Runs calls concurrently, and keeps the results of those that succeed. At least one must.
async fn keep_all<T: Send + 'static>(
    calls: impl Iterator<Item: Future<Output = Result<T>> + Send + 'static>,
) -> Result<Held> {
    let results = calls.collect::<JoinSet<_>>().join_all().await;
    let (kept, failed): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    ensure!(!kept.is_empty(), "all calls have failed: {:?}", failed.into_iter().find_map(Result::err));
    Ok(Box::new(kept))
}

/// Sends a request of the HTTP API, and returns when the headers of the response have arrived.
async fn post(mut channel: CallChannel, path: &str, body: String) -> Result<http::Response<Body>> {
    poll_fn(|cx| channel.poll_ready(cx)).await?;
    Ok(channel.call(http::Request::post(path).body(Body::new(body))?).await?)
}

async fn open_streams(cluster: &Cluster) -> Result<Held> {
    let client = Client::new(cluster.channel(0).await?);
    let open = async |mut client: Client| {
        let (open, messages) = open_requests(None);
        anyhow::Ok((open, client.query_stream(messages).await?))
    };
    keep_all((0..DEMAND / (20 << 10)).map(|_| open(client.clone()))).await
}

async fn topics(cluster: &Cluster) -> Result<Held> {
    let client = Client::new(cluster.channel(0).await?);
    let subscribe = async |mut client: Client, number: usize| {
        let topics = (0..1_000).map(|topic| format!("{number}-{topic:0>250}")).collect();
        anyhow::Ok(client.subscribe(pb::SubscribeRequest { topics, ..pb::SubscribeRequest::default() }).await?)
    };
    let mut kept = vec![subscribe(client.clone(), 0).await?];
    for number in 1..DEMAND / (3 * LONG) {
        kept.extend(subscribe(client.clone(), number).await.ok());
    }
    Ok(Box::new(kept))
}

/// Sends all but the end of bodies, of gRPC messages, and of headers.
async fn unfinished_requests(cluster: &Cluster) -> Result<Held> {
    let (address, bytes) = (&cluster[0].client_address, 4 * LONG);
    let head = |path: &str, kind: &str| {
        format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n\r\n",
            2 * bytes
        )
    };
    let prefix = [&[0][..], &(bytes as u32 + 1).to_be_bytes()].concat();
    let grpc = |method: &str| {
        [head(&format!("/replicator.v1.ReplicatorService/{method}"), "application/grpc").as_bytes(), &prefix].concat()
    };
    let starts = [
        head("/v1/call/x", "application/json").into(),
        grpc("Execute"),
        grpc("Watch"),
        b"GET / HTTP/1.1\r\nx: ".into(),
    ];
    let mut connections = Vec::new();
    for start in starts {
        let sent = [start, vec![b'x'; bytes]].concat();
        for _ in 0..DEMAND / bytes {
            let mut connection = TcpStream::connect(address).await?;
            let _ = connection.write_all(&sent).await; // Fails if the node has refused the request.
            connections.push(connection);
        }
    }
    Ok(Box::new(connections))
}

/// Sends lists whose elements are short in the request, and large in memory.
async fn growing_requests(cluster: &Cluster) -> Result<Held> {
    let channel = cluster.channel(0).await?;
    for (path, body) in [
        ("/v1/call/x", format!("[{}0]", r#"{"":0},"#.repeat(DEMAND / 640))),
        ("/v1/watch", format!(r#"{{"positions":{{}},"topics":[{}""]}}"#, r#""","#.repeat(DEMAND / 160))),
    ] {
        let status = post(channel.clone(), path, body).await?.status();
        ensure!(status == 429, "{path}: {status}");
    }
    let watched = Client::new(channel).watch(watch(vec![Bytes::new(); DEMAND / size_of::<pb::WatchedQuery>()])).await;
    ensure!(watched.is_err_and(|refused| refused.code() == tonic::Code::ResourceExhausted), "the list was decoded");
    Ok(Box::new(()))
}

/// Asks one after the other, so that each answer is in the node's connection before the next query.
async fn unread_answers(cluster: &Cluster) -> Result<Held> {
    let channel = unread_channel(cluster).await?;
    let mut answers = Vec::new();
    for _ in 0..DEMAND / LONG {
        answers.extend(post(channel.clone(), "/v1/query/x", String::new()).await.ok());
    }
    ensure!(answers.first().is_some_and(|answer| answer.status() == 200), "{:?}", answers.first());
    Ok(Box::new(answers))
}

fn queries(queries: impl IntoIterator<Item = pb::QueryRequest>) -> pb::QueryStreamRequest {
    let queries = queries.into_iter().map(|query| pb::NumberedQuery { number: 0, query: Some(query) });
    pb::QueryStreamRequest { queries: queries.collect() }
}

async fn unread_query_stream(cluster: &Cluster) -> Result<Held> {
    let message = queries(vec![query(output(REPLY, 4 * LONG, &[0; 16])); DEMAND / (4 * LONG)]);
    let (open, messages) = open_requests(Some(message));
    let (unread, mut client) = (Client::new(unread_channel(cluster).await?), cluster.node(0).await?);
    let stream = unread.clone().query_stream(messages).await?;
    // The same queries on a stream that is read take at least as long.
    let message = queries(vec![query(long_reply()); DEMAND / LONG]);
    let mut answers = client.query_stream(tokio_stream::once(message)).await?.into_inner();
    while let Ok(Some(_)) = answers.message().await {}
    Ok(Box::new((open, unread, stream)))
}

/// Sends long queries that wait for a log index in the far future.
async fn waiting_queries(cluster: &Cluster) -> Result<Held> {
    let consistency = pb::Consistency::Session.into();
    let waiting = pb::QueryRequest { consistency, min_log_index: u64::MAX, ..query(vec![0; LONG].into()) };
    let last = pb::NumberedQuery { number: 1, query: Some(query(output(REPLY, 8, &[0; 16]))) };
    let messages = vec![queries([waiting]); DEMAND / LONG];
    let messages = messages.into_iter().chain([pb::QueryStreamRequest { queries: vec![last] }]);
    let mut answers = cluster.node(0).await?.query_stream(tokio_stream::iter(messages)).await?.into_inner();
    while let Ok(Some(message)) = answers.message().await
        && message.results.iter().all(|result| result.number != 1)
    {}
    Ok(Box::new(answers))
}

async fn unread_execute_stream(cluster: &Cluster) -> Result<Held> {
    let mut client = cluster.node(0).await?;
    let (session, count) = (client.session(0).await?, (DEMAND / LONG) as u64);
    let requests = (1..=count).map(|sequence| request(&session, sequence, long_reply())).collect();
    let (open, messages) = open_requests(Some(pb::ExecuteStreamRequest { requests }));
    let mut unread = Client::new(unread_channel(cluster).await?);
    let stream = unread.execute_stream(messages).await?;
    let next = request(&session, count + 1, output(REPLY, 8, &[0; 16]));
    // This request waits behind those of the stream. If the node closes the stream, it drops those that still wait.
    let is_after_stream = |error: pb::Error| error.reason() == pb::ErrorReason::SequenceGap && error.last_sequence > 0;
    wait_until("the stream's requests are executed or dropped", async || match client.execute(next.clone()).await {
        Err(status) if !pb::Error::of(&status).is_some_and(is_after_stream) => Err(status.into()),
        _ => Ok(()),
    })
    .await?;
    Ok(Box::new((open, unread, stream)))
}

/// Fills the backlogs of subscribers, each with other pushes.
async fn unread_events(cluster: &Cluster) -> Result<Held> {
    let (backlog, push) = (4 << 20, LONG / 4);
    let mut subscriptions = Vec::new();
    for _ in 0..DEMAND / backlog {
        let session_id = cluster.node(0).await?.session(0).await?;
        let mut unread = Client::new(unread_channel(cluster).await?);
        let subscription = pb::SubscribeRequest { session_id: session_id.clone(), ..pb::SubscribeRequest::default() };
        subscriptions.push((unread.subscribe(subscription).await?, unread));
        let count = (backlog / push) as u64;
        let requests = (1..=count).map(|sequence| request(&session_id, sequence, output(PUSH, push, &session_id)));
        let messages = tokio_stream::once(pb::ExecuteStreamRequest { requests: requests.collect() });
        let mut results = cluster.node(0).await?.execute_stream(messages).await?.into_inner();
        while results.message().await?.is_some() {}
    }
    Ok(Box::new(subscriptions))
}

/// Watches different queries with long results on one stream, until the node ends it.
async fn live_results(cluster: &Cluster) -> Result<Held> {
    let requests = (0..DEMAND / LONG).map(|number| [&long_reply()[..], &number.to_le_bytes()].concat().into());
    let mut results = cluster.node(0).await?.watch(watch(requests)).await?.into_inner();
    let mut received = 0;
    while let Ok(Some(message)) = results.message().await {
        received += usize::from(message.result.is_some());
        ensure!(received < DEMAND / LONG, "the node keeps all results");
    }
    Ok(Box::new(results))
}

/// Reads a long result from each of many streams, and leaves them open.
async fn stream_buffers(cluster: &Cluster) -> Result<Held> {
    let mut client = Client::new(cluster.channel(0).await?);
    let mut open = async || {
        let mut results = client.watch(watch([long_reply()])).await?.into_inner();
        ensure!(results.message().await?.is_some(), "the stream has ended");
        anyhow::Ok(results)
    };
    let mut streams = vec![wait_until("a query can be watched", &mut open).await?];
    for _ in 1..DEMAND / LONG {
        streams.extend(open().await.ok());
    }
    Ok(Box::new(streams))
}
