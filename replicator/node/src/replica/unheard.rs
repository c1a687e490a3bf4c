//! The members that this node can't talk to, and what its operator can do about them.

/// A member that gives this node no usable answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnheardPeer {
    /// The member's name.
    pub(crate) node: String,
    /// The address at which this node called the member, and the error, as one text.
    pub(crate) why: String,
    /// Whether the member doesn't answer at all. If false, its process is running, and restarting it wouldn't help.
    pub(crate) is_down: bool,
}

impl UnheardPeer {
    /// Describes a member that answers at none of its `addresses`. The text names all of them, because a member that has
    /// moved or was replaced has several, and silence doesn't tell which is the present one.
    pub(crate) fn silent_at(node: &str, addresses: &[String]) -> Self {
        let why = match addresses {
            [] => format!("no address of {node} is known"),
            _ => format!("{node} doesn't answer at {}", addresses.join(" or ")),
        };
        Self { node: node.to_owned(), why, is_down: true }
    }
}

/// Explains why members can't be reached, and what an operator can do about it. Empty if all can be reached.
///
/// `replicator recover` may lose data. So it is suggested only if too few `voters` are left for a majority, because the
/// disks of the others may be lost.
pub(crate) fn explain_unheard_peers(unheard: &[UnheardPeer], voters: usize) -> String {
    let reasons: Vec<&str> = unheard.iter().map(|peer| peer.why.as_str()).collect();
    let down: Vec<&str> = unheard.iter().filter(|peer| peer.is_down).map(|peer| peer.node.as_str()).collect();
    let start = match down.join(", ") {
        none if none.is_empty() => none,
        names => format!(". Start {names}, or mend the network"),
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
        assert_eq!(told, "n2 doesn't answer; n3 has an outdated certificate. Start n2, or mend the network");
        assert_eq!(explain_unheard_peers(&[unheard("n3", false)], 3), "n3 has an outdated certificate");
        assert_eq!(explain_unheard_peers(&[], 0), "");
    }
}
