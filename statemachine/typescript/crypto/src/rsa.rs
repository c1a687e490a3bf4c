//! Public RSA keys, which verify signatures with PKCS #1 v1.5 or PSS padding, as in RS256 and PS256.

use rsa::{
    BoxedUint, Pkcs1v15Sign, Pss, PublicKey,
    pkcs8::{DecodePublicKey as _, EncodePublicKey as _},
    traits::PublicKeyParts as _,
};

use super::{Key, Message, with_hash};

pub(super) fn read_spki(der: &[u8]) -> Option<Box<dyn Key>> {
    Some(Box::new(PublicKey::from_public_key_der(der).ok()?))
}

/// Creates a public key from a JWK's big-endian `modulus` and `exponent`. Strips leading zeros, which some issuers add.
pub fn read_numbers(modulus: &[u8], exponent: &[u8]) -> Option<Box<dyn Key>> {
    let number = |bytes: &[u8]| {
        let start = bytes.iter().position(|byte| *byte != 0)?;
        Some(BoxedUint::from_be_slice_vartime(&bytes[start..]))
    };
    Some(Box::new(PublicKey::new(number(modulus)?, number(exponent)?).ok()?))
}

impl Key for PublicKey {
    fn write(&self, format: &str) -> Option<Vec<u8>> {
        match format {
            "spki" => Some(self.to_public_key_der().ok()?.into_vec()),
            "modulus" => Some(self.n_bytes().into()),
            "exponent" => Some(self.e_bytes().into()),
            _ => None,
        }
    }

    fn sign(&self, _: &Message) -> Option<Vec<u8>> {
        None
    }

    fn verify(&self, message: &Message, signature: &[u8]) -> bool {
        let digest = message.digest();
        match message.salt_bytes {
            Some(count) if count > self.size() => return false,
            Some(count) => {
                with_hash!(message.hash, H => self.verify(Pss::<H>::new_with_salt(count), &digest, signature))
            }
            None => self.verify(with_hash!(message.hash, H => Pkcs1v15Sign::new::<H>()), &digest, signature),
        }
        .is_ok()
    }
}
