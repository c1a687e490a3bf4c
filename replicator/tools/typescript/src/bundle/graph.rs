//! Follows imports from the main file, and compiles each file that it reaches.
//!
//! A *barrel* is a file that only re-exports other files, such as the hundred locales of date-fns. If its package
//! declares no side effects, only the re-exports that are actually imported are followed (tree shaking).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Result, anyhow, bail};
use serde::de::IgnoredAny;
use serde_json::Value;
use statemachine_wire::compiler::{Import, ImportKind, Resolved, Script, Settings};

use super::{BUILT_IN, explain_missing};
use crate::{compiler::Compilation, project::relative_path};

/// Name of the empty module that replaces a file that a package excludes from browser builds.
const EMPTY: &str = "<empty>";
const PACKAGES: &str = "node_modules/";

#[derive(Default)]
pub(super) struct File {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) settings: Settings,
    pub(super) script: Arc<Script>,
    /// Whether the file becomes a module of the bundle.
    pub(super) is_used: bool,
    /// Maps the index of each followed import to its target's file index, or to the error that it throws at run time.
    pub(super) targets: BTreeMap<usize, Result<usize, String>>,
}

/// The part of a file that an importer depends on, for tree shaking.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Evaluation,
    Export(String),
    AllExports,
}

pub(super) struct Graph<'a> {
    folder: &'a Path,
    compilation: Compilation<'a>,
    files: Vec<File>,
    by_path: BTreeMap<PathBuf, usize>,
    /// Cache of resolved imports: `(importer's file index, import index)` to the target's file index.
    by_import: BTreeMap<(usize, usize), usize>,
    names: BTreeSet<String>,
}

impl<'a> Graph<'a> {
    /// Returns all files that were read, with `main` first.
    pub(super) fn collect(folder: &'a Path, main: &Path, compilation: Compilation<'a>) -> Result<Vec<File>> {
        let (files, by_path, by_import, names) = Default::default();
        let mut graph = Self { folder, compilation, files, by_path, by_import, names };
        let (mut waiting, mut met) = (VecDeque::from([(graph.read(main)?, Need::AllExports)]), BTreeSet::new());
        while let Some((file, need)) = waiting.pop_front() {
            let File { settings, script, .. } = &graph.files[file];
            let is_divisible = script.is_barrel && settings.is_pure && settings.is_in_package;
            let need = if is_divisible { need } else { Need::AllExports };
            if met.insert((file, need.clone())) {
                waiting.extend(graph.follow(file, &need)?);
            }
        }
        Ok(graph.files)
    }

    /// Resolves the imports of `file` that `need` depends on. Returns each target file with what is needed from it.
    fn follow(&mut self, file: usize, need: &Need) -> Result<Vec<(usize, Need)>> {
        self.files[file].is_used = !BUILT_IN.iter().any(|(_, name)| *name == self.files[file].name);
        let (script, mut needs) = (self.files[file].script.clone(), Vec::new());
        for (index, import) in script.imports.iter().enumerate() {
            let wanted = match (need, &import.kind) {
                (Need::AllExports, _) => needs_of(import),
                (Need::Export(name), ImportKind::Export(names)) if names.contains(name) => needs_of(import),
                (Need::Export(name), ImportKind::ExportAll) if self.may_export(file, index, name) => vec![need.clone()],
                _ => continue,
            };
            // Some unresolved imports fail only at run time, because a package may probe for a Node.js module and
            // continue without it.
            let Settings { is_in_package, is_typescript, .. } = self.files[file].settings;
            let may_fail = match import.kind {
                ImportKind::Require => !is_typescript || script.is_common_js,
                ImportKind::Call => is_in_package,
                _ => false,
            };
            let target = match self.find(file, index) {
                Err(error) if may_fail && (is_in_package || error.is::<NotFound>()) => Err(format!("{error:#}")),
                found => Ok(found?),
            };
            if let Ok(target) = target {
                needs.extend(wanted.into_iter().map(|need| (target, need)));
            }
            self.files[file].targets.insert(index, target);
        }
        Ok(needs)
    }

    /// Returns true unless the `export *` at index `import` of `file` is known not to re-export `name`.
    fn may_export(&mut self, file: usize, import: usize, name: &String) -> bool {
        let (mut waiting, mut seen) = (vec![(file, import)], BTreeSet::new());
        while let Some((file, import)) = waiting.pop() {
            let Ok(target) = self.find(file, import) else { return true };
            let File { script, settings, .. } = &self.files[target];
            if script.is_common_js || !settings.is_pure || script.exports.contains(name) {
                return true;
            }
            let stars = script.imports.iter().enumerate().filter(|(_, import)| import.kind == ImportKind::ExportAll);
            waiting.extend(stars.map(|(index, _)| (target, index)).filter(|star| seen.insert(*star)));
        }
        false
    }

    /// Resolves the import at index `import` of `file`, compiles the target if it is new, and returns the target's
    /// index.
    fn find(&mut self, file: usize, import: usize) -> Result<usize> {
        if let Some(known) = self.by_import.get(&(file, import)) {
            return Ok(*known);
        }
        let File { name, path, script, .. } = &self.files[file];
        let Import { specifier, line, kind, .. } = &script.imports[import];
        if let Some((_, name)) = BUILT_IN.iter().find(|(known, _)| known == specifier) {
            return Ok(self.add_unread(name));
        }
        let found = match self.compilation.resolve(specifier, path, *kind == ImportKind::Require) {
            Ok(Resolved::File(found)) if !is_importable(&found) => bail!(
                "{name}:{line}: {} can't be imported: a service consists of TypeScript without JSX, JavaScript and JSON",
                name_of(&found, self.folder)
            ),
            Ok(Resolved::File(found)) => self.read(&found)?,
            Ok(Resolved::Empty) => self.add_unread(EMPTY),
            Ok(missing) => bail!(NotFound(format!("{name}:{line}: {}", explain_missing(&missing, specifier, path)))),
            Err(error) => bail!("{name}:{line}: {error}"),
        };
        self.by_import.insert((file, import), found);
        Ok(found)
    }

    /// Adds a placeholder for a built-in or empty module, which has no source file. Returns its index.
    fn add_unread(&mut self, name: &str) -> usize {
        let script = Script { is_common_js: name == EMPTY, ..Script::default() }.into();
        let settings = Settings { is_in_package: true, ..Settings::default() };
        self.add(File { name: name.to_owned(), path: name.into(), script, settings, ..File::default() })
    }

    fn add(&mut self, file: File) -> usize {
        *self.by_path.entry(file.path.clone()).or_insert_with(|| {
            self.names.insert(file.name.clone());
            self.files.push(file);
            self.files.len() - 1
        })
    }

    /// Compiles the file at `path`, unless it is already in the graph. Returns its index.
    fn read(&mut self, path: &Path) -> Result<usize> {
        if let Some(known) = self.by_path.get(path) {
            return Ok(*known);
        }
        let mut name = name_of(path, self.folder);
        if self.names.contains(&name) {
            name += &format!("?{}", self.files.len()); // Two `node_modules` directories have this package.
        }
        let (script, settings) = if is_json(path) {
            let text = self.compilation.read_text(path)?;
            serde_json::from_str::<IgnoredAny>(&text).map_err(|error| anyhow!("{name}:{}: {error}", error.line()))?;
            let code = format!("module.exports = JSON.parse({});", Value::from(text));
            let settings = Settings { is_in_package: name.contains(PACKAGES), ..Settings::default() };
            (Script { code, is_common_js: true, ..Script::default() }.into(), settings)
        } else {
            let source = self.compilation.read(path)?;
            (self.compilation.compile(&name, &source)?, source.settings)
        };
        Ok(self.add(File { name, path: path.to_owned(), script, settings, ..File::default() }))
    }
}

/// An import that resolves to no file, with the message for the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotFound(String);

fn needs_of(import: &Import) -> Vec<Need> {
    match import.is_whole {
        true => vec![Need::AllExports],
        false => import.names.iter().cloned().map(Need::Export).chain([Need::Evaluation]).collect(),
    }
}

pub(super) fn is_json(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json")
}

fn is_importable(file: &Path) -> bool {
    let known = ["ts", "mts", "cts", "js", "mjs", "cjs", "json"];
    file.extension().is_some_and(|extension| known.iter().any(|one| extension == *one))
}

/// Returns the module name of `file`: its path relative to `folder`, or from the first `node_modules/` on for a
/// package's file.
fn name_of(file: &Path, folder: &Path) -> String {
    let name = relative_path(file, folder);
    name[name.find(PACKAGES).unwrap_or_default()..].to_owned()
}
