//! Holds back a request for another primary until that replica, the *candidate*, can take the role.
//!
//! The candidate may have been left out for a moment, or still be applying its log, or each order that begins with it may
//! have a link that doesn't work. An attempt would interrupt writes in vain, or make a chain that must be changed back at
//! once. A refusal would be too early, as all of these may end within seconds. Only neighbours report stuck links, so the
//! nodes' probes say whether the other links work.

use replicator_types::DiskId;

use super::{BadLinks, ChangeRequest, Coordinator, Reason, Stage};

impl Coordinator {
    /// Returns the bad links together with all whose probes fail. They are recorded only when the transfer's own
    /// attempt begins: an earlier one for another reason would leave out members for probes that may be outdated.
    pub(super) fn links_with_cuts(&self) -> BadLinks {
        let mut links = self.bad_links.clone();
        for disk in self.eligible() {
            for other in self.members_cut_from(disk) {
                links.report_failed_probe(disk, other, self.now, &self.timing);
            }
        }
        links
    }

    /// Whether the current attempt may put the candidate `head` before the other `disks`. An attempt for another reason
    /// leaves that to the transfer if two neighbours would then be cut from each other.
    pub(super) fn can_head(&self, head: DiskId, disks: &[DiskId]) -> bool {
        let is_cut = |pair: &[DiskId]| self.distances.is_cut(pair[0], pair[1]);
        matches!(self.reason, Some(Reason::Requested))
            || !self.bad_links.choose_order(disks, Some(head)).windows(2).any(is_cut)
    }

    /// Forgets the bad links whose probes are answered, while a transfer waits.
    pub(super) fn update_links_for_transfer(&mut self) {
        if self.waiting_primary().is_none() {
            return;
        }
        // One end's word must do if the other one sends no reports, like a node of release 0.5.
        let is_probed = |a, b| self.distances.measured(a, b).or(self.distances.measured(b, a)).is_some();
        self.bad_links.remove_mended(self.now, |a, b| is_probed(a, b) && !self.distances.is_cut(a, b));
    }

    /// The candidate, if bad links keep it from the head of the chain.
    pub(super) fn blocked_primary(&self) -> Option<DiskId> {
        let (head, members): (_, Vec<_>) = (self.waiting_primary()?, self.eligible().collect());
        let order = self.links_with_cuts().choose_order(&members, Some(head));
        let would_part = matches!(order[..], [a, b] if self.distances.is_cut(a, b));
        (order.first() != Some(&head) || order.len() < members.len() || would_part).then_some(head)
    }

    /// Why the current request waits for its candidate. None if the candidate is ready, or the request is no transfer.
    pub(super) fn candidate_obstacle(&self) -> Option<String> {
        self.check_request(ChangeRequest::Primary(self.candidate()?)).err()
    }

    /// The replica that the current request shall make the primary.
    pub(super) fn candidate(&self) -> Option<DiskId> {
        match self.request {
            Some((ChangeRequest::Primary(disk), _)) => Some(disk),
            _ => None,
        }
    }

    /// The candidate, unless an attempt is in progress.
    fn waiting_primary(&self) -> Option<DiskId> {
        self.candidate().filter(|_| matches!(self.stage, Stage::Watching))
    }
}
