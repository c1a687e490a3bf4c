//! Chain replication (`docs/internals/chain.md`). Connects the pure state machines of the crate `replicator-chain` to
//! the log, the promise store and the peers.
//!
//! An entry is committed once it is durable on every member of the current chain. The *configuration group*, a small
//! Raft group of all replicas and witnesses ([`group`]), decides the chain's membership. One task runs the protocol
//! ([`driver`]), on that group's runtime. Messages between nodes may be lost ([`mesh`]).

mod change_requests;
mod disk_latency;
mod driver;
mod founding;
mod group;
mod least_length;
mod log_view;
mod measuring;
mod mesh;
pub mod offline;
mod proposals;
mod questions;

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Shared},
    stream::BoxStream,
};
use replicator_chain::{ChainTiming, ChangeRequest, Coordinator, MemberId, PersistOrder, Replica};
use replicator_storage::{Log, LogRecord};
use replicator_types::{
    DiskId, Epoch, LogIndex, Position,
    codec::{self, Format as _},
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc, oneshot, watch},
};

use self::{
    disk_latency::DiskWatch,
    driver::{Driver, DriverMessage, Input},
    group::GroupSink,
    measuring::IncomingStream,
    mesh::Mesh,
    questions::{ChainLinks, ChainQuestion},
};
use crate::{
    ApplySink, ChainView, ChangeError, CommittedEntry, GroupView, Images, PeerMessageError, PromiseStore,
    ProposalOutcome, ReplicaRole, ReplicationProgress, Strategy, UnreadableEntry,
    applying::{AppliedProgress, ApplyFeeder, ApplyTarget, ReadAhead},
    majority::{self, Majority},
    refused,
    transport::{self, Arrivals, Envelope, Frame, Peers},
};

/// Maximum number of peer messages queued for the driver. Beyond it, incoming streams get backpressure.
const WIRE_WAITING_MAX: usize = 1_024;

/// The arguments of [`Chain::start`].
pub struct ChainSetup {
    /// The header of outgoing messages, which identifies the cluster, its lineage and this replica.
    pub envelope: Envelope,
    /// The application's log.
    pub log: Arc<dyn Log>,
    /// The configuration group's log.
    pub group_log: Arc<dyn Log>,
    pub peers: Peers,
    /// The store for this node's Raft vote in the configuration group, and for its chain promise.
    pub promises: Arc<dyn PromiseStore>,
    /// The receiver of committed entries.
    pub sink: Arc<dyn ApplySink>,
    /// The timing of the configuration group. Its heartbeat interval is also the length of the chain's tick.
    pub timing: majority::RaftTiming,
    pub images: Arc<dyn Images>,
    /// When the primary writes an entry to its own log: after the other members, or at the same time.
    pub persist_order: PersistOrder,
    /// The minimum chain length for accepting writes. Used only if this node proposes the first configuration.
    pub least_chain: u32,
    pub witness: bool,
}

/// A running chain replica or witness.
pub struct Chain {
    member_id: MemberId,
    log: Arc<dyn Log>,
    group: Arc<Majority>,
    /// The configuration group's runtime, which owns the connections of `links`.
    runtime: Handle,
    links: ChainLinks,
    inputs: mpsc::UnboundedSender<Input>,
    /// Limits the number of queued messages from peers.
    wire_permits: Arc<Semaphore>,
    view: watch::Receiver<GroupView>,
    chain: watch::Receiver<ChainView>,
    /// Completes with the reason when the driver stops.
    ended: Shared<BoxFuture<'static, String>>,
    applied: AppliedProgress,
}

impl Chain {
    /// Starts the configuration group and the chain driver from the persisted logs and promise. Runs them on the
    /// runtime `group`.
    pub fn start(parts: ChainSetup, group: &Handle) -> BoxFuture<'_, io::Result<Self>> {
        Self::join_chain(parts, group).boxed()
    }

    async fn join_chain(parts: ChainSetup, group: &Handle) -> io::Result<Self> {
        let (inputs, incoming) = mpsc::unbounded_channel();
        let own = parts.envelope.from;
        let tick = Duration::from_millis(parts.timing.heartbeat_ms);
        let group_parts = majority::MajoritySetup {
            envelope: parts.envelope,
            log: parts.group_log,
            peers: parts.peers.clone(),
            promises: parts.promises.clone(),
            sink: Arc::new(GroupSink(inputs.clone())),
            images: None,
            timing: parts.timing,
        };
        let majority = Arc::new(Majority::start(group_parts, group).await?);
        let member_id = MemberId { disk: own, incarnation: parts.envelope.incarnation };
        let timing = ChainTiming { tick, ..ChainTiming::default() };
        let image = parts.images.newest().map(|image| image.position);
        let replica = (!parts.witness).then(|| {
            let last = parts.log.ends().last;
            Replica::new(member_id, parts.promises.promise(), parts.persist_order, timing, last).with_image(image)
        });
        let role = if parts.witness { ReplicaRole::Witness } else { ReplicaRole::Learner };
        let first = GroupView { role, epoch: Epoch(0), primary: None, members: Arc::default() };
        let (view, viewed) = watch::channel(first);
        let (chain, seen) = watch::channel(ChainView::default());
        let (commit, committable) = watch::channel(ApplyTarget::of_image(image));
        let applying = ApplyFeeder {
            log: parts.log.clone(),
            sink: parts.sink.clone(),
            images: Some(parts.images.clone()),
            ahead: ReadAhead::default(),
            decode: decode_record,
        };
        let applied = applying.start(committable);
        let (failing, told) = (applied.clone().failed(), inputs.clone());
        group.spawn(async move { told.send(Input::Failed(failing.await)) });
        let log = parts.log.clone();
        let links = ChainLinks { peers: parts.peers.clone(), envelope: parts.envelope };
        let disks = DiskWatch {
            links: links.clone(),
            log: log.clone(),
            view: viewed.clone(),
            chain: seen.clone(),
            inputs: inputs.clone(),
        };
        group.spawn(disks.run());
        let driver = driver::DriverParts {
            own: member_id,
            replica,
            // Start the coordinator's request numbers at `incarnation << 32`, so that they stay unique across restarts.
            coordinator: Coordinator::new(own, parts.envelope.incarnation.0 << 32, timing),
            log: parts.log,
            promises: parts.promises,
            images: parts.images,
            sink: parts.sink,
            group: majority.clone(),
            mesh: Mesh::new(parts.peers, parts.envelope, inputs.clone(), tick),
            least_chain: parts.least_chain,
            inputs: inputs.clone(),
            commit,
            view,
            chain,
            tick,
        };
        let ended = group.spawn(Driver::new(driver).run(incoming));
        let ended = ended.map(|why| why.unwrap_or_else(|_| "its task has ended".to_owned())).boxed().shared();
        let wire_permits = Arc::new(Semaphore::new(WIRE_WAITING_MAX));
        Ok(Self {
            member_id,
            log,
            group: majority,
            runtime: group.clone(),
            links,
            inputs,
            wire_permits,
            view: viewed,
            chain: seen,
            ended,
            applied,
        })
    }

    /// Sends an input to the driver, and awaits the reply. `None` if the driver has stopped or drops the reply channel.
    async fn ask<T>(&self, input: impl FnOnce(oneshot::Sender<T>) -> Input) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.inputs.send(input(answer)).ok()?;
        answered.await.ok()
    }

    fn request_change(&self, request: ChangeRequest) -> BoxFuture<'_, Result<(), ChangeError>> {
        let asked = self.ask(move |done| Input::ChangeRequest(request, done));
        asked.map(|done| done.unwrap_or(Err(ChangeError::Stopping))).boxed()
    }
}

impl Strategy for Chain {
    fn group(&self) -> &Majority {
        &self.group
    }

    fn view(&self) -> watch::Receiver<GroupView> {
        self.view.clone()
    }

    fn progress(&self) -> ReplicationProgress {
        let chain = self.chain.borrow();
        let link = chain.link;
        let behind = chain.members.iter().skip_while(|member_id| Some(member_id.disk) != link.map(|link| link.to));
        let matched = link.map(|link| behind.map(|member_id| (member_id.disk, link.durable)).collect());
        ReplicationProgress {
            committed: chain.committed,
            committed_here: chain.committed,
            quorum_silent_for: link.map(|link| chain.tick * link.silent_ticks),
            matched: matched.unwrap_or_default(),
        }
    }

    fn stopped(&self) -> BoxFuture<'static, String> {
        let (group, own) = (self.group.stopped(), self.ended.clone());
        async move {
            tokio::select! {
                what = group => what,
                what = own => what,
            }
        }
        .boxed()
    }

    fn propose(&self, entries: Vec<Bytes>) -> BoxFuture<'_, BoxFuture<'static, ProposalOutcome>> {
        let (proposer, told) = oneshot::channel();
        let applied = self.applied.clone();
        let outcome = async move {
            match told.await {
                Ok(Ok(last)) => applied.proposal_outcome(last).await,
                Ok(Err(outcome)) => outcome,
                Err(_) => ProposalOutcome::Unknown,
            }
        };
        let given = if self.view.borrow().role != ReplicaRole::Primary {
            refused("not the primary")
        } else if self.inputs.send(Input::Propose(entries, proposer)).is_err() {
            refused("its task has ended")
        } else {
            outcome.boxed()
        };
        std::future::ready(given).boxed()
    }

    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>> {
        self.ask(Input::Read).map(Option::flatten).boxed()
    }

    fn transfer(&self, to: DiskId) -> BoxFuture<'_, Result<(), ChangeError>> {
        self.request_change(ChangeRequest::Primary(to))
    }

    /// Leaves the chain, so that writes don't stall until the other members detect this node's failure.
    fn leave_chain(&self) -> BoxFuture<'_, Result<(), ChangeError>> {
        match self.chain.borrow().members.contains(&self.member_id) {
            true => self.request_change(ChangeRequest::Leave(self.member_id)),
            false => std::future::ready(Ok(())).boxed(),
        }
    }

    fn remove_from_chain(&self, disk: DiskId) -> BoxFuture<'_, Result<(), ChangeError>> {
        self.request_change(ChangeRequest::Remove(disk))
    }

    fn set_least_length(&self, length: u32) -> BoxFuture<'_, Result<(), ChangeError>> {
        let change = least_length::set(length, self.links.clone(), self.group.clone(), self.chain.clone());
        self.runtime.spawn(change).map(|done| done.unwrap_or(Err(ChangeError::Stopping))).boxed()
    }

    fn on_messages(
        &self,
        envelope: Envelope,
        arrivals: Arrivals,
        mut messages: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<(), PeerMessageError>> {
        let (from, inputs, permits) = (envelope.from, self.inputs.clone(), self.wire_permits.clone());
        async move {
            let stream = IncomingStream::new(from, arrivals);
            let _ = inputs.send(Input::Opened(envelope, Arc::downgrade(&stream))); // Fails only when the node ends.
            while let Some(message) = messages.next().await {
                let wire: DriverMessage = transport::decode(&message)?;
                stream.record_message(matches!(&wire, DriverMessage::Message(message) if message.has_entries()));
                let permit = permits.clone().acquire_owned().await.ok();
                if inputs.send(Input::Wire(from, wire, permit)).is_err() {
                    return Err(PeerMessageError::Stopped("its task has ended".into()));
                }
            }
            Ok(())
        }
        .boxed()
    }

    /// Returns no bytes: the membership is in the configuration group's log, which is never purged.
    fn group_state_at(&self, _: Position) -> Vec<u8> {
        Vec::new()
    }

    fn imaged(&self, purge: LogIndex) -> BoxFuture<'_, ()> {
        let _ = self.inputs.send(Input::Purge(purge)); // Fails only when the node ends.
        std::future::ready(()).boxed()
    }

    fn decode_committed(&self, record: LogRecord) -> Result<CommittedEntry, UnreadableEntry> {
        decode_record(record)
    }

    fn set_unfit_primaries(&self, disks: BTreeSet<DiskId>) {
        let _ = self.inputs.send(Input::Unable(disks)); // Fails only when the node ends.
    }

    fn on_question(&self, question: Bytes) -> BoxFuture<'_, Result<Frame, PeerMessageError>> {
        if question.first() != Some(&ChainQuestion::VERSION) {
            return self.group.on_question(question);
        }
        async move {
            Ok(match codec::decode(&question)? {
                ChainQuestion::DiskLatency => Frame::new(self.log.flush_time()),
                ChainQuestion::KnowsLeastLength => Frame::new(()),
                ChainQuestion::SetLeastLength(length) => Frame::new(least_length::propose(&self.group, length).await),
            })
        }
        .boxed()
    }

    fn chain(&self) -> Option<ChainView> {
        Some(self.chain.borrow().clone())
    }
}

/// Returns the record's payload unchanged: a chain's application log has no membership or no-op entries.
fn decode_record(record: LogRecord) -> Result<CommittedEntry, UnreadableEntry> {
    Ok((record.position, Some(record.payload)))
}
