//! Calls every method of a node's services as different callers.

use std::{path::Path, sync::Arc};

use prost::Message as _;
use prost_types::{FileDescriptorSet, MethodDescriptorProto};
use replicator_environment::{ConnectionOrigin, ConnectionSlots, Environment};
use replicator_node::{
    DamagedLogs, Node,
    config::{AccessConfig, NodeConfig, NodeFlags},
};
use replicator_proto::replicator::v1::FILE_DESCRIPTOR_SET;
use replicator_tls::Caller;
use replicator_web::fetches::Fetches;
use tonic::{
    Code, Status,
    codegen::http::{StatusCode, header::CONTENT_TYPE},
};

use super::*;
use crate::{
    access::METHODS, admission::UNKNOWN_ORIGIN, client_services, frequent_calls::ResponseBody, metrics::MetricsHistory,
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
        Self { dispatcher: services.dispatcher, origin }
    }

    async fn post(&self, path: &str, content_type: &str) -> Response<ResponseBody> {
        let request = Request::post(path).header(CONTENT_TYPE, content_type).body(Body::empty()).expect("a path");
        self.dispatcher.answer(self.origin.as_ref(), Arc::default(), request).await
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
    let proxied = origin(Caller::Anybody, "10.0.0.9:5");
    let proxied_by_ipv6 = origin(Caller::Anybody, "[::ffff:10.0.0.9]:5");
    for origin in [with_tls, proxied, proxied_by_ipv6] {
        let reached = Reached::by(&node, &access, origin);
        for content_type in ["application/grpc", "application/grpc-web+proto", "application/json"] {
            let answering = reached.answering_methods(content_type).await;
            assert_eq!(answering, PUBLIC_METHODS, "{content_type} from {:?}", reached.origin);
        }
    }
    let unknown = Reached::by(&node, &access, None);
    assert_eq!(unknown.answering_methods("application/grpc").await, Vec::<String>::new(), "nobody knows the caller");

    // Without TLS, whoever connects directly is an operator. This shows that the calls above can succeed.
    let operator = Reached::by(&node, &access, origin(Caller::Anybody, "127.0.0.1:5"));
    let answering = operator.answering_methods("application/grpc").await;
    assert!(answering.iter().any(|method| method.ends_with("/ReadLog")), "{answering:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_spelling_of_a_path_avoids_access_control() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = blank_node(dir.path()).await;
    let private = Reached::by(&node, &AccessConfig::default(), origin(stranger(), "192.0.2.1:5"));
    for path in ["/v1/call/add", "//v1/call/add", "///v1//call/add", "/v1/call/add/", "/v1/%63all/add", "/v1/query/x"] {
        let status = private.post(path, "application/json").await.status();
        assert!(matches!(status, StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND), "{path}: {status}");
    }
    let public = Reached::by(
        &node,
        &AccessConfig { public: true, public_calls_per_sec: 9, ..AccessConfig::default() },
        origin(stranger(), "192.0.2.1:5"),
    );
    let status = public.post("/v1/call/add", "application/json").await.status();
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "it is admitted, and the node has no application yet");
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
