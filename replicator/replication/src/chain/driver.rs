//! The I/O shell around the chain protocol's two pure state machines: the [`Replica`], which replicates the log, and
//! the [`Coordinator`], which reconfigures the chain while this node leads the configuration group (a Raft group).
//!
//! A single task feeds them events, and issues all effects of one event before it handles the next. Asynchronous
//! effects report their completion as a new [`Input`].

mod effects;
mod leadership;
mod reporting;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use replicator_chain::{
    ChangeRequest, CommandResult, ConfigurationCommand, ConfigurationRecord, Coordinator, CoordinatorEffect,
    CoordinatorEvent, Measurements, MemberId, Message, Replica, ReplicaEffect, ReplicaEvent,
};
use replicator_storage::Log;
use replicator_types::{DiskId, Epoch, LogIndex, Position, codec};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{
        OwnedSemaphorePermit,
        mpsc::{UnboundedReceiver, UnboundedSender},
        oneshot, watch,
    },
    task::JoinHandle,
    time::MissedTickBehavior,
};

use super::{
    change_requests::{ChangeRequests, Requesters},
    founding::{KnownReplicas, first_chain},
    log_view::DriverLog,
    measuring::{IncomingStream, Meter},
    mesh::Mesh,
    proposals::{Proposals, Proposer},
};
use crate::{
    ApplySink, ChainView, ChangeError, GroupView, Images, Member, PromiseStore, ProposalOutcome, Strategy as _,
    applying::ApplyTarget,
    majority::Majority,
    transport::{Envelope, Frame},
};

/// Maximum number of inputs handled before the tick timer is polled again.
const INPUTS_MAX: usize = 256;
/// Heartbeat ticks without incoming bytes after which the entries connection to a responsive successor counts as dead.
/// An allowance for measured network and fsync latency is added.
const STUCK_ENTRIES_TICKS: u64 = 100;

/// An event in the driver's queue. Ticks and changes of the configuration group arrive separately.
pub(super) enum Input {
    /// A message from the driver of the given replica, which may be this replica. A remote message holds a permit,
    /// which bounds the queue so that peers can't exhaust this node's memory.
    Wire(DiskId, DriverMessage, Option<OwnedSemaphorePermit>),
    /// The sender in this header has opened a stream of messages.
    Opened(Envelope, Weak<IncomingStream>),
    /// An event for the replica, from the log, the promise store, a connection or an image transfer.
    Replica(ReplicaEvent),
    /// Entries to append, and the channel for the proposal's result.
    Propose(Vec<Bytes>, Proposer),
    /// A linearizable read, and the channel for its read index.
    Read(oneshot::Sender<Option<LogIndex>>),
    /// The local steward's request to reconfigure the chain, and the channel for its result.
    ChangeRequest(ChangeRequest, oneshot::Sender<Result<(), ChangeError>>),
    /// A command that the configuration group has committed, and its position in that group's log.
    Decided(Position, ConfigurationCommand),
    /// A command that this node proposed to the configuration group, and that was rejected or has an unknown outcome.
    ProposalRefused(ConfigurationCommand),
    /// A durable image covers the log through this index, so those entries may be purged.
    Purge(LogIndex),
    /// The replicas whose state machine can't serve clients.
    Unable(BTreeSet<DiskId>),
    /// The fsync latency of each replica.
    DiskLatencies(BTreeMap<DiskId, Duration>),
    /// A fatal error in storage or in applying entries. The driver stops, and acknowledges nothing more.
    Failed(String),
}

/// A message between the drivers of two nodes.
#[derive(Serialize, Deserialize)]
pub(super) enum DriverMessage {
    /// A message of the chain protocol.
    Message(Message),
    /// Asks the coordinator to reconfigure the chain. Resent every tick until it is fulfilled, rejected or timed out.
    ChangeRequest(ChangeRequest),
    /// The coordinator's rejection of a change request, with the reason.
    Refused(ChangeRequest, String),
    /// The sender's latency measurements.
    Measured(Measurements),
}

/// The components and channels that a [`Driver`] connects.
pub(super) struct DriverParts {
    /// This node's replica id and incarnation (its count of starts).
    pub(super) own: MemberId,
    /// The replica side of the chain protocol. `None` on a witness, which stores no application log.
    pub(super) replica: Option<Replica>,
    pub(super) coordinator: Coordinator,
    pub(super) log: Arc<dyn Log>,
    pub(super) promises: Arc<dyn PromiseStore>,
    pub(super) images: Arc<dyn Images>,
    pub(super) sink: Arc<dyn ApplySink>,
    pub(super) group: Arc<Majority>,
    pub(super) mesh: Mesh,
    /// The minimum chain length for accepting writes. Used only if this node proposes the first configuration.
    pub(super) least_chain: u32,
    pub(super) inputs: UnboundedSender<Input>,
    pub(super) commit: watch::Sender<ApplyTarget>,
    pub(super) view: watch::Sender<GroupView>,
    pub(super) chain: watch::Sender<ChainView>,
    pub(super) tick: Duration,
}

/// The task that runs the chain protocol.
pub(super) struct Driver {
    parts: DriverParts,
    proposals: Proposals,
    /// The linearizable reads that await their read index, by request number.
    reads: BTreeMap<u64, oneshot::Sender<Option<LogIndex>>>,
    next_read: u64,
    /// The local steward's pending change requests.
    change_requests: ChangeRequests,
    /// The senders of the change requests that this node is handling as coordinator. They are notified of a rejection.
    requesters: Requesters,
    meter: Meter,
    /// The coordinator's hints on what slows down the chain, as of the last tick.
    advice: Vec<String>,
    /// The task that transfers the leadership of the configuration group.
    transfer: Option<JoinHandle<()>>,
    members: Arc<[Member]>,
    /// The chain's configuration, as decided by the configuration group.
    record: ConfigurationRecord,
    /// The position, in the configuration group's log, of the last command that left the chain with several members.
    last_replicated: Option<Position>,
    /// The minimum chain length in force, as last passed to the replica and the coordinator.
    least_in_force: u32,
    /// The replicas that sent a `Beat` (a heartbeat to the coordinator) before the chain had its first configuration.
    alive: KnownReplicas,
    ticks: u64,
    /// The leader of the configuration group, which coordinates the chain.
    leader: Option<DiskId>,
    /// The earliest tick for the next attempt to transfer the configuration group's leadership, and the backoff in
    /// ticks after that attempt.
    next_transfer: (u64, u64),
    /// Consecutive ticks in which this node led the configuration group while another voter could form a longer chain.
    worse_connected_ticks: u64,
    /// The grace period of the last leadership transfer that this node began as a stuck coordinator. Zero once the chain
    /// works again.
    transfer_grace_ticks: u64,
    /// Consecutive ticks in which this node wasn't connected to a quorum of the configuration group.
    cut_off_ticks: u64,
    /// Consecutive ticks in which this chain member was sealed, or its successor's response was overdue.
    interrupted_ticks: u64,
    /// While entries aren't reaching the successor: the last index that it received, and the tick when the stall began.
    stuck_entries: Option<(LogIndex, u64)>,
    /// The task that proposes the chain's first configuration.
    founding: Option<JoinHandle<()>>,
    /// The first fatal error, which stops the driver.
    failed: Option<String>,
}

impl Driver {
    pub(super) fn new(parts: DriverParts) -> Self {
        Self {
            parts,
            proposals: Proposals::default(),
            reads: BTreeMap::new(),
            next_read: 0,
            change_requests: ChangeRequests::default(),
            requesters: Requesters::default(),
            meter: Meter::default(),
            advice: Vec::new(),
            transfer: None,
            members: Arc::default(),
            record: ConfigurationRecord::default(),
            last_replicated: None,
            least_in_force: 0,
            alive: KnownReplicas::default(),
            ticks: 0,
            leader: None,
            next_transfer: (0, leadership::TRANSFER_TICKS),
            worse_connected_ticks: 0,
            transfer_grace_ticks: 0,
            cut_off_ticks: 0,
            interrupted_ticks: 0,
            stuck_entries: None,
            founding: None,
            failed: None,
        }
    }

    /// Runs the event loop until a fatal error, and returns the error's description.
    pub(super) async fn run(mut self, mut inputs: UnboundedReceiver<Input>) -> String {
        let mut clock = tokio::time::interval(self.parts.tick);
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut group = self.parts.group.view();
        group.mark_changed();
        let mut batch = Vec::new();
        loop {
            tokio::select! {
                biased;
                _ = clock.tick() => self.tick(),
                changed = group.changed() => match changed {
                    Ok(()) => {
                        let view = group.borrow_and_update().clone();
                        self.on_group_change(&view);
                    }
                    Err(_) => self.fail("the configuration group has ended".into()),
                },
                _ = inputs.recv_many(&mut batch, INPUTS_MAX) => {}
            }
            for input in batch.drain(..) {
                self.handle_input(input);
            }
            self.publish_state();
            if let Some(what) = self.failed {
                return what;
            }
        }
    }

    fn fail(&mut self, what: String) {
        self.failed.get_or_insert(what);
    }

    fn handle_input(&mut self, input: Input) {
        if self.failed.is_some() {
            return; // After a failure, the log may no longer match the replica's state.
        }
        match input {
            Input::Wire(from, DriverMessage::Message(message), _permit) => self.receive(from, message),
            Input::Wire(from, DriverMessage::ChangeRequest(request), _) => self.on_change_request(from, request),
            Input::Wire(_, DriverMessage::Refused(request, why), _) => {
                self.change_requests.answer(request, &Err(ChangeError::Refused(why)));
            }
            Input::Wire(by, DriverMessage::Measured(measurements), _) => {
                self.step_coordinator(CoordinatorEvent::Measured { by, measurements });
            }
            Input::Opened(Envelope { from, incarnation, .. }, stream) => {
                self.parts.mesh.on_incoming_stream(from, incarnation);
                self.meter.streams.push(stream);
            }
            Input::Replica(event) => {
                self.meter.has_flushed |= matches!(event, ReplicaEvent::LogDurable(_));
                self.step_replica(event);
            }
            Input::Propose(entries, proposer) => {
                self.proposals.ask(proposer);
                self.step_replica(ReplicaEvent::Proposed(entries));
            }
            // A witness can't serve reads. Dropping the sender makes the caller return `None`.
            Input::Read(_) if self.parts.replica.is_none() => {}
            Input::Read(index) => {
                let number = self.next_read;
                self.next_read += 1;
                self.reads.insert(number, index);
                self.step_replica(ReplicaEvent::ReadRequested { number });
            }
            Input::ChangeRequest(request, done) => {
                self.change_requests.add(request, self.parts.view.borrow().epoch, done);
                self.repeat_change_requests();
            }
            Input::Decided(position, command) => self.apply_configuration_command(position, command),
            Input::ProposalRefused(command) => self.step_coordinator(CoordinatorEvent::ProposalRefused(command)),
            Input::Purge(through) => self.purge(through),
            Input::Unable(disks) => self.step_coordinator(CoordinatorEvent::Unable(disks)),
            Input::DiskLatencies(latencies) => self.step_coordinator(CoordinatorEvent::DiskLatencies(latencies)),
            Input::Failed(what) => self.fail(what),
        }
    }

    /// Applies a committed `command` to the configuration record and, unless it is stale, notifies both state machines.
    fn apply_configuration_command(&mut self, position: Position, command: ConfigurationCommand) {
        self.change_requests.record_progress(self.record.configuration.as_ref());
        if self.record.apply(command) == CommandResult::Stale {
            return;
        }
        if self.record.configuration.as_ref().is_some_and(|now| now.chain.len() > 1) {
            self.last_replicated = Some(position);
        }
        self.announce_record();
        if self.change_requests.wanted().next().is_some() {
            self.publish_state(); // Publish first, so that a requester sees its change in this node's view.
            self.answer_fulfilled_requests();
        }
    }

    /// Returns the minimum chain length for accepting writes: the recorded minimum, or 1 in a cluster with one replica.
    /// When such a cluster grows, the exception lasts until a second replica has joined the chain, so that writes
    /// continue while that replica copies the state.
    fn find_least_length(&self) -> u32 {
        let is_alone = self.record.configuration.as_ref().is_some_and(|now| now.chain.len() == 1);
        if is_alone && self.parts.group.had_one_replica(self.last_replicated) { 1 } else { self.record.least_chain }
    }

    /// Passes the configuration record to both state machines, with the minimum chain length in force.
    fn announce_record(&mut self) {
        let least_chain = self.find_least_length();
        self.least_in_force = least_chain;
        if let Some(configuration) = self.record.configuration.clone() {
            self.step_replica(ReplicaEvent::Configured { configuration, least_chain });
        }
        self.step_coordinator(CoordinatorEvent::Recorded(ConfigurationRecord { least_chain, ..self.record.clone() }));
    }

    /// Routes `message` to the coordinator, the replica or both. A `Beat` is for the coordinator, but the replica also
    /// sends a newer configuration to a stale sender. `Purged` may be meant for either.
    fn receive(&mut self, from: DiskId, message: Message) {
        match message {
            Message::Beat { member, last, .. } => {
                if self.record.configuration.is_none() {
                    self.alive.insert(member.disk, (member, last));
                }
                self.step_coordinator(CoordinatorEvent::Received { from, message: message.clone() });
                self.step_replica(ReplicaEvent::Received { from, message });
            }
            Message::Purged { .. } => {
                self.step_coordinator(CoordinatorEvent::Received { from, message: message.clone() });
                self.step_replica(ReplicaEvent::Received { from, message });
            }
            Message::Sealed { .. } | Message::Equal { .. } => {
                self.step_coordinator(CoordinatorEvent::Received { from, message });
            }
            message => self.step_replica(ReplicaEvent::Received { from, message }),
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.measure();
        if self.find_least_length() != self.least_in_force {
            self.announce_record(); // All replicas but one have been removed.
        }
        let voters = self.members.iter().filter(|member| member.voter).count();
        let cut_off = voters > 0 && 2 * self.voters_away().count() >= voters;
        self.cut_off_ticks = if cut_off { self.cut_off_ticks + 1 } else { 0 };
        // In a new cluster, the leader proposes the first chain once every replica has reported an empty log.
        let is_founding = self.founding.as_ref().is_some_and(|proposal| !proposal.is_finished());
        if self.leads()
            && self.record.configuration.is_none()
            && !is_founding
            && let Some(chain) = first_chain(&self.alive, &self.members)
        {
            self.founding = Some(self.propose_to_group(ConfigurationCommand::Found {
                epoch: Epoch(1),
                chain,
                start: None,
                least_chain: self.parts.least_chain,
            }));
        }
        self.interrupted_ticks = if self.is_interrupted() { self.interrupted_ticks + 1 } else { 0 };
        self.step_replica(ReplicaEvent::Tick);
        self.step_coordinator(CoordinatorEvent::Tick);
        let coordinator = &self.parts.coordinator;
        self.advice = coordinator.advice().into_iter().map(|advice| self.replace_disk_ids(advice)).collect();
        // A reconfiguration that is still transferring entries is making progress, so its requests must not time out.
        if self.record.attempt.number > 0 && !cut_off && coordinator.are_entries_moving() {
            self.change_requests.record_progress(self.record.configuration.as_ref());
        }
        self.change_requests.tick(coordinator.allowance_ticks());
        self.repeat_change_requests();
        self.pass_leadership();
        self.reconnect_if_entries_are_stuck();
    }

    /// Reconnects if the entries connection to the successor has died silently, which keepalive pings would take a
    /// minute to detect.
    fn reconnect_if_entries_are_stuck(&mut self) {
        let (coordinator, before) = (&self.parts.coordinator, self.stuck_entries.take());
        let link = self.parts.replica.as_ref().and_then(|replica| replica.status().link);
        let Some(link) = link.filter(|link| coordinator.are_entries_stuck(*link)) else { return };
        let since = before.filter(|(received, _)| *received == link.received).map_or(self.ticks, |(_, since)| since);
        if self.ticks - since < STUCK_ENTRIES_TICKS + coordinator.allowance_ticks() {
            self.stuck_entries = Some((link.received, since));
        } else {
            let node = self.replace_disk_ids(link.to.to_string());
            tracing::warn!(node, "answers, but gets no entries; connecting again");
            self.parts.mesh.reconnect(link.to);
        }
    }

    /// Measures latencies. If they changed significantly or a periodic report is due, passes them to both state
    /// machines and to the connected peers.
    fn measure(&mut self) {
        let is_news =
            self.meter.measure(self.parts.group.round_trips(), self.parts.log.flush_time(), self.parts.tick / 2);
        if !is_news && !self.ticks.is_multiple_of(Measurements::PERIOD_TICKS) {
            return;
        }
        let measurements = self.meter.last.clone();
        for member in self.members.iter().filter(|member| member.disk != self.parts.own.disk) {
            self.send(member.disk, DriverMessage::Measured(measurements.clone()));
        }
        self.step_replica(ReplicaEvent::Measured(measurements.clone()));
        self.step_coordinator(CoordinatorEvent::Measured { by: self.parts.own.disk, measurements });
    }

    /// Handles a change of the configuration group's leader or membership.
    fn on_group_change(&mut self, view: &GroupView) {
        self.members = view.members.clone();
        self.parts.mesh.connect_members(&self.members);
        let replicas = self.members.iter().filter(|member| member.voter && !member.witness);
        self.step_coordinator(CoordinatorEvent::Voters(replicas.map(|member| member.disk).collect()));
        if self.leader != view.primary {
            self.leader = view.primary;
            self.requesters = Requesters::default();
            self.step_coordinator(CoordinatorEvent::Leading(self.leads()));
            self.step_replica(ReplicaEvent::Coordinator(self.leader));
        }
    }

    fn leads(&self) -> bool {
        self.leader == Some(self.parts.own.disk)
    }

    fn on_change_request(&mut self, from: DiskId, request: ChangeRequest) {
        match request {
            _ if !self.leads() => {}
            // Only the leader's steward checks a removal. The sender has lost the leadership since it began this
            // removal, and redirects it after the rejection.
            ChangeRequest::Remove(_) if from != self.parts.own.disk => {
                self.send(from, DriverMessage::Refused(request, "another node coordinates the chain now".into()));
            }
            _ if self.requesters.admit(from, request, self.ticks) => {
                self.step_coordinator(CoordinatorEvent::ChangeRequested(request));
            }
            _ => {}
        }
    }

    /// Completes the local steward's fulfilled change requests, and resends the rest to the coordinator.
    fn repeat_change_requests(&mut self) {
        self.answer_fulfilled_requests();
        if let Some(leader) = self.leader {
            self.change_requests.wanted().for_each(|request| self.send(leader, DriverMessage::ChangeRequest(request)));
        }
    }

    fn answer_fulfilled_requests(&mut self) {
        self.change_requests.answer_fulfilled(self.record.configuration.as_ref(), &self.members);
    }

    fn send(&self, to: DiskId, wire: DriverMessage) {
        if to == self.parts.own.disk {
            // Queue a message to this node, because the current event's remaining effects must be issued first.
            let _ = self.parts.inputs.send(Input::Wire(to, wire, None));
        } else {
            let with_entries = match (&wire, &self.parts.replica) {
                (DriverMessage::Message(message), Some(replica)) => replica.must_follow_entries(message),
                _ => false,
            };
            self.parts.mesh.send(to, Frame::new(wire), with_entries);
        }
    }

    fn step_coordinator(&mut self, event: CoordinatorEvent) {
        for effect in self.parts.coordinator.step(event) {
            // Retransmissions of a completed request are ignored until this tick, because they could undo a later
            // change. Even with zero latency, a retransmission from this tick or the next can cross the response.
            let ignored_until = |disk| self.ticks + 2 * (1 + self.parts.coordinator.distance_ticks(disk));
            match effect {
                CoordinatorEffect::Send { to, message } => self.send(to, DriverMessage::Message(message)),
                CoordinatorEffect::Propose(command) => drop(self.propose_to_group(command)),
                CoordinatorEffect::ChangeDone(request) => {
                    self.requesters.answer(request, ignored_until);
                    if matches!(request, ChangeRequest::Remove(_)) {
                        self.change_requests.answer(request, &Ok(()));
                    }
                }
                CoordinatorEffect::ChangeRefused(request, why) => {
                    let (why, phase) = (self.replace_disk_ids(why), self.parts.coordinator.status().phase);
                    for disk in self.requesters.reject(request, phase, ignored_until) {
                        self.send(disk, DriverMessage::Refused(request, why.clone()));
                    }
                }
                CoordinatorEffect::Regressed { disk, .. } => {
                    tracing::error!(%disk, "has lost what it had confirmed; start its node with --rejoin");
                }
            }
        }
    }

    /// Proposes `command` to the configuration group in a background task. A committed command comes back as
    /// [`Input::Decided`]. A rejection or an unknown outcome comes back as [`Input::ProposalRefused`], so that the
    /// coordinator can retry.
    fn propose_to_group(&self, command: ConfigurationCommand) -> JoinHandle<()> {
        let (group, inputs) = (self.parts.group.clone(), self.parts.inputs.clone());
        tokio::spawn(async move {
            let outcome = group.propose(vec![codec::encode(&command).into()]).await.await;
            if outcome != ProposalOutcome::Applied {
                let _ = inputs.send(Input::ProposalRefused(command)); // Fails only during shutdown.
            }
        })
    }

    /// Steps the replica and issues its effects in order. If the step couldn't read the log, fails the driver instead.
    fn step_replica(&mut self, event: ReplicaEvent) {
        let Some(replica) = &mut self.parts.replica else { return };
        let unreadable = RefCell::new(None);
        let effects = replica.step(event, &DriverLog { log: &*self.parts.log, failed: &unreadable });
        if let Some(what) = unreadable.into_inner() {
            return self.fail(what);
        }
        // A new epoch commits the entries that were in flight, although only its members may have them. If these are too
        // few, no client may get an outcome. Retries are new entries, which wait until the chain is long enough.
        let is_too_short = |effect: &ReplicaEffect| match effect {
            ReplicaEffect::Entered(now) | ReplicaEffect::Left(now) => now.chain.len() < self.least_in_force as usize,
            _ => false,
        };
        if effects.iter().any(is_too_short) {
            self.parts.sink.abandon_waiters();
        }
        for effect in effects {
            if self.failed.is_some() {
                return; // Later effects depend on the one that failed.
            }
            self.carry_out(effect);
        }
    }
}
