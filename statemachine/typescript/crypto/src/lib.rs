//! Hashes and signatures for the TypeScript engine's `crypto.subtle`, implemented with RustCrypto.
//!
//! For example, `read_key("P-256", "spki", der)` returns a [`Key`] that verifies ES256 tokens. Signing needs no
//! randomness, so queries can sign too. This is a separate crate so that RustCrypto's generic code can be optimised for
//! size, unlike the engine's code.

mod curves;
mod rsa;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Digest as _;
use subtle::ConstantTimeEq as _;

pub use crate::rsa::read_numbers as read_rsa_numbers;

/// A parsed key. Methods return `None` for unsupported operations, such as signing with a public key.
pub trait Key {
    /// Exports the key or one of its components. `format` is a `Format` from `runtime/globals/crypto/native.js`.
    fn write(&self, format: &str) -> Option<Vec<u8>>;
    fn sign(&self, message: &Message) -> Option<Vec<u8>>;
    fn verify(&self, message: &Message, signature: &[u8]) -> bool;
}

/// The bytes that a signature covers, and the parameters of its algorithm.
pub struct Message {
    pub bytes: Vec<u8>,
    pub hash: Hash,
    /// The length of the salt of RSA-PSS. None for all other algorithms.
    pub salt_bytes: Option<usize>,
}

#[derive(Clone, Copy)]
pub enum Hash {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

/// Evaluates `$body` with `$name` as an alias for the digest type that the [`Hash`] value `$hash` selects.
macro_rules! with_hash {
    ($hash:expr, $name:ident => $body:expr) => {
        with_hash!($hash, $name, $body, sha1::Sha1, sha2::Sha256, sha2::Sha384, sha2::Sha512)
    };
    ($hash:expr, $name:ident, $body:expr, $($package:ident::$type:ident),*) => {
        match $hash {
            $($crate::Hash::$type => {
                type $name = $package::$type;
                $body
            })*
        }
    };
}
use with_hash;

/// Parses a key, or returns `None` if `bytes` is invalid. `kind` is "HMAC", "RSA" or the name of a curve.
pub fn read_key(kind: &str, format: &str, bytes: &[u8]) -> Option<Box<dyn Key>> {
    match kind {
        "HMAC" => Some(Box::new(HmacKey(bytes.into()))),
        "RSA" => rsa::read_spki(bytes),
        curve => curves::read(curve, format, bytes),
    }
}

impl Message {
    pub fn digest(&self) -> Vec<u8> {
        with_hash!(self.hash, H => H::digest(&self.bytes).to_vec())
    }
}

struct HmacKey(Vec<u8>);

impl Key for HmacKey {
    fn write(&self, _: &str) -> Option<Vec<u8>> {
        Some(self.0.clone())
    }

    fn sign(&self, message: &Message) -> Option<Vec<u8>> {
        with_hash!(message.hash, H => {
            Some(Hmac::<H>::new_from_slice(&self.0).ok()?.chain_update(&message.bytes).finalize().into_bytes().to_vec())
        })
    }

    fn verify(&self, message: &Message, signature: &[u8]) -> bool {
        self.sign(message).is_some_and(|expected| expected.ct_eq(signature).into())
    }
}
