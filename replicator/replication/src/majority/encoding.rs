//! Encodes and decodes appends, the messages with log entries from the leader to a follower.
//!
//! The bytes are those of serde, which would take several times as long. Serde handles the rare appends that have other
//! entries than commands.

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

/// The number of [`EntryPayload::Normal`] in its enum.
const COMMAND: u32 = 1;

/// How many bytes an append usually needs for an entry, besides the command.
const HEAD_BYTES: usize = 16;

/// A log position: term and index.
type Place = (u64, u64);

/// The fields before the entries: the leader's term, its disk, whether it was elected, the position before the entries,
/// and the number of entries.
type Head = (u64, Option<u64>, bool, Option<Place>, u64);

fn place(id: &LogId) -> Place {
    let Position { epoch, index } = position(id);
    (epoch.0, index.0)
}

fn id((term, index): Place) -> LogId {
    log_id(Position::new(term, index))
}

fn command(entry: &Entry) -> Option<&Bytes> {
    match &entry.payload {
        EntryPayload::Normal(Payload(command)) => Some(command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Creates the message for an append.
pub(super) fn frame(append: Append) -> Frame {
    if append.entries.iter().any(|entry| command(entry).is_none()) {
        return Frame::new(append);
    }
    Frame::encoded_by(move |buffer| {
        buffer.reserve(append.entries.iter().filter_map(command).map(|command| command.len() + HEAD_BYTES).sum());
        write(&append, buffer);
    })
}

/// Writes an append whose entries are all commands.
fn write(append: &Append, buffer: &mut impl BufMut) {
    let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = append;
    let (term, disk) = (vote.leader_id.term, vote.leader_id.voted_for);
    let previous = prev_log_id.as_ref().map(place);
    let head: Head = (term, Some(disk.0), vote.committed, previous, entries.len() as u64);
    codec::encode_numbers(head, buffer);
    for entry in entries {
        let command = command(entry).expect("all entries are commands");
        codec::encode_numbers((place(&entry.log_id), COMMAND, command.len() as u64), buffer);
        buffer.put_slice(command);
    }
    codec::encode_numbers(leader_commit.as_ref().map(place), buffer);
}

/// Decodes a received append. The commands in it share the memory of `message`.
pub(super) fn decode(message: &Bytes) -> Result<Append, CodecError> {
    match decode_commands(message) {
        Some(append) => Ok(append),
        None => transport::decode(message),
    }
}

/// Returns None if there are other entries than commands, or if the message is damaged.
fn decode_commands(message: &Bytes) -> Option<Append> {
    let (_version, body) = message.split_first()?;
    let ((term, disk, committed, previous, count), mut rest) = codec::decode_fields::<Head>(body)?;
    let mut vote = Vote::new(term, DiskId(disk?));
    vote.committed = committed;
    let mut entries = Vec::with_capacity(count.min(APPEND_ENTRIES_MAX) as usize);
    for _ in 0..count {
        let ((place, kind, command), after) = codec::decode_fields::<(Place, u32, &[u8])>(rest)?;
        if kind != COMMAND {
            return None;
        }
        let payload = EntryPayload::Normal(Payload(message.slice_ref(command)));
        entries.push(Entry { log_id: id(place), payload });
        rest = after;
    }
    let (commit, rest) = codec::decode_fields::<Option<Place>>(rest)?;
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

    fn append(vote: Vote, previous: Option<Place>, entries: Vec<Entry>, commit: Option<Place>) -> Append {
        AppendEntriesRequest { vote, prev_log_id: previous.map(id), entries, leader_commit: commit.map(id) }
    }

    fn entry(place: Place, payload: EntryPayload<Payload, Members>) -> Entry {
        Entry { log_id: id(place), payload }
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
