//! A change that a steward is working on, and what planning it can result in.

use std::time::Duration;

use replicator_types::{DiskId, LogIndex};

use crate::{Answer, Change, Effect, Tenure};

/// What a steward wants to achieve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Task {
    /// A change that somebody has asked for.
    Asked(Change),
    /// Give this learner its vote.
    Vote(DiskId),
    /// Complete a change of the voters that was interrupted.
    Complete,
    /// Give away the primary role, for which this node is unfit.
    Relieve,
    /// Give the primary role to this preferred node.
    Prefer(DiskId),
}

/// A task, and how far it has come.
#[derive(Debug)]
pub(crate) struct Request {
    /// The number that [`Effect::Answer`] gives to the answer of this request. None if nobody waits for an answer.
    pub(crate) number: Option<u64>,
    pub(crate) task: Task,
    /// When the request arrived, or completed its last step.
    pub(crate) waits_since: Duration,
    /// The index of the first entry that was appended after the request, and the leader whose log has it.
    pub(crate) probe: Option<(Tenure, LogIndex)>,
    /// When the last [`Effect::Probe`] was returned for this request.
    pub(crate) probed_at: Option<Duration>,
    /// The steps that have succeeded.
    pub(crate) completed: Vec<Effect>,
    /// The steps that have failed.
    pub(crate) failed: Vec<Effect>,
    /// When and why the last step has failed.
    pub(crate) failure: Option<(Duration, Obstacle)>,
}

impl Request {
    pub(crate) fn new(number: Option<u64>, task: Task, now: Duration) -> Self {
        let (completed, failed) = (Vec::new(), Vec::new());
        Self { number, task, waits_since: now, probe: None, probed_at: None, completed, failed, failure: None }
    }

    pub(crate) const fn is_stop(&self) -> bool {
        matches!(self.task, Task::Asked(Change::Stop))
    }

    /// Whether no step of the request has run yet.
    pub(crate) const fn is_untried(&self) -> bool {
        self.completed.is_empty() && self.failed.is_empty()
    }

    /// Whether a member that has `stored` the log up to this index has the probe.
    pub(crate) fn is_probed(&self, stored: Option<&LogIndex>) -> bool {
        self.probe.is_some_and(|(_, probe)| stored >= Some(&probe))
    }

    /// Whether the request is done when `step` has succeeded.
    pub(crate) const fn ends_with(&self, step: &Effect) -> bool {
        match self.task {
            Task::Asked(Change::Remove(_)) => matches!(step, Effect::ChangeMembers(_)),
            Task::Asked(Change::Stop | Change::Join(_)) => false,
            _ => true,
        }
    }
}

/// The next step of a request: an effect that starts a change.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) effect: Effect,
    /// The cause and the description to record after a success. None if an operator's command has a record already.
    pub(crate) record: Option<(String, String)>,
}

impl Step {
    pub(crate) fn recorded(effect: Effect, cause: impl Into<String>, what: String) -> Self {
        Self { effect, record: Some((cause.into(), what)) }
    }
}

impl From<Effect> for Step {
    fn from(effect: Effect) -> Self {
        Self { effect, record: None }
    }
}

/// Why a request has no next step now.
#[derive(Debug)]
pub(crate) enum Hold {
    /// The request is over, with this answer.
    Answer(Answer),
    /// The members that the request needs seem to keep up, but haven't stored its probe yet.
    Probing,
    Blocked(Obstacle),
    /// The request comes from this learner, which waits for its vote.
    Learning(DiskId),
}

pub(crate) const fn done() -> Hold {
    Hold::Answer(Answer::Done)
}

pub(crate) fn refused(why: impl Into<String>) -> Hold {
    Hold::Answer(Answer::Refused(why.into()))
}

/// What is in the way of a request.
#[derive(Debug, Clone)]
pub(crate) struct Obstacle {
    pub(crate) why: String,
    /// Whether the obstacle is about to go by itself, like the lag of a member that is catching up.
    pub(crate) is_passing: bool,
}

impl Obstacle {
    pub(crate) fn passing(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_passing: true }
    }

    pub(crate) fn lasting(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_passing: false }
    }

    /// Released commands recognise the end of this text, and ask again.
    pub(crate) fn another_change() -> Self {
        Self::passing("another change of the members is in progress")
    }

    /// Combines obstacles, of which one may be enough to go.
    pub(crate) fn join(obstacles: Vec<Self>) -> Self {
        let is_passing = obstacles.iter().any(|obstacle| obstacle.is_passing);
        Self { why: obstacles.into_iter().map(|obstacle| obstacle.why).collect::<Vec<_>>().join("; "), is_passing }
    }
}
