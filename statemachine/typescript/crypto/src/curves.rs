//! Elliptic curve keys: Ed25519, and ECDSA on P-256 and P-384. ECDSA nonces are deterministic (RFC 6979).

use ed25519_dalek::pkcs8::{
    DecodePrivateKey as _, DecodePublicKey as _, EncodePrivateKey as _, EncodePublicKey as _, KeypairBytes,
};
use p256::ecdsa::signature::{
    Signer as _,
    hazmat::{PrehashSigner as _, PrehashVerifier as _},
};

use super::{Key, Message};

struct Pair<Private, Public> {
    private: Option<Private>,
    public: Public,
}

/// Parses a key. Returns `None` if `bytes` isn't a valid key for `curve` in `format`.
pub(super) fn read(curve: &str, format: &str, bytes: &[u8]) -> Option<Box<dyn Key>> {
    // A macro, because the curves' crates have the same functions but no common trait.
    macro_rules! read {
        ($($package:ident)::+) => {{
            use $($package)::+::{SigningKey, VerifyingKey};
            let private = match format {
                "pkcs8" => Some(SigningKey::from_pkcs8_der(bytes).ok()?),
                "private" => Some(SigningKey::try_from(bytes).ok()?),
                _ => None,
            };
            let public = match &private {
                Some(private) => VerifyingKey::from(private),
                None if format == "spki" => VerifyingKey::from_public_key_der(bytes).ok()?,
                None => VerifyingKey::try_from(bytes).ok()?,
            };
            Some(Box::new(Pair { private, public }))
        }};
    }
    match curve {
        "Ed25519" => read!(ed25519_dalek),
        "P-256" => read!(p256::ecdsa),
        "P-384" => read!(p384::ecdsa),
        _ => None,
    }
}

impl Key for Pair<ed25519_dalek::SigningKey, ed25519_dalek::VerifyingKey> {
    fn write(&self, format: &str) -> Option<Vec<u8>> {
        match format {
            "raw" => Some(self.public.to_bytes().into()),
            "spki" => Some(self.public.to_public_key_der().ok()?.into_vec()),
            "private" => Some(self.private.as_ref()?.to_bytes().into()),
            // Omit the public key: including it would produce PKCS #8 version 2, which browsers can't import.
            "pkcs8" => {
                let key = KeypairBytes { secret_key: self.private.as_ref()?.to_bytes(), public_key: None };
                Some(key.to_pkcs8_der().ok()?.as_bytes().into())
            }
            _ => None,
        }
    }

    fn sign(&self, message: &Message) -> Option<Vec<u8>> {
        Some(self.private.as_ref()?.sign(&message.bytes).to_vec())
    }

    fn verify(&self, message: &Message, signature: &[u8]) -> bool {
        signature.try_into().and_then(|signature| self.public.verify_strict(&message.bytes, &signature)).is_ok()
    }
}

macro_rules! ecdsa_key {
    ($package:ident) => {
        impl Key for Pair<$package::ecdsa::SigningKey, $package::ecdsa::VerifyingKey> {
            fn write(&self, format: &str) -> Option<Vec<u8>> {
                match format {
                    "raw" => Some(self.public.to_sec1_point(false).as_bytes().into()),
                    "spki" => Some(self.public.to_public_key_der().ok()?.into_vec()),
                    "private" => Some(self.private.as_ref()?.to_bytes().to_vec()),
                    "pkcs8" => Some(self.private.as_ref()?.to_pkcs8_der().ok()?.as_bytes().into()),
                    _ => None,
                }
            }

            fn sign(&self, message: &Message) -> Option<Vec<u8>> {
                let signature: $package::ecdsa::Signature =
                    self.private.as_ref()?.sign_prehash(&message.digest()).ok()?;
                Some(signature.to_vec())
            }

            fn verify(&self, message: &Message, signature: &[u8]) -> bool {
                let signature = $package::ecdsa::Signature::from_slice(signature);
                signature.and_then(|signature| self.public.verify_prehash(&message.digest(), &signature)).is_ok()
            }
        }
    };
}

ecdsa_key!(p256);
ecdsa_key!(p384);
