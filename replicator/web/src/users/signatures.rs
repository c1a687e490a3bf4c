//! Verifies the signatures of JSON Web Tokens (RFC 7515).
//!
//! The crate `jsonwebtoken` only parses the keys here, because its verifier can't read a token that is signed by ES512.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, DecodingKeyKind};
use p521::ecdsa::{Signature, VerifyingKey, signature::Verifier as _};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::{Deserialize, de::DeserializeOwned};

use super::profile::Claims;

/// A token of the form `HEADER.PAYLOAD.SIGNATURE`, whose signature isn't verified yet.
pub(super) struct SignedToken<'a> {
    header: Header,
    payload: &'a str,
    /// The signed text: `HEADER.PAYLOAD`.
    message: &'a str,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// The extensions that a verifier must understand. This verifier understands none.
    crit: Option<Vec<String>>,
}

/// Why a token has no valid signature. Each message follows "the token of ISSUER".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SignatureError {
    #[error("can't be read")]
    Unreadable,
    #[error("is signed by {0:?}, which isn't accepted with this key")]
    Algorithm(String),
    #[error("isn't signed by that provider")]
    Invalid,
}

impl<'a> SignedToken<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, SignatureError> {
        let (message, signature) = token.rsplit_once('.').ok_or(SignatureError::Unreadable)?;
        let (header, payload) = message.split_once('.').ok_or(SignatureError::Unreadable)?;
        match decode_json::<Header>(header)? {
            Header { crit: Some(_), .. } => Err(SignatureError::Unreadable),
            header => Ok(Self { header, payload, message, signature: decode(signature)? }),
        }
    }

    pub(super) fn key_id(&self) -> Option<&str> {
        self.header.kid.as_deref()
    }

    /// Verifies the signature, and returns the token's claims. Rejects `none` and the symmetric algorithms, with which
    /// anybody could forge tokens from the provider's public key.
    pub(super) fn verify(&self, key: &DecodingKey) -> Result<Claims, SignatureError> {
        use AlgorithmFamily::{Ec, Ed, Rsa};
        use DecodingKeyKind::{RsaModulusExponent, SecretOrDer};

        let (message, signature) = (self.message.as_bytes(), &self.signature[..]);
        let by_curve = |curve: &'static dyn VerificationAlgorithm, point: &[u8]| {
            UnparsedPublicKey::new(curve, point).verify(message, signature).is_ok()
        };
        let unaccepted = || SignatureError::Algorithm(self.header.alg.clone());
        let is_valid = match (self.header.alg.as_str(), key.family(), key.kind()) {
            (algorithm, Rsa, RsaModulusExponent { n, e }) => {
                let key = RsaPublicKeyComponents { n: without_leading_zeros(n), e: without_leading_zeros(e) };
                key.verify(rsa_parameters(algorithm).ok_or_else(unaccepted)?, message, signature).is_ok()
            }
            ("ES256", Ec, SecretOrDer(point)) => by_curve(&ECDSA_P256_SHA256_FIXED, point),
            ("ES384", Ec, SecretOrDer(point)) => by_curve(&ECDSA_P384_SHA384_FIXED, point),
            // `ring` lacks the curve P-521.
            ("ES512", Ec, SecretOrDer(point)) => VerifyingKey::from_sec1_bytes(point)
                .and_then(|key| key.verify(message, &Signature::from_slice(signature)?))
                .is_ok(),
            ("EdDSA", Ed, SecretOrDer(point)) => by_curve(&ED25519, point),
            _ => return Err(unaccepted()),
        };
        if is_valid { decode_json(self.payload) } else { Err(SignatureError::Invalid) }
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    match algorithm {
        "RS256" => Some(&RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Some(&RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Some(&RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Some(&RSA_PSS_2048_8192_SHA256),
        "PS384" => Some(&RSA_PSS_2048_8192_SHA384),
        "PS512" => Some(&RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}

/// Strips the leading zero bytes of a big-endian number, which `ring` rejects. Some providers publish a modulus with a
/// sign byte (RFC 7518, section 6.3.1.1).
fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

fn decode(part: &str) -> Result<Vec<u8>, SignatureError> {
    BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| SignatureError::Unreadable)
}

fn decode_json<T: DeserializeOwned>(part: &str) -> Result<T, SignatureError> {
    serde_json::from_slice(&decode(part)?).map_err(|_| SignatureError::Unreadable)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jsonwebtoken::jwk::Jwk;
    use ring::hmac;

    use super::*;

    /// Public keys, and a token of each algorithm. They were made with `node:crypto`.
    #[derive(Deserialize)]
    struct Samples {
        keys: BTreeMap<String, Jwk>,
        tokens: Vec<String>,
    }

    fn samples() -> Samples {
        serde_json::from_str(include_str!("signature_samples.json")).unwrap()
    }

    fn verify(token: &str, key: &Jwk) -> Result<Claims, SignatureError> {
        SignedToken::parse(token)?.verify(&DecodingKey::from_jwk(key).unwrap())
    }

    #[test]
    fn token_is_valid_only_unchanged_and_with_its_key() {
        let Samples { keys, tokens } = samples();
        for token in &tokens {
            let signed = SignedToken::parse(token).unwrap();
            let (own, algorithm) = (signed.key_id().unwrap(), &signed.header.alg);
            assert_eq!(verify(token, &keys[own]).unwrap()["sub"], "7", "{algorithm}");
            let changed = token.replace(signed.payload, &BASE64_URL_SAFE_NO_PAD.encode(r#"{"sub":"8"}"#));
            assert_eq!(verify(&changed, &keys[own]), Err(SignatureError::Invalid), "{algorithm}");
            for (id, key) in &keys {
                // The key "rsa with a leading zero" equals the key "rsa".
                assert_eq!(verify(token, key).is_ok(), id.starts_with(own), "{algorithm} with {id}");
            }
        }
    }

    #[test]
    fn symmetric_algorithms_and_extensions_are_rejected() {
        let symmetric: Jwk = serde_json::from_str(r#"{"kty": "oct", "k": "AAAA"}"#).unwrap();
        let token = |header: &str| {
            let message = format!("{}.e30", BASE64_URL_SAFE_NO_PAD.encode(header));
            let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[0; 3]), message.as_bytes());
            format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
        };
        for key in samples().keys.values().chain([&symmetric]) {
            for algorithm in ["none", "HS256"] {
                let verified = verify(&token(&format!(r#"{{"alg":"{algorithm}"}}"#)), key);
                assert_eq!(verified, Err(SignatureError::Algorithm(algorithm.to_owned())));
            }
            assert_eq!(verify(&token(r#"{"alg":"ES256","crit":["x"]}"#), key), Err(SignatureError::Unreadable));
        }
    }
}
