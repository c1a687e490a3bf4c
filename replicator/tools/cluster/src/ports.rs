//! Finds free ports of 127.0.0.1 for the nodes of a cluster.

use std::{
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result};
use tokio::net::TcpSocket;

/// A range below the kernel's ephemeral ports, so that no outgoing connection takes a stopped node's port before it
/// restarts.
const PORTS: Range<u16> = 10_240..32_000;

/// How many ports a process reserves at once.
const BLOCK_PORTS: u16 = 64;

static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts { locks: Vec::new(), unused: 0..0 });

/// Blocks of ports that this process has reserved. Each port is allocated only once, because a stopped node needs its
/// port again on restart.
struct ReservedPorts {
    /// A UDP socket bound to the first port of each block, which acts as a cross-process lock on the block.
    locks: Vec<UdpSocket>,
    /// The unallocated ports of the newest block.
    unused: Range<u16>,
}

/// Allocates `count` ports that have no listener, and that this function hasn't returned in any live process.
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
    /// Reserves another block of ports, searching from a random block.
    fn add_block(&mut self) -> Result<()> {
        let blocks = (PORTS.end - PORTS.start) / BLOCK_PORTS;
        let random = u16::try_from(RandomState::new().hash_one(std::process::id()) % u64::from(blocks))?;
        let mut starts = (random..blocks).chain(0..random).map(|block| PORTS.start + block * BLOCK_PORTS);
        let found = starts.find_map(|start| Some((start, UdpSocket::bind((Ipv4Addr::LOCALHOST, start)).ok()?)));
        let (start, lock) = found.context("too many ports of 127.0.0.1 are taken")?;
        self.locks.push(lock);
        // Skip the lock's own port, because an HTTP/3 server also binds its port for UDP.
        self.unused = start + 1..start + BLOCK_PORTS;
        Ok(())
    }
}

/// Returns true if `port` has no listener on 127.0.0.1. Binds without listening: a child that another thread is
/// spawning inherits the socket until its `exec`, and a listening copy would block the port.
fn is_free(port: u16) -> bool {
    TcpSocket::new_v4().is_ok_and(|socket| {
        socket.set_reuseaddr(true).is_ok() && socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
    })
}

/// Returns fixed `[client, peer]` ports for each node: `[7101, 7201]`, `[7102, 7202]`, …. If any is taken, tries
/// `[8101, 8201]`, …, and so on.
pub(crate) fn stable_ports(nodes: u16) -> Result<Vec<[u16; 2]>> {
    let mut all =
        (7..32).map(|thousand| (1..=nodes).map(move |n| [thousand * 1_000 + 100 + n, thousand * 1_000 + 200 + n]));
    let free = all.find(|ports| ports.clone().flatten().all(is_free));
    Ok(free.context("too many ports of 127.0.0.1 are taken")?.collect())
}
