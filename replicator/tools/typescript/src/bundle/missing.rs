//! Error messages, with suggested fixes, for imports that don't resolve.

use std::path::Path;

use statemachine_wire::compiler::Resolved;

/// Space-separated names of Node.js built-in modules, with the suggested replacement for each group.
const NODE_MODULES: [(&str, &str); 7] = [
    ("fs sqlite", "keep data in tables, and import a .json file for constants"),
    ("http https http2 net tls dgram dns", "use cx.fetch for requests to other servers"),
    ("crypto", "use the global crypto.randomUUID or crypto.getRandomValues, or a package such as @noble/hashes"),
    ("timers", "use a timer of the service"),
    ("buffer string_decoder url querystring", "use the globals Uint8Array, TextEncoder and URL"),
    ("test assert", "import { test, expect } from \"replicator/test\""),
    (
        "async_hooks child_process cluster events module os path perf_hooks process readline stream tty util v8 vm \
         worker_threads zlib",
        FOR_BROWSERS,
    ),
];
const FOR_BROWSERS: &str = "use a package that also runs in browsers";

pub(crate) fn explain_missing(resolved: &Resolved, specifier: &str, importer: &Path) -> String {
    let folder = importer.parent().unwrap_or(importer);
    let has_file = |ending: &str| folder.join(format!("{}{ending}", specifier.trim_end_matches(".js"))).is_file();
    let slash = specifier.match_indices('/').nth(usize::from(specifier.starts_with('@')));
    let name = &specifier[..slash.map_or(specifier.len(), |(at, _)| at)];
    let bare = name.strip_prefix("node:");
    let of_node = NODE_MODULES.iter().find(|(names, _)| names.split(' ').any(|one| one == bare.unwrap_or(name)));
    if matches!(resolved, Resolved::MissingAlias) {
        format!("the \"paths\" of tsconfig.json lead to no file for {specifier}")
    } else if has_file(".d.ts") {
        format!("{specifier} only declares types; write `import type`, and move values and enums into a .ts file")
    } else if matches!(name, "." | ".." | "") {
        format!("there is no file {specifier}; correct the path, which begins at the importing file")
    } else if specifier.starts_with('#') {
        format!("{specifier} isn't among the \"imports\" of package.json; add it there, or write a path")
    } else if specifier.starts_with("@/") || specifier.starts_with('~') {
        format!("{specifier} isn't among the \"paths\" of tsconfig.json; add it there, or write a path")
    } else if folder.ancestors().any(|above| above.join("node_modules").join(name).is_dir()) {
        format!("the package {name} has no file for {specifier} that runs without Node.js; see its package.json")
    } else if let Some(advice) = of_node.map(|(_, advice)| *advice).or_else(|| bare.map(|_| FOR_BROWSERS)) {
        format!("{specifier} is a part of Node.js, which a service doesn't have; {advice}")
    } else if name.contains(':') {
        format!("{specifier} is neither a file nor a package; install the package with npm, and import it by its name")
    } else if ["", ".ts", ".js", ".json"].into_iter().any(has_file) {
        format!("the package {name} isn't installed; for your own file, write ./{specifier}")
    } else {
        format!("the package {name} isn't installed; run `npm install {name}`")
    }
}
