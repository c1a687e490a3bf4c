//! Counts the memory of each call against the limit for all clients ([`replicator_environment::ClientMemory`]).
//!
//! A call is refused while its request doesn't fit. A response that doesn't fit ends with an error that says nothing
//! about the call's effect, like a broken connection.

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

/// A gRPC message begins with a byte that says whether it is compressed, and its length in four bytes.
pub const PREFIX_BYTES: usize = 5;
/// What a call needs for its tasks, its HTTP/2 stream and short messages. An open subscription takes about 22 KiB.
const CALL_BYTES: usize = 24 << 10;
/// The same for a frequent call, which the server answers without its general layers.
const FREQUENT_CALL_BYTES: usize = 8 << 10;
/// What a header needs besides its name and value.
const HEADER_BYTES: usize = 128;
/// How many copies of a request a call holds: as it was received, and as it is passed on.
pub const REQUEST_COPIES: usize = 2;
/// What a stream needs for each topic or query that it watches, besides the text.
pub const WATCHED_ITEM_BYTES: usize = 512;

/// The memory that a call holds until its response ends. Each request has it among its extensions.
pub type CallMemory = Arc<HeldMemory>;

/// Among the extensions of a response: how its body's memory differs from the size of its parts.
#[derive(Debug, Clone, Copy)]
pub enum BodyMemory {
    /// The parts take no memory of their own, because the node keeps them for all clients anyway.
    Shared,
    /// The body holds this many bytes more.
    Extra(usize),
}

/// Begins to count a call. `is_frequent`: it is a unary call of `Execute` or `Query`.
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

/// Returns the memory of the call with these extensions.
pub fn memory_of(extensions: &Extensions) -> CallMemory {
    extensions.get().cloned().unwrap_or_default()
}

/// The refusal of a request that doesn't fit. The request has had no effect.
pub fn overloaded(MemoryFull: MemoryFull) -> Status {
    errors::error_without_details(&NodeError::Overloaded).into()
}

/// The error that ends a call which may have had an effect.
pub fn interrupted(full: MemoryFull) -> Status {
    Status::unavailable(full.to_string())
}

/// Whether a request or a response belongs to gRPC or gRPC-Web.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
