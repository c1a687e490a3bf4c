//! Authenticates callers, and authorizes each call against its method's access level ([`access`]). Also counts the
//! calls in flight on each connection, because new calls are rejected when too many connections are busy
//! ([`replicator_environment::ConnectionSlots`]).

use std::{
    convert::Infallible,
    fmt::Display,
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use http_body_util::BodyExt as _;
use replicator_environment::{CallGuard, ConnectionOrigin, contain_panics};
use replicator_node::NodeError;
use replicator_tls::{Caller, OperatorSecret};
use replicator_types::{LoginHash, User};
use replicator_web::credentials::loggable_path;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{
        Service,
        http::{
            self,
            header::{AUTHORIZATION, ORIGIN},
        },
    },
    server::NamedService,
};

use super::{
    access::{self, AccessLevel},
    browsers::{forbid_buffering, is_long_lasting},
    errors,
    memory::{WholeMessages, memory_of},
    refusals,
    services::HttpService,
    users::{AdmittedCaller, LoggedIn, Users, bearer_token},
};

/// The client-streaming gRPC methods.
const STREAMING_METHODS: [&str; 4] = ["/ExecuteStream", "/QueryStream", "/UploadModule", "/ServerReflectionInfo"];
/// The methods whose message may name a session. [`ClientApi`](super::client::ClientApi) charges their anonymous calls
/// to a rate limit, once it has read that message.
const SESSION_METHODS: [&str; 5] = [
    "/replicator.v1.ReplicatorService/Execute",
    "/replicator.v1.ReplicatorService/Query",
    "/replicator.v1.ReplicatorService/Subscribe",
    "/replicator.v1.ReplicatorService/KeepAlive",
    "/replicator.v1.ReplicatorService/CloseSession",
];
/// The error for a call without a [`ConnectionOrigin`]. The server attaches an origin to every call, so this indicates
/// a bug.
pub(super) const UNKNOWN_ORIGIN: &str = "nobody knows where this call comes from";

/// The error from a node without TLS for a bearer token that is neither an OpenID Connect token nor a login secret.
const TOKEN_WITHOUT_TLS: &str = "this node has no [tls] in its configuration, so it can't verify the token; programs can log in with a \
     login secret instead, which is 32 random bytes in URL-safe base64";

/// The errors from a node without TLS for a method that needs the [`OperatorSecret`]. Anybody can read them, so they name
/// no path of this node.
const NO_SECRET: &str = "this method is for operators, and the call has no secret: run the command on this node's computer, as \
     the node's user, or set REPLICATOR_SECRET_FILE to a copy of that user's ~/.replicator-secret";
const WRONG_SECRET: &str = "this method is for operators, and the call's secret isn't this node's: run the command as the node's \
     user. All nodes of a cluster need the same ~/.replicator-secret, which they read at their start";
/// The errors from a node without TLS for a caller of the application who has shown nothing.
const NOT_ANONYMOUS: &str = "anonymous callers may not use this method: log in";
const NOT_PUBLIC: &str = "this application isn't public: log in";

/// Authorizes `request`, and returns the caller's identity and privileges. `login` is the call's verified login, if
/// any.
fn admit<B>(
    users: &Users,
    origin: &ConnectionOrigin,
    login: Option<LoggedIn>,
    request: &http::Request<B>,
) -> Result<AdmittedCaller, Status> {
    let (method, level) = access::method_access(request);
    // Check this first, so that a method missing from the access table is denied to everybody, even operators.
    let level = level.ok_or_else(|| Status::unimplemented(format!("there is no {method}")))?;
    if let Some(login) = login.as_ref().filter(|login| login.is_vouched) {
        if !level.lets_users_in() {
            return Err(denied_error(&login.user, method, level));
        }
        login.check_access(request)?;
        return Ok(AdmittedCaller { user: Some(login.user.clone()), ..AdmittedCaller::default() });
    }
    let user = login.map(|login| login.user);
    let caller = origin.caller(request.headers().get(AUTHORIZATION).and_then(|given| given.to_str().ok()));
    // Reject an unrecognized bearer token, instead of silently treating its sender as anonymous. Webhooks and routes
    // are exempt, because their callers have their own tokens.
    let takes_any_token = matches!(method, "/v1/webhook" | access::ROUTES);
    let has_unknown_token = user.is_none() && bearer_token(request.headers()).is_some() && !takes_any_token;
    let why = match &*caller {
        Caller::Known(subject) if level.lets_in(subject.role) => {
            let user = user.or_else(|| User::of_certificate(&subject.cluster, &subject.name).ok());
            let is_operator = AccessLevel::Operators.lets_in(subject.role);
            return Ok(AdmittedCaller { user, is_operator, ..AdmittedCaller::default() });
        }
        Caller::Known(subject) => return Err(denied_error(subject, method, level)),
        Caller::Unknown(why) => why.as_str(),
        Caller::Anybody if has_unknown_token && level != AccessLevel::Everybody => {
            return Err(Status::unauthenticated(TOKEN_WITHOUT_TLS));
        }
        // Only the peer address serves this level. Without TLS, that address is on loopback or in a private network.
        Caller::Anybody if level == AccessLevel::Nodes => return Ok(AdmittedCaller::default()),
        Caller::Anybody if users.has_operator_secret(request.headers()) => {
            return Ok(AdmittedCaller { user, is_operator: true, ..AdmittedCaller::default() });
        }
        Caller::Anybody if !level.lets_users_in() => match request.headers().contains_key(OperatorSecret::HEADER) {
            true => WRONG_SECRET,
            false => NO_SECRET,
        },
        Caller::Anybody if users.has_only_private_callers() => {
            return Ok(AdmittedCaller { user, ..AdmittedCaller::default() });
        }
        Caller::Anybody if users.admits_public() => NOT_ANONYMOUS,
        Caller::Anybody => NOT_PUBLIC,
    };
    let limit = || users.network(origin, request.headers()).map_or(Ok(Duration::ZERO), |from| users.limit(from, None));
    let delay = match level {
        // The caller is anonymous. API requests such as logins are rate-limited, but files and health checks aren't.
        AccessLevel::Everybody if !(users.admits_public() && method.starts_with("/v1/")) => Duration::ZERO,
        AccessLevel::Everybody => limit()?,
        AccessLevel::Public if users.is_signed_webhook(request) => Duration::ZERO,
        AccessLevel::Public if users.admits_public() && !has_unknown_token => match SESSION_METHODS.contains(&method) {
            true => Duration::ZERO,
            false => limit()?,
        },
        _ if method == "/v1/webhook" => {
            let wrong = users.wrong_signatures(Some(origin), request.headers());
            wrong.check()?;
            wrong.count();
            return Err(Status::unauthenticated(why));
        }
        _ => return Err(Status::unauthenticated(why)),
    };
    Ok(AdmittedCaller { user, is_anonymous: true, is_operator: false, delay })
}

/// Returns true if `request` calls one of [`STREAMING_METHODS`].
fn is_stream<B>(request: &http::Request<B>) -> bool {
    STREAMING_METHODS.iter().any(|method| request.uri().path().ends_with(method))
}

fn denied_error(who: &dyn Display, method: &str, level: AccessLevel) -> Status {
    let whom = format!("{level:?}").to_lowercase();
    Status::permission_denied(format!("{who} may not call {method}: that is for {whom}"))
}

/// Fails unless the caller is an operator. Guards an operator-only parameter or field, named by `what`, of a method
/// that clients may also call.
pub(super) fn for_operators<T>(request: &tonic::Request<T>, what: &str) -> Result<(), Status> {
    match request.extensions().get::<AdmittedCaller>() {
        Some(AdmittedCaller { is_operator: true, .. }) => Ok(()),
        _ => Err(Status::permission_denied(format!("{what} is for operators"))),
    }
}

/// Authorizes a call, and counts it as in flight on its connection until the guard is dropped. The guard is `None` if
/// the listener has no connection limit.
pub(super) fn admit_and_count<B>(
    users: &Users,
    origin: Option<&ConnectionOrigin>,
    login: Option<LoggedIn>,
    request: &http::Request<B>,
    is_long_lasting: bool,
) -> Result<(AdmittedCaller, Option<CallGuard>), Status> {
    let origin = origin.ok_or_else(|| Status::internal(UNKNOWN_ORIGIN))?;
    // `admit_page` strips the `Origin` header from the requests of permitted web pages. Reject any request that still
    // has it, to prevent CSRF: a browser lets any page send a request, even if the page can't read the response.
    if let Some(page) = request.headers().get(ORIGIN) {
        let path = request.uri().path();
        return Err(Status::permission_denied(format!("pages of {page:?} may not call {path}")));
    }
    let admitted =
        admit(users, origin, login, request).inspect_err(|refused| report_refusal(origin, request, refused))?;
    let Some(calls) = &origin.calls else { return Ok((admitted, None)) };
    let begun = calls
        .begin(is_long_lasting)
        .ok_or_else(|| Status::from(errors::error_without_details(&NodeError::Overloaded)))?;
    Ok((admitted, Some(begun)))
}

/// Counts a denied call. Logs the first denial on each connection, unless it is due to a rate limit, or of a stream
/// that clients try before they fall back to unary calls.
fn report_refusal<B>(origin: &ConnectionOrigin, request: &http::Request<B>, refused: &Status) {
    refusals::count_denied(refused);
    let is_trial = ["/ExecuteStream", "/QueryStream"].iter().any(|method| request.uri().path().ends_with(method));
    if refused.code() != Code::ResourceExhausted && !is_trial && origin.is_first_refusal() {
        // Omit the port, so that a caller's repeated denials are folded into one log line with a count.
        let from = origin.address.map(|from| tracing::field::display(from.ip()));
        let path = request.uri().path();
        let method = loggable_path(path);
        tracing::warn!(from, method, "refused: {}", refused.message().replace(path, &method));
    }
}

/// A call that has passed access control.
pub(super) struct AdmittedCall {
    guard: Option<CallGuard>,
    is_long_lasting: bool,
    stored_login: Option<LoginHash>,
    /// The expiry of the provider's token, if the call is a stream.
    expires_s: Option<u64>,
}

impl AdmittedCall {
    /// Authorizes `request`, given its verified `login`, and stores the [`AdmittedCaller`] in its extensions.
    pub(super) fn begin<B>(
        users: &Users,
        login: Option<LoggedIn>,
        request: &mut http::Request<B>,
    ) -> Result<Self, Status> {
        let stored_login = login.as_ref().and_then(|login| login.stored);
        let is_long_lasting = is_long_lasting(request);
        let expires_s =
            login.as_ref().and_then(|login| login.expires_s).filter(|_| is_long_lasting || is_stream(request));
        let origin = request.extensions().get::<ConnectionOrigin>();
        let (admitted, guard) = admit_and_count(users, origin, login, request, is_long_lasting)?;
        request.extensions_mut().insert(admitted);
        // A route gets the request's headers, which are then logged.
        request.headers_mut().remove(OperatorSecret::HEADER);
        Ok(Self { guard, is_long_lasting, stored_login, expires_s })
    }

    /// Keeps the call counted as in flight until `response`'s body is dropped. A long-lived stream is also ended when
    /// its stored login ends, or its token expires.
    pub(super) fn attach_to(self, mut response: http::Response<Body>, users: &Users) -> http::Response<Body> {
        let Self { guard, is_long_lasting, stored_login, expires_s } = self;
        if is_long_lasting {
            forbid_buffering(response.headers_mut());
            if let Some(login) = stored_login {
                response = response.map(|stream| users.end_with_login(login, stream));
            }
        }
        if let Some(expires_s) = expires_s {
            response = response.map(|stream| Users::end_with_token(expires_s, stream));
        }
        // This closure exists only to make the body own `guard`.
        let held = move |_: &Status| _ = &guard;
        response.map(|body| Body::new(body.inspect_err(held)))
    }
}

/// Middleware that authenticates and authorizes each call to a gRPC service, and counts it as in flight on its
/// connection. It also confines a panic to the call, so that no caller can crash the node.
#[derive(Clone)]
pub(super) struct AccessControlled<S> {
    service: S,
    users: Users,
}

impl<S> AccessControlled<S> {
    pub(super) fn new(service: S, users: &Users) -> Self {
        Self { service, users: users.clone() }
    }
}

impl<S: NamedService> NamedService for AccessControlled<S> {
    const NAME: &'static str = S::NAME;
}

type ServiceResult = Result<http::Response<Body>, Infallible>;

impl<S: HttpService> AccessControlled<S> {
    /// Passes `request` to the inner service if it is authorized, and otherwise responds with the error.
    fn admit_and_answer(
        &mut self,
        login: Option<LoggedIn>,
        mut request: http::Request<Body>,
    ) -> BoxFuture<'static, ServiceResult> {
        let call = match AdmittedCall::begin(&self.users, login, &mut request) {
            Ok(call) => call,
            Err(refused) => return refuse(refused),
        };
        let memory = memory_of(request.extensions());
        if memory.is_counted() {
            let is_stream = is_stream(&request);
            request = request.map(|body| Body::new(WholeMessages::new(body, memory, is_stream)));
        }
        let turn = request.extensions().get().map(AdmittedCaller::wait_for_turn).expect("the call was admitted");
        // A tonic service does nothing until its future is polled.
        let (users, answered) = (self.users.clone(), self.service.call(request));
        contain_panics(async move {
            turn.await;
            let response = answered.await?;
            Ok(call.attach_to(response, &users))
        })
        .boxed()
    }
}

fn refuse(refused: Status) -> BoxFuture<'static, ServiceResult> {
    std::future::ready(Ok(refused.into_http())).boxed()
}

impl<S: HttpService> Service<http::Request<Body>> for AccessControlled<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, ServiceResult>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match self.users.login_of(&request) {
            Ok(None) => self.admit_and_answer(None, request),
            Ok(Some(login)) => {
                let mut service = self.clone();
                contain_panics(async move {
                    match login.verify().await {
                        Ok(login) => service.admit_and_answer(login, request).await,
                        Err(refused) => refuse(refused).await,
                    }
                })
                .boxed()
            }
            Err(refused) => refuse(refused),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use bytes::Bytes;
    use futures::future::Ready;
    use http_body::Frame;
    use replicator_environment::{ConnectionSlot, ConnectionSlots};
    use replicator_node::config::{AccessConfig, LoginConfig};
    use replicator_tls::{Role, Subject};
    use tonic::codegen::http::header::CACHE_CONTROL;

    use super::{
        super::{access::PlainHttp, browsers::Web, origins::Origins},
        *,
    };

    /// A method that all callers with the application's rights may use.
    const QUERY: &str = "/replicator.v1.ReplicatorService/Query";

    /// Accepts every request, and never completes its answer.
    #[derive(Clone)]
    struct Silent;

    struct Endless;

    impl http_body::Body for Endless {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    impl Service<http::Request<Body>> for Silent {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future = Ready<Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: http::Request<Body>) -> Self::Future {
            futures::future::ready(Ok(http::Response::new(Body::new(Endless))))
        }
    }

    fn users() -> Users {
        Users::new(&AccessConfig::default(), true)
    }

    fn silent() -> AccessControlled<Silent> {
        AccessControlled::new(Silent, &users())
    }

    fn call(slot: &ConnectionSlot) -> http::Response<Body> {
        let mut request = request(QUERY);
        request.extensions_mut().insert(ConnectionOrigin::new(Caller::Anybody, None, Some(slot.calls.clone())));
        let answered = silent().call(request).now_or_never();
        answered.expect("it is answered at once").expect("it can't fail")
    }

    fn code(response: &http::Response<Body>) -> Option<Code> {
        Status::from_header_map(response.headers()).map(|status| status.code())
    }

    #[test]
    fn web_pages_may_call_only_services_meant_for_them() {
        let slot = ConnectionSlots::new(2).take().now_or_never().expect("a slot is free");
        let request = || {
            let mut request = request(QUERY);
            request.headers_mut().insert(ORIGIN, http::HeaderValue::from_static("https://shop.example"));
            request.extensions_mut().insert(ConnectionOrigin::new(Caller::Anybody, None, Some(slot.calls.clone())));
            request
        };
        let mut config = crate::services::tests::blank_config("unused".as_ref());
        config.allowed_origins = vec!["https://shop.example".to_owned()];
        let for_pages = Web::new(silent(), Origins::new(&config, std::sync::Arc::new(Vec::new))).call(request());
        let [for_pages, other] = [for_pages, silent().call(request())]
            .map(|answered| code(&answered.now_or_never().expect("it is answered at once").expect("it can't fail")));
        assert_eq!((for_pages, other), (None, Some(Code::PermissionDenied)));
    }

    #[test]
    fn expensive_options_are_only_for_operators() {
        let may = |caller: Caller| {
            let mut request = tonic::Request::new(());
            let admitted = admitted(caller, "/replicator.v1.AdminService/Status").expect("clients may call it");
            request.extensions_mut().insert(admitted);
            for_operators(&request, "state_hash").is_ok()
        };
        let known = |role| {
            let (name, cluster) = ("ann".to_owned(), "chat".to_owned());
            Caller::Known(Subject { name, role: Some(role), cluster, until_s: 0 })
        };
        assert_eq!([known(Role::Operator), known(Role::Client)].map(may), [true, false]);
        assert!(for_operators(&tonic::Request::new(()), "state_hash").is_err(), "nobody has admitted this call");
    }

    #[test]
    fn connection_is_busy_until_its_response_ends() {
        let slots = ConnectionSlots::new(2);
        let [one, other] = [(), ()].map(|()| slots.take().now_or_never().expect("a slot is free"));
        let answer = call(&one);
        assert_eq!(code(&answer), None);
        assert_eq!(code(&call(&other)), Some(Code::ResourceExhausted));
        drop(answer);
        assert_eq!(code(&call(&other)), None);
    }

    #[test]
    fn proxies_pass_on_streams_at_once() {
        let slot = ConnectionSlots::new(2).take().now_or_never().expect("a slot is free");
        let headers = |path: &str| {
            let mut request = request(path);
            request.extensions_mut().insert(ConnectionOrigin::new(Caller::Anybody, None, Some(slot.calls.clone())));
            let answered = silent().call(request).now_or_never().expect("it is answered at once");
            let answer = answered.expect("it can't fail");
            [CACHE_CONTROL.as_str(), "x-accel-buffering"].map(|name| answer.headers().get(name).cloned())
        };
        let expected = ["no-store, no-transform", "no"].map(|value| Some(http::HeaderValue::from_static(value)));
        assert_eq!(headers("/replicator.v1.ReplicatorService/Subscribe"), expected);
        assert_eq!(headers(QUERY), [None, None]);
    }

    fn request(path: &str) -> http::Request<Body> {
        http::Request::get(path).body(Body::empty()).expect("the path is good")
    }

    fn admitted(caller: Caller, path: &str) -> Result<AdmittedCaller, Status> {
        admit(&users(), &ConnectionOrigin::new(caller, None, None), None, &request(path))
    }

    #[test]
    fn roles_limit_the_callable_methods() {
        let subject = |role| Subject { name: "ann".to_owned(), role, cluster: "chat".to_owned(), until_s: 0 };
        let may = |role: Option<Role>| {
            ["ReplicatorService/Execute", "AdminService/ActivateModule"].map(|method| {
                admitted(Caller::Known(subject(role)), &format!("/replicator.v1.{method}"))
                    .map(|admitted| admitted.user)
            })
        };
        let [execute, activate] = may(Some(Role::Client));
        assert_eq!(execute.unwrap().unwrap().as_str(), "certificate:chat#ann");
        assert_eq!(activate.unwrap_err().code(), Code::PermissionDenied);
        for (role, expected) in [(Some(Role::Operator), true), (Some(Role::Node), false), (None, false)] {
            assert!(may(role).iter().all(|admitted| admitted.is_ok() == expected), "{role:?}");
        }
        let stranger = || Caller::Unknown("no certificate was shown".to_owned());
        let refused = admitted(stranger(), "/replicator.v1.ReplicatorService/Execute").err().unwrap();
        assert_eq!((refused.code(), refused.message()), (Code::Unauthenticated, "no certificate was shown"));
        assert!(admitted(stranger(), "/grpc.health.v1.Health/Check").is_ok());
        let unlisted = admitted(Caller::Known(subject(Some(Role::Operator))), "/a.B/C").err().unwrap();
        assert_eq!(unlisted.code(), Code::Unimplemented);
    }

    /// Returns whether a caller without TLS may read the application, the status and the log.
    fn doors(access: &AccessConfig, from: &str, header: Option<(&'static str, &'static str)>) -> [bool; 3] {
        let users = Users::new(access, false);
        let origin = ConnectionOrigin::new(Caller::Anybody, from.parse().ok(), None);
        [QUERY, "/replicator.v1.AdminService/Status", "/replicator.v1.AdminService/ReadLog"].map(|method| {
            let mut request = request(method);
            header.map(|(name, value)| request.headers_mut().insert(name, http::HeaderValue::from_static(value)));
            // Anybody can get a login secret, so it opens no door.
            let login = LoggedIn::visitor(User::of_login(&[1; 32]));
            let [without, with] = [None, Some(login)].map(|login| admit(&users, &origin, login, &request).is_ok());
            assert_eq!(without, with, "{method}");
            without
        })
    }

    #[test]
    fn without_tls_only_the_secret_makes_an_operator() {
        const SECRET: &str = "0123456789abcdef0123456789abcdef";
        let private = AccessConfig { operator_secret: SECRET.parse().ok(), ..AccessConfig::default() };
        let proxied = AccessConfig { trusted_proxies: vec!["10.0.0.1".parse().unwrap()], ..private.clone() };
        let login = LoginConfig { issuer: "https://id.example".to_owned(), ..LoginConfig::default() };
        let public_url = "https://shop.example".to_owned().try_into().ok();
        for (access, admits_strangers) in [
            (private.clone(), true),
            (AccessConfig { logins: vec![login], ..private.clone() }, false),
            (AccessConfig { public_url, ..private.clone() }, false),
            (AccessConfig { is_public_set: true, ..private }, false),
            (proxied.clone(), false),
            (AccessConfig { public: true, is_public_set: true, public_calls_per_sec: 99, ..proxied }, true),
        ] {
            for from in ["127.0.0.1:5", "10.0.0.1:5"] {
                for header in [None, Some(("x-forwarded-for", "198.51.100.7")), Some((OperatorSecret::HEADER, "guess"))]
                {
                    assert_eq!(doors(&access, from, header), [admits_strangers, false, false], "{header:?} {access:?}");
                }
                assert_eq!(doors(&access, from, Some((OperatorSecret::HEADER, SECRET))), [true; 3], "{access:?}");
            }
        }
    }

    #[test]
    fn token_that_cannot_be_verified_is_refused() {
        let call = |path: &str, login: Option<LoggedIn>| {
            let mut request = request(path);
            request.headers_mut().insert(AUTHORIZATION, http::HeaderValue::from_static("Bearer x.y.z"));
            admit(&users(), &ConnectionOrigin::new(Caller::Anybody, None, None), login, &request)
        };
        let refused = call(QUERY, None).err().unwrap();
        assert_eq!((refused.code(), refused.message()), (Code::Unauthenticated, TOKEN_WITHOUT_TLS));
        let user = User::of_login(&[1; 32]);
        let login = LoggedIn::visitor(user.clone());
        assert_eq!(call(QUERY, Some(login)).unwrap().user, Some(user));
        assert!(call("/grpc.health.v1.Health/Check", None).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn anonymous_call_beyond_the_burst_waits() {
        let access = AccessConfig { public: true, public_calls_per_sec: 1, ..AccessConfig::default() };
        let mut service = AccessControlled::new(Silent, &Users::new(&access, false));
        let mut calls = [(); 12].map(|()| {
            let mut request = request("/replicator.v1.ReplicatorService/OpenSession");
            request.extensions_mut().insert(ConnectionOrigin::new(Caller::Anybody, "192.0.2.1:5".parse().ok(), None));
            service.call(request)
        });
        let [first, .., last] = &mut calls;
        assert!(first.now_or_never().is_some());
        assert!(last.now_or_never().is_none());
        assert_eq!(code(&last.await.expect("it can't fail")), None);
    }

    #[test]
    fn anonymous_callers_can_use_only_the_application() {
        let access = AccessConfig { public: true, public_calls_per_sec: 2, ..AccessConfig::default() };
        let users = Users::new(&access, true);
        let call = |path: &str, is_plain_http: bool, caller: Caller| {
            let mut request = request(path);
            request.headers_mut().insert(AUTHORIZATION, http::HeaderValue::from_static("Basic YTpi"));
            is_plain_http.then(|| request.extensions_mut().insert(PlainHttp));
            let origin = ConnectionOrigin::new(caller, "192.0.2.1:5".parse().ok(), None);
            admit(&users, &origin, None, &request).map(|admitted| admitted.user)
        };
        let stranger = || Caller::Unknown("no certificate was shown".to_owned());
        let code = |path, is_plain_http| call(path, is_plain_http, stranger()).map_err(|refused| refused.code());
        assert_eq!(code("/replicator.v1.ReplicatorService/ExecuteStream", false), Err(Code::Unauthenticated));
        assert_eq!(code("/replicator.v1.AdminService/Status", false), Err(Code::Unauthenticated));
        // A burst of 4 calls, and 20 that wait.
        for _ in 0..24 {
            assert_eq!(code("/v1/call/buy", true), Ok(None));
        }
        assert_eq!(code("/v1/query/lots", true), Err(Code::ResourceExhausted));
        assert_eq!(code("/index.html", true), Ok(None), "files are for everybody");
        let ann = Subject { name: "ann".to_owned(), role: Some(Role::Client), cluster: "shop".to_owned(), until_s: 0 };
        assert!(
            call("/v1/query/lots", true, Caller::Known(ann)).unwrap().is_some(),
            "limits are for anonymous callers"
        );
    }
}
