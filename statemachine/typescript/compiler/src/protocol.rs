//! What the program asks the compiler, and its answers. Both sides include this file, and exchange JSON.

use std::{collections::BTreeMap, ops::Range, path::PathBuf};

use serde::{Deserialize, Serialize};

/// Each answer is a `Result`, whose error is a message for the author.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Begins a build with an empty cache, since files may have changed. A page has no main file.
    Begin { main: Option<PathBuf> },
    /// Answered by a [`Resolved`].
    Resolve { importer: PathBuf, specifier: String, is_required: bool },
    /// Answered by a file's [`Settings`].
    Settings(PathBuf),
    /// Answered by a [`Script`]. An error begins with `LINE:`.
    Compile(Source),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Resolved {
    /// The file's real path.
    File(PathBuf),
    /// A package says that browsers get an empty module.
    Empty,
    Missing,
    /// The import fits an alias of tsconfig.json, which leads to no file.
    MissingAlias,
}

/// What a file's name, its package.json and its tsconfig.json say about it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent options")]
pub(crate) struct Settings {
    pub(crate) is_typescript: bool,
    /// Whether the file is in `node_modules`.
    pub(crate) is_in_package: bool,
    /// Whether the extension demands CommonJS or an ES module. None if the content decides.
    pub(crate) is_common_js: Option<bool>,
    /// Whether the default import of CommonJS is always `module.exports`, as in Node.js, in spite of `__esModule`.
    pub(crate) imports_like_node: bool,
    /// `"sideEffects": false`
    pub(crate) is_pure: bool,
    /// The opposite of `useDefineForClassFields`.
    pub(crate) assigns_fields: bool,
    /// `verbatimModuleSyntax`
    pub(crate) keeps_imports: bool,
    /// `experimentalDecorators`
    pub(crate) has_legacy_decorators: bool,
    /// `emitDecoratorMetadata`
    pub(crate) wants_metadata: bool,
    /// The tsconfig.json, and the files that it extends.
    pub(crate) config_files: Vec<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) text: String,
    pub(crate) settings: Settings,
    /// Replacements for the specifiers of TypeScript's imports.
    pub(crate) specifiers: BTreeMap<String, String>,
}

/// A compiled file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Script {
    pub(crate) code: String,
    /// From which byte of `code` on it stems from which line of the source. Empty if `code` has kept its lines.
    pub(crate) lines: Vec<(usize, usize)>,
    pub(crate) is_common_js: bool,
    /// Whether the file is JavaScript that has nothing but `export … from`.
    pub(crate) is_barrel: bool,
    pub(crate) imports: Vec<Import>,
    /// The names that an ES module exports, without those of `export *`.
    pub(crate) exports: Vec<String>,
    /// The line of a use of `import.meta` that asks for the place of the file.
    pub(crate) location_line: Option<usize>,
    /// The name and the line of each call of a global that only workflows have. Empty for files of packages.
    pub(crate) waiting_calls: Vec<(String, usize)>,
    /// Empty for files of packages.
    pub(crate) statements: Vec<Statement>,
    /// Empty for files of packages.
    pub(crate) finalizers: Vec<Finalizer>,
}

/// Code that a stopped workflow would skip, and that the author hasn't marked as harmless.
#[derive(Serialize, Deserialize)]
pub(crate) struct Finalizer {
    pub(crate) line: usize,
    /// `finally` or `using`.
    pub(crate) keyword: String,
    /// The source of a function that does the same.
    pub(crate) action: String,
}

/// An import whose specifier is a literal.
#[derive(Serialize, Deserialize)]
pub(crate) struct Import {
    pub(crate) specifier: String,
    pub(crate) line: usize,
    /// The bytes of the declaration or the call in the source.
    pub(crate) range: Range<usize>,
    pub(crate) kind: ImportKind,
    /// The names that the script takes from the module.
    pub(crate) names: Vec<String>,
    /// Whether the script gets all of the module's exports.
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

/// An SQL statement that is complete in the source. Its parameters are `?`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Statement {
    pub(crate) sql: String,
    pub(crate) line: usize,
    pub(crate) rows: RowUse,
}

/// The same as `RowUse` of the crate `service`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowUse {
    Unknown,
    AllColumns,
    /// Each field's name, and whether it is required.
    Fields(Vec<(String, bool)>),
}

/// What the compiler asks the program about a path. The answer is text, and is missing after an error.
#[derive(Serialize, Deserialize)]
pub(crate) enum FileRequest {
    Read,
    /// Answered by `file` or `folder`, or by `link` unless links are followed.
    Kind {
        follows_links: bool,
    },
    RealPath,
}
