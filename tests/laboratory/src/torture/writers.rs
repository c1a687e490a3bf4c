//! The writers of a torture run. Together they use every way in which clients can send requests.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use replicator_client::{Client, Error, ErrorReason, Session};
use test_harness::load::{self, is_transient, reason};
use tokio::time::Instant;

use super::run::{Run, writer_name};

/// Pause between two requests of one writer. It keeps the logs short, so that restarted nodes replay them quickly.
const PACE: Duration = Duration::from_millis(2);
/// Maximum number of requests in flight on a pipeline.
const WINDOW: usize = 32;
/// Timeout for one attempt, after which the client tries another node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// Total retry time for a request. Longer than a round, so only a stuck cluster exceeds it.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);
/// Time to live of a session: longer than any pause of a writer, so that none expires.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(3_600);
/// How long a request over a shared stream is tried at one node before the session moves to the next.
const SHARED_STREAM_DEADLINE: Duration = Duration::from_secs(1);
/// Backoff before a session moves to the next node, so that rejected retries don't dominate the load.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How many writers share a stream.
const SHARING: usize = 2;

/// How a writer sends its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    /// Many requests in flight, over a dedicated stream.
    Pipeline,
    /// One request at a time, each as a unary RPC.
    Unary,
    /// One request at a time, over streams that the writer shares with others.
    SharedStream,
    /// One request at a time, duplicated to all nodes at once. All responses must match.
    Copies,
}

impl Transport {
    const ALL: [Self; 4] = [Self::Pipeline, Self::Unary, Self::SharedStream, Self::Copies];

    pub(super) fn of(writer: usize) -> Self {
        Self::ALL[writer % Self::ALL.len()]
    }
}

/// Creates the `load::Writer` that numbers the requests of writer `index`, and records their outcomes in the ledger.
pub(super) fn ledger_writer(run: &Run, index: usize) -> load::Writer {
    load::Writer {
        load: run.load.clone(),
        index,
        name: writer_name(index),
        pace: PACE,
        session_ttl: Some(SESSION_TTL),
        is_strict: false,
    }
}

pub(super) struct Writer {
    run: Run,
    /// A client of all nodes.
    client: Client,
    /// One client for each node, with streams that all writers share.
    shared: Arc<[Client]>,
    writer: load::Writer,
}

impl Writer {
    /// Creates all writers of a run, without starting them.
    pub(super) fn create_all(run: &Run) -> anyhow::Result<Vec<Self>> {
        let shared_client = |node| {
            run.client_of(node).attempt_timeout(ATTEMPT_TIMEOUT).deadline(SHARED_STREAM_DEADLINE).streams(true).build()
        };
        let shared = (0..run.endpoints.len()).map(shared_client).collect::<Result<Arc<[_]>, _>>()?;
        let new = |index| {
            let client = run.client().attempt_timeout(ATTEMPT_TIMEOUT).deadline(DEADLINE).build()?;
            let writer = ledger_writer(run, index);
            Ok(Self { run: run.clone(), client, shared: Arc::clone(&shared), writer })
        };
        (0..run.writers).map(new).collect()
    }

    /// Writes until the load is stopped.
    pub(super) async fn write(self) -> anyhow::Result<()> {
        let transport = Transport::of(self.writer.index);
        let written = match transport {
            Transport::Pipeline => self.writer.send_pipelined(&self.client, WINDOW).await,
            Transport::Unary => self.writer.send_one_by_one(&self.client).await,
            Transport::SharedStream => self.send_over_shared_streams().await,
            Transport::Copies => {
                let on_refusal = |endpoint: &str, status: &tonic::Status| {
                    if reason(status) == Some(ErrorReason::DiskFull) {
                        self.run.statistics().refused_copies += 1;
                    }
                    ensure!(is_transient(status), "{endpoint}: {status}");
                    Ok(())
                };
                self.writer.send_copies(&self.client, &self.run.endpoints, DEADLINE, on_refusal).await
            }
        };
        written.with_context(|| format!("{:?}, {transport:?}", self.writer))
    }

    /// Sends requests over one node's shared streams. If that node fails, the session moves to the next node and
    /// retries with the same sequence number, which must not execute the request twice.
    async fn send_over_shared_streams(&self) -> anyhow::Result<()> {
        let mut turn = self.writer.index / Transport::ALL.len() / SHARING;
        let mut session = self.open_session_at(turn).await?;
        while !self.run.load.is_stopped() {
            let (number, request) = self.writer.next_request();
            let began = Instant::now();
            let mut is_unknown = false;
            let outcome = loop {
                match session.execute(request.clone()).await {
                    Err(error @ (Error::OutcomeUnknown { .. } | Error::Unavailable { .. })) => {
                        turn += 1;
                        session = Session::resume(self.shared_client(turn), session.saved());
                        is_unknown |= matches!(error, Error::OutcomeUnknown { .. });
                        if !is_unknown {
                            break Err(error);
                        }
                        if began.elapsed() > DEADLINE {
                            return Err(anyhow!(error).context("an outcome stays unknown"));
                        }
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    known => break known,
                }
            };
            if !self.writer.record(number, outcome)? {
                session = self.open_session_at(turn).await?;
            }
            tokio::time::sleep(PACE).await;
        }
        Session::resume(&self.client, session.saved()).close().await?;
        Ok(())
    }

    /// Opens a session at any node. Its requests then go over shared streams to one node, which `turn` selects
    /// round-robin.
    async fn open_session_at(&self, turn: usize) -> anyhow::Result<Session> {
        let session = self.client.open_session(Some(SESSION_TTL)).await?;
        Ok(Session::resume(self.shared_client(turn), session.saved()))
    }

    fn shared_client(&self, turn: usize) -> &Client {
        &self.shared[turn % self.shared.len()]
    }
}
