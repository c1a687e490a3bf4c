//! Checks liveness during a fault, with one new write and one linearizable read. The workload's other clients can't
//! prove liveness: they time out early on purpose, and their responses may predate the fault.

use anyhow::Context as _;
use replicator_client::{Client, Consistency, Session};
use replicator_cluster::DEFAULT_TIMEOUT;
use test_harness::load;

use super::{
    run::Run,
    writers::{SESSION_TTL, ledger_writer},
};

/// An extra writer that sends only on demand, to check that the cluster makes progress.
pub(super) struct Probe {
    client: Client,
    /// None after a write that has failed.
    session: Option<Session>,
    writer: load::Writer,
}

impl Probe {
    pub(super) async fn open(run: &Run) -> anyhow::Result<Self> {
        let client = run.client().deadline(DEFAULT_TIMEOUT).build()?;
        let session = Some(client.open_session(Some(SESSION_TTL)).await?);
        Ok(Self { client, session, writer: load::Writer { is_strict: true, ..ledger_writer(run, run.writers) } })
    }

    /// Sends a write of about `bytes` bytes and a linearizable read concurrently. Fails unless both succeed.
    pub(super) async fn write_and_read(&mut self, bytes: usize) -> anyhow::Result<()> {
        let load::Writer { load, index, name, .. } = &self.writer;
        let session = match self.session.take() {
            Some(session) => session,
            None => self.client.open_session(Some(SESSION_TTL)).await?,
        };
        let read = load.ledger().begin_read(*index);
        let number = load.ledger().send(*index);
        let (written, answer) = tokio::join!(
            session.execute(load.application.request_of_length(name, number, bytes)),
            self.client.query(load.application.query(name), Consistency::Linearizable, None),
        );
        self.writer.record(number, written).context("a write has failed")?;
        self.session = Some(session);
        let answer = answer.context("a linearizable read has failed")?;
        let executed = load.application.executed(&answer.response)?;
        load.ledger().end_read(read, &answer.node_id, answer.log_index.0, &executed);
        Ok(())
    }
}
