//! An OpenID Connect provider. Nodes read its key from a file.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

pub(super) const ISSUER: &str = "https://id.example";
pub(super) const AUDIENCE: &str = "workload";

/// Returns the provider's key. Signatures of Ed25519 need no random numbers.
fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("the seed has 32 bytes")
}

/// Returns the public key as a JSON Web Key Set.
pub(super) fn key_set() -> String {
    let x = BASE64_URL_SAFE_NO_PAD.encode(key().public_key());
    json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] }).to_string()
}

/// Returns a token that is valid for a day, and the name of its user.
pub(super) fn issue_token(subject: &str) -> (String, String) {
    issue_token_with_name(subject, None)
}

/// Like [`issue_token`], with the person's `name` as a claim.
pub(super) fn issue_token_with_name(subject: &str, name: Option<&str>) -> (String, String) {
    let exp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() + 86_400;
    let mut claims = json!({ "iss": ISSUER, "aud": AUDIENCE, "sub": subject, "exp": exp });
    if let Some(name) = name {
        claims["name"] = name.into();
    }
    let signed = [json!({ "alg": "EdDSA" }), claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
    let signed = signed.join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(key().sign(signed.as_bytes()));
    (format!("{signed}.{signature}"), format!("openid:{ISSUER}#{subject}"))
}
