//! Makes the services available to browsers: by gRPC-Web, and for pages of allowed origins.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{
            HeaderMap, Method, Request, Response, StatusCode,
            header::{
                ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
                ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
                ACCESS_CONTROL_REQUEST_HEADERS, CACHE_CONTROL, CONTENT_TYPE, COOKIE, HeaderValue, ORIGIN, SET_COOKIE,
                VARY,
            },
        },
    },
    server::NamedService,
};
use tonic_web::{GrpcWebLayer, GrpcWebService};
use tower::Layer as _;

use super::{
    access::{self, PlainHttp},
    http::{accepts_gzip, compress_response, is_live},
    origins::{Origins, PermittedPage, Refusal},
    users::webhook_method,
};

/// The response headers that a page may read.
const EXPOSED: &str = "grpc-status, grpc-message, grpc-status-details-bin, log-position, content-security-policy, \
     server-timing, retry-after";

/// Long-lasting calls, which end when the client wants and are mostly idle.
const LONG_LASTING_METHODS: [&str; 5] = [
    "/replicator.v1.ReplicatorService/Subscribe",
    "/replicator.v1.ReplicatorService/Watch",
    "/grpc.health.v1.Health/Watch",
    "/v1/events",
    "/v1/watch",
];
/// Lasts long too if the client wants to watch the query.
const LIVE_QUERY_METHOD: &str = "/v1/query";

/// Marks a request from a permitted page. Contains the page's origin.
#[derive(Debug, Clone)]
pub(super) struct FromPage(pub(super) HeaderValue);

/// A service that browsers can use too. Other clients aren't affected.
#[derive(Clone)]
pub struct Web<S> {
    service: S,
    grpc_web: GrpcWebService<S>,
    origins: Origins,
}

impl<S: Clone> Web<S> {
    pub fn new(service: S, origins: Origins) -> Self {
        Self { grpc_web: GrpcWebLayer::new().layer(service.clone()), service, origins }
    }
}

impl<S: NamedService> NamedService for Web<S> {
    const NAME: &'static str = S::NAME;
}

type Answer = Result<Response<Body>, Infallible>;

impl<S> Service<Request<Body>> for Web<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = BoxFuture<'static, Answer>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Answer>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let headers = request.headers();
        let is_grpc_web =
            headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc-web"));
        let is_compressed = is_grpc_web && accepts_gzip(headers) && !is_long_lasting(&request);
        let mut answered = |request| {
            if !is_grpc_web {
                return self.service.call(request);
            }
            let answered = self.grpc_web.call(request);
            async move {
                let response = answered.await?;
                Answer::Ok(if is_compressed { compress_response(response).await } else { response })
            }
            .boxed()
        };
        let origin = headers.get(ORIGIN).cloned();
        // A gRPC request without the header `Origin` doesn't come from a browser, because browsers send it with each
        // gRPC-Web call. Their plain GET requests may lack it.
        if origin.is_none() && request.extensions().get::<PlainHttp>().is_none() {
            return answered(request);
        }
        // Behind a proxy, a webhook has any `Host`. That is no danger: pages send `Origin` with each request but a GET,
        // and the GET of a webhook is one that any page can cause anyway.
        if origin.is_none() && webhook_method(&request).is_some() {
            return answered(request);
        }
        let page = match self.origins.check(request.uri(), headers) {
            Ok(page) => page,
            Err(refusal) => return refusal_response(refusal),
        };
        let (Some(origin), Some(page)) = (origin, page) else { return answered(request) };
        if request.method() == Method::OPTIONS {
            let asked = headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
            return async move {
                let mut response = answer(StatusCode::NO_CONTENT, String::new()).await?;
                let headers = response.headers_mut();
                headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
                headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("3600"));
                headers.extend(asked.map(|asked| (ACCESS_CONTROL_ALLOW_HEADERS, asked)));
                Ok(allow_origin(response, origin, page))
            }
            .boxed();
        }
        request.headers_mut().remove(ORIGIN); // Access control refuses requests that still have an origin.
        if page == PermittedPage::Foreign {
            request.headers_mut().remove(COOKIE);
        }
        request.extensions_mut().insert(FromPage(origin.clone()));
        answered(request).map(move |answered| answered.map(|response| allow_origin(response, origin, page))).boxed()
    }
}

/// Whether a call lasts until the client ends it.
pub fn is_long_lasting(request: &Request<Body>) -> bool {
    let (method, _) = access::method_access(request);
    LONG_LASTING_METHODS.contains(&method) || method == LIVE_QUERY_METHOD && is_live(request.headers())
}

fn refusal_response(refusal: Refusal) -> BoxFuture<'static, Answer> {
    match refusal {
        Refusal::UnknownHost(host) => {
            let why = format!(
                "this node doesn't know that it is reached as {host:?}: use its client_address, or add that origin to its allowed_origins\n"
            );
            answer(StatusCode::MISDIRECTED_REQUEST, why)
        }
        Refusal::ForeignPage(origin) => {
            let why = format!("pages of {origin:?} may not call: they aren't among this node's allowed_origins\n");
            answer(StatusCode::FORBIDDEN, why)
        }
    }
}

/// Adds the headers that make proxies pass on each part of an answer at once. nginx collects some KiB otherwise, and
/// proxies that compress hold back what they haven't compressed yet.
pub fn forbid_buffering(headers: &mut HeaderMap) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
}

/// Adds the headers that make the browser let the page read the answer.
fn allow_origin(mut response: Response<Body>, origin: HeaderValue, page: PermittedPage) -> Response<Body> {
    let headers = response.headers_mut();
    match page {
        PermittedPage::Own => drop(headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"))),
        PermittedPage::Foreign => drop(headers.remove(SET_COOKIE)),
    }
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
    headers.append(VARY, HeaderValue::from_static("origin"));
    response
}

fn answer(status: StatusCode, text: String) -> BoxFuture<'static, Answer> {
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    std::future::ready(Ok(response)).boxed()
}
