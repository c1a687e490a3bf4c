//! Bearer tokens, for programs that can't present a client certificate, such as browsers.
//!
//! A token is a JSON Web Token (RFC 7519) that embeds a certificate (`x5c`, RFC 7515, section 4.1.6) and is signed with
//! that certificate's key. So it identifies the certificate's holder, can't outlive the certificate, and is revoked
//! with it.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::{
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED,
        ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm,
        UnparsedPublicKey,
    },
};
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::identity::OwnCertificate;

/// The supported signature algorithms, one for each kind of key.
static ALGORITHMS: [(&str, &EcdsaSigningAlgorithm, &EcdsaVerificationAlgorithm); 2] = [
    ("ES384", &ECDSA_P384_SHA384_FIXED_SIGNING, &ECDSA_P384_SHA384_FIXED),
    ("ES256", &ECDSA_P256_SHA256_FIXED_SIGNING, &ECDSA_P256_SHA256_FIXED),
];

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    alg: String,
    /// The holder's certificate, followed by the intermediate ones.
    x5c: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    /// When the token expires, in seconds since 1970.
    exp: i64,
}

/// Makes a token that expires at `until_s`, for the holder of the certificate `own`.
pub(crate) fn make(own: &OwnCertificate, until_s: i64) -> Result<String, String> {
    let random = SystemRandom::new();
    let made_with = ALGORITHMS.iter().find_map(|(name, signing, _)| {
        Some((name, EcdsaKeyPair::from_pkcs8(signing, own.key.secret_der(), &random).ok()?))
    });
    let (alg, key) = made_with.ok_or("tokens are made with ECDSA keys, on P-384 or P-256 and in PKCS #8")?;
    let encoded = |part: serde_json::Result<Vec<u8>>| part.map(|part| URL_SAFE_NO_PAD.encode(part));
    let header = Header { alg: (*alg).to_owned(), x5c: own.chain.iter().map(|one| STANDARD.encode(one)).collect() };
    let parts = [serde_json::to_vec(&header), serde_json::to_vec(&Claims { exp: until_s })].map(encoded);
    let [header, claims] = parts.map(|part| part.expect("they are plain values"));
    let signed = format!("{header}.{claims}");
    let signature = key.sign(&random, signed.as_bytes()).map_err(|_| "the key can't sign".to_owned())?;
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Returns true if `text` has the form of this crate's bearer tokens, without verifying it. Third-party tokens may
/// embed certificates too, but they have claims other than `exp`.
#[must_use]
pub fn has_token_form(text: &str) -> bool {
    let part =
        |index| text.split('.').nth(index).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok()).unwrap_or_default();
    serde_json::from_slice::<Header>(&part(0)).is_ok()
        && serde_json::from_slice::<BTreeMap<String, i64>>(&part(1)).is_ok_and(|claims| claims.keys().eq(["exp"]))
}

/// Verifies a token's signature and expiry, and returns its certificate chain and expiry time. The caller must still
/// verify the chain.
pub(crate) fn read(token: &str, now: UnixTime) -> Result<(Vec<CertificateDer<'static>>, i64), String> {
    let parts: Vec<&str> = token.split('.').collect();
    let [header, claims, signature] = parts[..] else {
        return Err("the bearer token is none that `replicator certificates token` made".to_owned());
    };
    let decoded = |part: &str| URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok();
    let header: Option<Header> = decoded(header).and_then(|part| serde_json::from_slice(&part).ok());
    let claims: Option<Claims> = decoded(claims).and_then(|part| serde_json::from_slice(&part).ok());
    let (Some(header), Some(claims), Some(signature)) = (header, claims, decoded(signature)) else {
        return Err("the bearer token holds no certificate, or no end of its time".to_owned());
    };
    let Some((.., checking)) = ALGORITHMS.iter().find(|(name, ..)| *name == header.alg) else {
        return Err(format!("the bearer token is signed by {:?}, and neither by ES384 nor by ES256", header.alg));
    };
    let chain: Option<Vec<_>> =
        header.x5c.iter().map(|one| STANDARD.decode(one).ok().map(CertificateDer::from)).collect();
    let chain = chain.filter(|chain| !chain.is_empty()).ok_or("the bearer token holds no certificate")?;
    let (_, shown) = X509Certificate::from_der(&chain[0]).map_err(|_| "the bearer token holds no certificate")?;
    let key = UnparsedPublicKey::new(*checking, &shown.public_key().subject_public_key.data);
    let signed = &token[..token.rfind('.').unwrap_or_default()];
    key.verify(signed.as_bytes(), &signature).map_err(|_| "the bearer token isn't signed by whom it names")?;
    if claims.exp <= i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        return Err("the bearer token has expired".to_owned());
    }
    Ok((chain, claims.exp))
}
