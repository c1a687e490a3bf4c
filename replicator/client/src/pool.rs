//! The nodes that the client knows, their connections, and the order in which a call tries them.

use std::{
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use tokio::sync::Semaphore;
use tonic::{Status, transport::Endpoint};

use crate::{
    channel::CallChannel,
    error::{Error, Result},
    link::{Link, LinkKind},
};

/// How many addresses the client learns from nodes, in addition to the configured ones.
const LEARNED_MAX: usize = 16;
/// Interval of HTTP/2 keep-alive pings. A suspended process keeps its connections open, so only a ping or an attempt's
/// timeout detects it.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout of an HTTP/2 ping. A ping needs one round trip and no disk I/O, and this is nearly four times the longest
/// round trip on earth.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// Ping timeout on a connection for uploads, where a ping queues behind the data. Nodes use the same timeout. Calls
/// fail over from an unresponsive node much sooner.
const UPLOAD_PING_TIMEOUT: Duration = Duration::from_secs(60);
/// Round trips needed to open a connection (DNS, TCP and TLS). Each is allowed one connect timeout.
const CONNECT_ROUND_TRIPS: u32 = 3;

/// Opens a connection. Tests and simulations supply their own function.
pub(crate) type Connector =
    Arc<dyn Fn(Endpoint) -> BoxFuture<'static, Result<CallChannel, tonic::transport::Error>> + Send + Sync>;

/// A node, as an index into the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeRef(usize);

/// A connection attempt that several calls can wait for.
pub(crate) type Connecting = BoxFuture<'static, Result<Arc<Link>, Status>>;

struct Node {
    address: String,
    endpoint: Endpoint,
    /// The connections, by [`LinkKind`].
    slots: [Slot; 2],
}

#[derive(Default)]
struct Slot {
    link: Option<Arc<Link>>,
    /// The current connection attempt, which all calls share. It is dropped when no call waits for it.
    connecting: Option<WeakShared<Connecting>>,
}

/// The value of [`Pool::preferred`] if no node is preferred.
const NOBODY: usize = usize::MAX;

/// All known nodes. All clones of a client share one pool.
pub(crate) struct Pool {
    nodes: Arc<Mutex<Vec<Node>>>,
    /// Index of the node that responded last, or [`NOBODY`].
    preferred: AtomicUsize,
    configured: usize,
    /// Maximum number of nodes in the pool.
    nodes_max: usize,
    /// A single permit, so that only one call at a time sends duplicates of a large request.
    pub(crate) large_copies: Semaphore,
    pub(crate) connect_timeout: Duration,
    /// Timeout of a call's first attempt.
    pub(crate) attempt_timeout: Duration,
    connector: Connector,
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("addresses", &self.addresses()).finish_non_exhaustive()
    }
}

impl Pool {
    pub(crate) fn new(
        addresses: &[String],
        connect_timeout: Duration,
        attempt_timeout: Duration,
        connector: Connector,
    ) -> Result<Self> {
        let mut nodes: Vec<Node> = Vec::new();
        for address in addresses {
            let node = Node::new(address, connect_timeout)?;
            if nodes.iter().all(|known| known.address != node.address) {
                nodes.push(node);
            }
        }
        if nodes.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let (configured, preferred) = (nodes.len(), AtomicUsize::new(NOBODY));
        let (nodes, nodes_max) = (Arc::new(Mutex::new(nodes)), configured + LEARNED_MAX);
        let large_copies = Semaphore::new(1);
        Ok(Self { nodes, preferred, configured, nodes_max, large_copies, connect_timeout, attempt_timeout, connector })
    }

    /// A pool with the same settings that only ever uses the node at `address`.
    pub(crate) fn only(&self, address: &str) -> Result<Self> {
        let connector = Arc::clone(&self.connector);
        let only = Self::new(&[address.to_owned()], self.connect_timeout, self.attempt_timeout, connector)?;
        Ok(Self { nodes_max: 1, ..only })
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<Node>> {
        lock(&self.nodes)
    }

    /// The configured addresses, as host:port.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes()[..self.configured].iter().map(|node| node.address.clone()).collect()
    }

    /// The addresses of all known nodes: configured nodes first, then learned nodes.
    pub(crate) fn known(&self) -> Vec<String> {
        self.nodes().iter().map(|node| node.address.clone()).collect()
    }

    /// Finds or adds the node at `address`. A new node replaces a learned node for which `has_left` is true, or else is
    /// appended. `None` if the pool is full or the address is invalid.
    fn learn(&self, address: &str, has_left: impl Fn(&str) -> bool) -> Option<NodeRef> {
        let node = Node::new(address, self.connect_timeout).ok()?;
        let mut nodes = self.nodes();
        if let Some(known) = nodes.iter().position(|known| known.address == node.address) {
            return Some(NodeRef(known));
        }
        let left = (self.configured..nodes.len()).find(|&at| has_left(&nodes[at].address));
        let at = left.unwrap_or(nodes.len());
        if at >= self.nodes_max {
            return None;
        }
        match nodes.get_mut(at) {
            Some(left) => *left = node,
            None => nodes.push(node),
        }
        Some(NodeRef(at))
    }

    /// Adds the cluster's current member `addresses`, reusing the slots of learned nodes that are no longer members.
    pub(crate) fn learn_all(&self, addresses: &[String]) {
        for address in addresses {
            self.learn(address, |known| addresses.iter().all(|address| address != known));
        }
    }

    /// The connection to `node`, if it is open and usable.
    pub(crate) fn linked(&self, node: NodeRef, kind: LinkKind) -> Option<Arc<Link>> {
        let link = self.nodes()[node.0].slots[kind as usize].link.clone();
        link.filter(|link| link.is_usable())
    }

    /// Connects to `node`. Simultaneous calls share one connection attempt.
    pub(crate) fn connect(&self, node: NodeRef, kind: LinkKind) -> Shared<Connecting> {
        let mut nodes = self.nodes();
        let entry = &mut nodes[node.0];
        if let Some(connecting) = entry.slots[kind as usize].connecting.as_ref().and_then(WeakShared::upgrade) {
            return connecting;
        }
        let made = (self.connector)(entry.endpoint(kind));
        let (shared, address) = (Arc::clone(&self.nodes), entry.address.clone());
        let connecting = async move {
            let made = made.await.map(|channel| Arc::new(Link::new(channel, address.clone(), kind)));
            let entry = &mut lock(&shared)[node.0];
            // The slot may have been reused for another node while connecting.
            if entry.address == address {
                entry.slots[kind as usize] = Slot { link: made.as_ref().ok().cloned(), connecting: None };
            }
            made.map_err(|error| connect_status(&address, &error))
        };
        let connecting = connecting.boxed().shared();
        entry.slots[kind as usize].connecting = connecting.downgrade();
        connecting
    }

    /// Opens a separate connection to `address`, which needn't be in the pool.
    pub(crate) async fn channel_to(&self, address: &str, kind: LinkKind) -> Result<CallChannel> {
        let endpoint = Node::new(address, self.connect_timeout)?.endpoint(kind);
        (self.connector)(endpoint).await.map_err(|error| {
            let cause = Box::new(connect_status(address, &error));
            Error::Unavailable { waited: Duration::ZERO, attempts: 1, endpoints: address.to_owned(), cause }
        })
    }

    /// Makes `node` the first choice of later calls, because it has responded.
    pub(crate) fn answered(&self, node: NodeRef) {
        if self.preferred.load(Ordering::Relaxed) != node.0 {
            self.preferred.store(node.0, Ordering::Relaxed);
        }
    }

    /// Removes `node` as the first choice, because it has failed. If `broken` is given, this connection isn't used
    /// again.
    pub(crate) fn failed(&self, node: NodeRef, broken: Option<&Arc<Link>>) {
        // If another node is preferred by now, it stays preferred.
        let _ = self.preferred.compare_exchange(node.0, NOBODY, Ordering::Relaxed, Ordering::Relaxed);
        if let Some(broken) = broken {
            let link = &mut self.nodes()[node.0].slots[broken.kind as usize].link;
            // Another call may have seen the same failure earlier, and have connected again.
            if link.as_ref().is_some_and(|link| Arc::ptr_eq(link, broken)) {
                *link = None;
            }
        }
    }

    /// Puts a timed-out `link` back into the pool after a late response, unless there is a newer connection.
    pub(crate) fn restore(&self, node: NodeRef, link: &Arc<Link>) {
        let entry = &mut self.nodes()[node.0];
        if entry.address == link.address {
            entry.slots[link.kind as usize].link.get_or_insert_with(|| Arc::clone(link));
        }
    }

    /// The node that responded last, unless it has failed since.
    pub(crate) fn preferred(&self) -> Option<NodeRef> {
        Some(self.preferred.load(Ordering::Relaxed)).filter(|&node| node != NOBODY).map(NodeRef)
    }

    pub(crate) fn address(&self, node: NodeRef) -> String {
        self.nodes()[node.0].address.clone()
    }
}

fn lock(nodes: &Mutex<Vec<Node>>) -> MutexGuard<'_, Vec<Node>> {
    nodes.lock().expect("no code panics while it holds the pool")
}

impl Node {
    fn new(address: &str, connect_timeout: Duration) -> Result<Self> {
        let invalid = || Error::InvalidEndpoint { endpoint: address.to_owned() };
        let host_port = address.trim().trim_start_matches("http://").trim_end_matches('/');
        let (host, port) = host_port.rsplit_once(':').ok_or_else(invalid)?;
        if host.is_empty() || port.parse::<u16>().is_err() || host_port.contains(['/', '@', '?', '#', ' ']) {
            return Err(invalid());
        }
        let endpoint = Endpoint::from_shared(format!("http://{host_port}"))
            .map_err(|_| invalid())?
            .connect_timeout(connect_timeout.saturating_mul(CONNECT_ROUND_TRIPS))
            .tcp_nodelay(true)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_while_idle(true);
        Ok(Self { address: host_port.to_owned(), endpoint, slots: Default::default() })
    }

    fn endpoint(&self, kind: LinkKind) -> Endpoint {
        self.endpoint.clone().keep_alive_timeout(match kind {
            LinkKind::General => PING_TIMEOUT,
            LinkKind::Uploads => UPLOAD_PING_TIMEOUT,
        })
    }
}

/// The order in which one call tries the nodes. Each round visits all nodes, starting with the node that responded
/// last. A redirect to the primary takes precedence.
#[derive(Debug)]
pub(crate) struct Route {
    /// The node to try next: initially the pool's preferred node, later the primary from a redirect.
    next: Option<NodeRef>,
    /// The nodes already tried in this round.
    tried: Vec<NodeRef>,
}

impl Route {
    pub(crate) fn new(pool: &Pool) -> Self {
        Self { next: pool.preferred(), tried: Vec::new() }
    }

    /// Chooses the next node to try.
    pub(crate) fn next(&mut self, pool: &Pool) -> NodeRef {
        let node = self.next.take().unwrap_or_else(|| {
            let all = (0..pool.nodes().len()).map(NodeRef);
            // Learned addresses come last, because a client behind a proxy may be unable to reach them.
            let order = |node: &NodeRef| (node.0 >= pool.configured, random());
            let untried = all.clone().filter(|node| !self.tried.contains(node)).min_by_key(order);
            untried.unwrap_or_else(|| {
                self.tried.clear();
                pool.preferred().or_else(|| all.min_by_key(|_| random())).expect("a pool has a node")
            })
        });
        self.tried.push(node);
        node
    }

    /// Whether a node remains that hasn't been tried in this round.
    pub(crate) fn has_untried(&self, pool: &Pool) -> bool {
        (0..pool.nodes().len()).any(|node| !self.tried.contains(&NodeRef(node)))
    }

    /// Follows a redirect from the node `failed`: the primary at `address` is tried next, unless it is `failed` itself.
    pub(crate) fn hint(&mut self, pool: &Pool, failed: NodeRef, address: &str) {
        self.next = pool.learn(address, |_| false).filter(|&primary| primary != failed);
    }
}

/// Returns a non-cryptographic random number for jitter and shuffling, by hashing `()` with a fresh `RandomState`.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Converts a failed connection attempt to a gRPC status.
fn connect_status(address: &str, error: &tonic::transport::Error) -> Status {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let innermost = causes.last().map(ToString::to_string).unwrap_or_default();
    Status::unavailable(format!("cannot connect to {address}: {innermost}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(addresses: &[&str]) -> Result<Pool> {
        let addresses: Vec<String> = addresses.iter().map(|&a| a.to_owned()).collect();
        let connector: Connector = Arc::new(|endpoint| Box::pin(async move { Ok(endpoint.connect().await?.into()) }));
        Pool::new(&addresses, Duration::from_secs(1), Duration::from_secs(1), connector)
    }

    #[test]
    fn addresses_are_validated_and_normalized() {
        let pool = pool(&["a:1", "http://a:1/", "b:2", "[::1]:3"]).unwrap();
        assert_eq!(pool.addresses(), ["a:1", "b:2", "[::1]:3"]);
        for bad in ["", "a", "a:b", ":1", "a:1/path", "u@a:1", "https://a:1", "a:70000"] {
            assert!(matches!(self::pool(&[bad]), Err(Error::InvalidEndpoint { .. })), "{bad:?} was taken");
        }
        assert!(matches!(self::pool(&[]), Err(Error::NoEndpoints)));
    }

    #[test]
    fn random_numbers_differ() {
        let numbers: std::collections::HashSet<u64> = (0..100).map(|_| random()).collect();
        assert_eq!(numbers.len(), 100);
    }

    #[test]
    fn each_round_tries_every_node_and_the_preferred_one_first() {
        let pool = pool(&["a:1", "b:2", "c:3"]).unwrap();
        pool.answered(NodeRef(1));
        let mut route = Route::new(&pool);
        for _ in 0..3 {
            let mut round: Vec<usize> = (0..3).map(|_| route.next(&pool).0).collect();
            assert_eq!(round[0], 1);
            round.sort_unstable();
            assert_eq!(round, [0, 1, 2]);
        }
    }

    #[test]
    fn hinted_node_is_tried_next_and_only_once() {
        let pool = pool(&["a:1", "b:2", "c:3"]).unwrap();
        let mut route = Route::new(&pool);
        let first = route.next(&pool);
        let hinted = if first == NodeRef(2) { "b:2" } else { "c:3" };
        route.hint(&pool, first, hinted);
        let second = route.next(&pool);
        assert_eq!(pool.address(second), hinted);
        let third = route.next(&pool);
        assert!(third != first && third != second);
        route.hint(&pool, third, &pool.address(third));
        route.hint(&pool, third, "d:4");
        assert_eq!(pool.address(route.next(&pool)), "d:4");
        assert_eq!(pool.addresses(), ["a:1", "b:2", "c:3"]);
    }

    #[test]
    fn removed_nodes_are_dropped_from_a_full_pool() {
        let pool = pool(&["a:1"]).unwrap();
        for round in 0..30 {
            let now = [format!("b:{round}"), format!("b:{}", round + 1)];
            pool.learn_all(&now);
            let known = pool.known();
            assert!(known.len() == 3 && known[0] == "a:1" && now.iter().all(|one| known.contains(one)), "{known:?}");
        }
    }

    #[tokio::test]
    async fn failure_of_an_old_connection_keeps_the_new_one() {
        let connector: Connector = Arc::new(|endpoint| Box::pin(async move { Ok(endpoint.connect_lazy().into()) }));
        let pool = Pool::new(&["a:1".to_owned()], Duration::from_secs(1), Duration::from_secs(1), connector).unwrap();
        let old = pool.connect(NodeRef(0), LinkKind::General).await.unwrap();
        pool.failed(NodeRef(0), Some(&old));
        assert!(pool.linked(NodeRef(0), LinkKind::General).is_none());
        let new = pool.connect(NodeRef(0), LinkKind::General).await.unwrap();
        pool.failed(NodeRef(0), Some(&old));
        assert!(pool.linked(NodeRef(0), LinkKind::General).is_some_and(|link| Arc::ptr_eq(&link, &new)));
    }
}
