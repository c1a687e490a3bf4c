//! Reads and extends a Raft log without running Raft, for disaster recovery.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, StoredMembership};
use replicator_storage::{LogRecord, ReadLog, StorageError};
use replicator_types::{
    DiskId, Epoch, LogIndex, Position,
    codec::{self, CodecError},
};

pub use super::types::command_of;
use super::types::{self, Address, Entry, ImageMembership, SavedVote, Vote, members};
use crate::{Member, UnreadableEntry};

/// Soft limit on the bytes of one log read.
const READ_BYTES_MAX: usize = 4 << 20;

/// The memberships found in a Raft log.
#[derive(Debug, Default)]
pub struct GroupHistory {
    /// The latest membership, committed or not. Empty if neither the log nor the image has a membership.
    pub members: Vec<Member>,
    /// Every replica that any of these memberships names, with its latest details.
    pub ever: BTreeMap<DiskId, Member>,
}

/// Why a Raft log can't be read.
#[derive(Debug, thiserror::Error)]
pub enum GroupHistoryError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Entry(#[from] UnreadableEntry),
}

/// Decodes the members from an image's [`group`](crate::Image::group) field.
pub fn members_of_image(group: &[u8]) -> Result<Vec<Member>, CodecError> {
    let ImageMembership(membership) = codec::decode(group)?;
    Ok(members(membership.membership()))
}

/// Encodes the membership for an image at position `at`, with `own` as the only voter and `places` as non-voters.
///
/// # Panics
/// If a replica id occurs twice in `own` and `places`.
#[must_use]
pub fn image_members(own: &Member, places: &[Member], at: Position) -> Vec<u8> {
    let stored = StoredMembership::new(Some(types::log_id(at)), sole_voter(own, places));
    codec::encode(&ImageMembership(stored))
}

/// Calls `each` with every record of `log`, in order.
///
/// # Errors
/// If the log can't be read, or `each` fails.
pub fn for_each<L: ReadLog + ?Sized, E: From<StorageError>>(
    log: &L,
    mut each: impl FnMut(LogRecord) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = LogIndex::after(log.ends().purged);
    let end = LogIndex::after(log.ends().last);
    while next < end {
        for record in log.read(next, end, READ_BYTES_MAX)? {
            next = record.position.index.next();
            each(record)?;
        }
    }
    Ok(())
}

/// Scans a Raft log, calls `command` for each command, and returns the memberships. `imaged` is the membership of the
/// image that precedes the log, or empty.
///
/// # Errors
/// If the log can't be read, an entry can't be decoded, or `command` fails.
pub fn read<L: ReadLog + ?Sized>(
    log: &L,
    imaged: Vec<Member>,
    mut command: impl FnMut(Position, &[u8]) -> Result<(), CodecError>,
) -> Result<GroupHistory, GroupHistoryError> {
    let ever = imaged.iter().map(|member| (member.disk, member.clone())).collect();
    let mut ledger = GroupHistory { members: imaged, ever };
    for_each(log, |record| {
        let position = record.position;
        let unreadable = |source| UnreadableEntry { position, source };
        match types::to_entry(record).map_err(unreadable)?.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(entry) => command(position, &types::encoded_command(&entry)).map_err(unreadable)?,
            EntryPayload::Membership(membership) => {
                ledger.members = members(&membership);
                ledger.ever.extend(ledger.members.iter().map(|member| (member.disk, member.clone())));
            }
        }
        Ok(())
    })
    .map(|()| ledger)
}

/// Returns the log records with which `own` takes over a group after position `last`: a membership with `own` as the
/// only voter, followed by `commands`. `places` remain as non-voters, so that nodes with those names can rejoin with
/// new replica ids.
///
/// # Panics
/// If `last.epoch >= term`, or a replica id occurs twice in `own` and `places`.
#[must_use]
pub fn takeover_entries(
    own: &Member,
    places: &[Member],
    last: Option<Position>,
    term: Epoch,
    commands: &[impl AsRef<[u8]>],
) -> Vec<LogRecord> {
    assert!(last.is_none_or(|last| last.epoch < term), "term {term} doesn't follow {last:?}");
    let membership = sole_voter(own, places);
    let mut next = LogIndex::after(last);
    let mut record = |payload| {
        let position = Position { epoch: term, index: next };
        next = next.next();
        types::to_record(Entry { log_id: types::log_id(position), payload })
    };
    let commands = types::commands(commands).map(EntryPayload::Normal);
    [EntryPayload::Membership(membership)].into_iter().chain(commands).map(&mut record).collect()
}

fn sole_voter(own: &Member, places: &[Member]) -> openraft::Membership<DiskId, Address> {
    let nodes: BTreeMap<DiskId, Address> =
        places.iter().chain([own]).map(|member| (member.disk, member.into())).collect();
    assert_eq!(nodes.len(), places.len() + 1, "each disk has one place");
    let membership = openraft::Membership::new(vec![BTreeSet::from([own.disk])], nodes);
    membership.expect("the only voter is among the nodes")
}

/// Decodes a persisted vote, and returns its term.
pub fn term_of(vote: &[u8]) -> Result<Epoch, CodecError> {
    let SavedVote(vote) = codec::decode(vote)?;
    Ok(Epoch(vote.leader_id.term))
}

/// Encodes an uncommitted vote for `disk` in `term`, for [`crate::PromiseStore`].
#[must_use]
pub fn vote(term: Epoch, disk: DiskId) -> Vec<u8> {
    codec::encode(&SavedVote(Vote::new(term.0, disk)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, disk: u64) -> Member {
        Member {
            node: node.into(),
            disk: DiskId(disk),
            client_address: "127.0.0.1:1".into(),
            peer_address: "127.0.0.1:2".into(),
            voter: false,
            witness: false,
            placement: crate::Placement::Ordinary,
        }
    }

    #[test]
    fn takeover_log_has_one_voter_and_the_addresses_of_the_others() {
        let records =
            takeover_entries(&member("n1", 9), &[member("n2", 2)], Some(Position::new(7, 41)), Epoch(8), &[b"go"]);
        let positions: Vec<Position> = records.iter().map(|record| record.position).collect();
        assert_eq!(positions, [Position::new(8, 42), Position::new(8, 43)]);
        let entries: Vec<_> = records.into_iter().map(|record| types::to_entry(record).unwrap().payload).collect();
        let EntryPayload::Membership(membership) = &entries[0] else { panic!("{entries:?}") };
        let told: Vec<_> = members(membership).into_iter().map(|m| (m.node, m.disk, m.voter)).collect();
        assert_eq!(told, [("n1".into(), DiskId(9), true), ("n2".into(), DiskId(2), false)]);
        let EntryPayload::Normal(command) = &entries[1] else { panic!("{entries:?}") };
        assert_eq!(types::encoded_command(command), &b"go"[..]);
    }

    #[test]
    fn vote_contains_its_term() {
        assert_eq!(term_of(&vote(Epoch(12), DiskId(3))).unwrap(), Epoch(12));
        assert!(term_of(&[7, 7]).is_err());
    }
}
