//! Requests membership for this node, keeps its membership entry up to date, and persists the member list.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use replicator_replication::{
    GroupView, Member, Placement,
    transport::{Hello, Join, JoinAnswer, TransportError},
};
use replicator_storage::{KnownMember, Meta, StorageError};
use replicator_types::{ClusterId, DiskId, Lineage, LogIndex};

use super::NodeIdentity;
use crate::{
    config::Mode,
    folder::{blocking, known_member},
    replica::RunningReplica,
};

/// Delay before each round of join requests.
const RETRY: Duration = Duration::from_millis(300);
/// Base timeout of a `Join` RPC, which includes a commit. After a timeout, the membership change continues, and a retry
/// finds it complete.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval at which a node with `prefer_primary` polls whether the cluster's feature level supports that setting.
const LEVEL_PERIOD: Duration = Duration::from_secs(1);

/// Why a node wasn't admitted as a member.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// No primary has responded.
    #[error("no primary answers")]
    NoPrimary,
    /// A cluster rejected the node, or nobody responds at the `--join` address.
    #[error("{0}")]
    Refused(String),
}

impl NodeIdentity {
    /// Builds this node's join request from its current configuration.
    fn as_member(&self) -> Join {
        Join {
            node: self.config.name.to_string(),
            disk: self.disk,
            client_address: self.config.client_address.advertised().to_owned(),
            peer_address: self.config.peer_address.advertised().to_owned(),
            witness: self.config.witness,
            chain: self.config.mode == Mode::Chain,
            invited: self.config.join.is_some() && !self.was_added(),
            placement: self.placement(),
        }
    }

    /// Returns true if this replica has been a member: it is running, or has persisted a vote, which also happens on
    /// hearing from a leader. If the membership no longer lists it, it was removed or replaced.
    fn was_added(&self) -> bool {
        self.replica.running().is_ok() || self.folder.dir.meta().vote.is_some()
    }

    /// Sends `join` to `address`. Returns `None` without sending it if the peer reports that this former member was
    /// replaced. Otherwise this replica would displace its replacement as soon as that is down for a few seconds.
    async fn send_join(&self, address: &str, join: &Join) -> Result<Option<JoinAnswer>, TransportError> {
        let channel = self.addresses.channel(address)?;
        // Claim an empty log, because a peer with a shorter log never reports a replacement, and a witness has no
        // application log.
        let hello = Hello { last_log_index: LogIndex(0), ..self.hello() };
        if join.disk == self.disk && self.was_added() && channel.hello(&hello, RPC_TIMEOUT).await?.replaced {
            return Ok(None);
        }
        channel.join(join, RPC_TIMEOUT).await.map(Some)
    }

    /// Returns the placement to request. Falls back from the configured placement to `Ordinary` if a voter would lose
    /// its vote, or the cluster's feature level doesn't support a preferred primary.
    fn placement(&self) -> Placement {
        let members = self.replica.running().map(|running| running.members()).unwrap_or_default();
        let own = members.iter().find(|member| member.disk == self.disk);
        // After a restart, the membership is known before the replay of the log has restored the feature level.
        let has_level =
            own.is_some_and(Member::is_preferred) || self.requests.applied().borrow().level >= Placement::LEVEL;
        match self.config.placement {
            Placement::NeverVotes if own.is_some_and(|own| own.voter) => Placement::Ordinary,
            Placement::Preferred if !has_level => Placement::Ordinary,
            placement => placement,
        }
    }

    /// Returns true if the node at `address` runs a program too old to decode a join request with a placement.
    async fn predates_placement(&self, address: &str) -> bool {
        let Ok(channel) = self.addresses.channel(address) else { return false };
        channel.feature_level(None, RETRY).await.is_ok_and(|level| level < Placement::LEVEL)
    }

    /// Waits for [`RETRY`], and then requests membership for this node. Returns the cluster and lineage that admitted
    /// it.
    pub(crate) async fn ask_to_join(&self) -> Result<(ClusterId, Lineage), AdmissionError> {
        tokio::time::sleep(RETRY).await;
        self.request_admission(&self.as_member()).await
    }

    /// Asks a leader that runs release 0.6 to add `member`, by sending the request that `member` would send with
    /// `--join`.
    ///
    /// # Errors
    /// If the cluster rejects `member`, or no primary responds.
    pub async fn invite(&self, member: &Member) -> Result<(), AdmissionError> {
        self.request_admission(&Join::inviting(member, self.config.mode == Mode::Chain)).await.map(drop)
    }

    /// Submits `join` locally, then to each known peer and the `--join` address, until a cluster accepts it. Follows
    /// one redirect to the primary per peer. Returns the accepting cluster and lineage.
    async fn request_admission(&self, join: &Join) -> Result<(ClusterId, Lineage), AdmissionError> {
        let is_primary = self.replica.running().is_ok_and(|running| running.is_primary());
        let mut why = match self.on_join(join.clone()).await {
            JoinAnswer { cluster: Some(cluster), accepted: true, .. } => return Ok(cluster),
            JoinAnswer { primary_peer_address: None, detail, .. }
                if is_primary && detail != JoinAnswer::NOT_PRIMARY =>
            {
                Some(detail)
            }
            _ => None,
        };
        let others = self.addresses.others();
        let known = others.values().map(|other| other.address().to_owned());
        let invites = self.config.join.as_ref().map(ToString::to_string);
        for mut address in known.chain(invites.clone()) {
            for _hop in 0..2 {
                let answer = match self.send_join(&address, join).await {
                    Ok(Some(answer)) => answer,
                    Ok(None) => {
                        why = Some(self.replaced().to_string());
                        break; // The next peer may know a newer membership.
                    }
                    Err(error) => {
                        if join.placement == Placement::NeverVotes && self.predates_placement(&address).await {
                            why = Some(explain_low_level("votes = false"));
                        } else if invites.as_ref() == Some(&address) && why.is_none() {
                            why = Some(format!("{address} doesn't answer as a member's peer address does: {error}"));
                        }
                        break;
                    }
                };
                match (answer.cluster, answer.accepted, answer.primary_peer_address) {
                    (Some(cluster), true, _) => return Ok(cluster),
                    (Some(_), false, Some(primary)) => address = primary,
                    (Some((cluster, _)), false, None) if answer.detail != JoinAnswer::NOT_PRIMARY => {
                        why = Some(format!("cluster {cluster} doesn't let this disk in: {}", answer.detail));
                        break;
                    }
                    _ => break,
                }
            }
        }
        Err(why.map_or(AdmissionError::NoPrimary, AdmissionError::Refused))
    }

    /// Persists each membership change in `meta` for the next start, and drops the records of removed replicas. Also
    /// repeats the join request while this node knows no members, awaits promotion to voter, or is listed with outdated
    /// addresses or placement.
    pub(crate) async fn remember_members(self: Arc<Self>, running: Arc<RunningReplica>) {
        let (mut view, mut logged) = (running.strategy.view(), String::new());
        loop {
            let now: GroupView = view.borrow_and_update().clone();
            let members: Vec<KnownMember> = now.members.iter().map(known_member).collect();
            if !members.is_empty() && self.folder.dir.meta().members != members {
                if self.store(move |meta| meta.members.clone_from(&members)).await.is_err() {
                    return;
                }
                self.addresses.members_changed();
            }
            let join = self.as_member();
            let is_member = |disk: &DiskId| now.members.iter().any(|member| member.disk == *disk);
            let has_former = !now.members.is_empty() && !self.folder.dir.meta().peers.keys().all(is_member);
            let committed = async {
                tokio::time::sleep(RETRY).await;
                running.strategy.group().committed_members().await
            };
            let is_behind = |member: &Member| {
                let is_learner = !member.voter && !member.never_votes();
                member.disk == self.disk && (is_learner || join.differs_from(member))
            };
            let awaits_level = self.config.placement == Placement::Preferred && join.placement != Placement::Preferred;
            tokio::select! {
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                asked = self.ask_to_join(), if now.members.is_empty() || now.members.iter().any(is_behind) => {
                    if let Err(AdmissionError::Refused(why)) = asked && why != logged {
                        tracing::warn!(why, "this node isn't accepted as a member");
                        logged = why;
                    }
                }
                () = tokio::time::sleep(LEVEL_PERIOD), if awaits_level && !now.members.iter().any(is_behind) => {}
                committed = committed, if has_former => {
                    if self.store(move |meta| forget_others(meta, &committed)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Durably updates `meta`, waiting while the disk is full. Any error is reported as fatal.
    pub(super) async fn store(&self, change: impl Fn(&mut Meta) + Send + 'static) -> Result<(), StorageError> {
        let folder = self.folder.clone();
        blocking(move || folder.update_promises_when_possible(change)).await
    }
}

/// Explains that the cluster's feature level is too low for the placement option `setting`.
pub(crate) fn explain_low_level(setting: &str) -> String {
    format!(
        "`{setting}` needs feature level {}: upgrade all nodes, and end a held upgrade with \
         `replicator upgrade --finish`",
        Placement::LEVEL
    )
}

/// Drops the peer records of replicas that are in neither `meta.members` nor the `committed` membership. The records
/// serve to detect stale copies, which are harmless for former members: these have no vote, and receive all entries
/// anew if they rejoin. An uncommitted removal may be rolled back, so it doesn't suffice.
fn forget_others(meta: &mut Meta, committed: &BTreeSet<DiskId>) {
    let Meta { peers, members, .. } = meta;
    peers.retain(|disk, _| committed.contains(disk) || members.iter().any(|member| member.disk == *disk));
}

#[cfg(test)]
mod tests {
    use replicator_storage::KnownDisk;
    use replicator_types::{Incarnation, LogIndex};

    use super::*;

    #[test]
    fn only_disks_that_have_left_for_good_are_forgotten() {
        let memory = KnownDisk { incarnation: Incarnation(3), start: 1, durable: LogIndex(9) };
        let member = KnownMember { node: "n2".into(), disk: DiskId(2), peer_address: String::new(), voter: true };
        let mut meta = Meta::default();
        meta.peers = [2, 3, 4].map(|disk| (DiskId(disk), memory)).into();
        meta.members = vec![member];
        forget_others(&mut meta, &BTreeSet::from([DiskId(1), DiskId(3)]));
        assert_eq!(meta.peers.into_keys().collect::<Vec<_>>(), [DiskId(2), DiskId(3)]);
    }
}
