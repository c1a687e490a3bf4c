//! A fast codec for AppendEntries requests.
//!
//! It produces the same bytes as serde, which takes several times as long. The rare requests with no-op or membership
//! entries fall back to serde.

use bytes::{BufMut, Bytes};
use openraft::{EntryPayload, raft::AppendEntriesRequest};
use replicator_types::{
    DiskId, Position,
    codec::{self, CodecError},
};

use super::{
    APPEND_ENTRIES_MAX,
    notices::Append,
    types::{Entry, LogId, Vote, log_id, position},
};
use crate::transport::{self, Frame, Payload};

/// The variant index of [`EntryPayload::Normal`] in serde's encoding.
const COMMAND: u32 = 1;

/// Typical encoding overhead per entry, used to size the buffer.
const HEAD_BYTES: usize = 16;

/// A log position, as `(term, index)`.
type TermIndex = (u64, u64);

/// The fields before the entries: `(term, leader id, vote.committed, prev_log_id, entry count)`.
type Head = (u64, Option<u64>, bool, Option<TermIndex>, u64);

fn term_index(id: &LogId) -> TermIndex {
    let Position { epoch, index } = position(id);
    (epoch.0, index.0)
}

fn id((term, index): TermIndex) -> LogId {
    log_id(Position::new(term, index))
}

fn command(entry: &Entry) -> Option<&Bytes> {
    match &entry.payload {
        EntryPayload::Normal(Payload(command)) => Some(command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Wraps `append` in an outgoing message, which is encoded lazily.
pub(super) fn frame(append: Append) -> Frame {
    if append.entries.iter().any(|entry| command(entry).is_none()) {
        return Frame::new(append);
    }
    Frame::encoded_by(move |buffer| {
        buffer.reserve(append.entries.iter().filter_map(command).map(|command| command.len() + HEAD_BYTES).sum());
        write(&append, buffer);
    })
}

/// Encodes `append`, whose entries must all be commands.
fn write(append: &Append, buffer: &mut impl BufMut) {
    let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = append;
    let (term, disk) = (vote.leader_id.term, vote.leader_id.voted_for);
    let previous = prev_log_id.as_ref().map(term_index);
    let head: Head = (term, Some(disk.0), vote.committed, previous, entries.len() as u64);
    codec::encode_numbers(head, buffer);
    for entry in entries {
        let command = command(entry).expect("all entries are commands");
        codec::encode_numbers((term_index(&entry.log_id), COMMAND, command.len() as u64), buffer);
        buffer.put_slice(command);
    }
    codec::encode_numbers(leader_commit.as_ref().map(term_index), buffer);
}

/// Decodes an AppendEntries request. Its commands are zero-copy slices of `message`.
pub(super) fn decode(message: &Bytes) -> Result<Append, CodecError> {
    match decode_commands(message) {
        Some(append) => Ok(append),
        None => transport::decode(message),
    }
}

/// The fast path of [`decode`]. Returns `None` if an entry isn't a command, or `message` is malformed.
fn decode_commands(message: &Bytes) -> Option<Append> {
    let (_version, body) = message.split_first()?;
    let ((term, disk, committed, previous, count), mut rest) = codec::decode_fields::<Head>(body)?;
    let mut vote = Vote::new(term, DiskId(disk?));
    vote.committed = committed;
    let mut entries = Vec::with_capacity(count.min(APPEND_ENTRIES_MAX) as usize);
    for _ in 0..count {
        let ((term_index, kind, command), after) = codec::decode_fields::<(TermIndex, u32, &[u8])>(rest)?;
        if kind != COMMAND {
            return None;
        }
        let payload = EntryPayload::Normal(Payload(message.slice_ref(command)));
        entries.push(Entry { log_id: id(term_index), payload });
        rest = after;
    }
    let (commit, rest) = codec::decode_fields::<Option<TermIndex>>(rest)?;
    let append = AppendEntriesRequest { vote, prev_log_id: previous.map(id), entries, leader_commit: commit.map(id) };
    rest.is_empty().then_some(append)
}

#[cfg(test)]
mod tests {
    use super::{super::types::Members, *};

    fn encoded_by_serde(append: &Append) -> Bytes {
        let mut message = vec![transport::PROTOCOL_VERSION];
        codec::encode_body(append, &mut message);
        message.into()
    }

    fn append(vote: Vote, previous: Option<TermIndex>, entries: Vec<Entry>, commit: Option<TermIndex>) -> Append {
        AppendEntriesRequest { vote, prev_log_id: previous.map(id), entries, leader_commit: commit.map(id) }
    }

    fn entry(term_index: TermIndex, payload: EntryPayload<Payload, Members>) -> Entry {
        Entry { log_id: id(term_index), payload }
    }

    #[test]
    fn appends_are_encoded_as_by_serde() {
        // The length of an encoded number changes after each of these.
        let numbers = [0, 250, u64::from(u16::MAX), u64::from(u32::MAX), u64::MAX];
        for (i, number) in numbers.into_iter().enumerate() {
            let commands = (0..i).map(|i| {
                let command = Bytes::from(vec![7; [0, 250, 251, 70_000][i]]);
                entry((number, numbers[i]), EntryPayload::Normal(Payload(command)))
            });
            let mut vote = Vote::new(number, DiskId(number));
            vote.committed = i % 2 == 0;
            let (previous, commit) = ((i > 1).then_some((number, i as u64)), (i > 2).then_some((3, number)));
            let append = append(vote, previous, commands.collect(), commit);
            let mut message = vec![transport::PROTOCOL_VERSION];
            write(&append, &mut message);
            let message = Bytes::from(message);
            assert!(message == encoded_by_serde(&append), "{number}");
            let decoded = decode_commands(&message).expect("all entries are commands");
            assert!(encoded_by_serde(&decoded) == message, "{number}");
            for cut in (0..message.len()).step_by(1 + message.len() / 100) {
                assert!(decode(&message.slice(..cut)).is_err(), "{number}, cut at {cut}");
            }
        }
    }

    #[test]
    fn append_with_another_entry_is_left_to_serde() {
        let command = EntryPayload::Normal(Payload(Bytes::from_static(b"command")));
        let entries = vec![entry((3, 5), command), entry((3, 6), EntryPayload::Blank)];
        let message = encoded_by_serde(&append(Vote::new_committed(3, DiskId(1)), Some((2, 4)), entries, None));
        assert!(decode_commands(&message).is_none());
        let decoded = decode(&message).unwrap();
        assert!(decoded.entries[1].payload == EntryPayload::Blank && encoded_by_serde(&decoded) == message);
    }
}
