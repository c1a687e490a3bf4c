//! The JSON protocol between the host (`replicator module build`) and the compiler. Both sides include this file.

use std::{collections::BTreeMap, ops::Range, path::PathBuf};

use serde::{Deserialize, Serialize};

/// A request from the host to the compiler. Each response is a `Result`, whose error is a message for the author.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts a build and clears the cache, since files may have changed. `main` is `None` when building a web page.
    Begin { main: Option<PathBuf> },
    /// Resolves an import. The response is a [`Resolved`].
    Resolve { importer: PathBuf, specifier: String, is_required: bool },
    /// The response is the file's [`Settings`].
    Settings(PathBuf),
    /// The response is a [`Script`], or an error that begins with `LINE:`.
    Compile(Source),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Resolved {
    /// The file's real path.
    File(PathBuf),
    /// The package's `browser` field maps the import to an empty module.
    Empty,
    Missing,
    /// The import matches a `paths` alias in tsconfig.json, but the alias resolves to no file.
    MissingAlias,
}

/// Compiler settings for a file, derived from its path, its package.json and its tsconfig.json.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent options")]
pub(crate) struct Settings {
    pub(crate) is_typescript: bool,
    /// Whether the file is in `node_modules`.
    pub(crate) is_in_package: bool,
    /// True if the file extension requires CommonJS, false if it requires an ES module, `None` if the content decides.
    pub(crate) is_common_js: Option<bool>,
    /// Whether the default import of CommonJS is always `module.exports`, as in Node.js, in spite of `__esModule`.
    pub(crate) imports_like_node: bool,
    /// Whether package.json has `"sideEffects": false`.
    pub(crate) is_pure: bool,
    /// The opposite of `useDefineForClassFields`.
    pub(crate) assigns_fields: bool,
    /// tsconfig.json's `verbatimModuleSyntax`.
    pub(crate) keeps_imports: bool,
    /// tsconfig.json's `experimentalDecorators`.
    pub(crate) has_legacy_decorators: bool,
    /// tsconfig.json's `emitDecoratorMetadata`.
    pub(crate) wants_metadata: bool,
    /// The tsconfig.json, and the files that it extends.
    pub(crate) config_files: Vec<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) text: String,
    pub(crate) settings: Settings,
    /// Import specifiers to rewrite in a TypeScript file, from old to new.
    pub(crate) specifiers: BTreeMap<String, String>,
}

/// A compiled file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Script {
    pub(crate) code: String,
    /// Source map: `(byte offset in code, source line)` pairs, ascending. Empty if `code` has the source's line
    /// numbers.
    pub(crate) lines: Vec<(usize, usize)>,
    pub(crate) is_common_js: bool,
    /// Whether the file is JavaScript that has nothing but `export … from`.
    pub(crate) is_barrel: bool,
    pub(crate) imports: Vec<Import>,
    /// The names that an ES module exports, without those of `export *`.
    pub(crate) exports: Vec<String>,
    /// Line of the first use of `import.meta.url`, `.dirname` or `.filename`.
    pub(crate) location_line: Option<usize>,
    /// Name and line of each call to `fetch` or `setTimeout`, which only workflows may use. Empty in `node_modules`.
    pub(crate) waiting_calls: Vec<(String, usize)>,
    /// The file's static SQL statements. Empty in `node_modules`.
    pub(crate) statements: Vec<Statement>,
    /// Clean-up code that a stopped workflow would skip. Empty in `node_modules`.
    pub(crate) finalizers: Vec<Finalizer>,
}

/// Clean-up code that a stopped workflow would skip, and that the author hasn't marked with `// harmless`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Finalizer {
    pub(crate) line: usize,
    /// `finally` or `using`.
    pub(crate) keyword: String,
    /// Source text of a function that performs the same clean-up.
    pub(crate) action: String,
}

/// An import whose specifier is a literal.
#[derive(Serialize, Deserialize)]
pub(crate) struct Import {
    pub(crate) specifier: String,
    pub(crate) line: usize,
    /// Byte range of the import declaration or call in the source.
    pub(crate) range: Range<usize>,
    pub(crate) kind: ImportKind,
    /// The names that the script takes from the module.
    pub(crate) names: Vec<String>,
    /// Whether all of the module's exports are accessible, as with `import * as name`.
    pub(crate) is_whole: bool,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ImportKind {
    /// `import … from`
    Declaration,
    /// `export {…} from` or `export * as name from`, with the exported names.
    Export(Vec<String>),
    /// `export * from`
    ExportAll,
    /// `import()`
    Call,
    Require,
}

/// An SQL statement whose full text is known at build time, with a `?` for each parameter.
#[derive(Serialize, Deserialize)]
pub(crate) struct Statement {
    pub(crate) sql: String,
    pub(crate) line: usize,
    pub(crate) rows: RowUse,
}

/// How a statement's result rows are read. Mirrors `RowUse` in the crate `service`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowUse {
    Unknown,
    AllColumns,
    /// Each field's name, and whether it is required.
    Fields(Vec<(String, bool)>),
}

/// A file system request from the compiler to the host. The response is a string, or absent on error.
#[derive(Serialize, Deserialize)]
pub(crate) enum FileRequest {
    Read,
    /// The response is `file` or `folder`. It can be `link` if `follows_links` is false.
    Kind {
        follows_links: bool,
    },
    RealPath,
}
