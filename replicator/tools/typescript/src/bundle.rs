//! Collects a file and its transitive imports as ES modules for the TypeScript engine.
//!
//! Files are not concatenated, so stack traces name the author's sources. Module names are relative, so a bundle
//! doesn't depend on the project's location.

mod common_js;
mod globals;
mod graph;
mod missing;
#[cfg(test)]
mod tests;
mod workflows;

use std::{collections::BTreeMap, path::Path};

use anyhow::{Result, bail};
use serde::Serialize;
use serde_json::{Value, json};
use statemachine_wire::compiler::{Import, ImportKind, Script};

pub(crate) use self::missing::explain_missing;
use self::{
    common_js::Facade,
    globals::Globals,
    graph::{File, Graph, is_json},
    workflows::Workflows,
};
use crate::compiler::Compilation;

/// The runtime modules that scripts can import, as `(import specifier, module name in the engine)`.
const BUILT_IN: [(&str, &str); 3] =
    [("replicator", INDEX), ("replicator/workflows", workflows::MODULE), (FOR_TESTS, "replicator:/test/index.js")];
const INDEX: &str = "replicator:/index.js";
const FOR_TESTS: &str = "replicator/test";
const NO_AT_MOST_ONCE: &str = "delete `atMostOnce`: a POST or PATCH is now repeated only if you give it an \
    `Idempotency-Key`. docs/changelog.md has the step, under \"Requests to other servers\"";

#[derive(Debug, Default)]
pub(crate) struct Bundle {
    /// Name of the bundle's entry module.
    pub(crate) main: String,
    modules: Vec<Module>,
    /// Generated ES modules that re-export CommonJS files, by module name.
    facades: BTreeMap<String, Facade>,
    /// The SQL statements in the author's files, each as JSON `{sql, rows, at}` for the engine's `finish` command.
    pub(crate) statements: Vec<Value>,
    /// `FILE:LINE` of the first import of `replicator/test`, if any.
    pub(crate) test_import: Option<String>,
    pub(crate) workflows: Workflows,
    pub(crate) globals: Globals,
    /// Maps `(NAME, MODULE)` to the `FILE:LINE` of the first import of that name, for error messages.
    imported: BTreeMap<(String, String), String>,
}

/// An ES module as sent to the TypeScript engine. Must match `Module` in the engine's `loader.rs`.
#[derive(Debug, Default, Serialize)]
struct Module {
    name: String,
    source: String,
    lines: Vec<(usize, usize)>,
    imports: BTreeMap<String, String>,
    script: Option<(String, Vec<(usize, usize)>)>,
}

impl Bundle {
    /// Bundles `file` and its imports. Modules are named by their paths relative to `folder`. Both paths must be
    /// canonical.
    pub(crate) fn collect(folder: &Path, file: &Path, compilation: Compilation<'_>) -> Result<Self> {
        let (files, mut bundle) = (Graph::collect(folder, file, compilation)?, Self::default());
        bundle.main = match files[0].script.is_common_js {
            true => bundle.facade(&files[0], false).0,
            false => files[0].name.clone(),
        };
        for file in files.iter().filter(|file| file.is_used) {
            bundle.add(file, &files)?;
        }
        bundle.globals = Globals::collect(&files);
        Ok(bundle)
    }

    /// Returns the commands that register the modules in the engine.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Value> {
        let facades = self.facades.iter().map(|(name, facade)| json!({ "module": facade.module(name) }));
        self.modules.iter().map(|module| json!({ "module": module })).chain(facades)
    }

    /// Rewrites the engine's "Could not find export" error to include the import's file and line. Returns `None` for
    /// other errors.
    pub(crate) fn locate_missing_export(&self, error: &str) -> Option<String> {
        let (name, module) = error.strip_prefix("SyntaxError: Could not find export '")?.split_once("' in module '")?;
        // QuickJS truncates long module names, so match by prefix.
        let start = (name.to_owned(), module.strip_suffix('\'')?.to_owned());
        let found = self.imported.range(start.clone()..).next();
        let ((_, module), place) =
            found.filter(|((found, module), _)| found == name && module.starts_with(&start.1))?;
        let shown = BUILT_IN.iter().find(|(_, known)| known == module).map_or(&**module, |(specifier, _)| specifier);
        Some(match name {
            "default" => {
                format!("{place}: {shown} has no default export; write `export default` there, or import names")
            }
            _ => format!("{place}: {shown} doesn't export {name}. If it is a type, write `type {name}`"),
        })
    }

    fn add(&mut self, file: &File, files: &[File]) -> Result<()> {
        let File { name, script, settings, .. } = file;
        if !settings.is_in_package {
            if let Some(line) = script.location_line {
                bail!("{name}:{line}: import.meta has no path or URL, as a service has no files; import JSON instead");
            }
            if let Some(line) = line_of_word(script, "atMostOnce") {
                bail!("{name}:{line}: {NO_AT_MOST_ONCE}");
            }
            let found = script.statements.iter();
            let at = |line| format!("{name}:{line}");
            self.statements.extend(found.map(|one| json!({ "sql": one.sql, "rows": one.rows, "at": at(one.line) })));
        }
        self.workflows.add(name, script);
        let (source, lines) = (script.code.clone(), script.lines.clone());
        let (mut module, mut required) =
            (Module { name: name.clone(), source, lines, ..Module::default() }, BTreeMap::new());
        for (index, import) in script.imports.iter().enumerate() {
            if import.specifier == FOR_TESTS {
                self.test_import.get_or_insert_with(|| format!("{name}:{}", import.line));
            }
            match file.targets.get(&index).map(|target| target.as_ref().map(|target| &files[*target])) {
                Some(target) if import.kind == ImportKind::Require => drop(required.insert(&*import.specifier, target)),
                Some(Ok(target)) => {
                    drop(module.imports.insert(import.specifier.clone(), self.link(file, import, target)))
                }
                Some(Err(_)) => {} // The engine's loader fails if this `import()` is ever called.
                None => {
                    let unused = script.code[import.range.clone()].bytes();
                    let blank: String = unused.map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect();
                    module.source.replace_range(import.range.clone(), &blank);
                }
            }
        }
        if script.is_common_js {
            common_js::wrap(&mut module, settings.is_typescript || settings.imports_like_node);
        }
        if script.is_common_js || !required.is_empty() {
            common_js::add_require(&mut module, &required);
        }
        self.modules.push(module);
        Ok(())
    }

    /// Records an import, and returns the module name that it resolves to: `target`'s own, or its facade's if `target`
    /// is CommonJS.
    fn link(&mut self, importer: &File, import: &Import, target: &File) -> String {
        for name in &import.names {
            let place = || format!("{}:{}", importer.name, import.line);
            self.imported.entry((name.clone(), target.name.clone())).or_insert_with(place);
        }
        if !target.script.is_common_js {
            return target.name.clone();
        }
        let (name, facade) = self.facade(target, importer.settings.imports_like_node || is_json(&target.path));
        facade.add(import, importer.settings.is_in_package);
        name
    }

    fn facade(&mut self, file: &File, is_like_node: bool) -> (String, &mut Facade) {
        let name = format!("{}?{}", file.name, if is_like_node { "node" } else { "import" });
        (name.clone(), self.facades.entry(name).or_insert_with(|| Facade::new(&file.name, is_like_node)))
    }
}

/// Returns the source line on which `word` first occurs in the compiled code, unless it is part of a longer name.
fn line_of_word(script: &Script, word: &str) -> Option<usize> {
    let (code, is_in_name) = (&script.code, |c: char| c.is_alphanumeric() || matches!(c, '_' | '$'));
    let is_whole = |at: &usize| !code[..*at].ends_with(is_in_name) && !code[at + word.len()..].starts_with(is_in_name);
    let at = code.match_indices(word).map(|(at, _)| at).find(is_whole)?;
    let mapped = script.lines.iter().take_while(|(offset, _)| *offset <= at).last();
    Some(mapped.map_or_else(|| 1 + code[..at].matches('\n').count(), |(_, line)| *line))
}
