//! Requests of a module to another server, while the nodes that send them die.

#[path = "fetches/held.rs"]
mod held;
#[path = "fetches/mails.rs"]
mod mails;
#[path = "fetches/secure.rs"]
mod secure;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, module, read_http_request, scenario, wait_until};
use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// How often the primary is killed in each phase.
const ROUNDS: &str = "REPLICATOR_FETCH_ROUNDS";

/// When the primary is killed: before the server gets the request, while the server works on it, or after the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Before,
    During,
    After,
}

/// A server on loopback to which a module sends tickets.
struct TicketServer {
    url: String,
    phase: watch::Sender<Phase>,
    state: Arc<Mutex<ServerState>>,
}

#[derive(Default)]
struct ServerState {
    /// The idempotency keys of the requests for each seat.
    keys: BTreeMap<String, BTreeSet<String>>,
    /// How many requests the server has read. Those of [`Phase::After`] are counted once they are answered.
    requests: usize,
}

impl TicketServer {
    async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/tickets?key={{secret:mail}}", listener.local_addr()?);
        let (state, phase) = (Arc::<Mutex<ServerState>>::default(), watch::Sender::new(Phase::After));
        let (served, phases) = (state.clone(), phase.subscribe());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(stream, phases.clone(), served.clone()));
            }
        });
        Ok(Self { url, phase, state })
    }

    fn keys(&self) -> BTreeMap<String, BTreeSet<String>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).keys.clone()
    }

    fn requests(&self) -> usize {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).requests
    }
}

/// Handles a connection from a node. Reads no request in [`Phase::Before`], and answers requests only in
/// [`Phase::After`].
async fn answer(
    mut stream: TcpStream,
    mut phases: watch::Receiver<Phase>,
    state: Arc<Mutex<ServerState>>,
) -> Result<()> {
    let state = || state.lock().unwrap_or_else(PoisonError::into_inner);
    if *phases.borrow() == Phase::Before {
        return Ok(());
    }
    let (head, body) = read_http_request(&mut stream).await?;
    ensure!(head.starts_with("POST /tickets?key=s3cret "), "the secret is missing: {head}");
    let ticket: Value = serde_json::from_str(&body)?;
    let key = head.lines().find_map(|line| line.strip_prefix("idempotency-key: ")).context("no key")?.to_owned();
    let seat = ticket["seat"].as_str().context("no seat")?.to_owned();
    state().keys.entry(seat).or_default().insert(key);
    let phase = *phases.borrow();
    if phase == Phase::After {
        stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}").await?;
    }
    state().requests += 1;
    if phase == Phase::During {
        phases.wait_for(|phase| *phase != Phase::During).await?;
    }
    Ok(())
}

/// Books a seat and pays for it. Then waits until the server has the request, unless it takes none in this phase.
async fn order_ticket(cluster: &Cluster, server: &TicketServer, phase: Phase, seat: &str) -> Result<()> {
    let booked = cluster.replicator(&["call", "book", seat, "ann"]).await?.exits(0)?.json()?;
    let code = booked["code"].as_str().context("no code")?.to_owned();
    let before = server.requests();
    server.phase.send_replace(phase);
    cluster.replicator(&["call", "pay", seat, &code]).await?.exits(0)?;
    if phase == Phase::Before {
        return Ok(());
    }
    wait_until("the server has the request", async || {
        ensure!(server.requests() > before, "it has none for {seat}");
        Ok(())
    })
    .await
}

#[test]
fn method_gets_one_answer_however_often_the_primary_dies() {
    scenario(async |s| {
        let rounds: u32 = env::var(ROUNDS).map_or(Ok(1), |rounds| rounds.parse())?;
        s.may_take(rounds);
        let deaths = 3 * rounds as usize;
        let server = TicketServer::start().await?;
        let (host, secret) = (server.url.split('/').nth(2).context("no host")?, s.file("secret", "s3cret")?);
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let mut cluster = s.prepare_with(3, 0, &settings).await?;
        cluster.start_all().await?;
        let config = s.file("hall.json", json!({ "ticket_url": server.url }).to_string())?.display().to_string();
        cluster.init(&module("hall"), &["--app-config", &config]).await?;

        let phases = [Phase::Before, Phase::During, Phase::After].into_iter().cycle().take(deaths);
        for (sent, phase) in phases.enumerate() {
            let seat = format!("{}-{}", sent / 10 + 1, sent % 10 + 1);
            let primary = cluster.wait_primary().await?;
            order_ticket(&cluster, &server, phase, &seat).await?;
            cluster[primary].kill()?;
            server.phase.send_replace(Phase::After);
            wait_until("the method has the answer", async || {
                let told = cluster.replicator(&["query", "tickets_sent"]).await?.exits(0)?.stdout;
                ensure!(told.trim() == (sent + 1).to_string(), "{told} tickets were sent, after {seat}");
                Ok(())
            })
            .await?;
            cluster.restart(primary).await?;
        }
        let (keys, requests) = (server.keys(), server.requests());
        let distinct: BTreeSet<&String> = keys.values().flatten().collect();
        ensure!(keys.len() == deaths && distinct.len() == keys.len(), "not one key for each ticket: {keys:?}");
        println!("{} tickets, {requests} requests, {} keys", keys.len(), distinct.len());

        order_ticket(&cluster, &server, Phase::During, "100-1").await?;
        let fetches = wait_until("the request is listed", async || {
            let fetches = cluster.replicator(&["fetches", "-o", "json"]).await?.exits(0)?.json()?;
            ensure!(fetches["fetches"][0]["url"] == server.url, "the request isn't listed: {fetches}");
            Ok(fetches)
        })
        .await?;
        let id = fetches["fetches"][0]["fetch_id"].as_str().context("no id")?;
        cluster.replicator(&["fetches", "--give-up", id]).await?.exits(0)?;
        wait_until("no request is pending", async || {
            let left = cluster.replicator(&["fetches"]).await?.exits(0)?.stdout;
            ensure!(left.contains("no request is waiting"), "{left}");
            Ok(())
        })
        .await?;

        // The answers are in the log, so a replay needs no server.
        cluster.verify().await?;
        let told = cluster.client()?.status(&cluster[0].client_address, true).await?;
        cluster.stop().await;
        let url = server.url.clone();
        drop(server);
        let (folder, at) = (cluster[0].data_dir.display().to_string(), told.applied_log_index.to_string());
        let replay = ["replay", &folder, "--until", &at, "--to-end", "-o", "json"];
        let replayed = cluster.replicator(&replay).await?.exits(0)?.json()?;
        ensure!(replayed["state_hash"] == format!("{:016x}", told.state_hash), "{replayed}");
        let list = ["log", "requests", "--data-dir", &folder, "--to-end", "--method", "$fetch", "-o", "json"];
        let listed = cluster.replicator(&list).await?.exits(0)?.json()?;
        let (answered, given_up) = (&listed["requests"][0], &listed["requests"][deaths]);
        ensure!(answered["arguments"]["url"] == url && answered["answer"]["status"] == 200, "{listed}");
        ensure!(given_up["outcome"] == "failed", "{listed}");
        Ok(())
    });
}
