//! Sends the chain's messages to the other disks, over two connections to each. When one connection ends, both are
//! opened again. Messages that are sent meanwhile are lost, and the protocol repeats them.
//!
//! An entry of many MiB takes seconds to cross a slow link. Beats, and the heartbeats of the configuration group, would
//! queue behind it and come so late that their sender counts as dead. So messages with entries have a connection of
//! their own, which may be slow to answer pings. The other connection shows whether the peer is alive.

use std::{collections::BTreeMap, time::Duration};

use futures::future::try_join;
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
/// How long it may take to open a stream.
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
}

/// The link to one disk. Dropping it ends the task that keeps it open.
struct OutgoingLink {
    address: String,
    open: watch::Receiver<Option<Streams>>,
}

/// The open streams of a link, each on a connection of its own.
struct Streams {
    entries: mpsc::Sender<Frame>,
    others: mpsc::Sender<Frame>,
}

impl OutgoingLink {
    fn is_open(&self) -> bool {
        self.open.borrow().is_some()
    }
}

impl Mesh {
    pub(super) fn new(peers: Peers, envelope: Envelope, inputs: UnboundedSender<Input>, retry: Duration) -> Self {
        Self { peers, envelope, inputs, retry, links: BTreeMap::new() }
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

    /// Whether both connections to the disk are open.
    pub(super) fn is_open(&self, disk: DiskId) -> bool {
        self.links.get(&disk).is_some_and(OutgoingLink::is_open)
    }

    /// Sends a message to a disk. Drops it if the connection isn't open or its queue is full. `with_entries` says that
    /// the message belongs on the connection for entries.
    pub(super) fn send(&self, to: DiskId, message: Frame, with_entries: bool) {
        let Some(link) = self.links.get(&to) else { return };
        if let Some(Streams { entries, others }) = &*link.open.borrow()
            && let Err(mpsc::error::TrySendError::Full(_)) =
                if with_entries { entries } else { others }.try_send(message)
        {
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
            let error = self.connect(&mut reached).await;
            if std::mem::take(&mut reached) {
                tracing::warn!(node = self.node, %error, "doesn't answer");
            }
            tokio::time::sleep(self.retry).await;
        }
    }

    /// Opens the streams, and waits until one of them ends. Returns why it ended, or why no streams could be opened.
    /// `reached` says whether the last attempt was successful, and is updated.
    async fn connect(&self, reached: &mut bool) -> TransportError {
        let [(entries, entries_sent), (others, others_sent)] = [(); 2].map(|()| mpsc::channel(QUEUE_MESSAGES_MAX));
        let open = async |peers: &Peers, lane, messages| {
            let channel = peers.member(self.envelope.to, &self.address)?;
            channel.messages(self.envelope, lane, ReceiverStream::new(messages), CONNECT_MAX).await
        };
        // Always open a new connection for entries. An old one may be dead, which its long ping time-out hides for a
        // minute.
        let entry_peers = self.peers.with_own_connections();
        let opened =
            try_join(open(&entry_peers, Lane::Bulk, entries_sent), open(&self.peers, Lane::Control, others_sent));
        let (entries_ended, others_ended) = match opened.await {
            Ok(ended) => ended,
            Err(error) => return error,
        };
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
        why
    }
}
