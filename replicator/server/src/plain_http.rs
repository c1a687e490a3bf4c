//! Leads each request that is no gRPC call through the checks of its page and its caller, to the HTTP API.
//!
//! All such requests take the same steps, with or without an origin or a login. gRPC services have these checks as
//! layers ([`crate::browsers::Web`], [`crate::admission::AccessControlled`]). Here one future calls the functions behind
//! the layers, so that a call doesn't pay for cloning and boxing each of them.

use std::{ops::ControlFlow, sync::Arc};

use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderValue, Method, Request, Response, header::HOST},
};

use super::{
    access::PlainHttp,
    admission::AdmittedCall,
    browsers::admit_page,
    http::{HEARTBEATS, HttpApi, HttpError, RequestBody, explain, is_opened_by_person, read_small_body},
    memory::is_grpc,
    origins::Origins,
    users::Users,
};

/// The HTTP API with its access control.
pub(super) struct PlainHttpService {
    pub(super) api: Arc<HttpApi>,
    pub(super) origins: Origins,
    pub(super) users: Users,
}

/// Whether a request calls or queries a method of the application. The router would only pass it on to
/// [`PlainHttpService`], whereas it completes the headers of answers without a body, such as those to HEAD and OPTIONS.
pub(super) fn needs_no_router<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    (path.starts_with("/v1/call/") || path.starts_with("/v1/query/"))
        && matches!(*request.method(), Method::GET | Method::POST)
        && !is_grpc(request.headers())
}

impl PlainHttpService {
    /// Answers a request that belongs to no gRPC service.
    pub(super) async fn answer(self: Arc<Self>, mut request: Request<RequestBody>) -> Response<Body> {
        if is_grpc(request.headers()) {
            return Status::unimplemented("this node has no such service").into_http();
        }
        request.extensions_mut().insert(PlainHttp);
        // HTTP/2 requests have the host in `:authority`.
        if let Some(Ok(host)) = request.uri().authority().map(|authority| HeaderValue::from_str(authority.as_str())) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        // Heartbeats begin before the body is complete.
        let takes_heartbeats = request.headers().contains_key(HEARTBEATS);
        let is_for_person =
            !takes_heartbeats && request.method() == Method::GET && is_opened_by_person(request.headers());
        let read = if takes_heartbeats { Ok(()) } else { read_small_body(&mut request).await };
        let response = match read {
            Ok(()) => self.admit_and_answer(request).await,
            Err(failed) => failed.into(),
        };
        if is_for_person { Box::pin(explain(response)).await } else { response }
    }

    async fn admit_and_answer(&self, mut request: Request<RequestBody>) -> Response<Body> {
        let page = match admit_page(&self.origins, &mut request) {
            ControlFlow::Continue(page) => page,
            ControlFlow::Break(response) => return response,
        };
        let response = match self.admit_caller(&mut request).await {
            Ok(call) => {
                let response = self.api.answer(request).await;
                call.attach_to(response, &self.users)
            }
            Err(refused) => {
                // The body of a call with heartbeats is still unread. The refusal matters more than a broken body.
                let _ = read_small_body(&mut request).await;
                HttpError::from(refused).into()
            }
        };
        match page {
            Some(page) => page.allow_reading(response),
            None => response,
        }
    }

    async fn admit_caller(&self, request: &mut Request<RequestBody>) -> Result<AdmittedCall, Status> {
        let presented = self.users.login_of(request)?;
        let login = match presented {
            Some(login) => login.verify().await?,
            None => None,
        };
        AdmittedCall::begin(&self.users, login, request)
    }
}
