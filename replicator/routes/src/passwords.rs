//! Hashes and verifies passwords with Argon2id (RFC 9106). Hashes have the PHC string format, as in other libraries.

use argon2::{Argon2, Params, PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use unicode_normalization::UnicodeNormalization as _;

use crate::exchange::Rejection;

/// The limits for the parameters of a stored hash, which another program may have made: KiB, passes and lanes.
const COSTS_MAX: [u32; 3] = [64 << 10, 10, 4];

/// Returns a new hash of `password`, with 19 MiB and two passes. If `stored` is given, returns it instead if `password`
/// matches it, and otherwise None. Takes tens of milliseconds.
///
/// # Errors
/// If `stored` is malformed, or would cost too much.
pub fn hash(password: &str, stored: Option<&str>, salt: [u8; 16]) -> Result<Option<String>, Rejection> {
    let fault =
        |why: &dyn std::fmt::Display| Rejection { status: 500, why: format!("a stored hash is invalid: {why}") };
    // Keyboards differ in how they compose accents (RFC 8265).
    let password: String = password.nfc().collect();
    let Some(stored) = stored else {
        let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
        return Ok(Some(hash.expect("the salt and the parameters are valid").to_string()));
    };
    let parsed = PasswordHash::new(stored).map_err(|error| fault(&error))?;
    let params = Params::try_from(&parsed).map_err(|error| fault(&error))?;
    if [params.m_cost(), params.t_cost(), params.p_cost()].iter().zip(COSTS_MAX).any(|(cost, max)| *cost > max) {
        let [memory, passes, lanes] = COSTS_MAX;
        return Err(fault(&format_args!("its costs may be at most m={memory},t={passes},p={lanes}")));
    }
    Ok(Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok().then(|| stored.to_owned()))
}
