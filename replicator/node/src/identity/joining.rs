//! Both ends of the `Join` RPC, by which a node becomes a member, gets its vote, or updates its addresses.
//!
//! A node always sends the request itself, so the request has the node's real settings. Only an *invited* node may add
//! a new name to the cluster: it has `join` in its configuration, or `member add` has sent it an `Invite` RPC.

use std::time::Duration;

use replicator_replication::{
    Member, Placement, steward,
    transport::{Hello, Invitation, Join, JoinAnswer, TransportError},
};
use replicator_types::LogIndex;

use super::NodeIdentity;
use crate::{
    config::{CHAIN_NEEDS_VOTES, Mode},
    replica::{ReplicaState, RunningReplica},
};

/// Delay before each round of join requests.
pub(super) const RETRY: Duration = Duration::from_millis(300);
/// Base timeout of a `Join` RPC, which includes a commit. After a timeout, the membership change continues,
/// and a retry finds it complete.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// Base timeout of the RPC that requests a peer's supported feature level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeIdentity {
    /// Builds this node's join request from its current configuration.
    pub(super) fn as_member(&self) -> Join {
        // A voter keeps its vote, even if it is configured without one.
        let own = self.replica.running().ok().and_then(|running| running.member(self.disk));
        let placement = match self.config.placement {
            Placement::NeverVotes if own.is_some_and(|own| own.voter) => Placement::Ordinary,
            placement => placement,
        };
        Join {
            node: self.config.name.to_string(),
            disk: self.disk,
            client_address: self.config.client_address.advertised().to_owned(),
            peer_address: self.config.peer_address.advertised().to_owned(),
            witness: self.config.witness,
            chain: self.config.mode == Mode::Chain,
            invited: self.config.join.is_some() && !self.was_added(),
            placement,
        }
    }

    /// Returns true if this replica has been a member: it is running, or has persisted a vote, which also happens on
    /// hearing from a leader. If the membership no longer lists it, it was removed or replaced.
    fn was_added(&self) -> bool {
        self.replica.running().is_ok() || self.folder.dir.meta().vote.is_some()
    }

    /// Waits for [`RETRY`], requests membership for this node, and publishes the response for `status`.
    pub(crate) async fn ask_to_join(&self) -> JoinAnswer {
        tokio::time::sleep(RETRY).await;
        let answer =
            self.request_admission(&self.as_member(), self.config.join.as_ref().map(ToString::to_string)).await;
        self.replica.set_join_answer(&answer);
        answer
    }

    /// Tells the running node `member` to join this node's cluster, and returns the cluster's response to its request.
    pub async fn invite(&self, running: &RunningReplica, mut member: Member) -> JoinAnswer {
        member.peer_address = self.addresses.of_newcomer(&member);
        let (join, history) = (Join::inviting(&member, self.config.mode == Mode::Chain), running.envelope.history());
        let sponsor = running.member(self.disk).map(|own| own.peer_address);
        let invitation = Invitation { history, member, sponsor };
        if let Err(why) = self.check_settings(&join, running.member(join.disk).is_some()).await {
            return JoinAnswer { cluster: Some(history), ..JoinAnswer::failed(why) };
        }
        match async { self.addresses.channel(&join.peer_address)?.invite(invitation, 2 * RPC_TIMEOUT).await }.await {
            Ok(answer) => answer,
            Err(TransportError::Refused(why)) => {
                let detail = format!(
                    "{} has rejected the invitation: {why}. Check that it runs the same program as the other nodes",
                    join.node
                );
                JoinAnswer { cluster: Some(history), detail, ..JoinAnswer::default() }
            }
            Err(error) => JoinAnswer::failed(self.explain_unreachable(&join, &error)),
        }
    }

    /// Handles a member's invitation, which acts like `--join` for one request.
    pub async fn on_invite(&self, Invitation { history, member, sponsor }: Invitation) -> JoinAnswer {
        let Member { node, disk, client_address, peer_address, .. } = member;
        let reject = |detail| JoinAnswer { cluster: Some(history), detail, ..JoinAnswer::default() };
        if disk != self.disk {
            return reject(format!("{peer_address}, the peer address of {node}, leads to another node"));
        }
        if !matches!(self.replica.stage(), ReplicaState::Blank(_)) && self.folder.dir.meta().cluster != Some(history) {
            return reject(format!("{node} belongs to another cluster or lineage: start it with --rejoin"));
        }
        // The invitation has addresses at which this node was reached, even if it is configured with 0.0.0.0.
        self.request_admission(&Join { client_address, peer_address, invited: true, ..self.as_member() }, sponsor).await
    }

    /// Submits `join` locally, to the member at `sponsor`, and to each known peer, until a cluster accepts it. Follows
    /// one redirect to the leader each time. Otherwise returns a cluster's rejection, or why `sponsor` gave none.
    async fn request_admission(&self, join: &Join, sponsor: Option<String>) -> JoinAnswer {
        let mut result = JoinAnswer::failed(JoinAnswer::NOT_PRIMARY);
        for address in [None].into_iter().chain(sponsor.iter().cloned().chain(self.addresses.all()).map(Some)) {
            let mut answer = match &address {
                Some(address) => self.send_join(address, join).await,
                None => self.on_join(join.clone()).await,
            };
            if let Some(leader) = answer.primary_peer_address.take() {
                answer = self.send_join(&leader, join).await;
            }
            if answer.accepted {
                return answer;
            }
            if answer.is_decided() || address.is_some() && address == sponsor && !result.is_decided() {
                result = answer;
            }
        }
        result
    }

    /// Sends `join` to `address`, unless the peer there reports that this node is a stale copy, or was replaced. A copy
    /// would take over the original's address, and a former member would displace its replacement once that is down.
    async fn send_join(&self, address: &str, join: &Join) -> JoinAnswer {
        let sending = async {
            let channel = self.addresses.channel(address)?;
            if self.check_validated().is_err() {
                self.validate(&[channel.hello(&self.hello(), RPC_TIMEOUT).await?], false).await;
            }
            // Claim an empty log, because a peer with a shorter log never reports a replacement, and a witness has no
            // application log.
            let probe = Hello { last_log_index: LogIndex(0), ..self.probe() };
            if self.was_added() && channel.hello(&probe, RPC_TIMEOUT).await?.replaced {
                return Ok(JoinAnswer { cluster: probe.cluster, ..JoinAnswer::failed(self.replaced()) });
            }
            channel.join(join, RPC_TIMEOUT).await
        };
        sending.await.unwrap_or_else(|error: TransportError| {
            let node = &join.node;
            JoinAnswer::failed(format!("for {node}, {address} doesn't answer as a member's peer address does: {error}"))
        })
    }

    /// Handles a node's request to become a member, or to update its addresses or placement in the membership.
    pub async fn on_join(&self, join: Join) -> JoinAnswer {
        let Ok(running) = self.replica.running() else {
            return JoinAnswer::failed(format!("{} takes no part in a cluster yet", self.config.name));
        };
        let is_member = running.member(join.disk).is_some();
        if is_member {
            self.addresses.on_caller(&join.node, &join.peer_address, false);
        }
        let answer = match self.check_settings(&join, is_member).await {
            Ok(()) => steward::on_join(&*running.strategy, join).await,
            Err(why) => JoinAnswer::failed(why),
        };
        JoinAnswer { cluster: Some(running.envelope.history()), ..answer }
    }

    /// Checks that the joining node's mode and placement suit this cluster. A node that is no member yet must also be
    /// reachable, and its program must support the cluster's feature level.
    async fn check_settings(&self, join: &Join, is_member: bool) -> Result<(), String> {
        let (mode, never_votes) = (self.config.mode, join.placement == Placement::NeverVotes);
        if join.chain != (mode == Mode::Chain) {
            return Err(format!("the cluster replicates by {mode}: its node needs mode = \"{mode}\""));
        } else if never_votes && join.chain {
            return Err(CHAIN_NEEDS_VOTES.to_owned());
        } else if is_member || join.peer_address.is_empty() {
            return Ok(());
        }
        let level = self.requests.applied().borrow().level.max(self.config.level_floor);
        match self.level_at(&join.peer_address).await.map_err(|error| self.explain_unreachable(join, &error))? {
            known if known < level => Err(format!(
                "the cluster has feature level {level}, and the program of {} knows levels up to {known}; start it with the program that the other nodes run",
                join.node
            )),
            _ => Ok(()),
        }
    }

    /// Requests the highest feature level that the program at `address` supports.
    async fn level_at(&self, address: &str) -> Result<u8, TransportError> {
        self.addresses.channel(address)?.feature_level(None, LEVEL_TIMEOUT).await
    }

    fn explain_unreachable(&self, Join { node, peer_address, .. }: &Join, error: &TransportError) -> String {
        let own = &self.config.name;
        format!(
            "{own} can't reach {node} at its peer address {peer_address}: {error}. Open that port, or correct the address"
        )
    }
}
