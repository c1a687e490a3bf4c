//! Reads the file of `--app-config`. A service's configuration is JSON in any encoding, and is converted to UTF-8. Any
//! other module defines its own format, and gets the raw bytes without a UTF-8 byte order mark.

use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use replicator_offline::wasi;
use replicator_terminal::{decode, marked_encoding};

use crate::{
    init,
    interface::Interface,
    output::{self, Format},
};

/// Returns the configuration for `module`, which is empty without a file.
pub fn read(file: Option<&Path>, module: &[u8], format: Format) -> anyhow::Result<Bytes> {
    let Some(file) = file else { return Ok(Bytes::new()) };
    let name = file.display();
    let config = convert(init::read(file)?, || is_service(module)).with_context(|| format!("can't read {name}"))?;
    if let Some(encoding) = marked_encoding(&config).filter(|_| decode(&config).is_ok()) {
        let note = format!("{name} seems to be {encoding}, and this module gets it so; if it expects text, use UTF-8");
        output::print_remark(format, &note);
    }
    Ok(config.into())
}

/// Converts a service's configuration to UTF-8. `is_service` compiles the module, so it is called only if the encoding
/// isn't UTF-8 already.
fn convert(bytes: Vec<u8>, is_service: impl FnOnce() -> bool) -> anyhow::Result<Vec<u8>> {
    match decode(&bytes) {
        // UTF-8 loses only its byte order mark.
        Ok(text) if marked_encoding(&bytes) == Some("UTF-8") || text.as_bytes() == bytes => Ok(text.as_bytes().into()),
        text if is_service() => Ok(text?.as_bytes().into()),
        _ => Ok(bytes),
    }
}

/// Whether `module` describes its methods. False if it can't be loaded, which the command reports later.
fn is_service(module: &[u8]) -> bool {
    let linked = wasi::link(module).ok().flatten();
    matches!(Interface::of(linked.as_deref().unwrap_or(module)), Ok(Some(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_loses_its_byte_order_mark_and_binary_data_does_not() {
        assert_eq!(convert(b"\xef\xbb\xbfmax = 1".to_vec(), || false).unwrap(), b"max = 1");
        for other in [&b"max = 1"[..], b"\xef\xbb\xbf\xff", b"\xff\xfe{\0}\0", b"\x01\0", b"K\xf6ln"] {
            assert_eq!(convert(other.to_vec(), || false).unwrap(), other);
        }
    }

    #[test]
    fn service_gets_utf8_or_the_error_names_the_encoding() {
        for file in [&b"\xff\xfeK\0\xf6\0l\0n\0"[..], b"\0K\0\xf6\0l\0n", b"K\xf6ln"] {
            assert_eq!(convert(file.to_vec(), || true).unwrap(), "Köln".as_bytes());
        }
        assert!(convert(b"\xff\xfe{".to_vec(), || true).unwrap_err().to_string().contains("UTF-16"));
    }
}
