//! Plans membership changes, on the Raft leader.
//!
//! A new replica joins as a learner, and is promoted once it is caught up: as an additional voter if an operator
//! invited it, or in place of the old replica with the same node name. A replica that has moved gets its addresses
//! updated. A replica configured never to vote stays a learner until an operator promotes it.
//!
//! By safety rule 1, a new data directory is a new voter. If it counted as the old voter, the old voter's promises
//! would be lost. So the change that promotes the new replica also removes the old replica.

use std::collections::BTreeSet;

use replicator_types::{DiskId, is_planted};

use crate::{
    ChangeResult, Effect, Join, MEMBERS_MAX, Member, MemberChange, MembershipState, Placement, Steward,
    keeping_up::Need,
    steward::{Hold, Obstacle, Request, Step, done, refused},
};

/// The response to a join that has just added or updated a learner.
const LEARNS: &str = "learns";

impl Steward {
    /// Succeeds if this node is the Raft leader and no membership change is in progress.
    fn check_settled(&self) -> Result<(), Hold> {
        self.check_leads()?;
        match self.leadership().membership {
            MembershipState::Committed => Ok(()),
            _ => Err(Hold::Blocked(Obstacle::another_change())),
        }
    }

    /// Returns a no-op change, for the caller to modify.
    fn unchanged(&self) -> MemberChange {
        MemberChange { voters: self.voters().map(|voter| voter.disk).collect(), ..MemberChange::default() }
    }

    /// Returns the quorums that a change to `voters` needs: of the new voters, and of the current voters, which must
    /// commit it. `which` is a verb for the error message.
    fn majorities(&self, voters: &BTreeSet<DiskId>, which: &str) -> Vec<Need<'_>> {
        let next = self.situation.members.iter().filter(|member| voters.contains(&member.disk)).collect();
        let next =
            Need::majority(next, format!("the {} nodes that would {which} have no majority without", voters.len()));
        let mut needs = vec![next];
        needs.push(Need::majority(self.voters().collect(), "the nodes that vote have no majority without".into()));
        needs
    }

    pub(crate) fn plan_removal(&self, disk: DiskId, request: &Request) -> Result<Step, Hold> {
        self.check_settled()?;
        let member = self.member(disk).ok_or_else(done)?;
        let mut change = self.unchanged();
        // Also remove learners with the same node name. Otherwise such a learner would be promoted in the member's
        // place.
        change.removed = self.namesakes(&member.node, disk).filter(|it| !it.voter).map(|it| it.disk).collect();
        if !change.voters.remove(&disk) {
            change.removed.insert(disk);
            return Ok(Effect::ChangeMembers(change).into());
        }
        if change.voters.is_empty() {
            return Err(refused("no other node votes; add one first"));
        }
        let mut needs = self.majorities(&change.voters, "be left");
        let chain = self.situation.chain.as_ref();
        // A chain drops a lagging replica, so it may hold fewer copies than the operator assumes. Require two remaining
        // copies if the cluster has enough replicas. A replica outside the chain is no copy, even if it is caught up
        // with the Raft group's short log.
        let is_linked = |member: &Member| chain.is_some_and(|chain| chain.contains(&member.disk));
        let others = self.possible_primaries().filter(|other| other.disk != disk && is_linked(member));
        let (copies, outside): (Vec<_>, Vec<_>) = others.partition(|other| is_linked(other));
        let awaited = outside.first().filter(|_| copies.len() < 2 && copies.len() + outside.len() >= 2);
        if copies.len() >= 2 {
            needs.push(Need { among: copies, count: 2, lack: "the chain would have only one copy without".into() });
        }
        if !is_planted("removal-counts-heartbeats") {
            self.check_needs(&needs, request)?;
            if let Some(Member { node, disk, .. }) = awaited {
                let why = format!("the chain would have no second copy: wait until {node} is back in the chain");
                let is_passing = self.is_recent(*disk, |progress| progress.applied_at);
                return Err(Hold::Blocked(Obstacle::new(why, is_passing)));
            }
        }
        let transfer = self.plan_departure(disk, request)?;
        let resignation = if disk == self.own { self.plan_resignation(request)? } else { None };
        if let Some(handover) = resignation.or(transfer) {
            return Ok(handover.into());
        }
        // Leave the chain first. The coordinator rejects the removal of the last copy. Otherwise it keeps the replica
        // out of the chain until the replica is no longer a voter.
        let leave = Effect::RemoveFromChain(disk);
        match chain.filter(|_| !member.witness) {
            Some(_) if !request.completed.contains(&leave) => Ok(leave.into()),
            Some(chain) if chain.contains(&disk) => Err(Hold::Blocked(Obstacle::passing("it is still in the chain"))),
            _ => Ok(Effect::ChangeMembers(change).into()),
        }
    }

    pub(crate) fn plan_promotion(&self, disk: DiskId, request: &Request) -> Result<Step, Hold> {
        self.check_settled()?;
        let member = self.member(disk).ok_or_else(|| refused("it is no member"))?;
        if !member.voter && !member.never_votes() {
            return Err(refused("it is catching up, and then gets its vote by itself"));
        }
        let set = Some(Member { placement: Placement::Ordinary, ..member.clone() });
        Ok(Effect::ChangeMembers(MemberChange { set, ..self.grant_vote(member, request)? }).into())
    }

    /// Plans the automatic promotion of a learner that has asked to join.
    pub(crate) fn plan_vote(&self, disk: DiskId, request: &Request) -> Result<Step, Hold> {
        self.check_settled()?;
        let member = self.member(disk).filter(|member| !member.never_votes()).ok_or_else(done)?;
        let change = Effect::ChangeMembers(self.grant_vote(member, request)?);
        let what = match self.namesakes(&member.node, disk).find(|old| old.voter) {
            Some(old) => format!("give {} a vote, in place of its disk {}", member.node, old.disk),
            None => format!("give {} a vote", member.node),
        };
        Ok(Step::recorded(change, &member.node, what))
    }

    /// Returns the change that promotes `member` and removes all other replicas with its node name.
    fn grant_vote(&self, member: &Member, request: &Request) -> Result<MemberChange, Hold> {
        if member.voter {
            return Err(done());
        }
        self.check_last_copy(&member.node, member.disk)?;
        if let Some(alive) = self.find_living_namesake(&member.node, member.disk) {
            return Err(refused(format!("disk {alive} of the same name answers again: stop one of the two nodes")));
        }
        let mut change = self.unchanged();
        for old in self.namesakes(&member.node, member.disk) {
            if !change.voters.remove(&old.disk) {
                change.removed.insert(old.disk);
            }
        }
        change.voters.insert(member.disk);
        let mut needs = vec![Need { among: vec![member], count: 1, lack: String::new() }];
        needs.extend(self.majorities(&change.voters, "vote"));
        if !is_planted("early-vote") {
            // Heartbeats don't show whether the member's disk has free space. Only its report does.
            if self.answers(member.disk) && !self.is_heard(member.disk) {
                return Err(Hold::Blocked(Obstacle::passing(format!("{} hasn't reported yet", member.node))));
            }
            self.check_needs(&needs, request)?;
        }
        Ok(change)
    }

    pub(crate) fn plan_join(&self, join: &Join, request: &Request) -> Result<Step, Hold> {
        self.check_leads()?;
        self.check_last_copy(&join.node, join.disk)?;
        let (mut join, mut change) = (join.clone(), self.unchanged());
        if join.placement == Placement::NeverVotes {
            if self.is_or_becomes_voter(join.disk) {
                join.placement = Placement::Ordinary; // It was promoted, and may not know that yet.
            } else if self.namesakes(&join.node, join.disk).any(|old| self.is_or_becomes_voter(old.disk)) {
                return Err(refused(format!(
                    "{0} has a vote, which its new disk must take over: start it without `votes = false`, or first type \
                     `replicator member remove {0}`",
                    join.node
                )));
            } else {
                // A replica normally replaces its predecessors on promotion, but this replica is never promoted.
                change.removed = self.namesakes(&join.node, join.disk).map(|old| old.disk).collect();
            }
        }
        let (known, node) = (self.member(join.disk), &join.node);
        let member = join.to_member(known.or_else(|| self.namesakes(node, join.disk).next()));
        let what = match known {
            None => {
                self.check_newcomer(&join)?;
                let is_new = self.namesakes(node, join.disk).next().is_none();
                format!("add {}{node} at {}", if is_new { "" } else { "a new disk of " }, member.client_address)
            }
            Some(known) if join.differs_from(known) => describe_update(known, &member),
            Some(known) if known.voter || known.never_votes() => return Err(done()),
            Some(_) if !request.completed.is_empty() => return Err(Hold::Answer(ChangeResult::Waiting(LEARNS.into()))),
            Some(_) => return Err(Hold::Learning(join.disk)),
        };
        self.check_settled()?;
        let change = Effect::ChangeMembers(MemberChange { set: Some(member), ..change });
        Ok(Step::recorded(change, node, what))
    }

    /// Checks that a replica that isn't a member yet may join.
    fn check_newcomer(&self, join: &Join) -> Result<(), Hold> {
        let (members, old) = (&self.situation.members, self.namesakes(&join.node, join.disk).next());
        if old.is_none() && !join.invited {
            let names: Vec<&str> = members.iter().map(|member| member.node.as_str()).collect();
            return Err(refused(format!(
                "no member is called {:?}; the members are {}. To be another one, it needs `replicator member add` or --join",
                join.node,
                names.join(", ")
            )));
        }
        if old.is_none() && members.len() >= MEMBERS_MAX {
            return Err(refused(format!("the cluster has {MEMBERS_MAX} nodes already, as many as it may")));
        }
        if let Some(old) = old.filter(|old| old.witness != join.witness) {
            let command = if old.witness { "witness" } else { "node" };
            return Err(refused(format!("{} is one that is run by `replicator {command}`: start it so", join.node)));
        }
        let Some(alive) = self.find_living_namesake(&join.node, join.disk) else { return Ok(()) };
        let remedy = match self.voters().all(|voter| voter.disk == alive) {
            true => {
                "It is the only one that votes, and may have the only copy of the data: give the new node another name"
            }
            false => {
                "Give the new node another name; or, to replace that one, stop that process, or wait a few seconds if it has ended"
            }
        };
        let why = format!("{} runs on disk {alive} and has just answered", join.node);
        Err(Hold::Blocked(Obstacle::lasting(why).with_advice(&format!(". {remedy}"))))
    }

    /// Returns the members named `node`, other than the replica `disk`.
    fn namesakes(&self, node: &str, disk: DiskId) -> impl Iterator<Item = &Member> {
        self.situation.members.iter().filter(move |member| member.node == node && member.disk != disk)
    }

    /// Finds another replica named `node` that may be alive, and so must not be replaced (safety rule 1): the leader
    /// itself, or a follower that recently acknowledged a heartbeat or hasn't had time to.
    fn find_living_namesake(&self, node: &str, disk: DiskId) -> Option<DiskId> {
        let is_own = |disk: &DiskId| *disk == self.own && !is_planted("replaced-leader");
        let is_alive = |disk: &DiskId| is_own(disk) || self.leadership().may_be_alive.contains(disk);
        self.namesakes(node, disk).map(|old| old.disk).find(is_alive)
    }

    /// Rejects the new replica `disk` of `node` if the old replica is the chain's last member, because no other replica
    /// is then known to hold all acknowledged writes. In majority mode, the quorum that commits the change holds them.
    fn check_last_copy(&self, node: &str, disk: DiskId) -> Result<(), Hold> {
        let holders: Vec<_> = self.situation.chain.iter().flatten().filter_map(|disk| self.member(*disk)).collect();
        let is_replaced = |holder: &&Member| holder.node == node && holder.disk != disk;
        match holders.first() {
            Some(last) if holders.iter().all(is_replaced) && !is_planted("replaced-last-copy") => {
                Err(refused(format!(
                    "disk {} of {node} has the only complete copy of the data, so no other disk can take its place: give the new node another name. Only \
                 if that disk is lost for ever, use `replicator recover`, or restore a backup",
                    last.disk
                )))
            }
            _ => Ok(()),
        }
    }

    fn is_or_becomes_voter(&self, disk: DiskId) -> bool {
        matches!(&self.leadership().membership, MembershipState::Joint(next) if next.contains(&disk))
            || self.voters().any(|voter| voter.disk == disk)
    }

    /// Plans the second phase of an interrupted joint-consensus change.
    pub(crate) fn plan_completion(&self) -> Result<Step, Hold> {
        self.check_leads()?;
        let MembershipState::Joint(voters) = self.leadership().membership.clone() else { return Err(done()) };
        let names: Vec<&str> = voters.iter().filter_map(|disk| Some(self.member(*disk)?.node.as_str())).collect();
        let what = format!("complete the change of the voters to {}", names.join(", "));
        let change = Effect::ChangeMembers(MemberChange { voters, ..MemberChange::default() });
        Ok(Step::recorded(change, self.name(self.own), what))
    }
}

/// Describes how a member's details change, beginning with a verb.
fn describe_update(before: &Member, Member { node, client_address, peer_address, placement, .. }: &Member) -> String {
    match placement {
        _ if *placement == before.placement => {
            format!("move {node} to {client_address}, and for peers to {peer_address}")
        }
        Placement::Preferred => format!("prefer {node} as primary"),
        Placement::NeverVotes => format!("let {node} serve without a vote"),
        Placement::Ordinary => format!("make {node} an ordinary replica"),
    }
}
