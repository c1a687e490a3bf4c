//! Hashes passwords with Argon2id (RFC 9106), and verifies them against its own hashes and those of other sites.
//!
//! | format | example |
//! |---|---|
//! | Argon2, as a PHC string | `$argon2id$v=19$m=19456,t=2,p=1$SALT$DIGEST` |
//! | bcrypt | `$2b$10$…` |
//! | Django | `pbkdf2_sha256$1000000$SALT$DIGEST`, `argon2$argon2id$…`, `bcrypt$$2b$…`, `bcrypt_sha256$$2b$…` |

use std::num::NonZero;

use argon2::{Algorithm, Argon2, Params, PasswordHasher as _, Version};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use ring::pbkdf2;
use sha2::{Digest as _, Sha256};
use statemachine_wire::http::Rejection;
use subtle::ConstantTimeEq as _;
use unicode_normalization::UnicodeNormalization as _;

// Limits for the costs of a stored hash. At each limit, a verification takes a second or two.
const ARGON2_MEMORY_KIB_MAX: u32 = 256 << 10;
/// Limit for memory times passes. Lanes need no limit: they share the memory, and one thread computes them in turn.
const ARGON2_WORK_KIB_MAX: u64 = 1 << 20;
const BCRYPT_COST_MAX: u32 = 15;
const PBKDF2_ITERATIONS_MAX: u32 = 5_000_000;

/// Why a stored hash can't be verified. No message quotes the hash, which may be a password stored by mistake.
#[derive(Debug, thiserror::Error)]
enum InvalidHash {
    #[error(
        "has an unknown format. The known formats begin with $argon2id$, $argon2i$, $argon2d$, $2a$, $2b$ or $2y$, or \
         with Django's argon2$, bcrypt$, bcrypt_sha256$ or pbkdf2_sha256$"
    )]
    UnknownFormat,
    #[error("begins like {0}, but is malformed. Check that it was imported whole")]
    Malformed(&'static str),
    #[error("costs too much: Argon2 may have at most m={ARGON2_MEMORY_KIB_MAX}, and m * t = {ARGON2_WORK_KIB_MAX}")]
    CostlyArgon2,
    #[error("costs too much: bcrypt may have a cost of at most {BCRYPT_COST_MAX}")]
    CostlyBcrypt,
    #[error("costs too much: PBKDF2 may have at most {PBKDF2_ITERATIONS_MAX} iterations")]
    CostlyPbkdf2,
}

/// Returns a new hash of `password`, with 19 MiB and two passes, which takes tens of milliseconds. If `stored` is
/// given, returns it instead if `password` matches it, and otherwise None.
///
/// # Errors
/// If `stored` has an unknown format, is malformed, or would cost too much.
pub fn hash(password: &str, stored: Option<&str>, salt: [u8; 16]) -> Result<Option<String>, Rejection> {
    // Keyboards differ in how they compose accents, so new hashes are of the NFC form (RFC 8265). Other sites hash the
    // bytes as sent. A hash doesn't show who made it, so both forms are tried.
    let normalized: String = password.nfc().collect();
    let as_sent = (password != normalized).then_some(password);
    let Some(stored) = stored else {
        let create = |password: &str| {
            let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
            hash.expect("the salt and the parameters are valid").to_string()
        };
        // A login with an unknown name creates a hash, to take as long as one with a wrong password.
        std::hint::black_box(as_sent.map(create));
        return Ok(Some(create(&normalized)));
    };
    for form in as_sent.into_iter().chain([&*normalized]) {
        match verify(form.as_bytes(), stored) {
            Ok(true) => return Ok(Some(stored.to_owned())),
            Ok(false) => {}
            Err(error) => return Err(Rejection { status: 500, why: format!("a stored password hash {error}") }),
        }
    }
    Ok(None)
}

fn verify(password: &[u8], stored: &str) -> Result<bool, InvalidHash> {
    match stored.split_once('$') {
        // The account has no password. Django writes `!` and random letters for that.
        None if stored.is_empty() || stored.starts_with('!') => Ok(false),
        Some(("" | "argon2", rest)) if rest.starts_with("argon2") => verify_argon2(password, rest),
        Some(("", _)) => verify_bcrypt(password, stored),
        Some(("bcrypt", rest)) => verify_bcrypt(password, rest),
        Some(("bcrypt_sha256", rest)) => {
            verify_bcrypt(base16ct::lower::encode_string(&Sha256::digest(password)).as_bytes(), rest)
        }
        Some(("pbkdf2_sha256", rest)) => verify_pbkdf2(password, rest),
        _ => Err(InvalidHash::UnknownFormat),
    }
}

/// `stored` is a PHC string without its first `$`. It is split here because `argon2::PasswordHash` rejects salts above
/// 48 bytes, and its verifier takes a missing version for 19.
fn verify_argon2(password: &[u8], stored: &str) -> Result<bool, InvalidHash> {
    const MALFORMED: InvalidHash = InvalidHash::Malformed("Argon2");
    let (algorithm, version, params, salt, digest) = match stored.split('$').collect::<Vec<_>>()[..] {
        [algorithm, "v=19", params, salt, digest] => (algorithm, Version::V0x13, params, salt, digest),
        [algorithm, "v=16", params, salt, digest] | [algorithm, params, salt, digest] => {
            (algorithm, Version::V0x10, params, salt, digest)
        }
        _ => return Err(MALFORMED),
    };
    let (Ok(algorithm), Ok(params), Some(salt), Some(digest)) =
        (algorithm.parse::<Algorithm>(), params.parse::<Params>(), decode_base64(salt), decode_base64(digest))
    else {
        return Err(MALFORMED);
    };
    let work_kib = u64::from(params.m_cost()) * u64::from(params.t_cost());
    if params.m_cost() > ARGON2_MEMORY_KIB_MAX || work_kib > ARGON2_WORK_KIB_MAX {
        return Err(InvalidHash::CostlyArgon2);
    }
    let mut computed = vec![0; digest.len()];
    Argon2::new(algorithm, version, params).hash_password_into(password, &salt, &mut computed).or(Err(MALFORMED))?;
    Ok(computed.ct_eq(&digest).into())
}

/// Only the first 72 bytes of `password` count, as on the site that made the hash. Rejecting a longer password would
/// lock its owner out.
fn verify_bcrypt(password: &[u8], stored: &str) -> Result<bool, InvalidHash> {
    const MALFORMED: InvalidHash = InvalidHash::Malformed("bcrypt");
    // The crate also accepts `$2x$`, but doesn't reproduce the sign extension bug that this prefix stands for.
    if !matches!(stored.get(..4), Some("$2a$" | "$2b$" | "$2y$")) {
        return Err(InvalidHash::UnknownFormat);
    }
    if stored.parse::<bcrypt::HashParts>().or(Err(MALFORMED))?.get_cost() > BCRYPT_COST_MAX {
        return Err(InvalidHash::CostlyBcrypt);
    }
    bcrypt::verify(password, stored).or(Err(MALFORMED))
}

/// `stored` is `ITERATIONS$SALT$DIGEST`. Django uses the salt's text as it is, and encodes only the digest in base64.
fn verify_pbkdf2(password: &[u8], stored: &str) -> Result<bool, InvalidHash> {
    const MALFORMED: InvalidHash = InvalidHash::Malformed("PBKDF2");
    let [iterations, salt, digest] = stored.split('$').collect::<Vec<_>>()[..] else { return Err(MALFORMED) };
    let iterations: NonZero<u32> = iterations.parse().or(Err(MALFORMED))?;
    // A truncated digest would still match, and a longer one would multiply the cost.
    let digest = decode_base64(digest).filter(|digest| digest.len() == Sha256::output_size()).ok_or(MALFORMED)?;
    if iterations.get() > PBKDF2_ITERATIONS_MAX {
        return Err(InvalidHash::CostlyPbkdf2);
    }
    Ok(pbkdf2::verify(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt.as_bytes(), password, &digest).is_ok())
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A password with a combining accent, and its NFC form.
    const DECOMPOSED: &str = "ho\u{308}rse 7";
    const COMPOSED: &str = "h\u{f6}rse 7";

    // Hashes of `DECOMPOSED`, made by Python's argon2-cffi 25.1, bcrypt 5.1 and Django 5.2.
    const ARGON2: &str = "$argon2id$v=19$m=64,t=1,p=1$c29tZXNhbHQ$RpWWg7Ttj2SNi3ZgWNrwlA";
    const BCRYPT: &str = "$2b$04$naEy77Q.NFrZs/HHDTkYQ.AyeFBWdhacnhhoFZxrljcQmKxwk2BNe";
    const PBKDF2: &str = "pbkdf2_sha256$1000$Qm3vX8kPz1LwR7tYc2NdAe$CDxnET5ctCroIZiPW5P9AJiEoGdL3/gJvtqRiy7gjHQ=";
    const OTHERS: [&str; 9] = [
        "$argon2d$v=19$m=64,t=1,p=1$c29tZXNhbHQ$wHfmoBQkZQGFQXFDBntwyA",
        "$argon2i$v=19$m=64,t=1,p=1$c29tZXNhbHQ$ezLRV+yTdTAdif4HKysOcQ",
        "$argon2i$v=16$m=64,t=1,p=1$c29tZXNhbHQ$IE2R8FgPXAPfSznmD68+kw",
        "$argon2id$v=19$m=1024,t=1,p=128$c29tZXNhbHQ$galBxIDYX5KwhkrLos715Q",
        "$argon2id$v=19$m=64,t=1,p=1$c3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzc3Nzcw\
         $60EtcSZnVuYl4dbtAzZGoA",
        "$2a$04$tx33O7dd80B8XRYvcd2kNO11DDmIvMT6VSCJH1H9RddvpELWyCTpG",
        "argon2$argon2id$v=19$m=102400,t=2,p=8$UW0zdlg4a1B6MUx3Ujd0WWMyTmRBZQ$UVjfiPMMj0Z2C366KugR4mCfE5b7IhacmKNHNy3NkfE",
        "bcrypt$$2b$04$i5/UuXe8ou40CODDIJ0ppeS.wOuHzVbqiIc9nxw4ZsqeN2nFzHN1K",
        "bcrypt_sha256$$2b$04$.cQv3AEqBiqc9CY2vGjriOR6fCfP.R4K0L2.hvgErsbcli3ZNlD4C",
    ];

    fn matches(password: &str, stored: &str) -> bool {
        hash(password, Some(stored), [0; 16]).unwrap().inspect(|returned| assert_eq!(returned, stored)).is_some()
    }

    #[test]
    fn imported_hash_matches_only_its_password_as_sent() {
        let respelled =
            [OTHERS[2].replace("$v=16", ""), ARGON2.replace("t=1,p=1", "p=1,t=1"), BCRYPT.replace("$2b$", "$2y$")];
        for stored in [ARGON2, BCRYPT, PBKDF2].into_iter().chain(OTHERS).chain(respelled.iter().map(String::as_str)) {
            assert!(matches(DECOMPOSED, stored), "{stored}");
            assert!(!matches("horse 7", stored), "{stored}");
        }
    }

    #[test]
    fn own_hash_matches_the_password_from_any_keyboard() {
        let [stored, other] = [DECOMPOSED, COMPOSED].map(|password| hash(password, None, [7; 16]).unwrap().unwrap());
        assert_eq!(stored, other);
        assert!(stored.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{stored}");
        assert_eq!([DECOMPOSED, COMPOSED, "horse 7"].map(|password| matches(password, &stored)), [true, true, false]);
    }

    #[test]
    fn bcrypt_ignores_bytes_after_the_72nd() {
        let stored = "$2b$04$IXPRJfnfPxiv5rhVDj9qTeP79kCrYW3ShwrOmdLayz9RJ/UYDbpoa";
        assert_eq!([71, 72, 100].map(|length| matches(&"x".repeat(length), stored)), [false, true, true]);
    }

    #[test]
    fn unusable_hash_is_an_error_that_does_not_quote_it() {
        let cases = [
            (DECOMPOSED.to_owned(), "unknown format"),
            (BCRYPT.replace("$2b$", "$2x$"), "unknown format"),
            (PBKDF2.replace("sha256", "sha1"), "unknown format"),
            (ARGON2.replace("v=19", "v=20"), "malformed"),
            (ARGON2.replace("RpWWg7Ttj2SNi3ZgWNrwlA", ""), "malformed"),
            (ARGON2.replace("p=1", "p=4000000000"), "malformed"),
            (BCRYPT[..50].to_owned(), "malformed"),
            (BCRYPT.replace("$04$", "$03$"), "malformed"),
            (PBKDF2[..PBKDF2.len() - 4].to_owned(), "malformed"),
            (PBKDF2.replace("$1000$", "$0$"), "malformed"),
            (ARGON2.replace("m=64", "m=262145"), "at most"),
            (ARGON2.replace("t=1", "t=4000000000"), "at most"),
            (BCRYPT.replace("$04$", "$16$"), "at most"),
            (PBKDF2.replace("$1000$", "$5000001$"), "at most"),
        ];
        for (stored, expected) in cases {
            let Rejection { status, why } = hash(DECOMPOSED, Some(&stored), [0; 16]).unwrap_err();
            assert!(status == 500 && why.contains(expected), "{stored}: {why}");
            let mut secrets = stored.rsplit('$').take(2).chain([DECOMPOSED]).filter(|part| part.len() > 4);
            assert!(!secrets.any(|secret| why.contains(secret)), "{why}");
        }
    }

    #[test]
    fn account_without_a_password_admits_nobody() {
        for stored in ["", "!", "!k3Jd9sLq"] {
            assert_eq!(hash(stored, Some(stored), [0; 16]), Ok(None), "{stored}");
        }
    }
}
