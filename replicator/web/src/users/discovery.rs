//! Fetches and caches a provider's discovery document (OpenID Connect Discovery 1.0, section 4).

use std::{
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use serde::Deserialize;

use super::{
    fetch,
    openid::{Provider, READ_AGAIN},
};

/// The path at which a provider publishes the document.
const PATH: &str = "/.well-known/openid-configuration";
/// The age at which the document is read again.
const AGE_MAX: Duration = Duration::from_secs(600);
/// Placeholder for the tenant's id in the `issuer` of Microsoft's discovery document for all tenants.
const TENANT: &str = "{tenantid}";

/// A provider's discovery document. Providers that issue tokens only to programs omit the authorization and token
/// endpoints.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Discovery {
    issuer: String,
    pub(super) jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    pub(super) userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    code_challenge_methods_supported: Option<Vec<String>>,
    authorization_response_iss_parameter_supported: Option<bool>,
}

/// How an application sends its client secret when it redeems a code (OpenID Connect Core 1.0, section 9).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretMethod {
    /// In the header `Authorization`.
    Basic,
    /// As a field of the form.
    Post,
}

impl Discovery {
    pub(super) fn authorization_endpoint(&self) -> Result<&str, String> {
        self.authorization_endpoint.as_deref().ok_or_else(|| format!("{} has no page for logins", self.issuer))
    }

    pub(super) fn token_endpoint(&self) -> Result<&str, String> {
        self.token_endpoint.as_deref().ok_or_else(|| format!("{} gives no tokens to browsers' users", self.issuer))
    }

    /// Returns the supported ways to send the client secret, preferred first. A given client may be registered for only
    /// one of them.
    pub(super) fn secret_methods(&self) -> Vec<SecretMethod> {
        let Some(listed) = &self.token_endpoint_auth_methods_supported else { return vec![SecretMethod::Basic] };
        let methods = [("client_secret_basic", SecretMethod::Basic), ("client_secret_post", SecretMethod::Post)];
        methods
            .into_iter()
            .filter(|(name, _)| listed.iter().any(|listed| listed == name))
            .map(|(_, method)| method)
            .collect()
    }

    /// Returns true if logins may use PKCE with SHA-256. Providers without PKCE ignore its parameters, so only an
    /// explicit list that lacks `S256` disables it.
    pub(super) fn permits_pkce(&self) -> bool {
        self.code_challenge_methods_supported.as_ref().is_none_or(|listed| listed.iter().any(|method| method == "S256"))
    }

    /// Checks the `iss` parameter of an authorization response, which prevents mix-up attacks by another provider (RFC
    /// 9207). `iss` may be absent only if this provider doesn't advertise it.
    pub(super) fn is_sender(&self, iss: Option<&str>) -> bool {
        let names_itself = self.authorization_response_iss_parameter_supported.unwrap_or(false);
        iss.map_or(!names_itself, |iss| self.has_issuer(iss))
    }

    /// Returns true if `iss` matches the document's issuer, in which `{tenantid}` is a wildcard.
    pub(super) fn has_issuer(&self, iss: &str) -> bool {
        let is_tenant = |text: &str| !text.is_empty() && text.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
        match self.issuer.split_once(TENANT) {
            Some((before, after)) => {
                iss.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)).is_some_and(is_tenant)
            }
            None => self.issuer == iss,
        }
    }
}

impl Provider {
    /// Returns the cached discovery document or error. Once that is stale, one caller refetches it. The stale document
    /// stays in use meanwhile, and if the refetch fails.
    pub(super) async fn discovery(&self) -> Result<Arc<Discovery>, String> {
        let discovered = || self.discovered.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, read)) = &mut *discovered() {
            let age_max = if known.is_ok() { AGE_MAX } else { READ_AGAIN };
            if read.elapsed() < age_max {
                return known.clone();
            }
            // Keeps concurrent callers from refetching too.
            *read = Instant::now();
        }
        let document = self.read_discovery().await.map(Arc::new);
        let mut discovered = discovered();
        match &*discovered {
            Some((Ok(older), _)) if document.is_err() => Ok(older.clone()),
            _ => {
                *discovered = Some((document.clone(), Instant::now()));
                document
            }
        }
    }

    async fn read_discovery(&self) -> Result<Discovery, String> {
        let url = format!("{}{PATH}", self.issuer().trim_end_matches('/'));
        let document = fetch::read(&url).await?;
        let document: Discovery = serde_json::from_slice(&document).map_err(|error| format!("{url}: {error}"))?;
        if document.has_issuer(self.issuer()) {
            Ok(document)
        } else {
            let (issuer, configured) = (&document.issuer, self.issuer());
            Err(format!("the provider's name is {issuer:?} and not {configured:?}: write it so below [[login]]"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use replicator_node::config::LoginConfig;
    use tokio::net::TcpListener;

    use super::*;

    fn read(document: &str) -> Discovery {
        serde_json::from_str(&format!("{{\"issuer\": \"https://id.example\", \"jwks_uri\": \"\"{document}}}")).unwrap()
    }

    #[test]
    fn secret_is_sent_as_the_provider_says() {
        for (document, expected) in [
            ("", &[SecretMethod::Basic][..]),
            (", \"token_endpoint_auth_methods_supported\": null", &[SecretMethod::Basic]),
            (", \"token_endpoint_auth_methods_supported\": [\"client_secret_post\"]", &[SecretMethod::Post]),
            (
                ", \"token_endpoint_auth_methods_supported\": [\"client_secret_post\", \"client_secret_basic\"]",
                &[SecretMethod::Basic, SecretMethod::Post],
            ),
            (", \"token_endpoint_auth_methods_supported\": [\"private_key_jwt\"]", &[]),
        ] {
            assert_eq!(read(document).secret_methods(), expected, "{document}");
        }
    }

    #[test]
    fn provider_must_name_itself_if_it_says_so() {
        let (silent, named) = (read(""), read(", \"authorization_response_iss_parameter_supported\": true"));
        assert!(silent.is_sender(None) && !named.is_sender(None));
        assert!(named.is_sender(Some("https://id.example")) && !silent.is_sender(Some("https://evil.example")));
    }

    #[test]
    fn all_tenants_of_microsoft_are_one_provider() {
        let issuer = "https://login.microsoftonline.com/{tenantid}/v2.0".to_owned();
        let all = Discovery { issuer, ..Discovery::default() };
        for (iss, expected) in [
            ("https://login.microsoftonline.com/common/v2.0", true),
            ("https://login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0", true),
            ("https://login.microsoftonline.com//v2.0", false),
            ("https://login.microsoftonline.com/a/b/v2.0", false),
            ("https://evil.example/common/v2.0", false),
        ] {
            assert_eq!(all.has_issuer(iss), expected, "{iss}");
        }
    }

    #[tokio::test]
    async fn broken_provider_is_asked_once_and_its_older_document_counts() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Provider::new(LoginConfig {
            issuer: format!("http://{}", listener.local_addr().unwrap()),
            audience: vec!["shop".to_owned()],
            ..LoginConfig::default()
        });
        let asked = Arc::new(AtomicUsize::new(0));
        let count = asked.clone();
        tokio::spawn(async move {
            while listener.accept().await.is_ok() {
                count.fetch_add(1, Relaxed); // The connection is closed without an answer.
            }
        });
        for _ in 0..2 {
            assert!(provider.discovery().await.is_err());
            // The failure stays recent, however long this test takes.
            provider.discovered.lock().unwrap().as_mut().unwrap().1 += Duration::from_hours(1);
        }
        assert_eq!(asked.load(Relaxed), 1);

        let long_ago = Instant::now().checked_sub(AGE_MAX).unwrap();
        *provider.discovered.lock().unwrap() = Some((Ok(Arc::default()), long_ago));
        for _ in 0..2 {
            assert!(provider.discovery().await.is_ok());
        }
        assert_eq!(asked.load(Relaxed), 2);
    }
}
