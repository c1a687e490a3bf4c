//! The entries of the log: commands, with the time and the random seed from the node that proposed them.

use bytes::Bytes;
use replicator_module::limits::{Limit, Limits};
use replicator_types::{
    ClusterId, FetchId, Lineage, LogIndex, LoginHash, ModuleHash, Seed, Sequence, SessionId, User,
    codec::{self, CodecError, Format},
};
use serde::{Deserialize, Serialize};

use crate::{fetches::FetchMark, logins::LogOut};

/// An entry of the replicated log. It contains everything that can affect the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Log time in microseconds since 1970. It only decreases at a [`Command::SetBack`] (safety rule 15).
    pub time_us: i64,
    /// 16 random bytes from the proposer's cryptographic generator.
    pub seed: Seed,
    pub command: Command,
}

impl Format for Entry {
    const WHAT: &'static str = "log entry";
    const VERSION: u8 = 2;
    const VERSION_MAX: u8 = 6;

    fn version(&self) -> u8 {
        match self.command {
            Command::RaiseLevel { .. } | Command::SetLimits { .. } | Command::UserRequest { .. } => 3,
            Command::LogIn { .. }
            | Command::LogOut { .. }
            | Command::OpenSharedSession
            | Command::AnswerFetch { .. } => 4,
            Command::Erase { .. } | Command::MarkFetch { .. } => 5,
            Command::HoldFetches { .. } => 6,
            _ => Self::VERSION,
        }
    }
}

/// How many bytes the fields of an encoded request take at most, without the user's name and the request itself.
const NUMBERS_BYTES_MAX: usize = 96;

impl Entry {
    /// Decodes an entry. A request in it shares the memory of `encoded`.
    ///
    /// # Errors
    /// If the version is unknown, or if the bytes are damaged.
    pub fn decode(encoded: &Bytes) -> Result<Self, CodecError> {
        match Self::decode_request(encoded) {
            Some(entry) => Ok(entry),
            None => codec::in_parts(encoded, || codec::decode(encoded)),
        }
    }

    /// Decodes only the time of an entry. None if the bytes are too few.
    #[must_use]
    pub fn decode_time_us(encoded: &[u8]) -> Option<i64> {
        Some(codec::decode_fields(encoded.get(1..)?)?.0)
    }

    /// Encodes the entry, as [`codec::encode`] does. A request takes a fraction of the time, and is copied only once.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (number, user, session, sequence, acked_below, request) = match &self.command {
            Command::Request { session, sequence, acked_below, request } => {
                (4_u32, None, session, sequence, acked_below, request)
            }
            Command::UserRequest { user, session, sequence, acked_below, request } => {
                (12, Some(user.as_str()), session, sequence, acked_below, request)
            }
            _ => return codec::encode(self),
        };
        let mut encoded = Vec::with_capacity(NUMBERS_BYTES_MAX + user.map_or(0, str::len) + request.len());
        encoded.push(self.version());
        codec::encode_numbers((self.time_us, self.seed.0, number), &mut encoded);
        if let Some(user) = user {
            codec::encode_numbers(user.len(), &mut encoded);
            encoded.extend_from_slice(user.as_bytes());
        }
        codec::encode_numbers((session.0, sequence.0, acked_below.0, request.len()), &mut encoded);
        encoded.extend_from_slice(request);
        encoded
    }

    /// Decodes a [`Command::Request`] or [`Command::UserRequest`] faster than serde can. Returns None for all other
    /// entries, and for damaged ones.
    fn decode_request(encoded: &Bytes) -> Option<Self> {
        let (&version, body) = encoded.split_first()?;
        let ((time_us, seed, number), rest) = codec::decode_fields::<(i64, _, u32)>(body)?;
        let (user, rest) = match (version, number) {
            (2, 4) => (None, rest),
            (3, 12) => {
                let (user, rest) = codec::decode_fields::<&str>(rest)?;
                (Some(User::try_from(user.to_owned()).ok()?), rest)
            }
            _ => return None,
        };
        let ((session, sequence, acked_below, request), rest) = codec::decode_fields::<(_, u64, u64, &[u8])>(rest)?;
        if !rest.is_empty() {
            return None;
        }
        let (session, sequence, acked_below) = (SessionId(session), Sequence(sequence), Sequence(acked_below));
        let request = encoded.slice_ref(request);
        let command = match user {
            Some(user) => Command::UserRequest { user, session, sequence, acked_below, request },
            None => Command::Request { session, sequence, acked_below, request },
        };
        Some(Self { time_us, seed: Seed(seed), command })
    }
}

/// The command of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Starts a history, with the module to run and its limits. This is the first command.
    Genesis(Box<Genesis>),
    /// Opens a session. Its id is derived from the cluster's lineage, and the entry's seed and log index.
    OpenSession {
        /// Requested time to live, in microseconds of the session clock. 0 stands for the default.
        ttl_us: u64,
    },
    CloseSession {
        session: SessionId,
    },
    /// Extends the life of a session.
    KeepAlive {
        session: SessionId,
    },
    /// Executes a request at most once.
    Request {
        session: SessionId,
        /// Number of the request in its session.
        sequence: Sequence,
        /// The client has received the outcomes of all requests below this number.
        acked_below: Sequence,
        #[serde(with = "codec::part")]
        request: Bytes,
    },
    /// Advances the session clock by at most two ticks, and expires sessions. The primary proposes ticks regularly.
    Tick,
    /// Gives the cluster's history a new id, its lineage, after an operator's recovery (safety rule 3). All sessions
    /// are closed, because their ids belong to the old lineage.
    Recover {
        /// Id of the cluster's history before the recovery.
        replaces: Lineage,
        /// Id of the cluster's history from this entry on.
        lineage: Lineage,
    },
    /// Activates another module, which takes over the logical state from this position on. If that fails, the old
    /// module continues unchanged, and the outcome says why. To go back, activate the previous module.
    Activate {
        /// The new module. A node without it fetches it before it continues.
        module: ModuleHash,
        /// The module that must currently be active. Otherwise the command has no effect.
        expected: ModuleHash,
    },
    /// Switches the cluster to another wasm engine (safety rule 19). Programs with the old engine apply no further
    /// entries. Programs with the new engine continue from an image taken here or later.
    Upgrade {
        /// Fingerprint of the current wasm engine. If the cluster has another one, the command has no effect.
        from: String,
        /// Fingerprint of the new wasm engine: what [`crate::engine_fingerprint`] returns in programs that have it.
        to: String,
    },
    /// Sets log time back to the time of this entry, because it was ahead of the cluster's clocks. The session clock
    /// doesn't change.
    SetBack {
        /// The log time to correct. If log time is lower by now, an earlier copy of this entry was applied, and the
        /// command has no effect.
        from_us: i64,
    },
    /// Raises the cluster's feature level, which determines the version of entries, images and rules. It is proposed
    /// only after every member has reported a program that supports the level. An older program halts at this entry.
    RaiseLevel {
        /// The new level. If the cluster already has it, the command has no effect.
        level: u8,
    },
    /// Changes limits, from feature level 2 on. Either all of them change or none.
    SetLimits {
        /// The limits to change, with their new values.
        changes: Vec<(Limit, u64)>,
    },
    /// A [`Command::Request`] from a user whom the proposing node has identified. From feature level 2 on.
    UserRequest {
        /// The user who sent the request. A user can have several sessions, and a session several users.
        user: User,
        session: SessionId,
        /// Number of the request in its session.
        sequence: Sequence,
        /// The client has received the outcomes of all requests below this number.
        acked_below: Sequence,
        /// The request, which the module interprets.
        #[serde(with = "codec::part")]
        request: Bytes,
    },
    /// Records that a user has logged in with a browser. From feature level 3 on.
    LogIn {
        login: LoginHash,
        user: User,
        /// How long the login lasts, in microseconds of log time.
        lasts_us: u64,
    },
    /// Ends logins. From feature level 3 on.
    LogOut {
        /// The logins to end.
        which: LogOut,
    },
    /// Opens a session in which a node executes requests of many callers, one after the other. The module doesn't learn
    /// of this session, and gets its requests without one. From feature level 3 on.
    OpenSharedSession,
    /// Ends a pending fetch, and gives its answer to the module. Has no effect if the fetch isn't pending. From feature
    /// level 3 on.
    AnswerFetch {
        fetch: FetchId,
        /// The answer, or the reason why there is none, in the format of `docs/reference/guest-abi.md`.
        #[serde(with = "codec::part")]
        answer: Bytes,
    },
    /// Erases the traces of data that the module has deleted. A new instance of the module takes over its logical state.
    /// From feature level 5 on.
    Erase {
        /// The stored replies and retained pushes of entries before this index are dropped.
        before: LogIndex,
    },
    /// Records whether a pending fetch may have been sent, so that no other primary sends it again. From feature level 5
    /// on.
    MarkFetch {
        fetch: FetchId,
        /// The mark that the fetch must have. Otherwise the command has no effect.
        from: FetchMark,
        to: FetchMark,
    },
    /// Keeps all primaries from sending fetches, or lets them send again. A restore can begin with this, because the
    /// lost cluster may have sent the same requests. From feature level 6 on.
    HoldFetches {
        is_held: bool,
    },
}

/// The content of a history's first entry: the application, and everything else that can affect results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    pub cluster: ClusterId,
    /// The first lineage: the id of the cluster's history until a recovery gives it a new one.
    pub lineage: Lineage,
    /// The first active module.
    pub module: ModuleHash,
    /// The application's configuration, which is passed to `rsm_init`.
    pub app_config: Bytes,
    /// The limits that can affect results (safety rule 16).
    pub limits: Limits,
    /// Fingerprint of the wasm engine that all nodes must have until an upgrade (safety rule 19): see
    /// [`crate::engine_fingerprint`].
    pub engine: String,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(time_us: i64, seed: [u8; 16], command: Command) -> Entry {
        Entry { time_us, seed: Seed(seed), command }
    }

    proptest! {
        #[test]
        fn requests_are_encoded_and_decoded_as_by_serde(
            (time_us, seed) in any::<(i64, [u8; 16])>(),
            (session, sequence, acked_below) in any::<([u8; 16], u64, u64)>(),
            (request, user) in any::<(Vec<u8>, String)>(),
            cut in any::<usize>(),
        ) {
            let (session, request) = (SessionId(session), Bytes::from(request));
            let (sequence, acked_below) = (Sequence(sequence), Sequence(acked_below));
            let user = User::try_from(user).expect("proptest makes short names");
            for command in [
                Command::Request { session, sequence, acked_below, request: request.clone() },
                Command::UserRequest { user, session, sequence, acked_below, request },
            ] {
                let entry = entry(time_us, seed, command);
                let encoded = Bytes::from(codec::encode(&entry));
                prop_assert_eq!(&entry.encode(), &encoded);
                prop_assert_eq!(Entry::decode_time_us(&encoded), Some(time_us));
                prop_assert_eq!(Entry::decode_request(&encoded), Some(entry));
                let cut = encoded.slice(..cut % encoded.len());
                prop_assert_eq!(Entry::decode_request(&cut), None);
                let longer = Bytes::from([&encoded[..], &[0]].concat());
                prop_assert_eq!(Entry::decode_request(&longer), None);
            }
        }
    }

    #[test]
    fn other_entries_are_decoded_too() {
        let session = SessionId([4; 16]);
        let answer = Command::AnswerFetch { fetch: FetchId([7; 16]), answer: Bytes::from_static(b"an answer") };
        for command in [Command::Tick, Command::CloseSession { session }, answer] {
            let entry = entry(-7, [4; 16], command);
            let encoded = Bytes::from(codec::encode(&entry));
            assert_eq!(Entry::decode_request(&encoded), None);
            assert_eq!(Entry::decode(&encoded).unwrap(), entry);
        }
        assert!(matches!(Entry::decode(&Bytes::from_static(&[9, 0])), Err(CodecError::Version { found: 9, .. })));
    }
}
