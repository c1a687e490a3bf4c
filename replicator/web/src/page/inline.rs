//! Hashes the inline scripts of an HTML file. Browsers run an inline script only if the Content-Security-Policy lists
//! its hash.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use html5gum::{
    Span, Tokenizer,
    emitters::callback::{CallbackEmitter, CallbackEvent},
};
use sha2::{Digest as _, Sha256};

/// The maximum number of hashes in a policy. nginx accepts only 4 KB of headers.
const HASHES_MAX: usize = 40;

/// The CSP hash source (`'sha256-…'`) of an inline script.
enum Inline {
    Script(String),
    /// An event handler attribute, such as `onload`.
    Handler(String),
}

/// Returns the `script-src` sources that allow the inline scripts and event handlers in `html`. Empty if there are
/// none, or more than `HASHES_MAX`.
pub(super) fn script_sources(html: &[u8]) -> String {
    let (mut attribute, mut is_script) = (Vec::new(), false);
    let mut emitter = CallbackEmitter::new(|event: CallbackEvent<'_>, _: Span<()>| -> Option<Inline> {
        match event {
            CallbackEvent::OpenStartTag { name } => is_script = name == b"script",
            CallbackEvent::AttributeName { name } => attribute = name.to_vec(),
            CallbackEvent::AttributeValue { value } if attribute.starts_with(b"on") => {
                return Some(Inline::Handler(source(value)));
            }
            CallbackEvent::AttributeValue { value } if attribute == b"type" => is_script &= is_executed(value),
            CallbackEvent::String { value } if is_script => return Some(Inline::Script(source(value))),
            CallbackEvent::EndTag { .. } => is_script = false,
            _ => {}
        }
        None
    });
    emitter.naively_switch_states(true);
    let (mut sources, mut has_handlers) = (BTreeSet::new(), false);
    for Ok(inline) in Tokenizer::new_with_emitter(html, emitter) {
        has_handlers |= matches!(inline, Inline::Handler(_));
        let (Inline::Script(source) | Inline::Handler(source)) = inline;
        sources.insert(source);
    }
    if sources.len() > HASHES_MAX {
        return String::new();
    }
    sources.extend(has_handlers.then(|| "'unsafe-hashes'".to_owned()));
    sources.into_iter().collect::<Vec<_>>().join(" ")
}

fn source(script: &[u8]) -> String {
    format!("'sha256-{}'", BASE64_STANDARD.encode(Sha256::digest(script)))
}

/// Returns true if browsers execute a `<script>` whose `type` is `kind`. Other types are data blocks, which need no
/// hash.
fn is_executed(kind: &[u8]) -> bool {
    let kind = String::from_utf8_lossy(kind).trim().to_ascii_lowercase();
    kind.is_empty() || kind.ends_with("script") || ["module", "importmap", "speculationrules"].contains(&&*kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_and_event_handlers_get_hashes() {
        let html = br#"<!doctype html><!-- <script>no()</script> --><title><script>no()</script></title>
            <link rel=stylesheet href=a.css media=print onload="this.media=&#39;all&#39;"><script src=main.js></script>
            <script type="application/json">{}</script><script type=module>start()</script><p>text</p>"#;
        let expected = [&b"start()"[..], b"this.media='all'"].map(source);
        let found = script_sources(html);
        for source in &expected {
            assert!(found.contains(source), "{source} is missing in {found}");
        }
        assert_eq!((found.split(' ').count(), found.contains("'unsafe-hashes'")), (3, true), "{found}");
        // As computed by `openssl dgst -sha256 -binary | base64`.
        assert_eq!(
            script_sources(b"<script>alert(1)</script>"),
            "'sha256-bhHHL3z2vDgxUt0W3dWQOrprscmda2Y5pLsLg4GF+pI='"
        );
    }

    #[test]
    fn pages_without_inline_scripts_need_nothing() {
        assert_eq!(script_sources(b"<script src=main.js></script><button class=one>Go</button>"), "");
        let many: String = (0..=HASHES_MAX).map(|n| format!("<script>{n}</script>")).collect();
        assert_eq!(script_sources(many.as_bytes()), "");
    }
}
