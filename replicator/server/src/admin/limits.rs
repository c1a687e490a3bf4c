//! Converts the cluster's limits from and to messages. They are named like the flags of `replicator init`, with times
//! in milliseconds.

use replicator_machine::limits::{Limit, LimitUse};
use replicator_proto::replicator::v1 as pb;

/// Returns the limits in a request, with their new values.
pub(super) fn changes(given: Vec<pb::LimitValue>) -> Result<Vec<(Limit, u64)>, String> {
    let change = |pb::LimitValue { name, value }| {
        Limit::from_operators(&name, value).ok_or_else(|| format!("no limit is called {name:?}; ListLimits names them"))
    };
    given.into_iter().map(change).collect()
}

pub(super) fn message(LimitUse { limit, value, used }: LimitUse) -> pb::LimitUse {
    let (name, unit) = limit.for_operators();
    pb::LimitUse { name, value: value / unit, used }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_can_be_set_by_its_listed_name() {
        for limit in Limit::ALL {
            let pb::LimitUse { name, value, .. } = message(LimitUse { limit, value: 7_000, used: None });
            assert_eq!(changes(vec![pb::LimitValue { name, value }]), Ok(vec![(limit, 7_000)]));
        }
        assert!(changes(vec![pb::LimitValue { name: "memory".into(), value: 1 }]).is_err());
    }
}
