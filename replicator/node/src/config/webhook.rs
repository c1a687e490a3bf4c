//! The webhooks whose signatures the node checks, and their secrets.

use std::{io, path::PathBuf};

use http::{HeaderMap, HeaderName};
use serde::Deserialize;

use super::{ConfigError, read_secret_file, read_secret_variable};

/// How the sender of a webhook proves that it knows the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SignatureScheme {
    Stripe,
    Slack,
    Github,
    Twilio,
    /// The Standard Webhooks specification.
    Standard,
    /// A header holds the body's HMAC-SHA256, in hex or base64.
    Hmac,
    /// A header holds the secret itself.
    Token,
}

impl SignatureScheme {
    /// Returns the scheme's name in the configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stripe => "stripe",
            Self::Slack => "slack",
            Self::Github => "github",
            Self::Twilio => "twilio",
            Self::Standard => "standard",
            Self::Hmac => "hmac",
            Self::Token => "token",
        }
    }

    /// Returns the scheme's default signature header. `None` if it varies by sender, and must be configured.
    const fn usual_header(self) -> Option<&'static str> {
        match self {
            Self::Stripe => Some("stripe-signature"),
            Self::Slack => Some("x-slack-signature"),
            Self::Github => Some("x-hub-signature-256"),
            Self::Twilio => Some("x-twilio-signature"),
            Self::Standard => Some("webhook-signature"),
            Self::Hmac => None,
            Self::Token => Some("authorization"),
        }
    }
}

/// How to verify the signatures of the webhooks that call one method, or one path of the routes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Table")]
pub struct WebhookConfig {
    /// The method's name, with `_` instead of `-`. For a route, its path, which begins with `/`.
    pub method: String,
    pub scheme: SignatureScheme,
    /// The header with the signature.
    pub header: HeaderName,
    /// The id that a Standard Webhooks sender issued for this endpoint, together with its public key.
    pub endpoint_id: Option<String>,
    secret: SecretSource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SecretSource {
    File(PathBuf),
    Variable(String),
}

/// A raw `[[webhook]]` table of the configuration file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    method: Option<String>,
    path: Option<String>,
    signature: SignatureScheme,
    header: Option<String>,
    endpoint_id: Option<String>,
    secret_file: Option<PathBuf>,
    secret_variable: Option<String>,
}

impl TryFrom<Table> for WebhookConfig {
    type Error = ConfigError;

    fn try_from(table: Table) -> Result<Self, ConfigError> {
        let name = table.method.as_ref().or(table.path.as_ref()).cloned().unwrap_or_default();
        let refused = |why: &str| ConfigError::Settings(format!("the [[webhook]] for {name:?} {why}"));
        let is_name = |others: &str| {
            (1..=200).contains(&name.len()) && name.chars().all(|c| c.is_alphanumeric() || others.contains(c))
        };
        let method = match (&table.method, &table.path) {
            (Some(_), None) if is_name("-_") => name.replace('-', "_"),
            (Some(_), None) => return Err(refused("needs the name of a method in `method`, without /v1/webhook/")),
            (None, Some(_)) if is_name("-_/.~") && name.starts_with('/') && !name.starts_with("/v1/") => name.clone(),
            (None, Some(_)) => return Err(refused("needs the path of a route in `path`, such as \"/api/paid\"")),
            _ => return Err(refused("needs either `method` or `path`")),
        };
        let header = table.header.as_deref().or(table.signature.usual_header()).and_then(|name| name.parse().ok());
        let header = header.ok_or_else(|| refused("needs the name of the header with the signature in `header`"))?;
        match table.endpoint_id.as_deref() {
            Some(_) if table.signature != SignatureScheme::Standard => {
                return Err(refused("has an `endpoint_id`, which is only for the signature \"standard\""));
            }
            Some(id) if id.is_empty() || id.contains('.') => {
                return Err(refused("has an `endpoint_id` that is empty or has a dot"));
            }
            _ => {}
        }
        let secret = match (table.secret_file, table.secret_variable) {
            (Some(path), None) => SecretSource::File(path),
            (None, Some(name)) => SecretSource::Variable(name),
            _ => return Err(refused("needs either `secret_file` or `secret_variable`")),
        };
        Ok(Self { method, scheme: table.signature, header, endpoint_id: table.endpoint_id, secret })
    }
}

impl WebhookConfig {
    /// Returns the headers that may carry the signature. Svix sends Standard Webhooks signatures in its own header.
    pub fn signature_headers(&self) -> impl Iterator<Item = HeaderName> {
        let svix = (self.scheme == SignatureScheme::Standard).then(|| HeaderName::from_static("svix-signature"));
        [self.header.clone()].into_iter().chain(svix)
    }

    /// Returns the request's challenge, if any, by which a Standard Webhooks sender checks that the node has the
    /// secret.
    #[must_use]
    pub fn challenge<'a>(&self, headers: &'a HeaderMap) -> Option<&'a [u8]> {
        let challenge = headers.get("webhook-challenge")?.as_bytes();
        (self.scheme == SignatureScheme::Standard && !challenge.is_empty()).then_some(challenge)
    }

    /// Returns true if `headers` contain one of this webhook's signature headers, or a challenge.
    #[must_use]
    pub fn applies_to(&self, headers: &HeaderMap) -> bool {
        self.signature_headers().any(|name| headers.contains_key(name)) || self.challenge(headers).is_some()
    }

    /// Reads the secret from its file or environment variable.
    ///
    /// # Errors
    /// If the secret can't be read, or is empty, which would let anybody forge a signature.
    pub fn read_secret(&self) -> io::Result<String> {
        let secret = match &self.secret {
            SecretSource::File(path) => read_secret_file(path)?,
            SecretSource::Variable(name) => read_secret_variable(name)?,
        };
        if secret.is_empty() { Err(io::Error::other("the secret is empty")) } else { Ok(secret) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_tables_name_the_missing_key() {
        for (table, expected) in [
            ("method = 'paid'\nsignature = 'stripe'", "either `secret_file` or `secret_variable`"),
            ("method = 'paid'\nsignature = 'hmac'\nsecret_file = 'a'", "in `header`"),
            ("method = '/v1/webhook/paid'\nsignature = 'slack'\nsecret_file = 'a'", "without /v1/webhook/"),
            ("path = 'api/paid'\nsignature = 'slack'\nsecret_file = 'a'", "the path of a route"),
            ("signature = 'slack'\nsecret_file = 'a'", "either `method` or `path`"),
            ("method = 'paid'\nsignature = 'paypal'\nsecret_file = 'a'", "`stripe`, `slack`"),
            ("method = 'paid'\nsignature = 'slack'\nendpoint_id = 'a'", "only for the signature"),
            ("method = 'paid'\nsignature = 'standard'\nendpoint_id = 'a.b'", "has a dot"),
        ] {
            let error = toml::from_str::<WebhookConfig>(table).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn secret_may_come_from_windows_but_not_be_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let table = format!("method = 'order-paid'\nsignature = 'stripe'\nsecret_file = {:?}", file.path());
        let webhook: WebhookConfig = toml::from_str(&table).unwrap();
        assert_eq!((&*webhook.method, webhook.header.as_str()), ("order_paid", "stripe-signature"));
        std::fs::write(file.path(), "\u{feff}whsec_1\r\n").unwrap();
        assert_eq!(webhook.read_secret().unwrap(), "whsec_1");
        std::fs::write(file.path(), "\n").unwrap();
        assert!(webhook.read_secret().is_err());
    }
}
