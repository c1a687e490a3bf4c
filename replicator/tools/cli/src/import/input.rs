//! Reads an input file of `import`, and detects its kind from its first bytes: `INSERT INTO` begins a dump, for
//! example.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read},
    path::Path,
};

use anyhow::Context as _;

use super::csv::CsvOptions;
use crate::export::{SQLITE_EXTENSIONS, has_extension};

/// The first bytes of each SQLite file.
const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The first bytes of the files of Excel and LibreOffice: of a ZIP archive, and of Excel's older format.
const SPREADSHEET_MAGICS: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];

pub(super) struct Input<'a> {
    pub(super) file: &'a Path,
    /// The file's name in messages: its path, or `standard input`.
    pub(super) name: String,
    /// The content of the file. None if it is a SQLite file.
    pub(super) bytes: Option<Vec<u8>>,
}

impl<'a> Input<'a> {
    pub(super) fn read(file: &'a Path) -> anyhow::Result<Self> {
        let name = if file == Path::new("-") { "standard input".to_owned() } else { file.display().to_string() };
        let unreadable = || format!("can't read {name}");
        let mut source: Box<dyn Read> = match file == Path::new("-") {
            true => Box::new(io::stdin()),
            false => Box::new(File::open(file).with_context(unreadable)?),
        };
        let mut bytes = Vec::new();
        source.by_ref().take(SQLITE_MAGIC.len() as u64).read_to_end(&mut bytes).with_context(unreadable)?;
        if bytes == SQLITE_MAGIC {
            anyhow::ensure!(file.is_file(), "a SQLite file can't be read from a pipe: give its path");
            return Ok(Self { file, name, bytes: None });
        }
        // The export of an empty table as JSON lines is an empty file.
        anyhow::ensure!(!bytes.is_empty() || has_extension(file, &["jsonl"]), "{name} is empty");
        let is_spreadsheet = SPREADSHEET_MAGICS.iter().any(|magic| bytes.starts_with(magic));
        anyhow::ensure!(!is_spreadsheet, "{name} is a spreadsheet or an archive: save its table as CSV");
        let is_misnamed = has_extension(file, &SQLITE_EXTENSIONS);
        anyhow::ensure!(!is_misnamed, "{name} is no SQLite file, or it is encrypted");
        source.read_to_end(&mut bytes).with_context(unreadable)?;
        Ok(Self { file, name, bytes: Some(bytes) })
    }

    pub(super) fn is_dump(&self, text: &str, options: &CsvOptions) -> bool {
        let is_comment = |line: &&str| line.is_empty() || line.starts_with("--") || line.starts_with("/*");
        let first = text.lines().find(|line| !is_comment(line)).map(|line| format!("{line:.30}").to_ascii_lowercase());
        let begins = |start: &&str| first.as_ref().is_some_and(|first| first.starts_with(start));
        let has_statements =
            ["pragma ", "begin;", "begin transaction;", "create table ", "insert into "].iter().any(begins);
        options.format.is_none() && (has_statements || has_extension(self.file, &["sql"]))
    }

    pub(super) fn text(&self, options: &CsvOptions) -> anyhow::Result<Option<Cow<'_, str>>> {
        self.bytes.as_ref().map(|bytes| options.decode(bytes)).transpose().with_context(|| self.failed())
    }

    /// Returns the beginning of an error about this file.
    pub(super) fn failed(&self) -> String {
        format!("nothing was imported from {}", self.name)
    }
}
