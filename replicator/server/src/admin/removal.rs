//! Checks a removal from a chain before it begins.
//!
//! A replica first leaves the chain, and then the voters of the configuration group. If the group refused the second
//! step, the chain would lack a copy until the command has failed.

use replicator_node::RunningReplica;
use replicator_replication::ChangeError;
use replicator_types::DiskId;

/// Fails if this node, whose disk is `own`, reaches no majority of the voters, with or without `leaving`.
pub(super) fn check_majority(running: &RunningReplica, own: DiskId, leaving: DiskId) -> Result<(), ChangeError> {
    if running.strategy.chain().is_none() {
        return Ok(());
    }
    let members = running.strategy.view().borrow().members.clone();
    let answering = running.strategy.group().round_trips();
    for (without, nodes) in [(Some(leaving), "other nodes"), (None, "nodes")] {
        let voters = Vec::from_iter(members.iter().filter(|member| member.voter && Some(member.disk) != without));
        let silent = voters.iter().filter(|member| member.disk != own && !answering.contains_key(&member.disk));
        let silent = Vec::from_iter(silent.map(|member| member.node.as_str()));
        if !silent.is_empty() && 2 * silent.len() >= voters.len() {
            let silent = silent.join(", ");
            return Err(ChangeError::Refused(format!(
                "the {nodes} have no majority without {silent}. Start {silent} first"
            )));
        }
    }
    Ok(())
}
