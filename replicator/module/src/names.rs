//! Function names from a module's `name` custom section, to symbolize profiles and the stacks of calls that ran out of
//! fuel.

use std::{collections::HashMap, fmt};

use wasmparser::{KnownCustom, Name, Parser, Payload};

/// Maximum number of functions in a stack description.
const NAMED_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 120;
/// Prefixes of library functions. Stack descriptions omit them, unless no other function has a name.
const LIBRARIES: [&str; 5] = ["core::", "alloc::", "std::", "hashbrown::", "dlmalloc::"];

/// A module's function names, by function index.
#[derive(Default)]
pub struct FunctionNames(HashMap<u32, Box<str>>);

impl FunctionNames {
    /// Parses the name section of `wasm`. Keeps the names read before any malformed data.
    pub fn of(wasm: &[u8]) -> Self {
        let mut names = HashMap::new();
        for payload in Parser::new(0).parse_all(wasm).map_while(Result::ok) {
            let Payload::CustomSection(section) = payload else { continue };
            let KnownCustom::Name(parts) = section.as_known() else { continue };
            for part in parts.map_while(Result::ok) {
                let Name::Function(map) = part else { continue };
                names.extend(map.into_iter().map_while(Result::ok).map(|naming| (naming.index, naming.name.into())));
            }
        }
        Self(names)
    }

    /// Returns the demangled name of `function`, truncated to `NAME_CHARS_MAX` characters.
    pub fn get(&self, function: u32) -> Option<String> {
        self.0.get(&function).map(|name| readable(name))
    }

    /// Formats `stack` (innermost function first) as `in f, called by g`. Returns `None` if no function has a name.
    pub fn describe(&self, stack: &[u32]) -> Option<String> {
        let names = stack.iter().filter_map(|function| self.get(*function));
        let is_library = |name: &String| LIBRARIES.iter().any(|start| name.trim_start_matches('<').starts_with(start));
        let (library, own): (Vec<String>, Vec<String>) = names.partition(is_library);
        let mut named = if own.is_empty() { library } else { own };
        named.dedup();
        named.truncate(NAMED_MAX);
        (!named.is_empty()).then(|| format!("in {}", named.join(", called by ")))
    }
}

fn readable(name: &str) -> String {
    format!("{:#}", rustc_demangle::demangle(name)).chars().take(NAME_CHARS_MAX).collect()
}

impl fmt::Debug for FunctionNames {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} names", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_is_described_by_the_authors_innermost_functions() {
        let module = "(module (func $_ZN4core4sort17h0123456789abcdefE) (func $_ZN4shop4rank17h0123456789abcdefE)
            (func) (func $main))";
        let names = FunctionNames::of(&wat::parse_str(module).unwrap());
        assert_eq!(names.describe(&[0, 1, 1, 2, 3]).as_deref(), Some("in shop::rank, called by main"));
        assert_eq!(names.describe(&[0, 2]).as_deref(), Some("in core::sort"));
        assert_eq!(names.describe(&[2, 9]), None);
    }
}
