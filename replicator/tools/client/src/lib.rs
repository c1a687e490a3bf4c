//! Client of a replicator cluster.
//!
//! A [`Client`] knows the nodes' addresses and finds one that answers. Writes go through a [`Session`], which numbers
//! its requests, so that each is executed **exactly once**, whatever fails on the way: a request whose answer is lost
//! is sent again under its number, at another node if need be, and the cluster answers with the first execution's
//! outcome. A [`Pipeline`] does the same with many requests in flight. [`Client::query`] reads, and [`Client::watch`]
//! reads again after each change. [`Client::subscribe`] streams what the module pushes, going on after the last event
//! seen. A [`Service`] calls the methods of a service with arguments and results of their own types.
//! [`Session::execute_vote`] and [`Client::query_vote`] ask every replica, and show how far they agree.
//!
//! While several calls are in progress at once, they share a stream, on which a request costs a tenth of a separate call
//! ([`ClientBuilder::streams`]).
//!
//! ```no_run
//! # async fn example() -> replicator_client::Result<()> {
//! use std::time::Duration;
//!
//! use replicator_client::Client;
//!
//! let client = Client::builder()
//!     .endpoints(["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"])
//!     .deadline(Duration::from_secs(5))
//!     .build()?;
//! let session = client.open_session(None).await?;
//! let done = session.execute("increment").await?;
//! println!("executed once, at log index {}", done.log_index);
//! # Ok(())
//! # }
//! ```
//!
//! *Invariants.* A session never uses a sequence number for two payloads. A payload never gets a second number, unless
//! the cluster has said that it wasn't executed under the first. No number is left out. `docs/reference/sessions.md` explains why
//! each request is therefore executed exactly once.
#![warn(missing_docs)]

mod attempts;
mod call;
mod channel;
mod client;
mod error;
mod lane;
mod link;
mod live;
mod pipeline;
mod pool;
mod probe;
mod race;
mod resumed;
mod retry;
mod saved;
mod sequencer;
mod service;
mod session;
mod subscription;
mod vote;

pub use client::{Answer, Client, ClientBuilder, Consistency, DEFAULT_DEADLINE, RECEIVED_BYTES_MAX, SENT_BYTES_MAX};
pub use error::{Error, ErrorReason, Result};
pub use live::LiveQuery;
pub use pipeline::{Outcome, Pipeline};
pub use replicator_proto::replicator::v1 as proto;
pub use replicator_types::{Digest, Epoch, Lineage, LogIndex, Sequence, SessionId};
pub use saved::SavedSession;
pub use service::{CallError, LiveResults, Service, ServiceEvents};
pub use session::{Executed, KeepAlive, Session};
pub use subscription::{Cursor, Event, Push, Subscription};
pub use vote::{Ballot, Verdict, Vote};
