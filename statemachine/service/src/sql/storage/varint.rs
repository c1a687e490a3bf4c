//! SQLite's varints: big-endian, with up to eight bytes of seven bits each, and a ninth byte of eight bits.

/// Decodes a varint from the start of `bytes`, and advances the slice. None if the varint is truncated.
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        value = (value << 7) | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }
    Some((value << 8) | u64::from(*bytes.split_off_first()?))
}

/// Appends `value` in its shortest form.
pub(crate) fn push(bytes: &mut Vec<u8>, value: u64) {
    let start = bytes.len();
    bytes.resize(start + len(value), 0);
    fill(&mut bytes[start..], value);
}

/// Returns the length of the shortest form of `value`.
pub(crate) fn len(value: u64) -> usize {
    (u64::BITS - value.leading_zeros()).div_ceil(7).clamp(1, 9) as usize
}

/// Encodes `value` padded to fill all of `place`, whose length must be between [`len`] and 9.
pub(crate) fn fill(place: &mut [u8], mut value: u64) {
    let last = place.len() - 1;
    for (at, byte) in place.iter_mut().enumerate().rev() {
        (*byte, value) = match at {
            8 => (value as u8, value >> 8),
            _ if at == last => (value as u8 & 0x7f, value >> 7),
            _ => (value as u8 | 0x80, value >> 7),
        };
    }
}
