//! The steward's event handler, which drives each request step by step to its response.
//!
//! Requests follow no fixed script. After every event, a request's next step is planned afresh from the current state.
//! So planning tolerates anything that happened in between, including another node starting the same change.

mod knowledge;
mod request;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::DiskId;

use self::knowledge::{PeerRecord, Progress};
pub(crate) use self::request::{Hold, Obstacle, Request, Step, Task, done, refused};
use crate::{
    Change, ChangeResult, Effect, Event, MembershipState, Report, Situation, Standing, Tenure, keeping_up::Marks,
    role::RoleWatch,
};

/// Timeout for a blocked request. This timeout and the next two are extended by an [allowance](Steward::allowance) for
/// network and disk latency.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a stopping node waits for a successor. After that, the cluster fails over as after a crash.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// Timeout for a successor to win its election after a leadership transfer.
const TAKEOVER_MAX: Duration = Duration::from_secs(15);
/// Delay before retrying a failed step, or a canary that wasn't appended.
const RETRY: Duration = Duration::from_millis(250);
/// Queue length at which new requests, except [`Change::Stop`], get [`ChangeResult::Waiting`].
const REQUESTS_MAX: usize = 64;

/// One node's steward: a state machine without I/O that decides membership changes and leadership transfers.
#[derive(Debug, Default)]
pub struct Steward {
    pub(crate) own: DiskId,
    pub(crate) situation: Situation,
    peers: BTreeMap<DiskId, PeerRecord>,
    progress: BTreeMap<DiskId, Progress>,
    /// History of the Raft log's last index. Recorded only on the leader.
    pub(crate) logged: Marks,
    /// History of the highest known commit index of the application's log.
    pub(crate) committed: Marks,
    /// History of the highest applied index reported by another voter with a healthy state machine.
    pub(crate) applied: Marks,
    pub(crate) role_watch: RoleWatch,
    /// The pending requests, in planning order. Excludes the request in `running`.
    requests: Vec<Request>,
    running: Option<Running>,
    /// The content of the last [`Effect::Unfit`].
    unfit: BTreeSet<DiskId>,
    /// The effects emitted so far for the current event.
    effects: Vec<Effect>,
}

/// The step in progress, with its request.
#[derive(Debug)]
struct Running {
    request: Request,
    step: Step,
    /// The primary when the step started, or the Raft leader for [`Effect::Resign`].
    holder: Option<Tenure>,
    /// The Raft leader when the step started.
    leader: Option<Tenure>,
    /// When the successor was told to take over. Set only while a transfer awaits the election's result.
    handed_over_at: Option<Duration>,
}

impl Steward {
    /// Creates the steward of the replica `own`.
    #[must_use]
    pub fn new(own: DiskId) -> Self {
        Self { own, ..Self::default() }
    }

    /// Handles an event, and returns the effects to carry out, in order.
    pub fn step(&mut self, event: Event) -> Vec<Effect> {
        match event {
            Event::Observed(situation) => self.observe(situation),
            Event::Reported(disk, peer) => self.record_report(disk, peer),
            Event::Asked(number, change) => self.admit(number, change),
            Event::Ended(answer) => self.on_ended(answer),
        }
        self.watch_running();
        self.add_own_tasks();
        for request in std::mem::take(&mut self.requests) {
            self.advance(request);
        }
        let unfit = self.find_unfit();
        if unfit != self.unfit {
            self.unfit.clone_from(&unfit);
            self.effects.push(Effect::Unfit(unfit));
        }
        std::mem::take(&mut self.effects)
    }

    /// Returns this node's report for its peers.
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.situation.report
    }

    #[must_use]
    pub fn standing(&self) -> Standing {
        Standing { lag: self.report().lag, passed_over: self.explain_passed_over() }
    }

    /// Returns the primary if it is reachable, healthy and not stopping. A planned change lets only such a primary
    /// finish its work in flight: an unhealthy primary may be unable to, and a stopping primary has already done so.
    #[must_use]
    pub fn fit_primary(&self) -> Option<DiskId> {
        self.primary().map(|primary| primary.disk).filter(|disk| self.report_of(*disk).is_some_and(Report::is_fit))
    }

    /// Returns true if a request is queued or running. The driver should then observe and poll more often.
    #[must_use]
    pub const fn is_busy(&self) -> bool {
        self.running.is_some() || !self.requests.is_empty()
    }

    fn admit(&mut self, number: u64, change: Change) {
        if change == Change::Stop {
            self.situation.report.is_stopping = true;
        } else if self.requests.len() >= REQUESTS_MAX {
            return self.effects.push(Effect::Answer(number, ChangeResult::Waiting(Obstacle::another_change().why)));
        }
        self.requests.push(Request::new(Some(number), Task::Asked(change), self.now()));
    }

    /// Queues the automatic task that is due, if any: a leadership transfer, or leaving a joint configuration.
    fn add_own_tasks(&mut self) {
        let is_joint = matches!(self.leadership().membership, MembershipState::Joint(_));
        let task = self.watch_role().or((is_joint && self.running.is_none()).then_some(Task::Complete));
        if let Some(task) = task.filter(|task| !self.has_task(task)) {
            self.requests.push(Request::new(None, task, self.now()));
        }
    }

    fn has_task(&self, task: &Task) -> bool {
        self.requests.iter().chain(self.running.as_ref().map(|running| &running.request)).any(|it| it.task == *task)
    }

    fn plan(&self, request: &Request) -> Result<Step, Hold> {
        match &request.task {
            Task::Asked(Change::Remove(disk)) => self.plan_removal(*disk, request),
            Task::Asked(Change::Promote(disk)) => self.plan_promotion(*disk, request),
            Task::Asked(Change::Transfer(disk)) => self.plan_transfer(*disk, request),
            Task::Asked(Change::Join(join)) => self.plan_join(join, request),
            Task::Asked(Change::Stop) => self.plan_stop(request),
            Task::Vote(disk) => self.plan_vote(*disk, request),
            Task::Complete => self.plan_completion(),
            Task::Relieve => self.plan_relief(request),
            Task::Prefer(disk) => self.plan_preference(*disk, request),
        }
    }

    /// Starts the next step of `request`, responds to it, or requeues it.
    fn advance(&mut self, mut request: Request) {
        let now = self.now();
        // A canary's index is meaningful only in the log of the leader that assigned it.
        request.canary = request.canary.filter(|(tenure, _)| Some(*tenure) == self.report().leader);
        let obstacle = match self.plan(&request) {
            Err(Hold::Answer(answer)) => return self.answer(&request, answer),
            Err(Hold::Learning(disk)) => return self.ask_for_vote(&request, disk),
            Err(Hold::Blocked(obstacle)) => obstacle,
            Ok(_) | Err(Hold::AwaitingCanary) if self.running.is_some() => Obstacle::another_change(),
            Err(Hold::AwaitingCanary) if self.append_canary(&mut request) => return self.requests.push(request),
            Err(Hold::AwaitingCanary) => Obstacle::passing("the primary appends no entries"),
            Ok(step) => match request.failure.clone() {
                Some((at, obstacle)) if request.failed.contains(&step.effect) && !self.may_retry(&request, at) => {
                    obstacle
                }
                _ => {
                    self.effects.push(step.effect.clone());
                    let (holder, leader) = (self.holder_for(&step.effect), self.report().leader);
                    self.running = Some(Running { request, step, holder, leader, handed_over_at: None });
                    return;
                }
            },
        };
        // A stop doesn't time out while a step is running, because the step may be moving leadership to or from this
        // node.
        let outlasts = request.is_stop() && self.running.is_some() && self.check_majority_answers().is_ok();
        if now < self.deadline(&request) || outlasts {
            return self.requests.push(request);
        }
        let Obstacle { why, why_with_advice, is_passing } = obstacle;
        self.answer(
            &request,
            if is_passing { ChangeResult::Waiting(why) } else { ChangeResult::Refused(why_with_advice) },
        );
    }

    fn may_retry(&self, request: &Request, failed_at: Duration) -> bool {
        (failed_at + RETRY..self.deadline(request)).contains(&self.now())
    }

    /// Returns the time at which `request` times out if it is still blocked.
    fn deadline(&self, request: &Request) -> Duration {
        match request.task {
            // These tasks recur anyway, so they don't wait.
            Task::Asked(Change::Join(_)) | Task::Vote(_) | Task::Relieve => request.waits_since,
            _ if request.is_stop() => request.waits_since + STOP_WAIT_MAX + self.largest_allowance(),
            _ => request.waits_since + WAIT_MAX + self.largest_allowance(),
        }
    }

    fn largest_allowance(&self) -> Duration {
        let awaited = self.voters().filter(|voter| self.is_heard(voter.disk) && !self.is_stalled(voter.disk));
        awaited.map(|voter| self.allowance(voter.disk)).max().unwrap_or_default()
    }

    /// Assigns `request` a canary index, and emits [`Effect::AppendCanary`] until the log reaches it. Returns false if
    /// there is no leader, or the canary isn't appended within [`WAIT_MAX`].
    fn append_canary(&mut self, request: &mut Request) -> bool {
        let (Some(leader), last, now) = (self.report().leader, self.leadership().last, self.now()) else {
            return false;
        };
        let (_, index) = *request.canary.get_or_insert((leader, last.next()));
        if last < index && request.canary_appended_at.is_none_or(|at| now >= at + RETRY) {
            request.canary_appended_at = Some(now);
            self.effects.push(Effect::AppendCanary);
        }
        last >= index || now < request.waits_since + WAIT_MAX
    }

    /// Starts promoting the learner `disk` if possible, and responds to its `join` request with the promotion's status.
    fn ask_for_vote(&mut self, join: &Request, disk: DiskId) {
        let vote = Request::new(None, Task::Vote(disk), self.now());
        let answer = match self.plan(&vote) {
            Err(Hold::Answer(answer)) => answer,
            Err(Hold::Blocked(obstacle)) => ChangeResult::Waiting(obstacle.why),
            _ => {
                if !self.has_task(&vote.task) {
                    self.advance(vote);
                }
                ChangeResult::Waiting("it is being promoted".into())
            }
        };
        self.answer(join, answer);
    }

    fn answer(&mut self, request: &Request, answer: ChangeResult) {
        // A stopping node exits whatever has changed, and only needs to know whether to keep waiting.
        let answer = if request.may_have_begun && !request.is_stop() { answer.after_start() } else { answer };
        self.effects.extend(request.number.map(|number| Effect::Answer(number, answer)));
    }

    fn on_ended(&mut self, answer: ChangeResult) {
        let (now, is_chain) = (self.now(), self.situation.chain.is_some());
        let running = self.running.as_mut().expect("each change ends once, and only one runs at a time");
        assert!(running.handed_over_at.is_none(), "{:?} ends a second time", running.step);
        let starts_election = match running.step.effect {
            Effect::Transfer(_) => !is_chain,
            Effect::Resign(_) => true,
            _ => false,
        };
        if answer == ChangeResult::Done && starts_election {
            running.handed_over_at = Some(now);
        } else {
            self.end_step(answer);
        }
    }

    /// Returns the current holder of the role that `effect` may transfer: the Raft leader or the primary.
    fn holder_for(&self, effect: &Effect) -> Option<Tenure> {
        if matches!(effect, Effect::Resign(_)) { self.latest(|report| report.leader) } else { self.primary() }
    }

    /// Ends a running transfer once its election is decided or has timed out. If a step is overdue and no quorum
    /// responds, sends its caller [`ChangeResult::Unknown`] and leaves the step running.
    fn watch_running(&mut self) {
        let Some(Running { request, step, holder, handed_over_at, .. }) = &self.running else { return };
        if let Some(at) = *handed_over_at
            && let Effect::Transfer(successor) | Effect::Resign(successor) = step.effect
        {
            let name = self.name(successor);
            // A primary with a hung disk can't persist the next term, so it learns of its successor only from reports.
            match self.holder_for(&step.effect).filter(|next| Some(*next) > *holder) {
                Some(next) if next.disk == successor || matches!(step.effect, Effect::Resign(_)) => {
                    return self.end_step(ChangeResult::Done);
                }
                Some(next) => {
                    let why = format!("{name} did not take over, and the voters have elected {}", self.name(next.disk));
                    return self.end_step(ChangeResult::Unknown(why));
                }
                None if self.now() > at + TAKEOVER_MAX + 2 * self.largest_allowance() => {
                    let why = format!("{name} did not take over in time; `replicator status` shows the primary");
                    return self.end_step(ChangeResult::Unknown(why));
                }
                None => {}
            }
        }
        if self.now() >= self.deadline(request)
            && let Err(Hold::Blocked(Obstacle { why_with_advice: why, .. })) = self.check_majority_answers()
            && let Some(number) = self.running.as_mut().and_then(|running| running.request.number.take())
        {
            self.effects.push(Effect::Answer(number, ChangeResult::Unknown(format!("it has begun, but {why}"))));
        }
    }

    /// Finishes the running step. Responds to its request, or puts the request at the front of the queue to be planned
    /// again.
    fn end_step(&mut self, answer: ChangeResult) {
        let Running { mut request, step, leader, .. } = self.running.take().expect("a step is running");
        let (now, is_last) = (self.now(), request.ends_with(&step.effect));
        // Only a rejection rules out the step's effect, and only if no earlier leader can have carried the step out.
        request.may_have_begun |= !matches!(answer, ChangeResult::Refused(_)) || leader != self.report().leader;
        let obstacle = match answer {
            ChangeResult::Done => {
                self.effects.extend(step.record.map(|(cause, what)| Effect::Record { cause, what }));
                if is_last {
                    return self.answer(&request, ChangeResult::Done);
                }
                request.completed.push(step.effect);
                (request.waits_since, request.canary, request.failure) = (now, None, None);
                return self.requests.insert(0, request);
            }
            ChangeResult::Unknown(_) if !request.is_stop() => return self.answer(&request, answer),
            ChangeResult::Refused(why) | ChangeResult::Unknown(why) => Obstacle::lasting(why),
            ChangeResult::Waiting(why) | ChangeResult::Unfinished(why) => Obstacle::passing(why),
            ChangeResult::Elsewhere(_) => Obstacle::passing("the primary is changing"),
        };
        if !request.failed.contains(&step.effect) {
            request.failed.push(step.effect);
        }
        request.failure = Some((now, obstacle));
        self.requests.insert(0, request);
    }
}
