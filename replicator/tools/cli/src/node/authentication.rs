//! Loads what a starting node authenticates its callers with: its certificates, or without TLS the operators' secret.

use std::path::Path;

use anyhow::Context as _;
use replicator_node::config::NodeConfig;
use replicator_tls::{OperatorSecret, Role, Tls};

use crate::Failure;

/// Reads the node's certificate at `path`, and its certificate for public host names.
pub(super) fn read_certificates(config: &NodeConfig, path: &Path) -> Result<Tls, Failure> {
    let (name, file) = (&config.name, path.display());
    let tls = Tls::read(path).map_err(|error| Failure::Usage(error.to_string()))?;
    let own = tls.own().ok_or_else(|| Failure::Usage(format!("{file}: no private key")))?;
    if (own.role, own.name.as_str()) != (Some(Role::Node), name.as_str()) {
        return Err(Failure::Usage(format!("{file}: the certificate is of {own}, and this is node {name}")));
    }
    tracing::info!(cluster = own.cluster, until = own.until(), "clients and peers must show certificates");
    match &config.tls_public {
        Some(path) => tls.with_public(path).map_err(|error| Failure::Usage(error.to_string())),
        None => Ok(tls),
    }
}

/// Checks that the node may listen on its addresses without TLS, and returns the secret that its operators must show.
pub(super) async fn prepare_without_tls(config: &NodeConfig) -> Result<OperatorSecret, Failure> {
    if !config.private_network {
        check_loopback(config).await?;
    }
    let file = OperatorSecret::own_file();
    let secret = OperatorSecret::read_or_create(&file)
        .map_err(|error| Failure::Usage(format!("the operators' secret, {error}")))?;
    tracing::info!(file = %file.display(), "there is no [tls], so operators must show a secret");
    Ok(secret)
}

/// Fails unless the addresses on which the node listens for clients and for peers are loopback addresses.
async fn check_loopback(config: &NodeConfig) -> Result<(), Failure> {
    let clients = ("client", &config.client_address, &config.client_listen_address);
    let peers = ("peer", &config.peer_address, &config.peer_listen_address);
    for (whom, advertised, listening) in [clients, peers] {
        let (key, address) = listening.as_ref().map_or(("address", advertised), |address| ("listen_address", address));
        let setting = format!("{whom}_{key} = {address}");
        let resolved = replicator_environment::resolve(address.as_str()).await;
        let resolved = resolved.with_context(|| format!("can't listen on {setting}"))?;
        if !resolved.iter().all(|address| address.ip().to_canonical().is_loopback()) {
            return Err(Failure::Usage(format!(
                "{setting}: without [tls], a node listens only on loopback. Give all nodes certificates from \
                 `replicator certificates`. If the network is private already, as with WireGuard, set \
                 `private_network = true` instead. For a cluster of 0.8, see \"Clusters without TLS\" in the changelog"
            )));
        }
    }
    Ok(())
}
