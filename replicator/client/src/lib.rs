//! Client of a replicator cluster.
//!
//! A [`Client`] knows the nodes' addresses and finds a node that responds. Writes go through a [`Session`], which gives
//! each request a sequence number, so that it is executed **exactly once**: a request whose response is lost is resent
//! with the same number, at another node if necessary, and the cluster returns the outcome of the first execution. A
//! [`Pipeline`] does the same with many requests in flight. [`Client::query`] reads, and [`Client::watch`] reads again
//! after each change. [`Client::subscribe`] streams the events that the module pushes, and resumes after the last event
//! seen. A [`Service`] calls a service's methods with typed arguments and results. [`Session::execute_vote`] and
//! [`Client::query_vote`] contact every replica, and compare the responses.
//!
//! Concurrent calls are multiplexed on a stream, where a request costs a tenth of a unary call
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
//! the cluster has confirmed that it wasn't executed with the first. No number is skipped. `docs/reference/sessions.md`
//! explains why each request is therefore executed exactly once.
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
mod secrets;
mod sequencer;
mod service;
mod session;
mod subscription;
mod vote;

pub use channel::CallChannel;
pub use client::{Answer, Client, ClientBuilder, Consistency, DEFAULT_DEADLINE, RECEIVED_BYTES_MAX, SENT_BYTES_MAX};
pub use error::{Error, ErrorReason, Result};
pub use live::LiveQuery;
pub use pipeline::{Outcome, Pipeline};
pub use replicator_proto::replicator::v1 as proto;
pub use replicator_tls::OperatorSecret;
pub use replicator_types::{Digest, Epoch, Lineage, LogIndex, Sequence, SessionId};
pub use saved::SavedSession;
pub use service::{CallError, LiveResults, Service, ServiceEvents};
pub use session::{Executed, KeepAlive, Session};
pub use subscription::{Cursor, Event, Push, Subscription};
pub use vote::{Ballot, Verdict, Vote};
