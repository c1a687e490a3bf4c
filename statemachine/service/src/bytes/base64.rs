//! Base64 (RFC 4648), in the forms that docs/reference/http.md allows. Generated Rust clients contain a copy of this file.

use std::borrow::Cow;

use base64::{
    DecodeError, Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};

const ENGINE: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Encodes `bytes` in the standard alphabet, with padding.
pub(crate) fn encode(bytes: &[u8]) -> String {
    ENGINE.encode(bytes)
}

/// Decodes either alphabet, with or without padding. Skips line breaks, which the program `base64` writes. Rejects
/// spaces, because a space may be a `+` that wasn't escaped in a URL.
pub(crate) fn decode(text: &str) -> Result<Vec<u8>, String> {
    let text = text.trim_end_matches(['=', '\r', '\n']);
    // Most texts need no replacement, and searching costs far less fuel than copying.
    let mut standard = Cow::from(text);
    for (from, to) in [('-', "+"), ('_', "/"), ('\r', ""), ('\n', "")] {
        if standard.contains(from) {
            standard = standard.replace(from, to).into();
        }
    }
    ENGINE.decode(&*standard).map_err(|error| match error {
        DecodeError::InvalidLength(_) => "it ends in the middle of a byte".to_owned(),
        // The error's offset doesn't count line breaks, and may lie within a character.
        _ => match text.chars().zip(1..).find(|(c, _)| !c.is_ascii_alphanumeric() && !"+/-_\r\n".contains(*c)) {
            Some((character, number)) => format!("character {number} is {character:?}"),
            None => error.to_string(),
        },
    })
}
