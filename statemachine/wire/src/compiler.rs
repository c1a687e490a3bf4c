//! The JSON protocol between the host (`replicator module build`) and the compiler for TypeScript.

use std::{collections::BTreeMap, ops::Range, path::PathBuf};

use serde::{Deserialize, Serialize};

/// A request from the host to the compiler. Each response is a `Result`, whose error is a message for the author.
#[derive(Serialize, Deserialize)]
pub enum Request {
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
pub enum Resolved {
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
pub struct Settings {
    pub is_typescript: bool,
    /// Whether the file is in `node_modules`.
    pub is_in_package: bool,
    /// True if the file extension requires CommonJS, false if it requires an ES module, `None` if the content decides.
    pub is_common_js: Option<bool>,
    /// Whether the default import of CommonJS is always `module.exports`, as in Node.js, in spite of `__esModule`.
    pub imports_like_node: bool,
    /// Whether package.json has `"sideEffects": false`.
    pub is_pure: bool,
    /// The opposite of `useDefineForClassFields`.
    pub assigns_fields: bool,
    /// tsconfig.json's `verbatimModuleSyntax`.
    pub keeps_imports: bool,
    /// tsconfig.json's `experimentalDecorators`.
    pub has_legacy_decorators: bool,
    /// tsconfig.json's `emitDecoratorMetadata`.
    pub wants_metadata: bool,
    /// The tsconfig.json, and the files that it extends.
    pub config_files: Vec<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub text: String,
    pub settings: Settings,
    /// Import specifiers to rewrite in a TypeScript file, from old to new.
    pub specifiers: BTreeMap<String, String>,
}

/// A compiled file.
#[derive(Default, Serialize, Deserialize)]
pub struct Script {
    pub code: String,
    /// Source map: `(byte offset in code, source line)` pairs, ascending. Empty if `code` has the source's line
    /// numbers.
    pub lines: Vec<(usize, usize)>,
    pub is_common_js: bool,
    /// Whether the file is JavaScript that has nothing but `export … from`.
    pub is_barrel: bool,
    pub imports: Vec<Import>,
    /// The names that an ES module exports, without those of `export *`.
    pub exports: Vec<String>,
    /// Line of the first use of `import.meta.url`, `.dirname` or `.filename`.
    pub location_line: Option<usize>,
    /// Empty for CommonJS in `node_modules`.
    pub call_graph: CallGraph,
    /// The file's static SQL statements. Empty in `node_modules`.
    pub statements: Vec<Statement>,
    /// Clean-up code that a stopped workflow would skip. Empty in `node_modules`.
    pub finalizers: Vec<Finalizer>,
    /// Line of each `cx.waitFor` without `always` in a `Promise.race`, `Promise.all` or the like. Empty in `node_modules`.
    pub raced_waits: Vec<usize>,
}

/// What each part of a file needs in order to run. Omits code that seems prepared for the absence of a global.
#[derive(Default, Serialize, Deserialize)]
pub struct CallGraph {
    /// The needs of each top-level name, including imported names. `default` stands for the value of `export default`,
    /// and the empty name for the statements that declare nothing.
    pub declarations: BTreeMap<String, Vec<Need>>,
    /// The declaration or import behind each exported name, without those of `export *`.
    pub exports: BTreeMap<String, Need>,
}

/// An edge of a [`CallGraph`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    /// A top-level name of the same file.
    Local(String),
    /// An export of another file.
    Import { specifier: String, name: String },
    /// A name that the file doesn't declare. If it or its method is called, `call` is the callee, as in `console.time`.
    Global { name: String, call: Option<String>, line: usize },
}

/// Clean-up code that a stopped workflow would skip, and that the author hasn't marked with `// harmless`.
#[derive(Serialize, Deserialize)]
pub struct Finalizer {
    pub line: usize,
    /// `finally` or `using`.
    pub keyword: String,
    /// Source text of a function that performs the same clean-up.
    pub action: String,
}

/// An import whose specifier is a literal.
#[derive(Serialize, Deserialize)]
pub struct Import {
    pub specifier: String,
    pub line: usize,
    /// Byte range of the import declaration or call in the source.
    pub range: Range<usize>,
    pub kind: ImportKind,
    /// The names that the script takes from the module.
    pub names: Vec<String>,
    /// Whether all of the module's exports are accessible, as with `import * as name`.
    pub is_whole: bool,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportKind {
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
pub struct Statement {
    pub sql: String,
    pub line: usize,
    pub rows: RowUse,
}

/// How a statement's result rows are read. Mirrors `RowUse` in the crate `service`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowUse {
    Unknown,
    AllColumns,
    /// Each field's name, and whether it is required.
    Fields(Vec<(String, bool)>),
}

/// A file system request from the compiler to the host. The response is a string, or absent on error.
#[derive(Serialize, Deserialize)]
pub enum FileRequest {
    Read,
    /// The response is `file` or `folder`. It can be `link` if `follows_links` is false.
    Kind {
        follows_links: bool,
    },
    RealPath,
}
