//! Calls of the service `tally` over HTTP/1.1, as browsers and the generated clients make them.

use std::sync::Arc;

use anyhow::ensure;
use replicator_bench::{
    load::{LoadClient, LoadMeasurement, run_clients},
    random::SeededRandom,
};
use replicator_client::Consistency;
use replicator_cluster::Cluster;

use super::{Figures, cpu_us_each};
use crate::bench::{
    http::HttpConnection,
    work::{Load, Work},
};

const CLIENTS: usize = 256;
/// Time limit for the setup phase that stores idempotency keys.
const STORING_SECONDS_MAX: f64 = 600.0;
/// The headers that Chrome sends with a generated client's call, except `Origin`, `Referer`, cookies and the
/// idempotency key.
const BROWSER_HEADERS: &str = "Connection: keep-alive\r\n\
    sec-ch-ua-platform: \"Windows\"\r\n\
    User-Agent: Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36\r\n\
    sec-ch-ua: \"Chromium\";v=\"140\", \"Not=A?Brand\";v=\"24\", \"Google Chrome\";v=\"140\"\r\n\
    content-type: application/json\r\n\
    heartbeats: 1\r\n\
    sec-ch-ua-mobile: ?0\r\n\
    Accept: */*\r\n\
    Sec-Fetch-Site: same-origin\r\n\
    Sec-Fetch-Mode: cors\r\n\
    Sec-Fetch-Dest: empty\r\n\
    Accept-Encoding: gzip, deflate, br, zstd\r\n\
    Accept-Language: en-US,en;q=0.9\r\n";

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Plain,
    WithKey,
    /// A call whose method returns an error.
    Failing,
    /// A call with browser headers and a login cookie.
    FromPage,
    FromPageWithKey,
}

/// An HTTP/1.1 client with its own connection, which increments its own counter in the `tally` service.
pub(super) struct HttpCaller {
    connection: HttpConnection,
    number: u64,
    kind: CallKind,
    random: SeededRandom,
    /// Browser headers and login cookies for `FromPage` calls. Empty before `log_in`.
    page_headers: String,
}

impl HttpCaller {
    pub(super) async fn connect_all(address: &str, count: usize) -> anyhow::Result<Vec<Self>> {
        let mut callers = Vec::new();
        for number in 0..count as u64 {
            let connection = HttpConnection::open(address).await?;
            let random = SeededRandom::new(number, 0);
            callers.push(Self { connection, number, kind: CallKind::Plain, random, page_headers: String::new() });
        }
        Ok(callers)
    }

    /// Logs in like a web page, and checks that the node authenticates the resulting cookies.
    async fn log_in(&mut self) -> anyhow::Result<()> {
        let page = format!("{BROWSER_HEADERS}Origin: http://{0}\r\nReferer: http://{0}/\r\n", self.connection.address);
        let (head, user) = self.connection.send("POST /v1/login", &page, "{}", "200").await?;
        let cookies = head.lines().filter_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        let cookies = cookies.collect::<Vec<_>>().join("; ");
        let headers = format!("{page}Cookie: {cookies}\r\n");
        let (_, known) = self.connection.send("GET /v1/user", &headers, "", "200").await?;
        ensure!(known == user, "the node doesn't accept the login that it has created");
        self.page_headers = headers;
        Ok(())
    }

    /// Adds `amount` to the counter `name`. Fails unless the HTTP status is `expected`.
    async fn add(&mut self, name: &str, amount: i64, expected: &str) -> anyhow::Result<()> {
        let mut headers = String::new();
        if matches!(self.kind, CallKind::FromPage | CallKind::FromPageWithKey) {
            headers += &self.page_headers;
        }
        if matches!(self.kind, CallKind::WithKey | CallKind::FromPageWithKey) {
            headers +=
                &format!("idempotency-key: $auto:1800000000:{:016x}{:016x}\r\n", self.random.next_u64(), self.number);
        }
        let body = format!(r#"{{"name":"{name}","amount":{amount}}}"#);
        self.connection.send("POST /v1/call/add", &headers, &body, expected).await.map(drop)
    }
}

impl LoadClient for HttpCaller {
    async fn ask(&mut self, _: Option<Consistency>) -> Result<(), String> {
        let (name, expected) = match self.kind {
            CallKind::Failing => ("full".to_owned(), "409"),
            _ => (self.number.to_string(), "200"),
        };
        self.add(&name, 1, expected).await.map_err(|error| error.to_string())
    }
}

pub(super) async fn measure(cluster: &Cluster, primary: usize, keys: u64, seconds: f64) -> anyhow::Result<Figures> {
    let mut callers = HttpCaller::connect_all(&cluster[primary].client_address, CLIENTS).await?;
    callers[0].add("full", i64::MAX, "200").await?;
    for caller in &mut callers {
        caller.log_in().await?;
    }
    let mut run = async |load: &Load, kind| -> anyhow::Result<LoadMeasurement> {
        callers.iter_mut().for_each(|caller| caller.kind = kind);
        let measured;
        (measured, callers) = run_clients(load, std::mem::take(&mut callers), Arc::default()).await?;
        Ok(measured)
    };
    let load = Load { servers: cluster.pids(), ..Load::new(CLIENTS, seconds, Work::Bytes(0)) };
    run(&Load { requests: Some(keys), seconds: STORING_SECONDS_MAX, ..load.clone() }, CallKind::WithKey).await?;
    let plain = cpu_us_each(&run(&load, CallKind::Plain).await?)?;
    let page = cpu_us_each(&run(&load, CallKind::FromPage).await?)?;
    let with_key = cpu_us_each(&run(&load, CallKind::WithKey).await?)?;
    let page_with_key = cpu_us_each(&run(&load, CallKind::FromPageWithKey).await?)?;
    let failing = cpu_us_each(&run(&load, CallKind::Failing).await?)?;
    let mut figures = vec![(format!("HTTP call, {CLIENTS} clients: CPU of the nodes"), "us each", plain)];
    for (what, cpu_us, other, other_us) in [
        ("HTTP call with a key", with_key, "a plain one", plain),
        ("HTTP call that fails", failing, "a plain one", plain),
        ("page's call with a login", page, "a plain one", plain),
        ("page's call with a login and a key", page_with_key, "a key alone", with_key),
    ] {
        figures.push((format!("{what}: CPU of the nodes"), "us each", cpu_us));
        figures.push((format!("{what}: compared with {other}"), "times", cpu_us / other_us));
    }
    Ok(figures)
}
