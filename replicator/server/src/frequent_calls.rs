//! A fast path for unary `Execute` and `Query` calls, the most frequent RPCs.
//!
//! The general path goes through tonic's router, several boxed services and bodies, and a reassembly buffer. Bypassing
//! it saves about a fifth of the nodes' CPU time per unary write, with the same access control and results. Calls with
//! a login, from a web page, or with compression take the general path.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{FutureExt as _, future::BoxFuture};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt as _, Limited};
use prost::Message;
use replicator_environment::{CallGuard, ConnectionOrigin, contain_panics};
use tonic::{
    Status,
    body::Body,
    codegen::http::{
        HeaderMap, HeaderName, HeaderValue, Method, Request, Response,
        header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, ORIGIN},
    },
};

use super::{
    CLIENT_MESSAGE_BYTES_MAX,
    admission::admit_and_count,
    client::{CallContext, ClientApi},
    memory::{CallMemory, PREFIX_BYTES, WholeMessages},
    users::Users,
};

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Serves unary `Execute` and `Query` calls without tonic's router.
#[derive(Clone)]
pub(super) struct FrequentCalls {
    pub(super) api: Arc<ClientApi>,
    pub(super) users: Users,
}

/// A gRPC method that [`FrequentCalls`] serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrequentMethod {
    Execute,
    Query,
}

impl FrequentMethod {
    /// Returns `request`'s method, or `None` if the request must take the general path.
    pub(super) fn of<B>(request: &Request<B>) -> Option<Self> {
        let method = match request.uri().path() {
            "/replicator.v1.ReplicatorService/Execute" => Self::Execute,
            "/replicator.v1.ReplicatorService/Query" => Self::Query,
            _ => return None,
        };
        let headers = request.headers();
        let is_grpc = headers.get(CONTENT_TYPE).is_some_and(|kind| {
            let kind = kind.as_bytes();
            kind == b"application/grpc" || kind == b"application/grpc+proto"
        });
        let is_plain = headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity")
            && [AUTHORIZATION, COOKIE, ORIGIN].iter().all(|header| !headers.contains_key(header));
        (request.method() == Method::POST && is_grpc && is_plain).then_some(method)
    }
}

impl FrequentCalls {
    /// Authorizes and executes a call on the fast path.
    pub(super) fn answer<B>(
        &self,
        method: FrequentMethod,
        origin: Option<&ConnectionOrigin>,
        memory: CallMemory,
        request: Request<B>,
    ) -> BoxFuture<'static, Response<ResponseBody>>
    where
        B: http_body::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>> + Send + 'static,
    {
        let (caller, guard) = match admit_and_count(&self.users, origin, None, &request, false) {
            Ok(admitted) => admitted,
            Err(refused) => return std::future::ready(refused.into_http()).boxed(),
        };
        let call = self.api.context_of(caller, origin, request.headers());
        let (api, body) = (self.api.clone(), WholeMessages::new(request.into_body(), memory, false));
        contain_panics(async move {
            match respond(&api, method, call, body).await {
                Ok(message) => {
                    let mut response = Response::new(ResponseBody::Message { message: Some(message), _call: guard });
                    response.headers_mut().insert(CONTENT_TYPE, GRPC);
                    response
                }
                Err(status) => status.into_http(),
            }
        })
        .boxed()
    }
}

async fn respond<B>(api: &ClientApi, method: FrequentMethod, call: CallContext, body: B) -> Result<Bytes, Status>
where
    B: http_body::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>>,
{
    let message = receive_message(body).await?;
    Ok(match method {
        FrequentMethod::Execute => encode(&api.execute_one(call, decode(message)?).await?),
        FrequentMethod::Query => encode(&api.query_one(call, decode(message)?).await?),
    })
}

/// Reads the single message of a unary call, and strips gRPC's 5-byte prefix.
async fn receive_message<B>(body: B) -> Result<Bytes, Status>
where
    B: http_body::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>>,
{
    let received = Limited::new(body, PREFIX_BYTES + CLIENT_MESSAGE_BYTES_MAX).collect().await;
    let received = received.map_err(|error| match error.downcast::<Status>() {
        Ok(status) => *status,
        Err(_) => Status::out_of_range(format!("the message is longer than {CLIENT_MESSAGE_BYTES_MAX} bytes")),
    })?;
    let received = received.to_bytes();
    let Some((prefix, message)) = received.split_first_chunk::<PREFIX_BYTES>() else {
        return Err(Status::internal("the call has no message"));
    };
    let [compressed, length @ ..] = *prefix;
    if compressed != 0 {
        return Err(Status::internal("the message is compressed, but the call has no header grpc-encoding"));
    }
    let length = u32::from_be_bytes(length) as usize;
    if message.len() != length {
        let found = message.len();
        return Err(Status::internal(format!("the message should have {length} bytes, and has {found}")));
    }
    Ok(received.slice(PREFIX_BYTES..))
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Encodes `message` with gRPC's prefix: a compression flag of 0, and the length as a big-endian `u32`.
fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut encoded = BytesMut::with_capacity(PREFIX_BYTES + length);
    encoded.put_u8(0);
    encoded.put_u32(u32::try_from(length).expect("the cluster's limits for responses are lower"));
    message.encode(&mut encoded).expect("the buffer has room");
    encoded.freeze()
}

/// The body of a response, from the fast path or the general path.
pub(super) enum ResponseBody {
    /// A fast-path response: one message, then trailers with the status OK.
    Message {
        /// The encoded message. `None` once it has been yielded.
        message: Option<Bytes>,
        /// Counts the call as in flight until the trailers are yielded.
        _call: Option<CallGuard>,
    },
    General(Body),
}

impl Default for ResponseBody {
    fn default() -> Self {
        Self::General(Body::empty())
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match &mut *self {
            Self::General(body) => return Pin::new(body).poll_frame(cx),
            Self::Message { message, .. } => match message.take() {
                Some(message) => Frame::data(message),
                None => {
                    *self = Self::default();
                    let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
                    Frame::trailers(HeaderMap::from_iter([status]))
                }
            },
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Message { .. } => false,
            Self::General(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Message { .. } => SizeHint::default(),
            Self::General(body) => body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream;
    use http_body_util::{Full, StreamBody};
    use replicator_proto::replicator::v1::QueryResponse;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn message_is_received_in_any_number_of_pieces() {
        let response = QueryResponse { response: Bytes::from_static(b"hello"), log_index: 7, ..Default::default() };
        let encoded = encode(&response);
        for piece in [1, 6, encoded.len()] {
            let frames =
                encoded.chunks(piece).map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(piece))));
            let body = StreamBody::new(stream::iter(frames.collect::<Vec<_>>()));
            let message = receive_message(body).await.unwrap();
            assert_eq!(decode::<QueryResponse>(message).unwrap(), response);
        }
    }

    #[tokio::test]
    async fn malformed_messages_are_refused() {
        let code = async |bytes: &'static [u8]| {
            receive_message(Full::new(Bytes::from_static(bytes))).await.unwrap_err().code()
        };
        assert_eq!(code(b"").await, Code::Internal);
        assert_eq!(code(b"\x01\0\0\0\x01x").await, Code::Internal, "it is compressed");
        assert_eq!(code(b"\0\0\0\0\x02x").await, Code::Internal, "it is too short");
        assert_eq!(code(b"\0\0\0\0\x01xy").await, Code::Internal, "it is too long");
    }

    #[test]
    fn unusual_calls_take_the_general_way() {
        let method = |path: &str, headers: &[(&str, &str)]| {
            let mut request = Request::post(path);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            FrequentMethod::of(&request.body(()).unwrap())
        };
        let execute = "/replicator.v1.ReplicatorService/Execute";
        let grpc = ("content-type", "application/grpc");
        assert_eq!(method(execute, &[grpc]), Some(FrequentMethod::Execute));
        assert_eq!(method(execute, &[grpc, ("grpc-encoding", "identity")]), Some(FrequentMethod::Execute));
        assert_eq!(method("/replicator.v1.ReplicatorService/OpenSession", &[grpc]), None);
        assert_eq!(method(execute, &[("content-type", "application/grpc-web+proto")]), None);
        for header in ["origin", "authorization", "cookie", "grpc-encoding"] {
            assert_eq!(method(execute, &[grpc, (header, "x")]), None, "{header}");
        }
    }
}
