//! Verifies webhook signatures, as each sender specifies them. No comparison leaks a secret through its timing.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use replicator_node::config::SignatureScheme;
use ring::hmac::{self, HMAC_SHA1_FOR_LEGACY_USE_ONLY, HMAC_SHA256, Key};
use sha2::{Digest as _, Sha256};
use tonic::codegen::http::HeaderMap;

use super::standard::StandardKey;
use crate::{http::arguments::pairs, site::Site};

/// Maximum difference between a signed timestamp and this node's clock, which limits replays. Stripe and Slack
/// recommend five minutes.
const TIME_DIFFERENCE_MAX_S: u64 = 300;
/// Maximum number of fields in a Twilio form. Bounds the cost of sorting them before the sender is authenticated.
const FIELDS_MAX: usize = 1_000;
pub(super) const WRONG_SIGNATURE: &str = "the signature doesn't fit the request and the node's secret";

/// The parts of a request that a signature may cover.
pub(super) struct Signed<'a> {
    /// The application's base URL, as the sender sees it.
    pub(super) site: &'a Site,
    /// The path and the query, as the node has received them.
    pub(super) target: &'a str,
    /// The configured id of the endpoint, for Standard Webhooks.
    pub(super) endpoint_id: Option<&'a str>,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: &'a [u8],
}

impl Signed<'_> {
    /// Verifies `signature`, the value of the scheme's header. `now_s` is the current time in Unix seconds.
    ///
    /// # Errors
    /// Why the signature isn't accepted. The text reveals nothing about the secret.
    pub(super) fn check(
        &self,
        scheme: SignatureScheme,
        signature: &str,
        secret: &str,
        now_s: i64,
    ) -> Result<(), String> {
        let key = Key::new(HMAC_SHA256, secret.as_bytes());
        let signs = |prefix: &str, tag: Option<Vec<u8>>| {
            tag.is_some_and(|tag| hmac::verify(&key, &[prefix.as_bytes(), self.body].concat(), &tag).is_ok())
        };
        let (is_right, time) = match scheme {
            SignatureScheme::Stripe => {
                let fields = |name| signature.split(',').filter_map(move |field| field.trim().strip_prefix(name));
                let time = fields("t=").next().unwrap_or_default();
                // During a rotation, Stripe signs with both secrets. Trying at most four tags bounds the work per
                // request.
                (fields("v1=").take(4).any(|tag| signs(&format!("{time}."), from_hex(tag))), Some(time))
            }
            SignatureScheme::Slack => {
                let time = self.headers.get("x-slack-request-timestamp").and_then(|time| time.to_str().ok());
                let time = time.unwrap_or_default();
                (signs(&format!("v0:{time}:"), signature.strip_prefix("v0=").and_then(from_hex)), Some(time))
            }
            SignatureScheme::Github | SignatureScheme::Hmac => {
                let tag = signature.strip_prefix("sha256=").unwrap_or(signature);
                (signs("", from_hex(tag).or_else(|| BASE64_STANDARD.decode(tag).ok())), None)
            }
            SignatureScheme::Twilio => return self.check_twilio(signature, secret),
            SignatureScheme::Standard => {
                return StandardKey::parse(secret, self.endpoint_id)?.check(signature, self.headers, self.body, now_s);
            }
            SignatureScheme::Token => {
                let is_secret = |given: &str| {
                    hmac::verify(&key, given.as_bytes(), hmac::sign(&key, secret.as_bytes()).as_ref()).is_ok()
                };
                (is_secret(signature) || credentials(signature).is_some_and(|given| is_secret(&given)), None)
            }
        };
        if !is_right {
            return Err(WRONG_SIGNATURE.to_owned());
        }
        time.map_or(Ok(()), |time| check_time(time, now_s))
    }

    /// Verifies Twilio's signature over the URL and the sorted form fields. For other bodies, the URL's `bodySHA256`
    /// parameter covers the body.
    fn check_twilio(&self, signature: &str, secret: &str) -> Result<(), String> {
        let query = self.target.split_once('?').map_or("", |(_, query)| query);
        let fields: String = match pairs(query).find(|(name, _)| name == "bodySHA256") {
            Some((_, hash))
                if hash.as_deref().and_then(from_hex).is_some_and(|hash| hash[..] == Sha256::digest(self.body)[..]) =>
            {
                String::new()
            }
            Some(_) => return Err("the body doesn't have the hash in bodySHA256".to_owned()),
            None if self.body.split(|byte| *byte == b'&').count() > FIELDS_MAX => {
                return Err(format!("the form has more than {FIELDS_MAX} fields"));
            }
            None => {
                let sorted: BTreeSet<_> = pairs(&String::from_utf8_lossy(self.body)).collect();
                sorted.into_iter().flat_map(|(name, value)| [name, value.unwrap_or_default()]).collect()
            }
        };
        let key = Key::new(HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        let tag = BASE64_STANDARD.decode(signature).unwrap_or_default();
        let Site { origin, path, .. } = self.site;
        // Some Twilio products sign the URL with its port and others without, so try both.
        let other_origin = match origin.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()) {
            Some((without_port, _)) => without_port.to_owned(),
            None => format!("{origin}:{}", if self.site.has_tls() { 443 } else { 80 }),
        };
        let is_signed = |origin: &str| {
            hmac::verify(&key, format!("{origin}{path}{}{fields}", self.target).as_bytes(), &tag).is_ok()
        };
        if is_signed(origin) || is_signed(&other_origin) {
            return Ok(());
        }
        Err(format!(
            "the signature doesn't fit the request and the node's secret. If Twilio calls another address than \
             {origin}{path}, set public_url"
        ))
    }
}

/// Checks that the signed timestamp `time`, in Unix seconds, is within `TIME_DIFFERENCE_MAX_S` of `now_s`.
pub(super) fn check_time(time: &str, now_s: i64) -> Result<(), String> {
    match time.parse().map_or(u64::MAX, |time: i64| time.abs_diff(now_s)) {
        ..=TIME_DIFFERENCE_MAX_S => Ok(()),
        apart_s => Err(format!(
            "the signature's time is {apart_s} s from the node's clock; the limit is {TIME_DIFFERENCE_MAX_S} s"
        )),
    }
}

/// Returns the token in `Bearer TOKEN`, or `USER:PASSWORD` in `Basic …`.
fn credentials(header: &str) -> Option<String> {
    let (scheme, given) = header.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(given.trim().to_owned()),
        "basic" => String::from_utf8(BASE64_STANDARD.decode(given.trim()).ok()?).ok(),
        _ => None,
    }
}

/// Decodes hexadecimal digits in either case.
fn from_hex(text: &str) -> Option<Vec<u8>> {
    base16ct::mixed::decode_vec(text).ok()
}

#[cfg(test)]
#[path = "signature_tests.rs"]
mod tests;
