//! Three etcd nodes, and a load that reads and writes random keys.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use futures::future::{LocalBoxFuture, try_join_all};
use replicator_bench::{
    load::{self, LoadClient, LoadMeasurement, Workload as _},
    random::SeededRandom,
};
use replicator_client::Consistency;
use replicator_cluster::{Proxy, free_ports, wait_until};
use tokio::task::JoinSet;
use tonic::{
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use super::{
    OtherSystem,
    processes::{Processes, find_program},
};
use crate::bench::work::Load;

/// Size of the key space that the load reads and writes.
const KEYS: usize = 10_000;

/// A local three-node etcd cluster, which is killed on drop.
pub(in crate::bench) struct Etcd {
    nodes: Processes,
    /// Each node's client URL.
    clients: Vec<String>,
    /// The leader's client URL.
    leader: String,
    /// The proxies through which the nodes reach each other, if any.
    pub(in crate::bench) links: Vec<Proxy>,
}

/// `PutRequest` of etcd's API. With an empty value, it is also a valid `RangeRequest` for one key.
#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(uint64, tag = "6")]
    raft_term: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

async fn ask<T, R>(channel: &Channel, method: &'static str, request: T) -> Result<R, tonic::Status>
where
    T: prost::Message + 'static,
    R: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let path = PathAndQuery::from_static(method);
    Ok(grpc.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

impl Etcd {
    pub(in crate::bench) async fn start(dir: &Path) -> anyhow::Result<Self> {
        Self::start_at(dir, &free_ports(6)?, Vec::new()).await
    }

    /// Starts nodes that reach each other through [`Self::links`].
    pub(in crate::bench) async fn start_linked(dir: &Path) -> anyhow::Result<Self> {
        let (ports, mut links) = (free_ports(6)?, Vec::new());
        for port in &ports[3..] {
            links.push(Proxy::start(&format!("127.0.0.1:{port}")).await?);
        }
        Self::start_at(dir, &ports, links).await
    }

    /// `ports` has three ports for clients, and then three for peers.
    async fn start_at(dir: &Path, ports: &[u16], links: Vec<Proxy>) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let advertised = [0, 1, 2].map(|node| url(links.get(node).map_or(ports[node + 3], |link| link.port)));
        let members = [0, 1, 2].map(|node| format!("n{node}={}", advertised[node])).join(",");
        let clients = ports[..3].iter().map(|port| url(*port)).collect();
        let mut etcd = Self { nodes: Processes::default(), clients, leader: String::new(), links };
        for node in 0..3 {
            let [client, peer] = [url(ports[node]), url(ports[node + 3])];
            let name = format!("n{node}");
            let data_dir = dir.join(&name).display().to_string();
            let flags = [
                ("--name", name.as_str()),
                ("--initial-cluster", &members),
                ("--initial-cluster-state", "new"),
                ("--listen-client-urls", &client),
                ("--advertise-client-urls", &client),
                ("--listen-peer-urls", &peer),
                ("--initial-advertise-peer-urls", &advertised[node]),
                ("--quota-backend-bytes", "8000000000"),
                ("--data-dir", &data_dir),
            ];
            let mut command = Command::new(find_program("etcd")?);
            command.args(flags.iter().flat_map(|(flag, value)| [flag, value]));
            etcd.nodes.start(&mut command, &dir.join(format!("{name}.log")))?;
        }
        etcd.find_leader().await?;
        Ok(etcd)
    }

    /// Waits for a leader, and directs later loads to it. Returns the leader's term.
    pub(in crate::bench) async fn find_leader(&mut self) -> anyhow::Result<u64> {
        let (leader, term) = wait_until("etcd has a leader", async || {
            for client in &self.clients {
                let channel = Endpoint::from_shared(client.clone())?.connect().await?;
                let status: Status = ask(&channel, "/etcdserverpb.Maintenance/Status", Nothing {}).await?;
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok((client.clone(), status.raft_term));
                }
            }
            Err(anyhow!("none yet"))
        })
        .await?;
        self.leader = leader;
        Ok(term)
    }

    /// Sends one write to the leader.
    pub(in crate::bench) async fn write_once(&self) -> anyhow::Result<()> {
        let channel = Endpoint::from_shared(self.leader.clone())?.connect().await?;
        let Nothing {} =
            ask(&channel, "/etcdserverpb.KV/Put", Put { key: "key".into(), value: "value".into() }).await?;
        Ok(())
    }

    fn leader_index(&self) -> usize {
        self.clients.iter().position(|client| *client == self.leader).expect("the leader is one of the nodes")
    }

    /// Process ids of the followers.
    pub(in crate::bench) fn followers(&self) -> Vec<u32> {
        let mut followers = self.nodes.pids();
        followers.remove(self.leader_index());
        followers
    }

    pub(in crate::bench) fn kill_leader(&mut self) -> anyhow::Result<()> {
        self.nodes.kill(self.leader_index())
    }

    /// Waits until any node acknowledges a write, for at most `patience`. Sends a new write to each node every 20 ms,
    /// because a leaderless node holds a write for seconds before rejecting it.
    pub(in crate::bench) async fn write(&self, patience: Duration) -> anyhow::Result<()> {
        let channels = self.clients.iter().map(|client| Ok(Endpoint::from_shared(client.clone())?.connect_lazy()));
        let channels: Vec<Channel> = channels.collect::<anyhow::Result<_>>()?;
        let mut writes = JoinSet::<Result<Nothing, tonic::Status>>::new();
        let mut clock = tokio::time::interval(Duration::from_millis(20));
        let answered = async {
            loop {
                tokio::select! {
                    // Match failed writes too, because a pattern mismatch would disable this branch until the next
                    // tick.
                    Some(written) = writes.join_next() => if matches!(written, Ok(Ok(Nothing {}))) {
                        return;
                    },
                    _ = clock.tick() => for channel in &channels {
                        let (channel, put) = (channel.clone(), Put { key: "key".into(), value: "value".into() });
                        writes.spawn(async move { ask(&channel, "/etcdserverpb.KV/Put", put).await });
                    }
                }
            }
        };
        tokio::time::timeout(patience, answered).await.context("etcd answers no write")
    }
}

impl OtherSystem for Etcd {
    fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        Box::pin(async move {
            let endpoint = Endpoint::from_shared(self.leader.clone())?.tcp_nodelay(true);
            let connections = try_join_all((0..load.connections()).map(|_| endpoint.connect())).await?;
            let value = load.work.request(&mut SeededRandom::new(0, 0), false);
            let client = |number: usize| EtcdClient {
                channel: connections[number % connections.len()].clone(),
                value: value.clone(),
                random: SeededRandom::new(number as u64, 0),
            };
            let (measured, _) = load::run_clients(load, (0..load.clients).map(client).collect(), done).await?;
            Ok(measured)
        })
    }
}

/// A client that reads and writes random keys.
struct EtcdClient {
    channel: Channel,
    value: Bytes,
    random: SeededRandom,
}

impl LoadClient for EtcdClient {
    async fn ask(&mut self, query: Option<Consistency>) -> Result<(), String> {
        let key = Bytes::from(format!("k{}", self.random.below(KEYS)));
        let (method, value) = match query {
            Some(_) => ("/etcdserverpb.KV/Range", Bytes::new()),
            None => ("/etcdserverpb.KV/Put", self.value.clone()),
        };
        let answered: Result<Nothing, _> = ask(&self.channel, method, Put { key, value }).await;
        answered.map(drop).map_err(|status| status.to_string())
    }
}
