//! Connects this node's *steward*, which plans membership changes and leadership transfers, to the replication strategy
//! and to the other nodes' stewards.
//!
//! The decisions are a pure state machine in the crate `replicator-steward`. One task runs it ([`driver`]), behind a
//! [`StewardHandle`]. For example, `member remove n3` on a follower calls [`ask`]. The local steward redirects to the
//! leader, `ask` forwards the change, and the leader's steward responds once the change is committed or rejected.

mod driver;
mod handover;

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
pub use replicator_steward::{Change, ChangeResult, Condition, HANG_MIN, Lag, MEMBERS_MAX, Standing};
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
pub use self::handover::{DRAIN_MAX, DRAINED_FOR};
use crate::{
    ChangeError, Member, PeerMessageError, ReplicaRole, Strategy,
    transport::{Envelope, Frame, Join, JoinAnswer, Peers, TransportError},
};

/// Timeout for a peer's status report. The transport adds an allowance for network latency.
const REPORT_MAX: Duration = Duration::from_secs(1);
/// Timeout of a forwarded change. Also how long this node keeps retrying a change that may have begun.
const CHANGE_MAX: Duration = Duration::from_secs(60);
/// How long to keep waiting for a replaced leader's response: the requested change may itself have moved the
/// leadership.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(2);
/// Delay before a change is forwarded again.
const RETRY: Duration = Duration::from_millis(100);

/// The steward's interface to the node on which it runs.
pub trait Host: Send + Sync + 'static {
    /// Returns the condition of the node's state machine and disk.
    fn condition(&self) -> Condition;

    /// Returns the last durable index of the application log.
    fn durable(&self) -> LogIndex;

    /// Records an automatic change for `replicator log changes`. `what` begins with a verb.
    fn record(&self, cause: String, what: String);

    /// Waits up to [`DRAIN_MAX`] for the work in flight that the next primary couldn't take over. The node begins no
    /// such work from the call until [`DRAINED_FOR`] after its return, unless it becomes the primary anew.
    fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// An RPC between stewards. New variants must be added last.
#[derive(Debug, Serialize, Deserialize)]
enum StewardQuestion {
    /// Requests the receiver's status. Response: [`Report`].
    Report,
    /// Requests a change, which the receiver doesn't forward. Response: [`ChangeResult`].
    Change(Change),
    /// Requests [`Host::drain`] from the primary, which the sender is about to replace. Response: `()`, when the drain
    /// has ended. Release 0.8 rejects this RPC as malformed.
    Drain,
}

impl Format for StewardQuestion {
    const WHAT: &'static str = "request of a steward";
    /// Distinguishes these RPCs from the strategies' RPCs, which also arrive as `PeerRequest::Strategy`.
    const VERSION: u8 = 129;
}

/// The RPC client for other nodes' stewards.
#[derive(Clone)]
struct StewardLinks {
    peers: Peers,
    /// The header of outgoing messages. Each RPC fills in the receiver.
    envelope: Envelope,
}

impl StewardLinks {
    /// Sends `question` to `member`, and returns the response.
    async fn ask<A: DeserializeOwned>(
        &self,
        member: &Member,
        question: &StewardQuestion,
        bound: Duration,
    ) -> Result<A, TransportError> {
        let channel = self.peers.member(member.disk, &member.peer_address)?;
        let envelope = Envelope { to: member.disk, ..self.envelope };
        channel.strategy(envelope, codec::encode(question).into(), bound).await
    }

    async fn get_report(&self, member: &Member) -> Peer {
        let report = self.ask::<Report>(member, &StewardQuestion::Report, REPORT_MAX).await;
        report.map_or(Peer::Silent, Peer::Reported)
    }

    /// Runs [`Host::drain`] on `primary`. Ignores a failure, because an unreachable primary must be replaceable too.
    async fn drain(&self, primary: &Member) {
        if let Err(error) = self.ask::<()>(primary, &StewardQuestion::Drain, DRAIN_MAX + REPORT_MAX).await {
            tracing::debug!(%error, primary = primary.node, "the primary wasn't drained before its handover");
        }
    }
}

/// A handle to this node's steward, which plans membership changes and leadership transfers.
pub struct StewardHandle {
    links: StewardLinks,
    inputs: mpsc::UnboundedSender<Input>,
    /// The receiver of `inputs`, until [`start`] takes it.
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Input>>>,
    standing: watch::Sender<Standing>,
    /// Raft's runtime, which owns the connections to the peers.
    runtime: Handle,
}

impl StewardHandle {
    pub(crate) fn new(peers: Peers, envelope: Envelope, runtime: Handle) -> Self {
        let (inputs, inbox) = mpsc::unbounded_channel();
        let links = StewardLinks { peers, envelope };
        Self { links, inputs, inbox: Mutex::new(Some(inbox)), standing: watch::Sender::default(), runtime }
    }

    /// Subscribes to the steward's assessment of this node, such as why it lags.
    #[must_use]
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Requests `change` from this node's steward, without forwarding it. The result may be a redirect,
    /// [`ChangeResult::Elsewhere`].
    pub fn ask_here(&self, change: Change) -> BoxFuture<'static, ChangeResult> {
        let (answer, answered) = oneshot::channel();
        let _ = self.inputs.send(Input::Ask(change, answer)); // Then `answered` fails too.
        answered.map(|answer| answer.unwrap_or_else(|_| to_answer(Err(ChangeError::Stopping)))).boxed()
    }

    pub(crate) fn is_question(question: &[u8]) -> bool {
        question.first() == Some(&StewardQuestion::VERSION)
    }

    /// Handles an RPC from another node's steward.
    pub(crate) async fn on_question(&self, question: &[u8]) -> Result<Frame, PeerMessageError> {
        let stopped = |_| PeerMessageError::Stopped("the steward has ended".into());
        match codec::decode(question)? {
            StewardQuestion::Report => {
                let (report, reported) = oneshot::channel();
                let _ = self.inputs.send(Input::Report(report)); // Then `reported` fails too.
                reported.await.map(Frame::new).map_err(stopped)
            }
            StewardQuestion::Drain => {
                let (done, drained) = oneshot::channel();
                let _ = self.inputs.send(Input::Drain(done)); // Then `drained` fails too.
                drained.await.map(Frame::new).map_err(stopped)
            }
            StewardQuestion::Change(Change::Stop) => Err(PeerMessageError::Malformed("a stop of another node".into())),
            StewardQuestion::Change(change) => to_response(self.ask_here(change).await),
        }
    }
}

/// Encodes the `result` of a forwarded change. [`ChangeResult::Unfinished`] becomes a failed RPC, after which the
/// sender retries and assumes that the change may have begun, also in release 0.8.
fn to_response(result: ChangeResult) -> Result<Frame, PeerMessageError> {
    match result {
        ChangeResult::Unfinished(why) => Err(PeerMessageError::Stopped(why)),
        result => Ok(Frame::new(result)),
    }
}

/// Starts the steward of `strategy`. Requests that arrive earlier are queued.
///
/// # Panics
/// If the steward was already started.
pub fn start(strategy: Arc<dyn Strategy>, host: Arc<dyn Host>) {
    let handle = strategy.group().steward();
    let inbox = handle.inbox.lock().unwrap_or_else(PoisonError::into_inner).take();
    let driver = Driver::new(strategy.clone(), host);
    handle.runtime.spawn(driver.run(inbox.expect("a node starts its steward once")));
}

/// Requests `change`, forwarding it to the leader's steward if necessary. Never returns
/// [`ChangeResult::Elsewhere`] or [`ChangeResult::Unfinished`].
pub fn ask(strategy: Arc<dyn Strategy>, change: Change) -> BoxFuture<'static, ChangeResult> {
    let runtime = strategy.group().steward().runtime.clone();
    let (answer, answered) = oneshot::channel();
    runtime.spawn(async move {
        let mut answer = answer;
        tokio::select! {
            found = retry_unfinished(|| pass_on(&*strategy, &change)) => drop(answer.send(found)),
            () = answer.closed() => {}
        }
    });
    answered.map(|answer| answer.unwrap_or_else(|_| to_answer(Err(ChangeError::Stopping)))).boxed()
}

/// Repeats `attempt` for up to [`CHANGE_MAX`] once the change may have begun. So callers get [`ChangeResult::Waiting`]
/// only while nothing has changed, and need not remember their earlier calls.
async fn retry_unfinished<F: Future<Output = ChangeResult>>(mut attempt: impl FnMut() -> F) -> ChangeResult {
    let deadline = Instant::now() + CHANGE_MAX;
    let mut result = attempt().await;
    while let ChangeResult::Unfinished(why) = result {
        if Instant::now() >= deadline {
            return ChangeResult::Unknown(why);
        }
        sleep(RETRY).await;
        result = attempt().await.after_start();
    }
    result
}

/// Requests `change` from this node's steward, and follows its redirect to the leader.
async fn pass_on(strategy: &dyn Strategy, change: &Change) -> ChangeResult {
    let result = strategy.group().steward().ask_here(change.clone()).await;
    let ChangeResult::Elsewhere(leader) = result else { return result };
    match ask_leader(strategy, leader, change.clone()).await {
        // A leader of release 0.8 also redirects a change that it has begun.
        Ok(redirect @ ChangeResult::Elsewhere(_)) => redirect.after_start(),
        Ok(result) => result,
        Err(TransportError::Refused(why)) => ChangeResult::Refused(why),
        Err(_) => ChangeResult::Unfinished("no leader has completed it; `replicator status` tells why".into()),
    }
}

/// Forwards `change` to `leader`. Fails if `leader` doesn't respond soon after another leader is elected.
async fn ask_leader(strategy: &dyn Strategy, leader: DiskId, change: Change) -> Result<ChangeResult, TransportError> {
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

/// Handles a replica's request to join the group, or to update its addresses.
pub async fn on_join(strategy: &dyn Strategy, join: Join) -> JoinAnswer {
    let (group, disk, is_invited) = (strategy.group(), join.disk, join.invited);
    let view = group.view().borrow().clone();
    let answer = match view.role {
        ReplicaRole::Primary => group.steward().ask_here(Change::Join(join)).await,
        _ => ChangeResult::Elsewhere(view.primary.unwrap_or_default()),
    };
    let members = group.state().members;
    let find = |disk| members.iter().find(|member| member.disk == disk);
    let (accepted, detail, leader) = match answer {
        ChangeResult::Done => (true, String::new(), None),
        ChangeResult::Waiting(why) | ChangeResult::Unfinished(why) if find(disk).is_some() => (true, why, None),
        ChangeResult::Waiting(why) => (false, format!("{}{why}", JoinAnswer::TRANSIENT), None),
        // An invited replica sends its join to several peers, so it may have been added before this rejection.
        ChangeResult::Refused(why) if !is_invited || find(disk).is_none() => (false, why, None),
        ChangeResult::Refused(why) | ChangeResult::Unknown(why) | ChangeResult::Unfinished(why) => {
            (false, format!("{}{why}", JoinAnswer::UNCERTAIN), None)
        }
        ChangeResult::Elsewhere(leader) => (false, JoinAnswer::NOT_PRIMARY.to_owned(), find(leader)),
    };
    // A new node stops requesting its addition once it is accepted, so the addition must be committed first.
    let is_newcomer = accepted && is_invited && find(disk).is_some_and(|member| !member.voter);
    if is_newcomer && !group.committed_members().await.contains(&disk) {
        return JoinAnswer::failed(JoinAnswer::NOT_PRIMARY);
    }
    let primary_peer_address = leader.map(|leader| leader.peer_address.clone());
    JoinAnswer { accepted, detail, primary_peer_address, cluster: None }
}

/// Converts an operation's result for [`replicator_steward::Event::Ended`].
fn to_answer(result: Result<(), ChangeError>) -> ChangeResult {
    match result {
        Ok(()) => ChangeResult::Done,
        Err(ChangeError::NotPrimary) => ChangeResult::Waiting("the primary is changing".into()),
        Err(error @ ChangeError::Interrupted) => ChangeResult::Waiting(error.to_string()),
        Err(error @ (ChangeError::TimedOut | ChangeError::Stopping)) => ChangeResult::Unknown(error.to_string()),
        Err(ChangeError::Refused(why)) => ChangeResult::Refused(why),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::{
        ChangeResult::{Done, Refused, Unfinished, Unknown, Waiting},
        *,
    };

    /// Returns the result of a change whose attempts give `results`. The last result repeats.
    async fn retry(results: &[ChangeResult]) -> ChangeResult {
        let mut results = results.iter().chain(results.last().into_iter().cycle()).cloned();
        retry_unfinished(|| ready(results.next().unwrap())).await
    }

    #[tokio::test(start_paused = true)]
    async fn change_waits_or_is_refused_only_if_no_attempt_has_begun_it() {
        let (begun, waiting, refused) = (Unfinished("lost".into()), Waiting("lag".into()), Refused("full".into()));
        assert_eq!(retry(&[waiting.clone(), Done]).await, waiting);
        assert_eq!(retry(&[refused.clone(), Done]).await, refused);
        assert_eq!(retry(&[begun.clone(), waiting.clone(), Done]).await, Done);
        assert_eq!(retry(&[begun.clone(), waiting.clone()]).await, Unknown("lag".into()));
        assert_eq!(retry(&[begun, waiting, refused]).await, Unknown("full".into()));
    }

    #[test]
    fn peer_gets_a_failed_rpc_for_an_unfinished_change() {
        assert!(matches!(to_response(Unfinished("lag".into())), Err(PeerMessageError::Stopped(_))));
        assert!(to_response(Waiting("lag".into())).is_ok());
    }
}
