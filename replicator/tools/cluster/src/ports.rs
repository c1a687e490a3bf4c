//! Finds free ports of 127.0.0.1 for the nodes of a cluster.

use std::{
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result};
use tokio::net::TcpSocket;

/// Ports outside the kernel's range for outgoing connections, so that a stopped node's port stays free for its restart.
const PORTS: Range<u16> = 10_240..32_000;

/// How many ports a process reserves at once.
const BLOCK_PORTS: u16 = 64;

static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts { locks: Vec::new(), unused: 0..0 });

/// The blocks of ports that only this process gives out. It gives out each port once, because a stopped node needs its
/// port after its restart.
struct ReservedPorts {
    /// A UDP socket on the first port of each block, which tells other processes that the block is reserved.
    locks: Vec<UdpSocket>,
    /// The rest of the newest block.
    unused: Range<u16>,
}

/// Finds `count` ports that nobody listens on now, and that no running process has got from this function.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let mut ports = Vec::new();
    while ports.len() < count {
        match reserved.unused.find(|port| is_free(*port)) {
            Some(port) => ports.push(port),
            None => reserved.add_block()?,
        }
    }
    Ok(ports)
}

impl ReservedPorts {
    /// Reserves another block. The search begins at a random one.
    fn add_block(&mut self) -> Result<()> {
        let blocks = (PORTS.end - PORTS.start) / BLOCK_PORTS;
        let random = u16::try_from(RandomState::new().hash_one(std::process::id()) % u64::from(blocks))?;
        let mut starts = (random..blocks).chain(0..random).map(|block| PORTS.start + block * BLOCK_PORTS);
        let found = starts.find_map(|start| Some((start, UdpSocket::bind((Ipv4Addr::LOCALHOST, start)).ok()?)));
        let (start, lock) = found.context("too many ports of 127.0.0.1 are taken")?;
        self.locks.push(lock);
        // A server with HTTP/3 also needs its port for UDP, so nobody gets the port of the lock.
        self.unused = start + 1..start + BLOCK_PORTS;
        Ok(())
    }
}

/// Whether nobody listens on a port of 127.0.0.1 now. The probe itself doesn't listen: a child that another thread is
/// starting has a copy of the socket until its `exec`, and would block the port.
fn is_free(port: u16) -> bool {
    TcpSocket::new_v4().is_ok_and(|socket| {
        socket.set_reuseaddr(true).is_ok() && socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
    })
}

/// The client and peer port of each node: 7101, 7102, … and 7201, 7202, …, so that the addresses are the same at each
/// start. If one of them is taken, uses 8101, … and 8201, …, and so on.
pub(crate) fn stable_ports(nodes: u16) -> Result<Vec<[u16; 2]>> {
    let mut all =
        (7..32).map(|thousand| (1..=nodes).map(move |n| [thousand * 1_000 + 100 + n, thousand * 1_000 + 200 + n]));
    let free = all.find(|ports| ports.clone().flatten().all(is_free));
    Ok(free.context("too many ports of 127.0.0.1 are taken")?.collect())
}
