//! Resolves imports to files, as bundlers for browsers do, and determines each file's compiler settings.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use oxc_resolver::{
    FileSystem as _, ModuleType, Resolution, ResolveContext, ResolveError, ResolveOptions, ResolverGeneric,
    SideEffects, TsConfig, TsconfigDiscovery,
};
use statemachine_wire::compiler::{Resolved, Settings};

use crate::host::{Files, escape, unescape};

/// Module resolvers for the different kinds of lookup.
pub(crate) struct Resolvers {
    /// Indexed by `[is_required][prefers_typescript]`: whether the import is a `require`, and whether `a.ts` takes
    /// precedence over `a.js`.
    by_use: [[ResolverGeneric<Files>; 2]; 2],
    /// Resolves without extension aliases or `browser` replacements.
    exact: ResolverGeneric<Files>,
    /// Finds only a tsconfig.json that lists the file, while `exact` falls back to the nearest one.
    strict: ResolverGeneric<Files>,
    /// The escaped path of the service's main file.
    main: Option<PathBuf>,
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

fn options(is_required: bool, prefers_typescript: bool) -> ResolveOptions {
    let alias = |(script, source): (&str, &str)| {
        let order = if prefers_typescript { [source, script] } else { [script, source] };
        (script.to_owned(), order.map(str::to_owned).into())
    };
    ResolveOptions {
        tsconfig: Some(TsconfigDiscovery::Auto),
        // Like a web worker, a service has the globals of browsers, but neither a document nor Node.js.
        condition_names: words(if is_required { "worker browser require" } else { "worker browser import" }),
        main_fields: words(if is_required { "browser main module" } else { "browser module main" }),
        alias_fields: vec![words("browser")],
        extensions: words(match prefers_typescript {
            true => ".ts .tsx .mts .js .mjs .cjs .json",
            false => ".js .mjs .cjs .json .ts .mts",
        }),
        extension_alias: [(".js", ".ts"), (".mjs", ".mts"), (".cjs", ".cts")].map(alias).into(),
        ..ResolveOptions::default()
    }
}

fn is_in_package(file: &Path) -> bool {
    file.iter().any(|part| part == "node_modules")
}

impl Resolvers {
    pub(crate) fn new(main: Option<PathBuf>) -> Self {
        let tsconfig = Some(TsconfigDiscovery::Auto);
        let exact = ResolverGeneric::new(ResolveOptions { tsconfig, module_type: true, ..ResolveOptions::default() });
        let both = |is_required| [false, true].map(|prefers| exact.clone_with_options(options(is_required, prefers)));
        let tsconfig = Some(TsconfigDiscovery::AutoStrict);
        let strict = ResolverGeneric::new(ResolveOptions { tsconfig, ..ResolveOptions::default() });
        let main = main.map(|main| escape(&main.to_string_lossy()).into());
        Self { by_use: [both(false), both(true)], exact, strict, main }
    }

    /// Returns the tsconfig.json that applies to the escaped path `file`. As in `tsc`, the main file's config applies
    /// to everything that the main file imports, except for tests and other projects, which have their own config.
    fn config(&self, file: &Path) -> Result<Option<Arc<TsConfig>>, ResolveError> {
        let Some(main) = self.main.as_ref().filter(|_| !is_in_package(file)) else {
            return self.exact.find_tsconfig(file);
        };
        // A config that doesn't list the main file still applies if it, or a file that it lists, is in the same
        // directory, because a listed file may import the main file.
        let is_beside = |config: &Arc<TsConfig>| {
            config.files.iter().flatten().chain([&config.path]).any(|one| one.parent() == main.parent())
        };
        let beside = self.exact.find_tsconfig(main)?.filter(is_beside);
        let of_main = self.strict.find_tsconfig(main)?.or(beside);
        let is_other_project = |own: &Arc<TsConfig>| {
            let is_package =
                !main.starts_with(own.directory()) && Files.metadata(&own.directory().join("package.json")).is_ok();
            let refers = |config: &Arc<TsConfig>| config.references_resolved.iter().any(|one| one.path == own.path);
            is_package || of_main.iter().all(refers) || file.to_string_lossy().ends_with(".test.ts")
        };
        Ok(self.strict.find_tsconfig(file).ok().flatten().filter(is_other_project).or(of_main))
    }

    pub(crate) fn resolve(&self, importer: &Path, specifier: &str, is_required: bool) -> Result<Resolved, String> {
        use ResolveError::{Ignored, MatchedAliasNotFound, NotFound, PackageImportNotDefined, PackagePathNotExported};

        let [for_packages, for_authors] = &self.by_use[usize::from(is_required)];
        let path = PathBuf::from(escape(&importer.to_string_lossy()));
        let (folder, config) = (path.parent().unwrap_or(&path), self.config(&path).map_err(|error| describe(&error))?);
        // Escaping makes a bundler suffix such as `?raw` fail to resolve, instead of being ignored.
        let specifier = &if specifier.starts_with('#') { specifier.to_owned() } else { escape(specifier) };
        let find = |resolver: &ResolverGeneric<Files>| {
            resolver.resolve_with_context(folder, specifier, config.as_deref(), &mut ResolveContext::default())
        };
        // In the author's code, `a.js` next to `a.ts` is stale build output. In a package, Node.js would run `a.js`.
        let own = (!is_in_package(importer)).then(|| find(for_authors));
        let own = own.filter(|found| !found.as_ref().is_ok_and(|found| is_in_package(found.path())));
        match own.unwrap_or_else(|| find(for_packages)) {
            Ok(found) => Ok(Resolved::File(unescape(found.path()))),
            Err(Ignored(_)) => Ok(Resolved::Empty),
            Err(NotFound(_)) if config.is_some_and(|config| is_alias(&config, specifier)) => Ok(Resolved::MissingAlias),
            Err(
                NotFound(_) | MatchedAliasNotFound(..) | PackageImportNotDefined(..) | PackagePathNotExported { .. },
            ) => Ok(Resolved::Missing),
            Err(error) => Err(describe(&error)),
        }
    }

    pub(crate) fn settings(&self, file: &Path) -> Result<Settings, String> {
        let path = escape(&file.to_string_lossy());
        let found = self.exact.resolve("/", &path).map_err(|error| describe(&error))?;
        let extension = path.rsplit('.').next().unwrap_or_default();
        let is_module_for_node = found.module_type() == Some(ModuleType::Module);
        let is_typescript = extension.ends_with("ts");
        let side_effects = found.package_json().and_then(|package| package.side_effects());
        let settings = Settings {
            is_typescript,
            is_in_package: is_in_package(file),
            is_common_js: (extension.len() == 3).then(|| extension.starts_with('c')),
            imports_like_node: is_module_for_node && extension != "ts",
            is_pure: matches!(side_effects, Some(SideEffects::Bool(false))),
            ..Settings::default()
        };
        let config = self.config(Path::new(&path)).map_err(|error| describe(&error))?;
        let Some(config) = config.filter(|_| is_typescript) else { return Ok(settings) };
        check_extends(&config)?;
        let options = &config.compiler_options;
        let files = config.extended_paths().iter().map(PathBuf::as_path).chain([config.path()]);
        Ok(Settings {
            imports_like_node: settings.imports_like_node || (is_module_for_node && is_for_node(&config)),
            assigns_fields: !options.use_define_for_class_fields.unwrap_or_else(|| self.target_has_fields(&config)),
            keeps_imports: options.verbatim_module_syntax.or(options.preserve_value_imports).unwrap_or_default(),
            has_legacy_decorators: options.experimental_decorators.unwrap_or_default(),
            wants_metadata: options.emit_decorator_metadata.unwrap_or_default(),
            config_files: files.map(unescape).collect(),
            ..settings
        })
    }

    /// Whether `target` is ES2022 or later. Before TypeScript 6, it defaults to ES5 unless `module` starts with `node`.
    fn target_has_fields(&self, config: &TsConfig) -> bool {
        if let Some(target) = &config.compiler_options.target {
            return target.get(2..).and_then(|year| year.parse::<u32>().ok()).is_none_or(|year| year >= 2022);
        }
        let major = |found: Resolution| found.package_json()?.version()?.split('.').next()?.parse::<u32>().ok();
        let installed = self.exact.resolve(config.directory(), "typescript/package.json").ok().and_then(major);
        is_for_node(config) || installed.is_none_or(|major| major >= 6)
    }
}

fn is_alias(config: &TsConfig, specifier: &str) -> bool {
    let fits = |alias: &String| match alias.split_once('*') {
        Some((start, end)) => !start.is_empty() && specifier.starts_with(start) && specifier.ends_with(end),
        None => alias == specifier,
    };
    config.compiler_options.paths.iter().any(|paths| paths.keys().any(fits))
}

/// Fails if a file in `extends` can't be loaded, because the options are then unknown. Ignores missing project
/// references, which don't affect options.
fn check_extends(config: &TsConfig) -> Result<(), String> {
    let is_reference = |error: &ResolveError| {
        let (ResolveError::TsconfigNotFound(path) | ResolveError::TsconfigLoadFailed { path, .. }) = error else {
            return false;
        };
        let mut references = config.references.iter().filter_map(|reference| reference.path.file_name());
        references.any(|name| path.ends_with(name) || path.ends_with(Path::new(name).join("tsconfig.json")))
    };
    let Some(problem) = config.diagnostics().iter().find(|problem| !is_reference(&problem.error)) else {
        return Ok(());
    };
    let (file, why) = (unescape(&problem.path), describe(&problem.error));
    Err(format!("{}: can't follow \"extends\": {why}. For a package, run `npm install`", file.display()))
}

fn is_for_node(config: &TsConfig) -> bool {
    config.compiler_options.module.as_ref().is_some_and(|module| module.to_ascii_lowercase().starts_with("node"))
}

fn describe(error: &ResolveError) -> String {
    match error {
        ResolveError::TsconfigLoadFailed { source, .. } => describe(source),
        ResolveError::Json(error) => format!("{} is invalid: {}", unescape(&error.path).display(), error.message),
        other => unescape(Path::new(&other.to_string())).display().to_string(),
    }
}
