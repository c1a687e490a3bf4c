//! Applies the origin check and access control to non-gRPC requests, and passes them to the HTTP API.
//!
//! gRPC services get these checks as tower layers ([`crate::browsers::Web`], [`crate::admission::AccessControlled`]).
//! Here a single future calls the same functions directly, which avoids cloning and boxing each layer per request.

use std::{ops::ControlFlow, sync::Arc};

use tonic::{
    Status,
    body::Body,
    codegen::http::{Method, Request, Response},
};

use super::{
    access::PlainHttp,
    admission::AdmittedCall,
    browsers::admit_page,
    http::{
        HEARTBEATS, HttpApi, HttpError, RequestBody, complete_headers, explain, is_opened_by_person, read_small_body,
        without_body,
    },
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

/// Returns true for a request to an application's method, route or page, which may bypass the router and go straight to
/// [`PlainHttpService`]. Other requests need the router, which finds gRPC services, and completes the headers of
/// bodiless responses.
pub(super) fn needs_no_router<B>(request: &Request<B>) -> bool {
    let (path, method) = (request.uri().path(), request.method());
    let bypasses = match path.split('/').nth(1) {
        Some("v1") => {
            (path.starts_with("/v1/call/") || path.starts_with("/v1/query/"))
                && matches!(*method, Method::GET | Method::POST)
        }
        // The name of each gRPC service has a dot.
        first => first.is_some_and(|first| !first.contains('.')) && method != Method::OPTIONS,
    };
    bypasses && !is_grpc(request.headers())
}

impl PlainHttpService {
    /// Handles a request that matches no gRPC service.
    pub(super) async fn answer(self: Arc<Self>, mut request: Request<RequestBody>) -> Response<Body> {
        if is_grpc(request.headers()) {
            return Status::unimplemented("this node has no such service").into_http();
        }
        request.extensions_mut().insert(PlainHttp);
        // If the client wants heartbeats, don't wait for the request body: they must start before it is complete.
        let takes_heartbeats = request.headers().contains_key(HEARTBEATS);
        let is_for_person =
            !takes_heartbeats && request.method() == Method::GET && is_opened_by_person(request.headers());
        let read = if takes_heartbeats { Ok(()) } else { read_small_body(&mut request).await };
        let is_head = request.method() == Method::HEAD;
        let response = match read {
            Ok(()) => self.admit_and_answer(request, is_for_person).await,
            Err(failed) => failed.into(),
        };
        // Over HTTP/2, a rejection's body would be a protocol error.
        let response = if is_head { without_body(response) } else { response };
        complete_headers(if is_for_person { Box::pin(explain(response)).await } else { response })
    }

    async fn admit_and_answer(&self, mut request: Request<RequestBody>, is_for_person: bool) -> Response<Body> {
        let page = match admit_page(&self.origins, &mut request) {
            ControlFlow::Continue(page) => page,
            ControlFlow::Break(response) => return response,
        };
        if is_for_person && let Some(redirect) = Box::pin(self.api.renew_login(request.uri(), request.headers())).await
        {
            return redirect;
        }
        let response = match self.admit_caller(&mut request).await {
            Ok(call) => {
                let response = self.api.answer(request).await;
                call.attach_to(response, &self.users)
            }
            Err(refused) => {
                // A request with heartbeats still has an unread body. Ignore read errors, so that the client sees the
                // rejection.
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
        self.api.find_route(request).await?;
        let presented = self.users.login_of(request)?;
        let login = match presented {
            Some(login) => login.verify().await?,
            None => None,
        };
        AdmittedCall::begin(&self.users, login, request)
    }
}
