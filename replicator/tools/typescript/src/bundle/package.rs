//! Reads what a `package.json` says about the files of its package.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, Visitor},
};

use super::resolve::{Syntax, find_file};
use crate::project::read_text;

/// The conditions that a service meets, besides `import` or `require`. Like a web worker, it has the globals of browsers,
/// but neither a document nor Node.js.
const CONDITIONS: [&str; 3] = ["worker", "browser", "default"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Package {
    #[serde(skip)]
    pub(super) folder: PathBuf,
    main: Option<Field>,
    module: Option<Field>,
    browser: Option<Field>,
    exports: Option<Field>,
    imports: Option<Field>,
}

/// What a package wants browsers to use instead of a file or a module.
pub(super) enum Replacement<'a> {
    Empty,
    Other { specifier: &'a str, folder: &'a Path },
}

/// A JSON value whose objects keep their order, on which the choice among conditions depends.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Field {
    Text(String),
    List(Vec<Self>),
    Object(#[serde(deserialize_with = "ordered")] Vec<(String, Self)>),
    Other(IgnoredAny),
}

impl Package {
    /// Reads the package in this folder. None if the folder has no `package.json`.
    pub(super) fn read(folder: &Path) -> Result<Option<Self>> {
        let file = folder.join("package.json");
        if !file.is_file() {
            return Ok(None);
        }
        let package = serde_json::from_str(&read_text(&file)?);
        let package = package.with_context(|| format!("{} is invalid", file.display()))?;
        Ok(Some(Self { folder: folder.to_owned(), ..package }))
    }

    /// Reads the package to which the files of this folder belong.
    pub(super) fn around(folder: &Path) -> Result<Option<Self>> {
        folder.ancestors().find_map(|above| Self::read(above).transpose()).transpose()
    }

    pub(super) const fn has_exports(&self) -> bool {
        self.exports.is_some()
    }

    /// Returns the target of an export, such as `.` or `./mini`.
    pub(super) fn export(&self, path: &str, syntax: Syntax) -> Option<String> {
        match self.exports.as_ref()? {
            Field::Object(paths) if paths.iter().any(|(key, _)| key.starts_with('.')) => look_up(paths, path, syntax),
            only => only.choose(syntax).filter(|_| path == ".")?.text().map(str::to_owned),
        }
    }

    /// Returns the target of a private import, such as `#crypto`.
    pub(super) fn import(&self, specifier: &str, syntax: Syntax) -> Option<String> {
        look_up(self.imports.as_ref()?.entries(), specifier, syntax)
    }

    /// Returns the candidates for the main file of a package without exports, the best one first.
    pub(super) fn main_files(&self, syntax: Syntax) -> impl Iterator<Item = &str> {
        let [first, second] = match syntax {
            Syntax::Import => [&self.module, &self.main],
            Syntax::Require => [&self.main, &self.module],
        };
        [&self.browser, first, second].into_iter().filter_map(|field| field.as_ref()?.text())
    }

    pub(super) fn replace_module(&self, specifier: &str) -> Option<Replacement<'_>> {
        self.replace(|key| key == specifier && !key.starts_with('.'))
    }

    /// `file` is a real path.
    pub(super) fn replace_file(&self, file: &Path) -> Option<Replacement<'_>> {
        let real = |key: &str| find_file(&self.folder.join(key))?.canonicalize().ok();
        self.replace(|key| key.contains('.') && real(key).is_some_and(|found| found == file))
    }

    fn replace(&self, is_meant: impl Fn(&str) -> bool) -> Option<Replacement<'_>> {
        let (_, target) = self.browser.as_ref()?.entries().iter().find(|(key, _)| is_meant(key))?;
        Some(
            target
                .text()
                .map_or(Replacement::Empty, |specifier| Replacement::Other { specifier, folder: &self.folder }),
        )
    }
}

/// Returns the target of the key that equals `path`, or else of the most specific key with a `*` that matches it.
fn look_up(entries: &[(String, Field)], path: &str, syntax: Syntax) -> Option<String> {
    let matches = entries.iter().filter_map(|(key, target)| match key.split_once('*') {
        Some((start, end)) => Some(((start.len(), end.len()), path.strip_prefix(start)?.strip_suffix(end)?, target)),
        None => (key == path).then_some(((usize::MAX, 0), "", target)),
    });
    let (_, matched, target) = matches.max_by_key(|(rank, ..)| *rank)?;
    Some(target.choose(syntax)?.text()?.replace('*', matched))
}

impl Field {
    fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    fn entries(&self) -> &[(String, Self)] {
        if let Self::Object(entries) = self { entries } else { &[] }
    }

    /// Returns the first target whose conditions a service meets.
    fn choose(&self, syntax: Syntax) -> Option<&Self> {
        let own = if syntax == Syntax::Import { "import" } else { "require" };
        match self {
            Self::List(targets) => targets.iter().find_map(|target| target.choose(syntax)),
            Self::Object(targets) => targets
                .iter()
                .filter(|(condition, _)| condition == own || CONDITIONS.contains(&condition.as_str()))
                .find_map(|(_, target)| target.choose(syntax)),
            Self::Text(_) | Self::Other(_) => Some(self),
        }
    }
}

fn ordered<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(String, Field)>, D::Error> {
    struct Entries;

    impl<'de> Visitor<'de> for Entries {
        type Value = Vec<(String, Field)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }

    deserializer.deserialize_map(Entries)
}
