//! Reads the configuration file, with its tables and their defaults.

use std::{
    fs,
    num::{NonZeroU32, NonZeroU64},
    path::{Path, PathBuf},
    time::Duration,
};

use replicator_replication::majority::RaftTiming;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::{
    ConfigError, ConfiguredPeer, HostPort, LogFormat, Mode, NodeName, PersistOrder,
    access::{AccessConfig, IpRange, LoginConfig, PUBLIC_CALLS_PER_SEC, PublicUrl},
    fetch::FetchHost,
    webhook::WebhookConfig,
};

/// The settings of a chain. They must be equal on all nodes of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ChainConfig {
    pub persist_order: PersistOrder,
    /// The minimum chain length at which writes are accepted, unless the cluster has only one replica. Read only when a
    /// cluster is bootstrapped or restored: afterwards it is a limit of the cluster.
    pub least_length: u32,
}

impl Default for ChainConfig {
    fn default() -> Self {
        Self { persist_order: PersistOrder::default(), least_length: 2 }
    }
}

/// The settings for images (state machine snapshots) and log retention. They may differ between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ImageConfig {
    /// An image is taken after this many bytes of log, at least 64 KiB. By default, the log is kept from the second
    /// newest image on, so it grows to about twice this size.
    #[serde(deserialize_with = "log_bytes")]
    pub log_bytes: u64,
    /// Rate limit for sending an image to one peer, so that a node that catches up doesn't slow the others down.
    /// Default: 200,000,000.
    #[serde(deserialize_with = "bytes")]
    pub transfer_bytes_per_sec: NonZeroU64,
    /// While a peer or a backup copies an image, this node retains the entries that it will need next, unless the log
    /// files would exceed this size. Default: 2 GiB.
    #[serde(deserialize_with = "bytes")]
    pub reserved_log_bytes: u64,
    /// Retention period for the log and older images. If zero, only two images are kept.
    #[serde(deserialize_with = "seconds")]
    pub history: Duration,
    /// Limit on the disk space that the log and images may use to satisfy `history`.
    #[serde(deserialize_with = "bytes")]
    pub history_bytes: u64,
    /// Interval at which the primary erases the traces of deleted data from the state. Zero disables automatic erasure.
    #[serde(deserialize_with = "seconds")]
    pub erase_every: Duration,
    /// Maximum number of image bytes per message. Small, because the replication thread encodes the message and must
    /// not be blocked. Not a key of the configuration file.
    #[serde(skip)]
    pub piece_bytes: usize,
}

impl Default for ImageConfig {
    fn default() -> Self {
        let transfer_bytes_per_sec = NonZeroU64::new(200_000_000).expect("it isn't 0");
        Self {
            log_bytes: 256 << 20,
            transfer_bytes_per_sec,
            reserved_log_bytes: 2 << 30,
            history: Duration::ZERO,
            history_bytes: 4 << 30,
            erase_every: Duration::ZERO,
            piece_bytes: 128 << 10,
        }
    }
}

/// A number, or a string with a unit, such as `"256 MiB"` or `"1h30m"`.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a number, or a text with a unit such as \"256 MiB\" or \"1s\"")]
enum Quantity {
    Number(u64),
    Text(String),
}

/// Deserializes a size in bytes.
fn bytes<'de, D: Deserializer<'de>, T: TryFrom<u64>>(given: D) -> Result<T, D::Error> {
    match Quantity::deserialize(given)? {
        Quantity::Number(bytes) => T::try_from(bytes).map_err(|_| D::Error::custom("the size is out of range")),
        Quantity::Text(text) => replicator_input::size(&text).map_err(D::Error::custom),
    }
}

/// Deserializes a number of milliseconds, or a duration with a unit.
fn milliseconds<'de, D: Deserializer<'de>>(given: D) -> Result<Option<u64>, D::Error> {
    match Quantity::deserialize(given)? {
        Quantity::Number(ms) => Ok(Some(ms)),
        Quantity::Text(text) => replicator_input::milliseconds(&text).map(Some).map_err(D::Error::custom),
    }
}

/// Deserializes a number of seconds, or a duration with a unit.
pub(super) fn seconds<'de, D: Deserializer<'de>>(given: D) -> Result<Duration, D::Error> {
    match Quantity::deserialize(given)? {
        Quantity::Number(seconds) => Ok(Duration::from_secs(seconds)),
        Quantity::Text(text) => replicator_input::seconds(&text).map_err(D::Error::custom),
    }
}

fn log_bytes<'de, D: Deserializer<'de>>(given: D) -> Result<u64, D::Error> {
    let bytes = bytes(given)?;
    if bytes < 64 << 10 { Err(D::Error::custom(format!("{bytes}: must be at least 65536"))) } else { Ok(bytes) }
}

fn client_memory_bytes<'de, D: Deserializer<'de>>(given: D) -> Result<Option<usize>, D::Error> {
    let bytes = bytes(given)?;
    if bytes < 8 << 20 { Err(D::Error::custom(format!("{bytes}: must be at least 8 MiB"))) } else { Ok(Some(bytes)) }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TlsConfig {
    /// This node's certificate, its key and its authority's certificate: a PEM file, or a folder with such files.
    pub(super) identity: PathBuf,
    /// The certificate for this node's public host names, with its key: a PEM file, or a folder with such files.
    pub(super) public_identity: Option<PathBuf>,
}

/// Timeouts as written in the configuration file. Election timeouts that aren't given are derived from the heartbeat.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RawTiming {
    #[serde(deserialize_with = "milliseconds")]
    heartbeat_ms: Option<u64>,
    #[serde(deserialize_with = "milliseconds")]
    election_min_ms: Option<u64>,
    #[serde(deserialize_with = "milliseconds")]
    election_max_ms: Option<u64>,
}

impl RawTiming {
    fn checked(self) -> Result<RaftTiming, ConfigError> {
        let refused = |why: String| Err(ConfigError::Settings(why));
        let default = RaftTiming::default();
        let heartbeat_ms = self.heartbeat_ms.unwrap_or(default.heartbeat_ms);
        if !(5..=10_000).contains(&heartbeat_ms) {
            return refused(format!("heartbeat_ms = {heartbeat_ms}: must be 5 to 10000"));
        }
        let election_min_ms = self.election_min_ms.unwrap_or(default.election_min_ms.max(3 * heartbeat_ms));
        let election_max_ms = self.election_max_ms.unwrap_or(match default.election_max_ms.max(6 * heartbeat_ms) {
            max if max > election_min_ms => max,
            _ => election_min_ms.saturating_mul(2),
        });
        if election_min_ms < 3 * heartbeat_ms {
            return refused(format!(
                "election_min_ms = {election_min_ms}: must be at least 3 heartbeats, {}",
                3 * heartbeat_ms
            ));
        }
        if election_max_ms <= election_min_ms || election_max_ms > 60_000 {
            return refused(format!(
                "election_max_ms = {election_max_ms}: must be above election_min_ms, at most 60000"
            ));
        }
        Ok(RaftTiming { heartbeat_ms, election_min_ms, election_max_ms })
    }
}

fn timing<'de, D: Deserializer<'de>>(given: D) -> Result<RaftTiming, D::Error> {
    RawTiming::deserialize(given)?.checked().map_err(D::Error::custom)
}

/// The content of the configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct File {
    pub(super) name: Option<NodeName>,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) client_address: Option<HostPort>,
    pub(super) peer_address: Option<HostPort>,
    pub(super) client_listen_address: Option<HostPort>,
    pub(super) peer_listen_address: Option<HostPort>,
    pub(super) private_network: bool,
    pub(super) metrics_address: Option<HostPort>,
    pub(super) allowed_origins: Vec<String>,
    pub(super) public: Option<bool>,
    pub(super) public_calls_per_sec: Option<NonZeroU32>,
    pub(super) public_url: Option<PublicUrl>,
    pub(super) trusted_proxies: Vec<IpRange>,
    #[serde(deserialize_with = "client_memory_bytes")]
    pub(super) client_memory_bytes: Option<usize>,
    pub(super) login: Vec<LoginConfig>,
    pub(super) webhook: Vec<WebhookConfig>,
    pub(super) fetch_host: Vec<FetchHost>,
    pub(super) mode: Option<Mode>,
    pub(super) log: Option<String>,
    pub(super) log_format: Option<LogFormat>,
    pub(super) join: Option<HostPort>,
    pub(super) votes: Option<bool>,
    pub(super) prefer_primary: Option<bool>,
    pub(super) peers: Vec<ConfiguredPeer>,
    #[serde(deserialize_with = "timing")]
    pub(super) timing: RaftTiming,
    pub(super) chain: ChainConfig,
    pub(super) images: ImageConfig,
    pub(super) tls: Option<TlsConfig>,
}

impl File {
    pub(super) fn access(&self) -> AccessConfig {
        AccessConfig {
            public: self.public.unwrap_or(false),
            is_public_set: self.public.is_some(),
            public_calls_per_sec: self.public_calls_per_sec.map_or(PUBLIC_CALLS_PER_SEC, NonZeroU32::get),
            public_url: self.public_url.clone(),
            trusted_proxies: self.trusted_proxies.clone(),
            logins: self.login.clone(),
            webhooks: self.webhook.clone(),
            operator_secret: None,
        }
    }

    pub(super) fn read(path: &Path) -> Result<Self, ConfigError> {
        let name = path.display();
        let bytes = fs::read(path).map_err(|error| ConfigError::File(format!("can't read {name}: {error}")))?;
        let text = replicator_input::decode(&bytes).map_err(|error| ConfigError::File(format!("{name}: {error}")))?;
        toml::from_str(&text).map_err(|error| {
            let what = match text.contains("PRIVATE KEY-----") {
                // Don't show toml's error, because it would quote the private key.
                true => "holds a private key; below `[tls]`, `identity` is the path of the key's file".to_owned(),
                // toml's error names the line and column, and shows the text there.
                false => {
                    let line = error.span().map(|span| line_at(&text, span.start));
                    let hint = line.and_then(find_syntax_mistake).map(|hint| format!("\n{hint}")).unwrap_or_default();
                    format!("{}{hint}", error.to_string().trim_end())
                }
            };
            ConfigError::File(format!("{name}: {what}"))
        })
    }
}

fn line_at(text: &str, at: usize) -> &str {
    let start = text[..at].rfind('\n').map_or(0, |end| end + 1);
    text[start..].lines().next().unwrap_or_default()
}

/// Detects common TOML mistakes in `line`: non-ASCII spaces, typographic quotes and unquoted strings. Returns a hint.
fn find_syntax_mistake(line: &str) -> Option<String> {
    let code = line.split('#').next().unwrap_or_default();
    if let Some(c) = code.chars().find(|c| c.is_whitespace() && !c.is_ascii()) {
        return Some(format!(
            "The line has a no-break space (U+{:04X}), as from a web page: write an ordinary one.",
            u32::from(c)
        ));
    }
    if code.contains(['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        return Some("The line has typographic quotes: write \" instead.".to_owned());
    }
    let (key, value) = code.split_once('=')?;
    let (key, value) = (key.trim(), value.trim());
    let is_text = value.contains(|c: char| c.is_alphabetic() || ":/~".contains(c));
    let is_plain = !value.contains(['"', '\'', '{', '[']) && !["true", "false"].contains(&value);
    (is_text && is_plain).then(|| format!("Text needs quotes: {key} = \"{value}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_page_lists_every_key_with_its_default() {
        let page = include_str!("../../../../docs/reference/configuration.md");
        let (mut table, mut file) = (String::new(), String::new());
        for line in page.lines() {
            if let Some(title) = line.strip_prefix("## `") {
                table = title.replace('`', "\n");
            }
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let code = |cell: &str| Some(cell.strip_prefix('`')?.strip_suffix('`')?.to_owned());
            if let [_, key, default, _, _] = cells[..]
                && let (Some(key), Some(value)) = (code(key), code(default))
                && !value.ends_with("_address")
            {
                file += &format!("{}{key} = {value}\n", std::mem::take(&mut table));
            }
        }
        let read: File = toml::from_str(&file).unwrap();
        assert_eq!(read.timing, RaftTiming::default());
        assert_eq!((read.images, read.chain), (ImageConfig::default(), ChainConfig::default()));
        // For an unknown key, serde's error lists all known ones.
        for table in
            ["", "[timing]\n", "[images]\n", "[chain]\n", "[tls]\n", "[[login]]\n", "[[webhook]]\n", "[[fetch_host]]\n"]
        {
            let unknown = toml::from_str::<File>(&format!("{table}unknown = 1")).unwrap_err().to_string();
            let expected = unknown.split("expected ").nth(1).unwrap_or_default();
            for key in expected.split('`').skip(1).step_by(2).filter(|key| !page.contains(&format!("[{key}]"))) {
                assert!(page.contains(&format!("| `{key}` |")), "{table}{key} isn't on the page");
            }
        }
    }

    #[test]
    fn common_mistakes_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n1.toml");
        for (text, expected) in [
            ("log = \"info\"\nname = n1 # the first", "Text needs quotes: name = \"n1\""),
            ("client_address = 10.0.0.1:7101", "Text needs quotes: client_address = \"10.0.0.1:7101\""),
            ("name =\u{a0}\"n1\"", "no-break space (U+00A0)"),
            ("name = \u{201c}n1\u{201d}", "typographic quotes"),
        ] {
            fs::write(&path, text).unwrap();
            let error = File::read(&path).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn values_may_have_units() {
        let text =
            "[timing]\nheartbeat_ms = \"100 ms\"\n[images]\nlog_bytes = \"64 MiB\"\nreserved_log_bytes = \"1.5 GB\"";
        let file: File = toml::from_str(text).unwrap();
        assert_eq!(file.timing.heartbeat_ms, 100);
        assert_eq!((file.images.log_bytes, file.images.reserved_log_bytes), (64 << 20, 1_500_000_000));
        let error = toml::from_str::<File>("[images]\nlog_bytes = \"64M\"").unwrap_err().to_string();
        assert!(error.contains("write MB for powers of 1000"), "{error}");
    }

    #[test]
    fn file_of_a_windows_editor_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n1.toml");
        let text = "\u{feff}# f\u{fc}r n1\r\nlog = \"debug\"\r\n";
        fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        assert_eq!(File::read(&path).unwrap().log.as_deref(), Some("debug"));
        fs::write(&path, b"log = \"debug\"\ndata_dir = \"/srv/Stra\xe1e\"").unwrap();
        let error = File::read(&path).unwrap_err().to_string();
        assert!(error.contains("n1.toml: line 2 isn't UTF-8") && error.contains("save the file as UTF-8"), "{error}");
    }

    #[test]
    fn error_does_not_print_a_private_key_found_in_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n1.toml");
        fs::write(&path, r"-----BEGIN PRIVATE KEY-----\nSECRET\n-----END PRIVATE KEY-----").unwrap();
        let error = File::read(&path).unwrap_err().to_string();
        assert!(error.contains("holds a private key") && !error.contains("SECRET"), "{error}");
    }
}
