//! Checks a removal from a chain before it begins.
//!
//! A replica first leaves the chain, and then the voters of the configuration group. If the group refused the second
//! step, the chain would have lost a copy by a command that has failed.

use replicator_node::RunningReplica;
use replicator_replication::ChangeError;
use replicator_types::DiskId;

/// Fails if this node, whose disk is `own`, reaches no majority of the voters that would remain without `leaving`.
pub(super) fn check_majority(running: &RunningReplica, own: DiskId, leaving: DiskId) -> Result<(), ChangeError> {
    let members = running.strategy.view().borrow().members.clone();
    let answering = running.strategy.group().round_trips();
    let left = Vec::from_iter(members.iter().filter(|member| member.voter && member.disk != leaving));
    let silent = left.iter().filter(|member| member.disk != own && !answering.contains_key(&member.disk));
    let silent = Vec::from_iter(silent.map(|member| member.node.as_str()));
    if running.strategy.chain().is_none() || silent.is_empty() || 2 * silent.len() < left.len() {
        return Ok(());
    }
    let silent = silent.join(", ");
    Err(ChangeError::Refused(format!("the other nodes have no majority without {silent}. Start {silent} first")))
}
