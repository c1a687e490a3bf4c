//! Primary transfer: delays a request for a new primary until that replica, the *candidate*, can take over.
//!
//! The candidate may be briefly out of the chain or still replaying its log, or every order that starts with it may
//! include a broken link. Reconfiguring then would pause writes for nothing, or produce a chain that must be changed
//! again at once. Rejecting the request would be premature, as these conditions may clear within seconds. Only chain
//! neighbours report stuck links, so the other links are judged by the nodes' periodic probes.

use replicator_types::DiskId;

use super::{BadLinks, ChangeRequest, Coordinator, Reason, Stage};

impl Coordinator {
    /// Returns a copy of `bad_links` that also includes the members' links whose probes fail. Only the transfer's own
    /// attempt stores this set: probe results may be stale, and must not make an unrelated attempt exclude members.
    pub(super) fn links_with_cuts(&self) -> BadLinks {
        let mut links = self.bad_links.clone();
        for disk in self.eligible() {
            for other in self.members_cut_from(disk) {
                links.report_failed_probe(disk, other, self.now, &self.timing);
            }
        }
        links
    }

    /// True if the current attempt may move the candidate `head` to the front of `disks`. An attempt that wasn't
    /// started for the transfer doesn't do so if probes fail between two neighbours of the resulting order.
    pub(super) fn can_head(&self, head: DiskId, disks: &[DiskId]) -> bool {
        let is_cut = |pair: &[DiskId]| self.distances.is_cut(pair[0], pair[1]);
        matches!(self.reason, Some(Reason::Requested))
            || !self.bad_links.choose_order(disks, Some(head)).windows(2).any(is_cut)
    }

    /// While a primary transfer is waiting, forgets the bad links whose probes succeed again.
    pub(super) fn update_links_for_transfer(&mut self) {
        if self.waiting_primary().is_none() {
            return;
        }
        // A measurement from either end suffices, because the other end's report may not have arrived.
        let is_probed = |a, b| self.distances.measured(a, b).or(self.distances.measured(b, a)).is_some();
        self.bad_links.remove_recovered(self.now, |a, b| is_probed(a, b) && !self.distances.is_cut(a, b));
    }

    /// Returns the waiting transfer's candidate if broken links prevent an order that starts with it and keeps all
    /// members.
    pub(super) fn blocked_primary(&self) -> Option<DiskId> {
        let (head, members): (_, Vec<_>) = (self.waiting_primary()?, self.eligible().collect());
        let order = self.links_with_cuts().choose_order(&members, Some(head));
        let would_part = matches!(order[..], [a, b] if self.distances.is_cut(a, b));
        (order.first() != Some(&head) || order.len() < members.len() || would_part).then_some(head)
    }

    /// Why the transfer's candidate can't become primary yet. `None` if it can, or if no transfer is pending.
    pub(super) fn candidate_obstacle(&self) -> Option<String> {
        self.check_request(ChangeRequest::Primary(self.candidate()?)).err()
    }

    /// The replica that the pending request would make primary. `None` if no transfer is pending.
    pub(super) fn candidate(&self) -> Option<DiskId> {
        match self.request {
            Some((ChangeRequest::Primary(disk), _)) => Some(disk),
            _ => None,
        }
    }

    /// The pending transfer's candidate, unless a reconfiguration attempt is in progress.
    fn waiting_primary(&self) -> Option<DiskId> {
        self.candidate().filter(|_| matches!(self.stage, Stage::Watching))
    }
}
