//! The steward's pending requests, and the results of planning their next step.

use std::time::Duration;

use replicator_types::{DiskId, LogIndex};

use crate::{Change, ChangeResult, Effect, Tenure};

/// The goal of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Task {
    /// A change from an [`Event::Asked`](crate::Event::Asked). The steward creates all other tasks itself.
    Asked(Change),
    /// Promote this learner to a voter.
    Vote(DiskId),
    /// Leave the joint configuration of an interrupted membership change.
    Complete,
    /// Transfer leadership away from this node, which is unfit to be the primary.
    Relieve,
    /// Transfer leadership to this preferred node.
    Prefer(DiskId),
}

/// A [`Task`] and its progress.
#[derive(Debug)]
pub(crate) struct Request {
    /// The request number for [`Effect::Answer`]. `None` if no caller awaits a response.
    pub(crate) number: Option<u64>,
    pub(crate) task: Task,
    /// When the request arrived or its last step succeeded. Its timeout counts from here.
    pub(crate) waits_since: Duration,
    /// The canary: a Raft leader, and the first index of its log that was still unwritten when the canary was chosen.
    /// Any entry at that index serves as the canary.
    pub(crate) canary: Option<(Tenure, LogIndex)>,
    /// When the last [`Effect::AppendCanary`] was returned for this request.
    pub(crate) canary_appended_at: Option<Duration>,
    /// The steps that have succeeded.
    pub(crate) completed: Vec<Effect>,
    /// The steps that have failed.
    pub(crate) failed: Vec<Effect>,
    /// When and why the last step failed. Cleared when a step succeeds.
    pub(crate) failure: Option<(Duration, Obstacle)>,
    /// True once a step has succeeded, or has failed in a way that doesn't rule out its effect.
    pub(crate) may_have_begun: bool,
}

impl Request {
    pub(crate) fn new(number: Option<u64>, task: Task, now: Duration) -> Self {
        let (completed, failed) = (Vec::new(), Vec::new());
        Self {
            number,
            task,
            waits_since: now,
            canary: None,
            canary_appended_at: None,
            completed,
            failed,
            failure: None,
            may_have_begun: false,
        }
    }

    pub(crate) const fn is_stop(&self) -> bool {
        matches!(self.task, Task::Asked(Change::Stop))
    }

    /// Returns true if no step of the request has finished yet.
    pub(crate) const fn is_untried(&self) -> bool {
        self.completed.is_empty() && self.failed.is_empty()
    }

    /// Returns true if a member whose match index is `stored` has persisted the canary.
    pub(crate) fn has_canary(&self, stored: Option<&LogIndex>) -> bool {
        self.canary.is_some_and(|(_, canary)| stored >= Some(&canary))
    }

    /// Returns true if the success of `step` completes the request. Otherwise the request is planned again.
    pub(crate) const fn ends_with(&self, step: &Effect) -> bool {
        match self.task {
            Task::Asked(Change::Remove(_)) => matches!(step, Effect::ChangeMembers(_)),
            Task::Asked(Change::Stop | Change::Join(_)) => false,
            _ => true,
        }
    }
}

/// The next step of a [`Request`]: an effect that starts an operation.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) effect: Effect,
    /// The cause and description for an [`Effect::Record`] on success. `None` if the step needs no record, for example
    /// because an operator's command has its own.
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

/// Why planning a [`Request`] produced no [`Step`].
#[derive(Debug)]
pub(crate) enum Hold {
    /// The request is finished, with this response.
    Answer(ChangeResult),
    /// The required members seem caught up, but too few have persisted the request's canary yet.
    AwaitingCanary,
    Blocked(Obstacle),
    /// The request is a join by this learner, which awaits promotion.
    Learning(DiskId),
}

pub(crate) const fn done() -> Hold {
    Hold::Answer(ChangeResult::Done)
}

pub(crate) fn refused(why: impl Into<String>) -> Hold {
    Hold::Answer(ChangeResult::Refused(why.into()))
}

/// The reason why a [`Request`] is blocked.
#[derive(Debug, Clone)]
pub(crate) struct Obstacle {
    /// The reason alone, for [`ChangeResult::Waiting`]. A healthy member can seem silent or stalled for a moment, so
    /// advice would mislead while a change still waits.
    pub(crate) why: String,
    /// The reason with the advice for the operator, if any, for a change that fails.
    pub(crate) why_with_advice: String,
    /// True if the obstacle is transient, like the lag of a member that is catching up. On timeout, the response is
    /// then [`ChangeResult::Waiting`] instead of [`ChangeResult::Refused`].
    pub(crate) is_passing: bool,
}

impl Obstacle {
    pub(crate) fn new(why: impl Into<String>, is_passing: bool) -> Self {
        let why = why.into();
        Self { why_with_advice: why.clone(), why, is_passing }
    }

    pub(crate) fn passing(why: impl Into<String>) -> Self {
        Self::new(why, true)
    }

    pub(crate) fn lasting(why: impl Into<String>) -> Self {
        Self::new(why, false)
    }

    /// Adds `advice`, which begins with the punctuation that separates it from the reason, as in `": check it"`.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        Self { why_with_advice: self.why_with_advice + advice, ..self }
    }

    pub(crate) fn with_prefix(self, prefix: &str) -> Self {
        Self {
            why: format!("{prefix}{}", self.why),
            why_with_advice: format!("{prefix}{}", self.why_with_advice),
            ..self
        }
    }

    pub(crate) fn another_change() -> Self {
        Self::passing("another change of the members is in progress")
    }

    /// Combines obstacles of which only one may need to clear, so the result is transient if any of them is.
    pub(crate) fn join(obstacles: Vec<Self>) -> Self {
        let is_passing = obstacles.iter().any(|obstacle| obstacle.is_passing);
        let (reasons, advised): (Vec<_>, Vec<_>) = obstacles.into_iter().map(|it| (it.why, it.why_with_advice)).unzip();
        Self { why: reasons.join("; "), why_with_advice: advised.join("; "), is_passing }
    }
}
