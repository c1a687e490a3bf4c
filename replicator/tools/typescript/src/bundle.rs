//! Collects a file and all that it imports, as ES modules for the engine.
//!
//! Files stay separate and keep their lines, so stack traces name the author's source. No name contains a path above
//! the project, so a bundle is the same wherever the project is.

mod common_js;
mod package;
mod resolve;
mod row_use;
mod scan;
mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    iter,
    path::{Path, PathBuf},
};

use anyhow::{Result, anyhow, bail};
use serde::Serialize;
use serde_json::Value;

use self::{
    resolve::{Syntax, resolve},
    scan::Import,
    tokens::tokens,
};
use crate::project::read_text;

/// The modules of the runtime that scripts can import, and their names in the engine.
const BUILT_IN: [(&str, &str); 2] = [("replicator", "replicator:/index.js"), (FOR_TESTS, "replicator:/test/index.js")];
const FOR_TESTS: &str = "replicator/test";
/// Name of the module that stands for what a package leaves out in browsers.
const EMPTY: &str = "replicator:/empty.js";
const PACKAGES: &str = "node_modules/";

#[derive(Debug, Default)]
pub(crate) struct Bundle {
    /// Name of the module that the bundle was collected for.
    pub(crate) main: String,
    pub(crate) modules: Vec<Module>,
    /// The SQL statements in the author's files.
    pub(crate) statements: Vec<Statement>,
    /// The real paths of the author's files.
    pub(crate) sources: Vec<PathBuf>,
    /// File and line of an import of the library for tests.
    pub(crate) test_import: Option<String>,
    /// The first place at which each name is imported from each ES module: `(NAME, MODULE)` to `FILE:LINE`.
    imported: BTreeMap<(String, String), String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Module {
    name: String,
    source: String,
    /// The name of the module that each specifier in the source means.
    imports: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Statement {
    sql: String,
    /// `FILE:LINE`
    at: String,
    rows: row_use::RowUse,
}

/// The module that an import means.
#[derive(Debug, Clone)]
struct Target {
    name: String,
    is_common_js: bool,
}

/// Returns the JavaScript for a file's name and TypeScript.
type Strip<'a> = &'a mut dyn FnMut(&str, &str) -> Result<String>;

struct Collector<'a> {
    folder: &'a Path,
    strip: Strip<'a>,
    /// The files that were read, by their real paths.
    files: BTreeMap<PathBuf, Target>,
    /// The files whose imports haven't been followed yet, with their JavaScript.
    waiting: VecDeque<(PathBuf, String)>,
    /// The names that each file of CommonJS may export.
    exported: BTreeMap<String, BTreeSet<String>>,
    /// The files of CommonJS that ES modules import.
    facades: BTreeSet<String>,
    bundle: Bundle,
}

impl Bundle {
    /// Collects `file`. Files are named by their paths from `folder`. Both paths are real ones.
    pub(crate) fn collect(folder: &Path, file: &Path, strip: Strip<'_>) -> Result<Self> {
        let (files, waiting, exported, facades, bundle) = Default::default();
        let mut collector = Collector { folder, strip, files, waiting, exported, facades, bundle };
        let main = collector.read(file)?;
        collector.bundle.main = collector.name_for_import(main, &BTreeSet::new());
        while let Some((file, script)) = collector.waiting.pop_front() {
            collector.add(&file, &script)?;
        }
        let Collector { mut bundle, exported, facades, .. } = collector;
        bundle.modules.extend(facades.iter().map(|name| common_js::facade(name, &exported[name])));
        bundle.modules.push(common_js::wrapper(EMPTY.to_owned(), "", &BTreeMap::new()));
        Ok(bundle)
    }

    /// Rewords the engine's error for a name that a module doesn't export, as that doesn't say where the import is.
    pub(crate) fn locate_missing_export(&self, error: &str) -> Option<String> {
        let (name, module) = error.strip_prefix("SyntaxError: Could not find export '")?.split_once("' in module '")?;
        let module = module.strip_suffix('\'')?;
        let place = self.imported.get(&(name.to_owned(), module.to_owned()))?;
        let shown = BUILT_IN.iter().find(|(_, known)| *known == module).map_or(module, |(specifier, _)| specifier);
        Some(match name {
            "default" => {
                format!("{place}: {shown} has no default export; write `export default` there, or import names")
            }
            _ => format!("{place}: {shown} doesn't export {name}"),
        })
    }
}

impl Collector<'_> {
    /// Reads a file, unless it is known already.
    fn read(&mut self, file: &Path) -> Result<Target> {
        if let Some(target) = self.files.get(file) {
            return Ok(target.clone());
        }
        let mut name = name_of(file, self.folder);
        if self.files.values().any(|target| target.name == name) {
            name += &format!("?{}", self.files.len()); // Folders at two levels have a package of this name.
        }
        let (script, is_common_js) = match file.extension().and_then(|extension| extension.to_str()) {
            Some(extension @ ("ts" | "mts" | "cts")) => {
                let source = read_text(file)?;
                let script = (self.strip)(&name, &source)?;
                if let Some(line) = scan::namespace_with_values(&tokens(&source)) {
                    bail!("{name}:{line}: a namespace can have only types; move its values into a file of their own");
                }
                let is_common_js = extension == "cts" && !scan::has_module_syntax(&tokens(&script));
                (script, is_common_js)
            }
            Some("json") => {
                let text = read_text(file)?;
                serde_json::from_str::<Value>(&text).map_err(|error| anyhow!("{name}:{}: {error}", error.line()))?;
                (format!("module.exports = JSON.parse({});", Value::from(text)), true)
            }
            Some(extension @ ("js" | "mjs" | "cjs")) => {
                // Packages expect a bundler to replace this.
                let script = read_text(file)?.replace("process.env.NODE_ENV", "(\"production\")");
                let is_common_js = extension != "mjs" && !scan::has_module_syntax(&tokens(&script));
                (script, is_common_js)
            }
            _ => bail!("{name} can't be imported: a service consists of TypeScript without JSX, JavaScript and JSON"),
        };
        let target = Target { name, is_common_js };
        self.files.insert(file.to_owned(), target.clone());
        self.waiting.push_back((file.to_owned(), script));
        Ok(target)
    }

    /// Adds the module of a file that was read, and reads the files that it imports.
    fn add(&mut self, file: &Path, script: &str) -> Result<()> {
        let (Target { name, is_common_js }, tokens) = (self.files[file].clone(), tokens(script));
        if !name.contains(PACKAGES) {
            let statements = scan::statements(&tokens).into_iter();
            self.bundle.statements.extend(statements.map(|(line, sql, rows)| Statement {
                sql,
                rows,
                at: format!("{name}:{line}"),
            }));
            self.bundle.sources.push(file.to_owned());
        }
        let (mut imports, mut required) = (BTreeMap::new(), BTreeMap::new());
        for import in scan::imports(&tokens) {
            let place = format!("{name}:{}", import.line);
            if import.specifier == FOR_TESTS {
                self.bundle.test_import.get_or_insert_with(|| place.clone());
            }
            match import.syntax {
                Syntax::Require if is_common_js => {
                    let target = self.find(&import, file).map_err(|error| format!("{place}: {error:#}"));
                    required.insert(import.specifier, target);
                }
                Syntax::Require => {}
                Syntax::Import => match self.find(&import, file) {
                    Ok(target) => {
                        for used in &import.names {
                            let key = ((*used).to_owned(), target.name.clone());
                            self.bundle.imported.entry(key).or_insert_with(|| place.clone());
                        }
                        imports.insert(import.specifier.to_owned(), self.name_for_import(target, &import.names));
                    }
                    // A package may try to load what only Node.js has, and go on without it.
                    Err(_) if import.is_call && name.contains(PACKAGES) => {}
                    // An error in the imported file names its own place.
                    Err(error) if !error.is::<NotFound>() => return Err(error),
                    Err(error) => bail!("{place}: {error}"),
                },
            }
        }
        let mut module = match is_common_js {
            true => {
                let names = scan::properties(&tokens, "exports").into_iter().map(str::to_owned);
                self.exported.entry(name.clone()).or_default().extend(names);
                common_js::wrapper(name, script, &required)
            }
            false => Module { name, source: script.to_owned(), imports: BTreeMap::new() },
        };
        module.imports.extend(imports);
        self.bundle.modules.push(module);
        Ok(())
    }

    fn find(&mut self, import: &Import<'_>, importer: &Path) -> Result<Target> {
        if let Some((_, name)) = BUILT_IN.iter().find(|(specifier, _)| *specifier == import.specifier) {
            return Ok(Target { name: (*name).to_owned(), is_common_js: false });
        }
        let found =
            resolve(import.specifier, importer, import.syntax).map_err(|error| NotFound(format!("{error:#}")))?;
        found.map_or_else(|| Ok(Target { name: EMPTY.to_owned(), is_common_js: true }), |file| self.read(&file))
    }

    /// Returns the name of the module by which an ES module imports `names` of `target`.
    fn name_for_import(&mut self, target: Target, names: &BTreeSet<&str>) -> String {
        if !target.is_common_js {
            return target.name;
        }
        self.exported.entry(target.name.clone()).or_default().extend(names.iter().map(|name| (*name).to_owned()));
        let facade = common_js::facade_name(&target.name);
        self.facades.insert(target.name);
        facade
    }
}

/// Why an import means no file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotFound(String);

/// Returns a file's path from `folder`. For a file of a package, it begins at `node_modules`, wherever that is.
fn name_of(file: &Path, folder: &Path) -> String {
    let shared = iter::zip(file, folder).take_while(|(one, other)| one == other).count();
    let up = folder.iter().skip(shared).map(|_| "..".into());
    let name = up.chain(file.iter().skip(shared).map(|part| part.to_string_lossy())).collect::<Vec<_>>().join("/");
    name[name.find(PACKAGES).unwrap_or_default()..].to_owned()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn collect(files: &[(&str, &str)]) -> Result<Bundle> {
        let folder = tempfile::tempdir()?;
        let root = folder.path().canonicalize()?;
        for (name, text) in files {
            fs::create_dir_all(root.join(name).parent().unwrap())?;
            fs::write(root.join(name), text)?;
        }
        Bundle::collect(&root.join("app"), &root.join("app/app.ts"), &mut |_, source| Ok(source.to_owned()))
    }

    #[test]
    fn names_do_not_depend_on_the_place_of_the_project() {
        let bundle = collect(&[
            ("app/app.ts", "import 'replicator'; import '../shared/a'; import { b } from 'old'"),
            ("shared/a.ts", "import '../app/app'\r\nsql`select 1`.one()"),
            ("node_modules/old/index.js", "sql`no`.run(); try { require('fs') } catch {}"),
        ])
        .unwrap();
        let names: Vec<&str> = bundle.modules.iter().map(|module| module.name.as_str()).collect();
        let old = "node_modules/old/index.js";
        assert_eq!(names, ["app.ts", "../shared/a.ts", old, &common_js::facade_name(old), EMPTY]);
        assert_eq!(bundle.modules[1].imports["../app/app"], "app.ts");
        assert_eq!(bundle.statements.iter().map(|one| &*one.at).collect::<Vec<_>>(), ["../shared/a.ts:2"]);
    }

    #[test]
    fn errors_name_file_and_line() {
        let error = |files: &[(&str, &str)]| collect(files).unwrap_err().to_string();
        let app = ("app/app.ts", "\nimport data from './data'");
        assert!(error(&[app]).starts_with("app.ts:2: there is no file ./data"));
        assert!(error(&[app, ("app/data.json", "{\n\n,}")]).starts_with("data.json:3: "));
        assert!(
            error(&[app, ("app/data.js", "import 'node:fs'")]).starts_with("data.js:1: node:fs is a part of Node.js")
        );
    }
}
