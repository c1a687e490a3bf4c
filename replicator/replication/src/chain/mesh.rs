//! Sends the chain's messages to the other disks, over two connections to each. When one connection ends, both are
//! opened again. Messages that are sent meanwhile are lost, and the protocol repeats them.
//!
//! An entry of many MiB takes seconds to cross a slow link. Beats, and the heartbeats of the configuration group, would
//! queue behind it and come so late that their sender counts as dead. So messages with entries have a connection of
//! their own, which may be slow to answer pings. The other connection shows whether the peer is alive.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{
    Stream, StreamExt,
    future::{BoxFuture, try_join3},
};
use replicator_chain::ReplicaEvent;
use replicator_types::DiskId;
use tokio::sync::{
    mpsc::{self, UnboundedSender},
    watch,
};
use tokio_stream::wrappers::ReceiverStream;

use super::Input;
use crate::{
    Member,
    transport::{Envelope, Frame, Lane, Peers, TransportError},
};

/// How many messages may be queued for a connection. Further ones are dropped.
const QUEUE_MESSAGES_MAX: usize = 1_024;
/// The same limit on the connection for entries: a window of single entries, and the heartbeats between them. A lost
/// entry would make all later ones cross a thin link twice.
const QUEUE_ENTRIES_MAX: usize = 32_768;
/// The first protocol version that knows measurements. An older node would end the stream.
const MEASUREMENTS_VERSION: u8 = 6;
/// How long a peer may work on opening a stream. The transport adds the measured round trips.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The connections to all other members.
pub(super) struct Mesh {
    peers: Peers,
    /// The envelope of this disk's messages. The receiver is filled in for each link.
    envelope: Envelope,
    inputs: UnboundedSender<Input>,
    /// The delay between two attempts to connect.
    retry: Duration,
    links: BTreeMap<DiskId, OutgoingLink>,
    /// Queued entries are sent only as long as the token exists with which they were queued.
    token: Arc<()>,
}

/// The link to one disk. Dropping it ends the task that keeps it open.
struct OutgoingLink {
    address: String,
    open: watch::Receiver<Option<Streams>>,
}

/// The open streams of a link, each on a connection of its own.
struct Streams {
    /// The protocol version of the peer.
    version: u8,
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

    /// Opens the links to new members, and closes those to disks that are no members any more.
    pub(super) fn connect_members(&mut self, members: &[Member]) {
        let own = self.envelope.from;
        // Keep an open link even if the configuration group records another address for the disk.
        let is_right = |member: &Member, link: &OutgoingLink| member.peer_address == link.address || link.is_open();
        self.links.retain(|disk, link| members.iter().any(|member| member.disk == *disk && is_right(member, link)));
        for member in members.iter().filter(|member| member.disk != own) {
            if self.links.contains_key(&member.disk) {
                continue;
            }
            let (hold, open) = watch::channel(None);
            let keeper = Keeper {
                node: member.node.clone(),
                address: member.peer_address.clone(),
                peers: self.peers.clone(),
                envelope: Envelope { to: member.disk, ..self.envelope },
                inputs: self.inputs.clone(),
                retry: self.retry,
                open: hold,
            };
            tokio::spawn(keeper.run());
            self.links.insert(member.disk, OutgoingLink { address: member.peer_address.clone(), open });
        }
    }

    /// Closes the link to a member, and opens it again.
    pub(super) fn reconnect(&mut self, disk: DiskId, members: &[Member]) {
        self.links.remove(&disk);
        self.connect_members(members);
    }

    /// Whether both connections to the disk are open.
    pub(super) fn is_open(&self, disk: DiskId) -> bool {
        self.links.get(&disk).is_some_and(OutgoingLink::is_open)
    }

    /// The connected disks whose programs can read measurements.
    pub(super) fn measuring_disks(&self) -> impl Iterator<Item = DiskId> {
        let version = |link: &OutgoingLink| link.open.borrow().as_ref().map(|streams| streams.version);
        self.links.iter().filter(move |(_, link)| version(link) >= Some(MEASUREMENTS_VERSION)).map(|(disk, _)| *disk)
    }

    /// Drops the queued entries of an epoch that ends. On a thin link they would delay the next one for long.
    pub(super) fn discard_entries(&mut self) {
        self.token = Arc::default();
    }

    /// Sends a message to a disk. Drops it if the connection isn't open or its queue is full. `with_entries` says that
    /// the message belongs on the connection for entries.
    pub(super) fn send(&self, to: DiskId, message: Frame, with_entries: bool) {
        let Some(link) = self.links.get(&to) else { return };
        let open = link.open.borrow();
        let Some(Streams { entries, others, .. }) = &*open else { return };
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

/// Keeps the streams to one disk open.
struct Keeper {
    node: String,
    address: String,
    peers: Peers,
    envelope: Envelope,
    inputs: UnboundedSender<Input>,
    retry: Duration,
    open: watch::Sender<Option<Streams>>,
}

impl Keeper {
    async fn run(self) {
        tokio::select! {
            () = self.keep() => {}
            () = self.open.closed() => {}
        }
    }

    async fn keep(&self) {
        let mut reached = true; // So that a peer that doesn't answer at the start is logged.
        loop {
            match self.connect(&mut reached).await {
                // Every restart of the peer ends its streams. The next attempt shows whether it is still away.
                Ok(why) => tracing::debug!(node = self.node, %why, "the streams have ended"),
                Err(error) if std::mem::take(&mut reached) => {
                    tracing::warn!(node = self.node, %error, "doesn't answer")
                }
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

    /// Opens the streams, and waits until one of them ends. Returns why it ended, and fails if they can't be opened.
    /// `reached` says whether the last attempt was successful, and is updated.
    async fn connect(&self, reached: &mut bool) -> Result<TransportError, TransportError> {
        let (entries, entries_sent) = mpsc::channel(QUEUE_ENTRIES_MAX);
        let (others, others_sent) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let keep = |(frame, token): (Frame, Weak<()>)| ready(token.upgrade().map(|_| frame));
        let entries_sent = ReceiverStream::new(entries_sent).filter_map(keep);
        let others_sent = ReceiverStream::new(others_sent);
        let version =
            async { self.peers.member(self.envelope.to, &self.address)?.feature_level(None, CONNECT_MAX).await };
        // Always open a new connection for entries. An old one may be dead, which its long ping time-out hides for a
        // minute.
        let entry_peers = self.peers.with_own_connections();
        let opened = try_join3(
            self.open_stream(&entry_peers, Lane::Bulk, entries_sent),
            self.open_stream(&self.peers, Lane::Control, others_sent),
            version,
        );
        let (entries_ended, others_ended, version) = opened.await?;
        if !std::mem::replace(reached, true) {
            tracing::info!(node = self.node, "answers again");
        }
        self.open.send_replace(Some(Streams { version, entries, others }));
        let _ = self.inputs.send(Input::Replica(ReplicaEvent::Connected(self.envelope.to)));
        let why = tokio::select! {
            why = entries_ended => why,
            why = others_ended => why,
        };
        self.open.send_replace(None);
        Ok(why)
    }
}
