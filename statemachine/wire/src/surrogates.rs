//! Repairs lone UTF-16 surrogates in JSON. JavaScript can split a string within an emoji, and encodes the remaining
//! half as `\ud83d`, which serde rejects.

use std::borrow::Cow;

/// Replaces each escaped lone surrogate in `json` by the escape for U+FFFD.
pub fn replace_halves(json: &[u8]) -> Cow<'_, [u8]> {
    let unit =
        |at: usize| u16::from_str_radix(str::from_utf8(json.get(at..at + 6)?.strip_prefix(b"\\u")?).ok()?, 16).ok();
    let (mut result, mut at) = (Cow::Borrowed(json), if json.contains(&b'\\') { 0 } else { json.len() });
    while let Some(plain) = json.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\\')) {
        at += plain;
        match unit(at) {
            Some(0xd800..0xdc00) if matches!(unit(at + 6), Some(0xdc00..0xe000)) => at += 6,
            Some(0xd800..0xe000) => result.to_mut()[at + 2..at + 6].copy_from_slice(b"fffd"),
            _ => {}
        }
        at += 2;
    }
    result
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_lone_halves_are_replaced() {
        let replaced = super::replace_halves(br"\ud83d\uD83D\ude00 \ude00 \\ud83d \u00e4 \ud83d\");
        assert_eq!(*replaced, *br"\ufffd\uD83D\ude00 \ufffd \\ud83d \u00e4 \ufffd\");
    }
}
