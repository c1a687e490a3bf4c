//! Describes members that this node can't communicate with, and suggests remedies to the operator.

use replicator_replication::transport::TransportError;

/// A member that is unreachable, or whose response this node can't use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnheardPeer {
    pub(crate) node: String,
    /// A message for operators, with the member's address and the error.
    pub(crate) why: String,
    /// True if the member doesn't respond at all. If false, a process is running there, and restarting it wouldn't
    /// help.
    pub(crate) is_down: bool,
}

impl UnheardPeer {
    /// Describes a member that responds at none of its `addresses`. The message lists them all, because a moved or
    /// replaced member has several, and it is unknown which is current.
    pub(crate) fn silent_at(node: &str, addresses: &[String]) -> Self {
        let why = match addresses {
            [] => format!("no address of {node} is known"),
            _ => format!("{node} doesn't answer at {}", addresses.join(" or ")),
        };
        Self { node: node.to_owned(), why, is_down: true }
    }

    /// Describes a member whose RPC to `address` has failed with `error`.
    pub(crate) fn failed(node: &str, address: &str, error: TransportError) -> Self {
        match error {
            // The connection error means little to operators, so it appears only in the debug log.
            TransportError::Unreachable(error) => {
                tracing::debug!(error, address, "no answer to hello");
                Self::silent_at(node, &[address.to_owned()])
            }
            TransportError::Refused(why) => Self::rejecting(node, format!("{address} refuses: {why}")),
            error => Self::rejecting(node, format!("{node} at {address}: {error}")),
        }
    }

    /// Describes a member at whose address a process runs, but gives no usable response.
    pub(crate) fn rejecting(node: &str, why: String) -> Self {
        Self { node: node.to_owned(), why, is_down: false }
    }
}

/// Explains why members are unreachable, and what an operator can do. Empty if `unheard` is empty.
///
/// `replicator recover` may lose data, so it is suggested only if the members that are down leave no majority of the
/// `voters`.
pub(crate) fn explain_unheard_peers(unheard: &[UnheardPeer], voters: usize) -> String {
    let reasons: Vec<&str> = unheard.iter().map(|peer| peer.why.as_str()).collect();
    let down: Vec<&str> = unheard.iter().filter(|peer| peer.is_down).map(|peer| peer.node.as_str()).collect();
    let start = match down.join(", ") {
        none if none.is_empty() => none,
        names => format!(". Start {names}, or fix the network"),
    };
    let recover = match !down.is_empty() && 2 * down.len() >= voters {
        true => ". Only if too many nodes are lost for ever: `replicator recover`",
        false => "",
    };
    reasons.join("; ") + &start + recover
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recover_command_is_suggested_only_if_a_majority_may_be_lost() {
        let unheard = |node: &str, is_down| {
            let why = if is_down { "doesn't answer" } else { "has an outdated certificate" };
            UnheardPeer { node: node.into(), why: format!("{node} {why}"), is_down }
        };
        let told = explain_unheard_peers(&[unheard("n2", true), unheard("n3", true)], 3);
        assert!(told.contains("Start n2, n3") && told.contains("replicator recover"), "{told}");
        let told = explain_unheard_peers(&[unheard("n2", true), unheard("n3", false)], 3);
        assert_eq!(told, "n2 doesn't answer; n3 has an outdated certificate. Start n2, or fix the network");
        assert_eq!(explain_unheard_peers(&[unheard("n3", false)], 3), "n3 has an outdated certificate");
        assert_eq!(explain_unheard_peers(&[], 0), "");
    }
}
