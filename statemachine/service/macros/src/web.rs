//! The web page of a service: `#[service(web = "web/dist")]`.

use std::{env, path::Path};

use proc_macro2::{Literal, TokenStream as Tokens};
use quote::quote;
use statemachine_wire::pack::pack;
use syn::{Error, LitStr, Result};

/// Generates the custom section with the files of a folder. The compiler builds the module again when a file changes.
pub(crate) fn section(folder: &LitStr) -> Result<Tokens> {
    let crate_folder = env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
    let path = Path::new(&crate_folder).join(folder.value());
    if !path.is_dir() {
        // Only the wasm module needs the page. Native tests and checks work without it.
        let missing = format!("{} isn't there: build the web page before the module", path.display());
        return Ok(quote!(#[cfg(target_arch = "wasm32")] ::core::compile_error!(#missing);));
    }
    let packed = pack(&path).map_err(|why| Error::new(folder.span(), why))?;
    let files = packed.files.iter().map(|file| file.display().to_string());
    let (count, content) = (packed.bytes.len(), Literal::byte_string(&packed.bytes));
    Ok(quote! {
        const _: () = {
            #(const _: &[u8] = ::core::include_bytes!(#files);)*

            // Without `#[used]`, which would also load the page into the module's memory.
            #[cfg(target_arch = "wasm32")]
            #[unsafe(link_section = "rsm_web")]
            static _PAGE: [u8; #count] = *#content;
        };
    })
}
