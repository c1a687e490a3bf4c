//! The I/O shell around a node's [`Steward`]: feeds it the group's state and the peers' status reports, and executes
//! its effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use replicator_steward::{Change, ChangeResult, Effect, Event, Peer, Report, Situation, Steward, Tenure};
use replicator_types::DiskId;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep},
};

use super::{Host, StewardHandle, handover::run_drained, to_answer};
use crate::{Member, Strategy, majority::MembersVersion};

/// Maximum interval between two `Event::Observed`.
const PERIOD: Duration = Duration::from_millis(250);
/// Interval at which each peer's status report is requested.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// Replaces [`PERIOD`] and [`REPORT_PERIOD`] while a change is waiting or running.
const BUSY_PERIOD: Duration = Duration::from_millis(100);

/// An event in the driver's queue. Timer ticks and changes of the group arrive separately.
pub(super) enum Input {
    /// A local or forwarded request for a change, and the channel for its result.
    Ask(Change, oneshot::Sender<ChangeResult>),
    /// A peer's request for this node's status report.
    Report(oneshot::Sender<Report>),
    /// A peer's request for [`Host::drain`], and the channel that signals the drain's end.
    Drain(oneshot::Sender<()>),
    /// The result of requesting a member's status report.
    Reported(DiskId, Peer),
    /// The result of the change that the steward has started.
    Ended(ChangeResult),
}

pub(super) struct Driver {
    steward: Steward,
    strategy: Arc<dyn Strategy>,
    host: Arc<dyn Host>,
    began: Instant,
    /// The membership last shown to the steward. Its version is the precondition of the steward's membership changes.
    members: (Arc<[Member]>, MembersVersion),
    /// The channels for the results of pending change requests, by request number.
    callers: BTreeMap<u64, oneshot::Sender<ChangeResult>>,
    next_number: u64,
    /// When each member's status report was last requested.
    asked_at: BTreeMap<DiskId, Instant>,
    /// The members with a report RPC in flight.
    awaited: BTreeSet<DiskId>,
    /// The latest [`Steward::fit_primary`].
    fit_primary: watch::Sender<Option<DiskId>>,
}

impl Driver {
    pub(super) fn new(strategy: Arc<dyn Strategy>, host: Arc<dyn Host>) -> Self {
        Self {
            steward: Steward::new(strategy.group().steward().links.envelope.from),
            strategy,
            host,
            began: Instant::now(),
            members: Default::default(),
            callers: BTreeMap::new(),
            next_number: 0,
            asked_at: BTreeMap::new(),
            awaited: BTreeSet::new(),
            fit_primary: watch::Sender::default(),
        }
    }

    fn handle(&self) -> &StewardHandle {
        self.strategy.group().steward()
    }

    /// Runs until the process ends.
    pub(super) async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<Input>) {
        let (mut view, mut input) = (self.strategy.view(), None);
        loop {
            let group_changed = self.strategy.group().state_changed();
            self.observe();
            if let Some(input) = input.take() {
                self.handle_input(input);
            }
            let (standing, is_busy) = (self.steward.standing(), self.steward.is_busy());
            self.handle().standing.send_if_modified(|old| std::mem::replace(old, standing) != *old);
            self.ask_for_reports(if is_busy { BUSY_PERIOD } else { REPORT_PERIOD });
            tokio::select! {
                biased;
                next = inbox.recv() => input = next,
                Ok(()) = view.changed() => {}
                () = group_changed, if is_busy => {}
                () = sleep(if is_busy { BUSY_PERIOD } else { PERIOD }) => {}
            }
        }
    }

    fn observe(&mut self) {
        let (group, progress, chain) = (self.strategy.group().state(), self.strategy.progress(), self.strategy.chain());
        let report = Report {
            condition: self.host.condition(),
            primary: match &chain {
                Some(chain) => chain.members.first().map(|first| Tenure { epoch: chain.epoch, disk: first.disk }),
                None => group.leader,
            },
            leader: group.leader,
            committed: progress.committed.unwrap_or_default(),
            stored: self.host.durable().min(progress.committed_here.unwrap_or_default()),
            round_trips: self.strategy.group().round_trips(),
            ..Report::default()
        };
        let chain = chain.map(|chain| chain.members.iter().map(|member| member.disk).collect());
        self.members = (group.members.clone(), group.version);
        let (now, members, leadership) = (self.began.elapsed(), group.members, group.leadership);
        self.step(Event::Observed(Situation { now, report, members, chain, leadership }));
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Ask(change, caller) => {
                if !matches!(change, Change::Join(_)) {
                    self.asked_at.clear(); // The change should rest on fresh reports.
                }
                self.next_number += 1;
                self.callers.insert(self.next_number, caller);
                self.step(Event::Asked(self.next_number, change));
            }
            Input::Report(peer) => drop(peer.send(self.steward.report().clone())),
            Input::Drain(peer) => {
                let host = self.host.clone();
                tokio::spawn(async move { host.drain().map(|()| peer.send(())).await });
            }
            Input::Reported(disk, peer) => {
                self.awaited.remove(&disk);
                self.step(Event::Reported(disk, peer));
            }
            Input::Ended(answer) => self.step(Event::Ended(answer)),
        }
    }

    /// Requests the status report of each peer that has no such RPC in flight, and wasn't asked within `period`.
    fn ask_for_reports(&mut self, period: Duration) {
        let (members, own) = (self.members.0.clone(), self.handle().links.envelope.from);
        self.asked_at.retain(|disk, at| at.elapsed() < period && members.iter().any(|member| member.disk == *disk));
        for member in members.iter().filter(|member| member.disk != own) {
            if !self.asked_at.contains_key(&member.disk) && self.awaited.insert(member.disk) {
                self.asked_at.insert(member.disk, Instant::now());
                let (links, inputs, member) =
                    (self.handle().links.clone(), self.handle().inputs.clone(), member.clone());
                tokio::spawn(async move { inputs.send(Input::Reported(member.disk, links.get_report(&member).await)) });
            }
        }
    }

    fn step(&mut self, event: Event) {
        let effects = self.steward.step(event);
        let primary = self.steward.fit_primary();
        self.fit_primary.send_if_modified(|old| std::mem::replace(old, primary) != primary);
        for effect in effects {
            let (strategy, version) = (self.strategy.clone(), self.members.1);
            match effect {
                Effect::ChangeMembers(change) => {
                    self.start(async move { to_answer(strategy.group().change_members(change, version).await) });
                }
                Effect::Transfer(to) => {
                    self.start_handover(primary, async move { to_answer(strategy.transfer(to).await) });
                }
                Effect::Resign(to) => self.start(async move { to_answer(strategy.group().transfer(to).await) }),
                Effect::LeaveChain => self.start(async move { to_answer(strategy.leave_chain().await) }),
                Effect::RemoveFromChain(disk) => {
                    let removal = async move { to_answer(strategy.remove_from_chain(disk).await) };
                    self.start_handover(primary.filter(|primary| *primary == disk), removal);
                }
                Effect::AppendCanary => drop(tokio::spawn(async move { strategy.group().append_blank().await })),
                Effect::Answer(number, answer) => {
                    let caller = self.callers.remove(&number).expect("each request is answered once");
                    let _ = caller.send(answer); // Fails if the caller has gone.
                }
                Effect::Record { cause, what } => {
                    tracing::info!(cause, change = what, "the cluster has changed itself");
                    self.host.record(cause, what);
                }
                Effect::Unfit(disks) => strategy.set_unfit_primaries(disks),
            }
        }
    }

    /// Like [`Self::start`], but first [drains](Host::drain) `replaced`: the fit primary, if `change` replaces it. In
    /// chain mode, that primary may be another node.
    fn start_handover(&self, replaced: Option<DiskId>, change: impl Future<Output = ChangeResult> + Send + 'static) {
        let Some(primary) = self.members.0.iter().find(|member| Some(member.disk) == replaced).cloned() else {
            return self.start(change);
        };
        let (host, links, mut fit) = (self.host.clone(), self.handle().links.clone(), self.fit_primary.subscribe());
        self.start(async move {
            let is_local = primary.disk == links.envelope.from;
            let drain = || if is_local { host.drain() } else { links.drain(&primary).boxed() };
            let failed = fit.wait_for(|fit| *fit != replaced).map(drop);
            run_drained(drain, failed, change).await
        });
    }

    /// Spawns `change`, and reports its result to the steward as [`Input::Ended`].
    fn start(&self, change: impl Future<Output = ChangeResult> + Send + 'static) {
        let inputs = self.handle().inputs.clone();
        tokio::spawn(async move { inputs.send(Input::Ended(change.await)) });
    }
}
