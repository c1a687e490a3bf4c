//! Handlers for the Raft RPCs from other replicas. [`network`](super::network) is the sending side.

use std::{
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    alias::SnapshotOf,
    async_runtime::watch::WatchReceiver as _,
    raft::{AppendEntriesRequest, SnapshotResponse},
};
use replicator_types::{Position, codec};

use super::{
    Majority, answering, encoding,
    state_machine::snapshot_meta,
    types::{self, RaftRequest, TypeConfig, Vote, members},
};
use crate::{
    Member, PeerMessageError,
    steward::StewardHandle,
    transport::{AppendSender, Frame},
};

/// Polling interval while the log is blocked on a full disk.
const DISK_FULL_POLL: Duration = Duration::from_millis(50);

impl Majority {
    /// Handles a stream of AppendEntries requests from the leader. Returns the stream of responses and progress notes.
    pub fn on_append(
        &self,
        sender: AppendSender,
        requests: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<Frame, PeerMessageError>> {
        let open = Arc::new(());
        self.links.elections.listen_to(&sender);
        let state = (requests, self.log.clone(), Arc::downgrade(&open));
        let requests = stream::unfold(state, async |(mut requests, log, asked)| {
            // A malformed message ends the stream. The leader then reconnects, and probes where this log ends.
            let append = read_append(&requests.next().await?);
            let append = append.inspect_err(|error| tracing::warn!(%error, "dropped a replication stream")).ok()?;
            // Apply backpressure while the disk is full, or the log would fail at its memory limit. Stop waiting once
            // the response stream is dropped, as when the leader times out and reconnects.
            while !append.entries.is_empty() && log.is_stalled() {
                asked.upgrade()?;
                tokio::time::sleep(DISK_FULL_POLL).await;
            }
            Some((append, (requests, log, asked)))
        });
        let (log, voted) = (self.log.clone(), self.links.elections.voted.clone());
        let answers = answering::answer(self.raft.clone(), log.clone(), voted, requests.boxed());
        let is_flushing = move || {
            let ends = log.ends();
            ends.durable != ends.last && !log.is_stalled()
        };
        let answers = sender.with_progress_notes(answers, is_flushing).map(move |answer| {
            let _asked = &open;
            match answer {
                Some(Ok(appended)) => Ok(Frame::new(appended)),
                Some(Err(fatal)) => Err(PeerMessageError::Stopped(fatal.to_string())),
                None => Ok(Frame::new(())),
            }
        });
        answers.boxed()
    }

    /// Handles an RPC from a peer's Raft group or steward
    /// ([`PeerChannel::strategy`](crate::transport::PeerChannel::strategy)).
    pub fn on_question(&self, question: Bytes) -> BoxFuture<'_, Result<Frame, PeerMessageError>> {
        async move {
            if StewardHandle::is_question(&question) {
                return self.steward.on_question(&question).await;
            }
            Ok(match codec::decode(&question)? {
                RaftRequest::PreVote(candidacy) => {
                    let request = candidacy.into_request(self.raft.server_metrics().borrow_watched().vote);
                    let mut answer = self.raft.pre_vote(request.clone()).await.map_err(stopped)?;
                    answer.vote_granted = answer.vote_granted
                        && self.links.elections.grant_pre_vote(&request, &answer, &self.links.limits);
                    // A replica that can't serve clients normally leaves elections to others. But this candidate's log
                    // is behind, so it may never get a quorum. Campaign now, so that the group gets a leader.
                    if request.last_log_id < answer.last_log_id && self.links.elections.is_unfit() {
                        self.raft.trigger().elect(true).await.map_err(stopped)?;
                    }
                    Frame::new(answer)
                }
                RaftRequest::Vote(candidacy) => {
                    let current = super::read_state(&self.raft, |state| *state.vote_ref()).await.map_err(stopped)?;
                    Frame::new(self.raft.vote(candidacy.into_request(current)).await.map_err(stopped)?)
                }
                RaftRequest::Transfer(request) => {
                    self.links.limits.reconnect_without_majority();
                    let answer = self.raft.handle_transfer_leader(request).await.map_err(stopped)?;
                    Frame::new(answer.map_err(stopped)?)
                }
                RaftRequest::ReserveLog(disk, after) => {
                    Frame::new(self.reserved_log.renew(disk, after, Instant::now()))
                }
                RaftRequest::Install(vote, at_least, membership) => {
                    Frame::new(self.install(vote, at_least, members(&membership)).await?)
                }
            })
        }
        .boxed()
    }

    /// Downloads and installs an image (a snapshot), because the leader has purged entries that this replica needs.
    async fn install(
        &self,
        vote: Vote,
        at_least: Position,
        members: Vec<Member>,
    ) -> Result<SnapshotResponse<TypeConfig>, PeerMessageError> {
        let images = self.images.as_ref().ok_or_else(|| PeerMessageError::Malformed("no images here".into()))?;
        self.introduced.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&members);
        let image = images.clone().get(at_least, members).await.map_err(stopped)?;
        // A current leader has no entries beyond its own term, and openraft would panic on such an image.
        if image.position.epoch.0 > vote.leader_id.term {
            return Err(PeerMessageError::Malformed("the image is of a later term than its leader".into()));
        }
        let snapshot = SnapshotOf::<TypeConfig, ()> { meta: snapshot_meta(&image)?, snapshot: () };
        self.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)
    }
}

fn read_append(request: &Bytes) -> Result<AppendEntriesRequest<TypeConfig>, PeerMessageError> {
    let append = encoding::decode(request)?;
    if types::is_valid_append(&append) {
        Ok(append)
    } else {
        Err(PeerMessageError::Malformed("entries with a gap, or a command without its kind byte".into()))
    }
}

fn stopped(error: impl std::error::Error) -> PeerMessageError {
    PeerMessageError::Stopped(error.to_string())
}
