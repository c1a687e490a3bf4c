//! Connects to servers outside the cluster.

use std::{io, net::IpAddr, time::Duration};

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::Io;

/// How long to try one of a host's addresses. In some networks, those of IPv6 lead nowhere.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Interval of TCP keepalive probes. During a slow answer they keep NAT gateways from forgetting the connection, and
/// notice a server that is gone.
const SILENT_MAX: Duration = Duration::from_secs(15);

/// Why there is no connection to a server.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The caller refuses all addresses of the host.
    #[error("{host} has the address {address}, to which no connection is allowed")]
    ForbiddenAddress { host: String, address: IpAddr },
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn keep_alive(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    set_socket_keepalive(&stream, true)?;
    set_tcp_keepidle(&stream, SILENT_MAX)?;
    set_tcp_keepintvl(&stream, SILENT_MAX)?;
    Ok(stream)
}

/// Connects to the first of a host's addresses that answers.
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
