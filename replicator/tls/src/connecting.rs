//! gRPC channels over TLS.

use std::{io, sync::Arc};

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::{
    codegen::http::{self, Uri},
    transport::{Channel, Endpoint, Error},
};
use tower::util::BoxCloneService;

use crate::{Revocable, Tls};

/// Opens the TCP connections of a gRPC channel, with TLS.
type Connector = BoxCloneService<Uri, TokioIo<Revocable<TlsStream<TcpStream>>>, io::Error>;

impl Tls {
    /// Connects to a node of the cluster, and returns the channel.
    ///
    /// # Errors
    /// If the node can't be reached, or isn't a node of this cluster.
    pub async fn channel(self: Arc<Self>, endpoint: Endpoint) -> Result<Channel, Error> {
        secure(endpoint).connect_with_connector(self.connector()).await
    }

    /// Returns a channel that connects on first use.
    #[must_use]
    pub fn lazy_channel(self: Arc<Self>, endpoint: Endpoint) -> Channel {
        secure(endpoint).connect_with_connector_lazy(self.connector())
    }

    fn connector(self: Arc<Self>) -> Connector {
        BoxCloneService::new(tower::service_fn(move |called: Uri| {
            let tls = self.clone();
            async move {
                let host = called.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
                let stream = TcpStream::connect((host, called.port_u16().unwrap_or(443))).await?;
                stream.set_nodelay(true)?;
                tls.connect(host, stream).await.map(TokioIo::new)
            }
        }))
    }
}

/// Sets the requests' scheme to `https`. The endpoint's URI keeps `http`, or tonic would start TLS itself.
fn secure(endpoint: Endpoint) -> Endpoint {
    let mut parts = endpoint.uri().clone().into_parts();
    parts.scheme = Some(http::uri::Scheme::HTTPS);
    match Uri::from_parts(parts) {
        Ok(origin) => endpoint.origin(origin),
        Err(_) => endpoint,
    }
}
