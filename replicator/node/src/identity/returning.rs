//! Rediscovers the cluster if its members were replaced while this node was down.
//!
//! A starting node needs responses from a majority of the voters that it remembers. Suppose that n4 remembers n1, n2
//! and n3, but n5 and n6 have replaced n2 and n3. Then n4 requests the current membership from n1, persists it, and
//! checks with those voters instead. Only a node that is caught up and in contact with a primary returns its
//! membership, so the list is at most seconds old.

use std::{sync::PoisonError, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_replication::{Member, transport::Hello};
use replicator_types::{ClusterId, Lineage};

use super::NodeIdentity;
use crate::folder::{StartError, known_member};

/// Base timeout of the RPC that requests a peer's membership.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeIdentity {
    /// Returns the membership to a restarting peer. `None` unless this node belongs to the cluster and lineage in
    /// `history`, is in contact with a primary, and is caught up.
    #[must_use]
    pub fn on_members(&self, history: (ClusterId, Lineage)) -> Option<Vec<Member>> {
        let running = self.replica.running().ok().filter(|running| running.envelope.history() == history)?;
        let health = self.requests.health.get();
        (health.confirmed && health.lag.is_none()).then(|| running.members().to_vec())
    }

    /// Remembers the address of an unknown peer that claims to be in this cluster, as a possible source of the current
    /// membership.
    pub(super) fn remember_stranger(&self, hello: &Hello) {
        *self.stranger.lock().unwrap_or_else(PoisonError::into_inner) = Some(hello.peer_address.clone());
    }

    /// Requests the current membership from all known addresses, and persists the first list received if it includes
    /// this replica. If it doesn't, returns instructions for the operator.
    pub(super) async fn learn_present_members(&self) -> Result<Option<String>, StartError> {
        let Some(history) = self.folder.dir.meta().cluster else { return Ok(None) };
        let known = self.addresses.others().into_values().flat_map(|other| other.addresses);
        let stranger = self.stranger.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let addresses = known.chain(stranger).chain(self.config.join.as_ref().map(ToString::to_string));
        let ask =
            async |address: String| self.addresses.channel(&address).ok()?.members(history, RPC_TIMEOUT).await.ok()?;
        let mut answers: FuturesUnordered<_> = addresses.map(ask).collect();
        while let Some(answer) = answers.next().await {
            let Some(members) = answer else { continue };
            if members.iter().all(|member| member.disk != self.disk) {
                return Ok(Some(format!(
                    "the cluster runs, but disk {} is no longer a member. Stop this node, or start it with --rejoin and --join to be a new one",
                    self.disk
                )));
            }
            let members: Vec<_> = members.iter().map(known_member).collect();
            if members != self.folder.dir.meta().members {
                tracing::info!("the members have changed while this node was down");
                self.store(move |meta| meta.members.clone_from(&members)).await?;
            }
            break;
        }
        Ok(None)
    }
}
