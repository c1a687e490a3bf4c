//! Verifies that a browser knows a password or a code, by an Ed25519 signature of a challenge.

use ed25519_dalek::{Signature, VerifyingKey};
use serde::{Deserialize, Serialize};

use super::{TEXT_BYTES_MAX, store::Account};
use crate::User;

/// A password verifier: the public key that the browser has derived from the password, and the salt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Password {
    /// The salt that the browser uses to derive the key pair.
    pub(crate) salt: String,
    /// The Ed25519 public key, in hexadecimal digits. Empty if the account has no password yet.
    pub(crate) key: String,
}

impl Account {
    /// Returns the challenge that the browser signs. It binds the signature to this account, `login` and the `ended`
    /// counter.
    pub(super) fn challenge(&self, login: &User) -> String {
        format!("{}\n{}\n{login}", self.name, self.ended)
    }

    /// Checks that the caller knows the password.
    pub(super) fn verify(&self, action: &str, login: &User, signature: &str) -> Result<(), String> {
        let signed = self.signed(action, login);
        if is_signed(&self.password.key, &signed, signature) { Ok(()) } else { Err("the password is wrong".to_owned()) }
    }

    /// Returns the text that a browser signs to authorise `action`: the action, a newline, and the challenge.
    pub(super) fn signed(&self, action: &str, login: &User) -> String {
        format!("{action}\n{}", self.challenge(login))
    }
}

impl Password {
    pub(super) fn check(&self) -> Result<(), String> {
        // With a weak key, some signatures are valid for every text.
        if self.salt.len() > TEXT_BYTES_MAX || public_key(&self.key).is_none_or(|key| key.is_weak()) {
            return Err("the password's public key can't be used".to_owned());
        }
        Ok(())
    }
}

fn public_key(digits: &str) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&bytes_of(digits)?).ok()
}

/// Whether `signature` is a valid Ed25519 signature of `text` under the public `key`. Key and signature are in hex.
pub(super) fn is_signed(key: &str, text: &str, signature: &str) -> bool {
    let signature = bytes_of(signature).map(|bytes| Signature::from_bytes(&bytes));
    let parts = public_key(key).zip(signature);
    parts.is_some_and(|(key, signature)| key.verify_strict(text.as_bytes(), &signature).is_ok())
}

/// Decodes exactly `N` bytes from hex. None if `digits` has another length or invalid characters.
fn bytes_of<const N: usize>(digits: &str) -> Option<[u8; N]> {
    base16ct::mixed::decode_vec(digits).ok()?.try_into().ok()
}
