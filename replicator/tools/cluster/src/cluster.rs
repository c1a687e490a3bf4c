//! A local cluster of node processes.

use std::{
    fs, io,
    net::TcpListener,
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::ExitStatus,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use replicator_client::{
    Client, ClientBuilder, Consistency,
    proto::{NodeState, StatusResponse, WholeState},
};
use replicator_tls::{Authority, Role};

use crate::{
    DEFAULT_TIMEOUT, NodeProcess, Proxy, free_ports, links::Links, ports::stable_ports, wait_until, wait_until_within,
};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a node to receive a full state transfer, which may be large.
const STATE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);

/// Node processes, by index from 0: replicas `n1`, `n2`, …, then witnesses `w1`, ….
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<NodeProcess>,
    dir: PathBuf,
    /// TOML that is appended to each node's configuration file.
    settings: String,
    /// Path of the operator's certificate, if the cluster uses TLS.
    tls: Option<PathBuf>,
    observer: Client,
}

impl Deref for Cluster {
    type Target = [NodeProcess];

    fn deref(&self) -> &[NodeProcess] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [NodeProcess] {
        &mut self.nodes
    }
}

impl Cluster {
    /// Writes the configuration files of a cluster to `dir`, without starting any node. The nodes run `program`, and
    /// `settings` is appended to each file. If `dir` already holds the cluster, its addresses are reused, because
    /// members know each other by address; otherwise free ports are picked. Fails if `dir` holds a cluster with other
    /// nodes, or if that cluster's ports are in use.
    pub fn prepare(program: &Path, dir: &Path, replicas: usize, witnesses: usize, settings: &str) -> Result<Self> {
        Self::prepare_at(program, dir, [replicas, witnesses], settings, free_addresses)
    }

    /// Like [`Cluster::prepare`], but a new cluster gets fixed ports (7101, 7102, …) if they are free.
    pub fn prepare_stable(program: &Path, dir: &Path, replicas: usize, settings: &str) -> Result<Self> {
        Self::prepare_at(program, dir, [replicas, 0], settings, stable_addresses)
    }

    fn prepare_at(
        program: &Path,
        dir: &Path,
        [replicas, witnesses]: [usize; 2],
        settings: &str,
        new_addresses: impl Fn(usize) -> Result<Vec<[String; 2]>>,
    ) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("can't make {}", dir.display()))?;
        let dir = dir.canonicalize()?;
        let names = |kind: char, count| (1..=count).map(move |number| format!("{kind}{number}"));
        let names: Vec<String> = names('n', replicas).chain(names('w', witnesses)).collect();
        let (used, mut addresses): (Vec<String>, Vec<[String; 2]>) = used_addresses(&dir)?.into_iter().unzip();
        if used.is_empty() {
            addresses = new_addresses(names.len())?;
        } else if used != names {
            let nodes = used.iter().filter(|name| name.starts_with('n')).count();
            bail!("{} holds a cluster of {}; give --nodes {nodes}, and its mode", dir.display(), used.join(", "));
        }
        let new = |(name, addresses): (&String, _)| NodeProcess::new(program, &dir, name, addresses);
        let nodes: Vec<NodeProcess> = names.iter().zip(addresses).map(new).collect();
        let addresses = nodes.iter().map(|node| node.client_address.clone());
        let observer = Client::builder().endpoints(addresses).deadline(STATUS_TIMEOUT).build()?;
        let cluster = Self { nodes, dir, settings: settings.to_owned(), tls: None, observer };
        cluster.configure(|_| true)?;
        Ok(cluster)
    }

    /// Writes the configurations of the selected nodes, with all other nodes as their peers.
    fn configure(&self, which: impl Fn(&NodeProcess) -> bool) -> Result<()> {
        for node in self.iter().filter(|node| which(node)) {
            node.configure(self.iter().filter(|peer| peer.name != node.name), &self.settings)?;
        }
        Ok(())
    }

    /// Issues a certificate for each node, and an operator's certificate for this process. From now on all of them use
    /// mutual TLS.
    pub fn certify(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.tls = Some(certificate(&self.dir, &node.name, Role::Node)?);
        }
        self.tls = Some(certificate(&self.dir, "operator", Role::Operator)?);
        self.configure(|_| true)?;
        self.observer = self.builder().endpoints(self.endpoints()).deadline(STATUS_TIMEOUT).build()?;
        Ok(())
    }

    /// Adds a node without starting it, and returns its index. The new node and the existing nodes don't list each
    /// other as peers. With `join`, the new node is configured to join through the first node.
    pub fn add_node(&mut self, name: &str, join: bool) -> Result<usize> {
        let mut node = NodeProcess::new(&self[0].program, &self.dir, name, free_addresses(1)?.remove(0));
        if self.tls.is_some() {
            node.tls = Some(certificate(&self.dir, name, Role::Node)?);
        }
        node.join = join.then(|| self[0].peer_address.clone());
        node.configure(std::iter::empty(), &self.settings)?;
        self.nodes.push(node);
        Ok(self.len() - 1)
    }

    /// Kills a node that has left the cluster, and removes it from the list.
    pub fn remove_node(&mut self, name: &str) {
        self.nodes.retain(|node| node.name != name);
    }

    /// Path of the operator's certificate for commands, if the cluster uses TLS.
    pub fn tls(&self) -> Option<&Path> {
        self.tls.as_deref()
    }

    /// A client builder with the operator's certificate, if the cluster uses TLS.
    pub fn builder(&self) -> ClientBuilder {
        match &self.tls {
            Some(path) => Client::builder().tls(path),
            None => Client::builder(),
        }
    }

    /// A client builder for clients that call only this node.
    pub fn builder_of(&self, index: usize) -> ClientBuilder {
        self.builder().endpoints([&self[index].client_address])
    }

    /// The directory with the nodes' data directories, configuration files and logs.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A client with a short deadline, for requests to single nodes.
    pub const fn observer(&self) -> &Client {
        &self.observer
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.iter().map(|node| node.client_address.clone()).collect()
    }

    pub fn replica_endpoints(&self) -> Vec<String> {
        self.replicas().map(|index| self[index].client_address.clone()).collect()
    }

    /// Indexes of the nodes that aren't witnesses.
    pub fn replicas(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|&index| !self[index].witness)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.iter().filter_map(NodeProcess::pid).collect()
    }

    /// Starts all nodes, and waits until each responds to status requests. Fails immediately if a node exits.
    pub async fn start_all(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.start(&[])?;
        }
        for index in 0..self.len() {
            let what = format!("{} answers", self[index].name);
            let answered = wait_until(&what, async || match self.check_none_ended() {
                Ok(()) => self.status(index).await.map(Ok),
                Err(ended) => Ok(Err(ended)),
            });
            answered.await.with_context(|| self.describe_log_end(index))??;
        }
        Ok(())
    }

    /// Starts a node, and waits until it responds to status requests.
    pub async fn start(&mut self, index: usize) -> Result<StatusResponse> {
        self[index].start(&[])?;
        self.wait_answers(index).await
    }

    /// Starts a node, and waits until it serves ([`Cluster::wait_serves`]).
    pub async fn restart(&mut self, index: usize) -> Result<StatusResponse> {
        self[index].start(&[])?;
        self.wait_serves(index).await
    }

    /// Kills several nodes at once with SIGKILL.
    pub fn kill(&mut self, indexes: &[usize]) -> Result<()> {
        for &index in indexes {
            self[index].send_kill()?;
        }
        for &index in indexes {
            self[index].kill()?;
        }
        Ok(())
    }

    /// Empties the data directory of a stopped node, to simulate a disk replacement.
    pub fn wipe(&self, index: usize) -> Result<()> {
        let node = &self[index];
        ensure!(node.pid().is_none(), "{} still runs on the data directory that is to be emptied", node.name);
        // Resolve the path first, because it may be a symlink into a tmpfs.
        let dir = node.data_dir.canonicalize()?;
        let emptied = fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir));
        emptied.with_context(|| format!("can't empty {}", dir.display()))
    }

    /// Routes all peer traffic through proxies ([`NodeProcess::link`]), which can inject delays and partitions. Fails
    /// if a node is already running.
    pub async fn link_by_proxies(&mut self) -> Result<()> {
        let links = Arc::new(Links::new(self.len()));
        for (index, node) in self.nodes.iter_mut().enumerate() {
            ensure!(node.pid().is_none(), "{} runs already", node.name);
            let link = Proxy::to_node(&node.peer_address, links.clone(), index).await?;
            node.peer_address = format!("127.0.0.1:{}", link.port);
            node.link = Some(link);
        }
        self.configure(|_| true)
    }

    /// Like [`Cluster::add_node`] with `join`, in a cluster whose nodes reach each other through proxies.
    pub async fn add_linked_node(&mut self, name: &str) -> Result<usize> {
        let index = self.add_node(name, true)?;
        let first = self[0].link.as_ref().context("the nodes have no proxies")?;
        let link = first.to_added_node(&self[index].peer_address).await?;
        self[index].peer_address = format!("127.0.0.1:{}", link.port);
        self[index].link = Some(link);
        self[index].configure(std::iter::empty(), &self.settings)?;
        Ok(index)
    }

    /// Assigns a new peer address to a stopped node, and rewrites its configuration file. If `told` is true, also
    /// updates the other nodes' files, which take effect at their next start.
    pub async fn move_node(&mut self, index: usize, told: bool) -> Result<()> {
        let node = &mut self[index];
        ensure!(node.pid().is_none(), "{} runs at the address that it shall leave", node.name);
        let port = match &mut node.link {
            Some(link) => {
                *link = link.at_new_port().await?;
                link.port
            }
            None => free_ports(1)?[0],
        };
        node.peer_address = format!("127.0.0.1:{port}");
        self.configure(|node| told || node.name == self[index].name)
    }

    /// Stops all nodes with SIGTERM, and kills any node that takes longer than [`SHUTDOWN_TIMEOUT`].
    pub async fn stop(&mut self) {
        for node in &mut self.nodes {
            if !node.has_ended() {
                let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, node.shut_down()).await;
            }
            node.reap();
        }
    }

    /// Returns a message with the name and exit status of each node that has exited unexpectedly.
    pub fn describe_unexpected_exits(&mut self) -> Vec<String> {
        let fallen = |node: &mut NodeProcess| {
            let how = node.exit_status()?;
            Some(format!("{} ended by itself ({how}); its log says why", node.name))
        };
        self.nodes.iter_mut().filter_map(fallen).collect()
    }

    /// Fails if a node has exited unexpectedly. The error quotes the last line of that node's log.
    pub fn check_none_ended(&mut self) -> Result<()> {
        match self.nodes.iter_mut().position(|node| node.exit_status().is_some()) {
            Some(index) => bail!("a node has ended: {}", self.describe_log_end(index)),
            None => Ok(()),
        }
    }

    fn describe_log_end(&self, index: usize) -> String {
        let log = self[index].log_since(0).unwrap_or_default();
        format!("{}'s log ends with: {}", self[index].name, log.lines().next_back().unwrap_or_default())
    }

    /// Waits until any node exits. Returns its index and exit status.
    pub async fn wait_for_death(&mut self) -> (usize, ExitStatus) {
        loop {
            let ended = self.nodes.iter_mut().enumerate().find_map(|(index, node)| Some((index, node.exit_status()?)));
            if let Some((index, how)) = ended {
                self[index].reap();
                return (index, how);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub async fn status(&self, index: usize) -> Result<StatusResponse> {
        Ok(self.observer.status(&self[index].client_address, false).await?)
    }

    pub async fn wait_answers(&self, index: usize) -> Result<StatusResponse> {
        self.wait_status(index, "answers", |_| true).await
    }

    /// Waits until a node's status satisfies a condition. The error contains the last status.
    pub async fn wait_status(
        &self,
        index: usize,
        what: &str,
        wanted: impl Fn(&StatusResponse) -> bool,
    ) -> Result<StatusResponse> {
        self.wait_status_within(DEFAULT_TIMEOUT, index, what, wanted).await
    }

    /// Like [`Cluster::wait_status`], with the timeout `limit`.
    pub async fn wait_status_within(
        &self,
        limit: Duration,
        index: usize,
        what: &str,
        wanted: impl Fn(&StatusResponse) -> bool,
    ) -> Result<StatusResponse> {
        let what = format!("{} {what}", self[index].name);
        let reached = wait_until_within(limit, &what, async || {
            let status = self.status(index).await?;
            ensure!(wanted(&status), "{:?} {} {status:?}", status.state(), status.detail);
            Ok(status)
        });
        reached.await.with_context(|| self.describe_log_end(index))
    }

    /// Waits until a node has received a full state transfer from a peer, and has installed it in its state machine.
    pub async fn wait_whole_state(&self, index: usize) -> Result<WholeState> {
        let entered = |status: &StatusResponse| status.restart.as_ref()?.whole_state.clone().filter(|w| w.entered);
        let goes_on = |status: &StatusResponse| entered(status).is_some();
        let status =
            self.wait_status_within(STATE_TRANSFER_TIMEOUT, index, "goes on from the whole state", goes_on).await?;
        entered(&status).context("no whole state")
    }

    /// Waits until a node knows the primary, and is either a witness, or a primary or follower that has applied its log
    /// up to its commit index.
    pub async fn wait_serves(&self, index: usize) -> Result<StatusResponse> {
        self.wait_status(index, "serves", serves).await
    }

    /// Waits until a node serves ([`Cluster::wait_serves`]) and reports no problem.
    pub async fn wait_healthy(&self, index: usize) -> Result<StatusResponse> {
        let is_well = |status: &StatusResponse| serves(status) && (self[index].witness || status.faults.is_empty());
        self.wait_status(index, "is well", is_well).await
    }

    pub async fn wait_all_serve(&self) -> Result<()> {
        for index in self.replicas() {
            self.wait_serves(index).await?;
        }
        Ok(())
    }

    /// Waits until a node in `indexes` is the primary, as confirmed by a linearizable read. Returns its index.
    pub async fn wait_primary_among(&self, indexes: &[usize]) -> Result<usize> {
        wait_until("a primary is there", async || {
            let index = self.claimed_primary(indexes).await?;
            let client = self.builder_of(index).build()?;
            // The read only confirms leadership, so the module's response is ignored.
            client.query("get nothing", Consistency::Linearizable, None).await?;
            ensure!(self.status(index).await?.state() == NodeState::Primary, "it was deposed during the read");
            Ok(index)
        })
        .await
    }

    pub async fn wait_primary(&self) -> Result<usize> {
        self.wait_primary_among(&(0..self.len()).collect::<Vec<_>>()).await
    }

    /// Returns the node among `indexes` that reports itself as primary with the newest epoch. No read confirms this, so
    /// the node may have been deposed.
    async fn claimed_primary(&self, indexes: &[usize]) -> Result<usize> {
        // Request all statuses concurrently, because each request to a paused node waits for its timeout.
        let statuses = join_all(indexes.iter().map(|&index| self.status(index))).await;
        let told = indexes.iter().zip(statuses).filter_map(|(&index, status)| Some((index, status.ok()?)));
        let primaries = told.filter(|(_, status)| status.state() == NodeState::Primary);
        let newest = primaries.max_by_key(|(_, status)| status.epoch);
        Ok(newest.context("none of them says that it is")?.0)
    }
}

/// Returns a `[client, peer]` address pair for each node. The ports ascend, because a new cluster orders its chain by
/// client port.
fn free_addresses(nodes: usize) -> Result<Vec<[String; 2]>> {
    let mut ports = free_ports(2 * nodes)?;
    ports.sort_unstable();
    Ok(ports.as_chunks::<2>().0.iter().map(|pair| [pair[0], pair[1]].map(|port| format!("127.0.0.1:{port}"))).collect())
}

fn stable_addresses(nodes: usize) -> Result<Vec<[String; 2]>> {
    let ports = stable_ports(u16::try_from(nodes)?)?;
    Ok(ports.into_iter().map(|pair| pair.map(|port| format!("127.0.0.1:{port}"))).collect())
}

/// Issues a certificate from the cluster's CA in `dir/certificates`, creating the CA if needed.
fn certificate(dir: &Path, name: &str, role: Role) -> Result<PathBuf> {
    let dir = dir.join("certificates");
    let authority = if Authority::is_in(&dir) { Authority::open(&dir)? } else { Authority::make(&dir, "demo")? };
    let here = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let addresses = if role == Role::Node { &here[..] } else { &[] };
    Ok(authority.issue(name, role, addresses, 30)?.file)
}

fn serves(status: &StatusResponse) -> bool {
    let up_to_date = !status.module_sha256.is_empty() && status.applied_log_index >= status.committed_log_index;
    let takes_part = match status.state() {
        NodeState::Primary | NodeState::Follower => up_to_date,
        state => state == NodeState::Witness,
    };
    takes_part && !status.primary_node_id.is_empty()
}

/// Returns the name and the `[client, peer]` addresses of each node configured in `dir`. Fails if an address is in use.
fn used_addresses(dir: &Path) -> Result<Vec<(String, [String; 2])>> {
    let mut used = Vec::new();
    for kind in ["n", "w"] {
        for name in (1..).map(|number| format!("{kind}{number}")) {
            let path = dir.join(format!("{name}.toml"));
            let config = match fs::read_to_string(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                config => config.with_context(|| format!("can't read {}", path.display()))?,
            };
            let address = |key: &str| {
                let told = config.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \""));
                let address = told.and_then(|told| told.strip_suffix('"'));
                let address = address.with_context(|| format!("{} has no {key}", path.display()))?;
                let free = TcpListener::bind(address);
                free.with_context(|| {
                    format!("the cluster in {} can't listen on {address}; does it run already?", dir.display())
                })?;
                anyhow::Ok(address.to_owned())
            };
            let addresses = [address("client_address")?, address("peer_address")?];
            used.push((name, addresses));
        }
    }
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn moved_node_has_its_new_address_in_the_configurations() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::prepare(Path::new("replicator"), folder.path(), 3, 0, "# last").unwrap();
        for has_proxies in [false, true] {
            if has_proxies {
                cluster.link_by_proxies().await.unwrap();
            }
            for (told, who_says) in [(false, &["n3"][..]), (true, &["n1", "n2", "n3"])] {
                let before = cluster[2].peer_address.clone();
                cluster.move_node(2, told).await.unwrap();
                let now = &cluster[2].peer_address;
                assert_ne!(*now, before);
                let says = |node: &NodeProcess| {
                    let text = fs::read_to_string(&node.config).unwrap();
                    assert!(text.ends_with("# last"), "{text}");
                    assert_eq!(text.contains("peer_listen_address"), has_proxies, "{text}");
                    text.contains(now).then(|| node.name.clone())
                };
                assert_eq!(cluster.iter().filter_map(says).collect::<Vec<_>>(), who_says);
            }
        }
    }

    #[tokio::test]
    async fn start_fails_with_the_last_words_of_a_node_that_ends() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::prepare(Path::new("false"), folder.path(), 1, 0, "").unwrap();
        fs::write(&cluster[0].log, "starting\nno such file\n").unwrap();
        let error = cluster.start_all().await.unwrap_err().to_string();
        assert_eq!(error, "a node has ended: n1's log ends with: no such file");
    }

    #[test]
    fn existing_folder_keeps_its_addresses() {
        let folder = tempfile::tempdir().unwrap();
        let prepare = |nodes| Cluster::prepare(Path::new("replicator"), folder.path(), nodes, 0, "");
        let first = prepare(3).unwrap().endpoints();
        assert_eq!(prepare(3).unwrap().endpoints(), first, "its members would not find each other");
        let error = prepare(5).err().unwrap().to_string();
        assert!(error.contains("holds a cluster of n1, n2, n3; give --nodes 3"), "{error}");
        let _taken = TcpListener::bind(&first[1]).unwrap();
        let error = prepare(3).err().unwrap().to_string();
        assert!(error.contains(&first[1]) && error.contains("does it run already?"), "{error}");
    }
}
