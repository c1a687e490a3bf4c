//! Reads the file of `--app-config`. A service's configuration is JSON, which it gets in UTF-8. Any other module defines
//! its own format, which may be binary. It gets the bytes of the file, except for the byte order mark of UTF-8 text.

pub(crate) mod command;

use std::{borrow::Cow, path::Path};

use anyhow::Context as _;
use bytes::Bytes;
use replicator_offline::wasi;
use replicator_terminal::{NotText, decode};

use crate::{
    init,
    interface::Interface,
    output::{self, Format},
};

/// Returns the configuration for `module`, which is empty without a file.
pub fn read(file: Option<&Path>, module: &[u8], format: Format) -> anyhow::Result<Bytes> {
    file.map_or(Ok(Bytes::new()), |file| read_for(file, || is_service(module), format))
}

fn read_for(file: &Path, is_service: impl FnOnce() -> bool, format: Format) -> anyhow::Result<Bytes> {
    let name = file.display();
    let bytes = init::read(file)?;
    let config = convert(&bytes, is_service).with_context(|| format!("can't read {name}"))?;
    if matches!(decode(&config), Ok(Cow::Owned(_))) {
        let note = format!("{name} is UTF-16, and this module gets it so; if it expects text, save the file as UTF-8");
        output::print_remark(format, &note);
    }
    Ok(config.into())
}

/// Returns the bytes that the module gets. `is_service` compiles the module, so it isn't called for UTF-8.
fn convert(bytes: &[u8], is_service: impl FnOnce() -> bool) -> Result<Vec<u8>, NotText> {
    match decode(bytes) {
        Ok(Cow::Borrowed(utf8)) => Ok(utf8.into()),
        text if is_service() => Ok(text?.into_owned().into()),
        _ => Ok(bytes.into()),
    }
}

/// Whether `module` describes its methods. False if it can't be loaded, which the command reports later.
pub(crate) fn is_service(module: &[u8]) -> bool {
    let linked = wasi::link(module).ok().flatten();
    matches!(Interface::of(linked.as_deref().unwrap_or(module)), Ok(Some(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_loses_its_byte_order_mark_and_binary_data_does_not() {
        assert_eq!(convert(b"\xef\xbb\xbfmax = 1", || false).unwrap(), b"max = 1");
        for other in [&b"max = 1"[..], b"\xef\xbb\xbf\xff", b"\xff\xfe{\0}\0", b"\x01\0", b"K\xf6ln"] {
            assert_eq!(convert(other, || false).unwrap(), other);
        }
    }

    #[test]
    fn service_gets_utf8_or_the_error_names_the_encoding() {
        assert_eq!(convert(b"\xff\xfeK\0\xf6\0l\0n\0", || true).unwrap(), "Köln".as_bytes());
        for (file, cause) in [(&b"\xff\xfe{"[..], "UTF-16"), (b"\0K\0\xf6", "UTF-16"), (b"K\xf6ln", "isn't UTF-8")] {
            assert!(convert(file, || true).unwrap_err().to_string().contains(cause), "{file:x?}");
        }
    }
}
