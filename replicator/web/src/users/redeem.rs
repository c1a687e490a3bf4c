//! Exchanges the authorization code of a login for the user's token (OpenID Connect Core 1.0, section 3.1.3), and
//! reads the user's other claims (section 5.3).

use std::sync::atomic::Ordering::Relaxed;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;
use tonic::codegen::http::StatusCode;

use super::{
    discovery::SecretMethod,
    fetch::{self, Form, Response},
    openid::Provider,
    profile::{Claims, extra_scopes},
    redirect::{encoded, form},
};
use crate::credentials::Credentials;

/// The token endpoint's response: tokens, or an error.
#[derive(Default, Deserialize)]
struct Redeemed {
    id_token: Option<String>,
    access_token: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// The tokens obtained for an authorization code.
pub(super) struct Tokens {
    /// The ID token.
    pub(super) id: String,
    /// The access token, for the `userinfo` endpoint.
    pub(super) access: Option<String>,
}

impl Provider {
    /// Merges the `userinfo` endpoint's claims into `claims`, if the configuration needs extra scopes, groups or
    /// claims. Many providers return the name, email address and groups only there.
    pub(super) async fn add_userinfo(&self, claims: &mut Claims, tokens: &Tokens) -> Result<(), String> {
        let discovery = self.discovery().await?;
        let (Some(endpoint), Some(token)) = (&discovery.userinfo_endpoint, &tokens.access) else { return Ok(()) };
        if extra_scopes(&self.config).is_empty()
            && self.config.allowed_groups.is_empty()
            && self.config.claims.is_empty()
        {
            return Ok(());
        }
        let answer = fetch::get_with_token(endpoint, token).await?;
        let more = serde_json::from_slice::<Claims>(&answer.body).ok().filter(|_| answer.status.is_success());
        let more = more.ok_or_else(|| format!("{endpoint} doesn't describe the user in JSON: {}", answer.status))?;
        if more.get("sub") != claims.get("sub") {
            return Err(format!("{endpoint} describes another user"));
        }
        // The ID token's claims take precedence. So if the email addresses differ, ignore the endpoint's
        // `email_verified`.
        let has_other_email = claims.get("email").is_some_and(|email| more.get("email") != Some(email));
        for (name, value) in more.into_iter().filter(|(name, _)| !(has_other_email && name == "email_verified")) {
            claims.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// Exchanges an authorization code for tokens. `verifier` is the PKCE code verifier.
    pub(super) async fn redeem(&self, code: &str, redirect_uri: &str, verifier: &str) -> Result<Tokens, String> {
        let discovery = self.discovery().await?;
        let endpoint = discovery.token_endpoint()?;
        let mut fields = vec![("grant_type", "authorization_code"), ("code", code), ("redirect_uri", redirect_uri)];
        fields.extend(discovery.permits_pkce().then_some(("code_verifier", verifier)));
        let Some(secret) = self.secret().await? else {
            fields.push(("client_id", self.client_id()));
            let answer = fetch::post(endpoint, Form { fields: form(&fields), authorization: None }).await?;
            return self.token_in(&answer);
        };
        let mut methods = discovery.secret_methods();
        if self.prefers_secret_in_form.load(Relaxed) {
            methods.reverse();
        }
        let mut answer = None;
        // A provider that lists several methods may accept only one from this client, so try each. Providers check the
        // secret first, so a rejection doesn't consume the code.
        for method in methods {
            let response = fetch::post(endpoint, self.form_with_secret(method, &secret, &fields)).await?;
            let is_refused = response.status == StatusCode::UNAUTHORIZED || error_in(&response) == "invalid_client";
            answer = Some(response);
            if !is_refused {
                self.prefers_secret_in_form.store(method == SecretMethod::Post, Relaxed);
                break;
            }
        }
        let unknown = || format!("{} takes no client secret in a way that this program supports", self.issuer());
        let tokens = self.token_in(&answer.ok_or_else(unknown)?);
        tokens.map_err(|why| Credentials::in_answer(&[secret]).overwrite_text(&why).unwrap_or(why))
    }

    /// Reads the client secret from its file. Not cached, because some secrets expire and are rotated.
    async fn secret(&self) -> Result<Option<String>, String> {
        let Some(file) = self.secret_file() else { return Ok(None) };
        let secret = fetch::read(&file.display().to_string()).await?;
        Ok(Some(String::from_utf8_lossy(&secret).trim().to_owned()))
    }

    fn form_with_secret(&self, method: SecretMethod, secret: &str, fields: &[(&str, &str)]) -> Form {
        match method {
            // The client id and the secret are form-encoded first (RFC 6749, section 2.3.1).
            SecretMethod::Basic => {
                let pair = BASE64_STANDARD.encode(format!("{}:{}", encoded(self.client_id()), encoded(secret)));
                Form { fields: form(fields), authorization: Some(format!("Basic {pair}")) }
            }
            SecretMethod::Post => {
                let more = [("client_id", self.client_id()), ("client_secret", secret)];
                Form { fields: form(&[fields, &more].concat()), authorization: None }
            }
        }
    }

    fn token_in(&self, answer: &Response) -> Result<Tokens, String> {
        let redeemed: Redeemed = serde_json::from_slice(&answer.body).unwrap_or_default();
        let tokens = redeemed.id_token.map(|id| Tokens { id, access: redeemed.access_token });
        tokens.filter(|_| answer.status.is_success()).ok_or_else(|| {
            let error = redeemed.error.unwrap_or_else(|| answer.status.to_string());
            let detail = redeemed.error_description.map(|detail| format!(" ({detail})")).unwrap_or_default();
            format!("{} gives no token: {error}{detail}", self.issuer())
        })
    }
}

fn error_in(answer: &Response) -> String {
    serde_json::from_slice(&answer.body).ok().and_then(|redeemed: Redeemed| redeemed.error).unwrap_or_default()
}
