//! The monitoring endpoints, over plain HTTP: `/metrics` in the text format of Prometheus, `/readyz`, and `/livez`.

mod history;
mod page;
mod text;

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use replicator_environment::ConnectionSlots;
use replicator_node::Node;
use replicator_web::fetches::Fetches;
use tokio::sync::Semaphore;

pub(super) use self::history::MetricsHistory;

/// Timeout for the headers of a request.
const HEADER_MAX: Duration = Duration::from_secs(5);
/// Maximum number of concurrent connections to the monitoring endpoints.
const CONNECTIONS_MAX: usize = 16;

/// The sources of a node's metrics.
pub(super) struct Monitored {
    node: Arc<Node>,
    fetches: Arc<Fetches>,
    /// The slots of the clients' connections.
    clients: ConnectionSlots,
    /// When the process started, in microseconds since the Unix epoch.
    started_us: i64,
}

impl Monitored {
    /// Takes the current time as the start time of the process.
    pub(super) fn new(node: Arc<Node>, fetches: Arc<Fetches>, clients: ConnectionSlots) -> Self {
        Self { started_us: node.environment.clock.now_us(), node, fetches, clients }
    }

    /// Renders the current metrics in the Prometheus text format.
    fn page(&self) -> String {
        page::page(&self.node, &self.fetches, &self.clients, self.started_us)
    }
}

/// Binds `address`, and serves the monitoring endpoints in a background task until the process exits.
pub(super) async fn serve(monitored: Arc<Monitored>, address: &str) -> io::Result<()> {
    let listener = replicator_environment::bind(address).await?;
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    tokio::spawn(async move {
        loop {
            let permit = permits.clone().acquire_owned().await;
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(50)).await; // out of file descriptors
                continue;
            };
            let monitored = monitored.clone();
            tokio::spawn(replicator_environment::contain_panics(async move {
                let answer =
                    service_fn(|request| std::future::ready(Ok::<_, Infallible>(answer(&monitored, &request))));
                let mut http = http1::Builder::new();
                http.timer(TokioTimer::new()).header_read_timeout(HEADER_MAX);
                // Connection errors are ignored, because a client may disconnect at any time.
                let _ = http.serve_connection(TokioIo::new(stream), answer).await;
                drop(permit);
            }));
        }
    });
    Ok(())
}

fn answer(monitored: &Monitored, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => (StatusCode::OK, monitored.page()),
        (&Method::GET | &Method::HEAD, "/livez") => (StatusCode::OK, "it runs\n".to_owned()),
        (&Method::GET | &Method::HEAD, "/readyz") => match monitored.node.why_not_ready() {
            None => (StatusCode::OK, "it is ready\n".to_owned()),
            Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
        },
        _ => (StatusCode::NOT_FOUND, "there are /metrics, /readyz and /livez\n".to_owned()),
    };
    let answer = Response::builder().status(status).header("content-type", "text/plain; version=0.0.4; charset=utf-8");
    answer.body(Full::from(text)).expect("the header is good")
}
