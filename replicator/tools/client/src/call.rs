//! One call, which is tried at one node after another until it succeeds, is refused, or reaches its deadline.
//!
//! Each attempt is a unary call, or a request on a stream that calls share ([`crate::lane`]). A stream costs less, but
//! can't carry everything: a vote asks each replica separately, a large request would delay the others, and proxies
//! between a client and its nodes may cut or buffer long streams. So both ways exist, and [`race()`] retries for both.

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
    race::{Attempt, PendingAnswer, Terms, race},
};

/// Makes a small unary call at one node after another. `sequence` is as in [`Terms`].
pub(crate) async fn call<T, F, Fut>(client: &Client, sequence: Option<u64>, operation: F) -> Result<T>
where
    T: 'static,
    F: FnMut(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    call_in(client.pool(), Terms::new(after(client.deadline()), sequence), operation).await
}

/// Makes a unary call at one node of `pool` after another.
pub(crate) async fn call_in<T, F, Fut>(pool: &Pool, terms: Terms<'_>, mut operation: F) -> Result<T>
where
    T: 'static,
    F: FnMut(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let ask = |link: Arc<Link>, due| Attempt::wait(due, unary(operation(link.channel().until(terms.deadline))));
    race(&mut Attempts::new(pool), terms, ask).await.map(|(_, answer)| answer)
}

/// Converts a unary call to the answer of an attempt.
pub(crate) fn unary<T: 'static>(
    call: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
) -> PendingAnswer<T> {
    call.map(|answer| answer.map(Response::into_inner).map_err(CallFailure::Status)).boxed()
}

/// Sends `request` to one node after another: over a stream that calls share, or as a unary call if the request is
/// large or the client doesn't use streams now.
pub(crate) async fn send<T: Traffic>(
    client: &Client,
    deadline: Instant,
    sequence: Option<u64>,
    request: &T::Request,
) -> Result<T::Answer> {
    let terms = Terms { bytes: T::bytes(request), ..Terms::new(deadline, sequence) };
    let streams = if terms.bytes <= SHARED_BYTES_MAX { client.streams() } else { Some(false) };
    let ask = |link, due| send_once::<T>(link, streams, request, due, deadline);
    race(&mut Attempts::new(client.pool()), terms, ask).await.map(|(_, answer)| answer)
}

/// Makes one attempt of [`send`]. `streams` is as [`Client::streams`].
async fn send_once<T: Traffic>(
    link: Arc<Link>,
    streams: Option<bool>,
    request: &T::Request,
    due: Instant,
    deadline: Instant,
) -> Attempt<T::Answer> {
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

/// Waits for `repeat`, the unary call of a request that was sent on an optional stream before. If the stream's `late`
/// answer comes first, the node was slow and the stream works.
fn repeat_as_unary<T: Traffic>(
    link: Arc<Link>,
    late: Option<PendingAnswer<T::Answer>>,
    repeat: PendingAnswer<T::Answer>,
) -> PendingAnswer<T::Answer> {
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
