//! Makes the node's services available to browsers, with gRPC-Web and CORS.

use std::{
    convert::Infallible,
    ops::ControlFlow,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use statemachine_wire::http::is_reserved;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{
            HeaderMap, Method, Request, Response, StatusCode,
            header::{
                ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
                ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
                ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, CACHE_CONTROL, CONTENT_TYPE, COOKIE,
                HOST, HeaderName, HeaderValue, ORIGIN, SET_COOKIE,
            },
            uri::Authority,
        },
    },
    server::NamedService,
};
use tonic_web::{GrpcWebLayer, GrpcWebService};
use tower::Layer as _;

use super::{
    access::{self, PlainHttp},
    http::{ChosenByApplication, accepts_gzip, compress_response, is_live},
    origins::{Origins, PermittedPage, Refusal},
    users::webhook_method,
};

/// The response headers that cross-origin scripts may read. They may read all headers that a module has chosen.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "grpc-status, grpc-message, grpc-status-details-bin, log-position, content-security-policy, \
     server-timing, retry-after",
);

/// Streaming methods, which are mostly idle and run until the client disconnects.
const LONG_LASTING_METHODS: [&str; 5] = [
    "/replicator.v1.ReplicatorService/Subscribe",
    "/replicator.v1.ReplicatorService/Watch",
    "/grpc.health.v1.Health/Watch",
    "/v1/events",
    "/v1/watch",
];
/// The method that streams only if the client requests a live query.
const LIVE_QUERY_METHOD: &str = "/v1/query";

/// Request extension that holds the origin of the allowed page that sent the request.
#[derive(Debug, Clone)]
pub(super) struct FromPage(pub(super) HeaderValue);

/// Adds gRPC-Web and CORS to a gRPC service. Non-browser clients aren't affected.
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

type CallResult = Result<Response<Body>, Infallible>;

impl<S> Service<Request<Body>> for Web<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = BoxFuture<'static, CallResult>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, CallResult>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let page = match admit_page(&self.origins, &mut request) {
            ControlFlow::Continue(page) => page,
            ControlFlow::Break(response) => return std::future::ready(Ok(response)).boxed(),
        };
        let headers = request.headers();
        let is_grpc_web =
            headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc-web"));
        let answered = if is_grpc_web {
            let is_compressed = accepts_gzip(headers) && !is_long_lasting(&request);
            let answered = self.grpc_web.call(request);
            async move {
                let response = answered.await?;
                CallResult::Ok(if is_compressed { compress_response(response).await } else { response })
            }
            .boxed()
        } else {
            self.service.call(request)
        };
        match page {
            Some(page) => answered.map(move |answered| answered.map(|response| page.allow_reading(response))).boxed(),
            None => answered,
        }
    }
}

/// Checks a request's `Origin` and `Host`, and prepares the request for access control. Returns `Break` with the
/// response to a rejected request or a CORS preflight, and otherwise `Continue` with the sending page, if any.
pub fn admit_page<B>(origins: &Origins, request: &mut Request<B>) -> ControlFlow<Response<Body>, Option<AdmittedPage>> {
    let has_origin = request.headers().contains_key(ORIGIN);
    // Browsers send `Origin` with every gRPC-Web call, so a gRPC request without it isn't from a browser. A browser's
    // plain GET may lack `Origin`, and still needs the `Host` check.
    if !has_origin && request.extensions().get::<PlainHttp>().is_none() {
        return ControlFlow::Continue(None);
    }
    if !has_valid_host(request.headers()) {
        let why = "the request has several headers Host, or an invalid one\n";
        return ControlFlow::Break(answer(StatusCode::BAD_REQUEST, why.to_owned()));
    }
    // HTTP/2's `:authority` and the host of an absolute URL take precedence over `Host` (RFC 9112, section 3.2.2).
    if let Some(Ok(host)) = request.uri().authority().map(|authority| HeaderValue::from_str(authority.as_str())) {
        request.headers_mut().insert(HOST, host);
    }
    // Skip the `Host` check for webhooks, which may have any `Host` behind a proxy. This is safe: pages send `Origin`
    // with every request but a GET, and any page can trigger a cross-site GET anyway.
    if !has_origin && webhook_method(request).is_some() {
        return ControlFlow::Continue(None);
    }
    let kind = match origins.check(request.headers()) {
        Ok(Some(kind)) => kind,
        Ok(None) => return ControlFlow::Continue(None),
        Err(refusal) => return ControlFlow::Break(refusal_response(refusal)),
    };
    // Access control rejects requests that still have an `Origin`.
    let origin = request.headers_mut().remove(ORIGIN).expect("a page is permitted by its origin");
    let page = AdmittedPage { origin, kind };
    // A route takes any verb, including an OPTIONS that is no preflight.
    let may_be_route = request.extensions().get::<PlainHttp>().is_some() && !is_reserved(request.uri().path());
    let verb = request.headers().get(ACCESS_CONTROL_REQUEST_METHOD).filter(|_| may_be_route);
    if request.method() == Method::OPTIONS && (verb.is_some() || !may_be_route) {
        return ControlFlow::Break(page.allow_reading(preflight_response(request.headers(), verb.cloned())));
    }
    if kind == PermittedPage::Foreign {
        request.headers_mut().remove(COOKIE);
    }
    request.extensions_mut().insert(FromPage(page.origin.clone()));
    ControlFlow::Continue(Some(page))
}

/// Returns false if a request has several `Host` headers, of which a proxy may have read another, or one that isn't
/// `HOST` or `HOST:PORT` (RFC 9112, section 3.2).
fn has_valid_host(headers: &HeaderMap) -> bool {
    let is_valid = |host: &[u8]| host.is_empty() || !host.contains(&b'@') && Authority::try_from(host).is_ok();
    let mut hosts = headers.get_all(HOST).iter();
    hosts.next().is_none_or(|host| is_valid(host.as_bytes())) && hosts.next().is_none()
}

/// A permitted page that has sent a request.
pub struct AdmittedPage {
    origin: HeaderValue,
    kind: PermittedPage,
}

impl AdmittedPage {
    /// Adds the CORS headers that let the page read `response`. Removes `Set-Cookie` for a foreign page.
    pub fn allow_reading(self, mut response: Response<Body>) -> Response<Body> {
        let chosen = response.extensions().get::<ChosenByApplication>().map(|_| response.headers().keys());
        let chosen = chosen.map(|names| names.map(HeaderName::as_str).collect::<Vec<_>>().join(", "));
        let exposed = chosen.and_then(|names| HeaderValue::try_from(names).ok()).unwrap_or(EXPOSED);
        let is_not_modified = response.status() == StatusCode::NOT_MODIFIED;
        let headers = response.headers_mut();
        match self.kind {
            PermittedPage::Own => {
                drop(headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")))
            }
            PermittedPage::Foreign => drop(headers.remove(SET_COOKIE)),
        }
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.origin);
        // A 304 has few headers, and its list would replace the complete list of the cached response.
        if !is_not_modified {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
        response
    }
}

/// Returns true for a streaming call, which runs until the client disconnects.
pub fn is_long_lasting<B>(request: &Request<B>) -> bool {
    let (method, _) = access::method_access(request);
    LONG_LASTING_METHODS.contains(&method) || method == LIVE_QUERY_METHOD && is_live(request.headers())
}

/// Allows the requested headers, and `verb` or else GET and POST.
fn preflight_response(request_headers: &HeaderMap, verb: Option<HeaderValue>) -> Response<Body> {
    let asked = request_headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let mut response = answer(StatusCode::NO_CONTENT, String::new());
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, verb.unwrap_or(HeaderValue::from_static("GET, POST")));
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("3600"));
    headers.extend(asked.map(|asked| (ACCESS_CONTROL_ALLOW_HEADERS, asked)));
    response
}

fn refusal_response(refusal: Refusal) -> Response<Body> {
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

/// Adds headers that tell proxies to forward each chunk of a response immediately. Otherwise nginx buffers several KiB,
/// and compressing proxies hold back data.
pub fn forbid_buffering(headers: &mut HeaderMap) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
}

fn answer(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the `Host` of an admitted request, or the status of its rejection.
    fn host_of(url: &str, hosts: &[&str]) -> Result<HeaderValue, u16> {
        let request = hosts.iter().fold(Request::get(url), |request, host| request.header(HOST, *host));
        let mut request = request.extension(PlainHttp).body(()).unwrap();
        match admit_page(&Origins::of(&[]), &mut request) {
            ControlFlow::Continue(_) => Ok(request.headers()[HOST].clone()),
            ControlFlow::Break(response) => Err(response.status().as_u16()),
        }
    }

    #[test]
    fn request_has_one_valid_host() {
        for url in ["/lots", "/v1/webhook/paid", "http://n1/lots"] {
            assert_eq!(host_of(url, &["n1"]).unwrap(), "n1");
            for hosts in [&["n1", "n1"][..], &["n1", "n2"], &["n1, n2"], &["ann@n1"], &["n1/path"]] {
                assert_eq!(host_of(url, hosts), Err(400), "{url} {hosts:?}");
            }
        }
        assert_eq!(host_of("http://n1/lots", &["n2"]).unwrap(), "n1");
    }

    #[test]
    fn not_modified_leaves_the_exposed_headers_of_the_cached_response() {
        for (status, expected) in [(StatusCode::OK, true), (StatusCode::NOT_MODIFIED, false)] {
            let page = AdmittedPage { origin: HeaderValue::from_static("http://n1"), kind: PermittedPage::Own };
            let response = page.allow_reading(answer(status, String::new()));
            assert_eq!(response.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], "http://n1");
            assert_eq!(response.headers().contains_key(ACCESS_CONTROL_EXPOSE_HEADERS), expected);
        }
    }
}
