//! One-time codes for resetting a forgotten password.
//!
//! A code works like a password: the state has the public key that is derived from it, and the browser signs with the
//! private key. So neither the state nor the request with the new password contains the code.

use std::time::Duration;

use ed25519_dalek::{Digest as _, Sha512, SigningKey};
use rand::Rng as _;
use serde::{Deserialize, Serialize};

use super::signatures::is_signed;
use crate::{Context, context::hex};

/// Maximum number of valid codes of an account.
const CODES_MAX: usize = 3;
/// Crockford's base-32 alphabet, which omits easily confused letters.
const SYMBOLS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// Number of symbols in a code. At 5 bits each, a code has 80 random bits, too many to guess by brute force.
const SYMBOLS_COUNT: usize = 16;

/// A stored password-reset code: only its derived public key and its expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Code {
    /// The Ed25519 public key, in hexadecimal digits.
    key: String,
    /// When the code becomes invalid, in milliseconds since 1970.
    until_ms: i64,
}

/// Generates a code, such as `7KQ2-M9XD-40ZT-HW3B`, and adds its public key to `codes`. Prunes expired codes first.
pub(super) fn add(codes: &mut Vec<Code>, cx: &mut Context<'_>, valid: Duration) -> Result<String, String> {
    let now_ms = cx.now_ms();
    codes.retain(|code| code.until_ms > now_ms);
    if codes.len() >= CODES_MAX {
        return Err(format!("{CODES_MAX} codes are still valid: use one of them"));
    }
    let mut random = [0; SYMBOLS_COUNT];
    cx.random().fill_bytes(&mut random);
    let code = random.map(|byte| char::from(SYMBOLS[usize::from(byte) % SYMBOLS.len()]));
    let valid_ms = i64::try_from(valid.as_millis()).unwrap_or(i64::MAX);
    let key = key_of(&String::from_iter(code));
    codes.push(Code { key, until_ms: now_ms.saturating_add(valid_ms) });
    Ok(code.chunks(4).map(String::from_iter).collect::<Vec<_>>().join("-"))
}

/// Checks that `signature` signs the text `signed` with the key of an unexpired code.
pub(super) fn check(codes: &[Code], signed: &str, signature: &str, now_ms: i64) -> Result<(), String> {
    let is_valid = |code: &Code| code.until_ms > now_ms && is_signed(&code.key, signed, signature);
    if codes.iter().any(is_valid) { Ok(()) } else { Err("the code is wrong, or no longer valid".to_owned()) }
}

/// Derives the public key from the symbols of a code, as `accounts.js` does.
fn key_of(symbols: &str) -> String {
    let seed = Sha512::digest(symbols);
    let seed = seed.first_chunk().expect("the hash has 64 bytes");
    hex(&SigningKey::from_bytes(seed).verifying_key().to_bytes())
}
