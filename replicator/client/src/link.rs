//! A connection to a node, and the streams on it that all calls of a client share.

use std::sync::OnceLock;

use crate::{
    channel::CallChannel,
    lane::{Executions, Lane, OptionalLane, Queries},
};

/// Minimum size of a request that uses the separate connection for uploads.
const UPLOAD_BYTES_MIN: usize = 64 << 10;

/// The class of traffic on a connection. A client has at most one current connection per class and node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkKind {
    General,
    /// Large requests, which on a low-bandwidth link would block other calls and pings for seconds.
    Uploads,
}

impl LinkKind {
    /// The kind of connection for a request of `bytes`.
    pub(crate) const fn of(bytes: usize) -> Self {
        if bytes < UPLOAD_BYTES_MIN { Self::General } else { Self::Uploads }
    }
}

/// A connection to a node. The streams `executions` and `queries` are opened on first use and never reopened: if either
/// ends, the client opens a new connection.
pub(crate) struct Link {
    channel: CallChannel,
    pub(crate) address: String,
    pub(crate) kind: LinkKind,
    pub(crate) executions: OnceLock<Lane<Executions>>,
    pub(crate) queries: OnceLock<Lane<Queries>>,
    pub(crate) optional_executions: OptionalLane<Executions>,
    pub(crate) optional_queries: OptionalLane<Queries>,
}

impl Link {
    pub(crate) fn new(channel: CallChannel, address: String, kind: LinkKind) -> Self {
        Self {
            channel,
            address,
            kind,
            executions: OnceLock::new(),
            queries: OnceLock::new(),
            optional_executions: OptionalLane::default(),
            optional_queries: OptionalLane::default(),
        }
    }

    /// The channel for unary calls.
    pub(crate) fn channel(&self) -> CallChannel {
        self.channel.clone()
    }

    /// Whether new calls may use the connection.
    pub(crate) fn is_usable(&self) -> bool {
        self.executions.get().is_none_or(Lane::is_usable) && self.queries.get().is_none_or(Lane::is_usable)
    }
}
