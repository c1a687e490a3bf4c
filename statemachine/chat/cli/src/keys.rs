//! The key pair of an account, derived from its password. The password never leaves this process.
//!
//! The derivation is part of the protocol, and is specified in `proto/chat/v1/chat.proto`. Changing it would lock out
//! every account.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use argon2::{Algorithm, Argon2, Params, Version};
use ed25519_dalek::{Signer as _, SigningKey};
use replicator_client::SessionId;
use sha2::{Digest as _, Sha256};

use crate::forms;

const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;
const LANES: u32 = 1;

pub(crate) struct AccountKey {
    account: String,
    key: SigningKey,
}

/// The characters of a recovery code: digits and letters that can't be confused (Crockford's base 32).
const CODE_CHARACTERS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const CODE_LENGTH: usize = 25;

/// The candidate keys for an account, one per Unicode form of its name and password. See [`AccountKey::all`].
pub(crate) type Keys = Arc<[AccountKey]>;

impl AccountKey {
    /// Derives the key, which takes about 20 ms and 19 MiB.
    pub(crate) fn derive(account: &str, password: &str) -> Result<Self> {
        let salt = Sha256::new().chain_update(b"chat.v1 account\0").chain_update(account).finalize();
        let params = Params::new(MEMORY_KIB, PASSES, LANES, Some(32)).context("Argon2id's parameters")?;
        let mut secret = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(password.as_bytes(), &salt[..16], &mut secret)
            .context("cannot derive a key from the password")?;
        Ok(Self { account: account.to_owned(), key: SigningKey::from_bytes(&secret) })
    }

    /// Derives a key for each Unicode form of the name and the password, most likely first. Returns at least one key,
    /// and exactly one for ASCII input.
    pub(crate) fn all(account: &str, password: &str) -> Result<Keys> {
        let passwords = forms::password_forms(password);
        let names = forms::name_forms(account);
        names.iter().flat_map(|name| passwords.iter().map(|password| Self::derive(name, password))).collect()
    }

    pub(crate) fn account(&self) -> &str {
        &self.account
    }

    pub(crate) fn public_key(&self) -> [u8; 32] {
        self.key.verifying_key().to_bytes()
    }

    /// Derives the key from a recovery code. Ignores case, spaces and hyphens. None if `typed` isn't a recovery code.
    pub(crate) fn of_recovery_code(account: &str, typed: &str) -> Option<Self> {
        let typed = typed.chars().filter(|c| !c.is_whitespace() && *c != '-').map(|c| match c.to_ascii_uppercase() {
            'O' => '0',
            'I' | 'L' => '1',
            c => c,
        });
        let code: String = typed.collect();
        let is_code = code.len() == CODE_LENGTH && code.bytes().all(|byte| CODE_CHARACTERS.contains(&byte));
        let secret = Sha256::new().chain_update(b"chat.v1 recovery code\0").chain_update(&code).finalize();
        is_code.then(|| Self { account: account.to_owned(), key: SigningKey::from_bytes(&secret.into()) })
    }

    /// Creates a device key from its random `secret`.
    pub(crate) fn of_device(account: &str, secret: [u8; 32]) -> Self {
        Self { account: account.to_owned(), key: SigningKey::from_bytes(&secret) }
    }

    /// Signs a login. The signature is valid only for this session.
    pub(crate) fn sign_login(&self, session: SessionId) -> Vec<u8> {
        self.sign(b"chat.v1 login\0", session, &[])
    }

    /// Signs a change of the password. `public_key` is derived from the new password.
    pub(crate) fn sign_password(&self, session: SessionId, public_key: &[u8]) -> Vec<u8> {
        self.sign(b"chat.v1 password\0", session, public_key)
    }

    /// Signs a change of the recovery code of `account`, which is another account if the caller is an operator.
    /// `public_key` is derived from the new code, or empty to remove the code.
    pub(crate) fn sign_recovery(&self, session: SessionId, public_key: &[u8], account: &str) -> Vec<u8> {
        self.sign_for(account, b"chat.v1 recovery\0", session, public_key)
    }

    fn sign(&self, purpose: &[u8], session: SessionId, public_key: &[u8]) -> Vec<u8> {
        self.sign_for(&self.account, purpose, session, public_key)
    }

    fn sign_for(&self, account: &str, purpose: &[u8], session: SessionId, public_key: &[u8]) -> Vec<u8> {
        let message = [purpose, &session.0, public_key, account.as_bytes()].concat();
        self.key.sign(&message).to_vec()
    }
}

/// Makes a new recovery code, in groups of five characters.
pub(crate) fn new_recovery_code() -> Result<String> {
    let mut random = [0; CODE_LENGTH];
    getrandom::fill(&mut random).context("no random numbers")?;
    // 256 is a multiple of 32, so all characters are equally likely.
    let code = random.map(|byte| char::from(CODE_CHARACTERS[usize::from(byte % 32)]));
    Ok(code.chunks(5).map(String::from_iter).collect::<Vec<_>>().join("-"))
}

#[cfg(test)]
mod tests {
    use base16ct::lower::{decode_vec, encode_string as hex};

    use super::*;

    const PROTO: &str = include_str!("../../../../proto/chat/v1/chat.proto");

    fn text_of_hex(digits: &str) -> String {
        String::from_utf8(decode_vec(digits).unwrap()).unwrap()
    }

    /// The value after `label` in the test vector of chat.proto, with the lines that continue it.
    fn stated(label: &str) -> String {
        let (_, rest) = PROTO.split_once(&format!("//     {label}: ")).expect(label);
        let lines = rest.lines().take_while(|line| !line.contains(':') && !line.starts_with("syntax"));
        lines.map(|line| line.trim_start_matches(['/', ' '])).collect()
    }

    /// The test vector comes from an independent implementation (Python's cryptography, on OpenSSL).
    #[test]
    fn keys_and_signature_are_those_that_the_proto_states() {
        assert!(PROTO.contains(&format!("version 0x13, {MEMORY_KIB} KiB of memory, {PASSES} passes")));
        let name = forms::name(&text_of_hex(&stated("typed name")));
        let password = forms::password(&text_of_hex(&stated("typed password")));
        assert_eq!(hex(name.as_bytes()), stated("name"));
        assert_eq!(hex(password.as_bytes()), stated("password"));
        assert_eq!(hex(&Sha256::digest(format!("chat.v1 account\0{name}"))[..16]), stated("salt"));

        let key = AccountKey::derive(&name, &password).unwrap();
        assert_eq!(hex(key.key.as_bytes()), stated("secret key"));
        assert_eq!(hex(&key.public_key()), stated("public key"));
        let session = SessionId(std::array::from_fn(|i| i as u8));
        assert_eq!(hex(&session.0), stated("session id"));
        assert_eq!(hex(&key.sign_login(session)), stated("login signature"));

        let recovery_key = AccountKey::of_recovery_code(&name, &stated("recovery code")).unwrap();
        assert_eq!(hex(&recovery_key.public_key()), stated("recovery public key"));
    }

    /// The expected values come from an independent implementation (Python's cryptography 48, on OpenSSL).
    #[test]
    fn derivation_and_signature_are_fixed() {
        let key = AccountKey::derive("alice", "correct horse battery staple").unwrap();
        assert_eq!(hex(key.key.as_bytes()), "7217d5c2958180c287d3af512de46dc96eaa29e3ff4ce90f3e116c964b46418c");
        assert_eq!(hex(&key.public_key()), "06d4929c1170eed49be51230fa23f268f9af0a2881efb69a24d9f0c996dc2a60");
        let session = SessionId(std::array::from_fn(|i| i as u8));
        assert_eq!(
            hex(&key.sign_login(session)),
            "2ba8252db815860dd5a24e59616d12b3bf617fa45f6a9720d073d8d44e8909541cb0426da4d1a38e0fafa5233e6c8c7d451f28406bff97f7a644812f7a03e505"
        );
    }

    #[test]
    fn recovery_code_is_read_as_people_type_it() {
        let code = new_recovery_code().unwrap();
        assert_eq!((code.len(), code.matches('-').count()), (29, 4));
        assert!(AccountKey::of_recovery_code("alice", &code).is_some());
        let key = |typed| AccountKey::of_recovery_code("alice", typed).map(|key| key.public_key());
        let expected = key("01234-56789-ABCDE-FGHJK-MNPQR");
        assert!(expected.is_some());
        assert_eq!(key("olz34 56789 abcde fghjk mnpqr"), key("01Z34-56789-ABCDE-FGHJK-MNPQR"));
        assert_eq!((key("01234"), key("01234-56789-ABCDE-FGHJK-MNPQU")), (None, None));
    }

    #[test]
    fn equal_passwords_give_different_keys_per_account() {
        let alice = AccountKey::derive("alice", "secret").unwrap();
        let bob = AccountKey::derive("bob", "secret").unwrap();
        assert_ne!(alice.public_key(), bob.public_key());
    }
}
