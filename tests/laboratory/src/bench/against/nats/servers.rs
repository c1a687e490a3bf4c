//! Starts three nodes of NATS JetStream, with a stream.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use replicator_cluster::{free_ports, wait_until_within};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::protocol::{connect_pipelined, publish};
use crate::bench::against::processes::{Processes, find_program, find_version};

/// Timeout for each attempt to create a stream. A cluster without a leader doesn't respond.
const CREATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long new nodes get to have a stream. Now and then, a new node never hears from the leader.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the nodes are started anew after `START_TIMEOUT`.
const RESTARTS_MAX: usize = 2;

/// When the nodes sync their files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// JetStream's default: every minute or two. It acknowledges a message once a quorum has it in memory.
    Default,
    /// After each write.
    SyncAlways,
}

impl Durability {
    /// Returns the path of a `nats-server` that has this setting, or an error that says how to install it.
    pub(crate) fn find_program(self) -> anyhow::Result<PathBuf> {
        match self {
            Self::Default => find_program("nats-server"),
            Self::SyncAlways => find_version("nats-server", [2, 10]),
        }
    }
}

/// The nodes `n0` to `n2`, which are killed on drop.
pub(crate) struct Servers {
    nodes: Processes,
    /// Each node's port for clients.
    pub(crate) ports: Vec<u16>,
}

impl Servers {
    /// Starts the nodes in the new directory `dir`, and creates a stream in files with three replicas. `stream` has its
    /// name and further settings. Also returns the port of the stream's leader.
    pub(crate) async fn start(dir: &Path, durability: Durability, mut stream: Value) -> anyhow::Result<(Self, u16)> {
        (stream["storage"], stream["num_replicas"]) = ("file".into(), 3.into());
        let mut restarts = 0;
        loop {
            let servers = Self::start_nodes(&dir.join(format!("attempt{restarts}")), durability)?;
            match servers.create_stream(&stream).await {
                Err(_) if restarts < RESTARTS_MAX => restarts += 1,
                leader => return Ok((servers, leader?)),
            }
        }
    }

    fn start_nodes(dir: &Path, durability: Durability) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let (program, ports) = (durability.find_program()?, free_ports(6)?);
        let (clients, peers) = ports.split_at(3);
        let routes = peers.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect::<Vec<_>>();
        let mut nodes = Processes::default();
        for node in 0..3 {
            let file = dir.join(format!("n{node}.conf"));
            // NATS accepts JSON as its configuration format.
            let mut config = json!({
                "server_name": format!("n{node}"),
                "listen": format!("127.0.0.1:{}", clients[node]),
                "jetstream": { "store_dir": dir.join(format!("n{node}")) },
                "cluster": { "name": "bench", "listen": format!("127.0.0.1:{}", peers[node]), "routes": routes },
            });
            if durability == Durability::SyncAlways {
                config["jetstream"]["sync_interval"] = "always".into();
            }
            fs::write(&file, config.to_string())?;
            nodes.start(Command::new(&program).arg("--config").arg(&file), &dir.join(format!("n{node}.log")))?;
        }
        Ok(Self { nodes, ports: clients.to_vec() })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    /// Returns the port of the new stream's leader.
    async fn create_stream(&self, settings: &Value) -> anyhow::Result<u16> {
        let name = settings["name"].as_str().context("the stream has no name")?;
        let request = publish(&format!("$JS.API.STREAM.CREATE.{name}"), "created", settings.to_string().as_bytes());
        let create = async || {
            let connection = connect_pipelined(self.ports[0], "created").await?;
            let answer = timeout(CREATION_TIMEOUT, connection.ask(request.clone())).await?;
            let answer: Value = serde_json::from_slice(&answer.map_err(|error| anyhow!(error))?)?;
            Ok(answer["cluster"]["leader"].as_str().context("the stream has no leader yet")?.to_owned())
        };
        let leader = wait_until_within(START_TIMEOUT, "NATS has a stream", create).await?;
        let node: usize = leader.strip_prefix('n').and_then(|node| node.parse().ok()).context("an unknown leader")?;
        Ok(self.ports[node])
    }
}
