//! Reads and replaces custom sections of a wasm module, which engines ignore.

use std::{mem, ops::Range};

use bytes::Bytes;
use wasm_encoder::{CustomSection, Section as _};
use wasmparser::{CustomSectionReader, Parser, Payload};

/// The size of a wasm module's header: the magic number and the version.
const HEADER_BYTES: usize = 8;

/// Yields each custom section and its byte range, including the section header. Stops at the first malformed section.
fn custom_sections(module: &[u8]) -> impl Iterator<Item = (Range<usize>, CustomSectionReader<'_>)> {
    let mut end = HEADER_BYTES;
    Parser::new(0).parse_all(module).map_while(Result::ok).filter_map(move |payload| {
        let (_, content) = payload.as_section()?;
        let place = mem::replace(&mut end, content.end)..content.end;
        if let Payload::CustomSection(custom) = payload { Some((place, custom)) } else { None }
    })
}

/// Returns the content of the first custom section with this name.
pub(super) fn find(module: &Bytes, name: &str) -> Option<Bytes> {
    let (_, found) = custom_sections(module).find(|(_, custom)| custom.name() == name)?;
    Some(module.slice_ref(found.data()))
}

/// Returns a copy of `module` in which `content` replaces all custom sections called `name`.
pub(super) fn replace(module: &[u8], name: &str, content: &[u8]) -> Vec<u8> {
    let (mut replaced, mut copied) = (Vec::with_capacity(module.len() + content.len()), 0);
    for (place, _) in custom_sections(module).filter(|(_, custom)| custom.name() == name) {
        replaced.extend(&module[copied..place.start]);
        copied = place.end;
    }
    replaced.extend(&module[copied..]);
    CustomSection { name: name.into(), data: content.into() }.append_to(&mut replaced);
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_found_and_replaced() {
        let empty = b"\0asm\x01\0\0\0\x01\x01\0"; // with a type section
        let long = vec![7; 300];
        let first = Bytes::from(replace(empty, "page", &long));
        assert_eq!(find(&first, "page").unwrap(), long);
        assert_eq!(find(&first, "other"), None);
        let second = Bytes::from(replace(&replace(&first, "other", b"x"), "page", b"new"));
        assert_eq!((find(&second, "page").unwrap(), find(&second, "other").unwrap()), ("new".into(), "x".into()));
        assert!(second.starts_with(empty) && second.len() < first.len());
    }

    #[test]
    fn damaged_modules_have_no_content() {
        for damaged in [
            &b""[..],
            b"\0asm",
            b"\0asm\x01\0\0\0\0",
            b"\0asm\x01\0\0\0\0\xff\xff\xff\xff\x0f",
            b"\0asm\x01\0\0\0\0\x02\x09p",
        ] {
            assert_eq!(find(&Bytes::copy_from_slice(damaged), "p"), None);
        }
    }
}
