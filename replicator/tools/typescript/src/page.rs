//! Compiles the TypeScript of a web page, file by file. Browsers follow the imports themselves.
//!
//! `main.ts` is compiled to `main.js`, or to `main.ts.js` if that name is taken. Imports and `<script src>` are
//! rewritten to these names.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use statemachine_wire::compiler::{Import, ImportKind, Resolved};

use crate::{
    bundle::explain_missing,
    compiler::Compilation,
    project::{read_text, relative_path},
};

#[derive(Debug, Default)]
pub struct PageScripts {
    /// Contents of the compiled scripts and rewritten HTML files, by path within the page's directory.
    pub files: BTreeMap<String, String>,
    /// Warnings, which include compile errors if no HTML loads TypeScript: a `.ts` file may be another tool's input, or
    /// an MPEG video.
    pub warnings: Vec<String>,
}

struct Page<'a> {
    folder: &'a Path,
    /// Maps each file's canonical path to the path under `folder` at which it is served.
    served: BTreeMap<PathBuf, PathBuf>,
    has_import_map: bool,
}

pub(crate) fn is_typescript(file: &Path) -> bool {
    let name = file.to_string_lossy();
    let stem = name.strip_suffix(".ts").or_else(|| name.strip_suffix(".mts"));
    let is_for_tools = |stem: &str| [".d", ".test", ".spec", ".config"].iter().any(|end| stem.ends_with(end));
    stem.is_some_and(|stem| !is_for_tools(stem)) && !name.contains("node_modules/")
}

pub(crate) fn compile(folder: &Path, files: &[PathBuf], mut compilation: Compilation<'_>) -> Result<PageScripts> {
    let served = files.iter().map(|file| Ok((file.canonicalize()?, served_path(file)))).collect::<Result<_>>()?;
    let (mut page, mut scripts) = (Page { folder, served, has_import_map: false }, PageScripts::default());
    let mut loads_typescript = false;
    let is_html = |file: &&PathBuf| has_extension(file, &["html", "htm"]);
    for (file, html) in files.iter().filter(is_html).filter_map(|file| Some((file, read_text(file).ok()?))) {
        page.has_import_map |= html.contains("importmap");
        if let Some(html) = page.link_scripts(file, html) {
            loads_typescript = true;
            scripts.files.insert(relative_path(file, folder), html);
        }
    }
    for file in files.iter().filter(|file| is_typescript(file)) {
        match page.compile_script(file, &mut compilation) {
            Ok(code) => drop(scripts.files.insert(relative_path(&served_path(file), folder), code)),
            Err(error) if loads_typescript && read_text(file).is_ok() => return Err(error),
            Err(error) => scripts.warnings.push(format!("not compiled: {error:#}")),
        }
    }
    page.warn_of_addresses(files, &mut scripts);
    Ok(scripts)
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|found| extensions.iter().any(|one| found.eq_ignore_ascii_case(one)))
}

fn served_path(file: &Path) -> PathBuf {
    if !is_typescript(file) {
        return file.to_owned();
    }
    let script = file.with_extension(if file.extension().is_some_and(|end| end == "mts") { "mjs" } else { "js" });
    if script.exists() { file.with_added_extension("js") } else { script }
}

impl Page<'_> {
    /// Rewrites each `<script src>` in `html` that names TypeScript to the compiled script. Returns `None` if there is
    /// no such tag.
    fn link_scripts(&self, file: &Path, mut html: String) -> Option<String> {
        let mut loads_typescript = false;
        for range in script_paths(&html).into_iter().rev() {
            let address = &html[range.clone()];
            let path =
                address.strip_prefix('/').map_or_else(|| file.with_file_name(address), |path| self.folder.join(path));
            let source = if path.exists() { path } else { path.with_extension("ts") };
            if is_typescript(&source) && source.is_file() {
                let start = range.start + address.rfind('/').map_or(0, |slash| slash + 1);
                html.replace_range(start..range.end, served_path(&source).file_name()?.to_str()?);
                loads_typescript = true;
            }
        }
        loads_typescript.then_some(html)
    }

    fn name(&self, file: &Path) -> String {
        relative_path(file, self.folder.parent().unwrap_or(self.folder))
    }

    /// Returns the reason, if any, why a browser would fail to load `import`, which occurs in `text` and resolves to
    /// `target`.
    fn check_import(
        &self,
        import: &Import,
        text: &str,
        target: &Path,
        compilation: &mut Compilation<'_>,
    ) -> Result<Option<String>> {
        if !is_typescript(target) {
            let rest = text[import.range.clone()].rsplit(&import.specifier).next().unwrap_or_default();
            let is_loadable = has_extension(target, &["js", "mjs"]) || rest.contains("type");
            return Ok((!is_loadable)
                .then(|| "is no script; write `with { type: \"json\" }` for JSON, and <link> for styles".to_owned()));
        }
        let source = compilation.read(target)?;
        let name = self.name(&self.served[target].with_file_name(target.file_name().unwrap_or_default()));
        let script = compilation.compile(&name, &source)?;
        let is_certain = !import.is_whole && script.imports.iter().all(|one| one.kind != ImportKind::ExportAll);
        let missing = import.names.iter().find(|name| is_certain && !script.exports.contains(name));
        Ok(missing.map(|name| format!("doesn't export {name}. If it is a type, write `type {name}`")))
    }

    /// Warns about URLs of TypeScript files that aren't rewritten, such as in `new Worker(…)` or inline scripts.
    fn warn_of_addresses(&self, files: &[PathBuf], scripts: &mut PageScripts) {
        let sources = Vec::from_iter(files.iter().filter(|file| is_typescript(file)));
        for file in self.served.values().filter(|file| has_extension(file, &["html", "htm", "js", "mjs"])) {
            let text = scripts.files.get(&relative_path(file, self.folder)).cloned().or_else(|| read_text(file).ok());
            let words =
                text.iter().flat_map(|text| text.split(['"', '\'', '`', '/'])).filter(|word| word.ends_with("ts"));
            for source in words.filter_map(|word| sources.iter().find(|source| source.ends_with(word))) {
                let [file, source, script] = [file, *source, &served_path(source)].map(|path| self.name(path));
                scripts
                    .warnings
                    .push(format!("{file} names {source}, which browsers can't run; its script is {script}"));
            }
        }
    }

    fn compile_script(&self, file: &Path, compilation: &mut Compilation<'_>) -> Result<String> {
        let (name, real) = (self.name(file), file.canonicalize()?);
        let mut source = compilation.read(&real)?;
        for import @ Import { specifier, line, kind, .. } in &compilation.compile(&name, &source)?.imports {
            let from_root =
                specifier.strip_prefix('/').map(|path| std::path::absolute(self.folder.join(path))).transpose()?;
            let resolved =
                compilation.resolve(from_root.as_deref().and_then(Path::to_str).unwrap_or(specifier), &real, false)?;
            let is_relative = specifier.starts_with('.');
            match &resolved {
                _ if *kind == ImportKind::Require => {
                    bail!("{name}:{line}: browsers have no require; use `import … from`")
                }
                Resolved::File(target) if self.served.contains_key(target) => {
                    if let Some(why) = self.check_import(import, &source.text, target, compilation)? {
                        bail!("{name}:{line}: {specifier} {why}");
                    }
                    let path = relative_path(&self.served[target], file.parent().unwrap_or(file));
                    source
                        .specifiers
                        .insert(specifier.clone(), format!("./{}", path.replace('%', "%25").replace('#', "%23")));
                }
                _ if from_root.is_some() || specifier.contains([':', '?']) || (self.has_import_map && !is_relative) => {
                }
                Resolved::File(_) if is_relative => {
                    bail!(
                        "{name}:{line}: {specifier} is outside the page's folder; move it there if everybody may read it"
                    );
                }
                Resolved::File(_) | Resolved::Empty | Resolved::Missing if !is_relative => {
                    bail!(
                        "{name}:{line}: {specifier} is no file of the page; a package needs an import map, or a bundler"
                    );
                }
                missing => bail!("{name}:{line}: {}", explain_missing(missing, specifier, &real)),
            }
        }
        Ok(compilation.compile(&name, &source)?.code.clone())
    }
}

/// Returns the byte range of each `<script>` tag's `src` value, without query or fragment.
fn script_paths(html: &str) -> Vec<Range<usize>> {
    let html = html.to_ascii_lowercase();
    let path_in = |start: usize| {
        let tag = &html[start..start + html[start..].find('>')?];
        let mut names = tag.match_indices("src").filter(|(at, _)| tag[..*at].ends_with(char::is_whitespace));
        let value = names.find_map(|(at, name)| tag[at + name.len()..].trim_start().strip_prefix('='))?.trim_start();
        let quote = value.chars().next().filter(|first| ['"', '\''].contains(first));
        let value = &value[usize::from(quote.is_some())..];
        let is_end = |next: char| {
            ['?', '#'].contains(&next) || quote.map_or_else(|| next.is_whitespace(), |quote| next == quote)
        };
        let start = start + tag.len() - value.len();
        Some(start..start + value.find(is_end).unwrap_or(value.len()))
    };
    html.match_indices("<script").filter_map(|(start, _)| path_in(start)).collect()
}
