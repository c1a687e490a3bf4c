//! The output of a call: a list of records in a buffer that is reused across calls.
//!
//! A record is `{u32 tag; u32 len; [u8; 16] to; len bytes; zeros up to a multiple of 8}`.

use std::ops::Range;

use crate::{SessionId, parts, sha256::sha256};

/// Size of the header that precedes a record's payload, in bytes.
pub(crate) const RECORD_HEADER_BYTES: usize = 24;
pub(crate) const TAG_REPLY: u32 = 0;
pub(crate) const TAG_PUSH: u32 = 1;
pub(crate) const TAG_LOG: u32 = 2;
pub(crate) const TAG_FETCH: u32 = 3;

/// Value of a reply record's `to` field that marks the reply as identical for all users.
const FOR_ALL: [u8; 16] = {
    let mut to = [0; 16];
    to[0] = 1;
    to
};

/// The id of a topic, to which clients subscribe: the first 16 bytes of the SHA-256 of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicId(pub [u8; 16]);

impl TopicId {
    /// Returns the id of the topic with this name. Computes a hash, so store the id if you push often.
    pub fn of_name(name: &str) -> Self {
        Self::of_bytes(name.as_bytes())
    }

    /// Returns the first 16 bytes of the SHA-256 of `bytes`, as a short id for them.
    pub fn of_bytes(bytes: &[u8]) -> Self {
        let mut id = [0; 16];
        id.copy_from_slice(&sha256(bytes)[..16]);
        Self(id)
    }
}

/// Whether a call can still reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reply {
    Open,
    /// The reply record starts at this offset of `Output::list`.
    Given(usize),
    /// The kind of call has no reply: a tick, a connect, a disconnect or a fetch response.
    Forbidden,
}

/// The output of a call: a reply, pushed events, and log lines.
#[derive(Debug)]
pub struct Output {
    list: Vec<u8>,
    reply: Reply,
}

impl Output {
    /// Creates an output that no host reads.
    #[doc(hidden)]
    #[must_use]
    pub const fn detached() -> Self {
        Self::new()
    }

    pub(crate) const fn new() -> Self {
        Self { list: Vec::new(), reply: Reply::Forbidden }
    }

    /// Clears the output for the next call. `may_reply` is true for requests, queries and timers.
    pub(crate) fn begin(&mut self, may_reply: bool) {
        self.list.clear();
        self.reply = if may_reply { Reply::Open } else { Reply::Forbidden };
    }

    /// Returns the allocated size of the output buffer, in bytes.
    #[cfg(all(target_arch = "wasm32", feature = "allocator"))]
    pub(crate) const fn capacity(&self) -> usize {
        self.list.capacity()
    }

    /// Frees the memory of the output buffer.
    #[cfg(all(target_arch = "wasm32", feature = "allocator"))]
    pub(crate) fn shrink(&mut self) {
        self.list = Vec::new();
    }

    /// Returns the output's records in the format of the ABI.
    pub(crate) fn list(&self) -> &[u8] {
        &self.list
    }

    /// Replies to the client. Without a call of this method, the client gets an empty reply.
    ///
    /// # Panics
    /// If this call has already replied, or isn't a request, a query or a timer call.
    #[inline]
    pub fn reply(&mut self, bytes: &[u8]) {
        self.reply_with(|list| list.extend_from_slice(bytes));
    }

    /// Replies to the client with the bytes that `write` appends to the output buffer, which saves a copy.
    ///
    /// # Panics
    /// As [`Output::reply`], and if `write` removes bytes.
    #[inline]
    pub fn reply_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.reply_to(&[0; 16], write);
    }

    /// Replies to a query like [`Output::reply`], and declares that the reply is the same for all users. A node then
    /// evaluates a live query once for all subscribed users.
    ///
    /// # Panics
    /// As [`Output::reply`].
    pub fn reply_to_all(&mut self, bytes: &[u8]) {
        self.reply_to(&FOR_ALL, |list| list.extend_from_slice(bytes));
    }

    #[inline]
    fn reply_to(&mut self, to: &[u8; 16], write: impl FnOnce(&mut Vec<u8>)) {
        match self.reply {
            Reply::Open => self.reply = Reply::Given(self.list.len()),
            Reply::Given(_) => panic!("a call replies once"),
            Reply::Forbidden => panic!("only requests and queries have somebody to reply to"),
        }
        self.record(TAG_REPLY, to, write);
    }

    /// Pushes an event to the subscribers of a session.
    pub fn push(&mut self, to: SessionId, bytes: &[u8]) {
        self.record(TAG_PUSH, &to.0, |list| list.extend_from_slice(bytes));
    }

    /// Pushes the same event to all `sessions`, and returns the number of sessions. `write` appends the event's
    /// payload. It is called once, or not at all if `sessions` is empty.
    ///
    /// # Panics
    /// If `write` removes bytes.
    pub fn push_to_each(
        &mut self,
        sessions: impl IntoIterator<Item = SessionId>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> u32 {
        let mut sessions = sessions.into_iter();
        let Some(first) = sessions.next() else { return 0 };
        let record = self.record(TAG_PUSH, &first.0, write);
        let mut count = 1;
        for session in sessions {
            let start = self.list.len();
            self.list.extend_from_within(record.clone());
            self.list[start + 8..start + 24].copy_from_slice(&session.0);
            count += 1;
        }
        count
    }

    /// Pushes an event to the subscribers of a topic.
    pub fn push_to_topic(&mut self, to: TopicId, bytes: &[u8]) {
        self.record(TAG_PUSH, &to.0, |list| list.extend_from_slice(bytes));
    }

    /// Writes a line for `replicator logs`, like [`log`](crate::log).
    pub fn log(&mut self, line: &str) {
        crate::log(line);
    }

    pub(crate) fn add_line(&mut self, line: &[u8]) {
        self.record(TAG_LOG, &[0; 16], |list| list.extend_from_slice(line));
    }

    /// Asks the cluster to send an HTTP request, encoded as in `docs/reference/guest-abi.md`. The response is passed to
    /// [`StateMachine::answer`](crate::StateMachine::answer), with the caller-chosen id `fetch`.
    ///
    /// Allowed only if the machine sets [`TIMERS`](crate::StateMachine::TIMERS), the call isn't a query, and all nodes
    /// support fetches. Otherwise the call is rolled back as after a panic.
    pub fn fetch(&mut self, fetch: [u8; 16], request: &[u8]) {
        self.record(TAG_FETCH, &fetch, |list| list.extend_from_slice(request));
    }

    /// Marks the query's reply as independent of the current time, by setting byte 1 of the reply record's `to` field.
    pub(crate) fn mark_reply_timeless(&mut self) {
        if let Reply::Given(start) = self.reply {
            self.list[start + 9] = 1;
        }
    }

    /// Records that the call has changed or read the state [part](crate::parts) whose name has this `hash`.
    pub(crate) fn name_part(&mut self, hash: u64) {
        let mut to = [0; 16];
        to[..8].copy_from_slice(&parts::PREFIX);
        to[8..].copy_from_slice(&hash.to_le_bytes());
        self.record(TAG_PUSH, &to, |_| {});
    }

    /// Appends a record to the output. Returns its byte range in `list`.
    #[inline]
    fn record(&mut self, tag: u32, to: &[u8; 16], write: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.list.len();
        let mut header = [0; RECORD_HEADER_BYTES];
        header[0..4].copy_from_slice(&tag.to_le_bytes());
        header[8..24].copy_from_slice(to);
        self.list.extend_from_slice(&header);
        write(&mut self.list);
        let end = self.list.len();
        assert!(end >= start + RECORD_HEADER_BYTES, "an output's writer only appends");
        let len = u32::try_from(end - start - RECORD_HEADER_BYTES).expect("a record is smaller than the memory");
        self.list[start + 4..start + 8].copy_from_slice(&len.to_le_bytes());
        // Appending eight zeros and truncating compiles to a single store. Appending the exact number would call
        // memory.fill.
        self.list.extend_from_slice(&[0; 8]);
        self.list.truncate(end.next_multiple_of(8));
        start..self.list.len()
    }
}

/// Iterates over the records of a well-formed list: tag, receiver and payload.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn records(mut list: &[u8]) -> impl Iterator<Item = (u32, [u8; 16], &[u8])> {
    const MALFORMED: &str = "the SDK writes well-formed lists";
    std::iter::from_fn(move || {
        let (tag, rest) = list.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk().expect(MALFORMED);
        let (to, rest) = rest.split_first_chunk().expect(MALFORMED);
        let len = u32::from_le_bytes(*len) as usize;
        let (payload, _) = rest.split_at_checked(len).expect(MALFORMED);
        list = rest.get(len.next_multiple_of(8)..).expect(MALFORMED);
        Some((u32::from_le_bytes(*tag), *to, payload))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_the_abi_layout() {
        let mut output = Output::new();
        output.begin(true);
        output.push(SessionId([7; 16]), b"abc");
        output.reply_to_all(b"");
        let mut expected = vec![1, 0, 0, 0, 3, 0, 0, 0];
        expected.extend([7; 16]);
        expected.extend(*b"abc\0\0\0\0\0");
        expected.extend([0; 8]);
        expected.extend(FOR_ALL);
        assert_eq!(output.list(), expected);
    }

    #[test]
    fn records_of_every_payload_length_round_trip() {
        let mut output = Output::new();
        output.begin(true);
        let payloads: Vec<Vec<u8>> = (0..40).map(|len| vec![0xee; len]).collect();
        payloads.iter().for_each(|payload| output.push_to_topic(TopicId([9; 16]), payload));
        output.add_line(b"done");
        let read: Vec<_> = records(output.list()).collect();
        for (record, payload) in read.iter().zip(&payloads) {
            assert_eq!(*record, (TAG_PUSH, [9; 16], payload.as_slice()));
        }
        assert_eq!(read.last(), Some(&(TAG_LOG, [0; 16], b"done".as_slice())));
        assert_eq!(read.len(), payloads.len() + 1);
    }

    #[test]
    fn a_push_to_many_is_written_once() {
        let mut output = Output::new();
        output.begin(false);
        let sessions = [SessionId([1; 16]), SessionId([2; 16]), SessionId([3; 16])];
        let mut written = 0;
        let count = output.push_to_each(sessions, |list| {
            written += 1;
            list.extend_from_slice(b"hello");
        });
        assert_eq!((count, written), (3, 1));
        let read: Vec<_> = records(output.list()).collect();
        assert_eq!(read, sessions.map(|session| (TAG_PUSH, session.0, b"hello".as_slice())));
        assert_eq!(output.push_to_each([], |_| panic!("nobody listens")), 0);
    }

    #[test]
    #[should_panic(expected = "replies once")]
    fn a_second_reply_panics() {
        let mut output = Output::new();
        output.begin(true);
        output.reply(b"1");
        output.reply(b"2");
    }

    #[test]
    #[should_panic(expected = "somebody to reply to")]
    fn reply_without_a_request_panics() {
        let mut output = Output::new();
        output.begin(false);
        output.reply(b"");
    }

    #[test]
    fn topic_id_is_a_prefix_of_the_sha256_of_its_name() {
        // SHA-256("abc") = ba7816bf 8f01cfea 414140de 5dae2223 ...
        let expected = [0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea, 0x41, 0x41, 0x40, 0xde, 0x5d, 0xae, 0x22, 0x23];
        assert_eq!(TopicId::of_name("abc"), TopicId(expected));
    }
}
