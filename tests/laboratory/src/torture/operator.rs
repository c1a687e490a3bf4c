//! Sends an operator's commands while faults are injected.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use anyhow::bail;
use replicator_client::{CallChannel, Client};
use replicator_proto::replicator::v1::admin_service_client::AdminServiceClient;
use tonic::{Request, Response, Status};

use super::run::Run;

/// Range of the random pause before each command, so that commands come at any moment of a round.
pub(super) const DELAY_MS: RangeInclusive<u64> = 0..=400;
/// Timeout for one attempt, after which the next node is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Total retry time for a command. Longer than a round, so only a stuck cluster exceeds it.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends an admin RPC to the nodes round-robin, from index `first`, until it succeeds. `may_retry` decides whether an
/// error is retried.
pub(super) async fn send<M: Clone, T>(
    client: &Client,
    run: &Run,
    first: usize,
    message: M,
    call: impl AsyncFn(AdminServiceClient<CallChannel>, Request<M>) -> Result<Response<T>, Status>,
    mut may_retry: impl FnMut(&Status) -> bool,
) -> anyhow::Result<T> {
    let began = Instant::now();
    for endpoint in run.endpoints.iter().cycle().skip(first) {
        let attempt = async {
            let admin = client.admin(endpoint).await.map_err(|error| Status::unavailable(error.to_string()))?;
            let mut request = Request::new(message.clone());
            request.set_timeout(ATTEMPT_TIMEOUT);
            let answer = tokio::time::timeout(ATTEMPT_TIMEOUT, call(admin, request)).await;
            answer.map_err(|_| Status::deadline_exceeded("the node did not answer"))?
        };
        match attempt.await {
            Ok(done) => return Ok(done.into_inner()),
            Err(status) if began.elapsed() > COMMAND_TIMEOUT => {
                bail!("not done within {} s: {}", COMMAND_TIMEOUT.as_secs(), status.message())
            }
            Err(status) if may_retry(&status) => tokio::time::sleep(RETRY_PAUSE).await,
            Err(status) => bail!("{:?}: {}", status.code(), status.message()),
        }
    }
    bail!("there is no node to ask")
}
