//! The header that the host prepends to the input of every call: caller, time and random seed.
//!
//! The layout is packed and little-endian: `u32 size; u32 kind; u64 index; [u8; 16] client; i64 time_us; u64 seq; [u8;
//! 16] seed`. If the caller is a known user, `u32 len; len bytes of UTF-8` follow, and zeros up to a multiple of 8.

use std::fmt;

/// Size of the header in bytes, without a user.
pub const HEADER_BYTES: usize = 64;
/// Maximum length of a user's name, in bytes.
pub const USER_BYTES_MAX: usize = 512;
/// Maximum size of the header's user field, in bytes: length, name and padding.
pub(crate) const USER_FIELD_BYTES_MAX: usize = 4 + USER_BYTES_MAX + 4;

/// The id of a client's session. Whoever knows the id can act in the session, so never reveal it to another client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SessionId(pub [u8; 16]);

impl SessionId {
    /// Identifies the *lineage* of the cluster in which the session was opened. An operator's restore or recovery closes
    /// all sessions, and begins a new lineage.
    pub fn lineage(&self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_le_bytes([a, b, c, d])
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The kind of event that triggered a call into the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A client's request, or a query.
    Request,
    /// A periodic tick, a timer, or the response to a fetch (an outgoing HTTP request).
    Tick,
    /// A session was opened.
    Connect,
    /// A session was closed or has expired.
    Disconnect,
}

/// The [`StateMachine`](crate::StateMachine) method to invoke. The discriminant is the header's `kind` field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Call {
    Request = 0,
    Tick = 1,
    Connect = 2,
    Disconnect = 3,
    Timer = 4,
    TimerFailed = 5,
    Answer = 6,
}

impl From<Call> for Kind {
    fn from(call: Call) -> Self {
        match call {
            Call::Request => Self::Request,
            Call::Tick | Call::Timer | Call::TimerFailed | Call::Answer => Self::Tick,
            Call::Connect => Self::Connect,
            Call::Disconnect => Self::Disconnect,
        }
    }
}

/// Metadata of a call: kind, log index, session, time and random seed. Besides [`setup`](crate::setup), this is the
/// state machine's only source of time and randomness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The kind of event that triggered the call.
    pub kind: Kind,
    /// The log index of the entry. For a query, the index of the last entry whose effects the query sees. Calls caused
    /// by the same entry, such as a tick's timers and session expiries, share an index.
    pub index: u64,
    /// The client's session. All zeros for a tick or a timer, and for [callers without a
    /// session](crate::StateMachine::SESSIONLESS).
    pub session: SessionId,
    /// The log entry's timestamp, in microseconds since 1970, agreed by the cluster's clocks. Monotonic, unless an
    /// operator or the cluster has corrected a wrong time. For a query, at most two seconds old.
    pub time_us: i64,
    /// The request's sequence number in its session, from 1. For a timer, its ordinal within the log entry, from 1. 0
    /// for all other calls, and for requests without a session.
    pub sequence: u64,
    /// Random bytes that are the same on every replica. Calls with the same `index` have the
    /// same bytes, so mix in `kind` and `session` if such calls must differ.
    ///
    /// A query gets new bytes from the node that answers it, or zeros in a replay and from a node of 0.8.
    pub seed: [u8; 16],
    pub(crate) user: Option<UserName>,
}

/// A user's name, stored inline, so that [`Context`] is `Copy` and needs no allocation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct UserName {
    len: usize,
    /// The name, followed by zeros.
    text: [u8; USER_BYTES_MAX],
}

impl UserName {
    /// # Panics
    /// If the name is too long, which the host never allows.
    pub(crate) fn new(name: &[u8]) -> Self {
        assert!(name.len() <= USER_BYTES_MAX, "a user's name of {} bytes, at most {USER_BYTES_MAX}", name.len());
        let mut text = [0; USER_BYTES_MAX];
        text[..name.len()].copy_from_slice(name);
        Self { len: name.len(), text }
    }

    fn as_str(&self) -> &str {
        str::from_utf8(&self.text[..self.len]).expect("the host passes UTF-8")
    }
}

impl fmt::Debug for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// Returns the `N` bytes of the header from offset `at`.
fn field<const N: usize>(header: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&header[at..at + N]);
    bytes
}

impl Context {
    /// Returns the user who makes this request or query, as identified by the node: `openid:https://id.example#248289`
    /// or `certificate:shop#ann`. The same subject from two providers or clusters means two users.
    ///
    /// None if the caller is anonymous, if the call isn't of [`Kind::Request`], and if the machine doesn't set
    /// [`USERS`](crate::StateMachine::USERS).
    pub fn user(&self) -> Option<&str> {
        self.user.as_ref().map(UserName::as_str)
    }

    /// Splits the input of a call into the method to call, the context and the request.
    ///
    /// # Panics
    /// If the header doesn't conform to ABI 1. That is a host bug, and continuing could corrupt the state.
    pub(crate) fn split(input: &[u8]) -> (Call, Self, &[u8]) {
        let (header, rest) = input.split_first_chunk().expect("the host passes a header of 64 bytes");
        let size = u32::from_le_bytes(field(header, 0)) as usize;
        let more = size.checked_sub(HEADER_BYTES).and_then(|more| rest.split_at_checked(more));
        let (user, bytes) = more.unwrap_or_else(|| panic!("the host passed a header of {size} bytes"));
        let call = match u32::from_le_bytes(field(header, 4)) {
            0 => Call::Request,
            1 => Call::Tick,
            2 => Call::Connect,
            3 => Call::Disconnect,
            4 => Call::Timer,
            5 => Call::TimerFailed,
            6 => Call::Answer,
            kind => panic!("the host passed kind {kind}, this module knows 0 to 6"),
        };
        let context = Self {
            kind: call.into(),
            index: u64::from_le_bytes(field(header, 8)),
            session: SessionId(field(header, 16)),
            time_us: i64::from_le_bytes(field(header, 32)),
            sequence: u64::from_le_bytes(field(header, 40)),
            seed: field(header, 48),
            user: (!user.is_empty()).then(|| user_name(user)),
        };
        (call, context, bytes)
    }

    /// Encodes the context of a call as a header.
    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn header(&self, call: Call) -> Vec<u8> {
        let mut header = vec![0; HEADER_BYTES];
        if let Some(user) = self.user() {
            header.extend((user.len() as u32).to_le_bytes());
            header.extend(user.as_bytes());
            header.resize(header.len().next_multiple_of(8), 0);
        }
        let size = header.len() as u32;
        header[0..4].copy_from_slice(&size.to_le_bytes());
        header[4..8].copy_from_slice(&(call as u32).to_le_bytes());
        header[8..16].copy_from_slice(&self.index.to_le_bytes());
        header[16..32].copy_from_slice(&self.session.0);
        header[32..40].copy_from_slice(&self.time_us.to_le_bytes());
        header[40..48].copy_from_slice(&self.sequence.to_le_bytes());
        header[48..64].copy_from_slice(&self.seed);
        header
    }
}

/// Reads the user's name from the user field of a header.
#[cold]
fn user_name(field: &[u8]) -> UserName {
    let name = field.split_first_chunk().and_then(|(len, rest)| rest.get(..u32::from_le_bytes(*len) as usize));
    UserName::new(name.expect("the host passes a user's name within the header"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_fields_have_the_abi_offsets() {
        let mut input: Vec<u8> = (0..70).collect();
        input[0..8].copy_from_slice(&[64, 0, 0, 0, 3, 0, 0, 0]);
        let (call, context, bytes) = Context::split(&input);
        assert_eq!((call, context.kind), (Call::Disconnect, Kind::Disconnect));
        assert_eq!(context.index, 0x0f0e_0d0c_0b0a_0908);
        assert_eq!(context.session.0, std::array::from_fn(|i| 16 + i as u8));
        assert_eq!(context.time_us, 0x2726_2524_2322_2120);
        assert_eq!(context.sequence, 0x2f2e_2d2c_2b2a_2928);
        assert_eq!(context.seed, std::array::from_fn(|i| 48 + i as u8));
        assert_eq!(bytes, [64, 65, 66, 67, 68, 69]);
        assert_eq!(context.header(call), input[..64]);
    }

    #[test]
    fn header_names_the_user_of_a_call() {
        let mut input = vec![0; 64];
        input[0] = 80;
        input.extend(b"\x09\0\0\0login:\xc3\xa4b\0\0\0request");
        let (call, context, bytes) = Context::split(&input);
        assert_eq!((context.user(), bytes), (Some("login:äb"), &b"request"[..]));
        assert_eq!(context.header(call), input[..80]);
    }

    #[test]
    #[should_panic(expected = "header of 88 bytes")]
    fn a_header_longer_than_the_input_panics() {
        let mut input = [0; 80];
        input[0] = 88;
        Context::split(&input);
    }

    #[test]
    #[should_panic(expected = "kind 7")]
    fn an_unknown_kind_panics() {
        let mut input = [0; 64];
        input[0] = 64;
        input[4] = 7;
        Context::split(&input);
    }
}
