//! Changes the minimum chain length for accepting writes.
//!
//! The change is an entry of the configuration group's log, and not of the application's log. So an operator can lower
//! the minimum while the chain is too short to commit anything.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use replicator_chain::ConfigurationCommand;
use replicator_types::codec;
use tokio::{sync::watch, time::timeout};

use super::questions::{ChainLinks, ChainQuestion};
use crate::{
    ChainView, ChangeError, Member, ProposalOutcome, Strategy as _, majority::Majority, transport::TransportError,
};

/// Timeout of the RPC that asks whether a member knows the entry.
const POLL_MAX: Duration = Duration::from_secs(2);
/// Timeout of the whole change.
const CHANGE_MAX: Duration = Duration::from_secs(30);

/// Changes the minimum to `length` through the group's leader, and waits until this node's `view` shows it.
pub(super) async fn set(
    length: u32,
    links: ChainLinks,
    group: Arc<Majority>,
    mut view: watch::Receiver<ChainView>,
) -> Result<(), ChangeError> {
    let ChainView { members: chain, least_length, coordinator, .. } = view.borrow().clone();
    if length == least_length {
        return Ok(());
    }
    let members = group.view().borrow().members.clone();
    let leader = members.iter().find(|member| Some(member.disk) == coordinator);
    let leader = leader.ok_or_else(|| ChangeError::Refused("no majority of the nodes can be reached".into()))?;
    let ends_outage = (length as usize..least_length as usize).contains(&chain.len());
    let others = members.iter().filter(|member| member.disk != links.envelope.from);
    let checks = others.map(|member| check_program(&links, member, ends_outage));
    join_all(checks).await.into_iter().collect::<Result<(), _>>()?;
    let change = async {
        let is_committed = match leader.disk == links.envelope.from {
            true => propose(&group, length).await,
            false => links.ask(leader, ChainQuestion::SetLeastLength(length), CHANGE_MAX).await.unwrap_or(false),
        };
        is_committed && view.wait_for(|view| view.least_length == length).await.is_ok()
    };
    if timeout(CHANGE_MAX, change).await == Ok(true) { Ok(()) } else { Err(ChangeError::TimedOut) }
}

/// Proposes the change on the group's leader. Returns true once it is committed.
pub(super) async fn propose(group: &Majority, length: u32) -> bool {
    let entry = codec::encode(&ConfigurationCommand::SetLeastChain(length));
    group.propose(vec![entry.into()]).await.await == ProposalOutcome::Applied
}

/// Checks that the program of `member` knows the entry, at which an older program stops.
///
/// A change that `ends_outage` can't wait for members that are down, as their absence has caused the outage. If such a
/// member has an older program, it must be upgraded before it returns.
async fn check_program(links: &ChainLinks, member: &Member, ends_outage: bool) -> Result<(), ChangeError> {
    let node = &member.node;
    match links.ask(member, ChainQuestion::KnowsLeastLength, POLL_MAX).await {
        Ok(()) => Ok(()),
        Err(TransportError::Refused(why)) if why.starts_with("malformed") => {
            Err(ChangeError::Refused(format!("the program of {node} can't change the least length: upgrade it first")))
        }
        Err(_) if ends_outage => Ok(()),
        Err(_) => Err(ChangeError::Refused(format!("{node} doesn't answer: start it or remove it first"))),
    }
}
