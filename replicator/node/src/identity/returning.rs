//! Finds the cluster again if its members were replaced while this node was down.
//!
//! A starting node needs answers from a majority of the voters that it remembers. Suppose that n4 knows n1, n2 and n3,
//! and that n5 and n6 have replaced the last two. Then n4 asks n1 for the present members, stores them, and goes on with
//! these. Only a node that is in touch with a primary and keeps up answers, so its list is at most seconds old.

use std::{sync::PoisonError, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_replication::{Member, transport::Hello};
use replicator_types::{ClusterId, Lineage};

use super::NodeIdentity;
use crate::folder::{StartError, known_member};

/// How long a peer may work on its list of the members.
const ANSWER_MAX: Duration = Duration::from_secs(1);

impl NodeIdentity {
    /// Returns the members for a peer of this `history`. None unless this node is in touch, and keeps up.
    #[must_use]
    pub fn on_members(&self, history: (ClusterId, Lineage)) -> Option<Vec<Member>> {
        let running = self.replica.running().ok().filter(|running| running.envelope.history() == history)?;
        let health = self.requests.health.get();
        (health.confirmed && health.lag.is_none()).then(|| running.members().to_vec())
    }

    /// Keeps the address of a peer that this node doesn't know, but that greets it as a member of its cluster.
    pub(super) fn remember_stranger(&self, hello: &Hello) {
        *self.stranger.lock().unwrap_or_else(PoisonError::into_inner) = Some(hello.peer_address.clone());
    }

    /// Asks all nodes that this one has heard of for the present members, and stores them if this disk is among them.
    /// Otherwise returns what the operator must do.
    pub(super) async fn learn_present_members(&self) -> Result<Option<String>, StartError> {
        let Some(history) = self.folder.dir.meta().cluster else { return Ok(None) };
        let known = self.addresses.others().into_values().flat_map(|other| other.addresses);
        let stranger = self.stranger.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let addresses = known.chain(stranger).chain(self.config.join.as_ref().map(ToString::to_string));
        let ask =
            async |address: String| self.addresses.channel(&address).ok()?.members(history, ANSWER_MAX).await.ok()?;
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
