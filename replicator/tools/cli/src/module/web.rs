//! `replicator module web`: embeds a web page in a module.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use clap::Args;
use replicator_typescript::Builder;
use replicator_web::page;
use serde_json::json;
use statemachine_wire::pack::{self, Packed};

use super::{build::write_module, upload};
use crate::{Failure, Output, init};

#[derive(Debug, Args)]
#[command(
    after_help = "The files become part of the module: all nodes serve them at their client addresses as soon as the module is active. An earlier page
of the module is replaced. A service can name the folder in its source: #[service(web = \"web/dist\")] in Rust, web: \"web/dist\" in TypeScript.

Example:
  replicator module web web/dist hall.wasm"
)]
pub struct WebArgs {
    /// The folder with the built files, including index.html
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// The module file to change
    #[arg(value_name = "FILE.wasm")]
    module: PathBuf,
    #[command(flatten)]
    output: Output,
}

pub(super) fn run(args: WebArgs) -> Result<(), Failure> {
    let WebArgs { folder, module: file, output } = args;
    let packed = pack::pack(&folder).map_err(Failure::Usage)?;
    let (packed, warnings) = with_scripts(packed, &folder, &mut Builder::new()?)?;
    warnings.iter().for_each(|warning| crate::output::print_remark(output.output, warning));
    let module = page::embed(&init::read(&file)?, &packed.bytes);
    let (files, page_bytes) = (packed.files.len(), packed.bytes.len());
    // Validate before writing: the page may be too large, and the file may not be a module. The written file keeps its
    // WASI imports, but nodes get the linked module, so validate and hash that.
    let linked = init::link_wasi(&file, &module)?;
    let linked = linked.as_deref().unwrap_or(&module);
    replicator_machine::load::check(linked).map_err(|error| anyhow!("{}: {error}", file.display()))?;
    write_module(&file, &module)?;
    let hash = upload::hash(linked);
    let json = json!({
        "module": file.display().to_string(), "files": files, "page_bytes": page_bytes, "bytes": module.len(), "sha256": crate::output::hex(&hash),
    });
    crate::output::print(output.output, json, || {
        format!(
            "{} has a web page of {} files, which take {} KB of its {} KB",
            file.display(),
            files,
            page_bytes.div_ceil(1_000),
            module.len().div_ceil(1_000)
        )
    })
}

/// Returns the module with the page in `folder`, and warnings about its scripts.
pub(super) fn with_page(module: &[u8], folder: &Path, builder: &mut Builder) -> anyhow::Result<(Vec<u8>, Vec<String>)> {
    let (packed, warnings) = with_scripts(pack::pack(folder).map_err(anyhow::Error::msg)?, folder, builder)?;
    Ok((page::embed(module, &packed.bytes), warnings))
}

/// Compiles the page's TypeScript, and packs the page again with the JavaScript. Works on a copy of `folder`.
fn with_scripts(packed: Packed, folder: &Path, builder: &mut Builder) -> anyhow::Result<(Packed, Vec<String>)> {
    let scripts = builder.compile_page(folder, &packed.files)?;
    if scripts.files.is_empty() {
        return Ok((packed, scripts.warnings));
    }
    let copy = tempfile::tempdir()?;
    for file in &packed.files {
        let path = copy.path().join(file.strip_prefix(folder)?);
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        fs::write(path, fs::read(file)?)?;
    }
    for (name, text) in scripts.files {
        fs::write(copy.path().join(name), text)?;
    }
    Ok((pack::pack(copy.path()).map_err(anyhow::Error::msg)?, scripts.warnings))
}

#[cfg(test)]
mod tests {
    use replicator_web::page::Page;

    use super::*;

    const MODULE: &[u8] = b"\0asm\x01\0\0\0";

    #[test]
    fn embedded_files_round_trip() {
        let folder = tempfile::tempdir().unwrap();
        let text = "<p>hello</p>".repeat(100);
        fs::write(folder.path().join("index.html"), &text).unwrap();
        fs::create_dir(folder.path().join("assets")).unwrap();
        fs::write(folder.path().join("assets/dot.png"), [1, 2, 3]).unwrap();
        let policy = "img-src https:;\nConnect-Src  'self'  https://a.example\n\u{1}";
        fs::write(folder.path().join("content-security-policy.txt"), policy).unwrap();
        let embed = |module: &[u8]| page::embed(module, &pack::pack(folder.path()).unwrap().bytes);
        let module = embed(MODULE);
        assert_eq!(embed(&module), module, "the same files make another module");
        let page = Page::of(&module.into()).unwrap().unwrap();
        let index = page.file("index.html").unwrap();
        assert!(index.is_compressed && index.stored().len() < text.len());
        assert_eq!(index.plain().unwrap(), text);
        let dot = page.file("assets/dot.png").unwrap();
        assert_eq!((dot.is_compressed, &dot.stored()[..]), (false, &[1, 2, 3][..]));
        assert!(page.file("content-security-policy.txt").is_none());
        let policy = page.content_security_policy(index, &[]);
        assert!(
            policy.contains("connect-src 'self' https://a.example") && policy.contains("img-src https:"),
            "{policy}"
        );
    }

    #[test]
    fn folder_without_an_index_page_is_refused() {
        assert!(pack::pack(Path::new("/nowhere")).err().unwrap().contains("has no index.html"));
    }

    #[test]
    fn hidden_files_stay_out_of_a_page() {
        let folder = tempfile::tempdir().unwrap();
        let public = [".well-known/security.txt", "a.b/c.css", "index.html"].map(|name| folder.path().join(name));
        let hidden = [".env", ".git/config", "a.b/.env.local", ".well-known/.key"].map(|name| folder.path().join(name));
        for file in public.iter().chain(&hidden) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "text").unwrap();
        }
        assert_eq!(pack::pack(folder.path()).unwrap().files, public);
    }
}
