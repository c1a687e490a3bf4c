//! Signatures and endpoint verification challenges of Standard Webhooks (standardwebhooks.com).
//!
//! A sender signs `ID.TIME.BODY`, and may send several signatures, each as `VERSION,BASE64`. The node's configuration
//! alone decides which version counts, so a sender can't choose a weaker one.

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD},
};
use ring::{
    hmac,
    signature::{ED25519, ED25519_PUBLIC_KEY_LEN, UnparsedPublicKey},
};
use sha2::{Digest as _, Sha256};
use tonic::codegen::http::{HeaderMap, HeaderValue};

use super::signature::{WRONG_SIGNATURE, check_time};
use crate::http::arguments::text_of;

/// The names of a signed header: the standard name, and Svix's alias.
const ID: [&str; 2] = ["webhook-id", "svix-id"];
const TIME: [&str; 2] = ["webhook-timestamp", "svix-timestamp"];
/// Maximum number of Ed25519 signatures to try, which bounds the work per request.
const ASYMMETRIC_MAX: usize = 16;

/// The key of a sender.
pub(super) enum StandardKey {
    /// `v1`: HMAC-SHA256.
    Shared(Vec<u8>),
    /// `v1a`: Ed25519.
    Public(Vec<u8>),
    /// `v2a`: Ed25519 over a hash that includes this endpoint's id, as the sender has one key for all its customers.
    PublicForEndpoint(Vec<u8>, String),
}

impl StandardKey {
    /// Parses `whsec_BASE64`, whose prefix may be missing, or `whpk_BASE64`.
    pub(super) fn parse(secret: &str, endpoint_id: Option<&str>) -> Result<Self, &'static str> {
        let (prefix, text) = secret.trim().split_once('_').unwrap_or(("whsec", secret.trim()));
        let key = BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).unwrap_or_default();
        match (prefix, key.len(), endpoint_id) {
            ("whsec", 1.., _) => Ok(Self::Shared(key)),
            ("whpk", ED25519_PUBLIC_KEY_LEN, None) => Ok(Self::Public(key)),
            ("whpk", ED25519_PUBLIC_KEY_LEN, Some(id)) => Ok(Self::PublicForEndpoint(key, id.to_owned())),
            _ => Err("it must be whsec_ and a secret in base64, or whpk_ and a public key of 32 bytes in base64"),
        }
    }

    /// Checks that one of the space-separated `signatures` is valid for the request, and that the timestamp is recent.
    pub(super) fn check(&self, signatures: &str, headers: &HeaderMap, body: &[u8], now_s: i64) -> Result<(), String> {
        let text = |names: [&str; 2]| {
            find(headers, names).map(text_of).ok_or_else(|| format!("the header {} is missing", names[0]))
        };
        let (id, time) = (text(ID)?, text(TIME)?);
        // Use only whole seconds. Otherwise an attacker could move the start of a signed body into the timestamp's
        // fraction.
        let time = time.split('.').next().and_then(|seconds| seconds.parse::<i64>().ok());
        let time = time.ok_or("the timestamp is no number of seconds")?.to_string();
        let content = [format!("{id}.{time}.").as_bytes(), body].concat();
        let tags = |version: &'static str| {
            signatures
                .split(' ')
                .filter_map(move |signature| BASE64_STANDARD.decode(signature.strip_prefix(version)?).ok())
        };
        let is_signed = |version, key: &[u8], message: &[u8]| {
            let key = UnparsedPublicKey::new(&ED25519, key);
            tags(version).take(ASYMMETRIC_MAX).any(|tag| key.verify(message, &tag).is_ok())
        };
        let is_right = match self {
            Self::Shared(key) => {
                // Compare hashes of the tags, so that the comparison's timing reveals nothing about the correct tag.
                let expected = Sha256::digest(sign(key, &content));
                tags("v1,").any(|tag| Sha256::digest(tag) == expected)
            }
            Self::Public(_) if tags("v1a,").next().is_none() && tags("v2a,").next().is_some() => {
                return Err("a signature of version v2a needs an `endpoint_id` in the node's [[webhook]]".to_owned());
            }
            Self::Public(key) => is_signed("v1a,", key, &content),
            Self::PublicForEndpoint(key, id) => {
                is_signed("v2a,", key, &Sha256::new_with_prefix(format!("{id}.")).chain_update(&content).finalize())
            }
        };
        if is_right { check_time(&time, now_s) } else { Err(WRONG_SIGNATURE.to_owned()) }
    }

    /// Returns the response to a challenge, or None for `v1a`, which has no challenges. Uses a derived key, so that the
    /// response can't serve as a webhook's signature.
    pub(super) fn respond(&self, challenge: &[u8]) -> Option<HeaderValue> {
        let (version, key) = match self {
            Self::Shared(key) => ("v1", key.clone()),
            Self::Public(_) => return None,
            Self::PublicForEndpoint(key, id) => ("v2a", [&key[..], b".", id.as_bytes()].concat()),
        };
        let tag = sign(sign(&key, b"wev-v1").as_ref(), challenge);
        format!("{version},{}", BASE64_STANDARD.encode(tag)).try_into().ok()
    }
}

/// Overwrites the id and timestamp headers, under both their names, with the verified values, so that a method can
/// safely deduplicate webhooks by either name.
pub(super) fn unify_headers(headers: &mut HeaderMap) {
    for names @ [standard, svix] in [ID, TIME] {
        let Some(checked) = find(headers, names).cloned() else { continue };
        if headers.contains_key(svix) {
            headers.insert(svix, checked.clone());
        }
        headers.insert(standard, checked);
    }
}

fn find<'a>(headers: &'a HeaderMap, names: [&str; 2]) -> Option<&'a HeaderValue> {
    names.into_iter().filter_map(|name| headers.get(name)).find(|value| !value.is_empty())
}

fn sign(key: &[u8], message: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message)
}

/// The npm package standardwebhooks 1.4.2 has made these signatures and responses, and Node.js the `v1a` signature.
#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "whsec_+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+w==";
    const PUBLIC: &str = "whpk_6kpsY+KcUgq+9VB7Ey7F+ZVHdq6+vnuSQh7qaRRG0iw=";
    const V1: &str = "v1,hBqa8/nhac7uYHlObm91NZ9zrB+3P7Xe39wkiussM70=";
    const V1A: &str = "v1a,r7IrtOMuEY2Tq44oPuAypX1lfiX5yjSKe55t+VHZnHqfvYNB6wJPlABG9M6lNc1enaGmG48Z/4AICyE6by8LDA==";
    const V2A: &str = "v2a,a5hzcp0wrN4IOSyEo4NojygXP2j97dbnYlb4rF28FvBRv61jy+z/D9MW5KGqYlJW3rfsUoQ9KdxH2frIc0tWBQ==";
    const BODY: &[u8] = "{\"id\": \"ü\"}".as_bytes();
    const AT_S: i64 = 1_700_000_000;

    fn headers(prefix: &str, id: &str, time_s: i64) -> HeaderMap {
        let name = |name| format!("{prefix}-{name}").parse().unwrap();
        HeaderMap::from_iter([(name("id"), id.parse().unwrap()), (name("timestamp"), time_s.into())])
    }

    #[test]
    fn signature_fits_only_its_key_id_time_and_body() {
        let (all, sent) = (format!("v1,AAAA v9,ü v1 {V2A}  {V1A} {V1}"), headers("webhook", "msg_1", AT_S));
        for (secret, endpoint, own) in
            [(SECRET, None, V1), (&SECRET[6..40], None, V1), (PUBLIC, None, V1A), (PUBLIC, Some("ep_1"), V2A)]
        {
            let key = StandardKey::parse(secret, endpoint).unwrap();
            let after = |seconds: i64| key.check(own, &sent, BODY, AT_S + seconds).is_ok();
            assert_eq!([-301, -300, 300, 301].map(after), [false, true, true, false], "{own}");
            assert_eq!(key.check(&all, &headers("svix", "msg_1", AT_S), BODY, AT_S), Ok(()));
            assert!(key.check(&all.replace(own, ""), &sent, BODY, AT_S).is_err());
            assert!(key.check(own, &sent, b"{}", AT_S).is_err());
            for other in [headers("webhook", "msg_2", AT_S), headers("webhook", "msg_1", AT_S + 1), HeaderMap::new()] {
                assert!(key.check(own, &other, BODY, AT_S).is_err(), "{other:?}");
            }
        }
        for (secret, endpoint) in [("whsec_AAAA", None), (PUBLIC, Some("ep_2"))] {
            assert!(StandardKey::parse(secret, endpoint).unwrap().check(&all, &sent, BODY, AT_S).is_err());
        }
    }

    #[test]
    fn malformed_and_private_keys_are_refused() {
        for secret in ["whsec_", "whsec_no base64", "whpk_AAAA", &PUBLIC.replace("whpk", "whsk")] {
            assert!(StandardKey::parse(secret, None).is_err(), "{secret}");
        }
    }

    #[test]
    fn challenge_gets_the_response_of_the_library() {
        let response = |secret| StandardKey::parse(secret, Some("ep_1")).unwrap().respond(b"abc").unwrap();
        assert_eq!(response(SECRET), "v1,e947vx2UCgh36Ql+FucynietrUx8oXvdBLq+y5GR7yQ=");
        assert_eq!(response(PUBLIC), "v2a,Ii3Il/fHuuXFZ3W6A7mMev7uu+ixgvSA8kDSLFcQAf8=");
    }

    #[test]
    fn method_sees_no_id_that_is_not_signed() {
        let mut sent = headers("svix", "invented", AT_S);
        sent.append("webhook-id", HeaderValue::from_static("msg_1"));
        sent.append("webhook-id", HeaderValue::from_static("invented"));
        unify_headers(&mut sent);
        assert!(sent.len() == 4 && sent.values().all(|value| value != "invented"), "{sent:?}");
    }
}
