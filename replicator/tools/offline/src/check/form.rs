//! Static checks of a module, which need no requests: imports, exports, limits and compilation.

use std::time::Instant;

use bytes::Bytes;
use replicator_machine::{
    Halt, Limits, LoadError, ModuleInfo, SharedModule,
    load::{self, FUNCTIONS_MAX, MODULE_BYTES_MAX},
    precompile,
};
use wasmparser::{Parser, Payload};

use super::{Finding, Report, join_some};

/// Maximum number of names that a report message lists.
const SHOWN: usize = 8;

/// Adds the results of the static checks to `report`. Returns the compiled module, or `None` if a cluster would reject
/// it.
pub(super) fn check(module: &Bytes, report: &mut Report) -> Option<SharedModule> {
    let found = ModuleNames::of(module);
    if let Some(found) = &found {
        imports(module, found, report);
        exports(found, report);
    }
    let is_reported = found.is_some_and(|found| !found.imports.is_empty() || !found.missing.is_empty());
    let began = Instant::now();
    let compiled = precompile(module);
    let took = began.elapsed();
    // `precompile` includes the slow `load::check`. It is repeated only after a failure, to find out which step failed.
    match compiled.as_ref().map_or_else(|_| load::check(module), |compiled| Ok(compiled.info().clone())) {
        Ok(info) => sizes(&info, report),
        Err(LoadError::Import { .. } | LoadError::MissingExport { .. }) if is_reported => {
            report.add("form", Finding::Warn, "the other checks of the format follow once these are fixed");
            return None;
        }
        Err(error) => {
            report.add("form", Finding::Refused, sentence(&error.to_string()));
            return None;
        }
    }
    match &compiled {
        Err(Halt::ModuleRefused(error)) => report.add("compile", Finding::Refused, sentence(&error.to_string())),
        // Compilation failed, but not through the module's fault.
        Err(halt) => report.add("compile", Finding::Refused, format!("could not be tried: {halt}")),
        Ok(compiled) => {
            let info = compiled.info().clone();
            report.compile_time = Some(took);
            let told = format!("checked, instrumented and compiled in {:.0} ms", took.as_secs_f64() * 1e3);
            report.add("compile", Finding::Ok, told);
            report.add("description", Finding::Ok, info.description.clone());
            report.info = Some(info);
        }
    }
    compiled.ok().filter(|_| !report.has(Finding::Refused))
}

/// Summary of a module's import and export sections.
#[derive(Default)]
struct ModuleNames {
    imports: Vec<String>,
    missing: Vec<&'static str>,
    exported: usize,
}

impl ModuleNames {
    /// Reads the names of a module's imports and exports. Returns `None` if `module` isn't parsable wasm.
    fn of(module: &Bytes) -> Option<Self> {
        let mut found = Self::default();
        let mut names = Vec::new();
        for payload in Parser::new(0).parse_all(module) {
            match payload {
                Ok(Payload::ImportSection(section)) => {
                    let imports = section.into_imports().filter_map(Result::ok);
                    found.imports.extend(imports.map(|import| format!("{}.{}", import.module, import.name)));
                }
                Ok(Payload::ExportSection(section)) => {
                    names.extend(section.into_iter().filter_map(Result::ok).map(|export| export.name));
                }
                Ok(_) => {}
                Err(_) => return None,
            }
        }
        found.exported = names.len();
        found.missing = load::required_exports().filter(|name| !names.contains(name)).collect();
        Some(found)
    }
}

fn imports(module: &[u8], found: &ModuleNames, report: &mut Report) {
    match crate::wasi::link(module) {
        Ok(_) if crate::wasi::is_linked(module) => report.add("imports", Finding::Ok, "none, with WASI linked in"),
        Ok(_) => report.add("imports", Finding::Ok, "none"),
        Err(error) => report.add("imports", Finding::Refused, format!("{error}{}", javascript_advice(&found.imports))),
    }
}

/// If `imports` include wasm-bindgen glue, returns advice on which crate likely pulls it in and how to remove it.
/// Otherwise returns an empty string.
fn javascript_advice(imports: &[String]) -> String {
    if !imports.iter().any(|import| import.contains("__wbindgen") || import.contains("__wbg_")) {
        return String::new();
    }
    const KNOWN: [(&str, &[&str]); 2] = [
        ("getrandom", &["getRandomValues", "randomFillSync", "crypto"]),
        ("chrono or time", &["getTimezoneOffset", "__wbg_now", "getTime", "__wbg_new0", "__wbg_new_0"]),
    ];
    let brings = |names: &[&str]| imports.iter().any(|import| names.iter().any(|name| import.contains(name)));
    let crates: Vec<&str> = KNOWN.iter().filter(|(_, names)| brings(names)).map(|(name, _)| *name).collect();
    let who = match &crates[..] {
        [] => "some crate".to_owned(),
        crates => format!("the crate {}", crates.join(", and ")),
    };
    format!(
        ". The names with `wbindgen` come with {who}: use it with `default-features = false`; `cargo tree --target wasm32-unknown-unknown -i \
         wasm-bindgen` says who wants it"
    )
}

fn exports(found: &ModuleNames, report: &mut Report) {
    match &found.missing[..] {
        [] => report.add("exports", Finding::Ok, format!("all that are needed, among {}", found.exported)),
        missing => report.add(
            "exports",
            Finding::Refused,
            format!(
                "{} missing; in Rust `statemachine::export!(YourMachine)` makes them, for other languages see docs/reference/guest-abi.md",
                join_some(missing, SHOWN)
            ),
        ),
    }
}

fn sizes(info: &ModuleInfo, report: &mut Report) {
    report.add("form", Finding::Ok, "a core module with no more features than are on, and no instruction that is off");
    let told = format!(
        "{} bytes of {MODULE_BYTES_MAX}, {} functions of {FUNCTIONS_MAX}, {} mutable globals, memory from {} pages on",
        info.bytes, info.functions, info.mutable_globals, info.memory_pages_min
    );
    match info.fits(&Limits::default()) {
        Ok(()) => report.add("limits", Finding::Ok, told),
        Err(error) => report.add("limits", Finding::Warn, format!("{told}; {error}")),
    }
}

/// Removes "the module" from the start of a message, because the report is about the module anyway.
fn sentence(text: &str) -> String {
    text.strip_prefix("the module ").unwrap_or(text).to_owned()
}
