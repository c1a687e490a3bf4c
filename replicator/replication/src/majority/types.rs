//! openraft's type configuration, and the encodings of log entries, votes and RPCs.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::{
    ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig,
    alias::{EntryOf, LogIdOf, StoredMembershipOf, VoteOf},
    impls::{self, leader_id_std::LeaderId},
    raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest},
    vote::RaftLeaderId,
};
use replicator_storage::LogRecord;
use replicator_types::{
    DiskId, LogIndex, Position,
    codec::{self, CodecError, Format},
};
use serde::{Deserialize, Serialize};

use crate::{Member, Placement, transport::Payload};

/// openraft's type parameters. A node id is a [`DiskId`], the id of a data directory (safety rule 1). A term has at
/// most one leader, as in the Raft paper.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = ();
    type NodeId = DiskId;
    type Node = Address;
    type Term = u64;
    type LeaderId = LeaderId<u64, DiskId>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = Members;
    type MembershipEdit = ChangeMembers<DiskId, Address>;
    type Payload = EntryPayload<Payload, Members>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = impls::TokioRuntime;
    type ErrorSource = impls::BoxedErrorSource;
    type Responder<T>
        = impls::ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    /// openraft's methods take and return `Vec`s, so its default batch type would copy each batch several times.
    type Batch<T>
        = Vec<T>
    where
        T: OptionalSend + 'static;
}

/// A member's name and addresses, as stored in membership entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Address {
    pub(super) node: String,
    /// The member's address for clients.
    pub(super) client: String,
    /// The member's address for other nodes.
    pub(super) peer: String,
    pub(super) kind: MemberKind,
}

/// A member's role. Stored memberships may have a `bool` for witnesses in its place, which encodes like the first two
/// variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MemberKind {
    Ordinary,
    Witness,
    NeverVotes,
    Preferred,
}

impl MemberKind {
    pub(super) const fn new(is_witness: bool, placement: Placement) -> Self {
        match placement {
            _ if is_witness => Self::Witness,
            Placement::Ordinary => Self::Ordinary,
            Placement::NeverVotes => Self::NeverVotes,
            Placement::Preferred => Self::Preferred,
        }
    }

    const fn placement(self) -> Placement {
        match self {
            Self::Ordinary | Self::Witness => Placement::Ordinary,
            Self::NeverVotes => Placement::NeverVotes,
            Self::Preferred => Placement::Preferred,
        }
    }
}

impl From<&Member> for Address {
    fn from(member: &Member) -> Self {
        Self {
            node: member.node.clone(),
            client: member.client_address.clone(),
            peer: member.peer_address.clone(),
            kind: MemberKind::new(member.witness, member.placement),
        }
    }
}

/// Lists the members: voters first, then by name. During joint consensus, only the old voter set counts as voters,
/// because its quorum is needed until the change completes.
pub(super) fn members(membership: &Members) -> Vec<Member> {
    let voters = membership.get_joint_config().first().cloned().unwrap_or_default();
    let mut members: Vec<Member> = membership
        .nodes()
        .map(|(&disk, address)| Member {
            node: address.node.clone(),
            disk,
            client_address: address.client.clone(),
            peer_address: address.peer.clone(),
            voter: voters.contains(&disk),
            witness: address.kind == MemberKind::Witness,
            placement: address.kind.placement(),
        })
        .collect();
    members.sort_by(|a, b| (!a.voter, &a.node, a.disk).cmp(&(!b.voter, &b.node, b.disk)));
    members
}

/// The voters and learners of a group.
pub(super) type Members = openraft::Membership<DiskId, Address>;
pub(super) type LogId = LogIdOf<TypeConfig>;
pub(super) type Vote = VoteOf<TypeConfig>;
pub(super) type Entry = EntryOf<TypeConfig>;

pub(super) fn position(id: &LogId) -> Position {
    Position::new(id.leader_id.term, id.index)
}

pub(super) fn log_id(position: Position) -> LogId {
    LogId::new_term_index(position.epoch.0, position.index.0)
}

// The kind byte, with which each log record's payload begins.
const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Prefixes each encoded command with its kind byte, so that the log and AppendEntries requests can use the payloads
/// without another copy. All payloads share one allocation.
pub(super) fn commands(encoded: &[impl AsRef<[u8]>]) -> impl Iterator<Item = Payload> {
    let mut payloads = BytesMut::with_capacity(encoded.iter().map(|command| 1 + command.as_ref().len()).sum());
    for command in encoded {
        payloads.put_u8(COMMAND);
        payloads.put_slice(command.as_ref());
    }
    let mut payloads = payloads.freeze();
    encoded.iter().map(move |command| Payload(payloads.split_to(1 + command.as_ref().len())))
}

/// Returns true if the entries' indexes continue from `prev_log_id` without a gap, and every command has its kind byte.
/// Otherwise appending would fail, or store an undecodable record.
pub(super) fn is_valid_append(append: &AppendEntriesRequest<TypeConfig>) -> bool {
    let first = append.prev_log_id.as_ref().map_or(0, |previous| previous.index + 1);
    (first..).zip(&append.entries).all(|(index, entry)| {
        let is_whole = match &entry.payload {
            EntryPayload::Normal(Payload(payload)) => payload.first() == Some(&COMMAND),
            EntryPayload::Blank | EntryPayload::Membership(_) => true,
        };
        is_whole && entry.log_id.index == index
    })
}

/// Returns the command without its kind byte.
pub(super) fn encoded_command(Payload(command): &Payload) -> Bytes {
    command.slice(1..)
}

pub(super) fn to_record(entry: Entry) -> LogRecord {
    let payload = match entry.payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        EntryPayload::Normal(Payload(payload)) => payload,
        EntryPayload::Membership(membership) => {
            let mut payload = vec![MEMBERSHIP];
            payload.extend(codec::encode(&Membership(membership)));
            payload.into()
        }
    };
    LogRecord { position: position(&entry.log_id), payload }
}

pub(super) fn to_entry(record: LogRecord) -> Result<Entry, CodecError> {
    let payload = match record.payload.first() {
        None => return Err(CodecError::Empty { what: "log record" }),
        Some(&BLANK) => EntryPayload::Blank,
        Some(&COMMAND) => EntryPayload::Normal(Payload(record.payload)),
        Some(&MEMBERSHIP) => EntryPayload::Membership(codec::decode::<Membership>(&record.payload[1..])?.0),
        Some(&found) => return Err(CodecError::Version { what: "log record", found, expected: MEMBERSHIP }),
    };
    Ok(Entry { log_id: log_id(record.position), payload })
}

/// Returns the command in a Raft log record, or `None` for a no-op or membership entry.
///
/// # Errors
/// If the record's kind byte is missing or unknown.
pub fn command_of(record: &LogRecord) -> Result<Option<Bytes>, CodecError> {
    match record.payload.first() {
        None => Err(CodecError::Empty { what: "log record" }),
        Some(&COMMAND) => Ok(Some(record.payload.slice(1..))),
        Some(&(BLANK | MEMBERSHIP)) => Ok(None),
        Some(&found) => Err(CodecError::Version { what: "log record", found, expected: MEMBERSHIP }),
    }
}

/// The membership in a log record.
#[derive(Serialize, Deserialize)]
struct Membership(Members);

impl Format for Membership {
    const WHAT: &'static str = "membership";
}

/// The membership stored with an image.
#[derive(Serialize, Deserialize)]
pub(super) struct ImageMembership(pub(super) StoredMembershipOf<TypeConfig>);

impl Format for ImageMembership {
    const WHAT: &'static str = "membership of an image";
}

/// The on-disk format of a Raft vote.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedVote(pub(super) Vote);

impl Format for SavedVote {
    const WHAT: &'static str = "vote";
}

/// The wire format of a vote or pre-vote request. Unlike openraft's `VoteRequest`, it is stable across releases.
#[derive(Serialize, Deserialize)]
pub(super) struct Candidacy {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// True in a leadership transfer, in which voters ignore the leader's lease.
    is_transfer: bool,
}

impl From<&VoteRequest<TypeConfig>> for Candidacy {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl Candidacy {
    /// Converts to openraft's request. The wire format doesn't name the leader that started a transfer, so the
    /// receiver's `current` vote stands in. Only lease reads, which are never used, would need the real leader.
    pub(super) fn into_request(self, current: Vote) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, is_transfer } = self;
        VoteRequest { vote, last_log_id, leadership_transfer_from: is_transfer.then_some(current) }
    }
}

/// A unary RPC between the replicas of a Raft group.
#[derive(Serialize, Deserialize)]
pub(super) enum RaftRequest {
    /// Asks whether the receiver would vote for the sender. Response: `VoteResponse`.
    PreVote(Candidacy),
    /// Raft's RequestVote. Response: `VoteResponse`, sent once the vote is durable.
    Vote(Candidacy),
    /// Announces a leadership transfer to all voters. The named successor starts an election immediately. Response:
    /// `()`.
    Transfer(TransferLeaderRequest<TypeConfig>),
    /// Replaces InstallSnapshot: the leader tells a follower to download an image at or after this position from one of
    /// these members. Response: `SnapshotResponse`, sent once the image is installed.
    Install(Vote, Position, Members),
    /// Reserves the log after this index for this replica, which is downloading an image or catching up after it.
    /// Response: the index of the receiver's newest image, if any.
    ReserveLog(DiskId, LogIndex),
}

impl Format for RaftRequest {
    const WHAT: &'static str = "request of a group";
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::{
        StoredMembership,
        raft::{SnapshotResponse, StreamAppendError, StreamAppendResult, VoteResponse},
    };
    use serde::de::DeserializeOwned;

    use super::*;

    /// The won vote for disk 7 in term 5, and the entry 9 of term 4, as released programs encode them.
    const VOTE: &[u8] = &[5, 1, 7, 1];
    const ENTRY: &[u8] = &[4, 9];
    /// One set of voters, with disk 7; one node, with its disk, name and two addresses, that is no witness.
    const MEMBERS: &[u8] = &[1, 1, 7, 1, 7, 1, b'n', 1, b'c', 1, b'p', 0];

    fn examples() -> (Vote, LogId, Members) {
        let address = Address { node: "n".into(), client: "c".into(), peer: "p".into(), kind: MemberKind::Ordinary };
        let members = openraft::Membership::new(vec![[DiskId(7)].into()], BTreeMap::from([(DiskId(7), address)]));
        (Vote::new_committed(5, DiskId(7)), log_id(Position::new(4, 9)), members.unwrap())
    }

    /// Checks that `value` is written as these bytes, and that they are read again.
    #[track_caller]
    fn assert_bytes<T: Serialize + DeserializeOwned>(value: T, parts: &[&[u8]]) {
        let encode = |value: &T| {
            let mut bytes = Vec::new();
            codec::encode_body(value, &mut bytes);
            bytes
        };
        let bytes = parts.concat();
        assert_eq!(encode(&value), bytes);
        assert_eq!(encode(&codec::decode_body("example", &bytes).unwrap()), bytes);
    }

    #[test]
    fn stored_votes_and_memberships_keep_their_bytes() {
        let (vote, entry, members) = examples();
        assert_bytes(SavedVote(vote), &[VOTE]);
        assert_bytes(Membership(members.clone()), &[MEMBERS]);
        assert_bytes(ImageMembership(StoredMembership::new(Some(entry), members)), &[&[1], ENTRY, MEMBERS]);
        assert_bytes(ImageMembership(StoredMembership::default()), &[&[0, 0, 0]]);
    }

    #[test]
    fn member_kinds_extend_the_released_flag_for_witnesses() {
        assert_bytes([false, true], &[&[0, 1]]);
        let kinds = [MemberKind::Ordinary, MemberKind::Witness, MemberKind::NeverVotes, MemberKind::Preferred];
        assert_bytes(kinds, &[&[0, 1, 2, 3]]);
    }

    #[test]
    fn messages_keep_their_bytes() {
        let (vote, entry, members) = examples();
        let request = |is_transfer| Candidacy { vote, last_log_id: Some(entry), is_transfer };
        assert_bytes(RaftRequest::PreVote(request(false)), &[&[0], VOTE, &[1], ENTRY, &[0]]);
        assert_bytes(RaftRequest::Vote(request(true)), &[&[1], VOTE, &[1], ENTRY, &[1]]);
        assert_bytes(VoteResponse::<TypeConfig>::new(vote, Some(entry), false), &[VOTE, &[0, 1], ENTRY]);
        let transfer = TransferLeaderRequest::new(vote, DiskId(8), Some(entry));
        assert_bytes(RaftRequest::Transfer(transfer), &[&[2], VOTE, &[8, 1], ENTRY]);
        assert_bytes(RaftRequest::Install(vote, position(&entry), members.clone()), &[&[3], VOTE, ENTRY, MEMBERS]);
        assert_bytes(SnapshotResponse::<TypeConfig>::new(vote), &[VOTE]);
        let payloads = [EntryPayload::Blank, EntryPayload::Membership(members)];
        let entries = payloads.map(|payload| Entry { log_id: entry, payload }).into();
        let append =
            AppendEntriesRequest::<TypeConfig> { vote, prev_log_id: None, entries, leader_commit: Some(entry) };
        assert_bytes(append, &[VOTE, &[0, 2], ENTRY, &[0], ENTRY, &[2], MEMBERS, &[1], ENTRY]);
        assert_bytes::<StreamAppendResult<TypeConfig>>(Ok(Some(entry)), &[&[0, 1], ENTRY]);
        assert_bytes::<StreamAppendResult<TypeConfig>>(Err(StreamAppendError::Conflict(entry)), &[&[1, 0], ENTRY]);
        assert_bytes::<StreamAppendResult<TypeConfig>>(Err(StreamAppendError::HigherVote(vote)), &[&[1, 1], VOTE]);
    }

    #[test]
    fn appends_with_gaps_or_unknown_entries_are_refused() {
        let entry = |index, payload| Entry { log_id: log_id(Position::new(1, index)), payload };
        let blanks = |indexes: &[u64]| indexes.iter().map(|index| entry(*index, EntryPayload::Blank)).collect();
        let append = |previous: Option<u64>, entries| AppendEntriesRequest {
            vote: Vote::new(1, DiskId(1)),
            prev_log_id: previous.map(|index| log_id(Position::new(1, index))),
            entries,
            leader_commit: None,
        };
        assert!(is_valid_append(&append(None, blanks(&[0, 1]))) && is_valid_append(&append(Some(4), blanks(&[5, 6]))));
        assert!(is_valid_append(&append(Some(4), Vec::new())));
        assert!(!is_valid_append(&append(Some(4), blanks(&[6]))), "the log before it was purged at the sender");
        assert!(!is_valid_append(&append(None, blanks(&[0, 2]))));
        let command = |kind: u8| vec![entry(0, EntryPayload::Normal(Payload(Bytes::copy_from_slice(&[kind]))))];
        assert!(is_valid_append(&append(None, command(COMMAND))) && !is_valid_append(&append(None, command(BLANK))));
    }

    #[test]
    fn commands_of_a_batch_keep_their_content() {
        let batch: Vec<Bytes> = ["one", "", "and another"].map(Bytes::from).into();
        let commands: Vec<Payload> = commands(&batch).collect();
        assert!(commands.iter().all(|Payload(payload)| payload[0] == COMMAND));
        assert_eq!(commands.iter().map(encoded_command).collect::<Vec<_>>(), batch);
    }

    #[test]
    fn joining_member_is_a_voter_after_the_membership_change() {
        let address = |node: &str| Address {
            node: node.into(),
            client: String::new(),
            peer: String::new(),
            kind: MemberKind::Ordinary,
        };
        let nodes = || [(DiskId(1), address("n1")), (DiskId(2), address("n2"))];
        let voters = |configs: Vec<BTreeSet<DiskId>>| {
            let members = members(&openraft::Membership::new(configs, BTreeMap::from(nodes())).expect("it is valid"));
            members.into_iter().filter(|member| member.voter).map(|member| member.node).collect::<Vec<_>>()
        };
        let (before, after) = (BTreeSet::from([DiskId(1)]), BTreeSet::from([DiskId(1), DiskId(2)]));
        assert_eq!(voters(vec![before, after.clone()]), ["n1"]);
        assert_eq!(voters(vec![after]), ["n1", "n2"]);
    }
}
