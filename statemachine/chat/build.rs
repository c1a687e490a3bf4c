//! Puts the files of `web/generated` into the module, as its web page (docs/reference/guest-abi.md).
//!
//! The linker copies the custom sections of all objects into the module. So this makes an object with only that
//! section.

use std::{env, error::Error, fs, path::Path};

use statemachine_wire::pack;

const HEADER: &[u8] = b"\0asm\x01\0\0\0";
/// Name and content of the custom section that marks a wasm file as an object file. The content is the version of the
/// format.
const LINKING: (&str, &[u8]) = ("linking", &[2]);
const PAGE: &str = "rsm_web";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=web/generated");
    println!("cargo:rerun-if-changed=build.rs");
    if env::var("CARGO_CFG_TARGET_ARCH")? == "wasm32" {
        let page = pack::pack(Path::new("web/generated"))?;
        for file in &page.files {
            println!("cargo:rerun-if-changed={}", file.display());
        }
        let object = [HEADER, &section(LINKING.0, LINKING.1)?, &section(PAGE, &page.bytes)?].concat();
        let file = Path::new(&env::var("OUT_DIR")?).join("page.o");
        fs::write(&file, object)?;
        println!("cargo:rustc-link-arg-cdylib={}", file.display());
    }
    Ok(())
}

/// Encodes a custom section.
fn section(name: &str, content: &[u8]) -> Result<Vec<u8>, Box<dyn Error>> {
    let named = [&length(name.len())?, name.as_bytes(), content].concat();
    Ok([&[0], &length(named.len())?[..], &named].concat())
}

/// Encodes a length as LEB128.
fn length(bytes: usize) -> Result<Vec<u8>, Box<dyn Error>> {
    let (mut rest, mut encoded) = (u32::try_from(bytes)?, Vec::new());
    while rest > 0x7f {
        encoded.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    encoded.push(rest as u8);
    Ok(encoded)
}
