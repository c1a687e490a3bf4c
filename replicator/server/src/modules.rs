//! Uploads and downloads of wasm modules, and their protobuf descriptions, mainly for `AdminService`.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use replicator_node::{ActivateError, ActivationResult, ListedModule, MODULE_BYTES_MAX, Node, StoreModuleError};
use replicator_proto::replicator::v1::{self as pb, ErrorReason as Reason};
use replicator_replication::transport::{ModuleReadiness, NodeModuleStatus};
use replicator_types::ModuleHash;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{errors, micros};

/// The chunk size of module downloads.
const CHUNK_BYTES: usize = 256 << 10;

/// Parses a module's hash, which must have 32 bytes.
pub(super) fn hash(bytes: &[u8], field: &str) -> Result<ModuleHash, Status> {
    ModuleHash::try_from(bytes).map_err(|_| errors::invalid_argument(format!("{field} must have 32 bytes")).into())
}

/// Parses an optional module hash. Empty `bytes` mean `None`.
pub(super) fn hash_if_any(bytes: &[u8], field: &str) -> Result<Option<ModuleHash>, Status> {
    if bytes.is_empty() { Ok(None) } else { hash(bytes, field).map(Some) }
}

pub(super) fn bytes_of(hash: ModuleHash) -> Bytes {
    Bytes::copy_from_slice(&hash.0)
}

/// Limits concurrent uploads, since each holds a module in memory and compiles it.
static UPLOADS: Semaphore = Semaphore::const_new(4);
/// Timeout for the next bytes of an upload. There is no overall timeout, because the link or the disk may be slow.
const SILENCE_MAX: Duration = Duration::from_secs(120);

pub(super) async fn upload(
    node: &Node,
    request: Request<Streaming<pb::UploadModuleRequest>>,
) -> Result<Response<pb::UploadModuleResponse>, Status> {
    let (_turn, mut chunks) = (UPLOADS.acquire().await, request.into_inner());
    let late = |_| Status::deadline_exceeded(format!("no part of the module came for {} s", SILENCE_MAX.as_secs()));
    let (mut module, mut said, mut progressed) = (BytesMut::new(), None, Instant::now());
    while let Some(message) = timeout_at(progressed + SILENCE_MAX, chunks.message()).await.map_err(late)?? {
        let pb::UploadModuleRequest { chunk, sha256 } = message;
        if !chunk.is_empty() {
            progressed = Instant::now();
        }
        if module.is_empty() && said.is_none() {
            said = hash_if_any(&sha256, "sha256")?;
        }
        if module.len() + chunk.len() > MODULE_BYTES_MAX {
            return Err(errors::of_store(&StoreModuleError::TooLarge).into());
        }
        module.extend_from_slice(&chunk);
    }
    let stored = node.modules.store(module.freeze(), said).await;
    let (hash, description) = stored.map_err(|error| errors::of_store(&error))?;
    Ok(Response::new(pb::UploadModuleResponse { sha256: bytes_of(hash), description }))
}

/// Loads the stored module `hash`, and splits it into chunks for a download.
pub(super) async fn chunks(
    node: &Node,
    hash: ModuleHash,
) -> Result<impl Iterator<Item = Bytes> + Send + use<>, Status> {
    let module = node.modules.bytes(hash).await.map_err(|error| Status::internal(error.to_string()))?;
    let unknown = || errors::new(Code::NotFound, Reason::ModuleUnknown, format!("no module {hash} here"));
    let module = module.ok_or_else(unknown)?;
    Ok((0..module.len()).step_by(CHUNK_BYTES).map(move |at| module.slice(at..module.len().min(at + CHUNK_BYTES))))
}

/// Converts a module's description, with its status on each node, to protobuf.
pub(super) fn message(module: ListedModule) -> pb::Module {
    pb::Module {
        sha256: bytes_of(module.hash),
        bytes: module.bytes,
        description: module.description,
        active: module.active,
        previous: module.previous,
        since_log_indexes: module.since.into_iter().map(|since| since.0).collect(),
        nodes: module.nodes.into_iter().map(node_message).collect(),
    }
}

fn node_message(node: NodeModuleStatus) -> pb::NodeModule {
    use pb::ModuleState as State;
    let (state, detail) = match node.held.map(|held| held.readiness) {
        None => (State::Unknown, "it doesn't answer".to_owned()),
        Some(ModuleReadiness::Missing(why)) => (State::Missing, why),
        Some(ModuleReadiness::Checking) => (State::Checking, String::new()),
        Some(ModuleReadiness::Ready { .. }) => (State::Ready, String::new()),
        Some(ModuleReadiness::Refused(why)) => (State::Refused, why),
    };
    pb::NodeModule { node_id: node.node, state: state.into(), detail, never_votes: !node.required }
}

/// Converts the result of a module's activation to the response for the operator.
pub(super) fn activation_response(
    node: &Node,
    activated: Result<ActivationResult, ActivateError>,
) -> Result<Response<pb::ActivateModuleResponse>, Status> {
    let activated = activated.map_err(|error| errors::of_activation(node, error))?;
    let (paused, digest) = activated.switched.unwrap_or_default();
    Ok(Response::new(pb::ActivateModuleResponse {
        sha256: bytes_of(activated.module),
        description: activated.description,
        log_index: activated.since.0,
        already: activated.already,
        previous_sha256: activated.previous.map(bytes_of).unwrap_or_default(),
        paused_us: micros(paused),
        state_digest: digest.0,
        node_id: node.config().name.to_string(),
        lacking_node_ids: activated.lacking,
    }))
}
