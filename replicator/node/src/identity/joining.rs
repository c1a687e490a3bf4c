//! Adds this disk to the cluster's members, or updates its addresses, and stores who the members are.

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

/// How long a node waits before it asks again to be accepted as a member.
const RETRY: Duration = Duration::from_millis(300);
/// How long a peer may work on a request to join, which includes a commit. The change goes on, and the next request
/// finds it done.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// How often a preferred node looks whether the cluster has the feature level for that. A period.
const LEVEL_PERIOD: Duration = Duration::from_secs(1);

/// Why a disk wasn't accepted as a member.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// No primary of a cluster has answered.
    #[error("no primary answers")]
    NoPrimary,
    /// A cluster refuses the disk, or nobody answers at the address given by `--join`.
    #[error("{0}")]
    Refused(String),
}

impl NodeIdentity {
    /// Returns a request to join, with this disk's current configuration.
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

    /// Whether this disk was a member: it has heard a leader, or was let in since the node's start. If it no longer is
    /// one, it was removed or replaced.
    fn was_added(&self) -> bool {
        self.replica.running().is_ok() || self.folder.dir.meta().vote.is_some()
    }

    /// Sends a request to join. Returns None instead if this disk was a member, and the peer lists another disk under its
    /// name: the request would replace that one as soon as it is down for some seconds.
    async fn send_join(&self, address: &str, join: &Join) -> Result<Option<JoinAnswer>, TransportError> {
        let channel = self.addresses.channel(address)?;
        // A peer with a shorter log would withhold its verdict, and a witness has no log.
        let hello = Hello { last_log_index: LogIndex(0), ..self.hello() };
        if join.disk == self.disk && self.was_added() && channel.hello(&hello, ANSWER_MAX).await?.replaced {
            return Ok(None);
        }
        channel.join(join, ANSWER_MAX).await.map(Some)
    }

    /// Returns the configured placement, as far as this disk can have it now.
    fn placement(&self) -> Placement {
        let members = self.replica.running().map(|running| running.members()).unwrap_or_default();
        let own = members.iter().find(|member| member.disk == self.disk);
        // After a start, the membership is known before the machine has reached the cluster's level again.
        let has_level =
            own.is_some_and(Member::is_preferred) || self.requests.applied().borrow().level >= Placement::LEVEL;
        match self.config.placement {
            Placement::NeverVotes if own.is_some_and(|own| own.voter) => Placement::Ordinary,
            Placement::Preferred if !has_level => Placement::Ordinary,
            placement => placement,
        }
    }

    /// Whether the node at `address` runs a program that can't decode a request with a placement.
    async fn predates_placement(&self, address: &str) -> bool {
        let Ok(channel) = self.addresses.channel(address) else { return false };
        channel.feature_level(None, RETRY).await.is_ok_and(|level| level < Placement::LEVEL)
    }

    /// Waits a moment, and then asks the other nodes to accept this disk as a member.
    pub(crate) async fn ask_to_join(&self) -> Result<(ClusterId, Lineage), AdmissionError> {
        tokio::time::sleep(RETRY).await;
        self.request_admission(&self.as_member()).await
    }

    /// Asks a leader of release 0.6 to add another disk, as that disk would with `--join`.
    ///
    /// # Errors
    /// If the cluster refuses the disk, or its primary doesn't answer.
    pub async fn invite(&self, member: &Member) -> Result<(), AdmissionError> {
        self.request_admission(&Join::inviting(member, self.config.mode == Mode::Chain)).await.map(drop)
    }

    /// Asks this node and then every other known node, each once, to accept a disk as a member. Returns the cluster
    /// that accepts it.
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
                        break; // The next peer may know newer members.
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

    /// Stores the cluster's members in `meta` for the next start, whenever they change, and forgets the disks that have
    /// left. Asks the cluster to accept this disk as long as it waits for a vote, or the cluster lists other addresses
    /// or another placement than it has now.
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

    /// Changes `meta`, and waits while the disk is full. After an error the process ends.
    pub(super) async fn store(&self, change: impl Fn(&mut Meta) + Send + 'static) -> Result<(), StorageError> {
        let folder = self.folder.clone();
        blocking(move || folder.update_promises_when_possible(change)).await
    }
}

/// Explains that the cluster's feature level is too low for a `setting` of the placement.
pub(crate) fn explain_low_level(setting: &str) -> String {
    format!(
        "`{setting}` needs feature level {}: upgrade all nodes, and end a held upgrade with \
         `replicator upgrade --finish`",
        Placement::LEVEL
    )
}

/// Drops what `meta` remembers of disks that are neither known nor `committed` members. What it remembers of members
/// reveals old copies of their folders, and those of former members don't count: they have no vote, and if they join
/// again, they get all entries anew. A removal that isn't committed may be undone, so its disk must not be forgotten.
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
