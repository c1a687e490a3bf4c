//! Turns CommonJS into ES modules, the only kind that the engine links.
//!
//! A file becomes a *wrapper*, whose function `$load` runs the file once and returns its exports. So a file runs when it
//! is first required, as in Node.js. ES modules import a *facade*, which calls `$load` and exports the result by names.
//!
//! A facade must list its names before the file has run. Mostly the importers name them. If one takes all exports, as
//! `import *` does, the file runs once beforehand, in an instance that is then dropped.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use anyhow::Result;
use serde_json::{Value, json};

use super::{Bundle, Module, graph::File};
use crate::{
    compiler::protocol::{Import, ImportKind},
    engine::{Engine, Instance},
};

/// The line of generated code, which faults don't name.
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

/// Turns the module of a file into its wrapper. The file becomes a script, because a module is always strict.
pub(super) fn wrap(module: &mut Module, is_strict: bool) {
    let directive = if is_strict { "'use strict';" } else { "" };
    // The file begins in the first line, so that its lines keep their numbers.
    let head = format!("(global) => function (exports, require, module) {{{directive}");
    let mut code = mem::replace(&mut module.source, WRAPPER.to_owned());
    if code.starts_with("#!") {
        code.replace_range(..2, "//");
    }
    let lines = mem::replace(&mut module.lines, vec![(0, NO_LINE)]);
    let lines = lines.into_iter().map(|(offset, line)| (head.len() + offset, line)).collect();
    module.script = Some((format!("{head}{code}\n}}"), lines));
}

/// Appends the function `require`. `required` has the file for each specifier, or why there is none.
pub(super) fn add_require(module: &mut Module, required: &BTreeMap<&str, Result<&File, &String>>) {
    module.lines.push((module.source.len(), NO_LINE));
    let mut cases = String::new();
    for (number, (specifier, target)) in required.iter().enumerate() {
        let name = format!("$required{number}");
        let action = match target {
            Ok(file) if file.script.is_common_js => format!("return {name}.$load()"),
            // As in Node.js, so that code which was compiled from `import` finds the default export.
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
    /// Whether an importer takes all exports.
    is_whole: bool,
    names: BTreeSet<String>,
    /// The imported names that are an error if missing. Packages' imports aren't: bundlers give them `undefined`.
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

    /// Returns a module that can call `$load`.
    fn importer(&self, name: &str, source: &str) -> Module {
        Module {
            name: name.to_owned(),
            source: format!("import {{ $load }} from 'wrapper'; {source}"),
            lines: vec![(0, NO_LINE)],
            imports: [("wrapper".to_owned(), self.wrapper.clone())].into(),
            script: None,
        }
    }

    /// Runs the file, and returns the names of its exports.
    fn list_exports(&self, instance: &mut Instance, main: &str) -> Result<Vec<String>> {
        let source = "globalThis.$exports = () => {
          const all = $load();
          return JSON.stringify(Object(all) === all && !Array.isArray(all) ? Object.keys(all) : []);
        };";
        let module = self.importer(&format!("{}?list {}", self.wrapper, self.is_like_node), source);
        instance.command::<()>(&json!({ "module": module }))?;
        instance.command::<Value>(&json!({ "run": module.name }))?;
        instance.call("$exports", "").or_else(|_| {
            // The file may need a global that an earlier import sets. The main file needn't get further than that.
            let _ = instance.command::<Value>(&json!({ "run": main }));
            instance.call("$exports", "")
        })
    }
}

impl Bundle {
    /// Gives all of a file's exports to the facades that must have them.
    pub(crate) fn complete_facades(&mut self, engine: &Engine) -> Result<()> {
        if !self.facades.values().any(|facade| facade.is_whole) {
            return Ok(());
        }
        let mut instance = engine.start_runtime(true)?;
        instance.register(self)?;
        for facade in self.facades.values_mut().filter(|facade| facade.is_whole) {
            // A file that fails here fails again when it is imported, and that error has the importer's line.
            let names = facade.list_exports(&mut instance, &self.main).unwrap_or_default();
            facade.names.extend(names);
        }
        Ok(())
    }
}
