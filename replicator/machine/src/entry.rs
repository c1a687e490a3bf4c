//! Log entries: a command, plus the timestamp and random seed that its proposer chose. `docs/formats.md` specifies the
//! encoding.

use bytes::Bytes;
use replicator_module::limits::{Limit, Limits};
use replicator_types::{
    ClusterId, FetchId, Lineage, LogIndex, LoginHash, ModuleHash, Seed, Sequence, SessionId, User,
    codec::{self, CodecError, Format},
};
use serde::{Deserialize, Serialize};

use crate::{fetches::FetchMark, logins::LogOut};

/// An entry of the replicated log. It carries the time and the randomness for its command, so that all replicas compute
/// the same result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's timestamp, in microseconds since 1970. It may be lower than the previous entry's: applying the
    /// entry sets log time to `max(log time, time_us)`, except for [`Command::SetBack`] (safety rule 15).
    pub time_us: i64,
    /// 16 random bytes from the proposer's cryptographic generator.
    pub seed: Seed,
    pub command: Command,
}

impl Format for Entry {
    const WHAT: &'static str = "log entry";
    const VERSION: u8 = 2;
    const VERSION_MAX: u8 = 7;

    fn version(&self) -> u8 {
        match self.command {
            Command::RaiseLevel { .. } | Command::SetLimits { .. } | Command::UserRequest { .. } => 3,
            Command::LogIn { .. }
            | Command::LogOut { .. }
            | Command::OpenSharedSession
            | Command::AnswerFetch { .. } => 4,
            Command::Erase { .. } | Command::MarkFetch { .. } => 5,
            Command::HoldFetches { .. } => 6,
            Command::SetAppConfig { .. } => 7,
            _ => Self::VERSION,
        }
    }
}

/// Upper bound on the encoded size of a request entry, excluding the user name and the request payload.
const REQUEST_OVERHEAD_BYTES_MAX: usize = 96;

impl Entry {
    /// Decodes an entry. The payload of a request or a fetch response shares the buffer of `encoded`.
    ///
    /// # Errors
    /// If the format version is unknown, or if `encoded` is malformed.
    pub fn decode(encoded: &Bytes) -> Result<Self, CodecError> {
        match Self::decode_request(encoded) {
            Some(entry) => Ok(entry),
            None => codec::in_parts(encoded, || codec::decode(encoded)),
        }
    }

    /// Decodes only `time_us`, without checking the format version. Returns `None` if `encoded` has no valid timestamp.
    #[must_use]
    pub fn decode_time_us(encoded: &[u8]) -> Option<i64> {
        Some(codec::decode_fields(encoded.get(1..)?)?.0)
    }

    /// Encodes the entry to the same bytes as [`codec::encode`]. Requests take a fast path that bypasses serde and
    /// copies the payload only once.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // 4 and 12 are the variant indexes in `Command`.
        let (variant, user, session, sequence, acked_below, request) = match &self.command {
            Command::Request { session, sequence, acked_below, request } => {
                (4_u32, None, session, sequence, acked_below, request)
            }
            Command::UserRequest { user, session, sequence, acked_below, request } => {
                (12, Some(user.as_str()), session, sequence, acked_below, request)
            }
            _ => return codec::encode(self),
        };
        let mut encoded = Vec::with_capacity(REQUEST_OVERHEAD_BYTES_MAX + user.map_or(0, str::len) + request.len());
        encoded.push(self.version());
        codec::encode_numbers((self.time_us, self.seed.0, variant), &mut encoded);
        if let Some(user) = user {
            codec::encode_numbers(user.len(), &mut encoded);
            encoded.extend_from_slice(user.as_bytes());
        }
        codec::encode_numbers((session.0, sequence.0, acked_below.0, request.len()), &mut encoded);
        encoded.extend_from_slice(request);
        encoded
    }

    /// Fast path that decodes a [`Command::Request`] or [`Command::UserRequest`] without serde. Returns `None` for
    /// other commands and for malformed input.
    fn decode_request(encoded: &Bytes) -> Option<Self> {
        let (&version, body) = encoded.split_first()?;
        let ((time_us, seed, variant), rest) = codec::decode_fields::<(i64, _, u32)>(body)?;
        let (user, rest) = match (version, variant) {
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

/// The operation that a log entry performs on the state machine. Variants are encoded by index, so add new variants
/// only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the state machine's initial state. Any command before it, and any second genesis, is rejected.
    Genesis(Box<Genesis>),
    /// Opens a client session, which deduplicates requests. Its id is derived from the cluster's lineage and the
    /// entry's seed and log index.
    OpenSession {
        /// Requested time to live, in microseconds of the session clock. 0 selects the default.
        ttl_us: u64,
    },
    CloseSession {
        session: SessionId,
    },
    /// Restarts a session's time to live.
    KeepAlive {
        session: SessionId,
    },
    /// Executes a client request at most once. A duplicate gets the stored outcome (safety rule 13).
    Request {
        session: SessionId,
        /// Sequence number of the request within its session, consecutive from 1.
        sequence: Sequence,
        /// The client has received all outcomes below this sequence number, so the session can drop them.
        acked_below: Sequence,
        #[serde(with = "codec::part")]
        request: Bytes,
    },
    /// Advances the session clock by at most two tick intervals, expires sessions and logins, and runs the module's due
    /// timers. The primary proposes ticks periodically.
    Tick,
    /// Starts a new lineage (history id) after an operator's recovery or restore, which may have lost entries (safety
    /// rule 3). Ends all logins, and closes all sessions, whose ids belong to the old lineage.
    Recover {
        /// Id of the cluster's history before the recovery.
        replaces: Lineage,
        /// Id of the cluster's history from this entry on.
        lineage: Lineage,
    },
    /// Swaps in another module, which takes over the active module's logical state. If the swap fails, the old module
    /// stays active and unchanged, and the outcome gives the reason. To roll back, activate the previous module.
    Activate {
        /// The new module. A replica that lacks it must fetch it before applying this entry.
        module: ModuleHash,
        /// Compare-and-swap guard: the activation is rejected unless this module is active.
        expected: ModuleHash,
    },
    /// Switches the cluster to another wasm engine (safety rule 19). Binaries with the old engine apply no further
    /// entries. Binaries with the new engine resume from an image taken at or after this entry.
    Upgrade {
        /// Fingerprint of the current wasm engine. The command is rejected if the cluster's engine differs.
        from: String,
        /// Fingerprint of the new wasm engine, as [`crate::engine_fingerprint`] returns it in the new binaries.
        to: String,
    },
    /// Rewinds log time to this entry's `time_us`, after log time has run ahead of the cluster's clocks. The session
    /// clock is unaffected.
    SetBack {
        /// The log time that the proposer observed. The command is a no-op unless
        /// `entry.time_us < from_us <= log time`, so that a duplicate entry doesn't rewind again.
        from_us: i64,
    },
    /// Raises the cluster's feature level, which selects the entry and image formats and the execution rules. Proposed
    /// only after every member has reported support for the level. A binary without that support halts at this entry.
    RaiseLevel {
        /// The new level. The command is a no-op if the cluster's level is already at least as high.
        level: u8,
    },
    /// Changes the cluster's limits atomically. Requires feature level 2.
    SetLimits {
        /// The limits to change, with their new values.
        changes: Vec<(Limit, u64)>,
    },
    /// A [`Command::Request`] from a user whom the proposing node has authenticated. Requires feature level 2.
    UserRequest {
        /// The user who sent the request. A user can have several sessions, and a session several users.
        user: User,
        session: SessionId,
        /// Sequence number of the request within its session, consecutive from 1.
        sequence: Sequence,
        /// The client has received all outcomes below this sequence number, so the session can drop them.
        acked_below: Sequence,
        /// The request payload, which only the module interprets.
        #[serde(with = "codec::part")]
        request: Bytes,
    },
    /// Records a user's browser login. Requires feature level 3.
    LogIn {
        login: LoginHash,
        user: User,
        /// Lifetime of the login, in microseconds of log time.
        lasts_us: u64,
    },
    /// Ends one login, or all logins of a user. Requires feature level 3.
    LogOut {
        which: LogOut,
    },
    /// Opens a session that a node reuses for the requests of many callers, one at a time. The module gets no connect
    /// or disconnect call for it, and sees its requests as sessionless. Requires feature level 3.
    OpenSharedSession,
    /// Completes a fetch (an HTTP request made for the module), and passes the response to the module. A no-op if the
    /// fetch isn't pending. Requires feature level 3.
    AnswerFetch {
        fetch: FetchId,
        /// The HTTP response or the error, in the format of `docs/reference/guest-abi.md`.
        #[serde(with = "codec::part")]
        answer: Bytes,
    },
    /// Erases remnants of data that the module has deleted, by moving its logical state to a fresh instance. Requires
    /// feature level 5.
    Erase {
        /// The stored replies and retained pushes of entries before this index are dropped.
        before: LogIndex,
    },
    /// Records whether a pending fetch may have been sent, so that a later primary doesn't resend it. Requires feature
    /// level 5.
    MarkFetch {
        fetch: FetchId,
        /// Compare-and-swap guard: the command is a no-op unless the fetch has this mark.
        from: FetchMark,
        to: FetchMark,
    },
    /// Suspends or resumes the sending of fetches. A restored cluster can start suspended, because the lost cluster may
    /// already have sent the same HTTP requests. Requires feature level 6.
    HoldFetches {
        is_held: bool,
    },
    /// Replaces the application's configuration: a fresh instance of the active module is initialized with `config`,
    /// and takes over the logical state. If that swap fails, nothing changes. Requires feature level 7.
    SetAppConfig {
        config: Bytes,
    },
}

/// Payload of [`Command::Genesis`]: the initial module, and every setting that can affect results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    pub cluster: ClusterId,
    /// The initial id of the cluster's history. Each recovery or restore starts a new lineage.
    pub lineage: Lineage,
    /// The first active module.
    pub module: ModuleHash,
    /// The application's configuration, which is passed to `rsm_init`.
    pub app_config: Bytes,
    /// The limits that can affect results (safety rule 16).
    pub limits: Limits,
    /// The [`crate::engine_fingerprint`] that all replicas must have until a [`Command::Upgrade`] (safety rule 19).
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
