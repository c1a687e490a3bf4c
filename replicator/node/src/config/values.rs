//! Validated types for configuration values: node names, addresses and enums.

use std::{fmt, net::SocketAddr};

use replicator_storage::NodeKind;
use serde::Deserialize;

use super::ConfigError;

/// A node's name: 1 to 64 letters, digits, `-`, `_` and `.`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct NodeName(String);

impl TryFrom<String> for NodeName {
    type Error = ConfigError;

    fn try_from(name: String) -> Result<Self, ConfigError> {
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if name.is_empty() || name.len() > 64 || !name.chars().all(good) {
            let (expected, remedy) = ("node name", "use 1 to 64 letters, digits, '-', '_' or '.'");
            return Err(ConfigError::Value { value: name, expected, remedy });
        }
        Ok(Self(name))
    }
}

/// An address to listen on or connect to: `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct HostPort(String);

impl TryFrom<String> for HostPort {
    type Error = ConfigError;

    fn try_from(address: String) -> Result<Self, ConfigError> {
        let good = address.rsplit_once(':').is_some_and(|(host, port)| {
            let host_good = !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c == '/');
            host_good && port.parse::<u16>().is_ok() && (!host.contains(':') || host.starts_with('['))
        });
        if !good {
            let remedy = "write host:port, for example 127.0.0.1:7101 or [::1]:7101";
            return Err(ConfigError::Value { value: address, expected: "address", remedy });
        }
        Ok(Self(address))
    }
}

macro_rules! text {
    ($name:ident) => {
        impl $name {
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = ConfigError;

            fn from_str(text: &str) -> Result<Self, ConfigError> {
                text.to_owned().try_into()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

text!(NodeName);
text!(HostPort);

/// Returns false if `address` is only valid for listening: a wildcard such as `0.0.0.0:7101`, or port 0.
pub(crate) fn is_routable(address: &str) -> bool {
    !address.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified() || address.port() == 0)
}

impl HostPort {
    /// Returns the address to advertise to other nodes. Empty if it is only valid for listening.
    #[must_use]
    pub fn advertised(&self) -> &str {
        if is_routable(&self.0) { &self.0 } else { "" }
    }

    /// Returns true if the host is `localhost` or a numeric loopback address, which only this computer can reach.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.0.rsplit_once(':').map_or("", |(host, _)| host);
        let is_numeric = self.0.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        is_numeric || host == "localhost" || host.ends_with(".localhost")
    }

    /// Returns true if this is a host name that resolved to `bound`, a loopback address that other hosts can't reach.
    /// Debian's `/etc/hosts` maps a host's own name to such an address, 127.0.1.1. `localhost` and numeric addresses
    /// are assumed to be intentional.
    #[must_use]
    pub fn leads_only_here(&self, bound: &str) -> bool {
        let is_meant = self.0.parse::<SocketAddr>().is_ok() || self.is_loopback();
        !is_meant && bound.parse::<SocketAddr>().is_ok_and(|bound| bound.ip().is_loopback())
    }
}

/// A peer listed in the node's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfiguredPeer {
    pub name: NodeName,
    pub peer_address: HostPort,
}

impl std::str::FromStr for ConfiguredPeer {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let (name, address) = text.split_once('=').ok_or_else(|| ConfigError::Value {
            value: text.to_owned(),
            expected: "peer",
            remedy: "write NAME=HOST:PORT",
        })?;
        Ok(Self { name: name.trim().parse()?, peer_address: address.trim().parse()? })
    }
}

/// Replication mode of a cluster, which is chosen when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Raft: an entry is committed when a majority of 1, 3 or 5 nodes has it.
    #[default]
    Majority,
    /// Chain: an entry is committed when all members of the current chain have it. Witnesses help to decide which nodes
    /// are its members.
    Chain,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority => f.write_str("majority"),
            Self::Chain => f.write_str("chain"),
        }
    }
}

impl From<NodeKind> for Mode {
    fn from(part: NodeKind) -> Self {
        if part.is_of_chain() { Self::Chain } else { Self::Majority }
    }
}

/// Format of the node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// JSON for programs, one object on each line.
    Json,
}

/// When a chain's primary writes its own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum PersistOrder {
    /// The primary writes an entry after the backups have acknowledged it.
    #[default]
    BackupsFirst,
    /// The primary writes an entry at the same time as the backups. Clients still get their answers only when all
    /// members have the entry.
    Parallel,
}

impl From<PersistOrder> for replicator_chain::PersistOrder {
    fn from(order: PersistOrder) -> Self {
        match order {
            PersistOrder::BackupsFirst => Self::BackupsFirst,
            PersistOrder::Parallel => Self::Parallel,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_that_resolves_to_loopback_is_detected() {
        let here = |address: &str, bound| address.parse::<HostPort>().unwrap().leads_only_here(bound);
        assert!(here("chat-server-1:7101", "127.0.1.1:7101"));
        assert!(!here("chat-server-1:7101", "10.0.0.1:7101"));
        assert!(!here("127.0.1.1:7101", "127.0.1.1:7101"));
        assert!(!here("localhost:7101", "[::1]:7101"));
    }

    #[test]
    fn wildcard_listen_address_is_not_announced() {
        for silent in ["0.0.0.0:7101", "[::]:7101", "127.0.0.1:0"] {
            assert_eq!(silent.parse::<HostPort>().unwrap().advertised(), "");
        }
        for told in ["10.0.0.1:7101", "[::1]:7101", "n1.example.org:7101"] {
            assert_eq!(told.parse::<HostPort>().unwrap().advertised(), told);
        }
    }
}
