//! The server side of the RPCs between nodes.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use replicator_environment::{ConnectionOrigin, contain_panics};
use replicator_machine::Push;
use replicator_node::{DamagedLogs, EnvelopeError, Node};
use replicator_replication::{
    PeerMessageError,
    transport::{
        self, AppendSender, Arrivals, Frame, Frames, Hello, ImagePart, Join, LogEntries, PEER_MESSAGE_BYTES_MAX,
        Payload, PeerRequest, TransportError,
    },
};
use replicator_storage::AnchoredEntries;
use replicator_tls::Caller;
use replicator_types::{ClusterId, Lineage, Position, codec};
use serde::Serialize;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{Service, http},
    server::{Grpc, NamedService},
};

use super::{ResponseStream, modules};

/// Cap on how long the primary waits in one `PrepareModule` RPC for replicas to get the module ready. The caller then
/// retries.
const PREPARE_MAX: Duration = Duration::from_secs(30);

/// The gRPC service for peers, [`transport::SERVICE`]. Its only method is a bidirectional stream whose first message is
/// a [`PeerRequest`].
#[derive(Clone)]
pub(super) enum PeerApi {
    /// A running node.
    Node(Arc<Node>),
    /// A node that is repairing corrupt logs during startup. It serves only `FetchLog`, which peers may need for their
    /// own repairs.
    Damaged(DamagedLogs),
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
        let api = self.clone();
        async move {
            let grpc = Grpc::new(Frames).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
            let asked = tower::service_fn(|request| handle_request(api.clone(), request));
            Ok(grpc
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
                .streaming(asked, Arrivals::watch_request(request))
                .await)
        }
        .boxed()
    }
}

/// Decodes and dispatches a peer's RPC. Rejects a `Hello` or a join whose node name doesn't match the sender's
/// certificate.
async fn handle_request(
    api: PeerApi,
    request: Request<Streaming<Bytes>>,
) -> Result<Response<ResponseStream<Frame>>, Status> {
    let caller = request.extensions().get::<ConnectionOrigin>().map(|origin| origin.caller.clone());
    let arrivals = request.extensions().get::<Arrivals>().cloned().unwrap_or_default();
    let mut messages = request.into_inner();
    let question = messages.message().await?.ok_or_else(|| Status::invalid_argument("the stream has no request"))?;
    let question = transport::decode(&question).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let node = match api {
        PeerApi::Node(node) => node,
        PeerApi::Damaged(logs) => return answer_damaged(&logs, question).await.map(Response::new),
    };
    if let Some(Caller::Known(subject)) = caller.as_deref()
        && let Some(name) = borrowed_name(&question, &subject.name)
    {
        let why = format!("a node called {name:?} shows the certificate of {subject}");
        tracing::warn!("refused: {why}");
        return Err(Status::permission_denied(why));
    }
    answer(node, question, messages, arrivals).await.map(Response::new)
}

/// Detects impersonation: returns the node name that `question` claims, if it differs from `caller`, the name in the
/// certificate.
fn borrowed_name<'a>(question: &'a PeerRequest, caller: &str) -> Option<&'a str> {
    match question {
        PeerRequest::Hello(Hello { node, .. })
        | PeerRequest::Join(Join { node, .. })
        | PeerRequest::PlacedJoin(Join { node, .. }, _) => (node != caller).then_some(node.as_str()),
        _ => None,
    }
}

/// Dispatches `question`. `messages` is the rest of the request stream, and `arrivals` tracks when its bytes arrive.
async fn answer(
    node: Arc<Node>,
    question: PeerRequest,
    mut messages: Streaming<Bytes>,
    arrivals: Arrivals,
) -> Result<ResponseStream<Frame>, Status> {
    if !matches!(question, PeerRequest::Append(_) | PeerRequest::Messages(_)) {
        messages.trailers().await?; // This kind of request is a single message.
    }
    Ok(match question {
        PeerRequest::Hello(hello) => single_answer(node.identity.on_hello(hello).await.map_err(envelope_error)?),
        PeerRequest::Join(join) => single_answer(node.identity.on_join(join).await),
        PeerRequest::PlacedJoin(join, placement) => {
            single_answer(node.identity.on_join(Join { placement, ..join }).await)
        }
        PeerRequest::Reserved => return Err(Status::invalid_argument("this kind of request is reserved")),
        PeerRequest::Invite(invitation) => single_answer(node.identity.on_invite(invitation).await),
        PeerRequest::Members(history) => single_answer(node.identity.on_members(history)),
        PeerRequest::Reach(nodes) => single_answer(node.identity.find_unreachable_nodes(&nodes).await),
        PeerRequest::Append(envelope) => {
            let running = node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            let sender = AppendSender { disk: envelope.from, arrivals };
            running.strategy.group().on_append(sender, readable(messages)).map_err(message_error).boxed()
        }
        PeerRequest::Messages(envelope) => {
            let running = node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            // Spawn a task, so that messages already received are still handled if the connection breaks.
            let messages = running.strategy.on_messages(envelope, arrivals, readable(messages));
            let taken = tokio::spawn(contain_panics(messages));
            stream::once(taken)
                .filter_map(async |taken| taken.ok()?.err().map(|error| Err(message_error(error))))
                .boxed()
        }
        PeerRequest::Strategy(envelope, Payload(question)) => {
            let running = node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            let answer = running.strategy.on_question(question).await.map_err(message_error)?;
            stream::iter([Ok(answer)]).boxed()
        }
        PeerRequest::Propose(envelope, entries) => {
            let running = node.identity.admit_member(&envelope).map_err(envelope_error)?;
            let entries = entries.into_iter().map(|Payload(entry)| entry).collect();
            single_answer(node.requests.on_propose(&running, entries).await.map_err(envelope_error)?)
        }
        PeerRequest::ProposeInOrder(envelope, order, entries) => {
            let running = node.identity.admit_member(&envelope).map_err(envelope_error)?;
            let entries = entries.into_iter().map(|Payload(entry)| entry).collect();
            let proposed = node.requests.on_propose_in_order(&running, &envelope, order, entries).await;
            single_answer(proposed.map_err(envelope_error)?)
        }
        PeerRequest::ReadIndex(envelope) => {
            let running = node.identity.admit_member(&envelope).map_err(envelope_error)?;
            single_answer(running.strategy.read_index_for_peer().await)
        }
        PeerRequest::Deliver(envelope, pushes) => {
            node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            let pushes = pushes.into_iter().map(|(to, Payload(payload))| Push { to, payload }).collect();
            single_answer(node.requests.on_deliver(pushes).await.map_err(envelope_error)?)
        }
        PeerRequest::FetchImage { history, at_least, known, offset, not_of_primary } => {
            check_image_request(&node, history, not_of_primary)?;
            let known = known.map(|Payload(manifest)| manifest).unwrap_or_default();
            let served = node.images.serve(at_least, &known, offset).await.map_err(internal)?;
            let served = served.ok_or_else(|| Status::not_found(format!("no image of {at_least} here")))?;
            let mut manifest = served.manifest.clone();
            if let Some(other) =
                node.environment.faults.as_ref().and_then(|faults| faults.replace_image_digest(manifest.info.digest))
            {
                manifest.info.digest = other;
            }
            let manifest = codec::encode(&manifest).into();
            let pieces = stream::try_unfold(served, async |mut served| {
                let piece = served.next().await.map_err(internal)?;
                Ok(piece.map(|piece| (Frame::new(ImagePart::Piece(piece)), served)))
            });
            single_answer(ImagePart::Manifest(manifest)).chain(pieces).boxed()
        }
        PeerRequest::TakeImage { history, at_least, not_of_primary } => {
            check_image_request(&node, history, not_of_primary)?;
            let running = node.running().map_err(|error| Status::unavailable(error.to_string()))?;
            single_answer(node.images.take_for_peer(&running, at_least).await.map_err(internal)?)
        }
        PeerRequest::FetchModule(hash) => {
            let chunks = modules::chunks(&node, hash).await?;
            stream::iter(chunks.map(|chunk| Ok(Frame::new(Payload(chunk))))).boxed()
        }
        PeerRequest::Modules { envelope, wanted, all } => {
            node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            let statuses = node.modules.module_statuses(wanted, all).await;
            // The response's version byte also reports this node's feature level to the primary.
            stream::iter([Ok(Frame::with_version(node.modules.reported_level(), statuses))]).boxed()
        }
        PeerRequest::PrepareModule { envelope, module, wait } => {
            let running = node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            single_answer(node.modules.prepare(running, module, Instant::now() + wait.min(PREPARE_MAX)).await)
        }
        PeerRequest::FreeMemory(envelope) => {
            node.identity.check_envelope(&envelope).map_err(envelope_error)?;
            single_answer(node.modules.free_memory().await)
        }
        PeerRequest::FetchLog { history, log, entries, anchor } => {
            let matching = node.logs.serve(history, &log, entries, anchor).await.map_err(envelope_error)?;
            single_answer(log_answer(matching, anchor))
        }
        PeerRequest::Digests { history, indexes, kept } => {
            single_answer(node.on_digests(history, &indexes, &kept).map_err(envelope_error)?)
        }
        PeerRequest::Clock => single_answer(node.environment.clock.now_us()),
        PeerRequest::LogEnd { history, log } => single_answer(node.logs.end(history, &log).map_err(envelope_error)?),
    })
}

/// Checks that this node may provide an image to a peer of `history`. A new node doesn't know this node's replica id
/// yet, so such a request has no envelope.
fn check_image_request(node: &Node, history: (ClusterId, Lineage), not_of_primary: bool) -> Result<(), Status> {
    if Some(history) != node.status().cluster {
        return Err(Status::failed_precondition("this node takes no part in that cluster's history"));
    }
    node.identity.check_validated().map_err(envelope_error)?;
    if not_of_primary && node.is_primary() {
        return Err(Status::failed_precondition("this node is the primary; another one's image is wanted first"));
    }
    Ok(())
}

/// Handles an RPC while the node is repairing its logs. Only `FetchLog` is served.
async fn answer_damaged(logs: &DamagedLogs, question: PeerRequest) -> Result<ResponseStream<Frame>, Status> {
    let PeerRequest::FetchLog { history, log, entries, anchor } = question else {
        return Err(Status::unavailable("this node is repairing its log"));
    };
    let matching = logs.serve(history, &log, entries, anchor).await.map_err(envelope_error)?;
    Ok(single_answer(log_answer(matching, anchor)))
}

fn single_answer(answer: impl Serialize + Send + Sync + 'static) -> ResponseStream<Frame> {
    stream::iter([Ok(Frame::new(answer))]).boxed()
}

/// Yields `messages` until the stream ends or fails, discarding the error.
fn readable(messages: Streaming<Bytes>) -> BoxStream<'static, Bytes> {
    stream::unfold(messages, async |mut messages| Some((messages.message().await.ok()??, messages))).boxed()
}

fn log_answer(matching: AnchoredEntries, anchor: Position) -> LogEntries {
    LogEntries::Lacks(match matching {
        AnchoredEntries::Held { before, records } => return LogEntries::Holds { before, records },
        AnchoredEntries::Purged(through) => format!("its log begins after {through}"),
        AnchoredEntries::Other(other) => format!("its log has {other} in the place of {anchor}"),
        AnchoredEntries::Short(Some(last)) => format!("its log ends at {last}, before {anchor}"),
        AnchoredEntries::Short(None) => "its log is empty".into(),
        AnchoredEntries::Lost => "its log is damaged too, and has lost them".into(),
    })
}

fn envelope_error(error: EnvelopeError) -> Status {
    match error {
        EnvelopeError::AnotherDisk(why) => TransportError::another_disk(why),
        EnvelopeError::Refused(why) => Status::failed_precondition(why),
        EnvelopeError::NotReady(why) => Status::unavailable(why),
        EnvelopeError::Storage(error) => internal(error),
    }
}

fn message_error(error: PeerMessageError) -> Status {
    match error {
        PeerMessageError::Malformed(_) => Status::invalid_argument(error.to_string()),
        PeerMessageError::Stopped(_) => Status::unavailable(error.to_string()),
    }
}

fn internal(error: impl std::error::Error) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use replicator_types::DiskId;

    use super::*;

    #[test]
    fn node_joins_only_in_the_name_of_its_certificate() {
        let join = |invited| {
            PeerRequest::Join(Join {
                node: "n4".into(),
                disk: DiskId(4),
                client_address: String::new(),
                peer_address: String::new(),
                witness: false,
                placement: replicator_replication::Placement::Ordinary,
                chain: false,
                invited,
            })
        };
        for invited in [false, true] {
            assert_eq!(borrowed_name(&join(invited), "n4"), None);
            assert_eq!(borrowed_name(&join(invited), "n1"), Some("n4"));
        }
    }

    #[test]
    fn replaced_disk_is_distinguished_from_a_refusal() {
        let told = |error| TransportError::from(envelope_error(error));
        assert!(
            matches!(told(EnvelopeError::AnotherDisk("no".into())), TransportError::AnotherDisk(why) if why == "no")
        );
        assert!(matches!(told(EnvelopeError::Refused("no".into())), TransportError::Refused(why) if why == "no"));
    }
}
