//! Attachments: reading and uploading local files, and saving received files.

use std::{
    env,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf, absolute},
    sync::Arc,
};

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use replicator_terminal::{bytes, is_unsafe};
use sha2::{Digest as _, Sha256};

use crate::{
    account::{Account, Reply, unexpected},
    inbox,
    output::visible,
};

/// The chat module's limit on the size of a file.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The chat module's limit on the size of one upload chunk.
const PART_BYTES: usize = 256 << 10;
/// Maximum length of a file name in most file systems.
const NAME_BYTES_MAX: usize = 255;
/// Maximum length of an extension, including its dot. A longer suffix counts as part of the stem, which may be
/// truncated.
const EXTENSION_BYTES_MAX: usize = 20;
/// Maximum number of files with the same name in one directory: `a.png`, `a-2.png` and so on.
const COPIES_MAX: u32 = 1_000;
/// Device names that Windows reserves, with any extension and case. `COM` and `LPT` plus a digit are checked
/// separately.
const DEVICES: [&str; 6] = ["con", "prn", "aux", "nul", "conin$", "conout$"];

/// A file to send. Its content is read into memory when the user selects it.
#[derive(Clone)]
pub(crate) struct Attachment {
    pub(crate) description: chat::File,
    content: Arc<[u8]>,
}

impl Attachment {
    /// Reads a file.
    ///
    /// # Errors
    /// If it can't be read, or the chat module would refuse it.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let shown = visible(&path.to_string_lossy());
        let cannot_read = || format!("cannot read {shown}");
        let metadata = fs::metadata(path).with_context(cannot_read)?;
        // Opening a FIFO would block until it has a writer.
        ensure!(metadata.is_file(), "{shown} isn't a file");
        check_size(&shown, metadata.len())?;
        let mut content = Vec::new();
        // The file may be growing, so this reads at most one byte more than the limit.
        let limit = FILE_BYTES_MAX as u64 + 1;
        File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content)).with_context(cannot_read)?;
        ensure!(!content.is_empty(), "{shown} is empty");
        check_size(&shown, content.len() as u64)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.replace(|c: char| c.is_control() || c == '\\', "_");
        // The web page shows a picture only if its type is known.
        let media_type = mime_guess::from_path(&name).first_raw().unwrap_or_default();
        let (media_type, bytes) = (media_type.to_owned(), content.len() as u64);
        let description = chat::File { name, media_type, bytes };
        Ok(Self { description, content: content.into() })
    }
}

fn check_size(shown: &str, size: u64) -> Result<()> {
    let max = FILE_BYTES_MAX as u64;
    if size > max {
        // Also names the exact sizes, because rounded ones could be equal.
        bail!("{shown} has {} ({size} bytes); a file may have {} ({max} bytes)", bytes(size), bytes(max));
    }
    Ok(())
}

/// Replaces a leading `~` by the user's home folder, as a shell does.
pub(crate) fn with_home(path: &str) -> PathBuf {
    match (path.strip_prefix('~'), env::var_os("HOME")) {
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => {
            PathBuf::from(home).join(rest.trim_start_matches('/'))
        }
        _ => path.into(),
    }
}

impl Account {
    /// Uploads `file` for the message `post`, which must be the session's next request.
    ///
    /// Skips the upload when retrying an interrupted send of the same message, because the servers already have the
    /// file. Another upload would take the message's sequence number, so the message could be sent twice.
    pub(crate) async fn upload(&mut self, file: &Attachment, post: &chat::Post) -> Result<()> {
        let hash = Sha256::new().chain_update(post.encode_to_vec()).chain_update(&file.content).finalize();
        let message = base16ct::lower::encode_string(&hash);
        if self.login.unresolved && self.login.uploaded_for.as_ref() == Some(&message) {
            return Ok(());
        }
        self.login.uploaded_for = None;
        let mut offset = 0;
        for part in file.content.chunks(PART_BYTES) {
            let upload = chat::Upload { offset, data: part.to_vec() };
            let Reply::Uploaded(uploaded) = self.execute(Action::Upload(upload)).await?.0 else {
                return Err(unexpected());
            };
            offset = uploaded.bytes;
        }
        self.login.uploaded_for = Some(message);
        Ok(())
    }

    /// Reads the file of a message.
    pub(crate) async fn read_file(&self, message_id: u64) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        loop {
            let read = chat::ReadFile { message_id, offset: content.len() as u64 };
            let Reply::FileData(part) = self.query(Query::ReadFile(read)).await? else { return Err(unexpected()) };
            content.extend_from_slice(&part.data);
            if content.len() as u64 >= part.bytes {
                return Ok(content);
            }
            ensure!(!part.data.is_empty(), "the file of message {message_id} ends too early");
        }
    }

    /// Saves the file of a message, and returns its path. See [`write`] for `to` and `overwrite`.
    pub(crate) async fn save_file(&self, message_id: u64, to: Option<&Path>, overwrite: bool) -> Result<PathBuf> {
        let content = self.read_file(message_id).await?;
        let message = inbox::message(self, message_id).await?;
        let name = message.and_then(|message| message.file).map(|file| file.name).unwrap_or_default();
        write(to, &name, &content, overwrite)
    }
}

/// Writes a received file, and returns its absolute path.
///
/// `to` is a file path or a directory, by default the current directory. In a directory, the file is named after the
/// sanitised `name`, with a number if that name is taken. An existing file is replaced only if `to` is its path and
/// `overwrite` is set.
pub(crate) fn write(to: Option<&Path>, name: &str, content: &[u8], overwrite: bool) -> Result<PathBuf> {
    let to = absolute(to.unwrap_or(Path::new("."))).context("cannot find the current folder")?;
    let cannot_write = |path: &Path| format!("cannot write {}", visible(&path.to_string_lossy()));
    if !to.is_dir() {
        let written = if overwrite { fs::write(&to, content) } else { create(&to, content) };
        return match written {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                bail!(
                    "{} exists already; choose another name, or replace it by `chat save ID PATH --overwrite`",
                    visible(&to.to_string_lossy())
                )
            }
            written => written.with_context(|| cannot_write(&to)).map(|()| to),
        };
    }
    let name = safe_name(name);
    for number in 1..=COPIES_MAX {
        let path = to.join(numbered(&name, number));
        match create(&path, content) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            written => return written.with_context(|| cannot_write(&path)).map(|()| path),
        }
    }
    bail!("there are too many files called {} already; choose another name", visible(&name))
}

/// Creates a new file, failing if `path` exists. Removes the partial file if writing fails.
fn create(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).open(path)?;
    file.write_all(content).inspect_err(|_| {
        let _ = fs::remove_file(path); // The first error says more.
    })
}

/// Sanitises a file name chosen by a sender. The result has no path separators, and no characters that are unsafe in
/// terminals or invalid on Windows. It is never a hidden file, a Windows device, or mistakable for a command-line
/// option.
pub(crate) fn safe_name(name: &str) -> String {
    let name = name.replace(|c: char| is_unsafe(c) || "/\\:*?\"<>|".contains(c), "_");
    let name = name.trim_start_matches(|c: char| c.is_whitespace() || ".-~".contains(c));
    let name = name.trim_end_matches(|c: char| c.is_whitespace() || c == '.');
    let device = name.split('.').next().unwrap_or_default().trim_end().to_lowercase();
    let port = device.strip_prefix("com").or_else(|| device.strip_prefix("lpt"));
    let is_port = port.is_some_and(|port| port.chars().count() == 1 && port.contains(|c: char| c.is_numeric()));
    match name {
        "" => "file".to_owned(),
        _ if is_port || DEVICES.contains(&&device[..]) => format!("_{name}"),
        _ => name.to_owned(),
    }
}

/// Adds a number to a file name, unless the number is 1. Shortens a name that is too long for file systems.
fn numbered(name: &str, number: u32) -> String {
    let dot = name.rfind('.').filter(|dot| name.len() - dot <= EXTENSION_BYTES_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let end = if number == 1 { extension.to_owned() } else { format!("-{number}{extension}") };
    format!("{}{end}", &stem[..stem.floor_char_boundary(NAME_BYTES_MAX - end.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_file_name_is_only_text() {
        for (name, expected) in [
            ("cat.png", "cat.png"),
            ("Ünï côde 漢字.txt", "Ünï côde 漢字.txt"),
            ("../../etc/passwd", "_.._etc_passwd"),
            ("..\\..\\x.exe", "_.._x.exe"),
            (".bashrc", "bashrc"),
            (" .hidden", "hidden"),
            ("-rf", "rf"),
            ("~", "file"),
            ("..", "file"),
            ("", "file"),
            ("a\x1b[31m\nb", "a_[31m_b"),
            ("gpj.\u{202e}exe", "gpj._exe"),
            ("C:\\x", "C__x"),
            ("CON", "_CON"),
            ("nul.tar.gz", "_nul.tar.gz"),
            ("com1.txt", "_com1.txt"),
            ("LPT²", "_LPT²"),
            ("community.txt", "community.txt"),
            ("dots. . ", "dots"),
        ] {
            assert_eq!(safe_name(name), expected, "{name:?}");
        }
    }

    #[test]
    fn numbered_names_keep_their_extension_and_fit() {
        assert_eq!(numbered("cat.png", 1), "cat.png");
        assert_eq!(numbered("cat.png", 2), "cat-2.png");
        assert_eq!(numbered("README", 3), "README-3");
        let long = format!("{}.pdf", "漢".repeat(90));
        for number in [1, 12] {
            let name = numbered(&long, number);
            assert!(name.len() <= NAME_BYTES_MAX && name.ends_with(".pdf"), "{name}");
        }
        assert_eq!(numbered(&format!("a.{}", "b".repeat(300)), 1).len(), NAME_BYTES_MAX);
    }

    #[test]
    fn received_file_replaces_another_one_only_if_asked() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let write = |to: &Path, content: &str, overwrite| write(Some(to), "cat.png", content.as_bytes(), overwrite);
        assert_eq!(write(folder.path(), "one", false).unwrap(), path("cat.png"));
        assert_eq!(write(folder.path(), "two", true).unwrap(), path("cat-2.png"), "its sender chose the name");
        let error = write(&path("cat.png"), "three", false).unwrap_err();
        assert!(error.to_string().contains("cat.png exists already"), "{error:#}");
        assert_eq!(fs::read_to_string(path("cat.png")).unwrap(), "one");
        write(&path("cat.png"), "three", true).unwrap();
        assert_eq!(fs::read_to_string(path("cat.png")).unwrap(), "three");
        std::os::unix::fs::symlink(path("elsewhere"), path("cat-3.png")).unwrap();
        assert_eq!(write(folder.path(), "four", false).unwrap(), path("cat-4.png"), "a link isn't followed");
        assert!(!path("elsewhere").exists());
        let error = write(&path("nowhere/cat.png"), "five", false).unwrap_err();
        assert!(error.to_string().contains("cannot write"), "{error:#}");
    }

    #[test]
    fn file_that_the_module_would_refuse_is_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("Cat.PNG");
        let refused = |path: &Path| format!("{:#}", Attachment::read(path).err().expect("it is refused"));
        assert!(refused(&path).contains("cannot read"));
        assert!(refused(folder.path()).contains("isn't a file"));
        let file = File::create(&path).unwrap();
        assert!(refused(&path).contains("is empty"));
        file.set_len(FILE_BYTES_MAX as u64).unwrap();
        let read = Attachment::read(&path).unwrap().description;
        assert_eq!((&read.name[..], &read.media_type[..], read.bytes), ("Cat.PNG", "image/png", 4 << 20));
        file.set_len(FILE_BYTES_MAX as u64 + 1).unwrap();
        let why = refused(&path);
        assert!(why.ends_with("has 4.0 MiB (4194305 bytes); a file may have 4.0 MiB (4194304 bytes)"), "{why}");
    }
}
