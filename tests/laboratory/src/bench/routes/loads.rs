//! The HTTP requests of `laboratory routes`, and the checks of their results.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use replicator_bench::{
    load::{Load, LoadClient, run_clients},
    random::SeededRandom,
};
use replicator_cli::output;
use replicator_client::Consistency;
use serde_json::Value;

use crate::bench::{
    applications::cpu_us_each,
    comparison::{Figures, RATE},
    http::HttpConnection,
};

/// The numbers of orders and customers that the migration creates. Their ids begin at 1.
const ORDERS: usize = 100_000;
const CUSTOMERS: usize = 2_000;
const PAGE_ROWS: usize = ORDERS / CUSTOMERS;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Scenario {
    /// GET of one order
    Row,
    /// GET of a customer's 50 orders, which `c.json` encodes
    Page,
    /// The same page, which the service gets as JSON from its statement
    JsonPage,
    /// POST of a new order
    Post,
}

impl Scenario {
    const fn name(self) -> &'static str {
        match self {
            Self::Row => "GET of a row",
            Self::Page => "GET of 50 rows by c.json",
            Self::JsonPage => "GET of 50 rows as JSON",
            Self::Post => "POST",
        }
    }

    /// Sends a request for a random order or customer, and returns the response's body.
    async fn send(self, connection: &mut HttpConnection, random: &mut SeededRandom) -> Result<Vec<u8>> {
        let id = 1 + random.below(if self == Self::Row { ORDERS } else { CUSTOMERS });
        let path = match self {
            Self::Row => format!("orders/{id}"),
            Self::Page => format!("customers/{id}/orders"),
            Self::JsonPage => format!("customers/{id}/orders.json"),
            Self::Post => {
                let order = format!(r#"{{"customer":{id},"item":"a pot of green tea","cents":450}}"#);
                let posted = connection.send("POST /api/orders", "content-type: application/json\r\n", &order, "201");
                return Ok(posted.await?.1);
            }
        };
        Ok(connection.send(&format!("GET /api/{path}"), "", "", "200").await?.1)
    }
}

/// A running copy of the application.
pub(super) struct Server {
    address: String,
    /// The number of rows that the table of orders must have.
    orders: u64,
}

impl Server {
    pub(super) const fn new(address: String) -> Self {
        Self { address, orders: ORDERS as u64 }
    }

    /// Returns the response to a GET of `scenario`, which is the same GET for each server. `None` for a POST.
    pub(super) async fn sample(&self, scenario: Scenario) -> Result<Option<Value>> {
        if scenario == Scenario::Post {
            return Ok(None);
        }
        let body = scenario.send(&mut HttpConnection::open(&self.address).await?, &mut SeededRandom::new(0, 0)).await?;
        let value: Value = serde_json::from_slice(&body)?;
        let is_whole = scenario == Scenario::Row || value.as_array().is_some_and(|rows| rows.len() == PAGE_ROWS);
        ensure!(is_whole, "a page doesn't have {PAGE_ROWS} rows: {value}");
        Ok(Some(value))
    }

    /// Runs one round, with a connection for each client. Checks that each POST has added exactly one order.
    pub(super) async fn measure(&mut self, load: &Load<Scenario>) -> Result<Figures> {
        let (mut clients, done) = (Vec::new(), Arc::new(AtomicU64::new(0)));
        for number in 0..load.clients as u64 {
            let connection = HttpConnection::open(&self.address).await?;
            clients.push(Client { connection, scenario: load.work, random: SeededRandom::new(number, 0) });
        }
        let (measured, _) = run_clients(load, clients, Arc::clone(&done)).await?;
        let cpu_us = cpu_us_each(&measured)?;
        if load.work == Scenario::Post {
            self.orders += done.load(Ordering::Relaxed);
            let mut connection = HttpConnection::open(&self.address).await?;
            for (id, status) in [(self.orders, "200"), (self.orders + 1, "404")] {
                connection.send(&format!("GET /api/orders/{id}"), "", "", status).await?;
            }
        }
        let name = format!("Hono, {}, {}", load.work.name(), output::count(load.clients, "client"));
        Ok(vec![
            (name.clone(), RATE, measured.requests_per_sec()),
            (format!("{name}: p50"), "us", measured.latency_us.value_at_quantile(0.5) as f64),
            (format!("{name}: CPU of the servers"), "us each", cpu_us),
        ])
    }
}

struct Client {
    connection: HttpConnection,
    scenario: Scenario,
    random: SeededRandom,
}

impl LoadClient for Client {
    async fn ask(&mut self, _: Option<Consistency>) -> Result<(), String> {
        self.scenario.send(&mut self.connection, &mut self.random).await.map(drop).map_err(|error| error.to_string())
    }
}
