//! Decides how long a command repeats a change of the members that the cluster refuses.
//!
//! An election or an earlier change can take many seconds with far nodes or slow disks. So only the time counts in
//! which the cluster shows no progress.

use std::time::{Duration, Instant};

use replicator_proto::replicator::v1::{NodeState, StatusResponse};

use crate::status::{NodeSurvey, answers};

/// How long refusals are repeated without progress. Longer than the nodes need to notice a dead primary.
const STANDSTILL_MAX: Duration = Duration::from_secs(5);
/// Ends even a wait with signs of progress, because elections can fail for ever.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Patience {
    /// When the first attempt was refused, and when the cluster last showed progress.
    times: Option<(Instant, Instant)>,
    epoch: u64,
}

impl Patience {
    /// Records a refusal, with the nodes' statuses before it. Returns whether the command should give up.
    pub(super) fn is_over(&mut self, nodes: &[NodeSurvey], refusal: &str, now: Instant) -> bool {
        let statuses: Vec<&StatusResponse> = answers(nodes).map(|(_, status)| status).collect();
        let is_electing = |status: &&StatusResponse| {
            let voters = || status.members.iter().filter(|member| member.voter);
            let running = voters().filter(|voter| statuses.iter().any(|status| status.disk_id == voter.disk_id));
            status.state() == NodeState::Candidate && 2 * running.count() > voters().count()
        };
        let epoch = statuses.iter().map(|status| status.epoch).fold(self.epoch, Ord::max);
        let (began, progressed) = self.times.get_or_insert((now, now));
        // The API has no code for a change that waits for another one.
        if epoch > self.epoch || statuses.iter().any(is_electing) || refusal.ends_with("is in progress") {
            (self.epoch, *progressed) = (epoch, now);
        }
        now - *progressed > STANDSTILL_MAX || now - *began > WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::Member;

    use super::*;

    /// Returns the second in which a command gives up, if `running` of three voters answer with `state`.
    fn gives_up_at(state: NodeState, running: u64, refusal: &str) -> Option<u64> {
        let node = |disk_id| {
            let members = (0..3).map(|disk_id| Member { disk_id, voter: true, ..Member::default() }).collect();
            let status = StatusResponse { disk_id, members, state: state.into(), ..StatusResponse::default() };
            NodeSurvey { endpoint: String::new(), status: Ok(status) }
        };
        let (nodes, mut patience, start) =
            (Vec::from_iter((0..running).map(node)), Patience::default(), Instant::now());
        (0..100).find(|second| patience.is_over(&nodes, refusal, start + Duration::from_secs(*second)))
    }

    #[test]
    fn command_waits_for_elections_and_earlier_changes_but_not_for_dead_nodes() {
        assert_eq!(gives_up_at(NodeState::Candidate, 2, ""), Some(61));
        assert_eq!(gives_up_at(NodeState::Primary, 3, "another change of the members is in progress"), Some(61));
        assert_eq!(gives_up_at(NodeState::Candidate, 1, ""), Some(6));
        assert_eq!(gives_up_at(NodeState::Primary, 3, "no other node votes"), Some(6));
    }
}
