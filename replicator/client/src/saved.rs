//! The state of a session, for saving it between two processes.

use std::{fmt::Display, str::FromStr, time::Duration};

use replicator_types::{Lineage, LogIndex, Sequence, SessionId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// The state that another process needs to resume a session. The id is a bearer secret: it grants use of the session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSession {
    /// The session's id.
    #[serde(rename = "session_id", serialize_with = "print", deserialize_with = "parse")]
    pub id: SessionId,
    /// The id of the cluster history that the session belongs to. A restore or recovery changes it.
    #[serde(serialize_with = "print", deserialize_with = "parse")]
    pub lineage: Lineage,
    /// The lowest sequence number whose request has no outcome yet. The next request uses it.
    pub next_sequence: Sequence,
    /// The granted time to live after the last request, measured by the timestamps in the log.
    #[serde(rename = "ttl_ms", serialize_with = "to_milliseconds", deserialize_with = "of_milliseconds")]
    pub ttl: Duration,
    /// How many requests may be in flight.
    pub window: u32,
    /// The highest log index that the client has seen.
    pub log_index: LogIndex,
    /// Size limit of a request in bytes, or 0 if it isn't known.
    #[serde(default)]
    pub request_bytes_max: u64,
}

fn print<T: Display, S: Serializer>(id: &T, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(id)
}

fn parse<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    String::deserialize(from)?.parse().map_err(D::Error::custom)
}

fn to_milliseconds<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

fn of_milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    u64::deserialize(from).map(Duration::from_millis)
}
