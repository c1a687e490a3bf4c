//! The argument of [`StateMachine::show`](crate::StateMachine::show).

/// Bytes in the machine's own format, which a tool wants to show to people. Each variant names the JSON that tools
/// expect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shown<'a> {
    /// A request, as `{"METHOD": {"ARGUMENT": …}}`.
    Request(&'a [u8]),
    /// An answer, as `{"ok": …}` or `{"error": …}`. A further field `"caller": "NAME"` says who uses the request's session
    /// from now on.
    Answer {
        /// The request that was answered.
        request: &'a [u8],
        /// The machine's reply.
        answer: &'a [u8],
    },
    /// A pushed event, as `{"TYPE": …}`.
    Event(&'a [u8]),
    /// A record of the [snapshot](crate::StateMachine::snapshot), as a row of a table: `{"COLLECTION": {"FIELD": …}}`.
    Record(&'a [u8]),
}

impl<'a> Shown<'a> {
    /// Decodes the arguments of `rsm_show`. None for a kind that later hosts have added.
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
