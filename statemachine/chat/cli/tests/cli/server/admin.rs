//! The one call of the admin API that `chat register` uses: `ExecuteAs`.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    task::{Context, Poll},
};

use prost::Message as _;
use replicator_proto::replicator::v1::{ExecuteAsRequest, ExecuteAsResponse};
use tonic::{
    Request, Response, Status,
    body::Body,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::{BoxFuture, Service, http},
    server::{Grpc, NamedService, UnaryService},
};

use super::Node;

#[derive(Clone)]
pub(super) struct Admin(pub(super) Node);

impl UnaryService<ExecuteAsRequest> for Admin {
    type Response = ExecuteAsResponse;
    type Future = Ready<Result<Response<ExecuteAsResponse>, Status>>;

    fn call(&mut self, request: Request<ExecuteAsRequest>) -> Self::Future {
        let (request, mut state) = (request.into_inner(), self.0.state());
        if state.is_public {
            return ready(Err(Status::permission_denied("this needs an operator's certificate")));
        }
        let session = state.connect();
        state.chat.set_user(session, request.user);
        let response = state.apply(session, &request.request).into();
        ready(Ok(Response::new(ExecuteAsResponse { response, ..Default::default() })))
    }
}

impl NamedService for Admin {
    const NAME: &str = "replicator.v1.AdminService";
}

impl Service<http::Request<Body>> for Admin {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        assert!(request.uri().path().ends_with("/ExecuteAs"), "{}", request.uri());
        let admin = self.clone();
        Box::pin(async move { Ok(Grpc::new(ExecuteAsCodec).unary(admin, request).await) })
    }
}

struct ExecuteAsCodec;

impl Codec for ExecuteAsCodec {
    type Encode = ExecuteAsResponse;
    type Decode = ExecuteAsRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for ExecuteAsCodec {
    type Item = ExecuteAsResponse;
    type Error = Status;

    fn encode(&mut self, response: ExecuteAsResponse, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        response.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for ExecuteAsCodec {
    type Item = ExecuteAsRequest;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<ExecuteAsRequest>, Status> {
        Ok(Some(ExecuteAsRequest::decode(buffer).unwrap()))
    }
}
