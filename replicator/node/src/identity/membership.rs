//! Keeps the member list in `meta` up to date, and this node's own entry in the group's membership.
//!
//! The list may be outdated after a long downtime. Suppose that n4 remembers n1, n2 and n3, but n5 and n6 have replaced
//! n2 and n3. Then n4 requests the current membership from n1, persists it, and checks its data directory with those
//! voters instead. Only a node that is caught up and in contact with a primary returns its membership, so the list is
//! at most seconds old.

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_machine::Command;
use replicator_replication::Member;
use replicator_storage::{KnownMember, Meta, StorageError};
use replicator_types::{ClusterId, Lineage, SessionId};
use tokio::time::sleep;

use super::{NodeIdentity, explain_removal, joining::RETRY};
use crate::{
    folder::{blocking, known_member},
    replica::RunningReplica,
};

/// Limit on the records of former members in `meta`.
const FORMER_MAX: usize = 100;
/// Base timeout of the RPC that requests a peer's membership.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one attempt to commit a no-op.
const NO_OP_TIMEOUT: Duration = Duration::from_secs(15);

impl NodeIdentity {
    /// Persists each membership change in `meta` for the next start. Also repeats the join request while this node
    /// knows no members, awaits promotion to voter, or is listed with outdated addresses or placement. Returns when the
    /// group or the storage has failed.
    pub(crate) async fn remember_members(self: Arc<Self>, running: Arc<RunningReplica>) -> Option<()> {
        let mut view = running.strategy.view();
        loop {
            // Release the view's read lock before `as_member` takes it again, which could deadlock behind a writer.
            let members = view.borrow_and_update().members.clone();
            let join = self.as_member();
            let was_lone_voter = self.folder.dir.meta().is_lone_voter();
            self.store_members(&members).await.ok()?;
            if was_lone_voter && !self.folder.dir.meta().is_lone_voter() && join.chain {
                tokio::spawn(self.clone().outdate_lone_copies());
            }
            let own = members.iter().find(|member| member.disk == self.disk);
            let is_behind = own.is_some_and(|own| !own.voter && !own.never_votes() || join.differs_from(own));
            tokio::select! {
                changed = view.changed() => changed.ok()?,
                _ = self.ask_to_join(), if members.is_empty() || is_behind => {}
            }
        }
    }

    /// Commits a no-op to the application's log, to which a chain's membership changes add nothing. Peers could otherwise
    /// not tell this data directory from a copy in which this node is still the only voter.
    async fn outdate_lone_copies(self: Arc<Self>) {
        let no_op = || Command::KeepAlive { session: SessionId::default() };
        while self.requests.submit(no_op(), Instant::now() + NO_OP_TIMEOUT).await.is_err() {
            sleep(RETRY).await;
        }
    }

    /// Returns the membership to a restarting peer. `None` unless this node belongs to the cluster and lineage in
    /// `history`, is validated, is in contact with a primary, and is caught up.
    #[must_use]
    pub fn on_members(&self, history: (ClusterId, Lineage)) -> Option<Vec<Member>> {
        let running = self.replica.running().ok().filter(|running| running.envelope.history() == history)?;
        let health = &self.requests.health;
        (health.has_primary() && health.get().lag.is_none() && self.check_validated().is_ok())
            .then(|| running.members().to_vec())
    }

    /// Requests the current membership from all known addresses, and persists the first list received if it includes
    /// this replica. If it doesn't, returns instructions for the operator.
    pub(super) async fn learn_present_members(&self) -> Result<Option<String>, StorageError> {
        let history = self.folder.dir.meta().cluster;
        let ask = async |at: String| self.addresses.channel(&at).ok()?.members(history?, RPC_TIMEOUT).await.ok()?;
        let addresses = self.addresses.all().chain(self.config.join.as_ref().map(ToString::to_string));
        let answers = addresses.map(ask).collect::<FuturesUnordered<_>>();
        let members = answers.filter_map(std::future::ready).next().await.unwrap_or_default();
        if !members.is_empty() && members.iter().all(|member| member.disk != self.disk) {
            return Ok(Some(explain_removal(self.disk)));
        }
        self.store_members(&members).await.map(|()| None)
    }

    /// Persists `members` in `meta`, unless the list is empty or unchanged.
    async fn store_members(&self, members: &[Member]) -> Result<(), StorageError> {
        let members: Vec<_> = members.iter().map(known_member).collect();
        if !members.is_empty() && self.folder.dir.meta().members != members {
            self.store(move |meta| set_members(meta, &members)).await?;
            self.addresses.on_new_members();
        }
        Ok(())
    }

    /// Durably updates `meta`, waiting while the disk is full. Any error is reported as fatal.
    pub(super) async fn store(&self, change: impl Fn(&mut Meta) + Send + 'static) -> Result<(), StorageError> {
        let folder = self.folder.clone();
        blocking(move || folder.update_promises_when_possible(change)).await
    }
}

/// Replaces the members in `meta`. Keeps the records of the [`FORMER_MAX`] former members with the longest logs, because
/// a stale copy of a removed replica may still consider itself the leader.
fn set_members(meta: &mut Meta, members: &[KnownMember]) {
    meta.members = members.to_vec();
    let mut former = Vec::from_iter(meta.peers.clone().into_iter().filter(|(disk, _)| !meta.has_member(*disk)));
    former.sort_by_key(|(disk, known)| Reverse((*disk == meta.disk, known.durable)));
    for (disk, _) in former.iter().skip(FORMER_MAX) {
        meta.peers.remove(disk);
    }
}

#[cfg(test)]
mod tests {
    use replicator_storage::KnownDisk;
    use replicator_types::{DiskId, Incarnation, LogIndex};

    use super::*;

    #[test]
    fn only_the_oldest_of_many_former_members_are_forgotten() {
        let known = |disk| (DiskId(disk), KnownDisk { incarnation: Incarnation(3), start: 1, durable: LogIndex(disk) });
        let member = KnownMember { node: "n1".into(), disk: DiskId(1), peer_address: String::new(), voter: true };
        let mut meta = Meta::default();
        meta.peers = (1..=103).map(known).collect();
        set_members(&mut meta, &[member]);
        assert!(meta.peers.into_keys().eq([1].into_iter().chain(4..=103).map(DiskId)));
    }
}
