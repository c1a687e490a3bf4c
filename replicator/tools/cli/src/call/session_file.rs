//! Saves a session in a file between calls, with the requests that have no outcome yet.
//!
//! A request is saved before it is sent, and removed after its outcome was printed. So if a call is interrupted in
//! between, the next one finds the request, sends it again with the same sequence number, and gets the same outcome.
//!
//! The file is private to its owner, because a session's id is a secret. It is replaced atomically, and stays locked
//! until the call ends.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use replicator_client::{SavedSession, Sequence};
use replicator_terminal::private_file;
use serde::{Deserialize, Serialize};

use super::input::unhex;
use crate::output;

/// Version of the file format. Any new field needs a new version, because this program would drop it when it saves the
/// file.
const VERSION: u32 = 1;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The JSON content of a session file.
#[derive(Debug, Serialize, Deserialize)]
struct Content {
    version: u32,
    /// The session. Its `next_sequence` is the number of the first request without an outcome, or else of the next
    /// request.
    #[serde(flatten)]
    session: SavedSession,
    /// The pending requests in hexadecimal. The first has the sequence number `next_sequence`.
    unanswered: Vec<String>,
}

/// The decoded content of a session file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SessionContent {
    pub(super) session: SavedSession,
    /// The pending requests. The first has the sequence number `session.next_sequence`.
    pub(super) unanswered: Vec<Bytes>,
}

/// A locked session file.
#[derive(Debug)]
pub(super) struct SessionFile {
    pub(super) path: PathBuf,
    /// The open file, which holds the lock. Each save renames a new, locked file over it.
    lock: File,
}

impl SessionFile {
    /// Opens and locks the file, creating it if necessary. Waits up to `timeout` while another process holds the lock.
    pub(super) async fn open(path: &Path, timeout: Duration) -> Result<(Self, Option<SessionContent>)> {
        let began = Instant::now();
        let name = path.display();
        loop {
            check_kind(path)?;
            let file = private_file::open(path).with_context(|| format!("can't open {name}"))?;
            if private_file::try_lock(&file).with_context(|| format!("can't lock {name}"))? {
                // The previous owner of the lock may have replaced the file since it was opened here.
                if !is_at(&file, path) {
                    continue;
                }
                let path = path.canonicalize().with_context(|| format!("can't find {name}"))?;
                let kept = read(&path)?;
                return Ok((Self { path, lock: file }, kept));
            }
            if began.elapsed() > timeout {
                bail!("the session in {name} is in use by another call; wait for that to end, or use another file");
            }
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    /// Replaces the content of the session file durably.
    pub(super) fn save(
        &mut self,
        session: &SavedSession,
        next_sequence: Sequence,
        unanswered: &[&Bytes],
    ) -> Result<()> {
        let content = Content {
            version: VERSION,
            session: SavedSession { next_sequence, ..session.clone() },
            unanswered: unanswered.iter().map(|request| output::hex(request)).collect(),
        };
        let mut content = serde_json::to_vec_pretty(&content)?;
        content.push(b'\n');
        // The temporary name is always the same, so that killed calls leave at most one such file. Only the call that
        // holds the lock writes it.
        let mut scratch = OsString::from(".");
        scratch.push(self.path.file_name().unwrap_or_default());
        scratch.push(".new");
        let replaced = private_file::replace(&self.path, &self.path.with_file_name(scratch), &content, true);
        self.lock = replaced.with_context(|| format!("can't write {}", self.path.display()))?;
        Ok(())
    }

    /// Removes the file, because its session can't continue.
    pub(super) fn remove(self) -> Result<()> {
        fs::remove_file(&self.path).with_context(|| format!("can't remove {}", self.path.display()))
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let same = || {
        let (held, there) = (file.metadata()?, fs::metadata(path)?);
        io::Result::Ok((held.dev(), held.ino()) == (there.dev(), there.ino()))
    };
    same().unwrap_or(false)
}

/// Rejects anything but a regular or missing file. Saving would replace a device, and opening a pipe would block.
fn check_kind(path: &Path) -> Result<()> {
    match fs::metadata(path) {
        Ok(there) if there.is_file() => Ok(()),
        Ok(_) => bail!("{} is no regular file, so it can't hold a session; use another file", path.display()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("can't open {}", path.display())),
    }
}

/// Reads a session file. None if it is empty.
pub(super) fn read(path: &Path) -> Result<Option<SessionContent>> {
    check_kind(path)?;
    let name = path.display();
    let bytes = fs::read(path).with_context(|| format!("can't read {name}"))?;
    if bytes.is_empty() {
        return Ok(None);
    }
    let decoded = decode(&bytes);
    decoded.map(Some).map_err(|why| anyhow!("{name} holds no session ({why:#}); use another file, or remove this one"))
}

fn decode(bytes: &[u8]) -> Result<SessionContent> {
    // Omit serde_json's message, which quotes the content: the user may have named a file that holds a secret.
    let content: Content = serde_json::from_slice(bytes)
        .map_err(|error| anyhow!("line {}, column {} has no valid session data", error.line(), error.column()))?;
    if content.version != VERSION {
        bail!("its version is {}, this program's is {VERSION}", content.version);
    }
    let unanswered = content.unanswered.iter().map(|request| Ok(unhex(request.as_bytes())?.into()));
    Ok(SessionContent { session: content.session, unanswered: unanswered.collect::<Result<_>>()? })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use replicator_client::{Lineage, LogIndex, SessionId};

    use super::*;

    const AT_ONCE: Duration = Duration::ZERO;

    fn session() -> SavedSession {
        SavedSession {
            id: SessionId([7; 16]),
            lineage: Lineage(u64::MAX),
            next_sequence: Sequence(3),
            ttl: Duration::from_secs(60),
            window: 64,
            log_index: LogIndex(9),
            request_bytes_max: 1 << 20,
        }
    }

    #[tokio::test]
    async fn session_and_unanswered_requests_round_trip() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("session");
        let (mut file, kept) = SessionFile::open(&path, AT_ONCE).await.unwrap();
        assert_eq!(kept, None);
        let unanswered = vec![Bytes::from_static(b"\xff\0"), Bytes::new()];
        file.save(&session(), Sequence(4), &[]).unwrap();
        file.save(&session(), Sequence(3), &[&unanswered[0], &unanswered[1]]).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        drop(file);
        let (file, kept) = SessionFile::open(&path, AT_ONCE).await.unwrap();
        assert_eq!(kept, Some(SessionContent { session: session(), unanswered }));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "something is left over");
        file.remove().unwrap();
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn lock_survives_replacing_the_session_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("session");
        let (mut file, _) = SessionFile::open(&path, AT_ONCE).await.unwrap();
        let waiting = tokio::spawn({
            let path = path.clone();
            async move { SessionFile::open(&path, Duration::from_secs(20)).await }
        });
        for next in 1..20 {
            file.save(&session(), Sequence(next), &[]).unwrap();
            let error = SessionFile::open(&path, AT_ONCE).await.unwrap_err();
            assert!(error.to_string().contains("in use by another call"), "{error:#}");
        }
        drop(file);
        let (_, kept) = waiting.await.unwrap().unwrap();
        assert_eq!(kept.unwrap().session.next_sequence, Sequence(19));
    }

    #[tokio::test]
    async fn special_file_is_refused_and_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, rustix::fs::Mode::RWXU, 0).unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&pipe, &link).unwrap();
        for path in [&pipe, &link, &folder.path().to_owned()] {
            let before = fs::metadata(path).unwrap().file_type();
            for error in [SessionFile::open(path, AT_ONCE).await.unwrap_err(), read(path).unwrap_err()] {
                assert!(error.to_string().contains("is no regular file"), "{error:#}");
            }
            assert_eq!(fs::metadata(path).unwrap().file_type(), before);
        }
    }

    #[test]
    fn session_file_of_version_1_is_readable() {
        let session_id = "07".repeat(16);
        let written = format!(
            r#"{{ "version": 1, "session_id": "{session_id}", "lineage": "ffffffffffffffff", "ttl_ms": 60000, "window": 64,
                "log_index": 9, "request_bytes_max": 1048576, "next_sequence": 3, "unanswered": ["ff00", ""] }}"#
        );
        let unanswered = vec![Bytes::from_static(b"\xff\0"), Bytes::new()];
        assert_eq!(decode(written.as_bytes()).unwrap(), SessionContent { session: session(), unanswered });
    }

    #[tokio::test]
    async fn temporary_files_of_killed_calls_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("session");
        let (mut file, _) = SessionFile::open(&path, AT_ONCE).await.unwrap();
        fs::write(folder.path().join(".session.new"), "half").unwrap();
        file.save(&session(), Sequence(3), &[]).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "something is left over");
    }

    #[tokio::test]
    async fn damaged_session_file_is_reported_and_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("session");
        let (mut file, _) = SessionFile::open(&path, AT_ONCE).await.unwrap();
        file.save(&session(), Sequence(3), &[]).unwrap();
        drop(file);
        let whole = fs::read_to_string(&path).unwrap();
        for damage in [&whole[..whole.len() / 2], "\"SECRET\"", &whole.replace("\"version\": 1", "\"version\": 2")] {
            fs::write(&path, damage).unwrap();
            let error = SessionFile::open(&path, AT_ONCE).await.unwrap_err().to_string();
            assert!(error.contains("holds no session") && error.contains("remove this one"), "{error}");
            assert!(!error.contains("SECRET"), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), *damage);
        }
    }
}
