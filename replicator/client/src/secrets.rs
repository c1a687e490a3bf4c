//! Finds the operator's secret for a cluster without TLS.

use std::net::UdpSocket;

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_tls::OperatorSecret;
use tokio::net::lookup_host;

/// Returns the secrets to send to the cluster of `endpoints` (`host:port`). Call it after connecting, because a node
/// creates the secret's file before it listens.
///
/// The secret that [`OperatorSecret::FILE_VARIABLE`] names goes to any cluster. The secrets in the default files go only
/// to a cluster that has a node on this computer, so that a foreign or mistyped address doesn't get them.
pub(crate) async fn find(endpoints: &[String]) -> Vec<OperatorSecret> {
    if let Some(file) = OperatorSecret::named_file() {
        let read = OperatorSecret::read(&file).inspect_err(|error| tracing::warn!(%error, "can't read the secret"));
        return read.into_iter().collect();
    }
    let files = OperatorSecret::default_files();
    let secrets: Vec<_> = files.iter().filter_map(|file| OperatorSecret::read(file).ok()).collect();
    if !secrets.is_empty() && has_local_node(endpoints).await { secrets } else { Vec::new() }
}

/// Returns true if one of `endpoints` resolves to an address of this computer, which is one that a socket can bind.
async fn has_local_node(endpoints: &[String]) -> bool {
    let is_local = async |endpoint: &String| {
        let mut addresses = lookup_host(endpoint.as_str()).await.into_iter().flatten();
        addresses.any(|mut address| {
            address.set_port(0);
            UdpSocket::bind(address).is_ok()
        })
    };
    let mut lookups: FuturesUnordered<_> = endpoints.iter().map(is_local).collect();
    while let Some(is_local) = lookups.next().await {
        if is_local {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_cluster_with_an_address_of_this_computer_is_local() {
        // RFC 5737 reserves 203.0.113.0/24 for documentation, so no computer has such an address.
        let [here, elsewhere] = ["127.0.0.1:7101", "203.0.113.1:7101"].map(str::to_owned);
        assert!(has_local_node(&[elsewhere.clone(), here]).await);
        assert!(!has_local_node(&[elsewhere]).await);
    }
}
