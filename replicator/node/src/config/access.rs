//! Access control settings for the application's users: login providers, anonymous access and trusted proxies.

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, Ipv6Addr},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use replicator_environment::OperatorSecret;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::{ConfigError, WebhookConfig, file::seconds};

/// The default of `public_calls_per_sec`.
pub(super) const PUBLIC_CALLS_PER_SEC: u32 = 50;
/// As the only item of `allowed_domains`, admits users with any address, or none.
const ANY_DOMAIN: &str = "*";

/// Who may use the application, besides the holders of certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessConfig {
    /// Whether anonymous callers may use the application.
    pub public: bool,
    /// True if the configuration file sets `public` explicitly.
    pub is_public_set: bool,
    /// Rate limit for anonymous calls, per IP address.
    pub public_calls_per_sec: u32,
    /// The URL that people open in their browsers, if it isn't a node's own address.
    pub public_url: Option<PublicUrl>,
    /// The proxies whose `X-Forwarded-For` headers are trusted.
    pub trusted_proxies: Vec<IpRange>,
    /// The OpenID Connect providers whose users may call the application.
    pub logins: Vec<LoginConfig>,
    /// The methods whose webhooks are authenticated by signature.
    pub webhooks: Vec<WebhookConfig>,
    /// The secret that operators show to a node without TLS. The node reads it at its start, and not from the
    /// configuration file. With `None`, only certificates make an operator.
    pub operator_secret: Option<OperatorSecret>,
}

impl AccessConfig {
    /// Returns true if a node without TLS admits everybody who reaches it to the application, without the limits for
    /// anonymous callers. It does unless one of the settings about strangers shows that they reach the node.
    #[must_use]
    pub fn has_only_private_callers(&self) -> bool {
        let is_published = self.public || self.is_public_set || self.public_url.is_some();
        !is_published && self.trusted_proxies.is_empty() && self.logins.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let refused = |why: &str| Err(ConfigError::Settings(why.to_owned()));
        let is_silent = |login: &&LoginConfig| login.allowed_domains.is_empty() && login.allowed_groups.is_empty();
        if let Some(LoginConfig { issuer, .. }) = self.logins.iter().find(is_silent) {
            return refused(&format!(
                "the [[login]] of {issuer} doesn't say whom it admits: add `allowed_domains` or `allowed_groups`. \
                 For everybody who has an account there, write allowed_domains = [\"*\"]"
            ));
        }
        let issuers: BTreeSet<&str> = self.logins.iter().map(|login| login.issuer.as_str()).collect();
        match issuers.len() == self.logins.len() {
            true => Ok(()),
            false => refused("two [[login]] have the same issuer: give one of them all names in `audience`"),
        }
    }
}

/// An OpenID Connect provider whose users may call the application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoginConfig {
    /// The provider's URL, exactly as in the `iss` field of its tokens.
    #[serde(deserialize_with = "issuer")]
    pub issuer: String,
    /// The provider's identifiers for this application. A token's `aud` claim must contain one of them.
    #[serde(deserialize_with = "one_or_more")]
    pub audience: Vec<String>,
    /// URL or path of the provider's JSON Web Key Set. If `None`, the URL comes from the provider's discovery document.
    #[serde(default)]
    pub keys: Option<String>,
    /// The file with this application's client secret, if the provider requires one.
    #[serde(default)]
    pub secret_file: Option<PathBuf>,
    /// How long a browser stays logged in, at most 400 days, because browsers keep no cookie for longer.
    #[serde(rename = "lasts_s", default = "default_login_duration", deserialize_with = "login_duration")]
    pub lasts: Duration,
    /// Additional OAuth scopes to request at login.
    #[serde(default, deserialize_with = "scopes")]
    pub scopes: Vec<String>,
    /// A user needs a verified e-mail address at one of these domains, unless the list is `["*"]`. Either this list or
    /// `allowed_groups` is required.
    #[serde(default, deserialize_with = "domains")]
    pub allowed_domains: Vec<String>,
    /// A user must be in one of these groups. An empty list admits all users.
    #[serde(default, deserialize_with = "one_or_more")]
    pub allowed_groups: Vec<String>,
    /// The claim that lists a user's groups, if it isn't `groups`.
    #[serde(default)]
    pub groups_claim: Option<String>,
    /// The names or paths of further claims, which the module gets with a user's profile.
    #[serde(default, deserialize_with = "one_or_more")]
    pub claims: Vec<String>,
}

impl LoginConfig {
    /// Returns the domains at one of which a user needs an address. Empty if the address doesn't matter.
    #[must_use]
    pub fn required_domains(&self) -> &[String] {
        if self.allowed_domains == [ANY_DOMAIN] { &[] } else { &self.allowed_domains }
    }
}

/// A range of IP addresses, such as `10.0.0.0/8`, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct IpRange {
    first: IpAddr,
    /// The prefix length: how many leading bits all addresses in the range have in common.
    bits: u32,
}

impl IpRange {
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.first.is_ipv4() == address.is_ipv4() && prefix(self.first, self.bits) == prefix(address, self.bits)
    }
}

/// Returns the first `bits` bits of an address.
fn prefix(address: IpAddr, bits: u32) -> u128 {
    let (all, length) = match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), Ipv6Addr::BITS),
    };
    all.checked_shr(length - bits).unwrap_or(0)
}

impl FromStr for IpRange {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let range = address.parse().ok().and_then(|first: IpAddr| {
            let bits_max = if first.is_ipv4() { 32 } else { Ipv6Addr::BITS };
            let bits = bits.map_or(Some(bits_max), |bits| bits.parse().ok())?;
            (bits <= bits_max).then_some(Self { first, bits })
        });
        range.ok_or_else(|| ConfigError::Value {
            value: text.to_owned(),
            expected: "range of addresses",
            remedy: "write 10.0.0.0/8, or one address",
        })
    }
}

impl TryFrom<String> for IpRange {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        text.parse()
    }
}

/// The URL at which people open the application: an origin such as `https://shop.example`, perhaps with a path.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct PublicUrl {
    origin: String,
    path: String,
}

impl PublicUrl {
    /// Returns the scheme, the host and the port, in lower case.
    #[must_use]
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// Returns the path without a trailing slash, such as `/chat`. Empty if the application is at the root.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    #[must_use]
    pub fn is_https(&self) -> bool {
        self.origin.starts_with("https://")
    }
}

impl TryFrom<String> for PublicUrl {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        let url = text.trim_end_matches('/');
        let host_start = url.find("://").map_or(0, |scheme_end| scheme_end + 3);
        let (origin, path) = url.split_at(url[host_start..].find('/').map_or(url.len(), |length| host_start + length));
        let host = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
        let is_good_host = host.is_some_and(|host| !host.is_empty() && !host.contains(['?', '#', '@', ' ', '*']));
        if is_good_host && is_plain_path(path) {
            Ok(Self { origin: origin.to_ascii_lowercase(), path: path.to_owned() })
        } else {
            let (expected, remedy) =
                ("address of a website", "write https://HOST, https://HOST:PORT or https://HOST/PATH");
            Err(ConfigError::Value { value: text, expected, remedy })
        }
    }
}

/// Returns true if `path` is a valid base path for a website: empty, or segments such as `/apps/chat`, without
/// characters that are special in URLs or cookies.
#[must_use]
pub fn is_plain_path(path: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~%+".contains(c);
    let is_segment = |segment: &str| !matches!(segment, "" | "." | "..") && segment.chars().all(is_plain);
    path.is_empty() || path.strip_prefix('/').is_some_and(|path| path.split('/').all(is_segment))
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin, self.path)
    }
}

const fn default_login_duration() -> Duration {
    Duration::from_hours(12)
}

fn login_duration<'de, D: Deserializer<'de>>(given: D) -> Result<Duration, D::Error> {
    let lasts = seconds(given)?;
    if (Duration::from_secs(60)..=Duration::from_secs(400 * 24 * 3_600)).contains(&lasts) {
        Ok(lasts)
    } else {
        Err(D::Error::custom("a login lasts for a minute at least, and for 400 days at most"))
    }
}

fn issuer<'de, D: Deserializer<'de>>(given: D) -> Result<String, D::Error> {
    let issuer = String::deserialize(given)?;
    let host = issuer.strip_prefix("https://").or_else(|| issuer.strip_prefix("http://"));
    if host.is_some_and(|host| !host.is_empty()) && !issuer.contains(['#', '?']) && issuer.len() <= 250 {
        Ok(issuer)
    } else {
        Err(D::Error::custom(format!(
            "{issuer:?} is no issuer: write the provider's URL, exactly as it stands in `iss` of its tokens"
        )))
    }
}

fn one_or_more<'de, D: Deserializer<'de>>(given: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Given {
        One(String),
        Many(Vec<String>),
    }
    let names = match Given::deserialize(given)? {
        Given::One(name) => vec![name],
        Given::Many(names) => names,
    };
    if names.is_empty() || names.iter().any(String::is_empty) {
        return Err(D::Error::custom("no name: give at least one, or everybody would be accepted"));
    }
    Ok(names)
}

/// Deserializes a list of scopes, or one space-separated string, as providers' manuals show them.
fn scopes<'de, D: Deserializer<'de>>(given: D) -> Result<Vec<String>, D::Error> {
    Ok(one_or_more(given)?.iter().flat_map(|names| names.split_whitespace()).map(str::to_owned).collect())
}

fn domains<'de, D: Deserializer<'de>>(given: D) -> Result<Vec<String>, D::Error> {
    let domains = one_or_more(given)?;
    match domains.iter().find(|domain| domain.contains(['@', '*', '/', ',', ' '])).filter(|_| domains != [ANY_DOMAIN]) {
        Some(bad) => {
            Err(D::Error::custom(format!("{bad:?} is no domain: write [\"example.org\", \"mail.example.org\"]")))
        }
        None => Ok(domains),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_contain_their_addresses() {
        for (range, address, expected) in [
            ("10.0.0.0/8", "10.9.8.7", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("0.0.0.0/0", "::1", false),
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.2", false),
            ("2001:db8::/32", "2001:db8:1::7", true),
            ("2001:db8::/32", "2001:db9::", false),
            ("::/0", "2001:db9::", true),
            ("::1", "127.0.0.1", false),
        ] {
            let range: IpRange = range.parse().unwrap();
            assert_eq!(range.contains(address.parse().unwrap()), expected, "{range:?} {address}");
        }
        for bad in ["", "10.0.0.0/33", "10.0/8", "::/129", "proxy.example"] {
            assert!(bad.parse::<IpRange>().is_err(), "{bad}");
        }
    }

    #[test]
    fn public_url_has_an_origin_and_perhaps_a_path() {
        let read = |text: &str| PublicUrl::try_from(text.to_owned()).ok().map(|url| (url.origin, url.path));
        let expected = |origin: &str, path: &str| Some((origin.to_owned(), path.to_owned()));
        assert_eq!(read("https://Shop.example/"), expected("https://shop.example", ""));
        assert_eq!(read("http://Shop.example:80/Apps/cart/"), expected("http://shop.example:80", "/Apps/cart"));
        for bad in [
            "shop.example",
            "https://",
            "https:///cart",
            "https://shop.example/a?b",
            "https://shop.example/a//b",
            "https://shop.example/a;b",
            "ftp://shop.example",
        ] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }

    #[test]
    fn logins_need_an_issuer_and_an_audience() {
        let read = |text: &str| toml::from_str::<LoginConfig>(text);
        let login = read("issuer = \"https://id.example\"\naudience = \"shop\"").unwrap();
        assert_eq!((login.audience, login.keys), (vec!["shop".to_owned()], None));
        assert_eq!(login.lasts, Duration::from_hours(12));
        for bad in ["issuer = \"id.example\"\naudience = \"shop\"", "issuer = \"https://id.example\"\naudience = []"] {
            assert!(read(bad).is_err(), "{bad}");
        }
        let lasting = |lasts| read(&format!("issuer = \"https://id.example\"\naudience = \"shop\"\nlasts_s = {lasts}"));
        assert_eq!(lasting("\"8h\"").unwrap().lasts, lasting("28800").unwrap().lasts);
        let with = |line: &str| read(&format!("issuer = 'https://id.example'\naudience = 'shop'\n{line}"));
        assert_eq!(with("scopes = 'profile email'").unwrap().scopes, ["profile", "email"]);
        assert!(with("allowed_domains = '@example.org'").is_err() && with("allowed_groups = []").is_err());
        assert!(lasting("0").is_err() && lasting("\"401 days\"").is_err());
    }

    #[test]
    fn login_must_say_whom_it_admits() {
        let check = |line: &str| {
            let login = toml::from_str(&format!("issuer = 'https://id.example'\naudience = 'shop'\n{line}"));
            let logins = vec![login.map_err(|error: toml::de::Error| error.to_string())?];
            AccessConfig { logins, ..AccessConfig::default() }.check().map_err(|error| error.to_string())
        };
        assert!(check("").unwrap_err().contains(r#"write allowed_domains = ["*"]"#));
        for line in ["allowed_domains = ['*']", "allowed_domains = 'example.org'", "allowed_groups = 'staff'"] {
            assert_eq!(check(line), Ok(()), "{line}");
        }
        for line in ["allowed_domains = ['*', 'example.org']", "allowed_domains = '*.example.org'"] {
            assert!(check(line).unwrap_err().contains("is no domain"), "{line}");
        }
    }
}
