//! Tells the linker where to find the prebuilt SQLite library for wasm modules. `sqlite/build.sh` builds that library.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_module = env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|architecture| architecture == "wasm32");
    if is_module && env::var_os("CARGO_FEATURE_SQL").is_some() {
        let folder = env::var("CARGO_MANIFEST_DIR").expect("Cargo sets it");
        println!("cargo::rerun-if-changed=generated/libsqlite3.a");
        println!("cargo::rustc-link-search=native={folder}/generated");
    }
}
