//! The leader's heartbeats, and what their answers say about each follower.
//!
//! openraft sends a follower one heartbeat at a time, and accepts writes only while a majority has answered heartbeats
//! that were *sent* within a fixed lease. Neither works at a distance. So heartbeats go out here without waiting for
//! earlier answers, and openraft gets its answer at once: yes, if the follower is *in contact*. That answer only lets
//! the leader propose. Commits rest on the answers to entries, and reads on [`confirming`](super::confirming).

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

/// A peer is logged as reachable again after answering for this long, so that an unstable one is logged only once.
const STEADY: Duration = Duration::from_secs(5);
/// How long after its first heartbeat a follower isn't logged as silent.
const UNLOGGED_START: Duration = Duration::from_secs(1);
/// Each read asks for a heartbeat. So that these can't fill a far follower's link, the gap between two heartbeats grows
/// by a millisecond for each this many that are unanswered.
const UNANSWERED_PER_MS: usize = 8;

/// The followers of this replica while it is the leader.
#[derive(Clone)]
pub(super) struct Followers {
    limits: Limits,
    all: Arc<Mutex<BTreeMap<DiskId, Weak<Follower>>>>,
    /// Whether heartbeats are paused, so that the others can elect a leader.
    is_quiet: Arc<AtomicBool>,
}

#[derive(Default)]
struct Follower {
    /// The heartbeat to send. Each change sends it once.
    heartbeat: watch::Sender<Option<Append>>,
    contact: Mutex<Contact>,
}

/// What the leader knows from the heartbeats to one follower.
#[derive(Default)]
struct Contact {
    /// When the heartbeats were sent that the open stream hasn't answered, and how many reads each one confirms.
    unanswered: VecDeque<(Instant, u64)>,
    /// Since when an answer is due and none has arrived.
    silent_since: Option<Instant>,
    /// When the newest answered heartbeat was sent, and when its answer arrived.
    answered: Option<(Instant, Instant)>,
    /// Why the last stream ended, unless the follower has answered since.
    failure: Option<TransportError>,
    /// The follower's refusal of a heartbeat, until openraft is told of it.
    refusal: Option<StreamAppendError<TypeConfig>>,
}

impl Contact {
    fn silence(&self) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns how long the follower is expected to take for an answer. None if it has no working stream.
    fn expected_delay(&self) -> Option<Duration> {
        let (sent, arrived) = self.answered.filter(|_| self.failure.is_none())?;
        Some(self.silence().max(arrived - sent))
    }

    /// Fails if the follower is out of contact.
    fn check(&self, silence_max: Duration) -> Result<(), TransportError> {
        match (&self.failure, self.silence()) {
            (Some(failure), _) => Err(failure.clone()),
            (None, silence) if silence > silence_max => {
                Err(TransportError::Unreachable(format!("no answer for {} ms", silence.as_millis())))
            }
            (None, _) => Ok(()),
        }
    }

    /// Records the answer to the oldest heartbeat, and returns how many reads it confirms.
    fn record_answer(&mut self) -> Option<u64> {
        let ((sent, reads), now) = (self.unanswered.pop_front()?, Instant::now());
        if is_planted("late-answer-dropped") && now - sent > Duration::from_millis(90) {
            return None;
        }
        (self.answered, self.failure) = (Some((sent, now)), None);
        self.silent_since = (!self.unanswered.is_empty()).then_some(now);
        Some(reads)
    }
}

impl Followers {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, all: Arc::default(), is_quiet: Arc::default() }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<DiskId, Weak<Follower>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read<T>(&self, disk: DiskId, read: impl FnOnce(&Contact) -> T) -> Option<T> {
        let follower = self.all().get(&disk)?.upgrade()?;
        Some(read(&follower.contact()))
    }

    /// Whether the follower's stream works, and no answer is overdue.
    pub(super) fn is_in_contact(&self, disk: DiskId) -> bool {
        let silence_max = self.limits.contact(self.limits.round_trip(disk));
        self.read(disk, |contact| contact.check(silence_max).is_ok()) == Some(true)
    }

    /// Returns how long the follower has owed an answer on a stream that is still open.
    pub(super) fn hesitation(&self, disk: DiskId) -> Duration {
        self.read(disk, |contact| contact.failure.is_none().then(|| contact.silence())).flatten().unwrap_or_default()
    }

    /// Whether the follower has answered a heartbeat that was sent at `since` or later.
    pub(super) fn has_answered(&self, disk: DiskId, since: Instant) -> bool {
        self.read(disk, |contact| contact.answered.is_some_and(|(sent, _)| sent >= since)) == Some(true)
    }

    /// Whether the follower is in contact, or its last answer arrived less than `time` ago.
    pub(super) fn may_be_alive(&self, disk: DiskId, time: Duration) -> bool {
        let is_recent = |contact: &Contact| contact.answered.is_some_and(|(_, arrived)| arrived.elapsed() < time);
        self.is_in_contact(disk) || self.read(disk, is_recent) == Some(true)
    }

    /// Returns how long a majority has owed an answer. None if this replica isn't the leader.
    pub(super) fn quorum_silence(&self, raft: &MajorityRaft) -> Option<Duration> {
        let members = raft.server_metrics().borrow_watched().membership_config.clone();
        let silence = |disk| self.read(disk, Contact::silence).unwrap_or_default(); // The leader owes nothing.
        raft.is_leader().then(|| majority_silence(members.membership().get_joint_config(), silence))
    }

    /// Whether this replica is the leader, and a majority is in contact with it.
    pub(super) fn has_quorum(&self, raft: &MajorityRaft) -> bool {
        self.quorum_silence(raft).is_some_and(|silence| silence <= self.limits.contact(self.limits.farthest_voter()))
    }

    /// Sends the last heartbeats again. openraft sends none during a transfer.
    pub(super) fn repeat_heartbeats(&self) {
        self.all().values().filter_map(Weak::upgrade).for_each(|follower| follower.send(|_| {}));
    }

    /// Whether the last heartbeat to each follower says that this position is `committed`.
    pub(super) fn have_heard_of(&self, committed: Option<Position>) -> bool {
        let told = |follower: Arc<Follower>| Some(position(&follower.heartbeat.borrow().as_ref()?.leader_commit?));
        self.all().values().filter_map(Weak::upgrade).all(|follower| told(follower) >= committed)
    }

    /// Whether heartbeats are paused, so that no read is confirmed.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_quiet.load(Relaxed)
    }

    /// Repeats the last heartbeat to the quickest followers that give the leader `own` a majority of each group of voters.
    pub(super) fn ask_quickest(&self, groups: &[BTreeSet<DiskId>], own: DiskId) {
        for voters in groups {
            self.ask(quickest(voters, own, |disk| self.read(disk, Contact::expected_delay).flatten()));
        }
    }

    /// Repeats the last heartbeat to the voters that owe no answer which would confirm the `read` with this number.
    pub(super) fn ask_unasked(&self, groups: &[BTreeSet<DiskId>], read: u64) {
        let is_unasked = |contact: &Contact| contact.unanswered.back().is_none_or(|(_, reads)| *reads < read);
        self.ask(groups.iter().flatten().copied().filter(|disk| self.read(*disk, is_unasked) == Some(true)));
    }

    fn ask(&self, disks: impl Iterator<Item = DiskId>) {
        if !self.is_quiet() {
            disks.filter_map(|disk| self.all().get(&disk)?.upgrade()).for_each(|follower| follower.send(|_| {}));
        }
    }

    /// Makes openraft send heartbeats while this replica is the leader, the first ones immediately. Without a majority
    /// that stores entries, times with and without heartbeats take turns: a follower that hears the leader elects no
    /// other one.
    pub(super) async fn beat(self, raft: MajorityRaft, mut role_changes: watch::Receiver<()>) {
        let mut turn_began = None::<Instant>;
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
            // With a majority in contact, new entries renew the followers' leases for a part of the pause. And reads
            // work between the pauses, so these are rarer.
            let turn = match (has_quorum, self.is_quiet.load(Relaxed)) {
                (false, _) => self.limits.quiet(),
                (true, true) => 2 * self.limits.quiet(),
                (true, false) => 16 * self.limits.quiet(),
            };
            if !raft.is_leader() || has_quorum && !blocks {
                self.is_quiet.store(false, Relaxed);
                turn_began = None;
            } else if turn_began.is_none_or(|began| began.elapsed() >= turn) {
                self.is_quiet.fetch_not(Relaxed);
                turn_began = Some(Instant::now());
            }
            if raft.is_leader() && raft.trigger().heartbeat().await.is_err() {
                return; // The group has stopped.
            }
        }
    }
}

/// Returns the `voters` with the shortest `delay` that are a majority together with the leader `own`. Those whose delay
/// is unknown come last.
fn quickest(
    voters: &BTreeSet<DiskId>,
    own: DiskId,
    delay: impl Fn(DiskId) -> Option<Duration>,
) -> impl Iterator<Item = DiskId> {
    let mut others: Vec<DiskId> = voters.iter().copied().filter(|disk| *disk != own).collect();
    others.sort_by_cached_key(|disk| delay(*disk).unwrap_or(Duration::MAX));
    others.into_iter().take(voters.len() / 2 + usize::from(!voters.contains(&own)))
}

/// Returns the shortest silence that a majority of each group of voters doesn't exceed.
fn majority_silence(groups: &[BTreeSet<DiskId>], silence: impl Fn(DiskId) -> Duration) -> Duration {
    let of_group = |voters: &BTreeSet<DiskId>| {
        let mut silences: Vec<Duration> = voters.iter().copied().map(&silence).collect();
        silences.sort_unstable();
        silences.get(silences.len() / 2).copied()
    };
    groups.iter().filter_map(of_group).max().unwrap_or_default()
}

/// Sends the heartbeats of one term to one follower, until it is dropped.
pub(super) struct HeartbeatSender {
    follower: Arc<Follower>,
    task: AbortHandle,
    /// When the follower was last out of contact, if it was logged as silent.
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

    /// Sends a heartbeat, and returns the answer for openraft.
    pub(super) fn send(
        &mut self,
        to: &Destination,
        heartbeat: Append,
    ) -> Result<StreamAppendResult<TypeConfig>, TransportError> {
        let (Followers { limits, is_quiet, .. }, previous) = (&to.links.followers, heartbeat.prev_log_id);
        let refusal = self.follower.contact().refusal.take();
        match refusal {
            // openraft would apply the conflict to the entry that the current heartbeat names.
            Some(StreamAppendError::Conflict(at)) if Some(at) != previous => {}
            Some(refusal) => return Ok(Err(refusal)),
            None => {}
        }
        let contact = self.follower.contact().check(limits.contact(limits.round_trip(to.disk())));
        self.log(&to.address.node, contact.as_ref().err());
        if is_quiet.load(Relaxed) {
            return Err(TransportError::Unreachable("no majority answers".into()));
        }
        self.follower.send(|last| *last = Some(heartbeat));
        contact.map(|()| Ok(previous))
    }

    fn log(&mut self, node: &str, error: Option<&TransportError>) {
        // A new member refuses heartbeats until the answer to its join has reached it.
        if let Some(error) = error.filter(|_| self.started_at.elapsed() > UNLOGGED_START) {
            if self.logged_silent.replace(Instant::now()).is_none() {
                tracing::warn!(node, %error, "doesn't answer");
            }
        } else if self.logged_silent.take_if(|last| last.elapsed() > STEADY).is_some() {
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

    /// Opens a stream whenever a heartbeat is to be sent and none is open.
    async fn keep_stream(self: Arc<Self>, to: Destination) {
        let mut wanted = self.heartbeat.subscribe();
        wanted.mark_changed();
        while wanted.changed().await.is_ok() {
            let Some(term) = wanted.borrow().as_ref().map(|heartbeat| heartbeat.vote.leader_id.term) else { continue };
            let ended = self.clone().run_stream(&to, term).await;
            wanted.mark_unchanged();
            {
                let mut contact = self.contact();
                contact.unanswered.clear();
                (contact.refusal, contact.failure) = match ended {
                    Ok(refusal) => (Some(refusal.clone()), Some(TransportError::Refused(refusal.to_string()))),
                    Err(failure) => (None, Some(failure)),
                };
            }
            sleep(RETRY).await;
        }
    }

    /// Sends heartbeats and records their answers, until the follower refuses one or the stream fails.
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
            follower.contact().unanswered.push_back((Instant::now(), confirmations.reads()));
            Some((encoding::frame(heartbeat), (follower, wanted, confirmations)))
        });
        let lane = if is_planted("heartbeat-behind-entries") { Lane::Bulk } else { Lane::Control };
        let mut answers = to.channel()?.append(to.links.envelope, lane, requests).await?;
        while let Some(answer) = answers.next().await {
            if let Err(refusal) = transport::decode::<StreamAppendResult<TypeConfig>>(&answer?)? {
                return Ok(refusal);
            }
            if let Some(reads) = self.contact().record_answer() {
                to.links.confirmations.answered(to.disk(), term, reads);
            }
        }
        Err(TransportError::Unreachable("the peer closed the stream".into()))
    }

    /// Returns when the next heartbeat may be sent, unless that is now.
    fn next_send(&self) -> Option<Instant> {
        let unanswered = &self.contact().unanswered;
        let gap = Duration::from_millis((unanswered.len() / UNANSWERED_PER_MS) as u64);
        Some(unanswered.back()?.0 + gap).filter(|at| *at > Instant::now())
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
            follower.contact().unanswered.push_back((Instant::now(), reads));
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
