//! Cuts the links between nodes, while clients can still reach all nodes. Uses the kernel's packet filter, which needs
//! root.
//!
//! All nodes have the address 127.0.0.1 and call peers from any port, so addresses don't distinguish them. Each node
//! therefore runs with a group id of its own, and the filter records for each new connection which group opened it. The
//! two ports of a packet then determine its sender and receiver. Packets of a cut link are dropped when they arrive.
//! The sender's kernel repeats them at growing intervals, as with an unplugged cable.

use std::{
    fmt::Write as _,
    fs,
    io::Write as _,
    process::{Command, Stdio, id},
    sync::atomic::{AtomicU32, Ordering},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

/// Beginning of the names of all our tables. The process id and a number follow.
const TABLES: &str = "replicator_links_";
/// Group id of the first node. Rules check it together with the cluster's ports, so other processes may have it too.
const FIRST_GROUP: u32 = 61_000;
/// Number of the next table of this process.
static NUMBER: AtomicU32 = AtomicU32::new(0);

/// The links between the nodes of a cluster, by the nodes' indexes. None is cut at first, and dropping this heals all
/// of them.
#[derive(Debug)]
pub struct Links {
    table: String,
    peer_ports: Vec<u16>,
}

impl Links {
    /// Prepares the filter for nodes that listen for peers at these ports. They must start afterwards, each in its
    /// [`Links::group`].
    pub(crate) fn new(peer_ports: Vec<u16>) -> Result<Self> {
        remove_stale_tables()?;
        let table = format!("{TABLES}{}_{}", id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        nft(&rules(&table, &peer_ports))?;
        Ok(Self { table, peer_ports })
    }

    /// The group id with which a node must run.
    pub(crate) fn group(index: usize) -> u32 {
        FIRST_GROUP + u32::try_from(index).expect("a cluster has few nodes")
    }

    /// Drops all further packets from the first node of each pair to the second.
    pub fn cut(&self, pairs: &[(usize, usize)]) -> Result<()> {
        let Self { table, peer_ports } = self;
        let mut orders = String::new();
        for &(from, to) in pairs {
            // Marks are node indexes plus 1, because 0 marks all other packets.
            writeln!(orders, "add element inet {table} to_listener {{ {} . {} }}", from + 1, peer_ports[to])?;
            writeln!(orders, "add element inet {table} to_caller {{ {} . {} }}", peer_ports[from], to + 1)?;
        }
        nft(&orders)
    }

    pub fn heal(&self) -> Result<()> {
        let table = &self.table;
        nft(&format!("flush set inet {table} to_listener\nflush set inet {table} to_caller\n"))
    }

    /// How many packets were dropped so far.
    pub fn packets_lost(&self) -> Result<u64> {
        let told = output(&["-j", "list", "counter", "inet", &self.table, "lost"])?;
        let told: Value = serde_json::from_str(&told).context("nft printed no JSON")?;
        let counters = told["nftables"].as_array().into_iter().flatten();
        let packets = counters.filter_map(|object| object["counter"]["packets"].as_u64()).next();
        packets.with_context(|| format!("no counter in {told}"))
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        if let Err(error) = nft(&format!("delete table inet {}\n", self.table)) {
            eprintln!("remove it by hand, with `nft delete table inet {}`: {error:#}", self.table);
        }
    }
}

fn rules(table: &str, peer_ports: &[u16]) -> String {
    let ports = peer_ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    let first_packet = format!("    oifname lo tcp dport {{ {ports} }} tcp flags & (syn | ack) == syn");
    // Deletes old elements first: ports are used again by other processes, and an update wouldn't change the mark.
    let mut callers = format!("{first_packet} delete @callers {{ tcp sport . tcp dport : 0 }}\n");
    for index in 0..peer_ports.len() {
        let (group, mark) = (Links::group(index), index + 1);
        callers += &format!("{first_packet} meta skgid {group} update @callers {{ tcp sport . tcp dport : {mark} }}\n");
    }
    format!(
        "table inet {table} {{
  counter lost {{ }}
  map callers {{ type inet_service . inet_service : mark; flags dynamic; size 65535; }}
  set to_listener {{ type mark . inet_service; }}
  set to_caller {{ type inet_service . mark; }}
  chain sent {{
    type filter hook output priority filter; policy accept;
{callers}  }}
  chain received {{
    type filter hook input priority filter; policy accept;
    iifname lo tcp dport {{ {ports} }} meta mark set tcp sport . tcp dport map @callers meta mark . tcp dport @to_listener counter name lost drop
    iifname lo tcp sport {{ {ports} }} meta mark set tcp dport . tcp sport map @callers tcp sport . meta mark @to_caller counter name lost drop
  }}
}}
"
    )
}

/// Removes tables of killed processes.
fn remove_stale_tables() -> Result<()> {
    let told = output(&["-j", "list", "tables"])?;
    let told: Value = serde_json::from_str(&told).context("nft printed no JSON")?;
    let names = told["nftables"].as_array().into_iter().flatten().filter_map(|object| object["table"]["name"].as_str());
    for name in names {
        let owner = name.strip_prefix(TABLES).and_then(|rest| rest.split('_').next()?.parse::<u32>().ok());
        if owner.is_some_and(|pid| !fs::exists(format!("/proc/{pid}")).unwrap_or(true)) {
            // Another test may have deleted the table meanwhile, and only one that exists can be deleted.
            nft(&format!("add table inet {name}\ndelete table inet {name}\n"))?;
        }
    }
    Ok(())
}

const MISSING: &str = "can't run nft, of the package nftables";

/// Runs nft commands, all of them or none.
fn nft(orders: &str) -> Result<()> {
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context(MISSING)?;
    child.stdin.take().context("nft has no standard input")?.write_all(orders.as_bytes())?;
    let ended = child.wait_with_output()?;
    ensure!(ended.status.success(), "nft refused {orders:?}: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(())
}

fn output(args: &[&str]) -> Result<String> {
    let ended = Command::new("nft").args(args).output().context(MISSING)?;
    if !ended.status.success() {
        bail!("nft {}: {} (`make faults` must run as root)", args.join(" "), String::from_utf8_lossy(&ended.stderr));
    }
    Ok(String::from_utf8(ended.stdout)?)
}
