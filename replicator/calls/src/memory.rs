//! Accounts each call's memory against the node's limit for all clients ([`replicator_environment::ClientMemory`]).
//!
//! A call whose request doesn't fit is rejected. A call whose response doesn't fit ends with an error that leaves its
//! outcome unknown, like a broken connection.

mod messages;
mod outbox;

use std::sync::Arc;

use replicator_environment::{ConnectionMemory, HeldMemory, MemoryFull};
use replicator_node::NodeError;
use tonic::{
    Status,
    codegen::http::{Extensions, HeaderMap, Request, header::CONTENT_TYPE},
};

pub use self::messages::WholeMessages;
pub(crate) use self::outbox::Outbox;
use crate::errors;

/// Size of a gRPC message's prefix: a compression flag byte and a 4-byte length.
pub const PREFIX_BYTES: usize = 5;
/// Base memory accounted per call, for its tasks, its HTTP/2 stream and short messages. An open subscription takes
/// about 22 KiB.
const CALL_BYTES: usize = 24 << 10;
/// Replaces [`CALL_BYTES`] for unary `Execute` and `Query` calls, which bypass the server's general middleware.
const FREQUENT_CALL_BYTES: usize = 8 << 10;
/// Memory accounted per header, on top of its name and value.
const HEADER_BYTES: usize = 128;
/// Number of copies of a request that a call holds: one as received, and one as passed on.
pub const REQUEST_COPIES: usize = 2;
/// Memory accounted per subscribed topic or live query, on top of its name or payload.
pub const WATCHED_ITEM_BYTES: usize = 512;

/// A call's memory reservation, held until its response ends. Stored in the request's extensions.
pub type CallMemory = Arc<HeldMemory>;

/// Response extension that corrects the memory accounted for the body, which is normally the size of its chunks.
#[derive(Debug, Clone, Copy)]
pub enum BodyMemory {
    /// The chunks aren't accounted, because the node keeps them for all clients anyway.
    Shared,
    /// The body holds this many bytes in addition to its chunks.
    Extra(usize),
}

/// Reserves the memory for a new call, its URL and its headers. `is_frequent` is true for unary `Execute` and `Query`
/// calls.
pub fn begin_call<B>(
    connection: &ConnectionMemory,
    request: &Request<B>,
    is_frequent: bool,
) -> Result<CallMemory, MemoryFull> {
    let headers = request.headers().iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    let url = request.uri().path_and_query().map_or(0, |url| url.as_str().len());
    let call = if is_frequent { FREQUENT_CALL_BYTES } else { CALL_BYTES };
    connection.hold(call + REQUEST_COPIES * url + headers.sum::<usize>()).map(Arc::new)
}

/// Returns the call's memory reservation from a request's `extensions`, or a default reservation if there is none.
pub fn memory_of(extensions: &Extensions) -> CallMemory {
    extensions.get().cloned().unwrap_or_default()
}

/// Returns the status for a request that was rejected for lack of client memory, and had no effect.
pub fn overloaded(MemoryFull: MemoryFull) -> Status {
    errors::error_without_details(&NodeError::Overloaded).into()
}

/// Returns the status for a call that ran out of client memory after it may have had an effect.
pub fn interrupted(full: MemoryFull) -> Status {
    Status::unavailable(full.to_string())
}

/// True if `headers` have a gRPC or gRPC-Web content type.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
