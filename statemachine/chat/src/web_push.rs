//! Encrypts notifications for browsers (RFC 8291), and signs requests to their push services (RFC 8292).

use aes_gcm::{
    Aes128Gcm,
    aead::{Aead as _, KeyInit as _},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use hkdf::Hkdf;
use p256::{
    PublicKey, SecretKey,
    ecdsa::{Signature, SigningKey, signature::Signer as _},
};
use sha2::{Digest as _, Sha256};

/// The `aes128gcm` record size (RFC 8188). A notification is a single record. Push services accept at least 4,096
/// bytes.
const RECORD_BYTES: u32 = 4_096;
/// The padding delimiter that ends the plaintext of the last record (RFC 8188).
const LAST_RECORD: u8 = 2;
/// Interval at which VAPID tokens are renewed. A token is valid for up to twice as long.
const TOKEN_S: i64 = 6 * 3_600;

/// The endpoint and encryption keys of a browser's push subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recipient {
    /// URL of the push service at which the browser gets its notifications.
    pub(crate) endpoint: Box<str>,
    pub(crate) public_key: PublicKey,
    pub(crate) secret: [u8; 16],
}

/// Derives 32 pseudorandom bytes from `random` with SHA-256. `purpose` provides domain separation.
pub(crate) fn derive(purpose: &str, random: &[&[u8]]) -> [u8; 32] {
    let mut hash = Sha256::new_with_prefix(purpose);
    random.iter().for_each(|bytes| hash.update(bytes));
    hash.finalize().into()
}

impl Recipient {
    /// Encrypts `text`, of up to 3,900 bytes. `key` and `salt` must be fresh for each call.
    pub(crate) fn encrypt(&self, text: &str, key: &SecretKey, salt: &[u8; 16]) -> Vec<u8> {
        let (own, other) = (key.public_key().to_sec1_bytes(), self.public_key.to_sec1_bytes());
        let shared = key.diffie_hellman(&self.public_key);
        let info = [b"WebPush: info\0", &other[..], &own].concat();
        let input: [u8; 32] = expand(&self.secret, shared.raw_secret_bytes(), &info);
        let key: [u8; 16] = expand(salt, &input, b"Content-Encoding: aes128gcm\0");
        let nonce: [u8; 12] = expand(salt, &input, b"Content-Encoding: nonce\0");
        let text = [text.as_bytes(), &[LAST_RECORD]].concat();
        let encrypted = Aes128Gcm::new(&key.into()).encrypt(&nonce.into(), &text[..]).expect("a short text fits");
        [salt, &RECORD_BYTES.to_be_bytes()[..], &[own.len() as u8], &own, &encrypted].concat()
    }

    /// The push service's address, without the path: `https://push.example`.
    pub(crate) fn origin(&self) -> &str {
        let path = self.endpoint.match_indices('/').nth(2).map_or(self.endpoint.len(), |(at, _)| at);
        &self.endpoint[..path]
    }
}

/// Returns the expiry time of a VAPID token created at `time_us`. The expiry is constant within each `TOKEN_S`
/// interval, so one cached token serves all requests in the interval.
pub(crate) fn valid_until_s(time_us: i64) -> i64 {
    (time_us.div_euclid(1_000_000 * TOKEN_S) + 2) * TOKEN_S
}

/// Returns the header `Authorization` for requests to the push service at `origin`.
pub(crate) fn authorization(key: &SigningKey, origin: &str, contact: &str, until_s: i64) -> String {
    let claims = format!(r#"{{"aud":"{origin}","exp":{until_s},"sub":"{contact}"}}"#);
    let signed = format!("{}.{}", encoded(br#"{"typ":"JWT","alg":"ES256"}"#), encoded(claims.as_bytes()));
    let signature: Signature = key.sign(signed.as_bytes());
    format!("vapid t={signed}.{}, k={}", encoded(&signature.to_bytes()), encoded(&key.verifying_key().to_sec1_bytes()))
}

fn encoded(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Derives a key by HKDF with SHA-256.
fn expand<const N: usize>(salt: &[u8], input: &[u8], info: &[u8]) -> [u8; N] {
    let mut key = [0; N];
    Hkdf::<Sha256>::new(Some(salt), input).expand(info, &mut key).expect("a short key can be derived");
    key
}

#[cfg(test)]
mod tests {
    use p256::ecdsa::{VerifyingKey, signature::Verifier as _};

    use super::*;

    fn decoded(text: &str) -> Vec<u8> {
        BASE64_URL_SAFE_NO_PAD.decode(text).unwrap()
    }

    fn recipient() -> Recipient {
        let public_key =
            decoded("BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4");
        Recipient {
            endpoint: "https://push.example.net/push/JzLQ3raZJfFBR0aqvOMsLrt54w4rJUsV".into(),
            public_key: PublicKey::from_sec1_bytes(&public_key).unwrap(),
            secret: decoded("BTBZMqHH6r4Tts7J_aSIgg").try_into().unwrap(),
        }
    }

    /// The example in section 5 of RFC 8291.
    #[test]
    fn text_is_encrypted_as_in_the_standard() {
        let key = SecretKey::from_slice(&decoded("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw")).unwrap();
        let salt = decoded("DGv6ra1nlYgDCS1FRnbzlw").try_into().unwrap();
        let encrypted = recipient().encrypt("When I grow up, I want to be a watermelon", &key, &salt);
        assert_eq!(
            encoded(&encrypted),
            "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_\
             yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN"
        );
    }

    #[test]
    fn request_is_signed_for_the_push_service_and_some_hours() {
        let key = SigningKey::from_slice(&derive("test", &[b"random"])).unwrap();
        let until_s = valid_until_s(50_000_000_000);
        assert_eq!((until_s, until_s), (86_400, valid_until_s(60_000_000_000)));
        let header = authorization(&key, recipient().origin(), "mailto:ops@example.org", until_s);
        let (token, public_key) = header.strip_prefix("vapid t=").unwrap().split_once(", k=").unwrap();
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let verifying = VerifyingKey::from_sec1_bytes(&decoded(public_key)).unwrap();
        verifying.verify(signed.as_bytes(), &Signature::from_slice(&decoded(signature)).unwrap()).unwrap();
        let claims = String::from_utf8(decoded(signed.split_once('.').unwrap().1)).unwrap();
        assert_eq!(claims, r#"{"aud":"https://push.example.net","exp":86400,"sub":"mailto:ops@example.org"}"#);
    }
}
