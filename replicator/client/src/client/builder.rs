//! The settings of a [`Client`], and how it connects: by TLS, or else with the operator's secret.

use std::{
    future::Future,
    path::PathBuf,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use futures::TryFutureExt as _;
use replicator_tls::{OperatorSecret, Tls};
use tonic::transport::{Channel, Endpoint};

use super::{Client, DEFAULT_DEADLINE, Shared};
use crate::{
    channel::CallChannel,
    error::{Error, Result},
    pool::{Connector, Pool},
    secrets,
};

/// Configures a [`Client`].
#[derive(Clone)]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    deadline: Duration,
    attempt: Duration,
    connect: Duration,
    streams: Option<bool>,
    tls: Option<PathBuf>,
    secret: Option<OperatorSecret>,
    /// Replaces TCP.
    connector: Option<Connector>,
}

impl std::fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientBuilder").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            deadline: DEFAULT_DEADLINE,
            attempt: Duration::from_secs(2),
            connect: Duration::from_secs(1),
            streams: None,
            tls: None,
            secret: None,
            connector: None,
        }
    }
}

impl ClientBuilder {
    /// Adds client addresses of nodes, as `host:port`. One reachable node is enough; with several, the client survives
    /// the failure of some.
    #[must_use]
    pub fn endpoints<I>(mut self, endpoints: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets the total time limit of each call, including all retries; 10 s by default.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets how long a node may take to respond before the next node is tried too; 2 s by default. Large requests get
    /// more time, and the timeout doubles whenever it expires. A timed-out attempt stays open, so its response is
    /// accepted until the call's deadline.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt = timeout;
        self
    }

    /// Sets how long a node may take to accept a connection before the next node is tried too; 1 s by default. The
    /// connection attempt is abandoned after `3 * timeout`.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect = timeout;
        self
    }

    /// Whether all sessions of the client share one `ExecuteStream` per node, and all queries one `QueryStream`.
    /// Requests that are ready at the same moment then share a message, which costs a tenth of separate unary calls.
    /// [`Session::execute`](crate::Session::execute) and [`Client::query`] behave the same either way.
    ///
    /// By default, the client uses streams only while there are concurrent calls. If a stream fails, for example
    /// because a proxy cuts or buffers it, its calls fall back to unary RPCs. With `true`, the client always uses
    /// streams, and with `false` never.
    ///
    /// ```no_run
    /// # async fn example() -> replicator_client::Result<()> {
    /// use futures::future::try_join_all;
    /// use replicator_client::Client;
    ///
    /// let client = Client::builder().endpoints(["127.0.0.1:7001"]).streams(true).build()?;
    /// let sessions = try_join_all((0..100).map(|_| client.open_session(None))).await?;
    /// let done = try_join_all(sessions.iter().map(|session| session.execute("increment"))).await?;
    /// assert_eq!(done.len(), 100);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn streams(mut self, streams: bool) -> Self {
        self.streams = Some(streams);
        self
    }

    /// Connects by TLS, with the certificate at `path`: a PEM file with the certificate, its key and the certificate of
    /// its authority, as written by `replicator certificates client`, or a folder of such files. If the file is
    /// replaced, new connections use the new certificate.
    ///
    /// The certificates of the authorities alone are enough to verify the cluster's identity, but the cluster may
    /// refuse a client without its own certificate.
    #[must_use]
    pub fn tls(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls = Some(path.into());
        self
    }

    /// Shows `secret` to nodes without TLS, to be their operator.
    ///
    /// By default, the client shows the secret in the file that `REPLICATOR_SECRET_FILE` names. Without that variable,
    /// it shows the secret in `~/.replicator-secret` to nodes on this computer.
    #[must_use]
    pub fn secret(mut self, secret: OperatorSecret) -> Self {
        self.secret = Some(secret);
        self
    }

    /// Opens connections with `connect` instead of TCP, for simulated networks.
    #[must_use]
    pub fn connect_with<F, Fut>(mut self, connect: F) -> Self
    where
        F: Fn(Endpoint) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Channel, tonic::transport::Error>> + Send + 'static,
    {
        self.connector = Some(Arc::new(move |endpoint| Box::pin(connect(endpoint).map_ok(CallChannel::from))));
        self
    }

    /// Creates the client, without connecting to a node.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`]; [`Error::InvalidEndpoint`]; [`Error::InvalidCertificate`] if the files of
    /// [`ClientBuilder::tls`] can't be used.
    pub fn build(mut self) -> Result<Client> {
        let connector: Connector = match self.tls.take() {
            None => self.connector_without_tls(),
            Some(path) => {
                let read = Tls::read(&path).map_err(|error| Error::InvalidCertificate { message: error.to_string() });
                let tls = Arc::new(read?);
                for endpoint in &mut self.endpoints {
                    *endpoint = endpoint.trim().trim_start_matches("https://").to_owned();
                }
                Arc::new(move |endpoint| Box::pin(tls.clone().channel(endpoint).map_ok(CallChannel::from)))
            }
        };
        let pool = Pool::new(&self.endpoints, self.connect, self.attempt, connector)?;
        let shared = Shared {
            pool,
            streams: self.streams,
            seen: Mutex::default(),
            voters: Mutex::default(),
            has_checked_clusters: AtomicBool::default(),
        };
        Ok(Client { shared: Arc::new(shared), deadline: self.deadline })
    }

    /// Returns a connector whose channels show the operator's secret, if there is one.
    fn connector_without_tls(&self) -> Connector {
        let (custom, given) = (self.connector.clone(), self.secret.clone());
        Arc::new(move |endpoint| {
            let (custom, given) = (custom.clone(), given.clone());
            let address = endpoint.uri().authority().map(ToString::to_string).unwrap_or_default();
            Box::pin(async move {
                let channel = match &custom {
                    Some(connect) => connect(endpoint).await?,
                    None => endpoint.connect().await?.into(),
                };
                Ok(match given {
                    Some(secret) => channel.with_secrets(&[secret]),
                    // The addresses of a simulated network mean nothing on this computer.
                    None if custom.is_some() => channel,
                    None => channel.with_secrets(&secrets::find(&address).await),
                })
            })
        })
    }
}
