//! Injects faults into the links between the nodes of a cluster. Each node is reached through a proxy of its own.
//!
//! A proxy knows its destination node. To identify a connection's source node, it searches /proc for the process that
//! owns the other socket. A search takes milliseconds, and partitioned nodes open many connections. So all connections
//! share one search result, and searches are throttled to about 10% of a core.

use std::{
    collections::HashMap,
    fs,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{self, Notify},
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

/// After a search that took `t`, the next search waits `PAUSE_FACTOR * t`, which limits searches to 10% of a core.
const PAUSE_FACTOR: u32 = 9;
/// Cap on the pause between searches. A search may be slow merely because the CPU is contended.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A network fault injected between one node and all its peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkFault {
    /// If true, no data is delivered. Connections stay open and resume when the fault ends, as with an unplugged cable.
    pub is_cut: bool,
    /// Added one-way latency, in each direction.
    pub delay: Duration,
}

/// Each node's process id and injected link fault, by node index. Shared by all proxies of a cluster.
#[derive(Debug)]
pub(crate) struct Links {
    nodes: Mutex<Vec<LinkedNode>>,
    /// Notified when a fault changes, to wake connections that are blocked on a cut link.
    changed: Notify,
    /// The latest socket search. Its lock is held during a search and the preceding pause, so searches never overlap.
    last_search: sync::Mutex<Option<Search>>,
}

/// A snapshot, from /proc, of which node owns which TCP socket.
#[derive(Debug)]
struct Search {
    began: Instant,
    /// When the next search may begin.
    pause_ends: Instant,
    /// The index of the node that owns a socket, by the socket's local and remote port.
    owners: HashMap<[u16; 2], usize>,
}

#[derive(Debug, Clone, Default)]
struct LinkedNode {
    pid: Option<u32>,
    fault: LinkFault,
}

impl Links {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            nodes: Mutex::new(vec![LinkedNode::default(); nodes]),
            changed: Notify::new(),
            last_search: sync::Mutex::default(),
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<LinkedNode>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a node without a fault, and returns its index.
    pub(crate) fn add_node(&self) -> usize {
        let mut nodes = self.nodes();
        nodes.push(LinkedNode::default());
        nodes.len() - 1
    }

    pub(crate) fn set_pid(&self, index: usize, pid: u32) {
        self.nodes()[index].pid = Some(pid);
    }

    pub(crate) fn set_fault(&self, index: usize, fault: LinkFault) {
        self.nodes()[index].fault = fault;
        self.changed.notify_waiters();
    }

    pub(crate) fn has_fault(&self) -> bool {
        self.nodes().iter().any(|node| node.fault != LinkFault::default())
    }

    /// Returns the index of the node that owns the socket with these `[local, remote]` ports, or `None` for any other
    /// process. Reuses the last search if it began after `opened`, the connection's creation time.
    pub(crate) async fn caller(&self, ports: [u16; 2], opened: Instant) -> Option<usize> {
        let mut last = self.last_search.lock().await;
        if last.as_ref().is_none_or(|search| search.began <= opened) {
            if let Some(search) = &*last {
                sleep_until(search.pause_ends).await;
            }
            let pids: Vec<_> = self.nodes().iter().map(|node| node.pid).collect();
            let began = Instant::now();
            let owners = spawn_blocking(move || find_owners(&pids)).await.ok()?;
            let pause_ends = Instant::now() + PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR);
            *last = Some(Search { began, pause_ends, owners });
        }
        last.as_ref()?.owners.get(&ports).copied()
    }

    /// Waits until `is_cut` returns false, re-evaluating it whenever a fault changes.
    pub(crate) async fn wait_while(&self, is_cut: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if !is_cut() {
                return;
            }
            changed.await;
        }
    }

    /// Returns the combined fault of two nodes' links: cut if either is cut, with the sum of the delays. `other` is
    /// `None` for an unidentified caller.
    pub(crate) fn between(&self, one: usize, other: Option<usize>) -> LinkFault {
        let nodes = self.nodes();
        let [one, other] = [Some(one), other].map(|node| node.map(|index| nodes[index].fault).unwrap_or_default());
        LinkFault { is_cut: one.is_cut || other.is_cut, delay: one.delay + other.delay }
    }
}

/// Maps the `[local, remote]` ports of each TCP socket of these processes to the owner's index in `pids`.
fn find_owners(pids: &[Option<u32>]) -> HashMap<[u16; 2], usize> {
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let mut inodes = HashMap::new();
    for (index, pid) in pids.iter().enumerate() {
        let files = pid.and_then(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok()).into_iter().flatten().flatten();
        let targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        let inode = |target: &str| target.strip_prefix("socket:[")?.strip_suffix(']')?.parse::<u64>().ok();
        inodes.extend(targets.filter_map(|target| Some((inode(target.to_str()?)?, index))));
    }
    sockets.lines().filter_map(parse_socket).filter_map(|(ports, inode)| Some((ports, *inodes.get(&inode)?))).collect()
}

/// Parses a line of `/proc/net/tcp` into the `[local, remote]` ports and the socket's inode.
fn parse_socket(line: &str) -> Option<([u16; 2], u64)> {
    let mut columns = line.split_whitespace().skip(1);
    let mut port = || u16::from_str_radix(columns.next()?.rsplit_once(':')?.1, 16).ok();
    let ports = [port()?, port()?];
    Some((ports, columns.nth(6)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn link_has_the_faults_of_both_ends() {
        let links = Links::new(3);
        let delay = Duration::from_millis(5);
        links.set_fault(0, LinkFault { is_cut: true, delay });
        links.set_fault(1, LinkFault { is_cut: false, delay });
        assert_eq!(links.between(1, Some(0)), LinkFault { is_cut: true, delay: 2 * delay });
        assert_eq!(links.between(2, Some(1)), LinkFault { is_cut: false, delay });
        assert_eq!(links.between(2, None), LinkFault::default());
        assert!(links.has_fault() && !Links::new(3).has_fault());
    }

    #[tokio::test]
    async fn one_search_finds_the_callers_of_all_earlier_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ports =
            |caller: &TcpStream| [caller.local_addr(), caller.peer_addr()].map(|address| address.unwrap().port());
        let links = Links::new(2);
        let (first, second, opened) = (connect(), connect(), Instant::now());
        assert_eq!(Links::new(2).caller(ports(&first), opened).await, None);
        links.set_pid(1, std::process::id());
        assert_eq!(links.caller(ports(&first), opened).await, Some(1));
        let closed = ports(&second);
        drop(second);
        assert_eq!(links.caller(closed, opened).await, Some(1), "a new search wouldn't find it");
        assert_eq!(links.caller([closed[0]; 2], opened).await, None);
        let later = connect();
        assert_eq!(links.caller(ports(&later), Instant::now()).await, Some(1));
    }
}
