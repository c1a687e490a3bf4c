//! Puts the files of `web/generated` into the module, as its web page (docs/reference/guest-abi.md).
//!
//! The linker copies the custom sections of all objects into the module. So this makes an object with only that
//! section.

use std::{env, error::Error, fs, path::Path};

use statemachine_wire::pack;
use wasm_encoder::{CustomSection, LinkingSection, Module};

fn main() -> Result<(), Box<dyn Error>> {
    // The script runs in the folder of its package.
    let folder = if env!("CARGO_PKG_NAME") == "chat-v1-module" { "../web/generated" } else { "web/generated" };
    println!("cargo:rerun-if-changed={folder}");
    if env::var("CARGO_CFG_TARGET_ARCH")? == "wasm32" {
        let page = pack::pack(Path::new(folder))?;
        for file in &page.files {
            println!("cargo:rerun-if-changed={}", file.display());
        }
        let mut object = Module::new();
        // The linking section marks a wasm file as an object file.
        object.section(&LinkingSection::new());
        object.section(&CustomSection { name: "rsm_web".into(), data: page.bytes.into() });
        let file = Path::new(&env::var("OUT_DIR")?).join("page.o");
        fs::write(&file, object.finish())?;
        println!("cargo:rustc-link-arg-cdylib={}", file.display());
    }
    Ok(())
}
