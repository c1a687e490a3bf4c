//! Sends a call to one node after another, until it succeeds, is rejected, or reaches its deadline.
//!
//! Each attempt is a unary RPC, or a request on a multiplexed stream ([`crate::lane`]). A stream is cheaper, but not
//! always usable: a vote contacts each replica separately, a large request would block the others, and proxies may cut
//! or buffer long-lived streams. [`race()`] does the retries for both kinds.

use std::{future::Future, sync::Arc};

use futures::FutureExt as _;
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::{
    attempts::{Attempts, after},
    channel::CallChannel,
    client::Client,
    error::Result,
    lane::{CallFailure, SHARED_BYTES_MAX, Traffic},
    link::Link,
    pool::Pool,
    race::{Attempt, CallOptions, PendingResponse, race},
};

/// Makes a small unary call, with retries across nodes. `sequence` is as in [`CallOptions`].
pub(crate) async fn call<T, F, Fut>(client: &Client, sequence: Option<u64>, operation: F) -> Result<T>
where
    T: 'static,
    F: FnMut(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    call_in(client.pool(), CallOptions::new(after(client.deadline()), sequence), operation).await
}

/// Makes a unary call, with retries across the nodes of `pool`.
pub(crate) async fn call_in<T, F, Fut>(pool: &Pool, options: CallOptions<'_>, mut operation: F) -> Result<T>
where
    T: 'static,
    F: FnMut(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let ask = |link: Arc<Link>, due| Attempt::wait(due, unary(operation(link.channel().until(options.deadline))));
    race(&mut Attempts::new(pool), options, ask).await.map(|(_, answer)| answer)
}

/// Boxes a unary gRPC call as a [`PendingResponse`].
pub(crate) fn unary<T: 'static>(
    call: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
) -> PendingResponse<T> {
    call.map(|answer| answer.map(Response::into_inner).map_err(CallFailure::Status)).boxed()
}

/// Sends `request`, with retries across nodes. Uses a multiplexed stream, or a unary RPC if the request is large or the
/// client isn't using streams.
pub(crate) async fn send<T: Traffic>(
    client: &Client,
    deadline: Instant,
    sequence: Option<u64>,
    request: &T::Request,
) -> Result<T::Response> {
    let options = CallOptions { bytes: T::bytes(request), ..CallOptions::new(deadline, sequence) };
    let streams = if options.bytes <= SHARED_BYTES_MAX { client.streams() } else { Some(false) };
    let ask = |link, due| send_once::<T>(link, streams, request, due, deadline);
    race(&mut Attempts::new(client.pool()), options, ask).await.map(|(_, answer)| answer)
}

/// Makes one attempt of [`send`]. `streams` is as in [`Client::streams`].
async fn send_once<T: Traffic>(
    link: Arc<Link>,
    streams: Option<bool>,
    request: &T::Request,
    due: Instant,
    deadline: Instant,
) -> Attempt<T::Response> {
    let call_unary = || unary(T::call_unary(link.channel().until(deadline), request.clone()));
    let tracked = streams.is_none().then(|| T::optional_lane(&link).begin(&link));
    let waiting = match &tracked {
        Some(tracked) => tracked.submit(request, due),
        None => (streams == Some(true)).then(|| T::lane(&link).call(request.clone(), due)),
    };
    let (result, late) = match waiting {
        Some(Ok(mut waiting)) => ((&mut waiting).await, waiting.late_result()),
        Some(Err(failure)) => (Err(failure), None),
        None => return Attempt::wait(due, call_unary()).await,
    };
    let continues = tracked.as_ref().is_some_and(|tracked| tracked.record(&result));
    let answer = match (result, late) {
        (Err(CallFailure::KeyInUse), _) => call_unary(),
        (Err(CallFailure::Ended { sent, .. } | CallFailure::TimedOut { sent }), late) if continues => match sent {
            true => repeat_as_unary::<T>(Arc::clone(&link), late, call_unary()),
            false => call_unary(),
        },
        (_, Some(late)) => return Attempt::Overdue(late),
        (result, None) => return Attempt::Ended(result),
    };
    Attempt::wait(due, answer).await
}

/// Waits for `repeat`, the unary retry of a request that was already sent on a stream. If the stream's `late` response
/// arrives first, the node was merely slow, and the stream is marked as working.
fn repeat_as_unary<T: Traffic>(
    link: Arc<Link>,
    late: Option<PendingResponse<T::Response>>,
    repeat: PendingResponse<T::Response>,
) -> PendingResponse<T::Response> {
    Box::pin(async move {
        tokio::select! {
            biased;
            Some(answer) = async { late?.await.ok() } => {
                T::optional_lane(&link).pass_trial();
                Ok(answer)
            }
            result = repeat => match result {
                Err(CallFailure::Status(status)) => Err(CallFailure::RepeatStatus(status)),
                result => result,
            },
        }
    })
}
