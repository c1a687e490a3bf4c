//! Writers on the counter module, for tests in which every request must succeed.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use test_harness::load::{self, Application};
use tokio::task::JoinHandle;

use crate::{Cluster, wait_until};

/// Pause between two requests of one load, so that the logs stay short.
const PACE: Duration = Duration::from_millis(1);
/// Requests of a pipeline in flight.
const WINDOW: usize = 32;

/// A writer that adds 1 to a counter of its own until it is stopped. The answers must be 1, 2, 3, …. A request that
/// fails after all of the client's retries ends the load.
#[derive(Debug)]
pub struct Load {
    name: String,
    load: load::Load,
    /// Why the writer has failed, if it has.
    failure: Arc<OnceLock<String>>,
    task: JoinHandle<Result<()>>,
}

impl Load {
    /// Starts a writer with up to `window` requests in flight. With 1, it uses single calls instead of a stream.
    pub async fn start(cluster: &Cluster, name: &str, window: usize) -> Result<Self> {
        Self::start_at(cluster, name, window, 0, PACE)
    }

    /// Starts a writer that sends as fast as it can to the counter `written`, whose value is `before`. A cluster can
    /// have only one at a time.
    pub async fn unpaced(cluster: &Cluster, before: u64) -> Result<Self> {
        Self::start_at(cluster, "written", WINDOW, before, Duration::ZERO)
    }

    fn start_at(cluster: &Cluster, name: &str, window: usize, before: u64, pace: Duration) -> Result<Self> {
        let client = cluster.client()?;
        let load = load::Load::new(1, Application::Counter { start: before });
        let writer = load::Writer {
            load: load.clone(),
            index: 0,
            name: name.to_owned(),
            pace,
            session_ttl: None,
            is_strict: true,
        };
        let failure = Arc::new(OnceLock::new());
        let set_failure = failure.clone();
        let task = tokio::spawn(async move {
            let written = match window {
                1 => writer.send_one_by_one(&client).await,
                window => writer.send_pipelined(&client, window).await,
            };
            written.inspect_err(|error| drop(set_failure.set(format!("{error:#}"))))
        });
        Ok(Self { name: name.to_owned(), load, failure, task })
    }

    /// Starts `loads` pipelined writers, and one that sends single calls.
    pub async fn several(cluster: &Cluster, loads: usize) -> Result<Vec<Self>> {
        let mut all = vec![Self::start(cluster, "unary", 1).await?];
        for number in 0..loads {
            all.push(Self::start(cluster, &format!("pipelined{number}"), WINDOW).await?);
        }
        Ok(all)
    }

    /// The name of the writer's counter.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// How many requests are acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.load.ledger().acknowledged()[0]
    }

    /// Waits for `count` more acknowledgements. Fails if they stop, but demands no rate.
    pub async fn advance(&self, count: u64) -> Result<()> {
        let before = self.acknowledged();
        for goal in before + 1..=before + count {
            wait_until(&format!("{} acknowledgements of {}", goal, self.name), async || {
                let acknowledged = self.acknowledged();
                let failure = self.failure.get().map_or("the load still runs", String::as_str);
                ensure!(acknowledged >= goal, "{acknowledged} have arrived; {failure}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Stops the load, and checks that every replica has exactly what was acknowledged. Returns how many requests that
    /// were.
    pub async fn settle(self, cluster: &Cluster) -> Result<u64> {
        let name = self.name.clone();
        let acknowledged = self.stop().await?.len() as u64;
        cluster.expect_counter(&name, acknowledged).await?;
        Ok(acknowledged)
    }

    /// Stops the load, and checks that all requests succeeded. Returns their log indexes, in order.
    pub async fn stop(self) -> Result<Vec<u64>> {
        self.load.stop();
        self.task.await?.with_context(|| format!("the load {}", self.name))?;
        let indexes = self.load.ledger().log_indexes(0);
        ensure!(indexes.is_sorted_by(|a, b| a < b), "the log indexes of one session's requests are out of order");
        Ok(indexes)
    }
}

/// Waits until each of the loads has `count` more acknowledgements.
pub async fn advance(loads: &[Load], count: u64) -> Result<()> {
    let goals: Vec<u64> = loads.iter().map(|load| load.acknowledged() + count).collect();
    for (load, goal) in loads.iter().zip(goals) {
        load.advance(goal.saturating_sub(load.acknowledged())).await?;
    }
    Ok(())
}

/// Stops the loads, and checks that each replica has exactly what was acknowledged, and is equal to the others.
pub async fn settle(cluster: &Cluster, loads: Vec<Load>) -> Result<()> {
    for load in loads {
        let name = load.name.clone();
        ensure!(load.settle(cluster).await? > 0, "nothing was acknowledged to the load {name}");
    }
    cluster.verify().await?;
    Ok(())
}
