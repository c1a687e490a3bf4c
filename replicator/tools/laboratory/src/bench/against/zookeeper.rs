//! A three-node ZooKeeper ensemble, and a load that reads and writes random znodes.
//!
//! A quorum syncs each write before it is acknowledged. Each read follows a `sync`, so that it sees all earlier writes,
//! but the leader doesn't confirm its leadership with a quorum.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::{anyhow, bail, ensure};
use bytes::{Buf as _, BufMut as _, BytesMut};
use futures::future::{LocalBoxFuture, try_join_all};
use replicator_cluster::{free_ports, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    OtherSystem,
    pipeline::{self, Message, PipelinedConnection},
    processes::{Processes, find_program},
};
use crate::{
    bench::load::{Load, LoadMeasurement, Requests},
    random::SeededRandom,
};

/// ZooKeeper opcodes.
const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;

/// The xid (request id) of requests whose response is awaited. The server echoes it.
const WANTED: i32 = 1;
/// The xid of requests whose response is discarded.
const IGNORED: i32 = 2;

/// Number of keys. Each is created before the load.
const KEYS: usize = 1_000;
/// Number of znodes that are created concurrently.
const CREATIONS: usize = 100;

/// Requested ZooKeeper session timeout.
const SESSION_MS: i32 = 30_000;

pub(super) struct Zookeeper {
    nodes: Processes,
    /// The leader's client port.
    leader: u16,
}

impl Zookeeper {
    pub(super) async fn start(dir: &Path) -> anyhow::Result<Self> {
        let ports = free_ports(9)?;
        let members: String = (0..3)
            .map(|node| format!("server.{}=127.0.0.1:{}:{}\n", node + 1, ports[node + 3], ports[node + 6]))
            .collect();
        let mut nodes = Processes::default();
        for (node, port) in ports[..3].iter().enumerate() {
            let data = dir.join(format!("n{node}"));
            fs::create_dir_all(&data)?;
            fs::write(data.join("myid"), (node + 1).to_string())?;
            let file = dir.join(format!("n{node}.cfg"));
            let config = format!(
                "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\nmaxClientCnxns=0\n\
                 dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\n{members}",
                data.display()
            );
            fs::write(&file, config)?;
            let mut command = Command::new(find_program("zkServer.sh")?);
            // Disable JMX, which would listen on all interfaces.
            command.arg("start-foreground").arg(&file).env("JMXDISABLE", "true");
            nodes.start(&mut command, &dir.join(format!("n{node}.log")))?;
        }
        let leader = wait_until("ZooKeeper has a leader", async || find_leader(&ports[..3]).await).await?;
        let connection = connect(leader).await?;
        for first in (0..KEYS).step_by(CREATIONS) {
            let creations = (first..first + CREATIONS).map(|key| connection.ask(create(key)));
            try_join_all(creations).await.map_err(|error| anyhow!("can't create the keys: {error}"))?;
        }
        Ok(Self { nodes, leader })
    }
}

/// Sends the `srvr` command to each node, and returns the leader's client port.
async fn find_leader(ports: &[u16]) -> anyhow::Result<u16> {
    for port in ports {
        let mut stream = TcpStream::connect(("127.0.0.1", *port)).await?;
        stream.write_all(b"srvr").await?;
        let mut state = String::new();
        stream.read_to_string(&mut state).await?;
        if state.lines().any(|line| line == "Mode: leader") {
            return Ok(*port);
        }
    }
    bail!("none yet")
}

/// Opens a session.
async fn connect(port: u16) -> anyhow::Result<PipelinedConnection> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    // `ConnectRequest`: protocol version 0, last zxid 0, timeout, session id 0, empty password, and read-only off.
    let mut hello = Vec::new();
    hello.put_i32(0);
    hello.put_i64(0);
    hello.put_i32(SESSION_MS);
    hello.put_i64(0);
    put_bytes(&mut hello, &[0; 16]);
    hello.put_u8(0);
    stream.write_all(&framed(&hello)).await?;
    let answer_bytes = stream.read_u32().await?;
    let mut answer = vec![0; answer_bytes as usize];
    stream.read_exact(&mut answer).await?;
    ensure!(answer.len() >= 8 && answer[4..8] != [0; 4], "ZooKeeper refuses a session");
    Ok(PipelinedConnection::new(stream, BytesMut::new(), decode))
}

/// Prefixes `message` with its length as a big-endian u32.
fn framed(message: &[u8]) -> Vec<u8> {
    let mut framed = Vec::with_capacity(4 + message.len());
    put_bytes(&mut framed, message);
    framed
}

fn put_bytes(buffer: &mut Vec<u8>, bytes: &[u8]) {
    buffer.put_u32(u32::try_from(bytes.len()).expect("requests are small"));
    buffer.put_slice(bytes);
}

/// Encodes the start of a request: the xid `number`, the opcode `kind`, and the path `/k{key}`.
fn request(number: i32, kind: i32, key: usize) -> Vec<u8> {
    let mut request = Vec::new();
    request.put_i32(number);
    request.put_i32(kind);
    put_bytes(&mut request, format!("/k{key}").as_bytes());
    request
}

/// Encodes a request that creates the znode for `key`, with an open ACL.
fn create(key: usize) -> Vec<u8> {
    let mut create = request(WANTED, CREATE, key);
    put_bytes(&mut create, b"");
    create.put_u32(1); // One ACL entry.
    create.put_u32(31); // All permissions.
    put_bytes(&mut create, b"world");
    put_bytes(&mut create, b"anyone");
    create.put_u32(0); // Persistent.
    framed(&create)
}

fn write(key: usize, value: &[u8]) -> Vec<u8> {
    let mut write = request(WANTED, SET_DATA, key);
    put_bytes(&mut write, value);
    write.put_i32(-1); // Replaces any version.
    framed(&write)
}

fn read(key: usize) -> Vec<u8> {
    let mut read = request(WANTED, GET_DATA, key);
    read.put_u8(0); // No watch.
    [framed(&request(IGNORED, SYNC, key)), framed(&read)].concat()
}

/// Decodes a response frame: length, xid, zxid, error code and result. Returns `None` if the frame is incomplete.
fn decode(received: &mut BytesMut) -> Option<Message> {
    let bytes = received.get(..4)?.get_u32() as usize;
    if received.len() < 4 + bytes {
        return None;
    }
    received.advance(4);
    let mut answer = received.split_to(bytes).freeze();
    if answer.len() < 16 || answer.get_i32() != WANTED {
        return Some(Message::Notice);
    }
    answer.advance(8);
    Some(Message::Answer(match answer.get_i32() {
        0 => Ok(answer),
        code => Err(format!("ZooKeeper's error {code}")),
    }))
}

impl OtherSystem for Zookeeper {
    fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        let value = Requests::new(load.work, "", 0).next(false);
        let requests = move |client, _| {
            let (value, mut random) = (value.clone(), SeededRandom::new(client as u64, 0));
            move |query| {
                let key = random.below(KEYS);
                if query { read(key) } else { write(key, &value) }
            }
        };
        Box::pin(pipeline::run(load, done, async |_| connect(self.leader).await, requests))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn answer(number: i32, error: i32, result: &[u8]) -> Vec<u8> {
        let mut answer = Vec::new();
        answer.put_i32(number);
        answer.put_i64(7);
        answer.put_i32(error);
        answer.put_slice(result);
        framed(&answer)
    }

    #[test]
    fn answers_to_syncs_are_ignored() {
        let mut received = BytesMut::new();
        received.extend_from_slice(&[answer(IGNORED, 0, b"/k1"), answer(WANTED, 0, b"value")].concat());
        let last = received.split_off(received.len() - 1);
        assert_eq!(decode(&mut received), Some(Message::Notice));
        assert_eq!(decode(&mut received), None);
        received.unsplit(last);
        assert_eq!(decode(&mut received), Some(Message::Answer(Ok(Bytes::from("value")))));
        assert_eq!(decode(&mut received), None);
    }

    #[test]
    fn error_code_is_an_error() {
        let mut received = BytesMut::from(answer(WANTED, -101, b"").as_slice());
        assert_eq!(decode(&mut received), Some(Message::Answer(Err("ZooKeeper's error -101".to_owned()))));
    }

    #[test]
    fn read_follows_a_sync() {
        let read = read(7);
        let sync = b"\0\0\0\x0f\0\0\0\x02\0\0\0\x09\0\0\0\x03/k7";
        assert_eq!(read.strip_prefix(sync), Some(&b"\0\0\0\x10\0\0\0\x01\0\0\0\x04\0\0\0\x03/k7\0"[..]));
    }
}
