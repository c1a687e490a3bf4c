//! A chat on Valkey: a stream for each recipient, and a hash of its listeners' read marks.
//!
//! Each write is followed by `WAIT` for one of two replicas. With `appendfsync always`, a replica acknowledges after its
//! fsync. `WAITAOF` would guarantee that, but lets a lone writer wait for up to a second.

mod connection;

use std::{fs, mem, path::Path, process::Command};

use anyhow::{Result, ensure};
use replicator_cluster::{free_ports, wait_until};
use tokio::time::Instant;

use self::connection::Connection;
use super::system::{Recipient, System, User};
use crate::bench::against::processes::{Processes, find_program};

pub(super) const PROGRAM: &str = "valkey-server";

/// Each write is synced to the append-only file, which is never rewritten. There are no snapshots.
const SETTINGS: &str = r#"
bind 127.0.0.1
save ""
appendonly yes
appendfsync always
auto-aof-rewrite-percentage 0
repl-diskless-sync-delay 0
maxclients 12000
"#;
const WAIT_FOR_REPLICA: &[&str] = &["WAIT", "1", "0"];
/// The number of values of a stream's entry in a reply: its id, `from`, the sender, `text`, and the text.
const ENTRY_VALUES: usize = 5;

/// A primary and two replicas, which are killed on drop.
pub(super) struct Valkey {
    servers: Processes,
    /// The primary's port.
    port: u16,
}

impl Valkey {
    pub(super) async fn start(dir: &Path) -> Result<Self> {
        let (ports, mut servers) = (free_ports(3)?, Processes::default());
        for (index, port) in ports.iter().enumerate() {
            let folder = dir.join(format!("n{index}"));
            let role = if index == 0 { String::new() } else { format!("replicaof 127.0.0.1 {}\n", ports[0]) };
            fs::create_dir_all(&folder)?;
            fs::write(folder.join("valkey.conf"), format!("{SETTINGS}port {port}\n{role}"))?;
            let mut command = Command::new(find_program(PROGRAM)?);
            servers.start(command.arg("valkey.conf").current_dir(&folder), &folder.join("log"))?;
        }
        wait_until("Valkey's replicas sync a write", async || check_replicas(ports[0]).await).await?;
        Ok(Self { servers, port: ports[0] })
    }
}

async fn check_replicas(port: u16) -> Result<()> {
    let mut primary = Connection::open(port).await?;
    primary.send(&[&["SET", "ready", "1"], &["WAITAOF", "1", "2", "500"]]).await?;
    primary.read_reply().await?;
    let synced = primary.read_reply().await?;
    ensure!(synced == ["1", "2"], "the numbers of primaries and replicas that have synced are {synced:?}");
    Ok(())
}

impl System for Valkey {
    type User = ValkeyUser;

    fn pids(&self) -> Vec<u32> {
        self.servers.pids()
    }

    async fn connect(&self, number: usize) -> Result<ValkeyUser> {
        let (connection, name) = (Connection::open(self.port).await?, Recipient::User(number).to_string());
        Ok(ValkeyUser { connection, name, stream: String::new(), last_id: String::new(), is_reading: false })
    }
}

pub(super) struct ValkeyUser {
    connection: Connection,
    name: String,
    /// The key of the stream that the user listens to.
    stream: String,
    /// The id of the last received entry of `stream`.
    last_id: String,
    /// Whether an `XREAD` is in flight.
    is_reading: bool,
}

impl ValkeyUser {
    /// Reads the replies to a write and to its `WAIT`.
    async fn confirm_write(&mut self) -> Result<()> {
        self.connection.read_reply().await?;
        ensure!(self.connection.read_reply().await? != ["0"], "no replica has acknowledged a write");
        Ok(())
    }
}

/// Returns the command that waits for the entries after `last_id`. A `timeout_ms` of 0 means no timeout.
const fn read_command<'a>(stream: &'a str, last_id: &'a str, timeout_ms: &'a str) -> [&'a str; 8] {
    ["XREAD", "COUNT", "1000", "BLOCK", timeout_ms, "STREAMS", stream, last_id]
}

impl User for ValkeyUser {
    async fn send(&mut self, to: Recipient, text: String) -> Result<()> {
        let add = ["XADD", &to.to_string(), "*", "from", &self.name, "text", &text];
        self.connection.send(&[&add, WAIT_FOR_REPLICA]).await?;
        self.confirm_write().await
    }

    async fn listen(&mut self, recipient: Recipient, _: bool) -> Result<()> {
        self.stream = recipient.to_string();
        self.connection.send(&[&["XREVRANGE", &self.stream, "+", "-", "COUNT", "1"]]).await?;
        self.last_id = self.connection.read_reply().await?.into_iter().next().unwrap_or_else(|| "0".to_owned());
        Ok(())
    }

    async fn receive(&mut self, until: Option<Instant>) -> Result<Vec<String>> {
        if !mem::take(&mut self.is_reading) {
            let timeout_ms = until.map_or(0, |until| until.duration_since(Instant::now()).as_millis() + 1);
            self.connection.send(&[&read_command(&self.stream, &self.last_id, &timeout_ms.to_string())]).await?;
        }
        // The reply begins with the stream's key, unless it is the null of a timeout.
        let mut reply = self.connection.read_reply().await?;
        let (entries, _) = reply.get_mut(1..).unwrap_or_default().as_chunks_mut::<ENTRY_VALUES>();
        if let Some([id, ..]) = entries.last_mut() {
            self.last_id = mem::take(id);
        }
        Ok(entries.iter_mut().map(|[.., text]| mem::take(text)).collect())
    }

    /// Pipelines the next `XREAD` behind the mark, which saves the server a read from the socket.
    async fn mark(&mut self) -> Result<()> {
        let mark = ["HSET", &format!("read-{}", self.stream), &self.name, &self.last_id];
        self.connection.send(&[&mark, WAIT_FOR_REPLICA, &read_command(&self.stream, &self.last_id, "0")]).await?;
        self.is_reading = true;
        self.confirm_write().await
    }
}
