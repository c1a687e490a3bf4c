//! Connects to servers outside the cluster.

use std::{io, net::IpAddr, time::Duration};

use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::Io;

/// How long to try one of a host's addresses. In some networks, those of IPv6 lead nowhere.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Why there is no connection to a server.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The caller refuses all addresses of the host.
    #[error("{host} has the address {address}, to which no connection is allowed")]
    ForbiddenAddress { host: String, address: IpAddr },
    #[error(transparent)]
    Io(#[from] io::Error),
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
            Ok(Ok(stream)) => return Ok(Box::new(stream)),
            Ok(Err(error)) => failure = Some(error),
            Err(_) => failure = Some(io::ErrorKind::TimedOut.into()),
        }
    }
    Err(match (failure, forbidden) {
        (None, Some(address)) => ConnectError::ForbiddenAddress { host: host.to_owned(), address },
        (failure, _) => failure.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()).into(),
    })
}
