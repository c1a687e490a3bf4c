//! Finds and reads the files of a service: its main file, its migrations and its tests.

use std::{
    fs, iter,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use serde::Serialize;
use statemachine_wire::migration_files::{self, MigrationFile};

/// Default entry file of a service that is specified by its directory.
pub const MAIN_FILE: &str = "app.ts";
/// Directory, next to the main file, for the generated `.d.ts` files.
pub const TYPES_FOLDER: &str = "types";
const MIGRATIONS_FOLDER: &str = "migrations";
const TEST_ENDING: &str = ".test.ts";
/// Maximum size of a source file, equal to the size limit of a whole module.
const FILE_BYTES_MAX: u64 = replicator_machine::load::MODULE_BYTES_MAX as u64;

/// A service in TypeScript.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    /// Canonical path of the service's entry file.
    main_file: PathBuf,
}

#[derive(Debug, Serialize)]
pub(crate) struct Migration {
    number: u64,
    name: String,
    sql: String,
}

impl Project {
    /// Whether the path names a script, or a folder that has a [`MAIN_FILE`].
    #[must_use]
    pub fn is_at(path: &Path) -> bool {
        let is_script =
            path.extension().is_some_and(|found| ["ts", "mts", "js", "mjs"].iter().any(|one| found == *one));
        if path.is_dir() { path.join(MAIN_FILE).is_file() } else { is_script }
    }

    /// Finds a service by its main file or its folder.
    ///
    /// # Errors
    /// If there is none.
    pub fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        if !path.exists() {
            bail!("there is no {shown}; `replicator module new --typescript my-app` makes a service");
        }
        if !Self::is_at(path) {
            let problem = if path.is_dir() { format!("has no {MAIN_FILE}") } else { "isn't TypeScript".to_owned() };
            bail!(
                "{shown} {problem}; name the service's main file, or make one: replicator module new --typescript my-app"
            );
        }
        let file = if path.is_dir() { path.join(MAIN_FILE) } else { path.to_owned() };
        Ok(Self { main_file: file.canonicalize().with_context(|| format!("can't read {}", file.display()))? })
    }

    /// Finds the service under test: the nearest [`MAIN_FILE`] beside or above `tests`, or else `NAME.ts` for
    /// `NAME.test.ts`.
    ///
    /// # Errors
    /// If there is none.
    pub fn of_tests(tests: &Path) -> Result<Self> {
        let real = tests.canonicalize().with_context(|| format!("can't read {}", tests.display()))?;
        let name = real.file_name().unwrap_or_default().to_string_lossy();
        let namesake = name.strip_suffix(TEST_ENDING).map(|stem| real.with_file_name(format!("{stem}.ts")));
        let mut files = real.ancestors().skip(1).map(|folder| folder.join(MAIN_FILE)).chain(namesake);
        let file = files.find(|file| file.is_file());
        Self::open(&file.with_context(|| format!("there is no {MAIN_FILE} beside or above {}", tests.display()))?)
    }

    #[must_use]
    pub fn main_file(&self) -> &Path {
        &self.main_file
    }

    /// Returns the main file's directory. File paths in messages are relative to it.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.main_file.parent().expect("a file's real path has a folder")
    }

    /// Reads the migrations, in their order.
    pub(crate) fn migrations(&self) -> Result<Vec<Migration>> {
        let folder = self.folder().join(MIGRATIONS_FOLDER);
        let files =
            if folder.exists() { migration_files::list(&folder).map_err(anyhow::Error::msg)? } else { Vec::new() };
        let read = |MigrationFile { number, name, path }| Ok(Migration { number, name, sql: read_text(&path)? });
        files.into_iter().map(read).collect()
    }
}

/// Recursively finds `*.test.ts` files, skipping hidden files, symlinked directories, `node_modules`, `target` and
/// `web`.
///
/// # Errors
/// If a folder can't be read.
pub fn find_tests(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in list(folder)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(TEST_ENDING) {
            files.push(path);
        } else if path.is_dir() && !path.is_symlink() && !["node_modules", "target", "web"].contains(&&*name) {
            files.extend(find_tests(&path)?);
        }
    }
    Ok(files)
}

/// Lists a directory sorted by name, without hidden files.
fn list(folder: &Path) -> Result<Vec<PathBuf>> {
    let read = || fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>();
    let entries = read().with_context(|| format!("can't read {}", folder.display()))?;
    let shown = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut paths: Vec<PathBuf> = shown.map(fs::DirEntry::path).collect();
    paths.sort();
    Ok(paths)
}

/// Returns the path of `file` relative to `folder`, with `/` as separator.
pub(crate) fn relative_path(file: &Path, folder: &Path) -> String {
    let shared = iter::zip(file, folder).take_while(|(one, other)| one == other).count();
    let up = folder.iter().skip(shared).map(|_| "..".into());
    up.chain(file.iter().skip(shared).map(|part| part.to_string_lossy())).collect::<Vec<_>>().join("/")
}

/// Reads a text file. Converts CRLF to LF, so that builds don't depend on the author's OS.
pub(crate) fn read_text(file: &Path) -> Result<String> {
    let unreadable = || format!("can't read {}", file.display());
    if fs::metadata(file).with_context(unreadable)?.len() > FILE_BYTES_MAX {
        bail!(
            "{} has more than {} MiB, the limit of a module; put data into tables",
            file.display(),
            FILE_BYTES_MAX >> 20
        );
    }
    let bytes = fs::read(file).with_context(unreadable)?;
    let text = replicator_input::decode_as(&bytes, replicator_input::UTF_8);
    Ok(text.with_context(unreadable)?.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrations_are_read_in_utf8_and_utf16() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(MAIN_FILE), "").unwrap();
        let project = Project::open(folder.path()).unwrap();
        assert!(project.migrations().unwrap().is_empty());
        fs::create_dir(folder.path().join(MIGRATIONS_FOLDER)).unwrap();
        let write =
            |name: &str, text: &[u8]| fs::write(folder.path().join(MIGRATIONS_FOLDER).join(name), text).unwrap();
        write("10_later.SQL", &"\u{feff}ä\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        write("9_first.sql", "\u{feff}a".as_bytes());
        write("README.md", b"");
        write(".#9_first.sql", b"");
        let read: Vec<_> = project.migrations().unwrap().into_iter().map(|one| one.name + " " + &one.sql).collect();
        assert_eq!(read, ["9_first.sql a", "10_later.SQL ä\n"]);
    }

    /// Returns the migrations of a folder with these files.
    fn listed(files: &str) -> Result<Vec<MigrationFile>, String> {
        let folder = tempfile::tempdir().unwrap();
        let journal = r#"{"entries": [{"idx": 0, "tag": "0000_calm_otter"}]}"#; // Only the journal's content matters.
        for file in files.split(' ').map(|file| folder.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).and_then(|()| fs::write(file, journal)).unwrap();
        }
        migration_files::list(folder.path())
    }

    #[test]
    fn folder_of_drizzle_must_have_the_files_of_its_journal() {
        assert!(
            listed("0000_calm_otter.sql 0001_stale.sql meta/_journal.json").unwrap_err().contains("0001_stale.sql")
        );
        assert!(listed("meta/_journal.json").unwrap_err().contains("0000_calm_otter.sql, which is missing"));
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("meta")).unwrap();
        for file in ["1_a.sql", "2_b.sql", "meta/_journal.json"] {
            fs::write(folder.path().join(file), r#"[{"tag": "2_b"}, {"tag": "1_a"}]"#).unwrap();
        }
        assert!(migration_files::list(folder.path()).unwrap_err().contains("has 2_b.sql before 1_a.sql"));
    }

    #[test]
    fn folders_of_other_tools_are_read_in_their_order() {
        for (migrations, others) in [
            ("7.sql 010_a.up.sql 11-b.sql 20260101_c_d.SQL", "010_a.down.sql 7.sql~ embed.go README"),
            ("V1__a.sql V1.2__b.sql V1_10__c.sql V2.0__d.sql V10__e.sql R__a.sql R__b.sql", "U1__a.sql"),
            ("0_init/migration.sql 20240102120000_b/migration.sql", "migration_lock.toml 0_init/snapshot.json"),
            (
                "0_a/up.sql 2024-01-02-120000-0000_b/up.sql 2024-01-02-120000-0001_c/up.sql 2024-02-01-090000_d/up.sql",
                "0_a/down.sql",
            ),
            ("0001_a.sql 0002_b.sql 0002_c.sql 0003_d.sql", "README"),
            ("0000_calm_otter.sql", "meta/_journal.json meta/0000_snapshot.json"),
        ] {
            let names =
                Vec::from_iter(listed(&format!("{migrations} {others}")).unwrap().into_iter().map(|file| file.name));
            assert_eq!(names.join(" "), migrations);
        }
        let numbers = listed("001_a.sql V2.0__b.sql 2024-01-02-120000_c/up.sql").unwrap();
        assert_eq!(Vec::from_iter(numbers.iter().map(|file| file.number)), [1, 2, 20_240_102_120_000]);
    }

    #[test]
    fn file_that_may_be_a_migration_is_never_skipped() {
        for wrong in
            ["orders.sql", "v1_a.sql", "+1_a.sql", "2_a.go", "2_a.sql.txt", "V2__A.java", "old/1_a.sql", "2_a/down.sql"]
        {
            assert!(listed(wrong).unwrap_err().contains(wrong.split('/').next().unwrap()), "{wrong}");
        }
    }
}
