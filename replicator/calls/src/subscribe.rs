//! Implements the gRPC method `Subscribe`, which streams the module's events after a cursor, without gaps. Progress
//! messages are its heartbeat, and advance the cursor between events.

mod delivery;

use std::{
    collections::HashMap,
    mem,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::Stream;
use replicator_environment::contain_panics;
use replicator_machine::{PushCursor, RequestRefusal};
use replicator_node::{Node, NodeError, PushTarget, ReadConsistency, Subscription, SubscriptionEvent};
use replicator_proto::replicator::v1 as pb;
use replicator_types::{Lineage, LogIndex, SessionId};
use sha2::{Digest as _, Sha256};
use tonic::Status;

pub use self::delivery::{Delivery, Event, EventBatch, responses};
use super::{
    errors,
    live::HEARTBEAT_INTERVAL,
    memory::{CallMemory, Outbox, WATCHED_ITEM_BYTES},
    session_if_any,
};

/// How long a node may lack a primary before it ends its subscriptions and live queries, so that clients fail over. The
/// estimated duration of an election is added if a quorum is reachable.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// Target payload size of an event batch. The batch ends with the event that reaches this size.
const BATCH_BYTES: usize = 32 << 10;
/// Memory accounted for an event in a batch, on top of its payload.
const EVENT_BYTES: usize = 64;
/// Maximum number of topics per subscription.
pub const TOPICS_MAX: usize = 1_000;
/// How many copies of a topic's name a stream holds, to label its events and to check its permission.
const NAME_COPIES: usize = 3;

/// Returns the push recipient for a topic: the first 16 bytes of the SHA-256 of `name` (`docs/reference/guest-abi.md`).
fn topic_target(name: &str) -> PushTarget {
    let hash = Sha256::digest(name.as_bytes());
    hash[..16].try_into().expect("a SHA-256 has 32 bytes")
}

/// Starts a subscription, after checking its session and cursor.
pub async fn subscribe(
    node: Arc<Node>,
    memory: CallMemory,
    request: pb::SubscribeRequest,
    deadline: Instant,
) -> Result<impl Stream<Item = Result<Delivery, Status>> + Send, NodeError> {
    if request.topics.len() > TOPICS_MAX {
        return Err(NodeError::Malformed(format!(
            "{} topics; at most {TOPICS_MAX} in one subscription",
            request.topics.len()
        )));
    }
    memory.grow(request.topics.iter().map(|name| WATCHED_ITEM_BYTES + NAME_COPIES * name.len()).sum())?;
    let mut names: HashMap<PushTarget, String> =
        request.topics.into_iter().map(|name| (topic_target(&name), name)).collect();
    let client = session_if_any(&request.session_id)?;
    if client.is_none() && names.is_empty() {
        return Err(NodeError::Malformed("neither a session nor a topic: nothing could ever come".into()));
    }
    let after = request.after.filter(|after| after.lineage != 0 || after.log_index != 0);
    if let Some(client) = client {
        node.requests.check_session(client)?;
    }
    // Wait as for a linearizable read. The session may just have been opened through another node, a subscription
    // without a cursor must not start at a stale position, and no events would arrive without a primary or a running
    // state machine.
    node.requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
    if let Some(client) = client {
        if !node.sessions.has_session(client).await? {
            return Err(NodeError::Refused(RequestRefusal::SessionExpired));
        }
        names.insert(client.0, String::new());
    }
    let lineage = node.requests.lineage()?;
    let after = match after {
        None => None,
        Some(after) => {
            node.requests.check_lineage(Lineage(after.lineage))?;
            // A replica that is behind the cursor must catch up first, or it would repeat or skip events (safety rule
            // 23).
            node.requests.wait_for_consistency(ReadConsistency::Index(LogIndex(after.log_index)), deadline).await?;
            Some(push_cursor(after))
        }
    };
    let begun = node.requests.subscribe(names.keys().copied().collect(), after).await?;
    let (events, receiver) = Outbox::new(memory);
    let subscription = SubscriptionStream { node, session: client, names: Arc::new(names), lineage, events };
    tokio::spawn(contain_panics(subscription.run(begun)));
    Ok(receiver)
}

/// Converts a client's cursor, dropping its lineage (history id). The caller must check the lineage.
pub const fn push_cursor(cursor: pb::Cursor) -> PushCursor {
    PushCursor { index: LogIndex(cursor.log_index), ordinal: cursor.ordinal }
}

const fn client_cursor(lineage: Lineage, at: PushCursor) -> pb::Cursor {
    pb::Cursor { lineage: lineage.0, log_index: at.index.0, ordinal: at.ordinal }
}

/// Completes when the node has had no primary or no running state machine for [`CUT_OFF_AFTER`]. Its subscribers should
/// then fail over.
pub(super) async fn cut_off(node: &Node) {
    node.health.wait_until_cut_off(CUT_OFF_AFTER).await;
}

struct SubscriptionStream {
    node: Arc<Node>,
    session: Option<SessionId>,
    /// Topic name by push recipient. The name is empty for events addressed to the session.
    names: Arc<HashMap<PushTarget, String>>,
    lineage: Lineage,
    events: Outbox<Result<Delivery, Status>>,
}

impl SubscriptionStream {
    /// Delivers events until the subscriber disconnects, or this node can't serve it any more.
    async fn run(self, mut begun: Subscription) -> Option<()> {
        let mut seen = begun.from;
        self.send_progress(seen).await?;
        let mut cut_off = pin!(cut_off(&self.node));
        // An idle subscriber wakes only for this timer. Events don't reset it, because ephemeral events don't advance the
        // cursor.
        let mut heartbeats = tokio::time::interval_at((Instant::now() + HEARTBEAT_INTERVAL).into(), HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut is_expired, mut is_heartbeat_due) = (self.has_session_ended().await?, false);
        loop {
            // Read the applied index before draining the queue. After the drain, every event up to `reached` has then
            // been delivered, so it is safe to report as progress.
            let reached = self.node.requests.applied_index();
            loop {
                match begun.take(BATCH_BYTES) {
                    Some(events) if events.is_empty() => break,
                    Some(events) => self.deliver(events, &mut seen).await?,
                    None => {
                        // The node ended the subscription, because the subscriber was too slow, the backlog didn't fit in
                        // the queue, or the session has ended. Resubscribe to get the rest from the retained events,
                        // unless the cursor has expired.
                        seen = seen.max(begun.scanned);
                        let again =
                            self.node.requests.subscribe(self.names.keys().copied().collect(), Some(seen)).await;
                        is_expired = self.has_session_ended().await?;
                        match again {
                            Ok(again) => begun = again,
                            Err(_) if is_expired => break,
                            Err(error) => return self.send_error(error).await,
                        }
                    }
                }
            }
            if is_expired {
                // All events that were pushed to the session before it expired have been delivered.
                return self.send_error(RequestRefusal::SessionExpired.into()).await;
            }
            if mem::take(&mut is_heartbeat_due) {
                seen = seen.max(PushCursor::end_of(reached));
                self.send_progress(seen).await?;
            }
            tokio::select! {
                () = self.events.closed() => return None,
                () = &mut cut_off => {
                    let why = "this node has lost its primary, and may miss events; go on at another node";
                    return self.send_error(NodeError::NotReady(why.to_owned())).await;
                }
                () = begun.ready() => {}
                _ = heartbeats.tick() => is_heartbeat_due = true,
            }
        }
    }

    /// Whether the subscriber's session has ended. Must follow each subscription at the node, which reports only later
    /// ends. Returns `None`, after sending the error, if the node can't tell.
    async fn has_session_ended(&self) -> Option<bool> {
        let Some(session) = self.session else { return Some(false) };
        match self.node.sessions.has_session(session).await {
            Ok(is_open) => Some(!is_open),
            Err(error) => self.send_error(error).await.and(None),
        }
    }

    async fn deliver(&self, events: Vec<Arc<SubscriptionEvent>>, seen: &mut PushCursor) -> Option<()> {
        *seen = events.iter().rev().find_map(|event| event.cursor).unwrap_or(*seen);
        let bytes = events.iter().map(|event| EVENT_BYTES + event.push.payload.len()).sum();
        let batch = EventBatch { lineage: self.lineage, names: self.names.clone(), events };
        self.send(Ok(Delivery::Events(batch)), bytes).await
    }

    async fn send_progress(&self, at: PushCursor) -> Option<()> {
        self.send(Ok(Delivery::Progress(client_cursor(self.lineage, at))), EVENT_BYTES).await
    }

    async fn send_error(&self, error: NodeError) -> Option<()> {
        self.send(Err(errors::error_with_details(&self.node, error).into()), 0).await
    }

    /// Queues `message` for the subscriber. Returns `None` if the subscriber has disconnected or was evicted.
    async fn send(&self, message: Result<Delivery, Status>, bytes: usize) -> Option<()> {
        self.events.send(message, bytes, Subscription::BACKLOG_BYTES_MAX).await
    }
}
