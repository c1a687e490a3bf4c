//! Calls every method of a node's services as different callers.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use prost::Message as _;
use prost_types::{FileDescriptorSet, MethodDescriptorProto};
use replicator_environment::{ConnectionOrigin, ConnectionSlots, Environment};
use replicator_node::{
    DamagedLogs, Node,
    config::{AccessConfig, NodeConfig, NodeFlags},
};
use replicator_proto::replicator::v1::FILE_DESCRIPTOR_SET;
use replicator_tls::{Caller, OperatorSecret};
use replicator_web::fetches::Fetches;
use tonic::{
    Code, Status,
    codegen::http::{
        HeaderMap, StatusCode,
        header::{CONTENT_LENGTH, CONTENT_TYPE},
    },
};

use super::*;
use crate::{
    access::{METHODS, PATHS},
    admission::UNKNOWN_ORIGIN,
    client_services,
    frequent_calls::ResponseBody,
    metrics::MetricsHistory,
};

/// What the public may call, according to docs/operations/security.md.
const PUBLIC_METHODS: [&str; 10] = [
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/replicator.v1.ReplicatorService/CloseSession",
    "/replicator.v1.ReplicatorService/DescribeApplication",
    "/replicator.v1.ReplicatorService/Execute",
    "/replicator.v1.ReplicatorService/KeepAlive",
    "/replicator.v1.ReplicatorService/OpenSession",
    "/replicator.v1.ReplicatorService/Query",
    "/replicator.v1.ReplicatorService/Subscribe",
    "/replicator.v1.ReplicatorService/Watch",
];

/// What users may call besides [`PUBLIC_METHODS`].
const USER_METHODS: [&str; 4] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    "/replicator.v1.ReplicatorService/ExecuteStream",
    "/replicator.v1.ReplicatorService/QueryStream",
];
/// The HTTP paths for everybody who may use the application.
const APPLICATION_PATHS: [&str; 9] = [
    "/v1/call",
    "/v1/query",
    "/v1/webhook",
    "/v1/events",
    "/v1/watch",
    "/v1/interface",
    "/v1/login",
    "/v1/logout",
    "/v1/user",
];

/// Returns the configuration of a node that belongs to no cluster.
pub(crate) fn blank_config(data_dir: &Path) -> NodeConfig {
    let flags = NodeFlags {
        name: "n1".parse().ok(),
        data_dir: Some(data_dir.to_owned()),
        client_address: "127.0.0.1:1".parse().ok(),
        peer_address: "127.0.0.1:2".parse().ok(),
        ..NodeFlags::default()
    };
    NodeConfig::load(&flags, false).expect("the settings are complete")
}

/// Starts a node that belongs to no cluster, and listens on no port.
async fn blank_node(data_dir: &Path) -> Arc<Node> {
    Node::start(blank_config(data_dir), Environment::real(), DamagedLogs::default()).await.expect("it starts")
}

/// The services of a node, as one kind of caller reaches them.
struct Reached {
    dispatcher: Dispatcher,
    origin: Option<ConnectionOrigin>,
    /// The operators' secret, if the caller shows it.
    secret: Option<&'static str>,
}

impl Reached {
    fn by(node: &Arc<Node>, access: &AccessConfig, origin: Option<ConnectionOrigin>) -> Self {
        let (services, _) = client_services(
            node,
            Users::new(access, true),
            Fetches::start(node),
            ConnectionSlots::new(9),
            MetricsHistory::default(),
        )
        .expect("they fit");
        Self { dispatcher: services.dispatcher, origin, secret: None }
    }

    async fn post(&self, path: &str, content_type: &str) -> Response<ResponseBody> {
        let request = Request::post(path).header(CONTENT_TYPE, content_type);
        let request =
            self.secret.iter().fold(request, |request, secret| request.header(OperatorSecret::HEADER, *secret));
        let request = request.body(Body::empty()).expect("a path");
        self.dispatcher.answer(self.origin.as_ref(), Arc::default(), request).await
    }

    /// Returns the whole answer to a POST with a small body, but for its length, which the connection adds.
    async fn outcome(&self, url: &str, headers: &[(&str, &str)]) -> (u16, HeaderMap, Bytes) {
        let request = headers.iter().fold(Request::post(url), |request, (name, value)| request.header(*name, *value));
        let request = request.body(Body::new("{}".to_owned())).expect("the headers are valid");
        let (mut parts, body) =
            self.dispatcher.answer(self.origin.as_ref(), Arc::default(), request).await.into_parts();
        parts.headers.remove(CONTENT_LENGTH);
        (parts.status.as_u16(), parts.headers, body.collect().await.expect("the body is complete").to_bytes())
    }

    /// Returns the gRPC methods that answer, in alphabetical order. The empty calls fail there too, but for another
    /// reason.
    async fn answering_methods(&self, content_type: &str) -> Vec<String> {
        let mut answering = Vec::new();
        for method in grpc_methods() {
            let answer = self.post(&method, content_type).await;
            let failed = Status::from_header_map(answer.headers());
            let is_refused = failed.is_some_and(|failed| {
                matches!(failed.code(), Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented)
                    || failed.message() == UNKNOWN_ORIGIN
            });
            if !is_refused && !answer.status().is_client_error() {
                answering.push(method);
            }
        }
        answering.sort();
        answering
    }
}

fn origin(caller: Caller, address: &str) -> Option<ConnectionOrigin> {
    Some(ConnectionOrigin::new(caller, address.parse().ok(), None))
}

fn stranger() -> Caller {
    Caller::Unknown("no certificate was shown".to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_public_may_call_the_application_and_nothing_else() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = blank_node(dir.path()).await;
    let proxies = vec!["10.0.0.0/24".parse().expect("a range")];
    let access = AccessConfig {
        public: true,
        public_calls_per_sec: 1_000_000,
        trusted_proxies: proxies,
        ..AccessConfig::default()
    };
    let with_tls = origin(stranger(), "192.0.2.1:5");
    let direct = origin(Caller::Anybody, "127.0.0.1:5");
    let proxied = origin(Caller::Anybody, "10.0.0.9:5");
    let proxied_by_ipv6 = origin(Caller::Anybody, "[::ffff:10.0.0.9]:5");
    for origin in [with_tls, direct, proxied, proxied_by_ipv6] {
        let reached = Reached::by(&node, &access, origin);
        for content_type in ["application/grpc", "application/grpc-web+proto", "application/json"] {
            let answering = reached.answering_methods(content_type).await;
            assert_eq!(answering, PUBLIC_METHODS, "{content_type} from {:?}", reached.origin);
        }
    }
    let unknown = Reached::by(&node, &access, None);
    assert_eq!(unknown.answering_methods("application/grpc").await, Vec::<String>::new(), "nobody knows the caller");
}

/// A plain proxy adds no header, so the node can't tell its visitors from programs on its own computer.
#[tokio::test(flavor = "multi_thread")]
async fn visitor_behind_a_plain_proxy_gets_at_most_the_application() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    let dir = tempfile::tempdir().expect("a folder");
    let node = blank_node(dir.path()).await;
    let with_tls = AccessConfig::default();
    let without_tls = AccessConfig { operator_secret: SECRET.parse().ok(), ..AccessConfig::default() };
    let closed = AccessConfig { is_public_set: true, ..without_tls.clone() };
    let health = &PUBLIC_METHODS[..2];
    let mut application = [&PUBLIC_METHODS[..], &USER_METHODS].concat();
    application.sort_unstable();
    let logins = ["/v1/login", "/v1/logout"];
    for (access, caller, methods, paths) in [
        (&with_tls, stranger(), health, &logins[..]),
        (&closed, Caller::Anybody, health, &logins),
        (&without_tls, Caller::Anybody, &application, &APPLICATION_PATHS),
    ] {
        let visitor = Reached::by(&node, access, origin(caller, "127.0.0.1:5"));
        assert_eq!(visitor.answering_methods("application/grpc").await, methods, "{access:?}");
        for content_type in ["application/grpc-web+proto", "application/json"] {
            let answering = visitor.answering_methods(content_type).await;
            assert!(answering.iter().all(|method| methods.contains(&method.as_str())), "{answering:?} {access:?}");
        }
        let mut answering = Vec::new();
        for (path, _) in PATHS {
            if visitor.post(path, "application/json").await.status() != StatusCode::UNAUTHORIZED {
                answering.push(path);
            }
        }
        assert_eq!(answering, paths, "{access:?}");
    }

    // The secret opens the other methods, which shows that the calls above can succeed. With TLS, it opens none.
    for (access, caller, is_operator) in [(&closed, Caller::Anybody, true), (&with_tls, stranger(), false)] {
        let reached = Reached { secret: Some(SECRET), ..Reached::by(&node, access, origin(caller, "127.0.0.1:5")) };
        let answering = reached.answering_methods("application/grpc").await;
        for name in ["/ReadLog", "/ListModuleLines"] {
            assert_eq!(answering.iter().any(|method| method.ends_with(name)), is_operator, "{answering:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_spelling_of_a_path_avoids_access_control() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = blank_node(dir.path()).await;
    let private = Reached::by(&node, &AccessConfig::default(), origin(stranger(), "192.0.2.1:5"));
    for path in ["/v1/call/add", "//v1/call/add", "/v1/call/add/", "/v1/query/x"] {
        let status = private.post(path, "application/json").await.status();
        assert!(matches!(status, StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND), "{path}: {status}");
    }
    // These name no endpoint. They could be routes of the module, like any other path.
    let elsewhere = private.post("/api/add", "application/json").await.status();
    for path in ["///v1//call/add", "/v1/%63all/add"] {
        assert_eq!(replicator_calls::access::ApiPath::of(path), None, "{path}");
        assert_eq!(private.post(path, "application/json").await.status(), elsewhere, "{path}");
    }
    let public = Reached::by(
        &node,
        &AccessConfig { public: true, public_calls_per_sec: 9, ..AccessConfig::default() },
        origin(stranger(), "192.0.2.1:5"),
    );
    let status = public.post("/v1/call/add", "application/json").await.status();
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "it is admitted, and the node has no application yet");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_logins_have_the_same_outcome_with_and_without_the_router() {
    /// The status of an admitted call, because the node has no application.
    const ADMITTED: u16 = 503;
    let dir = tempfile::tempdir().expect("a folder");
    let node = blank_node(dir.path()).await;
    let direct = Reached::by(&node, &AccessConfig::default(), origin(Caller::Anybody, "127.0.0.1:5"));
    let dispatcher = Dispatcher { plain_http: None, ..direct.dispatcher.clone() };
    let routed = Reached { dispatcher, origin: direct.origin.clone(), secret: None };
    let [cookie, token] = ["__Host-replicator-login=", "Bearer "].map(|start| start.to_owned() + &"A".repeat(43));
    let (page, cookie, token) =
        (("origin", "http://n1"), ("cookie", cookie.as_str()), ("authorization", token.as_str()));
    for (headers, expected) in [
        (vec![], ADMITTED),
        (vec![page, cookie], ADMITTED),
        (vec![page, ("cookie", "__Host-replicator-login=stored:ended")], ADMITTED),
        (vec![token], ADMITTED),
        (vec![cookie], 403),
        (vec![("origin", "https://other.example"), cookie], 403),
        (vec![page, ("authorization", "Bearer x.y.z")], 401),
    ] {
        // HTTP/1.1 has the host in a header, and HTTP/2 in the URL.
        for (url, more) in [
            ("/v1/call/add", ("host", "n1")),
            ("/v1/query/get", ("host", "n1")),
            ("http://n1/v1/call/add", ("heartbeats", "1")),
        ] {
            let headers = [headers.clone(), vec![more]].concat();
            let outcome = direct.outcome(url, &headers).await;
            assert_eq!(outcome, routed.outcome(url, &headers).await, "{url} {headers:?}");
            let (status, answered, _) = outcome;
            assert_eq!(status, expected, "{url} {headers:?}");
            assert_eq!(answered["vary"], "origin", "{url} {headers:?}");
            for name in ["access-control-allow-origin", "access-control-allow-credentials"] {
                assert_eq!(answered.contains_key(name), headers.contains(&page), "{name}: {url} {headers:?}");
            }
        }
    }
    assert_eq!(direct.outcome("http://other.example/v1/call/add", &[]).await.0, 421);
}

/// Returns the paths of all gRPC methods, according to the descriptions of the services.
fn grpc_methods() -> Vec<String> {
    let sets = [
        FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut methods = vec![format!("/{}/Ask", replicator_replication::transport::SERVICE)];
    for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).expect("it was generated").file) {
        for service in &file.service {
            let path =
                |method: &MethodDescriptorProto| format!("/{}.{}/{}", file.package(), service.name(), method.name());
            methods.extend(service.method.iter().map(path));
        }
    }
    methods
}

#[test]
fn table_lists_exactly_the_existing_methods() {
    let mut listed = METHODS.map(|(method, _)| method.to_owned());
    let mut existing = grpc_methods();
    listed.sort();
    existing.sort();
    assert_eq!(listed.as_slice(), existing);
}
