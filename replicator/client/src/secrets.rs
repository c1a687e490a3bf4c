//! Finds the operator's secret for a node without TLS.

use std::net::UdpSocket;

use replicator_tls::OperatorSecret;
use tokio::net::lookup_host;

/// Returns the secrets to send to the node at `address` (`host:port`). Call it after connecting, because a node creates
/// the secret's file before it listens.
///
/// The secret that [`OperatorSecret::FILE_VARIABLE`] names goes to any node. The secrets in the default files never leave
/// this computer, so that a foreign or mistyped address doesn't get them. Files that can't be read are left out, because
/// most calls need no secret.
pub(crate) async fn find(address: &str) -> Vec<OperatorSecret> {
    if let Some(file) = OperatorSecret::named_file() {
        return OperatorSecret::read(&file).into_iter().collect();
    }
    let files = OperatorSecret::default_files();
    let secrets: Vec<_> = files.iter().filter_map(|file| OperatorSecret::read(file).ok()).collect();
    if !secrets.is_empty() && is_local(address).await { secrets } else { Vec::new() }
}

/// Returns true if `address` resolves only to addresses of this computer: loopback addresses, and others that a socket
/// can bind.
async fn is_local(address: &str) -> bool {
    lookup_host(address).await.is_ok_and(|mut addresses| {
        addresses.all(|mut address| {
            address.set_port(0);
            address.ip().is_loopback() || UdpSocket::bind(address).is_ok()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_addresses_of_this_computer_are_local() {
        // RFC 5737 reserves 203.0.113.0/24 for documentation, so no computer has such an address.
        for (address, expected) in [("127.0.0.1:7101", true), ("[::1]:7101", true), ("203.0.113.1:7101", false)] {
            assert_eq!(is_local(address).await, expected, "{address}");
        }
    }
}
