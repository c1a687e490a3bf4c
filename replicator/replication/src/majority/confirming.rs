//! Tracks which reads the group has confirmed (safety rule 11).
//!
//! openraft confirms a read by the answers to its next heartbeats. But it gets those answers at once, and not from the
//! followers ([`heartbeats`](super::heartbeats)), so its confirmation proves nothing. Therefore the real answers are
//! counted here, each for exactly the request that it belongs to.

use std::collections::{BTreeMap, BTreeSet};

use replicator_types::DiskId;
use tokio::sync::{mpsc, watch};

#[derive(Default)]
struct Answers {
    /// How many linearizable reads this replica has received so far.
    reads: u64,
    /// For each disk, the newest request that it has answered as a follower: the term, and the number of reads when the
    /// request was sent.
    newest: BTreeMap<DiskId, (u64, u64)>,
}

/// The reads at this replica, and which disks have confirmed them.
#[derive(Clone, Default)]
pub(super) struct Confirmations(watch::Sender<Answers>);

impl Confirmations {
    /// Registers a read, and returns its number.
    pub(super) fn add(&self) -> u64 {
        self.0.send_if_modified(|answers| {
            answers.reads += 1;
            false // No task waits for this change.
        });
        self.reads()
    }

    /// Returns how many reads have arrived so far. A follower that answers a request sent now confirms all of them.
    pub(super) fn reads(&self) -> u64 {
        self.0.borrow().reads
    }

    /// Records that `disk` follows the leader of `term`, and has answered a request that confirms this many reads.
    pub(super) fn answered(&self, disk: DiskId, term: u64, reads: u64) {
        self.0.send_if_modified(|answers| {
            let newest = answers.newest.entry(disk).or_default();
            let is_newer = *newest < (term, reads);
            *newest = (term, reads).max(*newest);
            is_newer
        });
    }

    /// For an ordered stream of requests to `disk`, returns two functions: call the first one when a request is sent,
    /// and the second when one is answered.
    pub(super) fn in_order(&self, disk: DiskId, term: u64) -> (impl FnMut() + use<>, impl FnMut() + use<>) {
        let (sent, mut unanswered) = mpsc::unbounded_channel();
        let (asking, answering) = (self.clone(), self.clone());
        let send = move || {
            let _ = sent.send(asking.reads()); // Fails only if nothing waits for answers any more.
        };
        let answer = move || {
            if let Ok(reads) = unanswered.try_recv() {
                answering.answered(disk, term, reads);
            }
        };
        (send, answer)
    }

    /// Waits until a majority of each of these groups of voters has confirmed the read to `own`, the leader of `term`.
    pub(super) async fn confirmed(
        &self,
        read: u64,
        own: DiskId,
        term: u64,
        voters: impl Fn() -> Vec<BTreeSet<DiskId>>,
    ) {
        let confirms = |answers: &Answers, disk: &DiskId| {
            *disk == own || answers.newest.get(disk).is_some_and(|(of, reads)| *of == term && *reads >= read)
        };
        let is_confirmed = |answers: &Answers| {
            voters().iter().all(|group| 2 * group.iter().filter(|disk| confirms(answers, disk)).count() > group.len())
        };
        let _ = self.0.subscribe().wait_for(|answers| is_confirmed(answers)).await; // Fails only without a sender.
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn is_confirmed(confirmations: &Confirmations, read: u64, groups: &[&[u64]]) -> bool {
        let voters = || groups.iter().map(|group| group.iter().copied().map(DiskId).collect()).collect();
        confirmations.confirmed(read, DiskId(1), 5, voters).now_or_never().is_some()
    }

    #[test]
    fn late_answer_does_not_confirm_a_later_read() {
        let confirmations = Confirmations::default();
        let (mut send, mut answer) = confirmations.in_order(DiskId(2), 5);
        send(); // An append with entries.
        let read = confirmations.add();
        send(); // A notice that ends at the same entry.
        answer();
        assert!(!is_confirmed(&confirmations, read, &[&[1, 2, 3]]));
        answer();
        assert!(is_confirmed(&confirmations, read, &[&[1, 2, 3]]));
        assert!(!is_confirmed(&confirmations, confirmations.add(), &[&[1, 2, 3]]));
    }

    #[test]
    fn read_needs_a_majority_of_each_configuration_in_its_term() {
        let confirmations = Confirmations::default();
        let read = confirmations.add();
        assert!(is_confirmed(&confirmations, read, &[&[1]]));
        confirmations.answered(DiskId(2), 5, read);
        assert!(!is_confirmed(&confirmations, read, &[&[1, 2, 3], &[3, 4]]));
        confirmations.answered(DiskId(3), 5, read);
        confirmations.answered(DiskId(4), 4, read);
        assert!(!is_confirmed(&confirmations, read, &[&[1, 2, 3], &[3, 4]]));
        confirmations.answered(DiskId(4), 5, read);
        assert!(is_confirmed(&confirmations, read, &[&[1, 2, 3], &[3, 4]]));
        confirmations.answered(DiskId(2), 6, read);
        confirmations.answered(DiskId(3), 6, read);
        assert!(!is_confirmed(&confirmations, read, &[&[1, 2, 3]]), "it led again, and another one may have between");
    }
}
