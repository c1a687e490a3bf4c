//! Connects to servers outside the cluster.

use std::{io, net::IpAddr, time::Duration};

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::Io;

/// Connect timeout for each of a host's addresses. Some networks silently drop IPv6 traffic.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Interval of TCP keepalive probes. During a slow response, they keep NAT mappings alive and detect a dead server.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The error from connecting to a server outside the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// `may_connect` rejected all of the host's addresses.
    #[error("{host} has the address {address}, to which no connection is allowed")]
    ForbiddenAddress { host: String, address: IpAddr },
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn keep_alive(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    set_socket_keepalive(&stream, true)?;
    set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    Ok(stream)
}

/// Tries the addresses of `host` that `may_connect` allows, in order, and returns the first connection that succeeds.
pub(crate) async fn connect(
    host: &str,
    port: u16,
    may_connect: impl Fn(IpAddr) -> bool,
) -> Result<Box<dyn Io>, ConnectError> {
    let (mut failure, mut forbidden) = (None, None);
    for address in lookup_host((host, port)).await? {
        if !may_connect(address.ip()) {
            forbidden = Some(address.ip());
            continue;
        }
        match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(Box::new(keep_alive(stream)?)),
            Ok(Err(error)) => failure = Some(error),
            Err(_) => failure = Some(io::ErrorKind::TimedOut.into()),
        }
    }
    Err(match (failure, forbidden) {
        (None, Some(address)) => ConnectError::ForbiddenAddress { host: host.to_owned(), address },
        (failure, _) => failure.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()).into(),
    })
}
