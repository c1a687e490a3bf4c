//! A cluster under test.

use std::{
    fs,
    ops::{Deref, DerefMut},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use forgetful::Disk;
use replicator_client::{
    CallChannel, Client, ErrorReason,
    proto::{Consistency, QueryRequest, StatusResponse, replicator_service_client::ReplicatorServiceClient},
};
use replicator_cluster::DEFAULT_TIMEOUT;
use replicator_types::FEATURE_LEVEL;
use serde_json::Value;
use tonic::transport::Channel;

use crate::{CommandOutput, Links, programs, reason, run, wait_until};

/// The node processes, with helpers for tests.
#[derive(Debug)]
pub struct Cluster {
    processes: replicator_cluster::Cluster,
    /// The nodes' disks, if they are simulated ones. They are dropped after the nodes, which use them.
    pub(crate) disks: Vec<Disk>,
}

impl Deref for Cluster {
    type Target = replicator_cluster::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.processes
    }
}

impl Cluster {
    /// Creates nodes without starting them. `settings` are the last lines of each configuration.
    pub(crate) fn prepare(dir: &Path, replicas: usize, witnesses: usize, settings: &str) -> Result<Self> {
        let program = programs::replicator();
        let processes = replicator_cluster::Cluster::prepare(&program, dir, replicas, witnesses, settings)?;
        Ok(Self { processes, disks: Vec::new() })
    }

    /// Prepares the links between the nodes, so that a test can cut them. No node may run yet.
    pub fn links(&mut self) -> Result<Links> {
        let ports = self.iter().map(|node| node.peer_address.rsplit(':').next()?.parse().ok());
        let links = Links::new(ports.collect::<Option<_>>().context("a peer address has no port")?)?;
        for (index, node) in self.iter_mut().enumerate() {
            ensure!(node.pid().is_none(), "{} runs already, in a group that no rule knows", node.name);
            node.group = Some(Links::group(index));
        }
        Ok(links)
    }

    /// Gives a node a planted fault from its next start on: sets a variable of `wrong-replicator`.
    fn plant(&mut self, index: usize, fault: &str, value: String) {
        self[index].program = programs::wrong_replicator();
        self[index].environment.push((fault.to_owned(), value));
    }

    /// Makes a node append `text` to all answers to clients, from its next start on.
    pub fn answer_wrongly(&mut self, index: usize, text: &str) {
        self.plant(index, "REPLICATOR_WRONG_ANSWERS", text.to_owned());
    }

    /// Makes a node's module execute the request `to` in place of `from`, the first `times` times in each process,
    /// including replays. Begins with the next start.
    pub fn diverge(&mut self, index: usize, from: &str, to: &str, times: u32) {
        self.plant(index, "REPLICATOR_DIVERGE", format!("{from}=>{to}"));
        self.plant(index, "REPLICATOR_DIVERGE_TIMES", times.to_string());
    }

    /// Makes a node report a wrong digest with each image that it serves, from its next start on.
    pub fn give_wrong_images(&mut self, index: usize) {
        self.plant(index, "REPLICATOR_WRONG_IMAGES", "1".to_owned());
    }

    /// Makes a node run the real program from its next start on.
    pub fn remove_planted_faults(&mut self, index: usize) {
        self[index].program = programs::replicator();
        self[index].environment.clear();
    }

    /// The indexes of all nodes except `index`.
    pub fn others(&self, index: usize) -> Vec<usize> {
        (0..self.len()).filter(|&other| other != index).collect()
    }

    /// A new client of all nodes, with a long deadline and a short timeout for each attempt.
    pub fn client(&self) -> Result<Client> {
        let client = self.builder().endpoints(self.endpoints()).deadline(DEFAULT_TIMEOUT);
        Ok(client.attempt_timeout(Duration::from_millis(500)).build()?)
    }

    /// A new client of one node.
    pub fn client_of(&self, index: usize) -> Result<Client> {
        Ok(self.builder_of(index).deadline(Duration::from_secs(10)).build()?)
    }

    /// A node's status. Waits for the answer of a node that is merely slow, but not for that of a paused one.
    pub async fn status(&self, index: usize) -> Result<StatusResponse> {
        let stat = self[index].pid().and_then(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok());
        if stat.is_none_or(|stat| stat.contains(") T ")) {
            return self.processes.status(index).await;
        }
        Ok(self.observer().with_deadline(DEFAULT_TIMEOUT).status(&self[index].client_address, false).await?)
    }

    /// A gRPC client of one node.
    pub async fn node(&self, index: usize) -> Result<ReplicatorServiceClient<CallChannel>> {
        Ok(self.observer().node(&self[index].client_address).await?)
    }

    /// A new connection to one node, on which calls show no secret.
    pub async fn channel(&self, index: usize) -> Result<CallChannel> {
        let endpoint = Channel::from_shared(format!("http://{}", self[index].client_address))?;
        Ok(endpoint.connect().await?.into())
    }

    /// Creates the cluster with `replicator init`, and waits until every node serves at this program's feature level.
    pub async fn init(&mut self, module: &Path, flags: &[&str]) -> Result<()> {
        self.try_init(module, flags).await?.exits(0)?;
        self.wait_all_serve().await?;
        for index in self.replicas() {
            let is_raised = |status: &StatusResponse| status.feature_level == u32::from(FEATURE_LEVEL);
            self.wait_status(index, "has the newest feature level", is_raised).await?;
        }
        Ok(())
    }

    /// Runs `replicator init`.
    pub async fn try_init(&self, module: &Path, flags: &[&str]) -> Result<CommandOutput> {
        let module = module.display().to_string();
        self.replicator(&[&["init", "--module", &module], flags].concat()).await
    }

    /// Runs `replicator` with these arguments. Its environment has the cluster's endpoints and the operator's
    /// certificate.
    pub async fn replicator(&self, args: &[&str]) -> Result<CommandOutput> {
        let endpoints = self.endpoints().join(",");
        let tls = self.tls().map(|tls| tls.display().to_string());
        let state_home = self.dir().display().to_string();
        let environment = [
            ("REPLICATOR_ENDPOINTS", Some(&endpoints)),
            ("REPLICATOR_TLS", tls.as_ref()),
            ("XDG_STATE_HOME", Some(&state_home)),
        ];
        let environment: Vec<_> =
            environment.into_iter().filter_map(|(name, value)| Some((name, value?.as_str()))).collect();
        run(&programs::replicator(), args, &environment).await
    }

    /// Compares the replicas with `replicator status --verify`, and checks that all of them are equal.
    pub async fn verify(&self) -> Result<Value> {
        self.verify_some(self.replicas().count()).await
    }

    /// [`Cluster::verify`] when only this number of replicas runs.
    pub async fn verify_some(&self, replicas: usize) -> Result<Value> {
        // The command leaves out replicas that answer late, and gives up on those that lag. A difference is final, and
        // so is a quarantine, which a repair might end before the next attempt.
        let compared = wait_until("all running replicas are compared", async || {
            let ran = self.replicator(&["status", "--verify", "-o", "json"]).await?;
            let told = ran.json().unwrap_or_default();
            if let Some(node) = told["nodes"].as_array().into_iter().flatten().find(|it| it["state"] == "quarantined") {
                return Ok(Err(anyhow!("a replica is quarantined: {node}")));
            }
            let lacks_some = told["verified"]["replicas"].as_u64() < Some(replicas as u64);
            ensure!(ran.code != Some(1) && !(ran.code == Some(0) && lacks_some), "{ran:?}");
            Ok(Ok(ran))
        });
        let told = compared.await??.exits(0)?.json()?;
        let verified = &told["verified"];
        ensure!(verified["result"] == "equal" && verified["replicas"] == replicas, "not all are equal: {verified}");
        Ok(verified.clone())
    }

    /// Reads a counter of the counter module at one node, linearizably.
    pub async fn counter_at(&self, index: usize, name: &str) -> Result<u64> {
        let consistency = Consistency::Linearizable.into();
        let query = QueryRequest { request: format!("get {name}").into(), consistency, ..QueryRequest::default() };
        // The Rust client would move to another node while this one starts or catches up.
        let answer = wait_until(&format!("{} answers a read", self[index].name), async || {
            match self.node(index).await?.query(query.clone()).await {
                Err(status) if reason(&status).is_none_or(|reason| reason == ErrorReason::NotReady) => {
                    bail!("{status:?}")
                }
                answer => Ok(answer),
            }
        })
        .await??
        .into_inner();
        let text = String::from_utf8(answer.response.to_vec())?;
        text.parse().with_context(|| format!("the counter module answered {text:?}"))
    }

    /// Checks that every replica has this value for a counter.
    pub async fn expect_counter(&self, name: &str, value: u64) -> Result<()> {
        for index in self.replicas() {
            let found = self.counter_at(index, name).await?;
            ensure!(found == value, "{value} were acknowledged for {name}, and {} has {found}", self[index].name);
        }
        Ok(())
    }
}
