//! The allowlist of hosts for the application's outgoing HTTP requests (*fetches*), and the secrets for those hosts.

mod proxy;

use std::{
    collections::BTreeMap,
    env, fmt, fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use http::HeaderName;
use serde::Deserialize;

pub use self::proxy::Proxy;
use super::{ConfigError, IpRange};

/// A host, or pattern of hosts, to which the application may send HTTP requests.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FetchHost {
    pub host: HostPattern,
    /// Non-public address ranges to which the host may resolve. Public addresses are always allowed.
    #[serde(default)]
    pub private_addresses: Vec<IpRange>,
    /// Files with secrets that requests to this host may contain, by secret name.
    #[serde(default)]
    pub secret_files: BTreeMap<String, PathBuf>,
    /// Environment variables with secrets that requests to this host may contain, by secret name.
    #[serde(default)]
    pub secret_variables: BTreeMap<String, String>,
    /// The parts of a request in which secret placeholders are substituted. `None` allows all parts.
    pub secret_places: Option<Vec<SecretPlace>>,
    /// If true, secrets may also be sent without TLS.
    #[serde(default)]
    pub secrets_over_http: bool,
    #[serde(default)]
    pub proxy: Proxy,
}

/// A part of a request that may contain secrets.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum SecretPlace {
    /// A header. A URL's user and password count as the `authorization` header.
    Header(HeaderName),
    /// The value of the query parameter with this name.
    Parameter(String),
    Path,
    Body,
}

impl TryFrom<String> for SecretPlace {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        match (text.as_str(), text.strip_prefix('?')) {
            (":path", _) => Ok(Self::Path),
            (":body", _) => Ok(Self::Body),
            (_, Some(name)) if !name.is_empty() && !name.contains(['=', '&']) => Ok(Self::Parameter(name.to_owned())),
            _ => text.parse().map(Self::Header).map_err(|_| ConfigError::Value {
                value: text,
                expected: "place for secrets",
                remedy: "write the name of a header, ?NAME for a parameter of the URL, :path or :body",
            }),
        }
    }
}

/// Why a secret can't be substituted into a request.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("the configuration has no secret {name:?} for {host}")]
    Unknown { name: String, host: String },
    #[error("can't read the secret {name:?}: {source}")]
    Unreadable { name: String, source: io::Error },
    #[error(
        "a secret isn't sent to {host} over plain HTTP; use https://, or write `secrets_over_http = true` into this \
         [[fetch_host]]"
    )]
    Unencrypted { host: String },
}

impl FetchHost {
    /// Rejects secrets for a wildcard pattern, because an untrusted user may control a matching host.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        match self.secret_files.keys().chain(self.secret_variables.keys()).next() {
            Some(name) if !self.host.is_exact() => Err(ConfigError::Settings(format!(
                "every host that matches \"{}\" could get the secret {name:?}; move secret_files and secret_variables \
                 into a [[fetch_host]] with an exact host, such as host = \"api.example.org\", above this one",
                self.host
            ))),
            _ => Ok(()),
        }
    }

    /// Returns true if secrets may be sent without TLS: `secrets_over_http` is set, the pattern names port 80, or it
    /// names a loopback host with a port and no explicit proxy is configured.
    #[must_use]
    pub fn allows_secrets_over_http(&self) -> bool {
        let HostPattern { name, port } = &self.host;
        let is_loopback = name == "localhost" || name.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        self.secrets_over_http
            || *port == Some(80)
            || is_loopback && port.is_some() && !matches!(self.proxy, Proxy::At(_))
    }

    /// Whether a request to this host may connect to `address`.
    #[must_use]
    pub fn may_connect(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        is_public(address)
            || self.host.names_address(address)
            || self.private_addresses.iter().any(|range| range.contains(address))
    }

    /// Returns true if secrets are substituted in `place`. Elsewhere, a placeholder is sent literally.
    #[must_use]
    pub fn allows_secrets_in(&self, place: &SecretPlace) -> bool {
        self.secret_places.as_ref().is_none_or(|places| places.contains(place))
    }

    /// Reads the secret `name` from its file or environment variable, and trims surrounding whitespace.
    ///
    /// # Errors
    /// If this host has no such secret, or its file or variable can't be read as text.
    pub fn read_secret(&self, name: &str) -> Result<String, SecretError> {
        let read = match (self.secret_files.get(name), self.secret_variables.get(name)) {
            (Some(path), _) => read_secret_file(path),
            (None, Some(variable)) => read_secret_variable(variable),
            (None, None) => {
                return Err(SecretError::Unknown { name: name.to_owned(), host: self.host.to_string() });
            }
        };
        read.map_err(|source| SecretError::Unreadable { name: name.to_owned(), source })
    }
}

/// Reads a secret from a text file, and trims surrounding whitespace.
///
/// # Errors
/// If the file can't be read as text. The error reveals none of the contents.
pub fn read_secret_file(path: &Path) -> io::Result<String> {
    Ok(replicator_input::decode(&fs::read(path)?).map_err(io::Error::other)?.trim().to_owned())
}

/// Reads a secret from an environment variable, and trims surrounding whitespace.
///
/// # Errors
/// If the variable isn't set, or isn't UTF-8. Unlike [`env::var`]'s error, this error doesn't reveal the value.
pub fn read_secret_variable(name: &str) -> io::Result<String> {
    let secret = env::var(name).map_err(|_| io::Error::other(format!("{name} isn't set, or isn't UTF-8")))?;
    Ok(secret.trim().to_owned())
}

/// The hosts that a `[[fetch_host]]` allows: one host (`sms.example:8443`), all subdomains (`*.example.org`), or any
/// host (`*`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct HostPattern {
    /// The host name, address or wildcard, in lower case. IPv6 addresses have no brackets.
    name: String,
    /// None allows the ports 80 and 443.
    port: Option<u16>,
}

impl HostPattern {
    /// Returns true if the pattern matches `host` and `port`. `host` must be in lower case, without brackets.
    #[must_use]
    pub fn includes(&self, host: &str, port: u16) -> bool {
        let is_port_allowed = self.port.map_or(matches!(port, 80 | 443), |allowed| allowed == port);
        is_port_allowed
            && match self.name.strip_prefix('*') {
                Some(domain) => host.len() > domain.len() && host.ends_with(domain),
                None => host == self.name,
            }
    }

    /// Returns true if the pattern has no wildcard.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        !self.name.starts_with('*')
    }

    /// Returns true if the pattern is the literal `address`. `localhost` stands for all loopback addresses.
    fn names_address(&self, address: IpAddr) -> bool {
        self.name.parse() == Ok(address) || self.name == "localhost" && address.is_loopback()
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_ipv6 = self.name.contains(':');
        let (open, close) = if is_ipv6 { ("[", "]") } else { ("", "") };
        write!(f, "{open}{}{close}", self.name)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl TryFrom<String> for HostPattern {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !port.contains(']') => (name, port.parse().ok().map(Some)),
            _ => (text.as_str(), Some(None)),
        };
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        let name = match address {
            Some(address) => address.parse::<IpAddr>().ok().map(|address| address.to_string()),
            None if name == "*" => Some(name.to_owned()),
            None => {
                let name = name.strip_suffix('.').unwrap_or(name);
                let host = name.strip_prefix("*.").unwrap_or(name);
                (!host.is_empty() && is_name(host)).then(|| name.to_ascii_lowercase())
            }
        };
        match (name, port) {
            (Some(name), Some(port)) => Ok(Self { name, port }),
            _ => Err(ConfigError::Value {
                value: text,
                expected: "host",
                remedy: "write sms.example, sms.example:8443, *.example.org, or * for all",
            }),
        }
    }
}

/// Returns true if `address` is on the public internet. Other addresses may reach this host, its private network, or
/// cloud metadata services that issue credentials.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, _] = address.octets();
            let is_special = match (a, b, c) {
                (0 | 10 | 127, ..) | (224.., ..) => true,
                (100, 64..128, _) | (169, 254, _) | (172, 16..32, _) | (192, 168, _) | (198, 18..20, _) => true,
                (192, 0, 0 | 2) | (198, 51, 100) | (203, 0, 113) => true,
                // Azure's virtual public address for platform services.
                _ => address.octets() == [168, 63, 129, 16],
            };
            !is_special
        }
        IpAddr::V6(address) => {
            let segments = address.segments();
            match segments {
                // A NAT64 address embeds an IPv4 address.
                [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
                    let [[a, b], [c, d]] = [high.to_be_bytes(), low.to_be_bytes()];
                    is_public(IpAddr::from([a, b, c, d]))
                }
                [0x2001, 0..0x200 | 0xdb8, ..] | [0x2002, ..] | [0x3fff, 0..0x1000, ..] => false,
                [first, ..] => first >> 13 == 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(text: &str) -> FetchHost {
        toml::from_str(&format!("host = {text}")).unwrap()
    }

    #[test]
    fn patterns_include_their_hosts() {
        for (pattern, name, port, expected) in [
            ("sms.example.", "sms.example", 443, true),
            ("SMS.example", "sms.example", 443, true),
            ("sms.example", "sms.example", 8443, false),
            ("sms.example:8443", "sms.example", 8443, true),
            ("sms.example:8443", "sms.example", 443, false),
            ("sms.example", "evil-sms.example", 443, false),
            ("*.example.org", "a.b.example.org", 80, true),
            ("*.example.org", "example.org", 443, false),
            ("*.example.org", "evilexample.org", 443, false),
            ("*", "anything.example", 443, true),
            ("*", "anything.example", 22, false),
            ("[::1]:8025", "::1", 8025, true),
            ("127.0.0.1:8025", "127.0.0.1", 8025, true),
        ] {
            let included = host(&format!("{pattern:?}")).host.includes(name, port);
            assert_eq!(included, expected, "{pattern} {name}:{port}");
        }
        for bad in ["", "https://sms.example", "sms.example/send", "a.*.example", "*example", "::1", "sms.example:x"] {
            assert!(HostPattern::try_from(bad.to_owned()).is_err(), "{bad}");
        }
    }

    #[test]
    fn private_addresses_are_allowed_only_if_listed() {
        for (address, expected) in [
            ("93.184.216.34", true),
            ("172.32.0.1", true),
            ("2606:2800:220:1:248:1893:25c8:1946", true),
            ("64:ff9b::5db8:d822", true),
            ("127.0.0.1", false),
            ("0.0.0.0", false),
            ("10.1.2.3", false),
            ("100.100.100.200", false),
            ("169.254.169.254", false),
            ("172.31.255.255", false),
            ("192.168.1.1", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("::", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("::ffff:93.184.216.34", true),
            ("64:ff9b::a9fe:a9fe", false),
            ("64:ff9b:1::1", false),
            ("2002:7f00:1::", false),
            ("fd00:ec2::254", false),
            ("fe80::1", false),
        ] {
            assert_eq!(host("\"*\"").may_connect(address.parse().unwrap()), expected, "{address}");
        }
        let listed = host("\"mail.internal\"\nprivate_addresses = [\"10.0.0.0/8\"]");
        assert!(listed.may_connect("10.1.2.3".parse().unwrap()) && !listed.may_connect("127.0.0.1".parse().unwrap()));
        for (own, address) in [("localhost", "::1"), ("10.0.0.7", "10.0.0.7"), ("[fd00::7]", "fd00::7")] {
            let own = host(&format!("{own:?}"));
            assert!(own.may_connect(address.parse().unwrap()) && !own.may_connect("10.0.0.8".parse().unwrap()));
        }
    }

    #[test]
    fn secrets_belong_to_one_host() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "s3cret\n").unwrap();
        let sms = host(&format!("\"sms.example\"\nsecret_files = {{ sms = {:?}, gone = \"/none\" }}", file.path()));
        assert_eq!(sms.read_secret("sms").unwrap(), "s3cret");
        assert!(matches!(sms.read_secret("gone"), Err(SecretError::Unreadable { .. })));
        assert!(matches!(host("\"mail.example\"").read_secret("sms"), Err(SecretError::Unknown { .. })));
    }

    #[test]
    fn secrets_need_an_exact_host() {
        for secrets in ["secret_files = { k = '/k' }", "secret_variables = { k = 'K' }"] {
            for pattern in ["'*'", "'*:8443'", "'*.example.org'"] {
                host(pattern).check().unwrap();
                let error = host(&format!("{pattern}\n{secrets}")).check().unwrap_err();
                assert!(error.to_string().contains("with an exact host"), "{error}");
            }
            host(&format!("'example.org'\n{secrets}")).check().unwrap();
        }
    }

    #[test]
    fn plain_http_for_secrets_is_the_choice_of_the_operator() {
        for allowed in ["'a.example'\nsecrets_over_http = true", "'a.example:80'", "'localhost:81'", "'[::1]:81'"] {
            assert!(host(allowed).allows_secrets_over_http(), "{allowed}");
        }
        for refused in ["'a.example'", "'a.example:8443'", "'10.0.0.1:81'", "'127.0.0.1:81'\nproxy = 'p.example:1'"] {
            assert!(!host(refused).allows_secrets_over_http(), "{refused}");
        }
    }

    #[test]
    fn secret_may_be_saved_on_windows() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for saved in [&b"key\r\n"[..], b"\xef\xbb\xbfkey\r\n", b"\xff\xfek\0e\0y\0\r\0\n\0"] {
            fs::write(file.path(), saved).unwrap();
            assert_eq!(read_secret_file(file.path()).unwrap(), "key");
        }
        fs::write(file.path(), b"\xef\xbb\xbfs3cret\xff").unwrap();
        assert!(!read_secret_file(file.path()).unwrap_err().to_string().contains("s3cret"));
    }

    #[test]
    fn misspelt_place_for_secrets_is_refused() {
        for bad in ["", "?", "?key=", ":url", "x api key"] {
            assert!(SecretPlace::try_from(bad.to_owned()).is_err(), "{bad}");
        }
    }
}
