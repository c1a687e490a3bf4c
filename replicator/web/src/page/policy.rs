//! Builds the Content-Security-Policy (CSP) of a module's web page.

use std::collections::BTreeMap;

/// The default directives: load resources only from the nodes, and forbid framing.
///
/// WebAssembly is allowed for Blazor and Flutter, and inline styles because most frameworks emit them. `data:` and
/// `blob:` URLs are created by the page's own scripts.
const DEFAULT: [(&str, &str); 12] = [
    ("default-src", "'self'"),
    ("script-src", "'self' 'wasm-unsafe-eval'"),
    ("style-src", "'self' 'unsafe-inline'"),
    ("img-src", "'self' data: blob:"),
    ("font-src", "'self' data:"),
    ("media-src", "'self' data: blob:"),
    ("worker-src", "'self' blob:"),
    ("connect-src", "'self' data: blob:"),
    ("object-src", "'none'"),
    ("base-uri", "'self'"),
    ("form-action", "'self'"),
    ("frame-ancestors", "'none'"),
];
/// The default directives that are dropped if a page sets its own `default-src`.
const REPLACED_BY_DEFAULT: [&str; 4] = ["script-src", "style-src", "media-src", "worker-src"];

/// Maps lower-case directive names to their source lists.
pub(super) type Directives = BTreeMap<String, String>;

/// Parses a page's own directives, separated by newlines or `;`. Skips directives that aren't printable ASCII.
pub(super) fn parse(text: &str) -> Directives {
    let directives = text.split(['\n', ';']).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let is_good = |line: &String| !line.is_empty() && line.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    let split = |line: String| {
        let (name, sources) = line.split_once(' ').unwrap_or((&line, ""));
        (name.to_ascii_lowercase(), sources.to_owned())
    };
    directives.filter(is_good).map(split).collect()
}

/// Builds the CSP header value. The page's `own` directives override the defaults. Adds `script_sources` to
/// `script-src`, and `nodes` to `connect-src`, so that the page can fail over to another node.
pub(super) fn header(own: &Directives, script_sources: &str, nodes: &[String]) -> String {
    let is_replaced = |name: &str| own.contains_key("default-src") && REPLACED_BY_DEFAULT.contains(&name);
    let default = DEFAULT.iter().filter(|(name, _)| !is_replaced(name));
    let mut directives: Directives = default.map(|&(name, sources)| (name.to_owned(), sources.to_owned())).collect();
    directives.extend(own.clone());
    let scripts = directives.get("script-src").or(directives.get("default-src")).cloned().unwrap_or_default();
    // With a hash in the list, browsers would ignore 'unsafe-inline'.
    if !script_sources.is_empty() && !["'unsafe-inline'", "'none'"].iter().any(|one| scripts.contains(one)) {
        directives.insert("script-src".to_owned(), format!("{scripts} {script_sources}"));
    }
    let called = directives.entry("connect-src".to_owned()).or_default();
    let mut known: Vec<String> = called.split(' ').map(str::to_owned).collect();
    for node in nodes.iter().map(|node| host_source(node)) {
        if !known.contains(&node) {
            known.push(node);
        }
    }
    *called = known.join(" ");
    let text = |(name, sources): (&String, &String)| format!("{name} {sources}").trim_end().to_owned();
    directives.iter().map(text).collect::<Vec<_>>().join("; ")
}

/// Returns the CSP source for a node's URL. CSP can't express IPv6 literals, so for those it allows any host on the
/// node's port.
fn host_source(node: &str) -> String {
    match (node.split_once("://["), node.rsplit_once("]:")) {
        (Some((scheme, _)), Some((_, port))) => format!("{scheme}://*:{port}"),
        _ => node.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directive<'a>(policy: &'a str, name: &str) -> &'a str {
        policy.split("; ").find_map(|one| one.strip_prefix(name)).unwrap_or_default().trim()
    }

    #[test]
    fn page_may_call_all_nodes() {
        let nodes = ["http://n1:7101", "http://[::1]:7101", "http://[::2]:7101"].map(str::to_owned);
        let policy = header(&parse("Connect-Src  'self'  https://a.example\n\u{1}"), "", &nodes);
        assert_eq!(directive(&policy, "connect-src"), "'self' https://a.example http://n1:7101 http://*:7101");
        assert_eq!(directive(&policy, "base-uri"), "'self'");
    }

    #[test]
    fn own_directives_replace_the_default() {
        let policy = |own: &str, scripts: &str| header(&parse(own), scripts, &[]);
        assert_eq!(directive(&policy("", "'sha256-a'"), "script-src"), "'self' 'wasm-unsafe-eval' 'sha256-a'");
        assert_eq!(directive(&policy("script-src 'unsafe-inline'", "'sha256-a'"), "script-src"), "'unsafe-inline'");
        let cdn = policy("default-src 'self' https://cdn.example; upgrade-insecure-requests", "");
        assert_eq!((directive(&cdn, "script-src"), directive(&cdn, "style-src")), ("", ""));
        assert!(cdn.contains("upgrade-insecure-requests") && cdn.contains("img-src 'self' data: blob:"), "{cdn}");
        let cdn = policy("default-src 'self' https://cdn.example", "'sha256-a'");
        assert_eq!(directive(&cdn, "script-src"), "'self' https://cdn.example 'sha256-a'");
    }
}
