//! The loads of `laboratory tables`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::future::try_join;
use replicator_bench::{load, random::SeededRandom, template::Template, threads::ThreadTimes};
use replicator_client::Consistency;
use replicator_cluster::Cluster;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::bench::{
    bank,
    comparison::{Figures, quantile_ms},
    watchers::{WatchedCalls, Watchers},
    work::{Load, Work},
};

/// Each customer watches their own orders, and a write adds an order.
const ORDERS: WatchedCalls = WatchedCalls {
    query: |customer| format!(r#"{{"latest":{{"customer":{customer}}}}}"#),
    pointer: "/ok/0/cents",
    write: |customer, cents| format!(r#"{{"order":{{"customer":{customer},"cents":{cents}}}}}"#),
};
/// Number of live queries among which the evaluations for one write are counted.
const COUNTED_WATCHERS: u64 = 1_000;
const WRITES_PER_SECOND: u32 = 100;
/// The node counts as idle once it has evaluated no query for this long.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// The page sizes whose CPU time is measured.
const PAGE_ROWS: [usize; 6] = [50, 90, 110, 300, 500, 1_000];
/// The page sizes of the readers beside the lone writer.
const LONG_PAGE_ROWS: [usize; 2] = [300, 1_000];
const READERS: usize = 64;
/// Number of queries before a measurement of CPU time. They create the instance for queries, and fault its pages in.
const WARM_UP_QUERIES: usize = 20;

/// A cluster of one node that runs the service.
pub(super) struct Target<'a> {
    pub(super) cluster: &'a Cluster,
    /// The port of the node's `metrics_address`.
    pub(super) metrics_port: u16,
    /// Duration of each measurement.
    pub(super) seconds: u32,
}

/// The CPU time for one query of a lone client.
struct QueryCpu {
    node_us: f64,
    /// The part of `node_us` in the threads that run the module.
    module_us: f64,
}

impl Target<'_> {
    pub(super) async fn count_evaluations(&self) -> anyhow::Result<Figures> {
        let mut watchers = Watchers::open(self.cluster, 0, ORDERS, COUNTED_WATCHERS).await?;
        let before = self.evaluations_when_idle().await?;
        watchers.measure_delays(1, WRITES_PER_SECOND).await?;
        let evaluations = self.evaluations_when_idle().await? - before;
        Ok(vec![(format!("one write among {COUNTED_WATCHERS} watchers"), "evaluations", evaluations)])
    }

    pub(super) async fn measure_live_queries(&self, count: u64) -> anyhow::Result<Figures> {
        let mut watchers = Watchers::open(self.cluster, 0, ORDERS, count).await?;
        let delays = watchers.measure_delays(WRITES_PER_SECOND * self.seconds, WRITES_PER_SECOND).await?;
        let what = format!("from a write to its watcher, {count} watchers");
        Ok(vec![
            (format!("{what}: p50"), "ms", quantile_ms(delays.clone(), 0.5)),
            (format!("{what}: p99"), "ms", quantile_ms(delays, 0.99)),
        ])
    }

    pub(super) async fn measure_pages(&self) -> anyhow::Result<Figures> {
        let mut cpu_us = PAGE_ROWS.map(|_| 0.0);
        for (rows, us) in PAGE_ROWS.into_iter().zip(&mut cpu_us) {
            *us = self.measure_cpu(page(rows)?).await?.node_us;
        }
        let each = PAGE_ROWS.iter().zip(cpu_us).map(|(rows, us)| (format!("page of {rows} rows: CPU"), "us", us));
        let step = format!("page of {} rows beside one of {}: CPU", PAGE_ROWS[2], PAGE_ROWS[1]);
        Ok(each.chain([(step, "times", cpu_us[2] / cpu_us[1])]).collect())
    }

    pub(super) async fn measure_writer(&self) -> anyhow::Result<Figures> {
        let (builder, seconds, mut figures) = (self.cluster.builder_of(0), self.seconds.into(), Figures::new());
        let order = template(r#"{"order":{"customer":{random:16000},"cents":1}}"#)?;
        let writer = Load::new(1, seconds, Work::Template(order));
        for rows in LONG_PAGE_ROWS {
            let readers = Load::new(READERS, seconds, Work::Template(page(rows)?));
            let readers = Load { query: Some(Consistency::Linearizable), connections: READERS, ..readers };
            let run = |load| load::run(load, &builder, Arc::default());
            let (read, written) = try_join(run(&readers), run(&writer)).await?;
            if let Some(error) = read.first_error.as_ref().or(written.first_error.as_ref()) {
                bail!("a call has failed: {error}");
            }
            ensure!(!written.latency_us.is_empty(), "no write ended in time; give it more --seconds");
            let what = format!("{READERS} readers of {rows} rows");
            let p99_us = written.latency_us.value_at_quantile(0.99) as f64;
            figures.push((format!("{what}: p99 of a lone writer"), "us", p99_us));
            figures.push((format!("{what}: pages"), "/s", read.requests_per_sec()));
        }
        Ok(figures)
    }

    /// `tables` is the number of tables in the service's schema.
    pub(super) async fn measure_statements(&self, tables: usize) -> anyhow::Result<Figures> {
        let fixed_us = self.measure_cpu(look_up("fixed")?).await?.module_us;
        let built_us = self.measure_cpu(look_up("built")?).await?.module_us;
        Ok(vec![
            (format!("fixed statement, {tables} tables: CPU of the module"), "us", fixed_us),
            (format!("built statement, {tables} tables: CPU of the module"), "us", built_us),
            (format!("built beside fixed, {tables} tables"), "times", built_us / fixed_us),
        ])
    }

    pub(super) async fn measure_drizzle(&self) -> anyhow::Result<Figures> {
        let cpu = self.measure_cpu(look_up("amount")?).await?;
        Ok(vec![("look-up through Drizzle: CPU".to_owned(), "us", cpu.node_us)])
    }

    /// Sends one query after the other, and returns their average CPU time.
    async fn measure_cpu(&self, query: &Template) -> anyhow::Result<QueryCpu> {
        let (client, mut random) = (self.cluster.builder_of(0).build()?, SeededRandom::new(0, 0));
        let mut ask = async || {
            let answer = client.query(query.fill(&mut random), Consistency::Linearizable, None).await?.response;
            ensure!(bank::is_success(&answer, true), "the module answered {}", String::from_utf8_lossy(&answer));
            Ok(())
        };
        for _ in 0..WARM_UP_QUERIES {
            ask().await?;
        }
        let pid = self.cluster[0].pid().context("the node has ended")?;
        let (before, began, mut count) = (ThreadTimes::of_node(pid), Instant::now(), 0);
        while began.elapsed().as_secs() < self.seconds.into() {
            ask().await?;
            count += 1;
        }
        let threads = ThreadTimes::of_node(pid).since(&before);
        let us_each = threads.us_each(count);
        let in_module = us_each.iter().filter(|(name, _)| **name == "apply" || name.ends_with("-query"));
        Ok(QueryCpu { node_us: us_each.values().sum(), module_us: in_module.map(|(_, us)| us).sum() })
    }

    /// Waits until the node evaluates no more queries, and returns how many it has evaluated since its start.
    async fn evaluations_when_idle(&self) -> anyhow::Result<f64> {
        let mut count = self.read_evaluations().await?;
        loop {
            tokio::time::sleep(IDLE_AFTER).await;
            let before = std::mem::replace(&mut count, self.read_evaluations().await?);
            if count == before {
                return Ok(count);
            }
        }
    }

    async fn read_evaluations(&self) -> anyhow::Result<f64> {
        const SERIES: &str = r#"replicator_execution_duration_seconds_count{part="query"} "#;
        let (mut connection, mut page) = (TcpStream::connect(("127.0.0.1", self.metrics_port)).await?, String::new());
        connection.write_all(b"GET /metrics HTTP/1.0\r\nhost: 127.0.0.1\r\n\r\n").await?;
        connection.read_to_string(&mut page).await?;
        let count = page.lines().find_map(|line| line.strip_prefix(SERIES)?.parse().ok());
        count.with_context(|| format!("the node's metrics lack {SERIES}"))
    }
}

fn page(rows: usize) -> anyhow::Result<&'static Template> {
    template(&format!(r#"{{"page":{{"first":{{random:30000}},"rows":{rows}}}}}"#))
}

fn look_up(method: &str) -> anyhow::Result<&'static Template> {
    template(&format!(r#"{{"{method}":{{"id":{{random:30000}}}}}}"#))
}

fn template(text: &str) -> anyhow::Result<&'static Template> {
    Template::parse(text).map_err(|error| anyhow!(error))
}
