//! The argument of [`StateMachine::show`](crate::StateMachine::show).

/// Application-defined bytes that a tool wants rendered as JSON. Each variant documents the expected JSON shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shown<'a> {
    /// A request, as `{"METHOD": {"ARGUMENT": …}}`.
    Request(&'a [u8]),
    /// A reply, as `{"ok": …}` or `{"error": …}`. An optional field `"caller": "NAME"` attributes the session's calls
    /// to that user from now on.
    Answer {
        /// The request that was answered.
        request: &'a [u8],
        /// The machine's reply.
        answer: &'a [u8],
    },
    /// A pushed event, as `{"TYPE": …}`.
    Event(&'a [u8]),
    /// A record of the [snapshot](crate::StateMachine::snapshot), as a row of a table: `{"COLLECTION": {"FIELD": …}}`.
    /// A record with any other number of rows is an array of these objects.
    Record(&'a [u8]),
}

impl<'a> Shown<'a> {
    /// Decodes the arguments of `rsm_show`. Returns `None` for an unknown `kind` from a newer host, or an out-of-range
    /// `request_len`.
    pub(crate) fn decode(kind: u32, input: &'a [u8], request_len: usize) -> Option<Self> {
        let (request, answer) = input.split_at_checked(request_len)?;
        match kind {
            0 => Some(Self::Request(input)),
            1 => Some(Self::Answer { request, answer }),
            2 => Some(Self::Event(input)),
            3 => Some(Self::Record(input)),
            _ => None,
        }
    }
}
