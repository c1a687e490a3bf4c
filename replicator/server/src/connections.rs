//! Serves HTTP/1 and HTTP/2 connections, and dispatches their requests.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
};
use hyper::{
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use replicator_environment::{ClientMemory, Connection, ConnectionMemory, ConnectionOrigin, Incoming, contain_panics};
use tokio::sync::watch;
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service as _,
        http::{Request, Response},
    },
    service::Routes,
    transport::server::Connected as _,
};

use super::{
    counted_body::CountedBody,
    frequent_calls::{FrequentCalls, FrequentMethod, ResponseBody},
    grpc_timeout,
    http::{HttpError, RequestBody, complete_headers},
    memory::{self, CallMemory},
    plain_http::{PlainHttpService, needs_no_router},
    stream::STREAM_WINDOW_BYTES,
};

/// Maximum number of concurrent HTTP/2 streams per connection.
const STREAMS_MAX: u32 = 4_096;
/// Maximum number of HTTP/2 streams per connection that the client has reset before the server accepted them. Some are
/// normal when calls time out while this process is suspended. More are treated as a rapid-reset attack, and close the
/// connection.
const RESETS_MAX: usize = 1_024;
/// The size of an HTTP/1 connection's buffers. It limits a request's URL and headers together.
const HTTP1_BUFFER_BYTES: usize = 80 << 10;
/// How long a connection may be silent before it gets an HTTP/2 ping. TCP notices a dead computer sooner, so pings only
/// clear away the connections of suspended processes.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// HTTP/2 keepalive timeout. Generous, because on a slow link the ping queues behind a large response.
const PING_MAX: Duration = Duration::from_secs(60);

/// Dispatches each request to the fast path, the plain HTTP API, or the gRPC router.
#[derive(Clone)]
pub(super) struct Dispatcher {
    pub(super) routes: Routes,
    /// The fast path for `Execute` and `Query`. `None` on the peer server.
    pub(super) frequent_calls: Option<FrequentCalls>,
    /// The fallback of `routes`. `None` on a server that speaks only gRPC, and thus no HTTP/1.
    pub(super) plain_http: Option<Arc<PlainHttpService>>,
    /// The budget for clients' memory. `None` on the peer server.
    pub(super) memory: Option<ClientMemory>,
}

impl Dispatcher {
    /// Handles `request`, and charges its memory to `connection`. Rejects the request if the budget is exhausted.
    fn answer_counted(
        &self,
        origin: &ConnectionOrigin,
        connection: Option<&ConnectionMemory>,
        request: Request<hyper::body::Incoming>,
    ) -> impl Future<Output = Result<Response<CountedBody>, Infallible>> + use<> {
        let begun = connection
            .map(|connection| memory::begin_call(connection, &request, FrequentMethod::of(&request).is_some()))
            .transpose();
        let (answered, memory) = match begun.map(Option::unwrap_or_default).map_err(memory::overloaded) {
            Ok(memory) => (self.answer(Some(origin), memory.clone(), request), memory),
            Err(refused) => {
                let refusal = match memory::is_grpc(request.headers()) {
                    true => refused.into_http(),
                    false => complete_headers(HttpError::from(refused).into()).map(ResponseBody::General),
                };
                (std::future::ready(refusal).boxed(), CallMemory::default())
            }
        };
        answered.map(|response| Ok(CountedBody::wrap(response, memory)))
    }

    /// Dispatches `request`, which arrived on a connection from `origin`.
    pub(super) fn answer<B>(
        &self,
        origin: Option<&ConnectionOrigin>,
        memory: CallMemory,
        mut request: Request<B>,
    ) -> BoxFuture<'static, Response<ResponseBody>>
    where
        B: http_body::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>> + Send + 'static,
    {
        if let Some(frequent_calls) = &self.frequent_calls
            && let Some(method) = FrequentMethod::of(&request)
        {
            return frequent_calls.answer(method, origin, memory, request);
        }
        let timeout = grpc_timeout(request.headers());
        request.extensions_mut().insert(memory);
        if let Some(origin) = origin {
            request.extensions_mut().insert(origin.clone());
        }
        let answered = match &self.plain_http {
            Some(plain_http) if needs_no_router(&request) => {
                let request = request.map(|body| RequestBody::Unread(Body::new(body)));
                plain_http.clone().answer(request).map(|response| response.map(ResponseBody::General)).boxed()
            }
            _ => self.routes.clone().call(request).map(|Ok(response)| response.map(ResponseBody::General)).boxed(),
        };
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, answered)
                .map(|answered| answered.unwrap_or_else(|_| Status::cancelled("Timeout expired").into_http()))
                .boxed(),
            None => answered,
        }
    }
}

/// Accepts connections until `stopped` completes. Then shuts down the HTTP/2 connections gracefully, and waits for them
/// to close.
pub(super) async fn serve(dispatcher: Dispatcher, mut incoming: Incoming, stopped: impl Future<Output = ()>) {
    let (stop, stopping) = watch::channel(());
    let mut stopped = pin!(stopped);
    loop {
        let accepted = tokio::select! {
            accepted = incoming.next() => accepted,
            () = &mut stopped => None,
        };
        match accepted {
            Some(Ok(connection)) => {
                tokio::spawn(contain_panics(serve_until_evicted(connection, dispatcher.clone(), stopping.clone())));
            }
            Some(Err(error)) => tracing::debug!(%error, "a connection failed"),
            None => break,
        }
    }
    drop((incoming, stopping)); // This frees the address.
    let _ = stop.send(()); // Fails only if there are no connections.
    stop.closed().await;
}

/// Serves `connection` until it closes, or is evicted to free client memory.
async fn serve_until_evicted(connection: Connection, dispatcher: Dispatcher, stopping: watch::Receiver<()>) {
    let memory = dispatcher.memory.as_ref().map(ClientMemory::add_connection);
    let evicted = OptionFuture::from(memory.as_ref().map(ConnectionMemory::evicted));
    tokio::select! {
        biased;
        Some(()) = evicted => {}
        () = Box::pin(serve_connection(connection, dispatcher, memory.clone(), stopping)) => {}
    }
}

async fn serve_connection(
    connection: Connection,
    dispatcher: Dispatcher,
    memory: Option<ConnectionMemory>,
    mut stopping: watch::Receiver<()>,
) {
    let executor = StreamExecutor { is_for_clients: memory.is_some() };
    let (origin, is_http1) = (connection.connect_info(), dispatcher.plain_http.is_some() && connection.is_http1());
    let service = service_fn(move |request| dispatcher.answer_counted(&origin, memory.as_ref(), request));
    let connection = TokioIo::new(connection);
    // Connection errors are ignored, because a client may disconnect at any time.
    if is_http1 {
        drop(stopping);
        // There is no idle timeout: load balancers reuse idle connections for a minute or longer, and a request that
        // races with the close would fail. `ConnectionSlots` evicts an idle connection when its slot is needed.
        let _ = http1::Builder::new().max_buf_size(HTTP1_BUFFER_BYTES).serve_connection(connection, service).await;
        return;
    }
    let mut http2 = http2::Builder::new(executor);
    http2
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(16 << 20);
    let mut served = pin!(http2.serve_connection(connection, service));
    tokio::select! {
        _ = &mut served => return,
        _ = stopping.changed() => served.as_mut().graceful_shutdown(),
    }
    let _ = served.await;
}

/// Spawns the task of each HTTP/2 stream, which runs the handler and then polls the response body.
#[derive(Clone, Copy)]
struct StreamExecutor {
    /// If true, a panic ends only the stream. False for peers, whose response bodies run replication code, in which a
    /// panic must stop the node.
    is_for_clients: bool,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        match self.is_for_clients {
            true => drop(tokio::spawn(contain_panics(stream))),
            false => drop(tokio::spawn(stream)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{env, process::Command, task::Poll};

    use futures::stream;
    use http_body::Frame;
    use http_body_util::{BodyExt as _, StreamBody};
    use replicator_environment::EndsOnPanic;
    use tonic::transport::Endpoint;

    use super::*;

    /// Environment variable that marks the child process of the next test.
    const IS_CHILD: &str = "REPLICATOR_TEST_PANIC";
    /// The child's exit code if it survives the panic.
    const SURVIVED: i32 = 7;

    /// Reads a response whose body panics, over HTTP/2.
    async fn read_panicking_body() {
        let answer = tower::service_fn(async |_| {
            let parts = stream::poll_fn(|_| -> Poll<Option<Result<Frame<Bytes>, Status>>> { panic!("planted") });
            Ok::<_, Infallible>(Response::new(StreamBody::new(parts)))
        });
        let routes = Routes::default().into_axum_router().fallback_service(answer).into();
        let memory = Some(ClientMemory::new(1 << 20));
        let dispatcher = Dispatcher { routes, frequent_calls: None, plain_http: None, memory };
        let (near, far) = tokio::io::duplex(1 << 16);
        let incoming = stream::iter([Ok(Connection::new(far))]).chain(stream::pending());
        tokio::spawn(serve(dispatcher, incoming.boxed(), std::future::pending()));
        let mut near = Some(TokioIo::new(near));
        let connector = tower::service_fn(move |_| std::future::ready(near.take().ok_or("it connects once")));
        let mut channel = Endpoint::from_static("http://node").connect_with_connector(connector).await.unwrap();
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
        if let Ok(response) = channel.call(Request::new(Body::empty())).await {
            assert!(response.into_body().collect().await.is_err());
        }
    }

    #[tokio::test]
    async fn panic_in_the_body_of_a_response_ends_only_its_call() {
        if env::var_os(IS_CHILD).is_some() {
            let _ends = EndsOnPanic::begin();
            read_panicking_body().await;
            std::process::exit(SURVIVED);
        }
        let name = "connections::tests::panic_in_the_body_of_a_response_ends_only_its_call";
        let ended = Command::new(env::current_exe().unwrap()).args([name, "--exact"]).env(IS_CHILD, "1").status();
        assert_eq!(ended.unwrap().code(), Some(SURVIVED));
    }
}
