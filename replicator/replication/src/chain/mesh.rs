//! Best-effort delivery of chain messages, over two connections per peer. When either stream ends, both are reopened.
//! Messages sent meanwhile are dropped, and the protocol retransmits them.
//!
//! An entry of many MiB takes seconds to cross a slow link. Heartbeats queued behind it would make their sender appear
//! dead. So entries have their own connection, which may be slow to respond to pings, and the control connection shows
//! whether the peer is alive.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{
    Stream, StreamExt,
    future::{BoxFuture, try_join},
};
use replicator_chain::ReplicaEvent;
use replicator_types::{DiskId, Incarnation};
use tokio::sync::{
    Notify,
    mpsc::{self, UnboundedSender},
    watch,
};
use tokio_stream::wrappers::ReceiverStream;

use super::Input;
use crate::{
    Member,
    transport::{Envelope, Frame, Lane, PeerChannel, Peers, TransportError},
};

/// Capacity of the control connection's send queue. Further messages are dropped.
const QUEUE_MESSAGES_MAX: usize = 1_024;
/// Capacity of the entries connection's send queue: a full window of single-entry messages, and the heartbeats between
/// them. Dropping one entry would force all later entries to be retransmitted.
const QUEUE_ENTRIES_MAX: usize = 32_768;
/// Timeout for opening a stream. The transport adds an allowance for network latency.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The outgoing links to all other members of the configuration group.
pub(super) struct Mesh {
    peers: Peers,
    /// The header of outgoing messages. Each link fills in the receiver.
    envelope: Envelope,
    inputs: UnboundedSender<Input>,
    /// The delay between connection attempts.
    retry: Duration,
    links: BTreeMap<DiskId, OutgoingLink>,
    /// Each message in an entries queue holds a weak reference to this token. Replacing the token cancels those
    /// messages.
    token: Arc<()>,
}

/// The link to one peer. Dropping it stops the task that keeps it connected.
struct OutgoingLink {
    address: String,
    open: watch::Receiver<Option<Streams>>,
    /// Makes the [`Keeper`] drop its streams, and open new ones.
    reset: Arc<Notify>,
    /// The newest incarnation in which the peer has opened a stream to this node.
    incarnation: Option<Incarnation>,
}

/// The send queues of a link's two open streams, each on its own connection.
struct Streams {
    entries: mpsc::Sender<(Frame, Weak<()>)>,
    others: mpsc::Sender<Frame>,
}

impl OutgoingLink {
    fn is_open(&self) -> bool {
        self.open.borrow().is_some()
    }
}

impl Mesh {
    pub(super) fn new(peers: Peers, envelope: Envelope, inputs: UnboundedSender<Input>, retry: Duration) -> Self {
        Self { peers, envelope, inputs, retry, links: BTreeMap::new(), token: Arc::default() }
    }

    /// Opens links to new `members`, closes links to removed members, and replaces disconnected links whose address has
    /// changed.
    pub(super) fn connect_members(&mut self, members: &[Member]) {
        let own = self.envelope.from;
        // Keep a working link even if the membership records a different address for the peer.
        let is_right = |member: &Member, link: &OutgoingLink| member.peer_address == link.address || link.is_open();
        self.links.retain(|disk, link| members.iter().any(|member| member.disk == *disk && is_right(member, link)));
        for member in members.iter().filter(|member| member.disk != own) {
            if self.links.contains_key(&member.disk) {
                continue;
            }
            let ((hold, open), reset) = (watch::channel(None), Arc::<Notify>::default());
            let keeper = Keeper {
                node: member.node.clone(),
                address: member.peer_address.clone(),
                peers: self.peers.clone(),
                envelope: Envelope { to: member.disk, ..self.envelope },
                inputs: self.inputs.clone(),
                retry: self.retry,
                open: hold,
                reset: reset.clone(),
            };
            tokio::spawn(keeper.run());
            let address = member.peer_address.clone();
            self.links.insert(member.disk, OutgoingLink { address, open, reset, incarnation: None });
        }
    }

    /// Closes and reopens the link to the member `disk`.
    pub(super) fn reconnect(&self, disk: DiskId) {
        if let Some(link) = self.links.get(&disk) {
            link.reset.notify_one();
        }
    }

    /// Handles a new incoming stream of the member `disk`, and reconnects if the member has restarted. After a power
    /// loss, its old connections look open for seconds. As the coordinator, it would then miss this node's heartbeats,
    /// and reconfigure the chain.
    pub(super) fn on_incoming_stream(&mut self, disk: DiskId, incarnation: Incarnation) {
        let Some(link) = self.links.get_mut(&disk).filter(|link| link.incarnation < Some(incarnation)) else { return };
        if link.incarnation.replace(incarnation).is_some() {
            self.peers.member(disk, &link.address).iter().for_each(PeerChannel::reconnect);
            link.reset.notify_one();
        }
    }

    /// Returns true if both streams to the member `disk` are open.
    pub(super) fn is_open(&self, disk: DiskId) -> bool {
        self.links.get(&disk).is_some_and(OutgoingLink::is_open)
    }

    /// Discards all queued entries when an epoch ends. On a low-bandwidth link, they would delay the next epoch.
    pub(super) fn discard_entries(&mut self) {
        self.token = Arc::default();
    }

    /// Queues `message` for the peer `to`, on the entries connection if `with_entries` is set. Drops the message if the
    /// link is down or the queue is full.
    pub(super) fn send(&self, to: DiskId, message: Frame, with_entries: bool) {
        let Some(link) = self.links.get(&to) else { return };
        let open = link.open.borrow();
        let Some(Streams { entries, others }) = &*open else { return };
        let is_lost = if with_entries {
            entries.try_send((message, Arc::downgrade(&self.token))).is_err()
        } else {
            others.try_send(message).is_err()
        };
        if is_lost {
            tracing::debug!(%to, "a message was lost: the connection doesn't keep up");
        }
    }
}

/// The task that keeps the two streams to one peer open, reconnecting after failures.
struct Keeper {
    node: String,
    address: String,
    peers: Peers,
    envelope: Envelope,
    inputs: UnboundedSender<Input>,
    retry: Duration,
    open: watch::Sender<Option<Streams>>,
    reset: Arc<Notify>,
}

impl Keeper {
    async fn run(self) {
        let mut reached = true; // So that a peer that doesn't answer at the start is logged.
        loop {
            tokio::select! {
                biased;
                () = self.open.closed() => return,
                () = self.reset.notified() => drop(self.open.send_replace(None)),
                () = self.keep(&mut reached) => {}
            }
        }
    }

    async fn keep(&self, reached: &mut bool) {
        loop {
            match self.connect(reached).await {
                // Streams end whenever the peer restarts, so warn only if reconnecting fails.
                Ok(why) => tracing::debug!(node = self.node, %why, "the streams have ended"),
                Err(error) if std::mem::take(reached) => tracing::warn!(node = self.node, %error, "doesn't answer"),
                Err(_) => {}
            }
            tokio::time::sleep(self.retry).await;
        }
    }

    async fn open_stream(
        &self,
        peers: &Peers,
        lane: Lane,
        messages: impl Stream<Item = Frame> + Send + 'static,
    ) -> Result<BoxFuture<'static, TransportError>, TransportError> {
        peers.member(self.envelope.to, &self.address)?.messages(self.envelope, lane, messages, CONNECT_MAX).await
    }

    /// Opens both streams, and returns `Ok` with the reason when either ends. Returns `Err` if they can't be opened. On
    /// connecting, sets `reached`, and logs the recovery if it was false.
    async fn connect(&self, reached: &mut bool) -> Result<TransportError, TransportError> {
        let (entries, entries_sent) = mpsc::channel(QUEUE_ENTRIES_MAX);
        let (others, others_sent) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let keep = |(frame, token): (Frame, Weak<()>)| ready(token.upgrade().map(|_| frame));
        let entries_sent = ReceiverStream::new(entries_sent).filter_map(keep);
        let others_sent = ReceiverStream::new(others_sent);
        // Always open a new connection for entries. An old connection may be dead, which its keepalive timeout would
        // hide for a minute.
        let entry_peers = self.peers.with_own_connections();
        let opened = try_join(
            self.open_stream(&entry_peers, Lane::Bulk, entries_sent),
            self.open_stream(&self.peers, Lane::Control, others_sent),
        );
        let (entries_ended, others_ended) = opened.await?;
        if !std::mem::replace(reached, true) {
            tracing::info!(node = self.node, "answers again");
        }
        self.open.send_replace(Some(Streams { entries, others }));
        let _ = self.inputs.send(Input::Replica(ReplicaEvent::Connected(self.envelope.to)));
        let why = tokio::select! {
            why = entries_ended => why,
            why = others_ended => why,
        };
        self.open.send_replace(None);
        Ok(why)
    }
}
