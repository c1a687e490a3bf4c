//! Calls of the service `tally` over HTTP/1.1, as browsers and the generated clients make them.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use replicator_client::Consistency;
use replicator_cluster::Cluster;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

use super::{Figures, cpu_us_each};
use crate::{
    bench::load::{Load, LoadClient, LoadMeasurement, Work, run_clients},
    random::SeededRandom,
};

const CLIENTS: usize = 256;
/// The longest time for the calls that store keys before the measurement.
const STORING_SECONDS_MAX: f64 = 600.0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Plain,
    WithKey,
    /// The method returns an error.
    Failing,
}

/// A client with its own connection and counter.
pub(super) struct HttpCaller {
    connection: BufReader<TcpStream>,
    address: String,
    number: u64,
    kind: CallKind,
    random: SeededRandom,
}

impl HttpCaller {
    pub(super) async fn connect_all(address: &str, count: usize) -> anyhow::Result<Vec<Self>> {
        let mut callers = Vec::new();
        for number in 0..count as u64 {
            let connection = BufReader::new(TcpStream::connect(address).await?);
            let random = SeededRandom::new(number, 0);
            callers.push(Self { connection, address: address.to_owned(), number, kind: CallKind::Plain, random });
        }
        Ok(callers)
    }

    /// Adds to a counter. Fails unless the answer has the status `expected`.
    async fn add(&mut self, name: &str, amount: i64, expected: &str) -> anyhow::Result<()> {
        let key = match self.kind {
            CallKind::WithKey => format!("idempotency-key: {:016x}{:016x}\r\n", self.random.next(), self.number),
            CallKind::Plain | CallKind::Failing => String::new(),
        };
        let body = format!(r#"{{"name":"{name}","amount":{amount}}}"#);
        let (host, length) = (&self.address, body.len());
        let call = format!("POST /v1/call/add HTTP/1.1\r\nhost: {host}\r\n{key}content-length: {length}\r\n\r\n{body}");
        self.connection.write_all(call.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.connection.read_line(&mut head).await? > 0, "the node has closed the connection");
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.context("an answer has no length")?];
        self.connection.read_exact(&mut body).await?;
        ensure!(head.split(' ').nth(1) == Some(expected), "the node answered {}", String::from_utf8_lossy(&body));
        Ok(())
    }
}

impl LoadClient for HttpCaller {
    async fn ask(&mut self, _: Option<Consistency>) -> Result<(), String> {
        let (name, expected) = match self.kind {
            CallKind::Failing => ("full".to_owned(), "409"),
            CallKind::Plain | CallKind::WithKey => (self.number.to_string(), "200"),
        };
        self.add(&name, 1, expected).await.map_err(|error| error.to_string())
    }
}

pub(super) async fn measure(cluster: &Cluster, primary: usize, keys: u64, seconds: f64) -> anyhow::Result<Figures> {
    let mut callers = HttpCaller::connect_all(&cluster[primary].client_address, CLIENTS).await?;
    callers[0].add("full", i64::MAX, "200").await?;
    let mut run = async |load: &Load, kind| -> anyhow::Result<LoadMeasurement> {
        callers.iter_mut().for_each(|caller| caller.kind = kind);
        let measured;
        (measured, callers) = run_clients(load, std::mem::take(&mut callers), Arc::default()).await?;
        Ok(measured)
    };
    let load = Load { servers: cluster.pids(), ..Load::new(CLIENTS, seconds, Work::Bytes(0)) };
    run(&Load { requests: Some(keys), seconds: STORING_SECONDS_MAX, ..load.clone() }, CallKind::WithKey).await?;
    let plain = cpu_us_each(&run(&load, CallKind::Plain).await?)?;
    let mut figures = vec![(format!("HTTP call, {CLIENTS} clients: CPU of the nodes"), "us each", plain)];
    for (what, kind) in [("with a key", CallKind::WithKey), ("that fails", CallKind::Failing)] {
        let cpu_us = cpu_us_each(&run(&load, kind).await?)?;
        figures.push((format!("HTTP call {what}: CPU of the nodes"), "us each", cpu_us));
        figures.push((format!("HTTP call {what}: compared with a plain one"), "times", cpu_us / plain));
    }
    Ok(figures)
}
