//! The leader's heartbeats, and the failure detector that is based on their responses.
//!
//! openraft keeps one heartbeat in flight per follower, and accepts writes only while a quorum has acknowledged
//! heartbeats *sent* within a fixed lease. Both fail on high-latency links. So this module pipelines heartbeats, and
//! gives openraft an immediate, synthetic response: success if the follower is *in contact*, meaning that its stream
//! works and no response is overdue.
//!
//! A synthetic response only lets the leader accept proposals. Commits depend on real AppendEntries responses, and
//! reads on [`confirming`](super::confirming).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{StreamExt, stream};
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    raft::{StreamAppendError, StreamAppendResult},
};
use replicator_types::{DiskId, Position, is_planted};
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{Instant, MissedTickBehavior, sleep, sleep_until},
};

use super::{
    MajorityRaft,
    blocking::CommitWatch,
    encoding,
    network::{Destination, RETRY},
    notices::Append,
    timing::Limits,
    types::{TypeConfig, position},
};
use crate::transport::{self, Lane, TransportError};

/// How long a follower must stay in contact before its recovery is logged, so that a flapping follower is logged once.
const RECOVERY_LOG_DELAY: Duration = Duration::from_secs(5);
/// How long after a [`HeartbeatSender`] starts its follower isn't logged as unreachable.
const STARTUP_LOG_GRACE: Duration = Duration::from_secs(1);
/// Throttles heartbeats, which reads trigger, so that they can't saturate a distant follower's link. The minimum gap
/// between two heartbeats is `in_flight.len() / IN_FLIGHT_PER_GAP_MS` milliseconds.
const IN_FLIGHT_PER_GAP_MS: usize = 8;

/// The leader's heartbeat state for all followers. Clones share the state.
#[derive(Clone)]
pub(super) struct Followers {
    limits: Limits,
    all: Arc<Mutex<BTreeMap<DiskId, Weak<Follower>>>>,
    /// True while heartbeats are paused, so that the followers can elect another leader.
    is_paused: Arc<AtomicBool>,
}

#[derive(Default)]
struct Follower {
    /// The latest heartbeat. Notifying the channel sends it again, and pending notifications coalesce.
    heartbeat: watch::Sender<Option<Append>>,
    contact: Mutex<Contact>,
}

/// The failure detector's state for one follower.
#[derive(Default)]
struct Contact {
    /// The unacknowledged heartbeats of the open stream, oldest first: the send time, and the latest read number at
    /// that time.
    in_flight: VecDeque<(Instant, u64)>,
    /// Since when the leader has been waiting for the next response. `None` if no response is outstanding.
    silent_since: Option<Instant>,
    /// The send time and the response time of the latest acknowledged heartbeat.
    answered: Option<(Instant, Instant)>,
    /// Why the last stream ended. Cleared by the next acknowledgement.
    failure: Option<TransportError>,
    /// The follower's rejection of a heartbeat (a higher vote or a log conflict), kept for the next response to
    /// openraft.
    rejection: Option<StreamAppendError<TypeConfig>>,
}

impl Contact {
    fn silence(&self) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Estimates the follower's response time: the last round trip, or the current wait if that is longer. `None` if
    /// the stream has failed or nothing was acknowledged yet.
    fn expected_delay(&self) -> Option<Duration> {
        let (sent, arrived) = self.answered.filter(|_| self.failure.is_none())?;
        Some(self.silence().max(arrived - sent))
    }

    /// Fails if the follower is out of contact: its stream has failed, or a response is outstanding beyond
    /// `silence_max`.
    fn check(&self, silence_max: Duration) -> Result<(), TransportError> {
        match (&self.failure, self.silence()) {
            (Some(failure), _) => Err(failure.clone()),
            (None, silence) if silence > silence_max => {
                Err(TransportError::Unreachable(format!("no answer for {} ms", silence.as_millis())))
            }
            (None, _) => Ok(()),
        }
    }

    /// Records the acknowledgement of the oldest heartbeat in flight. Returns the highest read number that it confirms.
    fn record_answer(&mut self) -> Option<u64> {
        let ((sent, reads), now) = (self.in_flight.pop_front()?, Instant::now());
        if is_planted("late-answer-dropped") && now - sent > Duration::from_millis(90) {
            return None;
        }
        (self.answered, self.failure) = (Some((sent, now)), None);
        self.silent_since = (!self.in_flight.is_empty()).then_some(now);
        Some(reads)
    }
}

impl Followers {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, all: Arc::default(), is_paused: Arc::default() }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<DiskId, Weak<Follower>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read<T>(&self, disk: DiskId, read: impl FnOnce(&Contact) -> T) -> Option<T> {
        let follower = self.all().get(&disk)?.upgrade()?;
        Some(read(&follower.contact()))
    }

    /// Returns true if the follower's heartbeat stream hasn't failed and no response is overdue.
    pub(super) fn is_in_contact(&self, disk: DiskId) -> bool {
        let silence_max = self.limits.contact(self.limits.round_trip(disk));
        self.read(disk, |contact| contact.check(silence_max).is_ok()) == Some(true)
    }

    /// Returns how long the follower's heartbeat response has been outstanding. Zero if its stream has failed.
    pub(super) fn hesitation(&self, disk: DiskId) -> Duration {
        self.read(disk, |contact| contact.failure.is_none().then(|| contact.silence())).flatten().unwrap_or_default()
    }

    /// Returns true if the follower has acknowledged a heartbeat sent at or after `since`.
    pub(super) fn has_answered(&self, disk: DiskId, since: Instant) -> bool {
        self.read(disk, |contact| contact.answered.is_some_and(|(sent, _)| sent >= since)) == Some(true)
    }

    /// Returns true if the follower is in contact, or its last acknowledgement arrived less than `time` ago.
    pub(super) fn may_be_alive(&self, disk: DiskId, time: Duration) -> bool {
        let is_recent = |contact: &Contact| contact.answered.is_some_and(|(_, arrived)| arrived.elapsed() < time);
        self.is_in_contact(disk) || self.read(disk, is_recent) == Some(true)
    }

    /// Returns how long the most responsive quorum has had a response outstanding. `None` if this replica isn't the
    /// leader.
    pub(super) fn quorum_silence(&self, raft: &MajorityRaft) -> Option<Duration> {
        let members = raft.server_metrics().borrow_watched().membership_config.clone();
        let silence = |disk| self.read(disk, Contact::silence).unwrap_or_default(); // Zero for the leader.
        raft.is_leader().then(|| majority_silence(members.membership().get_joint_config(), silence))
    }

    /// Returns true if this replica is the leader and a quorum's responses aren't overdue. Unlike `is_in_contact`, this
    /// waits for the timeout even if streams have failed.
    pub(super) fn has_quorum(&self, raft: &MajorityRaft) -> bool {
        self.quorum_silence(raft).is_some_and(|silence| silence <= self.limits.contact(self.limits.farthest_voter()))
    }

    /// Resends the last heartbeat to every follower. Needed during a leadership transfer, when openraft sends none.
    pub(super) fn repeat_heartbeats(&self) {
        self.all().values().filter_map(Weak::upgrade).for_each(|follower| follower.send(|_| {}));
    }

    /// Returns true if the latest heartbeat for every follower carries a commit position of at least `committed`.
    pub(super) fn have_been_sent_commit(&self, committed: Option<Position>) -> bool {
        let told = |follower: Arc<Follower>| Some(position(&follower.heartbeat.borrow().as_ref()?.leader_commit?));
        self.all().values().filter_map(Weak::upgrade).all(|follower| told(follower) >= committed)
    }

    /// Returns true while heartbeats are paused to let the followers elect another leader.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// Resends the last heartbeat to the fastest followers that, with the leader `own`, form a majority of each voter
    /// set in `groups`.
    pub(super) fn resend_to_fastest(&self, groups: &[BTreeSet<DiskId>], own: DiskId) {
        for voters in groups {
            self.resend_to(quickest(voters, own, |disk| self.read(disk, Contact::expected_delay).flatten()));
        }
    }

    /// Resends the last heartbeat to each voter that has no heartbeat in flight that would confirm read number `read`.
    pub(super) fn resend_to_remaining(&self, groups: &[BTreeSet<DiskId>], read: u64) {
        let needs_heartbeat = |contact: &Contact| contact.in_flight.back().is_none_or(|(_, reads)| *reads < read);
        self.resend_to(groups.iter().flatten().copied().filter(|disk| self.read(*disk, needs_heartbeat) == Some(true)));
    }

    fn resend_to(&self, disks: impl Iterator<Item = DiskId>) {
        if !self.is_paused() {
            disks.filter_map(|disk| self.all().get(&disk)?.upgrade()).for_each(|follower| follower.send(|_| {}));
        }
    }

    /// Triggers openraft's heartbeats while this replica is the leader: on election, and then periodically.
    ///
    /// A follower that hears heartbeats won't elect another leader. So a leader that has lost its quorum, or whose
    /// commits are stalled, alternates between pausing heartbeats, to allow an election, and sending them, to recover.
    pub(super) async fn beat(self, raft: MajorityRaft, mut role_changes: watch::Receiver<()>) {
        let mut phase_began = None::<Instant>;
        let mut commits = CommitWatch::default();
        let mut clock = tokio::time::interval(self.limits.heartbeat());
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = clock.tick(), if raft.is_leader() => {}
                changed = role_changes.changed() => if changed.is_err() { return },
            }
            let has_quorum = self.has_quorum(&raft);
            let blocks = commits.blocks_others(&raft, self.limits.farthest_voter(), |disk| self.is_in_contact(disk));
            // A leader with a quorum pauses its heartbeats twice as long as usual, because new entries still renew
            // the followers' leases early in the pause. It also pauses less often, as reads succeed between pauses.
            let phase_length = match (has_quorum, self.is_paused.load(Relaxed)) {
                (false, _) => self.limits.quiet(),
                (true, true) => 2 * self.limits.quiet(),
                (true, false) => 16 * self.limits.quiet(),
            };
            if !raft.is_leader() || has_quorum && !blocks {
                self.is_paused.store(false, Relaxed);
                phase_began = None;
            } else if phase_began.is_none_or(|began| began.elapsed() >= phase_length) {
                self.is_paused.fetch_not(Relaxed);
                phase_began = Some(Instant::now());
            }
            // Trigger even while paused: `HeartbeatSender::send` then reports the follower as unreachable.
            if raft.is_leader() && raft.trigger().heartbeat().await.is_err() {
                return; // The group has stopped.
            }
        }
    }
}

/// Returns the fewest `voters` that form a majority with the leader `own`, lowest `delay` first and unknown delays
/// last. `own` counts only if it is a voter.
fn quickest(
    voters: &BTreeSet<DiskId>,
    own: DiskId,
    delay: impl Fn(DiskId) -> Option<Duration>,
) -> impl Iterator<Item = DiskId> {
    let mut others: Vec<DiskId> = voters.iter().copied().filter(|disk| *disk != own).collect();
    others.sort_by_cached_key(|disk| delay(*disk).unwrap_or(Duration::MAX));
    others.into_iter().take(voters.len() / 2 + usize::from(!voters.contains(&own)))
}

/// Returns the smallest duration `d` such that a majority of each voter set in `groups` has `silence <= d`.
fn majority_silence(groups: &[BTreeSet<DiskId>], silence: impl Fn(DiskId) -> Duration) -> Duration {
    let of_group = |voters: &BTreeSet<DiskId>| {
        let mut silences: Vec<Duration> = voters.iter().copied().map(&silence).collect();
        silences.sort_unstable();
        silences.get(silences.len() / 2).copied()
    };
    groups.iter().filter_map(of_group).max().unwrap_or_default()
}

/// Sends one term's heartbeats to one follower. Dropping it aborts the stream's task.
pub(super) struct HeartbeatSender {
    follower: Arc<Follower>,
    task: AbortHandle,
    /// When the follower was last out of contact. `Some` from the warning until the recovery is logged.
    logged_silent: Option<Instant>,
    started_at: Instant,
}

impl Drop for HeartbeatSender {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl HeartbeatSender {
    pub(super) fn start(to: &Destination) -> Self {
        let (follower, mut all) = (Arc::<Follower>::default(), to.links.followers.all());
        all.retain(|_, follower| follower.strong_count() > 0);
        all.insert(to.disk(), Arc::downgrade(&follower));
        let task = tokio::spawn(follower.clone().keep_stream(to.clone())).abort_handle();
        Self { follower, task, logged_silent: None, started_at: Instant::now() }
    }

    /// Queues `heartbeat`, unless heartbeats are paused, and immediately returns a synthetic response for openraft. If
    /// the follower has rejected an earlier heartbeat, returns that rejection instead.
    pub(super) fn send(
        &mut self,
        to: &Destination,
        heartbeat: Append,
    ) -> Result<StreamAppendResult<TypeConfig>, TransportError> {
        let (Followers { limits, is_paused, .. }, previous) = (&to.links.followers, heartbeat.prev_log_id);
        let rejection = self.follower.contact().rejection.take();
        match rejection {
            // Drop a stale conflict, which openraft would attribute to the current heartbeat's `prev_log_id`.
            Some(StreamAppendError::Conflict(at)) if Some(at) != previous => {}
            Some(rejection) => return Ok(Err(rejection)),
            None => {}
        }
        let contact = self.follower.contact().check(limits.contact(limits.round_trip(to.disk())));
        self.log(&to.address.node, contact.as_ref().err());
        if is_paused.load(Relaxed) {
            return Err(TransportError::Unreachable("no majority answers".into()));
        }
        self.follower.send(|last| *last = Some(heartbeat));
        contact.map(|()| Ok(previous))
    }

    fn log(&mut self, node: &str, error: Option<&TransportError>) {
        // A new member rejects heartbeats until it has received the response to its join request.
        if let Some(error) = error.filter(|_| self.started_at.elapsed() > STARTUP_LOG_GRACE) {
            if self.logged_silent.replace(Instant::now()).is_none() {
                tracing::warn!(node, %error, "doesn't answer");
            }
        } else if self.logged_silent.take_if(|last| last.elapsed() > RECOVERY_LOG_DELAY).is_some() {
            tracing::info!(node, "answers again");
        }
    }
}

impl Follower {
    fn contact(&self) -> MutexGuard<'_, Contact> {
        self.contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, change: impl FnOnce(&mut Option<Append>)) {
        self.contact().silent_since.get_or_insert_with(Instant::now);
        self.heartbeat.send_modify(change);
    }

    /// Opens a stream when there is a heartbeat to send. After the stream ends, records why and backs off for `RETRY`.
    async fn keep_stream(self: Arc<Self>, to: Destination) {
        let mut wanted = self.heartbeat.subscribe();
        wanted.mark_changed();
        while wanted.changed().await.is_ok() {
            let Some(term) = wanted.borrow().as_ref().map(|heartbeat| heartbeat.vote.leader_id.term) else { continue };
            let ended = self.clone().run_stream(&to, term).await;
            wanted.mark_unchanged();
            {
                let mut contact = self.contact();
                contact.in_flight.clear();
                (contact.rejection, contact.failure) = match ended {
                    Ok(rejection) => (Some(rejection.clone()), Some(TransportError::Refused(rejection.to_string()))),
                    Err(failure) => (None, Some(failure)),
                };
            }
            sleep(RETRY).await;
        }
    }

    /// Sends heartbeats and records their acknowledgements. Returns `Ok` with the rejection if the follower rejects a
    /// heartbeat, and `Err` if the stream fails.
    async fn run_stream(
        self: Arc<Self>,
        to: &Destination,
        term: u64,
    ) -> Result<StreamAppendError<TypeConfig>, TransportError> {
        let mut wanted = self.heartbeat.subscribe();
        wanted.mark_changed();
        let state = (self.clone(), wanted, to.links.confirmations.clone());
        let requests = stream::unfold(state, async |(follower, mut wanted, confirmations)| {
            wanted.changed().await.ok()?;
            if let Some(at) = follower.next_send() {
                sleep_until(at).await;
            }
            let heartbeat = wanted.borrow_and_update().clone()?;
            follower.contact().in_flight.push_back((Instant::now(), confirmations.reads()));
            Some((encoding::frame(heartbeat), (follower, wanted, confirmations)))
        });
        let lane = if is_planted("heartbeat-behind-entries") { Lane::Bulk } else { Lane::Control };
        let mut answers = to.channel()?.append(to.links.envelope, lane, requests).await?;
        while let Some(answer) = answers.next().await {
            if let Err(rejection) = transport::decode::<StreamAppendResult<TypeConfig>>(&answer?)? {
                return Ok(rejection);
            }
            if let Some(reads) = self.contact().record_answer() {
                to.links.confirmations.answered(to.disk(), term, reads);
            }
        }
        Err(TransportError::Unreachable("the peer closed the stream".into()))
    }

    /// Returns the earliest time at which the throttle allows another heartbeat, or `None` if it allows one now.
    fn next_send(&self) -> Option<Instant> {
        let in_flight = &self.contact().in_flight;
        let gap = Duration::from_millis((in_flight.len() / IN_FLIGHT_PER_GAP_MS) as u64);
        Some(in_flight.back()?.0 + gap).filter(|at| *at > Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_answer_restores_contact_and_confirms_only_earlier_reads() {
        let (follower, limit) = (Follower::default(), Duration::from_millis(600));
        for reads in [3, 4] {
            follower.send(|_| {});
            follower.contact().in_flight.push_back((Instant::now(), reads));
        }
        sleep(10 * limit).await;
        assert_eq!(follower.contact().check(limit).unwrap_err().to_string(), "no answer for 6000 ms");
        assert_eq!(follower.contact().record_answer(), Some(3));
        assert!(follower.contact().check(limit).is_ok());
        assert_eq!(follower.contact().record_answer(), Some(4));
        sleep(10 * limit).await;
        assert!(follower.contact().check(limit).is_ok(), "the leader stood still, and asked nothing");
    }

    #[test]
    fn read_asks_only_the_quickest_voters_that_a_majority_needs() {
        let asked = |voters: &[u64]| {
            let delay = |disk: DiskId| (disk.0 != 9).then(|| Duration::from_millis(9 - disk.0));
            Vec::from_iter(quickest(&voters.iter().copied().map(DiskId).collect(), DiskId(1), delay).map(|disk| disk.0))
        };
        assert_eq!([&[1][..], &[1, 9], &[1, 2, 3], &[1, 2, 9]].map(asked), [vec![], vec![9], vec![3], vec![2]]);
        assert_eq!([&[1, 2, 3, 4][..], &[1, 2, 3, 4, 9], &[2, 3, 4]].map(asked), [[4, 3]; 3]);
    }

    #[test]
    fn quorum_is_as_silent_as_the_slowest_voter_that_it_needs() {
        let silence = |groups: &[&[u64]]| {
            let groups: Vec<_> = groups.iter().map(|voters| voters.iter().copied().map(DiskId).collect()).collect();
            majority_silence(&groups, |disk| Duration::from_secs(disk.0)).as_secs()
        };
        assert_eq!((silence(&[&[0]]), silence(&[&[0, 1, 9]]), silence(&[&[0, 1, 8, 9]])), (0, 1, 8));
        assert_eq!(silence(&[&[0, 1, 9], &[0, 7, 9]]), 7);
    }
}
