//! Does what operators do by `replicator`: founds a cluster, looks after its nodes, and replaces its module.

use std::{
    error::Error,
    sync::{
        Mutex,
        atomic::{AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{future::join_all, stream};
use replicator_client::{Client, proto as pb};

use super::{
    clients, crowd,
    host::{Settings, client_address},
    limits, upgrade,
};
use crate::{
    events::{count, fail, tell},
    node::name,
    system::lock,
};

pub(super) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// How long an operator waits for the answer to a call.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// The fuel for a request. It is low, so that endless loops take little time.
const FUEL: u64 = 10_000_000;

/// What an operator does while the cluster is in use. The numbers are those of hosts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    Transfer(usize),
    TakeImage(usize),
    /// Uploads a new version of the module, and asks both hosts at once to activate it, as if the call were repeated.
    Activate([usize; 2]),
    /// Asks for a blank disk in one of the hosts, if all nodes are ready.
    ReplaceDisk(usize),
    /// Lets writes wait at the busy machine of this host.
    Crowd(usize),
    /// Sends more writes to this host than the machines can execute.
    Flood(usize),
    TightenLimits,
    FinishUpgrade,
}

/// The module of the cluster.
static MODULE: Mutex<Bytes> = Mutex::new(Bytes::new());
/// How many versions of the module were made.
static VERSIONS: AtomicU8 = AtomicU8::new(0);
/// The host that shall get a blank disk.
static REPLACED: Mutex<Option<usize>> = Mutex::new(None);

/// How many orders are being carried out.
static OPEN_ORDERS: AtomicU64 = AtomicU64::new(0);
/// How many orders have failed.
static FAILED_ORDERS: AtomicU64 = AtomicU64::new(0);

/// Whether all orders have ended.
pub(super) fn is_idle() -> bool {
    OPEN_ORDERS.load(Relaxed) == 0
}

pub(super) fn failed_orders() -> u64 {
    FAILED_ORDERS.load(Relaxed)
}

/// Gives up a call after [`ANSWER_MAX`].
pub(super) async fn within_time<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(ANSWER_MAX, call).await?
}

/// Returns the host that shall get a blank disk now.
pub(super) fn take_replaced() -> Option<usize> {
    lock(&REPLACED).take()
}

/// Founds a cluster of the founders, which must be blank.
pub(super) async fn found_cluster(client: &Client, settings: Settings, module: Bytes) -> Result<()> {
    *lock(&MODULE) = module.clone();
    let (mut members, mut module_sha256) = (Vec::new(), Bytes::new());
    for host in 0..settings.founders() {
        members.push(loop {
            match describe_member(client, host).await {
                Ok(member) => break member,
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await, // The node is starting.
            }
        });
        module_sha256 = upload(client, &client_address(host), module.clone()).await?;
    }
    if settings.is_held {
        upgrade::hold(client, settings).await?;
    }
    let limits = Some(pb::Limits { apply_fuel: FUEL, query_fuel: 10 * FUEL, ..pb::Limits::default() });
    let (cluster_id, app_config) = (Bytes::from_static(&[7; 16]), Bytes::new());
    let request = pb::BootstrapRequest { cluster_id, members, module_sha256, app_config, limits };
    client.admin(&client_address(0)).await?.bootstrap(request).await?;
    Ok(())
}

/// Returns a blank node as the voter that it shall become.
pub(super) async fn describe_member(client: &Client, host: usize) -> Result<pb::Member> {
    let status = client.status(&client_address(host), false).await?;
    Ok(pb::Member {
        node_id: status.node_id,
        disk_id: status.disk_id,
        client_address: client_address(host),
        peer_address: status.peer_address,
        voter: true,
        witness: status.witness,
        ..pb::Member::default()
    })
}

/// Uploads a module to one node. Returns its hash.
pub(super) async fn upload(client: &Client, node: &str, module: Bytes) -> Result<Bytes> {
    let request = pb::UploadModuleRequest { chunk: module, sha256: Bytes::new() };
    let stored = client.admin(node).await?.upload_module(stream::iter([request])).await?;
    Ok(stored.into_inner().sha256)
}

/// Moves the primary role to the host `to`.
pub(super) async fn transfer_primary(client: &Client, to: usize) -> Result<()> {
    let primary = client.status(&client_address(to), false).await?.primary_address;
    client.admin(&primary).await?.transfer_primary(pb::TransferPrimaryRequest { node_id: name(to) }).await?;
    Ok(())
}

/// Carries out an order on a thread of its own.
pub(super) fn give(order: Order, settings: Settings) {
    OPEN_ORDERS.fetch_add(1, Relaxed);
    clients::spawn(move || async move {
        match order.carry_out(&clients::connect(settings), settings).await {
            Ok(()) => tell(format!("done: {order:?}")),
            Err(error) => {
                tell(format!("{order:?} failed: {error}"));
                FAILED_ORDERS.fetch_add(1, Relaxed);
            }
        }
        OPEN_ORDERS.fetch_sub(1, Relaxed);
    });
}

impl Order {
    async fn carry_out(self, client: &Client, settings: Settings) -> Result<()> {
        match self {
            Self::Transfer(to) => transfer_primary(client, to).await?,
            Self::TakeImage(at) => take_image(client, at).await?,
            Self::Activate(at) => activate_new_version(client, at).await?,
            Self::ReplaceDisk(at) => {
                if let Some(unready) = find_unready(client, settings.hosts()).await {
                    return Err(unready.into());
                }
                *lock(&REPLACED) = Some(at);
            }
            Self::Crowd(at) => crowd::crowd(client, settings, at).await?,
            Self::Flood(at) => super::overload::flood(client, at).await?,
            Self::TightenLimits => limits::tighten(client, settings).await?,
            Self::FinishUpgrade => upgrade::finish(client, settings).await,
        }
        Ok(())
    }
}

pub(super) async fn take_image(client: &Client, at: usize) -> Result<()> {
    client.admin(&client_address(at)).await?.take_snapshot(pb::TakeSnapshotRequest {}).await?;
    Ok(())
}

/// Uploads a new module, and asks two hosts at once to activate it. Fails the run if it is activated twice.
async fn activate_new_version(client: &Client, at: [usize; 2]) -> Result<()> {
    // A custom section of its own makes the module another one, with the same code.
    let module = [&lock(&MODULE)[..], &[0, 6, 4, b'n', b'o', b't', b'e', VERSIONS.fetch_add(1, Relaxed)]].concat();
    let sha256 = upload(client, &client_address(at[0]), module.into()).await?;
    let expected_sha256 = client.status(&client_address(at[0]), false).await?.module_sha256;
    let request = pb::ActivateModuleRequest { sha256, expected_sha256 };
    let activate = async |host| -> Result<u64> {
        let activated = client.admin(&client_address(host)).await?.activate_module(request.clone()).await?;
        Ok(activated.into_inner().log_index)
    };
    match tokio::join!(activate(at[0]), activate(at[1])) {
        (Ok(first), Ok(second)) if first != second => {
            fail(&format!("a module was activated twice, at the indexes {first} and {second}"))
        }
        (first, second) => first.or(second).map(|_| count("activations", 1)),
    }
}

/// Returns which nodes aren't ready, and why. None if all are ready.
pub(super) async fn find_unready(client: &Client, hosts: usize) -> Option<String> {
    let statuses =
        join_all((0..hosts).map(async |host| (host, client.status(&client_address(host), false).await))).await;
    let unready = statuses.into_iter().filter_map(|(host, status)| {
        let why = match status {
            Ok(status) => status.unready.unwrap_or_else(|| "its program is old".to_owned()),
            Err(error) => error.to_string(),
        };
        (!why.is_empty()).then(|| format!("{}: {why}", name(host)))
    });
    let unready: Vec<_> = unready.collect();
    (!unready.is_empty()).then(|| format!("not all nodes are ready: {}", unready.join("; ")))
}
