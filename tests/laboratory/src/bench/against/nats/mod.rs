//! A load of messages to a stream of NATS JetStream with three replicas, and its default durability.

pub(crate) mod protocol;
pub(crate) mod servers;

use std::{
    path::Path,
    sync::{Arc, atomic::AtomicU64},
};

use futures::future::LocalBoxFuture;
use replicator_bench::{
    load::{LoadMeasurement, Workload as _},
    random::SeededRandom,
};
use serde_json::json;

use self::{
    protocol::{connect_pipelined, publish},
    servers::{Durability, Servers},
};
use super::{OtherSystem, pipeline};
use crate::bench::work::Load;

/// The name of the stream, and of its only subject.
const STREAM: &str = "bench";

pub(super) struct Nats {
    servers: Servers,
    /// Client port of the stream's leader.
    leader: u16,
}

impl Nats {
    pub(super) async fn start(dir: &Path) -> anyhow::Result<Self> {
        let stream = json!({ "name": STREAM, "subjects": [STREAM] });
        let (servers, leader) = Servers::start(dir, Durability::Default, stream).await?;
        Ok(Self { servers, leader })
    }
}

impl OtherSystem for Nats {
    fn pids(&self) -> Vec<u32> {
        self.servers.pids()
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        let inbox = |connection: usize| format!("answers.{connection}");
        let payload = load.work.request(&mut SeededRandom::new(0, 0), false);
        let requests = move |_, connection| {
            let message = publish(STREAM, &inbox(connection), &payload);
            move |_| message.clone()
        };
        let connect = async move |number| connect_pipelined(self.leader, &inbox(number)).await;
        Box::pin(pipeline::run(load, done, connect, requests))
    }
}
