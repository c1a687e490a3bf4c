//! The parts of the state that a module names, for live queries (`docs/reference/guest-abi.md`).
//!
//! A module names a part by a push to a reserved receiver. Programs that don't know parts treat that like any push
//! without subscribers, so a cluster with such programs doesn't diverge.

use crate::outcome::{AppliedEntry, Push};

/// The first half of the receiver of a push that names a part.
const PREFIX: &[u8; 8] = b"rsm-part";

/// The module's id of a part of its state. A log entry names the parts that it changes, and a query those that it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatePart(pub u64);

impl StatePart {
    /// Returns the part that a push names. None if the push is an event.
    #[inline]
    #[must_use]
    pub fn named_by(push: &Push) -> Option<Self> {
        let id = push.to.strip_prefix(PREFIX)?.try_into().ok()?;
        push.payload.is_empty().then(|| Self(u64::from_le_bytes(id)))
    }

    /// Removes the pushes that name parts, and returns these parts.
    pub fn take_from(pushes: &mut Vec<Push>) -> Vec<Self> {
        let parts = pushes.iter().filter_map(Self::named_by).collect();
        pushes.retain(|push| Self::named_by(push).is_none());
        parts
    }
}

impl AppliedEntry {
    /// Removes the pushes that name parts, for tools that show or compare what clients get.
    #[must_use]
    pub fn without_parts(mut self) -> Self {
        StatePart::take_from(&mut self.pushes);
        self
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::outcome::Outcome;

    #[test]
    fn only_empty_pushes_to_the_reserved_receivers_name_parts() {
        let push = |to: &[u8; 16], payload: &'static str| Push { to: *to, payload: Bytes::from(payload) };
        let reserved = b"rsm-part\x01\x02\0\0\0\0\0\0";
        let pushes = vec![push(reserved, ""), push(reserved, "event"), push(b"an event's topic", "")];
        assert_eq!(StatePart::take_from(&mut pushes.clone()), [StatePart(0x201)]);
        let applied = AppliedEntry { pushes: pushes.clone(), ..Outcome::LoggedIn.into() };
        assert_eq!(applied.without_parts().pushes, pushes[1..]);
    }
}
