//! Live queries: the result of a query now and after each change, from whichever node serves it.

use std::{fmt, sync::Mutex};

use bytes::Bytes;
use futures::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use replicator_proto::replicator::v1::{self as pb, watch_response::Result as Reply};
use replicator_types::Lineage;
use tonic::Streaming;

use crate::{
    call::unary,
    channel::CallChannel,
    client::{Answer, Client, service},
    error::{Error, Result},
    race::PendingResponse,
    resumed::{Progress, Resumed},
    retry,
    subscription::Cursor,
};

/// The results of a query. Made by [`Client::watch`].
///
/// If the node fails, the query resumes at another node. Results never go back in time, and consecutive results always
/// differ. Intermediate results may be skipped, but never the latest result.
///
/// ```no_run
/// # async fn example(client: replicator_client::Client) -> replicator_client::Result<()> {
/// let mut results = client.watch("read", None);
/// while let Some(answer) = results.next().await {
///     println!("{:?}", answer?.response);
/// }
/// # Ok(())
/// # }
/// ```
pub struct LiveQuery {
    client: Client,
    cursor: Option<Cursor>,
    /// Reconnecting is part of this stream, so it survives the cancellation of [`LiveQuery::next`]. The mutex is never
    /// locked; it only makes the type `Sync`.
    results: Mutex<BoxStream<'static, Result<LiveResult>>>,
}

impl fmt::Debug for LiveQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveQuery").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

/// A query's response with the lineage of the node's log, or the query's error.
type LiveResult = Result<(Answer, Lineage)>;

impl LiveQuery {
    pub(crate) fn new(client: Client, request: Bytes, session_id: Bytes) -> Self {
        let query = pb::WatchedQuery { number: 0, request, session_id, known_tag: Bytes::new() };
        let results = stream::unfold(Some(Resumed::new(client.clone(), query)), async |results| {
            let mut results = results?;
            let result = results.next().await;
            // Only `Error::Unavailable` is retryable. Other errors end the stream.
            let goes_on = matches!(result, Ok(_) | Err(Error::Unavailable { .. }));
            Some((result, goes_on.then_some(results)))
        });
        Self { client, cursor: None, results: Mutex::new(results.fuse().boxed()) }
    }

    /// Waits for the first result, or for the next changed result. Returns `None` after a fatal error.
    ///
    /// Cancel safe: dropping the future, as in `select!`, loses no result.
    ///
    /// # Errors
    /// An error of the query itself, such as [`Error::ModuleTrapped`], doesn't end the stream. [`Error::Unavailable`]
    /// if no node serves the query before the client's deadline; the next call retries. Other errors, such as
    /// [`Error::SessionExpired`], are fatal.
    pub async fn next(&mut self) -> Option<Result<Answer>> {
        let result = self.results.get_mut().expect("nobody locks it").next().await?;
        Some(result.flatten().map(|(answer, lineage)| {
            self.cursor = Some(Cursor { lineage, log_index: answer.log_index, ordinal: u32::MAX });
            self.client.saw(lineage, answer.log_index, true);
            answer
        }))
    }

    /// The log position of the last result. Pass it to [`Client::subscribe`] to get the events after that result.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }

    /// The results as a [`Stream`].
    pub fn into_stream(self) -> impl Stream<Item = Result<Answer>> + Send {
        stream::unfold(self, async |mut query| query.next().await.map(|item| (item, query)))
    }
}

impl Progress for pb::WatchedQuery {
    type Message = pb::WatchResponse;
    type Item = LiveResult;

    fn open(&self, channel: CallChannel) -> PendingResponse<Streaming<pb::WatchResponse>> {
        let request = pb::WatchRequest { queries: vec![self.clone()] };
        unary(async move { service(channel).watch(request).await })
    }

    /// Converts a message to a result, and saves its tag for reconnecting. `None` if the result is unchanged.
    fn take(&mut self, message: pb::WatchResponse) -> Option<LiveResult> {
        let reply = message.result?;
        self.known_tag = message.tag;
        Some(match reply {
            Reply::Response(response) => {
                let lineage = Lineage(response.lineage);
                Ok((response.into(), lineage))
            }
            Reply::Error(error) => Err(match retry::of_status(error.into(), 0) {
                Ok(retry) => Error::Rpc(retry.cause),
                Err(error) => error,
            }),
        })
    }
}
