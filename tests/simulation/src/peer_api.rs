//! Answers the requests of other nodes, as `replicator-server` does, as far as the replication strategies make them.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use replicator_replication::{
    PeerMessageError, Strategy, steward,
    transport::{self, AppendSender, Arrivals, Frame, Frames, Payload, PeerRequest, TransportError},
};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{Service, http},
    server::{Grpc, NamedService},
    transport::Server,
};

use crate::{network, node::Node};

type Answers = BoxStream<'static, Result<Frame, Status>>;

#[derive(Clone)]
struct PeerApi(Arc<Node>);

/// Answers peers until the node ends.
pub(crate) async fn serve(node: Arc<Node>) {
    let incoming = network::listen(node.disk.host, network::PEER_PORT);
    // The settings of real nodes.
    let server = Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(20)))
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .add_service(PeerApi(node));
    let _ = server.serve_with_incoming(incoming).await; // Ends only with the node.
}

impl NamedService for PeerApi {
    const NAME: &'static str = transport::SERVICE;
}

impl Service<http::Request<Body>> for PeerApi {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let node = self.0.clone();
        async move {
            let asked = tower::service_fn(|request| answer(node.clone(), request));
            Ok(Grpc::new(Frames).streaming(asked, Arrivals::watch_request(request)).await)
        }
        .boxed()
    }
}

async fn answer(node: Arc<Node>, request: Request<Streaming<Bytes>>) -> Result<Response<Answers>, Status> {
    let arrivals = request.extensions().get::<Arrivals>().cloned().unwrap_or_default();
    let mut messages = request.into_inner();
    let question = messages.message().await?.ok_or_else(|| Status::invalid_argument("the stream has no request"))?;
    let question: PeerRequest =
        transport::decode(&question).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let strategy: Arc<dyn Strategy> =
        node.strategy.get().cloned().ok_or_else(|| Status::unavailable("this node is starting"))?;
    if let PeerRequest::Append(envelope) | PeerRequest::Messages(envelope) | PeerRequest::Strategy(envelope, _) =
        &question
        && envelope.to != node.disk.id
    {
        return Err(TransportError::another_disk(format!("this is disk {}", node.disk.id)));
    }
    let answers = match question {
        PeerRequest::Join(join) => stream::iter([Ok(Frame::new(steward::on_join(&*strategy, join).await))]).boxed(),
        PeerRequest::Clock => stream::iter([Ok(Frame::new(0_i64))]).boxed(),
        PeerRequest::Append(envelope) => {
            let sender = AppendSender { disk: envelope.from, arrivals };
            strategy.group().on_append(sender, readable(messages)).map_err(message_error).boxed()
        }
        PeerRequest::Messages(envelope) => {
            let taken = tokio::spawn(strategy.on_messages(envelope, arrivals, readable(messages)));
            let refused =
                stream::once(taken).filter_map(async |taken| taken.ok()?.err().map(|error| Err(message_error(error))));
            refused.boxed()
        }
        PeerRequest::Strategy(_, Payload(question)) => {
            let answer = strategy.on_question(question).await.map_err(message_error)?;
            stream::iter([Ok(answer)]).boxed()
        }
        _ => return Err(Status::unimplemented("the simulation has no such request")),
    };
    Ok(Response::new(answers))
}

/// Returns the received messages, until the stream ends or breaks.
fn readable(messages: Streaming<Bytes>) -> BoxStream<'static, Bytes> {
    stream::unfold(messages, async |mut messages| Some((messages.message().await.ok()??, messages))).boxed()
}

fn message_error(error: PeerMessageError) -> Status {
    match error {
        PeerMessageError::Malformed(_) => Status::invalid_argument(error.to_string()),
        PeerMessageError::Stopped(_) => Status::unavailable(error.to_string()),
    }
}
