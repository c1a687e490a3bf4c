//! Base64 (RFC 4648). Generated Rust clients contain a copy of this file.

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// The value of each character, in the standard and the URL-safe alphabet. 64 for all other bytes.
const VALUES: [u8; 256] = {
    let (mut values, mut value) = ([64; 256], 0);
    while value < 64 {
        values[ALPHABET[value] as usize] = value as u8;
        value += 1;
    }
    (values[b'-' as usize], values[b'_' as usize]) = (62, 63);
    values
};

/// Encodes `bytes` in the standard alphabet, with padding.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let digits = |[a, b, c]: [u8; 3]| {
        [18, 12, 6, 0].map(|shift| ALPHABET[(u32::from_be_bytes([0, a, b, c]) >> shift & 63) as usize])
    };
    let mut text = Vec::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let byte = |at: usize| chunk.get(at).copied().unwrap_or(0);
        text.extend_from_slice(&digits([byte(0), byte(1), byte(2)]));
    }
    text[(bytes.len() * 4).div_ceil(3)..].fill(b'=');
    String::from_utf8(text).expect("the alphabet is ASCII")
}

/// Decodes either alphabet, with or without padding. Skips line breaks, which the program `base64` writes. Rejects
/// spaces, because a space may be a `+` that wasn't escaped in a URL.
pub(crate) fn decode(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3 + 2);
    // The lowest `pending` bits of `bits` aren't in `bytes` yet.
    let (mut bits, mut pending) = (0_u32, 0);
    for (at, character) in text.trim_end_matches(['=', '\r', '\n']).bytes().enumerate() {
        match VALUES[usize::from(character)] {
            value @ 0..64 => (bits, pending) = (bits << 6 | u32::from(value), pending + 6),
            _ if matches!(character, b'\r' | b'\n') => {}
            _ => return Err(format!("character {} is {:?}", at + 1, text[at..].chars().next().unwrap_or_default())),
        }
        if pending >= 8 {
            pending -= 8;
            bytes.push((bits >> pending) as u8);
        }
    }
    if pending == 6 { Err("it ends in the middle of a byte".to_owned()) } else { Ok(bytes) }
}
