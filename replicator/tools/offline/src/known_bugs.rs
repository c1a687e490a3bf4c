//! Detects modules built with releases of the SDK or the TypeScript engine that have known correctness bugs.
//!
//! Both libraries are compiled into the module, so only a rebuild fixes their bugs. A module names their versions in
//! its description, as in `sdk=0.7.0 typescript=0.7.0`. Modules from before 0.7 don't, and are recognised by their
//! exports and data.

use replicator_machine::description::word;
use wasmparser::{Parser, Payload};

/// Major, minor and patch number.
type Version = [u32; 3];

#[derive(Clone, Copy)]
enum Library {
    Sdk,
    TypeScript,
}

/// Each known bug, with the version that fixed it. `docs/releases.md` has the details.
const KNOWN_BUGS: [(Library, Version, &str); 8] = [
    (Library::TypeScript, [0, 7, 0], "a / -(b * c) may lose its parentheses"),
    (Library::TypeScript, [0, 7, 0], "negative bigints compare wrongly with numbers"),
    (Library::TypeScript, [0, 7, 0], "Intl lacks plurals and currencies, or writes noon as 0:30 pm"),
    (Library::TypeScript, [0, 6, 0], "closures in loops may share variables"),
    (Library::TypeScript, [0, 6, 0], "== is wrong for some long strings"),
    (Library::TypeScript, [0, 6, 0], "for await doesn't wait for its clean-up"),
    (Library::Sdk, [0, 6, 0], "random values in init and migrations are predictable"),
    (Library::Sdk, [0, 6, 0], "a user's text in a URL or header of a fetch may get a secret"),
];

/// A string literal that identifies modules built with the crate `service` before 0.6.
const SERVICE_TEXT: &[u8] = b" was used for another request";

/// The versions of the libraries in a module. None if the module doesn't have the library, or its version is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BuiltWith {
    sdk: Option<Version>,
    typescript: Option<Version>,
}

impl BuiltWith {
    /// Reads the library versions from a module's `description`, or else infers them from `file`, which may be a prefix
    /// of the wasm binary. Returns `None` if more of the file is needed. The export section, which precedes the code,
    /// usually suffices.
    #[must_use]
    pub fn recognise(description: &str, file: &[u8]) -> Option<Self> {
        if let Some(sdk) = word(description, "sdk") {
            return Some(Self { sdk: parse(sdk), typescript: word(description, "typescript").and_then(parse) });
        }
        let mut sections = Parser::new(0).parse_all(file).map_while(Result::ok);
        let exports = sections.find_map(|section| match section {
            Payload::ExportSection(exports) => Some(exports),
            _ => None,
        })?;
        let has = |name| exports.clone().into_iter().flatten().any(|export| export.name == name);
        // 0.5 also stands for the releases before it.
        let release = Some(if has("rsm_setup") { [0, 6, 0] } else { [0, 5, 0] });
        if has("engine_buffer") && has("engine_command") {
            return Some(Self { sdk: release, typescript: release });
        }
        if has("rsm_setup") || !has("rsm_interface") {
            return Some(Self::default());
        }
        let data = sections.find_map(|section| match section {
            Payload::DataSection(data) => Some(data),
            _ => None,
        })?;
        let mut texts = data.into_iter().flatten().flat_map(|segment| segment.data.windows(SERVICE_TEXT.len()));
        Some(Self { sdk: release.filter(|_| texts.any(|text| text == SERVICE_TEXT)), typescript: None })
    }

    /// Returns a message that recommends a rebuild and lists the bugs that it would fix, or `None` if no known bug
    /// applies.
    #[must_use]
    pub fn advice(self) -> Option<String> {
        let version = |library| match library {
            Library::Sdk => self.sdk,
            Library::TypeScript => self.typescript,
        };
        let bugs = KNOWN_BUGS.iter().filter(|(library, fixed, _)| version(*library).is_some_and(|used| used < *fixed));
        let bugs = bugs.map(|(.., bug)| *bug).collect::<Vec<_>>().join("; ");
        let library = if self.typescript.is_some() { "TypeScript engine" } else { "SDK" };
        (!bugs.is_empty()).then(|| {
            format!("rebuild the module with this release's {library}, because its own has known wrong results: {bugs}")
        })
    }
}

/// Parses `1.2.3`, and ignores a suffix such as `-rc.1`.
fn parse(version: &str) -> Option<Version> {
    let mut numbers = version.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module(exports: &str, data: &[u8]) -> Vec<u8> {
        let exports: String = exports.split(' ').map(|name| format!("(func (export {name:?}))")).collect();
        wat::parse_str(format!("(module (memory 1) {exports} (data \"{}\"))", data.escape_ascii())).unwrap()
    }

    fn bugs(description: &str, file: &[u8]) -> Vec<&'static str> {
        let advice = BuiltWith::recognise(description, file).unwrap().advice().unwrap_or_default();
        ["bigints", "closures", "random"].into_iter().filter(|bug| advice.contains(bug)).collect()
    }

    #[test]
    fn named_versions_need_no_file() {
        assert_eq!(bugs("sdk=0.6.1 typescript=0.6.1-rc.1", &[]), ["bigints"]);
        for version in [env!("CARGO_PKG_VERSION"), "0.10.0", "my-own"] {
            let built_with = BuiltWith::recognise(&format!("sdk={version} typescript={version}"), &[]);
            assert_eq!(built_with.unwrap().advice(), None, "{version}");
        }
    }

    #[test]
    fn earlier_modules_are_recognised_by_as_little_of_their_files_as_possible() {
        for (exports, data, needs_data, expected) in [
            ("engine_buffer engine_command rsm_setup", SERVICE_TEXT, false, &["bigints"][..]),
            ("engine_buffer engine_command", SERVICE_TEXT, false, &["bigints", "closures", "random"]),
            ("rsm_interface rsm_setup", SERVICE_TEXT, false, &[]),
            ("rsm_interface", SERVICE_TEXT, true, &["random"]),
            ("rsm_interface", b"engine_buffer engine_command", true, &[]),
            ("rsm_apply", b"by hand", false, &[]),
        ] {
            let file = module(exports, data);
            assert_eq!(bugs("app=a", &file), expected, "{exports}");
            assert_eq!(BuiltWith::recognise("app=a", &file[..file.len() - 1]).is_none(), needs_data, "{exports}");
            assert_eq!(BuiltWith::recognise("app=a", &file[..12]), None);
        }
    }
}
