//! Rejects a module whose page gets a login secret that its service ignores.

use anyhow::ensure;
use bytes::Bytes;
use replicator_machine::precompile;
use replicator_offline::{VISITOR_ADVICE, ignores_visitors};
use replicator_web::page::Page;

/// How a page asks its generated client for a login secret.
const GETS_SECRET: &str = ".cluster.logIn()";

/// Fails if the page in `module` gets a login secret, but the service has neither accounts nor a use of `cx.visitor`.
pub(crate) fn check_page(module: &[u8]) -> anyhow::Result<()> {
    let Ok(Some(page)) = Page::of(&Bytes::copy_from_slice(module)) else { return Ok(()) };
    let gets_secret = |script: &Bytes| String::from_utf8_lossy(script).contains(GETS_SECRET);
    let Some((name, _)) = page.scripts().find(|(_, script)| gets_secret(script)) else { return Ok(()) };
    let interface = precompile(module).and_then(|compiled| compiled.interface()).unwrap_or_default();
    ensure!(
        !ignores_visitors(module, &interface),
        "the page's {name} gets a login secret by `logIn()`, which the service ignores: {VISITOR_ADVICE}"
    );
    Ok(())
}
