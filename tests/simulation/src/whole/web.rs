//! The web server to which the service sends its fetches. It is slow, and sometimes fails.

use std::{collections::BTreeMap, io, sync::Mutex};

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode, body::Incoming, header::HeaderValue, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;

use super::{clients::HOST, ledger};
use crate::{
    events::{count, fail, one_in, pick, random_ms},
    network,
    node::name,
    system::lock,
};

/// How many copies of a request may fail. The pause before the next copy doubles each time.
const FAILURES_MAX: u64 = 2;

/// The idempotency key of each fetch and the number of its copies, by the id of its write.
static FETCHES: Mutex<BTreeMap<u64, (HeaderValue, u64)>> = Mutex::new(BTreeMap::new());

/// Returns the URL that the write `id` fetches.
pub(super) fn url(id: u64) -> String {
    format!("http://{}/{id}", name(HOST))
}

/// Returns the body of the answer to the fetch of the write `id`.
pub(super) fn answer(id: u64) -> String {
    format!("the answer for {id}")
}

pub(super) async fn serve() {
    let mut incoming = network::listen(HOST, 80);
    while let Some(Ok(connection)) = incoming.next().await {
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(connection), service_fn(respond)));
    }
}

async fn respond(request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
    let (Ok(id), Some(key)) = (request.uri().path()[1..].parse(), request.headers().get("idempotency-key")) else {
        fail(&format!("the web server has got {request:?}"));
    };
    let copies = record_copy(id, key);
    tokio::time::sleep(random_ms(0..=pick([10, 10, 3_000]))).await;
    let mut response = Response::new(Full::from(answer(id)));
    if copies <= FAILURES_MAX && one_in(4) {
        if one_in(2) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(response)
}

/// Checks that the copies of a fetch, and only these, have the same key. Returns how many there are now.
fn record_copy(id: u64, key: &HeaderValue) -> u64 {
    let mut fetches = lock(&FETCHES);
    if let Some((other, _)) = fetches.iter().find(|(other, (known, _))| (**other == id) != (known == key)) {
        fail(&format!("the idempotency key of the fetch of write {id} doesn't fit that of write {other}"));
    }
    let (_, copies) = fetches.entry(id).or_insert_with(|| (key.clone(), 0));
    *copies += 1;
    count("repeated_fetches", (*copies > 1).into());
    *copies
}

/// Returns a fetch whose write wasn't executed, as far as the events tell.
pub(super) fn find_missing() -> Option<String> {
    let id = lock(&FETCHES).keys().copied().find(|id| !ledger::has_event(*id))?;
    Some(format!("the fetch of write {id} was sent, and the write wasn't executed"))
}
