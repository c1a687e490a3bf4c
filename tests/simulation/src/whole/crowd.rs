//! Writes that wait at a busy machine while the room for answers runs out and returns. Then the primary changes, and
//! their node proposes them again, so one copy may be refused and the next one executed.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use replicator_client::{Client, ErrorReason, proto as pb};
use tokio::time::sleep;

use super::{
    host::{self, Settings, client_address},
    ledger, limits,
    operator::{Result, transfer_primary, within_time},
};
use crate::events::{count, random_ms};

/// How many writes wait.
const WRITES: usize = 3;
/// Size of the answers that fill the room.
const FILLER_BYTES: u64 = 15_000;
/// How many such answers are more than the room holds.
const FILLERS_MAX: u64 = 5;

/// A session that never acknowledges an answer, and never repeats a request.
pub(super) struct RawSession<'a> {
    client: &'a Client,
    /// The host that opens and closes the session.
    home: usize,
    id: Bytes,
}

/// Lets writes wait at the replica `at`, whose machine is busy.
pub(super) async fn crowd(client: &Client, settings: Settings, at: usize) -> Result<()> {
    let other = (at + 1) % settings.replicas;
    let writers = join_all([(); WRITES].map(|()| RawSession::open(client, other))).await;
    let filler = RawSession::open(client, other).await?;
    for sequence in 1..=FILLERS_MAX {
        if filler.execute(other, sequence, pad_request(FILLER_BYTES)).await.is_err() {
            break;
        }
    }
    host::occupy_machine(at);
    let make_room = async {
        sleep(random_ms(0..=1_000)).await;
        filler.close().await?;
        let is_primary = client.status(&client_address(other), false).await?.state() == pb::NodeState::Primary;
        transfer_primary(client, (other + usize::from(is_primary)) % settings.replicas).await
    };
    let write_padded = async |writer| write(writer, at, limits::draw_padding()).await;
    let (closed, _) = tokio::join!(make_room, join_all(writers.into_iter().flatten().map(write_padded)));
    closed
}

/// Sends a single write, whose answer has `padding` more bytes, and closes its session.
pub(super) async fn write(session: RawSession<'_>, at: usize, padding: u64) {
    let write = ledger::begin_write(None, padding);
    match session.execute(at, 1, write.request()).await {
        Ok(reply) => write.on_reply(&reply),
        Err(error) => match error.downcast_ref().and_then(pb::Error::of) {
            Some(error) if error.reason() == ErrorReason::ModuleTrapped => write.on_trap(&error.message),
            Some(error) if limits::promises_no_effect(error.reason()) => {
                count("overload_refusals", u64::from(error.retry_after_ms > 0));
                write.on_refusal(&error.message);
            }
            _ => {}
        },
    }
    let _ = session.close().await; // Otherwise the session expires.
}

/// Returns a request that changes nothing, and has an answer of a few bytes more than `bytes`.
pub(super) fn pad_request(bytes: u64) -> String {
    format!(r#"{{"pad":{{"bytes":{bytes}}}}}"#)
}

impl<'a> RawSession<'a> {
    /// How long a session lives if it can't be closed.
    const TTL: Duration = Duration::from_secs(20);

    pub(super) async fn open(client: &'a Client, home: usize) -> Result<Self> {
        let request = pb::OpenSessionRequest { ttl_ms: Self::TTL.as_secs() * 1_000 };
        let open = async { Ok(client.node(&client_address(home)).await?.open_session(request).await?) };
        Ok(Self { client, home, id: within_time(open).await?.into_inner().session_id })
    }

    pub(super) fn message(&self, sequence: u64, request: String) -> pb::ExecuteRequest {
        pb::ExecuteRequest { session_id: self.id.clone(), sequence, acked_below: 1, request: request.into() }
    }

    /// Sends a request to the host `at`, and returns the service's answer.
    pub(super) async fn execute(&self, at: usize, sequence: u64, request: String) -> Result<Bytes> {
        let request = self.message(sequence, request);
        let execute = async { Ok(self.client.node(&client_address(at)).await?.execute(request).await?) };
        Ok(within_time(execute).await?.into_inner().response)
    }

    pub(super) async fn close(self) -> Result<()> {
        let request = pb::CloseSessionRequest { session_id: self.id };
        let close = async { Ok(self.client.node(&client_address(self.home)).await?.close_session(request).await?) };
        within_time(close).await.map(drop)
    }
}
