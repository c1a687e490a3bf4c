//! Finds the file that an import means, as bundlers for browsers do, and the settings that apply to a file.

use std::path::{Path, PathBuf};

use oxc_resolver::{
    ModuleType, Resolution, ResolveError, ResolveOptions, ResolverGeneric, SideEffects, TsConfig, TsconfigDiscovery,
};

use crate::{
    host::{Files, escape, unescape},
    protocol::{Resolved, Settings},
};

/// Resolvers with one cache.
pub(crate) struct Resolvers {
    /// By whether the importer requires, and by whether TypeScript wins over JavaScript of the same name.
    by_use: [[ResolverGeneric<Files>; 2]; 2],
    /// Replaces no file by another one.
    exact: ResolverGeneric<Files>,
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
    pub(crate) fn new() -> Self {
        let tsconfig = Some(TsconfigDiscovery::Auto);
        let exact = ResolverGeneric::new(ResolveOptions { tsconfig, module_type: true, ..ResolveOptions::default() });
        let both = |is_required| [false, true].map(|prefers| exact.clone_with_options(options(is_required, prefers)));
        Self { by_use: [both(false), both(true)], exact }
    }

    pub(crate) fn resolve(&self, importer: &Path, specifier: &str, is_required: bool) -> Result<Resolved, String> {
        use ResolveError::{Ignored, MatchedAliasNotFound, NotFound, PackageImportNotDefined, PackagePathNotExported};

        let [for_packages, for_authors] = &self.by_use[usize::from(is_required)];
        let path = escape(&importer.to_string_lossy());
        // So a bundler's suffix, such as `?raw`, leads to no file, instead of being ignored.
        let specifier = &if specifier.starts_with('#') { specifier.to_owned() } else { escape(specifier) };
        // Beside the author's TypeScript, JavaScript is an old result. In a package, it is what Node.js runs.
        let own = (!is_in_package(importer)).then(|| for_authors.resolve_file(&path, specifier));
        let own = own.filter(|found| !found.as_ref().is_ok_and(|found| is_in_package(found.path())));
        match own.unwrap_or_else(|| for_packages.resolve_file(&path, specifier)) {
            Ok(found) => Ok(Resolved::File(unescape(found.path()))),
            Err(Ignored(_)) => Ok(Resolved::Empty),
            Err(NotFound(_)) if self.is_alias(&path, specifier) => Ok(Resolved::MissingAlias),
            Err(
                NotFound(_) | MatchedAliasNotFound(..) | PackageImportNotDefined(..) | PackagePathNotExported { .. },
            ) => Ok(Resolved::Missing),
            Err(error) => Err(describe(&error)),
        }
    }

    fn is_alias(&self, importer: &str, specifier: &str) -> bool {
        let fits = |alias: &String| match alias.split_once('*') {
            Some((start, end)) => !start.is_empty() && specifier.starts_with(start) && specifier.ends_with(end),
            None => alias == specifier,
        };
        let config = self.exact.find_tsconfig(importer).ok().flatten();
        config.is_some_and(|config| config.compiler_options.paths.iter().any(|paths| paths.keys().any(fits)))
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
        let Some(config) = self.exact.find_tsconfig(&path).map_err(|error| describe(&error))? else {
            return Ok(settings);
        };
        if let Some(problem) = config.diagnostics().first() {
            return Err(format!("{}: {}", unescape(&problem.path).display(), describe(&problem.error)));
        }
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

    /// Whether the target is ES2022 or later. Its default is ES5 before TypeScript 6, unless `module` names Node.js.
    fn target_has_fields(&self, config: &TsConfig) -> bool {
        if let Some(target) = &config.compiler_options.target {
            return !target.get(2..).and_then(|year| year.parse::<u32>().ok()).is_some_and(|year| year < 2022);
        }
        let major = |found: Resolution| found.package_json()?.version()?.split('.').next()?.parse::<u32>().ok();
        let installed = self.exact.resolve(config.directory(), "typescript/package.json").ok().and_then(major);
        is_for_node(config) || installed.is_none_or(|major| major >= 6)
    }
}

fn is_for_node(config: &TsConfig) -> bool {
    config.compiler_options.module.as_ref().is_some_and(|module| module.to_ascii_lowercase().starts_with("node"))
}

fn describe(error: &ResolveError) -> String {
    match error {
        ResolveError::TsconfigLoadFailed { source, .. } => describe(source),
        ResolveError::Json(error) => format!("{} is invalid: {}", unescape(&error.path).display(), error.message),
        other => other.to_string(),
    }
}
