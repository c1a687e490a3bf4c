//! Creates output files, in the same way for all commands.
//!
//! A file is written under a temporary name and then renamed, so it is either complete or doesn't exist. `-` means
//! standard output. Standard output, pipes and devices are never replaced: they receive the bytes once the temporary
//! file is complete.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::{
        fd::AsFd,
        unix::fs::{FileTypeExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use serde_json::Value;
use tempfile::{Builder, TempPath};

use crate::{
    Failure,
    output::{self, Format},
};

/// The prefix and suffix of temporary file names.
pub(crate) const UNFINISHED: (&str, &str) = (".replicator-", ".new");
/// The mode of a file that is kept. The umask applies, as to any new file.
const ORDINARY_MODE: u32 = 0o666;

/// An output file that is written atomically. Dropping it before [`Self::finish`] deletes the temporary file.
pub struct NewFile {
    /// The temporary file: write to it, or replace it by another file.
    pub scratch: TempPath,
    destination: Destination,
}

enum Destination {
    /// A path that the complete temporary file is renamed to.
    Named { path: PathBuf, replace: bool },
    /// An existing stream, such as a pipe.
    Stream(File),
}

impl NewFile {
    /// Checks the destination before the command starts its work, and creates an empty temporary file. `force` says
    /// whether an existing file may be replaced; None means never.
    pub fn begin(path: &Path, force: Option<bool>) -> Result<Self, Failure> {
        let destination = Destination::find(path, force)?;
        let scratch = match &destination {
            Destination::Named { path, .. } => create_scratch(folder_of(path), ORDINARY_MODE)?,
            Destination::Stream(_) => create_scratch(&std::env::temp_dir(), 0o600)?,
        };
        Ok(Self { scratch, destination })
    }

    /// Finishes the file, and prints the command's result. If the file went to standard output, the result goes to
    /// standard error.
    pub(crate) fn finish_with(self, format: Format, json: Value, text: impl FnOnce() -> String) -> Result<(), Failure> {
        if self.finish()? {
            return output::print(format, json, text);
        }
        output::print_remark(format, &text());
        Ok(())
    }

    /// Moves the file to its destination, durably. Returns false if the content went to standard output.
    pub fn finish(self) -> Result<bool, Failure> {
        let mut written = File::open(&self.scratch).context("can't read what was written")?;
        match self.destination {
            Destination::Stream(mut stream) => {
                let is_output = is_standard_output(&stream);
                match io::copy(&mut written, &mut stream) {
                    // A broken pipe is acceptable only on standard output. For other streams, hide the I/O error's type
                    // so that the command fails.
                    Err(error) if !is_output => Err(anyhow!("can't write it out: {error}").into()),
                    copied => Ok(copied.map(|_| !is_output).context("can't write it out")?),
                }
            }
            Destination::Named { path, replace } => {
                let synced = written.sync_all();
                let named = synced.and_then(|()| match replace {
                    true => Ok(self.scratch.persist(&path)?),
                    false => Ok(self.scratch.persist_noclobber(&path)?),
                });
                let durable = named.and_then(|()| File::open(folder_of(&path))?.sync_all());
                durable.with_context(|| format!("can't write {}", path.display()))?;
                Ok(true)
            }
        }
    }
}

/// An output file that gets the first free name in its folder, even if other programs create files there meanwhile.
/// Dropping it before [`Self::finish`] deletes the temporary file.
pub(crate) struct UnnamedFile {
    /// The temporary file: write to it, or replace it by another file.
    pub(crate) scratch: TempPath,
    folder: PathBuf,
}

impl UnnamedFile {
    pub(crate) fn begin(folder: &Path) -> Result<Self, Failure> {
        Ok(Self { scratch: create_scratch(folder, ORDINARY_MODE)?, folder: folder.to_owned() })
    }

    /// Durably renames the file to the first of `names` that doesn't exist, and returns its path.
    pub(crate) fn finish(self, names: impl IntoIterator<Item = String>) -> Result<PathBuf, Failure> {
        let Self { mut scratch, folder } = self;
        let rename = || {
            File::open(&scratch)?.sync_all()?;
            for path in names.into_iter().map(|name| folder.join(name)) {
                match scratch.persist_noclobber(&path) {
                    Ok(()) => return File::open(&folder)?.sync_all().map(|()| path),
                    Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => scratch = failed.path,
                    Err(failed) => return Err(failed.error),
                }
            }
            Err(ErrorKind::AlreadyExists.into())
        };
        Ok(rename().with_context(|| format!("can't write a file in {}", folder.display()))?)
    }
}

fn create_scratch(folder: &Path, mode: u32) -> anyhow::Result<TempPath> {
    let mut builder = Builder::new();
    builder.prefix(UNFINISHED.0).suffix(UNFINISHED.1).permissions(Permissions::from_mode(mode));
    let made = builder.tempfile_in(folder).with_context(|| format!("can't create a file in {}", folder.display()))?;
    Ok(made.into_temp_path())
}

impl Destination {
    fn find(path: &Path, force: Option<bool>) -> Result<Self, Failure> {
        let refused = |what: &str| Err(Failure::Usage(format!("{} {what}", path.display())));
        if path.as_os_str() == "-" {
            let standard = io::stdout().as_fd().try_clone_to_owned().context("there is no standard output")?;
            return Ok(Self::Stream(standard.into()));
        }
        let kind = match fs::metadata(path) {
            Ok(there) => there.file_type(),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(anyhow!("can't write {}: {error}", path.display()).into());
            }
            Err(_) if path.symlink_metadata().is_ok() => return refused("is a link that leads nowhere"),
            Err(_) => return Ok(Self::Named { path: path.to_owned(), replace: force == Some(true) }),
        };
        if kind.is_fifo() || kind.is_char_device() {
            let stream = File::options().write(true).open(path);
            return Ok(Self::Stream(stream.with_context(|| format!("can't write {}", path.display()))?));
        }
        match force {
            _ if kind.is_dir() => refused("is a folder; name a file"),
            _ if !kind.is_file() => refused("is no file, and can't be written as one"),
            None => Err(anyhow!("can't make {}: it exists already; name another file", path.display()).into()),
            Some(false) => refused("exists already; name another file, or replace it with --force"),
            // Keep a symbolic link, and replace the file that it points to.
            Some(true) => {
                Ok(Self::Named { path: path.canonicalize().context("can't follow the link")?, replace: true })
            }
        }
    }
}

fn is_standard_output(stream: &File) -> bool {
    let file_id = |status: rustix::fs::Stat| (status.st_dev, status.st_ino);
    let (stream, output) = (rustix::fs::fstat(stream), rustix::fs::fstat(io::stdout()));
    stream.is_ok_and(|stream| output.is_ok_and(|output| file_id(stream) == file_id(output)))
}

pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::{io::Read as _, os::unix::fs::symlink, thread};

    use super::*;

    fn write(path: &Path, replace: bool, content: &str) -> Result<(), Failure> {
        let new = NewFile::begin(path, Some(replace))?;
        fs::write(&new.scratch, content).unwrap();
        new.finish().map(drop)
    }

    #[test]
    fn file_appears_complete_and_replaces_only_on_request() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        drop(NewFile::begin(&file, None).unwrap());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        write(&file, false, "one").unwrap();
        assert!(matches!(write(&file, false, "two"), Err(Failure::Usage(_))));
        assert!(matches!(NewFile::begin(&file, None), Err(Failure::Failed(_))));
        assert_eq!(fs::read_to_string(&file).unwrap(), "one");
        write(&file, true, "two").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "two");
        assert!(matches!(write(folder.path(), true, "x"), Err(Failure::Usage(_))));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn files_that_are_written_together_get_different_names() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["one", "two"].map(|content| {
            let new = UnnamedFile::begin(folder.path()).unwrap();
            fs::write(&new.scratch, content).unwrap();
            new
        });
        let paths = files.map(|new| new.finish(["a", "b", "c"].map(String::from)).unwrap());
        assert_eq!(paths, ["a", "b"].map(|name| folder.path().join(name)));
        assert_eq!(paths.map(|path| fs::read_to_string(path).unwrap()), ["one", "two"]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }

    #[test]
    fn symbolic_links_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (file, link) = (folder.path().join("file"), folder.path().join("link"));
        symlink(&file, &link).unwrap();
        assert!(matches!(write(&link, true, "x"), Err(Failure::Usage(_))), "it leads nowhere");
        fs::write(&file, "one").unwrap();
        assert!(matches!(write(&link, false, "x"), Err(Failure::Usage(_))));
        write(&link, true, "two").unwrap();
        assert!(link.is_symlink() && !file.is_symlink());
        assert_eq!(fs::read_to_string(&file).unwrap(), "two");
    }

    #[test]
    fn pipes_and_devices_are_written_directly() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR).unwrap();
        let reader = thread::spawn({
            let pipe = pipe.clone();
            move || {
                let mut read = String::new();
                File::open(pipe).unwrap().read_to_string(&mut read).unwrap();
                read
            }
        });
        write(&pipe, true, "through").unwrap();
        assert_eq!(reader.join().unwrap(), "through");
        assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
        let reader = thread::spawn({
            let pipe = pipe.clone();
            move || File::open(pipe).unwrap()
        });
        let new = NewFile::begin(&pipe, None).unwrap();
        drop(reader.join().unwrap());
        fs::write(&new.scratch, "nobody reads it").unwrap();
        let unread = new.finish();
        assert!(matches!(unread, Err(Failure::Failed(error)) if !error.chain().any(|cause| cause.is::<io::Error>())));
        write(Path::new("/dev/null"), true, "away").unwrap();
        let full = write(Path::new("/dev/full"), false, "away");
        assert!(matches!(full, Err(Failure::Failed(error)) if format!("{error:#}").contains("No space")));
    }
}
