//! Opens the connections of a [`WebClient`](super::WebClient): to allowed addresses only, or through a proxy.

use std::{
    error::Error,
    future::ready,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::{FutureExt as _, future::BoxFuture};
use hyper::Uri;
use hyper_util::{
    client::legacy::connect::{Connected, Connection, proxy::Tunnel},
    rt::TokioIo,
};
use percent_encoding::percent_decode_str;
use replicator_environment::{ConnectError, Io, Network};
use replicator_node::config::Proxy;
use replicator_tls::WebTrust;
use tower::{Service, service_fn};

/// Timeout for opening a connection, including the proxy and TLS handshakes.
const CONNECT_MAX: Duration = Duration::from_secs(30);

type BoxError = Box<dyn Error + Send + Sync>;

/// A connection to a web server. Aliases [`Io`], because the orphan rule forbids implementing [`Connection`] for
/// `Box<dyn Io>`.
pub(super) trait WebIo: Io {}

impl<T: Io> WebIo for T {}

impl Connection for Box<dyn WebIo> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) network: Arc<dyn Network>,
    pub(super) proxy: Proxy,
    pub(super) trust: WebTrust,
    pub(super) may_connect: Arc<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn WebIo>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(CONNECT_MAX, self.clone().connect(server));
        connecting.map(|connected| Ok(TokioIo::new(connected.map_err(|_| "there was no connection in time")??))).boxed()
    }
}

impl Connector {
    async fn connect(self, server: Uri) -> Result<Box<dyn WebIo>, BoxError> {
        let (host, port) = host_and_port(&server);
        let stream = match self.proxy.choose(host, has_tls(&server))? {
            None => self.network.connect_to_web(host, port, &*self.may_connect).await?,
            Some(proxy) => {
                // The proxy resolves host names, so only IP literals and `localhost` can be checked here.
                let is_local = host.trim_end_matches('.') == "localhost";
                let address = if is_local { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() };
                if let Some(address) = address.filter(|address| !(self.may_connect)(*address)) {
                    return Err(ConnectError::ForbiddenAddress { host: host.to_owned(), address }.into());
                }
                self.open_tunnel(proxy, format!("{}:{port}", server.host().unwrap_or_default()).parse()?).await?
            }
        };
        secure(&server, stream, &self.trust).await
    }

    /// Opens a tunnel to `server` through `proxy`, with HTTP CONNECT.
    async fn open_tunnel(&self, proxy: Uri, server: Uri) -> Result<Box<dyn Io>, BoxError> {
        let (host, port) = host_and_port(&proxy);
        let stream = self.network.connect_to_web(host, port, &|_| true).await;
        let stream = stream.map_err(|error| format!("can't connect to the proxy {host}:{port}: {error}"))?;
        let mut stream = Some(TokioIo::new(secure(&proxy, stream, &self.trust).await?));
        let connected = service_fn(move |_: Uri| ready(stream.take().ok_or("the connection is in use")));
        let mut tunnel = Tunnel::new(proxy.clone(), connected);
        if let Some((user, _)) = proxy.authority().and_then(|authority| authority.as_str().rsplit_once('@')) {
            let user: Vec<u8> = percent_decode_str(user).collect();
            tunnel = tunnel.with_auth(format!("Basic {}", BASE64_STANDARD.encode(user)).parse()?);
        }
        let stream = tunnel.call(server).await.map_err(|error| format!("the proxy {host}:{port} refuses: {error}"))?;
        Ok(Box::new(stream.into_inner()))
    }
}

/// Performs the TLS handshake on `stream` if the scheme of `server` is `https`.
async fn secure(server: &Uri, stream: Box<dyn Io>, trust: &WebTrust) -> Result<Box<dyn WebIo>, BoxError> {
    if !has_tls(server) {
        return Ok(Box::new(stream));
    }
    Ok(Box::new(trust.connect(host_and_port(server).0, stream).await?))
}

fn has_tls(server: &Uri) -> bool {
    server.scheme_str() == Some("https")
}

/// Returns the host, without the brackets of an IPv6 address, and the port.
fn host_and_port(server: &Uri) -> (&str, u16) {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    (host, server.port_u16().unwrap_or(if has_tls(server) { 443 } else { 80 }))
}
