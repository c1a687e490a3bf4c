//! A node's configuration. Flags override environment variables, and these override the file.
//!
//! No setting here can change the result of a request. Settings that can are in the replicated log, so they are equal
//! on all nodes (safety rule 16).

mod access;
mod durations;
mod fetch;
mod file;
mod values;
mod webhook;

use std::{
    collections::BTreeSet,
    env,
    path::{Component, PathBuf},
};

use clap::Args;
use replicator_replication::{Placement, majority::RaftTiming, steward};
use replicator_storage::NodeKind;
use replicator_types::LEVEL_FLOOR;

use self::file::File;
pub(crate) use self::values::is_routable;
pub use self::{
    access::{AccessConfig, IpRange, LoginConfig, PublicUrl, is_plain_path},
    fetch::{FetchHost, HostPattern, Proxy, SecretError, SecretPlace, read_secret_file, read_secret_variable},
    file::{ChainConfig, ImageConfig},
    values::{ConfiguredPeer, HostPort, LogFormat, Mode, NodeName, PersistOrder},
    webhook::{SignatureScheme, WebhookConfig},
};

/// Maximum number of nodes in a cluster, including witnesses.
pub const NODES_MAX: usize = steward::MEMBERS_MAX;

/// The error message for `votes = false` in chain mode.
pub(crate) const CHAIN_NEEDS_VOTES: &str = "a chain has no replicas with `votes = false`: each write passes through \
    all of its replicas, and waits for each. Leave the setting out, or use a cluster in majority mode";

/// Why a node's configuration can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read, or has a wrong key or value.
    #[error("{0}")]
    File(String),
    /// A required setting is missing from the flags, the environment variables and the file.
    #[error(
        "{key} is not set; give --{flag}, set REPLICATOR_{variable}, or write `{key} = …` into the file that --config names",
        flag = key.replace('_', "-"),
        variable = key.to_uppercase()
    )]
    Missing {
        /// The setting's key in the file.
        key: &'static str,
    },
    /// A value is malformed.
    #[error("{value:?} is no {expected}: {remedy}")]
    Value {
        value: String,
        /// What kind of value the setting needs.
        expected: &'static str,
        /// How to write a valid value.
        remedy: &'static str,
    },
    /// A setting is out of range, or settings contradict each other.
    #[error("{0}")]
    Settings(String),
}

/// The flags of `replicator node`. Each overrides the file's value.
#[derive(Debug, Default, Args)]
pub struct NodeFlags {
    /// Configuration file, in TOML
    #[arg(long, env = "REPLICATOR_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Name of this node, unique in its cluster
    #[arg(long, env = "REPLICATOR_NAME")]
    pub name: Option<NodeName>,
    /// Folder for this node's log, identity, images and modules; created if missing
    #[arg(long, env = "REPLICATOR_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address at which clients and tools reach this node
    #[arg(long, env = "REPLICATOR_CLIENT_ADDRESS", value_name = "HOST:PORT")]
    pub client_address: Option<HostPort>,
    /// Address at which the other nodes reach this node
    #[arg(long, env = "REPLICATOR_PEER_ADDRESS", value_name = "HOST:PORT")]
    pub peer_address: Option<HostPort>,
    /// Address to listen on for clients, if it differs from the client address, as behind NAT or in a container.
    /// 0.0.0.0 or [::] listens on all interfaces
    #[arg(long, env = "REPLICATOR_CLIENT_LISTEN_ADDRESS", value_name = "HOST:PORT")]
    pub client_listen_address: Option<HostPort>,
    /// Address to listen on for the other nodes, if it differs from the peer address
    #[arg(long, env = "REPLICATOR_PEER_LISTEN_ADDRESS", value_name = "HOST:PORT")]
    pub peer_listen_address: Option<HostPort>,
    /// Enable TLS with this node's certificate: a PEM file that also has the key and the authority's certificate, or a
    /// folder with such files. Nodes, operators and clients must then authenticate
    #[arg(long, env = "REPLICATOR_TLS_IDENTITY", value_name = "PATH")]
    pub tls_identity: Option<PathBuf>,
    /// Without TLS, also listen on addresses other than loopback. Only for a network that is encrypted and closed to
    /// strangers, such as WireGuard
    #[arg(long, env = "REPLICATOR_PRIVATE_NETWORK", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub private_network: Option<bool>,
    /// Address that serves /metrics, /readyz and /livez over plain HTTP, without authentication. Not served if not set
    #[arg(long, env = "REPLICATOR_METRICS_ADDRESS", value_name = "HOST:PORT")]
    pub metrics_address: Option<HostPort>,
    /// Join the cluster of the node at this peer address, as a new member. Only used while the data folder is new
    #[arg(long, env = "REPLICATOR_JOIN", value_name = "HOST:PORT")]
    pub join: Option<HostPort>,
    /// With false, join as a replica that serves clients, but never votes and delays no write. Only in majority mode
    #[arg(long, env = "REPLICATOR_VOTES", value_name = "BOOL")]
    pub votes: Option<bool>,
    /// Take the primary role whenever this node has been healthy for a while, unless another preferred node has it
    #[arg(long, env = "REPLICATOR_PREFER_PRIMARY", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub prefer_primary: Option<bool>,
    /// Another node of the cluster. Repeat the flag for each one
    #[arg(long = "peer", env = "REPLICATOR_PEERS", value_name = "NAME=HOST:PORT", value_delimiter = ',')]
    pub peers: Vec<ConfiguredPeer>,
    /// Replication mode of the cluster
    #[arg(long, env = "REPLICATOR_MODE", value_enum)]
    pub mode: Option<Mode>,
    /// Chain mode: when the primary writes its own log
    #[arg(long, env = "REPLICATOR_PERSIST_ORDER", value_enum)]
    pub persist_order: Option<PersistOrder>,
    /// Log level (error, warn, info, debug or trace), also per module, as in `info,replicator=debug`
    #[arg(long, env = "REPLICATOR_LOG")]
    pub log: Option<String>,
    /// Format of the log lines
    #[arg(long, env = "REPLICATOR_LOG_FORMAT", value_enum)]
    pub log_format: Option<LogFormat>,
    /// Rejoin the cluster as a new disk, because the data folder is damaged or an old copy. Waits until the cluster
    /// confirms that it works without this folder, and then moves its content aside. Nothing is deleted
    #[arg(long)]
    pub rejoin: bool,
}

/// The complete, validated settings of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    pub name: NodeName,
    pub data_dir: PathBuf,
    /// The address at which clients reach this node.
    pub client_address: HostPort,
    /// The address at which peers reach this node.
    pub peer_address: HostPort,
    /// The address to listen on for clients, if different from `client_address`.
    pub client_listen_address: Option<HostPort>,
    /// The address to listen on for peers, if different from `peer_address`.
    pub peer_listen_address: Option<HostPort>,
    /// Whether the node may listen on addresses other than loopback without TLS.
    pub private_network: bool,
    /// The address that serves /metrics, /readyz and /livez. None if they aren't served.
    pub metrics_address: Option<HostPort>,
    /// The web origins whose scripts may call this node. `*` allows any.
    pub allowed_origins: Vec<String>,
    pub access: AccessConfig,
    /// Memory budget shared by all clients, for their calls, requests, responses and live queries.
    pub client_memory_bytes: usize,
    /// The peer address of a node whose cluster this node should join as a new member.
    pub join: Option<HostPort>,
    /// The configured peers, excluding this node. Once this node is a member, it learns the current members from the
    /// cluster.
    pub peers: Vec<ConfiguredPeer>,
    pub mode: Mode,
    /// The log filter, as in `info,replicator=debug`.
    pub log: String,
    pub log_format: LogFormat,
    pub timing: RaftTiming,
    pub chain: ChainConfig,
    pub images: ImageConfig,
    /// The hosts to which the application may send HTTP requests. The first match applies.
    pub fetch_hosts: Vec<FetchHost>,
    /// A PEM file or a folder with this node's certificate. None disables TLS.
    pub tls: Option<PathBuf>,
    /// A PEM file or a folder with the certificate for this node's public host names.
    pub tls_public: Option<PathBuf>,
    pub witness: bool,
    pub placement: Placement,
    /// Always [`LEVEL_FLOOR`], except in tests. The simulation lowers it, so that it has a level to hold.
    pub level_floor: u8,
}

/// Returns the default `client_memory_bytes`: a quarter of the cgroup memory limit, clamped to 64 MiB..=1 GiB. Without
/// a limit, that is 1 GiB.
fn default_client_memory_bytes() -> usize {
    (replicator_machine::host_memory_limit().unwrap_or(u64::MAX) / 4).clamp(64 << 20, 1 << 30) as usize
}

impl NodeConfig {
    /// Returns what kind of node this is: a replica in majority mode, a replica in chain mode, or a witness.
    #[must_use]
    pub const fn node_kind(&self) -> NodeKind {
        match self.mode {
            Mode::Majority => NodeKind::Majority,
            Mode::Chain if self.witness => NodeKind::Witness,
            Mode::Chain => NodeKind::Chain,
        }
    }

    /// Combines the flags with the configuration file. The flags already include the environment variables, which clap
    /// has read.
    ///
    /// # Errors
    /// If the file can't be read or has an invalid key or value, a required setting is missing, or settings contradict
    /// each other.
    pub fn load(flags: &NodeFlags, witness: bool) -> Result<Self, ConfigError> {
        let file = flags.config.as_deref().map(File::read).transpose()?.unwrap_or_default();
        let access = file.access();
        let tls_public = file.tls.as_ref().and_then(|tls| tls.public_identity.clone());
        let mut config = Self {
            name: given("name", &flags.name, file.name)?,
            data_dir: from_home("data_dir", given("data_dir", &flags.data_dir, file.data_dir)?)?,
            client_address: given("client_address", &flags.client_address, file.client_address)?,
            peer_address: given("peer_address", &flags.peer_address, file.peer_address)?,
            client_listen_address: flags.client_listen_address.clone().or(file.client_listen_address),
            peer_listen_address: flags.peer_listen_address.clone().or(file.peer_listen_address),
            private_network: flags.private_network.unwrap_or(file.private_network),
            metrics_address: flags.metrics_address.clone().or(file.metrics_address),
            allowed_origins: file.allowed_origins,
            access,
            client_memory_bytes: file.client_memory_bytes.unwrap_or_else(default_client_memory_bytes),
            join: flags.join.clone().or(file.join),
            peers: if flags.peers.is_empty() { file.peers } else { flags.peers.clone() },
            // Only chains have witnesses, so a witness needs no `mode` setting.
            mode: flags.mode.or(file.mode).unwrap_or(if witness { Mode::Chain } else { Mode::default() }),
            log: flags.log.clone().or(file.log).unwrap_or_else(|| "info".to_owned()),
            log_format: flags.log_format.or(file.log_format).unwrap_or_default(),
            timing: file.timing,
            chain: ChainConfig { persist_order: flags.persist_order.unwrap_or(file.chain.persist_order), ..file.chain },
            images: file.images,
            fetch_hosts: file.fetch_host,
            tls: flags
                .tls_identity
                .clone()
                .or(file.tls.map(|tls| tls.identity))
                .map(|path| from_home("tls.identity", path))
                .transpose()?,
            tls_public: tls_public.map(|path| from_home("tls.public_identity", path)).transpose()?,
            witness,
            placement: placement(flags.votes.or(file.votes), flags.prefer_primary.or(file.prefer_primary))?,
            level_floor: LEVEL_FLOOR,
        };
        // Remove this node from `peers`, so that all nodes can be configured with the same list.
        config.peers.retain(|peer| (&peer.name, &peer.peer_address) != (&config.name, &config.peer_address));
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let refused = |why: String| Err(ConfigError::Settings(why));
        let mut names = BTreeSet::from([&self.name]);
        let mut addresses = BTreeSet::from([&self.peer_address]);
        if self.client_address == self.peer_address {
            let both = &self.client_address;
            return refused(format!("client_address and peer_address are both {both}; use two"));
        }
        if let Some(both) =
            self.client_listen_address.as_ref().filter(|_| self.client_listen_address == self.peer_listen_address)
        {
            return refused(format!("client_listen_address and peer_listen_address are both {both}; use two"));
        }
        for peer in &self.peers {
            if peer.name == self.name {
                let (name, listed, own) = (&self.name, &peer.peer_address, &self.peer_address);
                return refused(format!(
                    "peers lists this node, {name}, at {listed}, but its peer_address is {own}; make both the same"
                ));
            }
            if !names.insert(&peer.name) {
                return refused(format!("two nodes are called {}; peers must list each node once", peer.name));
            }
            if !addresses.insert(&peer.peer_address) {
                return refused(format!("two nodes have the peer address {}", peer.peer_address));
            }
        }
        self.fetch_hosts.iter().try_for_each(FetchHost::check)?;
        self.access.check()?;
        match (self.mode, names.len()) {
            (Mode::Majority, _) if self.witness => {
                refused("only a chain has witnesses; set mode = \"chain\"".to_owned())
            }
            _ if self.witness && self.placement != Placement::Ordinary => {
                refused("a witness only votes, and is never the primary; leave out `votes` and `prefer_primary`".into())
            }
            (Mode::Chain, _) if self.placement == Placement::NeverVotes => refused(CHAIN_NEEDS_VOTES.to_owned()),
            (_, 1..=NODES_MAX) => Ok(()),
            (_, n) => refused(format!("{n} nodes: a cluster has at most {NODES_MAX}, witnesses among them")),
        }
    }

    /// Checks `chain.least_length` for a new chain of `replicas` nodes.
    pub(crate) fn check_chain_of(&self, replicas: usize) -> Result<(), ConfigError> {
        check_least_length(self.chain.least_length, replicas)
    }
}

/// Checks that a chain of `replicas` nodes can accept writes with the minimum length `least`. The default, 2, also suits
/// a single replica: it applies once the chain has grown.
pub(crate) fn check_least_length(least: u32, replicas: usize) -> Result<(), ConfigError> {
    if least as usize <= replicas.max(2) {
        return Ok(());
    }
    Err(ConfigError::Settings(format!(
        "the chain's least_length is {least}, and there are {replicas} replicas: it would never take a write"
    )))
}

/// Combines the settings `votes` and `prefer_primary`.
fn placement(votes: Option<bool>, prefer_primary: Option<bool>) -> Result<Placement, ConfigError> {
    match (votes.unwrap_or(true), prefer_primary.unwrap_or(false)) {
        (true, false) => Ok(Placement::Ordinary),
        (true, true) => Ok(Placement::Preferred),
        (false, false) => Ok(Placement::NeverVotes),
        (false, true) => Err(ConfigError::Settings(
            "only a voter can be the primary; leave out `votes = false` or `prefer_primary = true`".to_owned(),
        )),
    }
}

/// Expands a leading `~` to the home directory, since no shell does so for a configuration file. Rejects `~user`.
fn from_home(key: &str, path: PathBuf) -> Result<PathBuf, ConfigError> {
    let refused =
        |why: &str| Err(ConfigError::Settings(format!("{key} = {:?}: {why}; write the whole path", path.display())));
    match path.components().next() {
        Some(Component::Normal(first)) if first == "~" => match env::home_dir().filter(|home| home.is_absolute()) {
            Some(home) => Ok(home.join(path.strip_prefix("~").expect("it begins so"))),
            None => refused("~ is the home folder, and this user has none"),
        },
        Some(Component::Normal(first)) if first.as_encoded_bytes().starts_with(b"~") => {
            refused("other users' home folders aren't looked up")
        }
        _ => Ok(path),
    }
}

/// Returns the flag's value, or else the value in the file. Fails if there is neither.
fn given<T: Clone>(key: &'static str, flag: &Option<T>, file: Option<T>) -> Result<T, ConfigError> {
    flag.clone().or(file).ok_or(ConfigError::Missing { key })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const GOOD: &str = r#"
name = "n1"
data_dir = "data/n1"
client_address = "127.0.0.1:7101"
peer_address = "127.0.0.1:7201"
peers = [
    { name = "n2", peer_address = "127.0.0.1:7202" },
    { name = "n3", peer_address = "127.0.0.1:7203" },
]

[timing]
heartbeat_ms = 20
election_min_ms = 100
election_max_ms = 200
"#;

    fn load(text: &str, flags: NodeFlags) -> Result<NodeConfig, ConfigError> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let flags = NodeFlags { config: Some(file.path().to_owned()), ..flags };
        NodeConfig::load(&flags, false)
    }

    #[test]
    fn flags_override_a_valid_configuration_file() {
        let flags = NodeFlags { name: Some("n9".parse().unwrap()), ..NodeFlags::default() };
        let config = load(GOOD, flags).unwrap();
        assert_eq!(config.name.as_str(), "n9");
        assert_eq!(config.timing.heartbeat_ms, 20);
        assert_eq!(config.peers.len(), 2);
        let itself = "peers = [\n    { name = \"n1\", peer_address = \"127.0.0.1:7201\" },";
        let same = load(&GOOD.replace("peers = [", itself), NodeFlags::default()).unwrap();
        assert_eq!(same.peers, config.peers, "a node may be in its own list");
    }

    #[test]
    fn impossible_placements_are_refused_with_the_reason() {
        let placed = |keys: &str| load(&format!("{keys}{GOOD}"), NodeFlags::default()).map(|config| config.placement);
        assert_eq!(placed("votes = false"), Ok(Placement::NeverVotes));
        assert_eq!(placed("prefer_primary = true\nmode = 'chain'"), Ok(Placement::Preferred));
        for (key, why) in [("prefer_primary = true", "only a voter"), ("mode = 'chain'", "waits for each")] {
            let error = placed(&format!("votes = false\n{key}")).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn bad_key_or_value_is_reported_with_its_line() {
        let bad = [
            ("name = \"n1\"", "nmae = \"n1\"", "line 2", "nmae"),
            ("127.0.0.1:7101", "127.0.0.1", "line 4", "host:port"),
            ("\"n2\"", "\"n 2\"", "line 7", "no node name"),
            ("heartbeat_ms = 20", "heartbeat_ms = \"fast\"", "line 12", "expected a time"),
            ("election_min_ms = 100", "election_min_ms = 10", "line 11", "at least 3 heartbeats"),
        ];
        for (good, wrong, line, what) in bad {
            let error = load(&GOOD.replace(good, wrong), NodeFlags::default()).unwrap_err().to_string();
            assert!(error.contains(line) && error.contains(what), "{wrong}: {error}");
        }
    }

    #[test]
    fn default_election_timeouts_depend_on_the_heartbeat() {
        let timing = |given: &str| {
            let text = format!("{}[timing]\n{given}\n", GOOD.split("[timing]").next().unwrap());
            let RaftTiming { heartbeat_ms, election_min_ms, election_max_ms } =
                load(&text, NodeFlags::default())?.timing;
            Ok::<_, ConfigError>((heartbeat_ms, election_min_ms, election_max_ms))
        };
        assert_eq!(timing(""), Ok((50, 150, 300)));
        assert_eq!(timing("heartbeat_ms = 120"), Ok((120, 360, 720)));
        assert_eq!(timing("heartbeat_ms = 20"), Ok((20, 150, 300)));
        assert_eq!(timing("election_min_ms = 200"), Ok((50, 200, 300)));
        assert_eq!(timing("election_min_ms = 400"), Ok((50, 400, 800)));
        let error = timing("election_min_ms = 9223372036854775807").unwrap_err().to_string();
        assert!(error.contains("at most 60000"), "{error}");
    }

    #[test]
    fn contradictory_or_missing_settings_are_refused_with_a_remedy() {
        let refused = |good: &str, wrong: &str| load(&GOOD.replace(good, wrong), NodeFlags::default()).unwrap_err();
        let missing = refused("name = \"n1\"", "");
        assert_eq!(missing, ConfigError::Missing { key: "name" });
        let missing = missing.to_string();
        assert!(missing.contains("--name") && missing.contains("REPLICATOR_NAME"), "{missing}");
        let listening = "client_listen_address = \"[::]:7101\"\npeer_listen_address = \"[::]:7101\"\n[timing]";
        for (good, wrong, expected) in [
            ("\"n3\"", "\"n2\"", "two nodes are called n2"),
            ("\"n3\"", "\"n1\"", "this node, n1, at 127.0.0.1:7203, but its peer_address is 127.0.0.1:7201"),
            ("7201", "7101", "use two"),
            ("[timing]", listening, "client_listen_address and peer_listen_address are both [::]:7101"),
            ("data/n1", "~bob/n1", "~bob/n1\": other users' home folders aren't looked up; write the whole path"),
        ] {
            let error = refused(good, wrong).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn tilde_in_a_path_is_the_home_folder() {
        let home = env::home_dir().expect("who tests has one");
        for (written, meant) in [("~/n1", home.join("n1")), ("~", home), ("data/~/n1", "data/~/n1".into())] {
            assert_eq!(load(&GOOD.replace("data/n1", written), NodeFlags::default()).unwrap().data_dir, meant);
        }
    }
}
