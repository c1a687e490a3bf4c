//! Opens idle sessions and subscriptions beside the load of `replicator bench`, and measures the memory that they use.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use replicator_cli::output;
use replicator_client::{Client, ClientBuilder, Subscription};

use crate::usage::usage;

/// How many sessions and subscriptions are opened at the same time.
const OPENING: usize = 1_024;
/// Subscriptions per connection, because a node accepts only a few thousand streams on each.
const CONNECTION_LISTENERS: usize = 2_000;
/// Time to live of the sessions, which is longer than any load.
const TTL: Duration = Duration::from_secs(3_600);

#[derive(Debug, Args)]
pub(crate) struct Idle {
    /// Number of idle sessions beside the load
    #[arg(long, value_name = "N", default_value_t = 0)]
    idle_sessions: usize,
    /// Number of idle subscriptions beside the load, each to a topic without events
    #[arg(long, value_name = "N", default_value_t = 0)]
    listeners: usize,
}

impl Idle {
    /// Opens the idle sessions and subscriptions through `builder`, and adds their memory cost in the `servers`
    /// processes to `notes`. Returns the subscriptions, which end when dropped.
    pub(crate) async fn open(
        &self,
        builder: &ClientBuilder,
        servers: &[u32],
        notes: &mut Vec<String>,
    ) -> anyhow::Result<Vec<Subscription>> {
        let client = builder.clone().build()?;
        let mut note = |count: usize, what: &str, before: u64| {
            let bytes = usage(servers).resident_bytes.saturating_sub(before);
            if count > 0 && !servers.is_empty() {
                let (all, each) = (output::bytes(bytes), bytes / count as u64);
                notes.push(format!("{count} {what} took {all} of all nodes' memory, {each} bytes each"));
            }
        };
        let before = usage(servers).resident_bytes;
        let open = stream::iter(0..self.idle_sessions).map(|_| client.open_session(Some(TTL)));
        let opened = open.buffer_unordered(OPENING).try_for_each(async |_| Ok(())).await;
        opened.context("can't open the idle sessions")?;
        note(self.idle_sessions, "idle sessions", before);

        let before = usage(servers).resident_bytes;
        let connections = (0..self.listeners.div_ceil(CONNECTION_LISTENERS)).map(|_| builder.clone().build());
        let connections: Vec<Client> = connections.collect::<Result<_, _>>()?;
        let listeners = stream::iter(0..self.listeners).map(async |number| {
            let mut listener =
                connections[number % connections.len()].subscribe(None, [format!("idle-{number}")], None);
            listener.established().await.map(|_| listener)
        });
        let listeners = listeners.buffer_unordered(OPENING).try_collect().await.context("can't open the listeners")?;
        note(self.listeners, "listeners", before);
        Ok(listeners)
    }
}
