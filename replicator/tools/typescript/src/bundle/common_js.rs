//! Converts CommonJS files to ES modules, the only kind that the TypeScript engine links.
//!
//! Each file becomes a *wrapper* module, whose function `$load` evaluates the file once and returns its exports. So
//! evaluation is lazy, as in Node.js. ES modules import a *facade* module, which calls `$load` and re-exports the
//! result as named exports.
//!
//! A facade must declare its export names statically. Usually they are taken from the importers. For `import *` and the
//! like, the file is evaluated beforehand in a throwaway instance to list them.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use anyhow::Result;
use serde_json::{Value, json};
use statemachine_wire::compiler::{Import, ImportKind};

use super::{Bundle, Module, graph::File};
use crate::engine::{Engine, Instance};

/// Line number that marks generated code, which error locations omit.
const NO_LINE: usize = 0;

const WRAPPER: &str = "var $module;
export function $load() {
  if (!$module) {
    $module = { exports: {} };
    try {
      import.meta.script(globalThis).call($module.exports, $module.exports, require, $module);
    } catch (error) {
      $module = undefined;
      throw error;
    }
  }
  return $module.exports;
}";

/// Turns a CommonJS file's `module` into an ES wrapper that exports `$load`. The original code is compiled as a script,
/// because ES modules are always in strict mode.
pub(super) fn wrap(module: &mut Module, is_strict: bool) {
    let directive = if is_strict { "'use strict';" } else { "" };
    // Keep the prefix on the file's first line, so that line numbers don't shift.
    let head = format!("(global) => function (exports, require, module) {{{directive}");
    let mut code = mem::replace(&mut module.source, WRAPPER.to_owned());
    if code.starts_with("#!") {
        code.replace_range(..2, "//");
    }
    let lines = mem::replace(&mut module.lines, vec![(0, NO_LINE)]);
    let lines = lines.into_iter().map(|(offset, line)| (head.len() + offset, line)).collect();
    module.script = Some((format!("{head}{code}\n}}"), lines));
}

/// Appends a generated `require` function to `module`. `required` maps each specifier to its file, or to the error
/// message to throw.
pub(super) fn add_require(module: &mut Module, required: &BTreeMap<&str, Result<&File, &String>>) {
    module.lines.push((module.source.len(), NO_LINE));
    let mut cases = String::new();
    for (number, (specifier, target)) in required.iter().enumerate() {
        let name = format!("$required{number}");
        let action = match target {
            Ok(file) if file.script.is_common_js => format!("return {name}.$load()"),
            // Add `__esModule`, as Node.js does, so that a transpiled `import` finds the default export.
            Ok(file) if file.script.exports.iter().any(|export| export == "default") => {
                format!(
                    "return require.{name} ??= new Proxy({name}, {{ get: (all, key) => key === '__esModule' || all[key] }})"
                )
            }
            Ok(_) => format!("return {name}"),
            Err(reason) => format!(
                "throw Object.assign(new Error({}), {{ code: 'MODULE_NOT_FOUND' }})",
                Value::from(reason.as_str())
            ),
        };
        cases += &format!("case {}: {action}; ", Value::from(*specifier));
        if let Ok(file) = target {
            module.source += &format!("\nimport * as {name} from '{name}';");
            module.imports.insert(name, file.name.clone());
        }
    }
    module.source += &format!(
        "
function require(specifier) {{
  switch (specifier) {{ {cases}}}
  throw new Error(`can't require ${{specifier}}: only names that stand in the source are bundled`);
}}"
    );
}

#[derive(Debug, Default)]
pub(super) struct Facade {
    wrapper: String,
    /// Whether the default export is `module.exports` even if that has `__esModule`.
    is_like_node: bool,
    /// True if an importer needs all exports, as with `import *`.
    is_whole: bool,
    names: BTreeSet<String>,
    /// Imported names whose absence is an error. Excludes imports made by npm packages, which get `undefined`, as with
    /// other bundlers.
    demanded: BTreeSet<String>,
}

impl Facade {
    pub(super) fn new(wrapper: &str, is_like_node: bool) -> Self {
        Self { wrapper: wrapper.to_owned(), is_like_node, ..Self::default() }
    }

    pub(super) fn add(&mut self, import: &Import, is_in_package: bool) {
        self.is_whole |= import.is_whole;
        self.names.extend(import.names.iter().cloned());
        if import.kind == ImportKind::Declaration && !import.is_whole && !is_in_package {
            self.demanded.extend(import.names.iter().cloned());
        }
    }

    pub(super) fn module(&self, name: &str) -> Module {
        let default = if self.is_like_node { "all" } else { "all?.__esModule && 'default' in all ? all.default : all" };
        let mut source = format!("const all = $load(); export default {default};\n");
        for (number, export) in self.names.iter().filter(|name| *name != "default").enumerate() {
            let (one, key) = (format!("$export{number}"), Value::from(export.as_str()));
            source += &format!("export {{ {one} as {key} }}; ");
            source += &if self.demanded.contains(export) {
                let missing = Value::from(format!("Could not find export '{export}' in module '{}'", self.wrapper));
                format!(
                    "var {one} = all?.[{key}]; if ({one} === undefined && !({key} in Object(all))) throw new SyntaxError({missing});\n"
                )
            } else {
                // As in Node.js, a getter that throws gives `undefined`.
                format!("try {{ var {one} = all[{key}]; }} catch {{}}\n")
            };
        }
        self.importer(name, &source)
    }

    /// Returns an ES module with the body `source`, preceded by an import of the wrapper's `$load`.
    fn importer(&self, name: &str, source: &str) -> Module {
        Module {
            name: name.to_owned(),
            source: format!("import {{ $load }} from 'wrapper'; {source}"),
            lines: vec![(0, NO_LINE)],
            imports: [("wrapper".to_owned(), self.wrapper.clone())].into(),
            script: None,
        }
    }

    /// Evaluates the CommonJS file in `instance`, and returns its export names.
    fn list_exports(&self, instance: &mut Instance, main: &str) -> Result<Vec<String>> {
        let source = "globalThis.$exports = () => {
          const all = $load();
          return JSON.stringify(Object(all) === all && !Array.isArray(all) ? Object.keys(all) : []);
        };";
        let module = self.importer(&format!("{}?list {}", self.wrapper, self.is_like_node), source);
        instance.command::<()>(&json!({ "module": module }))?;
        instance.command::<Value>(&json!({ "run": module.name }))?;
        instance.call("$exports", "").or_else(|_| {
            // The file may need a global that an earlier import sets, so evaluate `main` and retry. `main` may fail
            // after setting it.
            let _ = instance.command::<Value>(&json!({ "run": main }));
            instance.call("$exports", "")
        })
    }
}

impl Bundle {
    /// Fills in the export names of facades that are imported whole (`import *`), by evaluating their files in a
    /// throwaway instance.
    pub(crate) fn complete_facades(&mut self, engine: &Engine) -> Result<()> {
        if !self.facades.values().any(|facade| facade.is_whole) {
            return Ok(());
        }
        let mut instance = engine.start_runtime(true)?;
        instance.register(self)?;
        for facade in self.facades.values_mut().filter(|facade| facade.is_whole) {
            // Ignore errors: the real import fails again, and that error has the importer's line.
            let names = facade.list_exports(&mut instance, &self.main).unwrap_or_default();
            facade.names.extend(names);
        }
        Ok(())
    }
}
