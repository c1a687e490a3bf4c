//! Wraps the content of each object in a checksum, and with a key also encrypts it (`docs/formats.md`).
//!
//! The checksum and the encryption both cover the object's name, so a moved object is rejected. The checksum is
//! computed over the ciphertext, which distinguishes corruption from a wrong key.

use std::{io::ErrorKind, path::Path};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use replicator_terminal::read_text;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, Nonce},
    digest::{self, SHA256, SHA256_OUTPUT_LEN},
    hkdf::{HKDF_SHA256, Salt},
};

use crate::BackupError;

/// The magic number that starts each object. Its last byte is the format version.
const MAGIC: &[u8; 8] = b"RPLBKUP\x01";
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
const SALT_AT: usize = MAGIC.len() + 1;
const HEAD_BYTES: usize = SALT_AT + 32;

/// The operator's master key, from which each object's key is derived.
pub(crate) struct Key([u8; 32]);

impl Key {
    pub(crate) fn read(file: &Path) -> Result<Self, BackupError> {
        let key = match read_text(file) {
            Err(error) if error.kind() != ErrorKind::InvalidData => Err(error.to_string()),
            text => Self::parse(&text.unwrap_or_default())
                .ok_or("it must have 32 bytes, in hexadecimal or Base64, and be saved as UTF-8".to_owned()),
        };
        key.map_err(|why| {
            BackupError::Usage(format!(
                "can't use the key file {}: {why}. `openssl rand -hex 32` makes a key",
                file.display()
            ))
        })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text: String = text.split_whitespace().collect();
        // A key has 64 hexadecimal digits, or 44 characters of base64.
        let bytes = if text.len() == 64 {
            base16ct::mixed::decode_vec(text).ok()?
        } else {
            BASE64_STANDARD.decode(text).ok()?
        };
        bytes.try_into().ok().map(Self)
    }

    /// Derives the key of one object. It encrypts only one message, so the nonce can be constant.
    fn for_object(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[b"replicator backup"], &CHACHA20_POLY1305).expect("HKDF can make 32 bytes");
        (LessSafeKey::new(key.into()), Nonce::assume_unique_for_key([0; 12]))
    }
}

/// Encodes `content` as the object `name`: header, optionally encrypted content, and checksum. `salt` must be random.
pub(crate) fn seal(name: &str, content: &[u8], key: Option<&Key>, salt: [u8; 32]) -> Bytes {
    let mut object = Vec::with_capacity(HEAD_BYTES + content.len() + MAX_TAG_LEN + SHA256_OUTPUT_LEN);
    for bytes in [&MAGIC[..], &[if key.is_some() { ENCRYPTED } else { PLAIN }], &salt, content] {
        object.extend_from_slice(bytes);
    }
    if let Some((key, nonce)) = key.map(|key| key.for_object(&salt)) {
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(name), &mut object[HEAD_BYTES..]);
        object.extend_from_slice(tag.expect("an object is far below the cipher's limit").as_ref());
    }
    let checksum = checksum(name, &object);
    object.extend_from_slice(checksum.as_ref());
    object.into()
}

/// Verifies and decrypts the object that was read under `name`, and returns its content.
pub(crate) fn open(name: &str, mut object: Bytes, key: Option<&Key>) -> Result<Bytes, BackupError> {
    let stored = object.split_off(object.len().saturating_sub(SHA256_OUTPUT_LEN));
    if object.len() < HEAD_BYTES || checksum(name, &object).as_ref() != stored {
        return Err(BackupError::Damaged(format!(
            "{name} is cut, changed, or from another place: its checksum is wrong"
        )));
    }
    let wrong_key = |why: &str| BackupError::Key(format!("{name} {why}"));
    match (object.strip_prefix(MAGIC).map(|rest| rest[0]), key) {
        (Some(PLAIN), None) => Ok(object.slice(HEAD_BYTES..)),
        (Some(PLAIN), Some(_)) => Err(wrong_key("isn't encrypted, but a key was given: leave --key-file out")),
        (Some(ENCRYPTED), None) => Err(wrong_key("is encrypted, and the key is missing: give it with --key-file")),
        (Some(ENCRYPTED), Some(key)) => {
            let ((key, nonce), mut object) = (key.for_object(&object[SALT_AT..HEAD_BYTES]), Vec::from(object));
            let content = key.open_in_place(nonce, Aad::from(name), &mut object[HEAD_BYTES..]);
            let bytes =
                content.map_err(|_| wrong_key("was encrypted with another key: --key-file has the wrong key"))?.len();
            Ok(Bytes::from(object).slice(HEAD_BYTES..HEAD_BYTES + bytes))
        }
        _ => Err(BackupError::Usage(format!("{name} has a newer format; use the program that wrote it"))),
    }
}

fn checksum(name: &str, object: &[u8]) -> digest::Digest {
    let mut checksum = digest::Context::new(&SHA256);
    checksum.update(name.as_bytes());
    checksum.update(object);
    checksum.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_is_damage_and_never_blamed_on_the_key() {
        for key in [None, Some(&Key([7; 32]))] {
            let object = seal("a/log/1", b"orders", key, [3; 32]);
            assert_eq!(open("a/log/1", object.clone(), key).unwrap(), "orders");
            assert_eq!(object.windows(6).any(|bytes| bytes == b"orders"), key.is_none());
            let is_damaged = |name, object| matches!(open(name, object, key), Err(BackupError::Damaged(_)));
            assert!(is_damaged("b/log/1", object.clone()));
            for bit in 0..8 * object.len() {
                let mut changed = object.to_vec();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(is_damaged("a/log/1", changed.into()) && is_damaged("a/log/1", object.slice(..bit / 8)));
            }
        }
    }

    #[test]
    fn key_is_the_same_in_every_spelling() {
        let spellings = ["ab".repeat(32), "AB ".repeat(32) + "\r\n", BASE64_STANDARD.encode([0xab; 32]) + "\n"];
        assert!(spellings.iter().all(|text| Key::parse(text).is_some_and(|key| key.0 == [0xab; 32])));
        for text in ["", "a password", &"ab".repeat(16), &"ab".repeat(33)] {
            assert!(Key::parse(text).is_none(), "{text}");
        }
    }
}
