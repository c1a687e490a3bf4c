//! Names the globals that a bundle needs and the engine lacks, so that the author needn't find them at run time.
//!
//! All code of the author counts. Packages are full of code that a service never runs, so a package's function counts
//! only if the author imports it, or if a function that counts calls it by name. The compiler has left out the uses
//! that are guarded, as by `typeof process`.
//!
//! An undefined global in the author's TypeScript fails the build. Anything else is a warning, because it may be in a
//! branch that is never taken, of code that the author can't change.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde::Deserialize;
use statemachine_wire::compiler::{ImportKind, Need};

use super::graph::File;
use crate::engine::Instance;

/// The names that `common_js::wrap` binds for a CommonJS file.
const COMMON_JS: [&str; 4] = ["exports", "global", "module", "require"];

/// The unguarded uses of globals in a bundle.
#[derive(Debug, Default)]
pub(crate) struct Globals(Vec<Use>);

#[derive(Debug)]
struct Use {
    name: String,
    /// The callee, if the global or its method is called.
    call: Option<String>,
    /// `FILE:LINE` of the use.
    place: String,
    /// For a use in a package, the author's import that leads to it, as `FILE:LINE: NAME of SPECIFIER`.
    import: Option<String>,
    is_in_own_typescript: bool,
}

/// Why a use would throw. Must match `Lack` in the runtime's `globals/missing.js`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Lack {
    /// False if the global exists, but the call throws.
    is_undefined: bool,
    message: String,
}

impl Globals {
    pub(super) fn collect(files: &[File]) -> Self {
        let mut globals = Self::default();
        for file in files.iter().filter(|file| file.is_used && !file.settings.is_in_package) {
            let graph = &file.script.call_graph;
            for need in graph.declarations.values().flatten().chain(graph.exports.values()) {
                match need {
                    Need::Import { specifier, name } => globals.follow(files, file, specifier, name),
                    _ => globals.add(file, need, None),
                }
            }
        }
        globals
    }

    /// Adds the uses in packages that `importer` reaches by importing `name` from `specifier`.
    fn follow(&mut self, files: &[File], importer: &File, specifier: &str, name: &str) {
        let Some(import) = importer.script.imports.iter().find(|import| import.specifier == specifier) else { return };
        let import = format!("{}:{}: {name} of {specifier}", importer.name, import.line);
        let mut pending = vec![(importer, Need::Import { specifier: specifier.to_owned(), name: name.to_owned() })];
        let mut seen = BTreeSet::new();
        while let Some((file, need)) = pending.pop() {
            if !seen.insert((&file.name, need.clone())) {
                continue;
            }
            match &need {
                Need::Global { .. } if file.settings.is_in_package => self.add(file, &need, Some(&import)),
                Need::Global { .. } => {}
                Need::Local(name) => {
                    let needs = file.script.call_graph.declarations.get(name).into_iter().flatten();
                    pending.extend(needs.rev().map(|need| (file, need.clone())));
                }
                Need::Import { specifier, name } => {
                    let Some(target) = find_target(files, file, specifier) else { continue };
                    if let Some(need) = target.script.call_graph.exports.get(name) {
                        pending.push((target, need.clone()));
                        continue;
                    }
                    for star in target.script.imports.iter().filter(|import| import.kind == ImportKind::ExportAll) {
                        pending.push((target, Need::Import { specifier: star.specifier.clone(), name: name.clone() }));
                    }
                }
            }
        }
    }

    fn add(&mut self, file: &File, need: &Need, import: Option<&String>) {
        let Need::Global { name, call, line } = need else { return };
        let has_require = || file.script.imports.iter().any(|import| import.kind == ImportKind::Require);
        if (file.script.is_common_js && COMMON_JS.contains(&&**name)) || (name == "require" && has_require()) {
            return;
        }
        self.0.push(Use {
            name: name.clone(),
            call: call.clone(),
            place: format!("{}:{line}", file.name),
            import: import.cloned(),
            is_in_own_typescript: file.settings.is_typescript && !file.settings.is_in_package,
        });
    }

    /// Returns a warning for each use that would throw. `instance` must have evaluated the bundle, so that the globals
    /// which the bundle defines itself count as present.
    ///
    /// # Errors
    /// If the author's TypeScript uses an undefined global.
    pub(crate) fn check(&self, instance: &mut Instance) -> Result<Vec<String>> {
        let asked = BTreeSet::from_iter(self.0.iter().map(|one| (&one.name, &one.call)));
        let lacks: Vec<Option<Lack>> = instance.call("$findLacks", &serde_json::to_string(&asked)?)?;
        let lacks = BTreeMap::from_iter(asked.into_iter().zip(lacks));
        let (mut errors, mut warnings, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        for Use { name, call, place, import, is_in_own_typescript } in &self.0 {
            let Some(Lack { is_undefined, message }) = &lacks[&(name, call)] else { continue };
            if !seen.insert((import.as_ref().unwrap_or(place), message)) {
                continue;
            }
            match import {
                Some(import) => warnings.push(format!("{import} may throw at {place}: {message}")),
                None if *is_undefined && *is_in_own_typescript => errors.push(format!("{place}: {message}")),
                None => warnings.push(format!("{place}: {message}")),
            }
        }
        ensure!(
            errors.is_empty(),
            "{}\nIf the service never runs that code, as in a file that it shares with its page, test the global with \
             `typeof` first",
            errors.join("\n")
        );
        Ok(warnings)
    }
}

/// Returns the file that `importer` gets for `specifier`, unless the bundler hasn't followed that import.
fn find_target<'a>(files: &'a [File], importer: &File, specifier: &str) -> Option<&'a File> {
    let mut targets = importer.targets.iter();
    let (_, target) = targets.find(|(index, _)| importer.script.imports[**index].specifier == specifier)?;
    Some(&files[*target.as_ref().ok()?])
}
