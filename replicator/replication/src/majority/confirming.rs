//! Tracks which linearizable reads a quorum has confirmed (safety rule 11).
//!
//! openraft confirms leadership from heartbeat responses, but [`heartbeats`](super::heartbeats) synthesizes those
//! locally, so they prove nothing. This module counts the followers' real acknowledgements instead. Reads are numbered,
//! and each request is tagged with the latest read number when it is sent. An acknowledgement confirms only the reads
//! up to its request's tag.

use std::collections::{BTreeMap, BTreeSet};

use replicator_types::DiskId;
use tokio::sync::{mpsc, watch};

#[derive(Default)]
struct ReadAcks {
    /// The number of linearizable reads registered so far, which is also the latest read's number.
    reads: u64,
    /// For each follower, the highest `(term, reads)` of any request that it has acknowledged, where `reads` is sampled
    /// when the request is sent.
    newest: BTreeMap<DiskId, (u64, u64)>,
}

/// Numbers this leader's reads, and tracks which followers have confirmed them. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Confirmations(watch::Sender<ReadAcks>);

impl Confirmations {
    /// Registers a read, and returns its number.
    pub(super) fn add(&self) -> u64 {
        self.0.send_if_modified(|answers| {
            answers.reads += 1;
            false // No task waits for this change.
        });
        self.reads()
    }

    /// Returns the latest read number. Acknowledging a request sent now confirms all reads up to this number.
    pub(super) fn reads(&self) -> u64 {
        self.0.borrow().reads
    }

    /// Records that the follower `disk` has acknowledged a request of `term`, which confirms read numbers up to
    /// `reads`.
    pub(super) fn answered(&self, disk: DiskId, term: u64, reads: u64) {
        self.0.send_if_modified(|answers| {
            let newest = answers.newest.entry(disk).or_default();
            let is_newer = *newest < (term, reads);
            *newest = (term, reads).max(*newest);
            is_newer
        });
    }

    /// Returns the callbacks `(on_send, on_ack)` for a FIFO stream of requests to `disk`. They match each
    /// acknowledgement to its request, so that a late acknowledgement can't confirm a newer read.
    pub(super) fn in_order(&self, disk: DiskId, term: u64) -> (impl FnMut() + use<>, impl FnMut() + use<>) {
        let (sent, mut unanswered) = mpsc::unbounded_channel();
        let (asking, answering) = (self.clone(), self.clone());
        let send = move || {
            let _ = sent.send(asking.reads()); // Fails only if `answer` was dropped.
        };
        let answer = move || {
            if let Ok(reads) = unanswered.try_recv() {
                answering.answered(disk, term, reads);
            }
        };
        (send, answer)
    }

    /// Waits until a quorum has confirmed read number `read` in `term`. The leader `own` counts if it is a voter.
    /// `voters` returns the current voter sets, two during joint consensus, and each set needs a majority.
    pub(super) async fn confirmed(
        &self,
        read: u64,
        own: DiskId,
        term: u64,
        voters: impl Fn() -> Vec<BTreeSet<DiskId>>,
    ) {
        let confirms = |answers: &ReadAcks, disk: &DiskId| {
            *disk == own || answers.newest.get(disk).is_some_and(|(of, reads)| *of == term && *reads >= read)
        };
        let is_confirmed = |answers: &ReadAcks| {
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
