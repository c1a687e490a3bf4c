//! What the chat's loads need from each compared system.

use std::{fmt, time::Duration};

use anyhow::Result;
use tokio::time::Instant;

/// How long a call, a delivery or a read mark may take before the benchmark fails.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);
/// How many users log in or connect at the same time.
pub(super) const CONNECTING_MAX: usize = 100;

/// Where a message is sent.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recipient {
    /// The user with this number.
    User(usize),
    /// The group of all users.
    Group,
}

/// The name of the account, stream or subject: `user7` or `group`.
impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(number) => write!(f, "user{number}"),
            Self::Group => f.write_str("group"),
        }
    }
}

/// Three servers on this computer, two of which sync each write before it is acknowledged.
pub(super) trait System {
    type User: User;

    fn pids(&self) -> Vec<u32>;

    /// Returns the user `number`, with a connection of their own. A user has only one connection at a time.
    async fn connect(&self, number: usize) -> Result<Self::User>;
}

/// A connected user, who either sends or listens.
pub(super) trait User: Send + 'static {
    /// Sends a message, and waits for its acknowledgement.
    fn send(&mut self, to: Recipient, text: String) -> impl Future<Output = Result<()>> + Send;

    /// Subscribes to the future messages to `recipient`. [`User::mark`] may be called only if `will_mark`.
    async fn listen(&mut self, recipient: Recipient, will_mark: bool) -> Result<()>;

    /// Waits for messages, at most `until` then, and returns their texts. May return none before that time.
    fn receive(&mut self, until: Option<Instant>) -> impl Future<Output = Result<Vec<String>>> + Send;

    /// Durably marks all received messages as read. The next call must be `receive(None)`.
    fn mark(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// Awaits `receiving`, which must be cancel-safe. Returns no texts if `until` comes first.
pub(super) async fn receive_until(
    until: Option<Instant>,
    receiving: impl Future<Output = Result<Vec<String>>>,
) -> Result<Vec<String>> {
    match until {
        Some(until) => tokio::time::timeout_at(until, receiving).await.unwrap_or_else(|_| Ok(Vec::new())),
        None => receiving.await,
    }
}
