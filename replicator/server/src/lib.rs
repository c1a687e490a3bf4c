//! A node's network servers, for clients, operators' tools and peers. They accept connections, enforce access control,
//! and implement the gRPC services. Plain HTTP requests go to `replicator-web`.

mod admin;
mod admission;
mod anonymous;
mod client;
mod connections;
mod counted_body;
mod frequent_calls;
mod methods;
mod metrics;
mod modules;
mod peer;
mod plain_http;
mod services;
mod starting;
mod status;

use std::{io, sync::Arc, time::Duration};

use futures::{future::BoxFuture, stream::BoxStream};
use replicator_calls::{
    CLIENT_MESSAGE_BYTES_MAX, access, deadline, deadline_in, errors, faults::Audience, grpc_timeout, live, memory,
    micros, millis, query, refusals, session, stream, subscribe,
};
use replicator_environment::{ConnectionSlots, Incoming};
use replicator_node::{
    Node,
    config::{AccessConfig, HostPort},
};
use replicator_proto::replicator::v1::{
    self as pb, admin_service_server::AdminServiceServer, replicator_service_server::ReplicatorServiceServer,
};
use replicator_web::{
    browsers,
    fetches::Fetches,
    http::{self, Application, HttpApi, Pages, Sessions},
    interface,
    origins::{self, Origins},
    users::{self, Users},
};
use tonic::{Status, server::NamedService as _};
use tonic_health::server::HealthReporter;

use self::{
    admin::AdminApi,
    anonymous::AnonymousSessions,
    client::ClientApi,
    metrics::{MetricsHistory, Monitored},
    peer::PeerApi,
    services::Services,
};

pub use self::starting::start;

/// Maximum interval between updates of the gRPC health status. A change of the node's health triggers an update
/// immediately, but readiness can change without one, as on a witness.
const READY_PERIOD: Duration = Duration::from_secs(1);

/// The response stream of a streaming RPC.
type ResponseStream<T> = BoxStream<'static, Result<T, Status>>;

/// The addresses at which a node's two servers listen.
#[derive(Debug)]
pub struct RunningServers {
    pub client_address: String,
    pub peer_address: String,
}

/// Binds `node`'s peer, client and optional metrics addresses, and serves them in background tasks until the process
/// exits.
///
/// The future is boxed, so that the servers' generic code is compiled in this crate, at this crate's optimisation
/// level.
///
/// # Errors
/// If an address can't be bound. The message names it.
pub fn serve(node: Arc<Node>) -> BoxFuture<'static, io::Result<RunningServers>> {
    Box::pin(bind_and_serve(node))
}

async fn bind_and_serve(node: Arc<Node>) -> io::Result<RunningServers> {
    let peer_address = node.group.handle.spawn(serve_peers(node.clone())).await.map_err(io::Error::other)??;
    let config = node.config();
    let slots = ConnectionSlots::of_clients(replicator_environment::files_max());
    tracing::info!(
        connections_max = slots.max(),
        "places for clients, by the number of files that this process may have open"
    );
    let (client_address, incoming) =
        bind(&node, "client", &config.client_address, config.client_listen_address.as_ref(), slots.clone()).await?;
    let users = Users::of_node(&node);
    let fetches = Fetches::start(&node);
    let monitored = Arc::new(Monitored::new(node.clone(), fetches.clone(), slots.clone()));
    let metrics = MetricsHistory::default();
    tokio::spawn(metrics.clone().record(monitored.clone()));
    let (services, health) = client_services(&node, users, fetches, slots, metrics)?;
    run(node.clone(), services, incoming, "clients");
    if let Some(address) = &config.metrics_address {
        let served = metrics::serve(monitored, address.as_str()).await;
        served.map_err(|error| {
            io::Error::new(error.kind(), format!("can't listen on metrics_address = {address}: {error}"))
        })?;
    }
    tokio::spawn(report_health(node, health));
    Ok(RunningServers { client_address, peer_address })
}

/// Builds the services for clients, operators and browsers. The returned reporter sets the gRPC health status.
fn client_services(
    node: &Arc<Node>,
    users: Users,
    fetches: Arc<Fetches>,
    slots: ConnectionSlots,
    metrics: MetricsHistory,
) -> io::Result<(Services, HealthReporter)> {
    let application = Application::default();
    tokio::spawn(methods::label_methods(node.clone(), application.clone()));
    let members = client_addresses(node);
    let origins = Origins::new(node.config(), members.clone());
    let pages = Pages::new(node.clone(), members);
    let http = HttpApi::new(node.clone(), application.clone(), pages, users.clone(), origins.clone());
    // Responses need no size limit here, because the cluster's limit `output_bytes` applies to them.
    let api =
        ClientApi { node: node.clone(), application, users: users.clone(), anonymous: AnonymousSessions::default() };
    let api = Arc::new(api);
    let clients = ReplicatorServiceServer::from_arc(api.clone()).max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX);
    let (sessions, application) = (Sessions::new(node.clone()), Default::default());
    let admin = AdminApi { node: node.clone(), fetches, slots, metrics, sessions, application };
    let admin = AdminServiceServer::new(admin).max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX);
    let (reporter, health) = tonic_health::server::health_reporter();
    // gRPC reflection lists only the services for clients and operators. Peers use another address.
    let reflect = || {
        tonic_reflection::server::Builder::configure()
            .with_service_name(pb::replicator_service_server::SERVICE_NAME)
            .with_service_name(pb::admin_service_server::SERVICE_NAME)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
            .register_encoded_file_descriptor_set(pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let services = Services::new(users)
        .limit_memory(node.requests.client_memory().clone())
        .add_for_pages(clients, origins.clone())
        .add_frequent_calls(api)
        .add(admin)
        .add(health)
        .add(reflect().build_v1().map_err(io::Error::other)?)
        .add(reflect().build_v1alpha().map_err(io::Error::other)?)
        .add_plain_http(http, origins);
    Ok((services, reporter))
}

/// Keeps the gRPC health status up to date: readiness for the whole server (the service `""`), and the ability to serve
/// clients for `ReplicatorService`.
async fn report_health(node: Arc<Node>, reporter: HealthReporter) {
    use tonic_health::ServingStatus::{NotServing, Serving};
    let mut health = node.health.subscribe();
    let mut reported = None;
    loop {
        let serves = health.borrow_and_update().serves();
        let now = [("", node.is_ready()), (ReplicatorServiceServer::<ClientApi>::NAME, serves)];
        if reported.replace(now) != Some(now) {
            for (service, yes) in now {
                reporter.set_service_status(service, if yes { Serving } else { NotServing }).await;
            }
        }
        let _ = tokio::time::timeout(READY_PERIOD, health.changed()).await;
    }
}

/// Returns a function that lists the current client addresses of the cluster's nodes.
fn client_addresses(node: &Arc<Node>) -> origins::Members {
    let node = node.clone();
    Arc::new(move || {
        let members = node.running().map(|running| running.members()).unwrap_or_default();
        members.iter().map(|member| member.client_address.clone()).collect()
    })
}

/// Starts the peer server, and returns its address. Must run on the replication runtime, so that peers' messages reach
/// the log without a thread switch.
async fn serve_peers(node: Arc<Node>) -> io::Result<String> {
    let config = node.config();
    let listening = config.peer_listen_address.as_ref();
    let (address, incoming) = bind(&node, "peer", &config.peer_address, listening, ConnectionSlots::of_peers()).await?;
    run(node.clone(), peer_services(PeerApi::Node(node)), incoming, "peers");
    Ok(address)
}

/// Builds the service for peers. It accepts no user logins.
fn peer_services(peers: PeerApi) -> Services {
    Services::new(Users::new(&AccessConfig::default(), true)).add(peers)
}

/// Binds `listening` if it is configured, or else the advertised address `reached`. `whom` is the prefix of the
/// configuration keys, for error messages: `client` or `peer`.
async fn bind(
    node: &Node,
    whom: &str,
    reached: &HostPort,
    listening: Option<&HostPort>,
    slots: ConnectionSlots,
) -> io::Result<(String, Incoming)> {
    let address = listening.unwrap_or(reached);
    node.environment.network.listen(address.to_string(), slots).await.map_err(|error| {
        let key = if listening.is_some() { "listen_address" } else { "address" };
        let hint = match error.kind() {
            io::ErrorKind::AddrInUse => "; another process has it: use another port".to_owned(),
            io::ErrorKind::AddrNotAvailable if listening.is_none() => {
                format!(
                    "; if it is reached there though this computer has another address, set {whom}_listen_address too"
                )
            }
            _ => String::new(),
        };
        io::Error::new(error.kind(), format!("can't listen on {whom}_{key} = {address}: {error}{hint}"))
    })
}

/// Serves `incoming` in a background task. If the server ever stops, the node fails, because it would be unreachable.
fn run(node: Arc<Node>, services: Services, incoming: Incoming, whom: &'static str) {
    let serving = services.serve(incoming, std::future::pending());
    tokio::spawn(async move {
        serving.await;
        node.fail(format!("the server for {whom} has ended: it accepts no more connections"));
    });
}
