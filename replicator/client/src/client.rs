//! The client: its nodes, its timeouts, and the calls that need no session.

mod builder;
mod one_cluster;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use replicator_proto::replicator::v1::{
    self as pb, admin_service_client::AdminServiceClient, replicator_service_client::ReplicatorServiceClient,
};
use replicator_types::{Lineage, LogIndex, SessionId};
use tokio::time::Instant;
use tonic::{body::Body, client::GrpcService};

use crate::{
    attempts::after,
    call::{call, send},
    channel::CallChannel,
    error::{Error, Result},
    lane::Queries,
    link::LinkKind,
    live::LiveQuery,
    pool::Pool,
    saved::SavedSession,
    session::Session,
    subscription::{Cursor, Subscription},
};

pub use builder::ClientBuilder;
pub use pb::Consistency;

/// The largest message that the client accepts from a node: the maximum configurable `output_bytes`, plus 1 MiB for the
/// other fields.
pub const RECEIVED_BYTES_MAX: usize = 257 << 20;
/// The largest message that the client sends. The cluster's limit on requests is lower.
pub const SENT_BYTES_MAX: usize = 64 << 20;

/// The default of [`ClientBuilder::deadline`].
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// Capacity of the connection cache for [`Client::query_vote`] and [`Session::execute_vote`]. A full cache is cleared.
const VOTERS_MAX: usize = 32;

/// A client of one cluster. Cheap to clone; clones share connections.
///
/// Connects on first use. Calls go to the node that responded last, and fail over to other nodes.
///
/// ```no_run
/// # async fn example() -> replicator_client::Result<()> {
/// use replicator_client::{Client, Consistency};
///
/// let client = Client::builder().endpoints(["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]).build()?;
/// let session = client.open_session(None).await?;
/// let done = session.execute("increment").await?;
/// println!("{:?} at log index {}", done.response, done.log_index);
/// let read = client.query("read", Consistency::Linearizable, None).await?;
/// println!("{:?}", read.response);
/// session.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
    deadline: Duration,
}

#[derive(Debug)]
struct Shared {
    pool: Pool,
    /// Whether calls are multiplexed on streams. `None` means only while there are concurrent calls.
    streams: Option<bool>,
    seen: Mutex<Seen>,
    /// The connections for [`Client::query_vote`] and [`Session::execute_vote`], by the address of the node.
    voters: Mutex<HashMap<String, Arc<Pool>>>,
    /// Whether all configured addresses are known to lead to one cluster.
    has_checked_clusters: AtomicBool,
}

/// The highest log index that the client has seen in a response, and the lineage (history id) of that log.
#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    lineage: Lineage,
    log_index: LogIndex,
}

/// The response to a read-only query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The module's reply.
    pub response: Bytes,
    /// The last log entry that was applied to the state when the query read it.
    pub log_index: LogIndex,
    /// The name of the node that answered.
    pub node_id: String,
}

impl From<pb::QueryResponse> for Answer {
    fn from(answer: pb::QueryResponse) -> Self {
        let pb::QueryResponse { response, log_index, node_id, .. } = answer;
        Self { response, log_index: LogIndex(log_index), node_id }
    }
}

impl Client {
    /// Configures a new client.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Returns the same client, with another deadline for its calls.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { shared: Arc::clone(&self.shared), deadline }
    }

    /// Returns the total time limit of each call, including all retries.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// The addresses of the nodes that the client was configured with, as `host:port`.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.shared.pool.addresses()
    }

    /// Opens a session. It expires after `ttl` without a request, measured by the timestamps in the log. `None` selects
    /// the cluster's default.
    ///
    /// # Errors
    /// [`Error::SessionsFull`]; [`Error::SeveralClusters`]; [`Error::Unavailable`] at the deadline. If the cluster
    /// opened a session but its answer was lost, that session expires by itself.
    pub async fn open_session(&self, ttl: Option<Duration>) -> Result<Session> {
        self.check_one_cluster().await?;
        let ttl_ms = ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let request = pb::OpenSessionRequest { ttl_ms };
        let opened = call(self, None, |channel| async move { service(channel).open_session(request).await }).await?;
        self.shared.pool.learn_all(&opened.node_addresses);
        let id = SessionId::try_from(&opened.session_id[..])
            .map_err(|_| Error::Protocol { message: "a session id is not of 16 bytes".into() })?;
        let saved = SavedSession {
            id,
            lineage: Lineage(opened.lineage),
            next_sequence: replicator_types::Sequence(1),
            ttl: Duration::from_millis(opened.ttl_ms),
            window: opened.window,
            log_index: LogIndex(opened.log_index),
            request_bytes_max: opened.request_bytes_max,
        };
        self.saw(saved.lineage, saved.log_index, true);
        Ok(Session::resume(self, saved))
    }

    /// Runs a read-only query. If `session` is given, the module sees that session as the caller.
    ///
    /// [`Consistency::Session`] reflects everything that this client has seen: its own writes and earlier reads.
    ///
    /// # Errors
    /// [`Error::ModuleTrapped`], [`Error::SessionExpired`], [`Error::LineageMismatch`], [`Error::InvalidRequest`],
    /// [`Error::RequestTooLarge`]; [`Error::SeveralClusters`]; [`Error::Unavailable`] at the deadline.
    pub async fn query(
        &self,
        request: impl Into<Bytes>,
        consistency: Consistency,
        session: Option<&Session>,
    ) -> Result<Answer> {
        self.query_boxed(request.into(), consistency, session).await
    }

    /// Boxed, so that the future is compiled once in this crate instead of in each calling crate.
    fn query_boxed<'a>(
        &'a self,
        request: Bytes,
        consistency: Consistency,
        session: Option<&'a Session>,
    ) -> BoxFuture<'a, Result<Answer>> {
        Box::pin(async move {
            if session.is_none() {
                self.check_one_cluster().await?;
            }
            let (query, lineage) = self.query_request(request, consistency, session);
            let answer = send::<Queries>(self, after(self.deadline), None, &query).await;
            self.saw_answer(&query, lineage, &answer);
            answer.map(Answer::from)
        })
    }

    /// Records the lineage and log index of a query's response. `lineage` is the client's or session's lineage when it
    /// built `query`.
    pub(crate) fn saw_answer(&self, query: &pb::QueryRequest, lineage: Lineage, answer: &Result<pb::QueryResponse>) {
        match answer {
            Ok(answer) => self.saw(Lineage(answer.lineage), LogIndex(answer.log_index), true),
            // The recorded log index is from before a restore or recovery. Forget it, so that the caller gets this
            // error only once, and the next read without a session accepts the new lineage.
            Err(Error::LineageMismatch { .. }) if query.session_id.is_empty() => {
                let mut seen = self.shared.seen.lock().expect("no code panics while it holds this");
                if seen.lineage == lineage {
                    *seen = Seen::default();
                }
            }
            Err(_) => {}
        }
    }

    /// Builds a query request. Also returns the lineage of `session`, or else the last lineage that the client has seen.
    pub(crate) fn query_request(
        &self,
        request: Bytes,
        consistency: Consistency,
        session: Option<&Session>,
    ) -> (pb::QueryRequest, Lineage) {
        let lineage = session.map_or_else(|| self.seen().lineage, Session::lineage);
        let is_relative = consistency == Consistency::Session;
        let known = self.seen_of(lineage).or_else(|| session.map(|session| session.saved().log_index));
        let query = pb::QueryRequest {
            request,
            consistency: consistency.into(),
            min_log_index: if is_relative { known.unwrap_or_default().0 } else { 0 },
            session_id: session.map(Session::id_bytes).unwrap_or_default(),
            // Reads that depend neither on a session nor on earlier responses are valid in any lineage, so they send 0.
            lineage: if is_relative || session.is_some() { lineage.0 } else { 0 },
        };
        (query, lineage)
    }

    /// Subscribes to the events that the module pushes to `session` and to `topics`. Starts after the cursor `after`,
    /// or with new events if that is `None`.
    ///
    /// Connects when first polled. If its node fails, the subscription resumes at another node.
    #[must_use]
    pub fn subscribe<I>(&self, session: Option<&Session>, topics: I, after: Option<Cursor>) -> Subscription
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        let session_id = session.map(Session::id_bytes).unwrap_or_default();
        Subscription::new(self.clone(), session_id, topics.into_iter().map(Into::into).collect(), after)
    }

    /// Watches a query: yields its result now, and again after each change. The first result reflects all previously
    /// acknowledged writes. If `session` is given, the module sees that session as the caller.
    ///
    /// Connects when first polled. If its node fails, the query resumes at another node.
    #[must_use]
    pub fn watch(&self, request: impl Into<Bytes>, session: Option<&Session>) -> LiveQuery {
        LiveQuery::new(self.clone(), request.into(), session.map(Session::id_bytes).unwrap_or_default())
    }

    /// Asks only the node at `endpoint` for its status. With `state_hash`, the node also hashes its whole state, which
    /// takes longer.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`], [`Error::Unavailable`], [`Error::Rpc`].
    pub async fn status(&self, endpoint: &str, state_hash: bool) -> Result<pb::StatusResponse> {
        let began = Instant::now();
        let unavailable = |cause: tonic::Status| Error::Unavailable {
            waited: began.elapsed(),
            attempts: 1,
            endpoints: endpoint.to_owned(),
            cause: Box::new(cause),
        };
        let ask = async {
            let mut admin = self.admin(endpoint).await?;
            match admin.status(pb::StatusRequest { state_hash }).await {
                Ok(response) => Ok(response.into_inner()),
                Err(status) if status.code() == tonic::Code::Unavailable => Err(unavailable(status)),
                Err(status) => Err(Error::Rpc(Box::new(status))),
            }
        };
        tokio::time::timeout(self.deadline, ask)
            .await
            .unwrap_or_else(|_| Err(unavailable(tonic::Status::deadline_exceeded("no response in time"))))
    }

    /// The service description of the application's module, in JSON. Empty if the module has none.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    pub async fn describe_application(&self) -> Result<String> {
        let request = pb::DescribeApplicationRequest {};
        let describe = |channel| async move { service(channel).describe_application(request).await };
        Ok(call(self, None, describe).await?.interface)
    }

    /// Returns false if the nodes deny this client the streams that a [`Pipeline`](crate::Pipeline) needs, as they do
    /// to anonymous callers.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    pub async fn may_use_streams(&self) -> Result<bool> {
        let open = |channel| async move {
            match service(channel).execute_stream(futures::stream::empty::<pb::ExecuteStreamRequest>()).await {
                Err(denied) if denied.code() == tonic::Code::Unauthenticated => Ok(tonic::Response::new(false)),
                opened => opened.map(|response| response.map(|_| true)),
            }
        };
        call(self, None, open).await
    }

    /// Connects to the admin gRPC service of the node at `endpoint`.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`], [`Error::Unavailable`].
    pub async fn admin(&self, endpoint: &str) -> Result<AdminServiceClient<CallChannel>> {
        let channel = self.shared.pool.channel_to(endpoint, LinkKind::General).await?;
        Ok(administration(channel))
    }

    /// Like [`Client::admin`], for large uploads. The connection's ping timeout is a minute, so it tolerates a
    /// low-bandwidth link, but is slow to detect a frozen node.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`], [`Error::Unavailable`].
    pub async fn admin_for_uploads(&self, endpoint: &str) -> Result<AdminServiceClient<CallChannel>> {
        Ok(administration(self.shared.pool.channel_to(endpoint, LinkKind::Uploads).await?))
    }

    /// Connects to the node at `endpoint` for plain gRPC calls, without sessions or retries.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`], [`Error::Unavailable`].
    pub async fn node(&self, endpoint: &str) -> Result<ReplicatorServiceClient<CallChannel>> {
        Ok(service(self.shared.pool.channel_to(endpoint, LinkKind::General).await?))
    }

    /// The highest log index seen in a response. A [`Consistency::Session`] query reflects at least this entry.
    #[must_use]
    pub fn log_index_seen(&self) -> LogIndex {
        self.seen().log_index
    }

    /// Returns the highest log index seen, or `None` if the client's current lineage isn't `lineage`.
    pub(crate) fn seen_of(&self, lineage: Lineage) -> Option<LogIndex> {
        Some(self.seen()).filter(|seen| seen.lineage == lineage).map(|seen| seen.log_index)
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.shared.pool
    }

    /// Returns the single-node pool that [`Client::query_vote`] and [`Session::execute_vote`] use for `address`.
    pub(crate) fn voter(&self, address: &str) -> Result<Arc<Pool>> {
        let mut voters = self.shared.voters.lock().expect("no code panics while it holds this");
        if let Some(known) = voters.get(address) {
            return Ok(Arc::clone(known));
        }
        if voters.len() >= VOTERS_MAX {
            voters.clear();
        }
        let voter = Arc::new(self.shared.pool.only(address)?);
        voters.insert(address.to_owned(), Arc::clone(&voter));
        Ok(voter)
    }

    /// Whether calls are multiplexed on streams. `None` means only while there are concurrent calls.
    pub(crate) fn streams(&self) -> Option<bool> {
        self.shared.streams
    }

    fn seen(&self) -> Seen {
        *self.shared.seen.lock().expect("no code panics while it holds this")
    }

    /// Records that the client has seen `log_index` in `lineage`. Indexes of different lineages aren't comparable, so a
    /// known lineage is replaced only if `is_current`, meaning that a node has just confirmed `lineage`.
    pub(crate) fn saw(&self, lineage: Lineage, log_index: LogIndex, is_current: bool) {
        let mut seen = self.shared.seen.lock().expect("no code panics while it holds this");
        if seen.lineage == lineage {
            seen.log_index = seen.log_index.max(log_index);
        } else if lineage != Lineage(0) && (is_current || seen.lineage == Lineage(0)) {
            *seen = Seen { lineage, log_index };
        }
    }
}

pub(crate) fn service<C: GrpcService<Body, ResponseBody = Body>>(channel: C) -> ReplicatorServiceClient<C> {
    ReplicatorServiceClient::new(channel)
        .max_decoding_message_size(RECEIVED_BYTES_MAX)
        .max_encoding_message_size(SENT_BYTES_MAX)
}

pub(crate) fn administration<C: GrpcService<Body, ResponseBody = Body>>(channel: C) -> AdminServiceClient<C> {
    AdminServiceClient::new(channel)
        .max_decoding_message_size(RECEIVED_BYTES_MAX)
        .max_encoding_message_size(SENT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::{SAVED, unreachable};

    /// Returns the lineage and the minimum log index that the client sends with a query.
    fn named(client: &Client, consistency: Consistency, session: Option<&Session>) -> (u64, u64) {
        let (query, _) = client.query_request(Bytes::new(), consistency, session);
        (query.lineage, query.min_log_index)
    }

    #[test]
    fn only_session_reads_send_a_lineage() {
        let session = unreachable();
        let client = session.client();
        for consistency in [Consistency::Linearizable, Consistency::Local] {
            assert_eq!(named(client, consistency, None), (0, 0));
            assert_eq!(named(client, consistency, Some(&session)), (7, 0));
        }
        assert_eq!(named(client, Consistency::Session, None), (7, 5));
    }

    #[test]
    fn reads_without_a_session_follow_the_lineage_of_the_last_answer() {
        let client = Client::builder().endpoints(["a:1"]).build().unwrap();
        let next_after = |answer: Result<pb::QueryResponse>| {
            let (query, lineage) = client.query_request(Bytes::new(), Consistency::Session, None);
            client.saw_answer(&query, lineage, &answer);
            named(&client, Consistency::Session, None)
        };
        let answer = |lineage, log_index| Ok(pb::QueryResponse { lineage, log_index, ..Default::default() });
        assert_eq!(next_after(answer(7, 1_000)), (7, 1_000));
        assert_eq!(next_after(Err(Error::LineageMismatch { message: String::new() })), (0, 0));
        assert_eq!(next_after(answer(8, 900)), (8, 900));
    }

    #[test]
    fn resumed_session_does_not_restore_its_old_lineage() {
        let client = unreachable().client().clone();
        client.saw(Lineage(8), LogIndex(2), true);
        let session = Session::resume(&client, SAVED);
        assert_eq!(named(&client, Consistency::Session, None), (8, 2));
        assert_eq!(named(&client, Consistency::Session, Some(&session)), (7, 5));
        client.saw(Lineage(7), LogIndex(9), false);
        assert_eq!(client.log_index_seen(), LogIndex(2));
    }
}
