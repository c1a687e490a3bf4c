//! Lists the migrations in a folder, as goose, dbmate, golang-migrate, sqlx, Flyway, Prisma, Drizzle and Diesel name them.
//!
//! An unrecognised file that may be a migration is an error, because skipping it would silently produce a different
//! schema.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Suffixes of files that are never migrations: notes, configuration, and editor or tool leftovers.
const IGNORED: [&str; 11] = [".md", ".toml", ".lock", ".sum", ".conf", ".bak", ".orig", ".swp", "~", "#", "thumbs.db"];
/// Suffixes of files that are ignored unless their names begin with a version number.
const IGNORED_WITHOUT_NUMBER: [&str; 9] = [".txt", ".json", ".go", ".rs", ".js", ".ts", ".ini", "readme", "license"];
/// The file in which Drizzle lists its migrations.
const JOURNAL: &str = "meta/_journal.json";

#[derive(Debug)]
pub struct MigrationFile {
    /// Identifies the migration in a database: its version number, or a hash of a multi-part version such as `V1.2`.
    pub number: u64,
    /// The path within the folder.
    pub name: String,
    pub path: PathBuf,
}

/// Returns the migrations in the order in which they run.
pub fn list(folder: &Path) -> Result<Vec<MigrationFile>, String> {
    let mut found = Vec::new();
    for entry in names(folder)? {
        let name = match folder.join(&entry).is_dir() {
            true if entry == "meta" => continue, // Drizzle's journal and snapshots.
            true => format!("{entry}/{}", file_in(&folder.join(&entry), &entry)?),
            false if is_ignored(&entry) => continue,
            false if entry.to_ascii_lowercase().ends_with(".sql") => entry,
            false => {
                return Err(format!("{entry} isn't understood: a migration is SQL, in a file such as 001_orders.sql"));
            }
        };
        let unnumbered = || format!("the migration {name} needs a number, as in 001_orders.sql");
        found.push((version(&name).ok_or_else(unnumbered)?, name));
    }
    // Cloudflare D1 numbers its files like 0007_a.sql, but identifies them by name, so two branches may add the same
    // number. Break such ties by appending the name to the version.
    let prefixes = Vec::from_iter(found.iter().filter_map(|(_, name)| Some(name.split_once('_')?.0.to_owned())));
    for (version, name) in &mut found {
        let prefix = format!("{:04}", version[0]);
        if prefix.len() == 4
            && name.starts_with(&format!("{prefix}_"))
            && prefixes.iter().filter(|it| **it == prefix).count() > 1
        {
            version.extend(name.bytes().map(i64::from));
        }
    }
    found.sort();
    check_journal(folder, &Vec::from_iter(found.iter().map(|(_, name)| name.as_str())))?;
    if let Some([(_, one), (_, other)]) = found.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(format!("the migrations {one} and {other} have the same number"));
    }
    let file = |(version, name): (Vec<i64>, String)| MigrationFile {
        number: number(&version),
        path: folder.join(&name),
        name,
    };
    Ok(found.into_iter().map(file).collect())
}

/// Fails if Drizzle's journal exists and doesn't list exactly `files`, in this order.
fn check_journal(folder: &Path, files: &[&str]) -> Result<(), String> {
    let Ok(journal) = fs::read_to_string(folder.join(JOURNAL)) else { return Ok(()) };
    let tags = journal.split("\"tag\"").skip(1).filter_map(|rest| rest.split('"').nth(1));
    let listed = Vec::from_iter(tags.map(|tag| format!("{tag}.sql")));
    if listed.is_empty() {
        return Ok(()); // Drizzle hasn't made these files.
    }
    if let Some(missing) = listed.iter().find(|name| !files.contains(&name.as_str())) {
        return Err(format!("{JOURNAL} names the migration {missing}, which is missing"));
    }
    if let Some(file) = files.iter().find(|file| listed.iter().all(|name| name != *file)) {
        return Err(format!("{JOURNAL} lacks {file}: remove that file, or the journal if you no longer use Drizzle"));
    }
    if listed.len() > files.len() {
        return Err(format!("{JOURNAL} names a migration twice"));
    }
    match files.iter().zip(&listed).find(|(file, name)| *file != name) {
        Some((file, name)) => Err(format!("{JOURNAL} has {name} before {file}: number the files in its order")),
        None => Ok(()),
    }
}

/// Lists a folder without its hidden files.
fn names(folder: &Path) -> Result<Vec<String>, String> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries =
        entries.map_err(|error| format!("can't read the folder of migrations {}: {error}", folder.display()))?;
    let names = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.filter(|name| !name.starts_with('.')).collect())
}

/// Returns the SQL file of a migration that is a folder: `migration.sql` or `up.sql`.
fn file_in(folder: &Path, name: &str) -> Result<String, String> {
    match &Vec::from_iter(names(folder)?.into_iter().filter(|file| !is_ignored(file)))[..] {
        [file] if ["migration.sql", "up.sql"].iter().any(|known| file.eq_ignore_ascii_case(known)) => Ok(file.clone()),
        _ => {
            Err(format!("the folder {name} isn't understood: a migration's folder has either migration.sql or up.sql"))
        }
    }
}

fn is_ignored(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| lower.ends_with(ending));
    let is_undo = lower.strip_prefix('u').is_some_and(|rest| version(&format!("v{rest}")).is_some());
    let goes_back = lower == "down.sql" || ends_with(&[".down.sql"]) || is_undo;
    goes_back || ends_with(&IGNORED) || (ends_with(&IGNORED_WITHOUT_NUMBER) && version(name).is_none())
}

/// Parses the version from a migration's name, without trailing zero parts: `V1.2.0__a.sql` gives `[1, 2]`.
fn version(name: &str) -> Option<Vec<i64>> {
    let digits = |text: &str| text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    let shape: String = name.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    let mut parts: Vec<i64> = if let Some(description) = name.strip_prefix("R__") {
        // Flyway's repeatable migrations run last, in the order of their names.
        [i64::MAX].into_iter().chain(description.rsplit_once('.')?.0.bytes().map(i64::from)).collect()
    } else if let Some(rest) = name.strip_prefix(['V', 'v']) {
        rest.split_once("__")
            .or_else(|| rest.rsplit_once('.'))?
            .0
            .split(['.', '_'])
            .map(digits)
            .collect::<Option<_>>()?
    } else if shape.starts_with("0000-00-00") {
        // Diesel writes the date, the time, and perhaps a counter.
        let all = format!("{:0<18}", name[..shape.find(|c| c != '0' && c != '-')?].replace('-', ""));
        vec![digits(&all[..14])?, digits(&all[14..])?]
    } else {
        vec![digits(name.split(['_', '-', '.', ' ', '/']).next()?)?]
    };
    parts.truncate(parts.iter().rposition(|part| *part != 0).unwrap_or(0) + 1);
    Some(parts)
}

/// Maps a version to a [`MigrationFile::number`]. Databases store the result, so this function must never change.
fn number(version: &[i64]) -> u64 {
    if let [only] = version {
        return *only as u64;
    }
    let bytes = version.iter().flat_map(|part| part.to_le_bytes());
    let fnv =
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    fnv >> 2 | 1 << 62
}
