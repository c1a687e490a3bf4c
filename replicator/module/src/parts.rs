//! State parts: module-defined ids that limit which live queries a log entry invalidates
//! (`docs/reference/guest-abi.md`).
//!
//! A module reports a part as an empty push to a reserved recipient. Older binaries treat it as an ordinary push
//! without subscribers, so a mixed-version cluster doesn't diverge.

use crate::outcome::{AppliedEntry, Push};

/// A push that reports a part has the recipient `PREFIX`, followed by the part's id as a little-endian `u64`.
const PREFIX: &[u8; 8] = b"rsm-part";

/// Module-defined id of a part of the module's state. The module reports which parts a log entry changes, and which
/// parts a query reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatePart(pub u64);

impl StatePart {
    /// Returns the part that `push` reports, or `None` for an ordinary push.
    #[inline]
    #[must_use]
    pub fn named_by(push: &Push) -> Option<Self> {
        let id = push.to.strip_prefix(PREFIX)?.try_into().ok()?;
        push.payload.is_empty().then(|| Self(u64::from_le_bytes(id)))
    }

    /// Removes the part reports from `pushes`, and returns the reported parts.
    pub fn take_from(pushes: &mut Vec<Push>) -> Vec<Self> {
        let parts = pushes.iter().filter_map(Self::named_by).collect();
        pushes.retain(|push| Self::named_by(push).is_none());
        parts
    }
}

impl AppliedEntry {
    /// Removes the pushes that report a [`StatePart`], for tools that show or compare what clients receive.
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
