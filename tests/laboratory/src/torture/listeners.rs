//! The readers and subscribers of a torture run, which check the cluster while the writers write.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::future::try_join_all;
use replicator_client::{Client, Consistency, Cursor, DEFAULT_DEADLINE, Error, LogIndex, Subscription};
use test_harness::load::Push;

use super::{
    run::{Run, writer_name},
    writers::DEADLINE,
};

/// How a reader times its reads.
#[derive(Clone, Copy)]
pub(super) struct ReadTiming {
    /// Timeout of each read.
    deadline: Duration,
    /// How many reads are sent at once.
    burst: usize,
    /// Pause between two bursts.
    pace: Duration,
}

impl ReadTiming {
    /// A timeout shorter than a node's suspension. So the read that is pending when a node resumes began after other
    /// nodes acknowledged writes, and exposes a stale response.
    pub(super) const HASTY: Self =
        Self { deadline: Duration::from_millis(300), burst: 1, pace: Duration::from_millis(10) };
    /// The client library's default timeout, so that late responses from distant or busy nodes are checked too.
    pub(super) const PATIENT: Self = Self { deadline: DEFAULT_DEADLINE, burst: 1, pace: Duration::from_millis(200) };
    /// Bursts large enough that the node serves SQL table queries on several threads.
    pub(super) const FLOODING: Self = Self { burst: 128, ..Self::PATIENT };
}

/// How many events a subscriber requests again when it reconnects to another node.
const REPEATED: usize = 3;

/// Queries one node until the load stops, over streams or unary calls, cycling through the writers. Reads that time out
/// or find the node unavailable are skipped. Readers that differ only in `timing` share a name in the ledger.
pub(super) fn read(
    run: Run,
    node: usize,
    node_id: String,
    streams: bool,
    consistency: Consistency,
    timing: ReadTiming,
) -> impl Future<Output = anyhow::Result<()>> {
    let reader = format!("{node_id} ({})", if streams { "streams" } else { "unary calls" });
    // Register the reader before its task runs, because the first round waits for all readers.
    run.load.ledger().add_reader(&reader);
    async move {
        let new_client = || run.client_of(node).deadline(timing.deadline).streams(streams).build();
        let mut client = new_client()?;
        for turn in node.. {
            if run.load.is_stopped() {
                break;
            }
            let reads =
                (turn..turn + timing.burst).map(|turn| check_read(&run, &client, turn % run.writers, consistency));
            let answerers = try_join_all(reads).await.with_context(|| format!("a read at {}", run.endpoints[node]))?;
            match answerers.into_iter().flatten().next_back() {
                Some(answerer) if answerer == node_id => run.load.ledger().count_answered_read(&reader),
                Some(_) => client = new_client()?, // The client was redirected to the primary, and would stay there.
                None => {}
            }
            tokio::time::sleep(timing.pace).await;
        }
        Ok(())
    }
}

/// Queries the executed requests of `writer`, and checks them against the ledger. Returns the id of the responding
/// node, or `None` if the read timed out or no node was available.
async fn check_read(
    run: &Run,
    client: &Client,
    writer: usize,
    consistency: Consistency,
) -> anyhow::Result<Option<String>> {
    let read = run.load.ledger().begin_read(writer);
    let answer = match client.query(run.load.application.query(&writer_name(writer)), consistency, None).await {
        Err(Error::Unavailable { .. } | Error::OutcomeUnknown { .. }) => return Ok(None),
        answer => answer?,
    };
    let executed = run.load.application.executed(&answer.response)?;
    run.load.ledger().end_read(read, &answer.node_id, answer.log_index.0, &executed);
    Ok(Some(answer.node_id))
}

/// Subscribes to a writer's topic.
pub(super) async fn subscribe(run: &Run, writer: usize) -> anyhow::Result<Subscriber> {
    let client = run.client_of(writer).deadline(DEADLINE).build()?;
    let topic = format!("journal/{}", writer_name(writer));
    let mut events = client.subscribe(None, [&topic], None);
    let start = events.established().await.context("can't subscribe")?;
    Ok(Subscriber { run: run.clone(), writer, topic, start, events, turn: writer })
}

/// A subscriber, which must receive every event of one writer.
pub(super) struct Subscriber {
    run: Run,
    writer: usize,
    topic: String,
    /// Cursor before the writer's first event.
    start: Cursor,
    events: Subscription,
    /// Round-robin counter that selects the node to connect to. Incremented on each reconnect.
    turn: usize,
}

impl Subscriber {
    /// Records events until the task is aborted. Switches to the next node whenever `Run::reconnect` is signalled.
    pub(super) async fn listen(mut self) -> anyhow::Result<()> {
        let mut reconnect = self.run.reconnect.subscribe();
        loop {
            tokio::select! {
                event = self.events.next() => match event {
                    Some(Ok(push)) => self.record(&push)?,
                    Some(Err(Error::Unavailable { .. })) => {} // The node is down; the next call tries again.
                    Some(Err(error)) => return Err(anyhow!(error).context(format!("the subscriber to {}", self.topic))),
                    None => return Err(anyhow!("the subscription to {} has ended", self.topic)),
                },
                changed = reconnect.changed() => {
                    changed?;
                    self.reconnect()?;
                }
            }
        }
    }

    fn record(&self, push: &replicator_client::Push) -> anyhow::Result<()> {
        let text = String::from_utf8_lossy(&push.payload);
        let number = self.run.load.application.pushed_number(&writer_name(self.writer), &push.payload);
        let number = number.with_context(|| format!("{} pushed {text:?}", self.topic))?;
        let cursor = (push.cursor.log_index.0, push.cursor.ordinal);
        self.run.load.ledger().receive(self.writer, Push { cursor, number });
        Ok(())
    }

    /// Subscribes at the next node, and requests the last [`REPEATED`] events again.
    fn reconnect(&mut self) -> anyhow::Result<()> {
        self.turn += 1;
        let after = self.run.load.ledger().rewind(self.writer, REPEATED);
        let after = after.map_or(self.start, |(log_index, ordinal)| Cursor {
            lineage: self.start.lineage,
            log_index: LogIndex(log_index),
            ordinal,
        });
        // Use a new client, because the old one may have been redirected to other nodes.
        let client = self.run.client_of(self.turn).deadline(DEADLINE).build()?;
        self.events = client.subscribe(None, [&self.topic], Some(after));
        Ok(())
    }
}
