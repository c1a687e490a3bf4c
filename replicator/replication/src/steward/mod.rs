//! Connects the steward, which decides about planned changes, with a strategy and with the stewards of the other nodes.
//!
//! The crate `replicator-steward` has the decisions as a pure state machine, and explains them. One task runs it
//! ([`driver`]). [`StewardHandle`] is how everything else reaches that task. For example, `member remove n3` at a follower
//! becomes [`ask`]. The follower's steward names the leader, `ask` passes the change on to that node,
//! and the leader's steward answers when the change is committed or refused.

mod driver;

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
pub use replicator_steward::{Answer, Change, Condition, HANG_MIN, Lag, MEMBERS_MAX, Standing};
use replicator_steward::{Peer, Report};
use replicator_types::{
    DiskId, LogIndex,
    codec::{self, Format},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep},
};

use self::driver::{Driver, Input};
use crate::{
    ChangeError, Member, PeerMessageError, ReplicaRole, Strategy,
    transport::{Envelope, Frame, Join, JoinAnswer, Peers, TransportError},
};

/// How long a peer may work on its report. The transport adds the measured round trips.
const REPORT_MAX: Duration = Duration::from_secs(1);
/// How long another node may work on a change, and how long this node looks for the one that decides about it.
const CHANGE_MAX: Duration = Duration::from_secs(60);
/// How long the answer of a former leader is still awaited. It may have given its role away for this very change.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(2);
/// The pause before a change is passed on again.
const RETRY: Duration = Duration::from_millis(100);

/// The node that a steward runs on: it knows the condition of its disk and state machine, and records changes.
pub trait Host: Send + Sync + 'static {
    /// Returns the condition of the node's state machine and disk.
    fn condition(&self) -> Condition;

    /// Returns the last index of the application's log that is durable.
    fn durable(&self) -> LogIndex;

    /// Records a change that no operator has asked for, for `replicator log changes`. `what` begins with a verb.
    fn record(&self, cause: String, what: String);
}

/// A question from one steward to another. Releases up to 0.6 refuse it as malformed.
#[derive(Debug, Serialize, Deserialize)]
enum StewardQuestion {
    /// Answered by a [`Report`].
    Report,
    /// Answered by an [`Answer`]. The receiver doesn't pass the change on.
    Change(Change),
}

impl Format for StewardQuestion {
    const WHAT: &'static str = "question of a steward";
    /// Distinguishes these questions from those of the strategies, which arrive through the same call.
    const VERSION: u8 = 129;
}

/// Asks the stewards of other nodes.
#[derive(Clone)]
struct StewardLinks {
    peers: Peers,
    /// Names this node as the sender. The receiver is filled in for each question.
    envelope: Envelope,
}

impl StewardLinks {
    /// Returns the member's answer, or None if its release has no steward.
    async fn ask<A: DeserializeOwned>(
        &self,
        member: &Member,
        question: &StewardQuestion,
        bound: Duration,
    ) -> Result<Option<A>, TransportError> {
        let channel = self.peers.member(member.disk, &member.peer_address)?;
        let envelope = Envelope { to: member.disk, ..self.envelope };
        match channel.strategy(envelope, codec::encode(question).into(), bound).await {
            Err(TransportError::Refused(why)) if why.starts_with("malformed") => Ok(None),
            answer => answer.map(Some),
        }
    }

    async fn get_report(&self, member: &Member) -> Peer {
        let report = self.ask::<Report>(member, &StewardQuestion::Report, REPORT_MAX).await;
        report.map_or(Peer::Silent, |report| report.map_or(Peer::Old, Peer::Reported))
    }
}

/// The way to this node's steward.
pub struct StewardHandle {
    links: StewardLinks,
    inputs: mpsc::UnboundedSender<Input>,
    /// The other end of `inputs`, until the steward is started.
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Input>>>,
    standing: watch::Sender<Standing>,
    /// The group's runtime, to which the connections belong.
    runtime: Handle,
}

impl StewardHandle {
    pub(crate) fn new(peers: Peers, envelope: Envelope, runtime: Handle) -> Self {
        let (inputs, inbox) = mpsc::unbounded_channel();
        let links = StewardLinks { peers, envelope };
        Self { links, inputs, inbox: Mutex::new(Some(inbox)), standing: watch::Sender::default(), runtime }
    }

    /// Watches what the steward finds about its own node.
    #[must_use]
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Asks this node's steward for a change. The answer may name another node that decides about it.
    pub fn ask_here(&self, change: Change) -> BoxFuture<'static, Answer> {
        let (answer, answered) = oneshot::channel();
        let _ = self.inputs.send(Input::Ask(change, answer)); // Then `answered` fails too.
        answered.map(|answer| answer.unwrap_or_else(|_| to_answer(Err(ChangeError::Stopping)))).boxed()
    }

    pub(crate) fn is_question(question: &[u8]) -> bool {
        question.first() == Some(&StewardQuestion::VERSION)
    }

    /// Answers the steward of another node.
    pub(crate) async fn on_question(&self, question: &[u8]) -> Result<Frame, PeerMessageError> {
        match codec::decode(question)? {
            StewardQuestion::Report => {
                let (report, reported) = oneshot::channel();
                let _ = self.inputs.send(Input::Report(report)); // Then `reported` fails too.
                reported.await.map(Frame::new).map_err(|_| PeerMessageError::Stopped("the steward has ended".into()))
            }
            StewardQuestion::Change(Change::Stop) => Err(PeerMessageError::Malformed("a stop of another node".into())),
            StewardQuestion::Change(change) => Ok(Frame::new(self.ask_here(change).await)),
        }
    }
}

/// Starts the steward of `strategy`. Until then, its questions wait.
///
/// # Panics
/// If it was started before.
pub fn start(strategy: Arc<dyn Strategy>, host: Arc<dyn Host>) {
    let handle = strategy.group().steward();
    let inbox = handle.inbox.lock().unwrap_or_else(PoisonError::into_inner).take();
    let driver = Driver::new(strategy.clone(), host);
    handle.runtime.spawn(driver.run(inbox.expect("a node starts its steward once")));
}

/// Has a change made by the steward that decides about it. The answer is [`Answer::Elsewhere`] only if that node runs a
/// release without a steward.
pub fn ask(strategy: Arc<dyn Strategy>, change: Change) -> BoxFuture<'static, Answer> {
    let runtime = strategy.group().steward().runtime.clone();
    let (answer, answered) = oneshot::channel();
    runtime.spawn(async move {
        let mut answer = answer;
        tokio::select! {
            found = pass_on(&*strategy, change) => drop(answer.send(found)),
            () = answer.closed() => {}
        }
    });
    answered.map(|answer| answer.unwrap_or_else(|_| to_answer(Err(ChangeError::Stopping)))).boxed()
}

async fn pass_on(strategy: &dyn Strategy, change: Change) -> Answer {
    let (handle, began) = (strategy.group().steward(), Instant::now());
    // After a call without an answer, the change may be under way at that node.
    let mut may_have_begun = false;
    while began.elapsed() < CHANGE_MAX {
        let mut answer = handle.ask_here(change.clone()).await;
        if let Answer::Elsewhere(leader) = answer {
            match ask_leader(strategy, leader, change.clone()).await {
                Ok(Some(remote)) => answer = remote,
                Ok(None) => return ask_without_steward(strategy, leader, &change).await,
                Err(TransportError::Refused(why)) => return Answer::Refused(why),
                Err(_) => may_have_begun = true,
            }
        }
        match answer {
            Answer::Elsewhere(_) => sleep(RETRY).await,
            Answer::Refused(why) if may_have_begun => return Answer::Unknown(why),
            answer => return answer,
        }
    }
    Answer::Unknown("no leader has answered; `replicator status` tells why".into())
}

/// Passes a change to the `leader`. Gives up if that stays silent after another one was elected.
async fn ask_leader(strategy: &dyn Strategy, leader: DiskId, change: Change) -> Result<Option<Answer>, TransportError> {
    let (group, question) = (strategy.group(), StewardQuestion::Change(change));
    let (mut view, silent) = (group.view(), || TransportError::Unreachable("the leader has changed".into()));
    let member = view.borrow_and_update().members.iter().find(|member| member.disk == leader).cloned();
    let member = member.ok_or_else(silent)?;
    let is_replaced = async {
        while view.changed().await.is_ok() && view.borrow().primary.is_none_or(|primary| primary == leader) {}
        sleep(LAST_ANSWER_MAX + 2 * group.round_trip_max()).await;
    };
    tokio::select! {
        answer = group.steward().links.ask(&member, &question, CHANGE_MAX) => answer,
        () = is_replaced => Err(silent()),
    }
}

/// Makes a change as far as that is possible with a `leader` of release 0.6.
async fn ask_without_steward(strategy: &dyn Strategy, leader: DiskId, change: &Change) -> Answer {
    match change {
        Change::Remove(disk) if strategy.chain().is_some() => to_answer(strategy.remove_from_chain(*disk).await),
        _ => Answer::Elsewhere(leader),
    }
}

/// Answers a disk that asks to be a member, or to have other addresses.
pub async fn on_join(strategy: &dyn Strategy, join: Join) -> JoinAnswer {
    let (group, disk, is_invited) = (strategy.group(), join.disk, join.invited);
    let view = group.view().borrow().clone();
    let answer = match view.role {
        ReplicaRole::Primary => group.steward().ask_here(Change::Join(join)).await,
        _ => Answer::Elsewhere(view.primary.unwrap_or_default()),
    };
    let members = group.state().members;
    let find = |disk| members.iter().find(|member| member.disk == disk);
    let (accepted, detail, leader) = match answer {
        Answer::Done => (true, String::new(), None),
        Answer::Waiting(why) => (find(disk).is_some(), why, None),
        Answer::Refused(why) | Answer::Unknown(why) => (false, why, None),
        Answer::Elsewhere(leader) => (false, JoinAnswer::NOT_PRIMARY.to_owned(), find(leader)),
    };
    // A new node stops asking to be added once it is accepted, so its addition must be committed by then.
    let is_newcomer = accepted && is_invited && find(disk).is_some_and(|member| !member.voter);
    if is_newcomer && !group.committed_members().await.contains(&disk) {
        return JoinAnswer { detail: JoinAnswer::NOT_PRIMARY.to_owned(), ..JoinAnswer::default() };
    }
    let primary_peer_address = leader.map(|leader| leader.peer_address.clone());
    JoinAnswer { accepted, detail, primary_peer_address, cluster: None }
}

fn to_answer(result: Result<(), ChangeError>) -> Answer {
    match result {
        Ok(()) => Answer::Done,
        Err(ChangeError::NotPrimary) => Answer::Waiting("the primary is changing".into()),
        Err(error @ ChangeError::Interrupted) => Answer::Waiting(error.to_string()),
        Err(error @ (ChangeError::TimedOut | ChangeError::Stopping)) => Answer::Unknown(error.to_string()),
        Err(ChangeError::Refused(why)) => Answer::Refused(why),
    }
}
