//! Statistics of a torture run's faults, outages and replica catch-ups.

use std::{collections::BTreeSet, time::Duration};

use replicator_proto::replicator::v1::{Restart, WholeState};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Statistics {
    /// Copies of a request, sent to all nodes at once, that were rejected because the primary's disk was full. Not
    /// defects: they were retried.
    pub(super) refused_copies: u64,
    /// Restarted replicas that caught up from their own log and entries of their peers.
    pub(super) caught_up_by_log: u64,
    /// Restarted replicas that caught up from a peer's image and the log after it.
    pub(super) caught_up_by_image: u64,
    /// Restarted replicas whose status doesn't show how they caught up.
    pub(super) catch_ups_unexplained: u64,
    /// Duration of each measured write outage after a replica was killed.
    pub(super) outages: Vec<Duration>,
    /// Duration of each measured write outage during a leadership transfer.
    pub(super) transfer_outages: Vec<Duration>,
    /// Number of failed leadership transfer attempts.
    pub(super) refused_transfers: u64,
    pub(super) wiped: u64,
    /// Number of extra nodes started for `member add` or `member promote`.
    pub(super) newcomers: u64,
    /// Disks that were filled.
    pub(super) filled: u64,
    /// Filled disks that their nodes reported as full.
    pub(super) noticed: u64,
    /// Images that nodes took or received, by node and log index.
    pub(super) images: BTreeSet<(usize, u64)>,
    /// Peak size of any node's data directory.
    pub(super) folder_bytes_max: u64,
}

impl Statistics {
    /// Counts whether a restarted replica caught up by log or by image. If its status shows neither, returns a defect
    /// message that mentions `faults`.
    pub(super) fn count_catch_up(&mut self, node: &str, restart: Option<&Restart>, faults: &str) -> Option<String> {
        match restart {
            Some(Restart { caught_up: true, whole_state: Some(WholeState { entered: true, .. }), .. }) => {
                self.caught_up_by_image += 1;
            }
            // Without a peer's log index to compare with, `caught_up` means nothing.
            Some(Restart { caught_up: true, peers, .. }) if !peers.is_empty() => self.caught_up_by_log += 1,
            _ => {
                self.catch_ups_unexplained += 1;
                return Some(format!(
                    "{node} serves again, after {faults}, and its status doesn't tell how it caught up: {restart:?}"
                ));
            }
        }
        None
    }

    /// Returns a defect if disks were filled but no node ever reported it, which means that the fault had no effect. A
    /// single node may miss it, because its log files are preallocated.
    pub(super) fn unnoticed_full_disks(&self) -> Option<String> {
        (self.filled > 0 && self.noticed == 0).then(|| "disks were filled, and no node reported a full disk".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::PeerClock;

    use super::*;

    #[test]
    fn catch_up_without_a_known_source_is_a_defect() {
        let clock = PeerClock { node_id: "n2".into(), log_index: 9 };
        let by_log = Restart { own_log_index: 7, peers: vec![clock], caught_up: true, ..Restart::default() };
        let with_image = |entered| Restart {
            whole_state: Some(WholeState { from_node_id: "n2".into(), entered, ..WholeState::default() }),
            ..by_log.clone()
        };
        let mut statistics = Statistics::default();
        // The last of these replicas received an image, but caught up from its log.
        for restart in [by_log.clone(), with_image(true), with_image(false)] {
            assert_eq!(statistics.count_catch_up("n1", Some(&restart), "kill n1"), None);
        }
        assert_eq!(statistics, Statistics { caught_up_by_log: 2, caught_up_by_image: 1, ..Statistics::default() });
        for restart in [
            None,
            Some(Restart { caught_up: false, ..by_log.clone() }),
            Some(Restart { caught_up: false, ..with_image(true) }),
            Some(Restart { peers: Vec::new(), ..by_log.clone() }),
        ] {
            let mut statistics = Statistics::default();
            let defect = statistics.count_catch_up("n1", restart.as_ref(), "kill n1").unwrap();
            assert!(defect.contains("n1 serves again, after kill n1"), "{defect}");
            assert_eq!(statistics, Statistics { catch_ups_unexplained: 1, ..Statistics::default() }, "{restart:?}");
        }
    }

    #[test]
    fn full_disks_that_no_node_notices_are_a_defect() {
        for (noticed, is_defect) in [(0, true), (1, false)] {
            let statistics = Statistics { filled: 2, noticed, ..Statistics::default() };
            assert_eq!(statistics.unnoticed_full_disks().is_some(), is_defect);
        }
    }
}
