//! Compiles the TypeScript of a web page, file by file. Browsers follow the imports themselves.
//!
//! `main.ts` gets a `main.js` beside it, or a `main.ts.js` if that name is taken. Imports and `<script src>` are changed
//! to these names.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};

use crate::{
    bundle::explain_missing,
    compiler::{
        Compilation,
        protocol::{Import, ImportKind, Resolved},
    },
    project::{read_text, relative_path},
};

#[derive(Debug, Default)]
pub struct PageScripts {
    /// The new and the changed files, by their paths in the page.
    pub files: BTreeMap<String, String>,
    /// Why files weren't compiled, if no HTML loads TypeScript. They may be the sources of another tool, or videos.
    pub warnings: Vec<String>,
}

struct Page<'a> {
    folder: &'a Path,
    /// The path below `folder` that browsers load for each file, by the file's real path.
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
    let is_html = |file: &&PathBuf| {
        file.extension().is_some_and(|end| end.to_ascii_lowercase().as_encoded_bytes().starts_with(b"htm"))
    };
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
    Ok(scripts)
}

fn served_path(file: &Path) -> PathBuf {
    if !is_typescript(file) {
        return file.to_owned();
    }
    let script = file.with_extension(if file.extension().is_some_and(|end| end == "mts") { "mjs" } else { "js" });
    if script.exists() { file.with_added_extension("js") } else { script }
}

impl Page<'_> {
    /// Returns the HTML with the addresses of the compiled scripts. None if it loads none.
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

    fn compile_script(&self, file: &Path, compilation: &mut Compilation<'_>) -> Result<String> {
        let (name, real) = (relative_path(file, self.folder.parent().unwrap_or(self.folder)), file.canonicalize()?);
        let mut source = compilation.read(&real)?;
        for Import { specifier, line, kind, .. } in &compilation.compile(&name, &source)?.imports {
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

/// Returns where the `src` of each `<script>` is, without its query.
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
