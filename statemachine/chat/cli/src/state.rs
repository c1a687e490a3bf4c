//! Logins that are saved between commands: one private file for each account, which is replaced atomically.
//!
//! A lock file per account serialises its commands, so that no sequence number of the session is used twice. A corrupt
//! login file is never repaired: the user must log in again.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use replicator_client::{Cursor, LogIndex, SavedSession, Sequence};
use replicator_terminal::private_file;
use serde::{Deserialize, Serialize};

use crate::failure::usage;

/// Format version of the file with a saved login. Each new field needs a new version, because this program would drop
/// an unknown field.
const VERSION: u32 = 1;
/// How long a command waits for the lock of a login before it tells the user.
const LOCK_NOTICE_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    version: u32,
    pub(crate) account: String,
    pub(crate) endpoints: Vec<String>,
    /// Path of the certificate that the login was made with, if the servers require one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<PathBuf>,
    /// The session. Its id is a secret: whoever knows it is logged in.
    #[serde(flatten)]
    pub(crate) session: SavedSession,
    /// The position up to which `listen` has shown edits, reactions and deletions: `(log index, ordinal)`.
    cursor: Option<(u64, u32)>,
    /// Messages that were shown, and couldn't be marked as read yet: `(conversation, message id)`. Saved in [`Notes`].
    #[serde(skip)]
    pub(crate) unmarked: BTreeSet<(u64, u64)>,
    /// Whether an interrupted request has an unknown outcome. Rerunning its command reuses `next_sequence`, and so gets
    /// the stored response, unless another request has used that number. Saved in [`Notes`].
    #[serde(skip)]
    pub(crate) unresolved: bool,
    /// SHA-256 of the message and file that the session has uploaded. Saved in [`Notes`] while `unresolved` is set.
    #[serde(skip)]
    pub(crate) uploaded_for: Option<String>,
}

/// The unfinished work of a login, in a file of its own that exists only while there is such work.
#[derive(Serialize, Deserialize)]
struct Notes {
    /// The session that the notes belong to.
    session_id: String,
    #[serde(default)]
    unmarked: BTreeSet<(u64, u64)>,
    /// Sequence number of the interrupted command. Outdated if it isn't the login's next sequence number any more.
    unresolved: Option<Sequence>,
    #[serde(default)]
    uploaded_for: Option<String>,
}

impl Login {
    pub(crate) fn new(account: &str, endpoints: Vec<String>, session: SavedSession) -> Self {
        Self {
            version: VERSION,
            account: account.to_owned(),
            endpoints,
            tls: None,
            session,
            cursor: None,
            unmarked: BTreeSet::new(),
            unresolved: false,
            uploaded_for: None,
        }
    }

    pub(crate) fn cursor(&self) -> Option<Cursor> {
        let lineage = self.session.lineage;
        self.cursor.map(|(log_index, ordinal)| Cursor { lineage, log_index: LogIndex(log_index), ordinal })
    }

    pub(crate) fn set_cursor(&mut self, cursor: Option<Cursor>) {
        self.cursor = cursor.map(|cursor| (cursor.log_index.0, cursor.ordinal));
    }
}

/// The folder with all saved logins.
#[derive(Debug, Clone)]
pub(crate) struct Store {
    folder: PathBuf,
    /// Whether to print a message when a command has to wait for a login's lock.
    pub(crate) reports_waiting: bool,
}

/// The lock on an account's login. Other commands wait until it is dropped.
#[derive(Debug)]
pub(crate) struct Lock {
    _file: File,
}

impl Store {
    /// Opens the folder `given` or the default one, and creates it if needed.
    pub(crate) fn open(given: Option<&Path>) -> Result<Self> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let folder = match given {
            Some(folder) => folder.to_owned(),
            None => variable("XDG_STATE_HOME")
                .filter(|path| path.is_absolute())
                .or_else(|| Some(variable("HOME")?.join(".local/state")))
                .ok_or_else(|| usage("there is no HOME to keep logins in; give --state-dir FOLDER"))?
                .join("chat"),
        };
        let make = || {
            if let Some(parent) = folder.parent() {
                fs::create_dir_all(parent)?;
            }
            match DirBuilder::new().mode(0o700).create(&folder) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => Ok(()),
                other => other,
            }
        };
        make().with_context(|| format!("cannot make the folder {} for logins", folder.display()))?;
        Ok(Self { folder, reports_waiting: true })
    }

    /// The account of the last login.
    pub(crate) fn current(&self) -> Option<String> {
        let name = fs::read_to_string(self.folder.join("current")).ok()?;
        Some(name.trim_end_matches('\n').to_owned()).filter(|name| !name.is_empty())
    }

    /// Makes `account` the default for commands without `--user`.
    pub(crate) fn set_current(&self, account: &str) -> Result<()> {
        self.replace(&self.folder.join("current"), format!("{account}\n").as_bytes(), true)
    }

    /// Waits until no other command uses the login of `account`, and locks it.
    pub(crate) async fn lock(&self, account: &str) -> Result<Lock> {
        let path = self.path(account, "lock");
        let file = private_file::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        let (mut waited, pause) = (Duration::ZERO, Duration::from_millis(10));
        loop {
            if private_file::try_lock(&file).with_context(|| format!("cannot lock {}", path.display()))? {
                return Ok(Lock { _file: file });
            }
            if waited == LOCK_NOTICE_DELAY && self.reports_waiting {
                let _ = writeln!(anstream::stderr(), "waiting for another chat command of {account} to end …");
            }
            tokio::time::sleep(pause).await;
            waited += pause;
        }
    }

    /// Loads the login of `account`. None if there is none.
    pub(crate) fn load(&self, account: &str) -> Result<Option<Login>> {
        let path = self.path(account, "json");
        let content = match fs::read(&path) {
            Ok(content) => content,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        let damaged = |why: String| {
            anyhow!("the saved login in {} is damaged ({why}); run `chat login {account}`", path.display())
        };
        // Omit serde's message, which quotes the file's content and could leak the session id.
        let at = |error: serde_json::Error| damaged(format!("at line {}, column {}", error.line(), error.column()));
        let mut login: Login = serde_json::from_slice(&content).map_err(at)?;
        if login.version != VERSION {
            bail!(damaged(format!("its version is {}, this program's is {VERSION}", login.version)));
        }
        if login.account != account {
            bail!(damaged(format!("it is of {}", login.account)));
        }
        let notes = fs::read(self.path(account, "notes")).ok();
        let notes: Option<Notes> = notes.and_then(|notes| serde_json::from_slice(&notes).ok());
        if let Some(notes) = notes.filter(|notes| notes.session_id == login.session.id.to_string()) {
            login.unmarked = notes.unmarked;
            login.unresolved = notes.unresolved == Some(login.session.next_sequence);
            login.uploaded_for = notes.uploaded_for;
        }
        Ok(Some(login))
    }

    /// Saves the login. `durable` says whether it must survive a power failure.
    pub(crate) fn save(&self, login: &Login, durable: bool) -> Result<()> {
        let mut content = serde_json::to_vec_pretty(login).context("a login always encodes")?;
        content.push(b'\n');
        self.replace(&self.path(&login.account, "json"), &content, durable)?;
        let notes = self.path(&login.account, "notes");
        if login.unmarked.is_empty() && !login.unresolved {
            return remove(&notes);
        }
        let content = serde_json::to_vec(&Notes {
            session_id: login.session.id.to_string(),
            unmarked: login.unmarked.clone(),
            unresolved: login.unresolved.then_some(login.session.next_sequence),
            uploaded_for: login.uploaded_for.clone().filter(|_| login.unresolved),
        });
        self.replace(&notes, &content.context("notes always encode")?, durable)
    }

    pub(crate) fn forget(&self, account: &str) -> Result<()> {
        remove(&self.path(account, "json"))?;
        remove(&self.path(account, "notes"))
    }

    /// Removes a file of the account.
    pub(crate) fn remove(&self, account: &str, extension: &str) -> Result<()> {
        remove(&self.path(account, extension))
    }

    /// How long ago the login was saved. None if there is none.
    pub(crate) fn age(&self, account: &str) -> Option<Duration> {
        fs::metadata(self.path(account, "json")).ok()?.modified().ok()?.elapsed().ok()
    }

    pub(crate) fn path(&self, account: &str, extension: &str) -> PathBuf {
        self.folder.join(format!("{}.{extension}", file_name(account)))
    }

    /// Replaces a file atomically.
    pub(crate) fn replace(&self, path: &Path, content: &[u8], durable: bool) -> Result<()> {
        let scratch = self.folder.join(format!(".{}.tmp", std::process::id()));
        private_file::replace(path, &scratch, content, durable)
            .map(drop)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

fn remove(path: &Path) -> Result<()> {
    private_file::remove(path).with_context(|| format!("cannot remove {}", path.display()))
}

/// Converts an account's name to a file name. Bytes with a special meaning in file systems become %XX.
fn file_name(account: &str) -> String {
    let mut name = String::new();
    for (at, byte) in account.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => name.push(char::from(byte)),
            b'.' if at > 0 => name.push('.'),
            _ => name.push_str(&format!("%{byte:02x}")),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use replicator_client::{Lineage, SessionId};

    use super::*;

    fn login(account: &str) -> Login {
        let session = SavedSession {
            id: SessionId([7; 16]),
            lineage: Lineage(u64::MAX),
            next_sequence: Sequence(3),
            ttl: Duration::from_secs(60),
            window: 64,
            log_index: LogIndex(9),
            request_bytes_max: 1_000,
        };
        Login::new(account, vec!["127.0.0.1:1".into()], session)
    }

    fn store() -> (tempfile::TempDir, Store) {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(Some(&folder.path().join("a/b/chat"))).unwrap();
        (folder, store)
    }

    #[test]
    fn saved_login_is_loaded_unchanged() {
        let (_folder, store) = store();
        assert_eq!(store.load("alice").unwrap(), None);
        let mut login = login("alice");
        let cursor = Cursor { lineage: Lineage(u64::MAX), log_index: LogIndex(8), ordinal: 2 };
        login.set_cursor(Some(cursor));
        login.unmarked.insert((3, 9));
        login.unresolved = true;
        store.save(&login, true).unwrap();
        store.save(&login, false).unwrap();
        let loaded = store.load("alice").unwrap().unwrap();
        assert_eq!(loaded, login);
        assert_eq!(loaded.cursor(), Some(cursor));
        assert_eq!(loaded.session.lineage, Lineage(u64::MAX));
        assert_eq!(fs::read_dir(&store.folder).unwrap().count(), 2);
        store.forget("alice").unwrap();
        store.forget("alice").unwrap();
        assert_eq!((store.load("alice").unwrap(), fs::read_dir(&store.folder).unwrap().count()), (None, 0));
    }

    #[test]
    fn stored_login_with_further_fields_opens_with_its_notes() {
        let (_folder, store) = store();
        let (path, session_id) = (store.path("alice", "json"), "07".repeat(16));
        let mut saved = serde_json::json!({
            "version": 1, "account": "alice", "endpoints": ["127.0.0.1:1"], "session_id": session_id,
            "lineage": "ffffffffffffffff", "next_sequence": 3, "ttl_ms": 60_000, "window": 64, "log_index": 9,
            "request_bytes_max": 1_000, "cursor": null, "shown_id": 0,
        });
        let notes =
            serde_json::json!({ "session_id": session_id, "left_out": [], "unmarked": [[3, 9]], "unresolved": 3 });
        fs::write(&path, saved.to_string()).unwrap();
        fs::write(store.path("alice", "notes"), notes.to_string()).unwrap();
        let expected = Login { unmarked: [(3, 9)].into(), unresolved: true, ..login("alice") };
        assert_eq!(store.load("alice").unwrap(), Some(expected));

        saved["next_sequence"] = 4.into();
        fs::write(&path, saved.to_string()).unwrap();
        let loaded = store.load("alice").unwrap().unwrap();
        assert_eq!((loaded.unresolved, loaded.unmarked.len()), (false, 1), "the interrupted command was run again");
        saved["session_id"] = "08".repeat(16).into();
        fs::write(&path, saved.to_string()).unwrap();
        assert!(store.load("alice").unwrap().unwrap().unmarked.is_empty(), "that was another login");
    }

    #[test]
    fn files_are_private_and_no_scratch_file_remains() {
        let (_folder, store) = store();
        store.save(&login("alice"), true).unwrap();
        store.set_current("alice").unwrap();
        assert_eq!(store.current().as_deref(), Some("alice"));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&store.folder), 0o700);
        let mut names = Vec::new();
        for entry in fs::read_dir(&store.folder).unwrap() {
            let path = entry.unwrap().path();
            assert_eq!(mode(&path), 0o600, "{}", path.display());
            names.push(path.file_name().unwrap().to_str().unwrap().to_owned());
        }
        names.sort();
        assert_eq!(names, ["alice.json", "current"]);
    }

    #[test]
    fn error_for_a_damaged_file_says_what_to_do() {
        let (_folder, store) = store();
        store.save(&login("alice"), false).unwrap();
        let path = store.path("alice", "json");
        let whole = fs::read(&path).unwrap();
        let other = String::from_utf8(whole.clone()).unwrap();
        let damages: [Vec<u8>; 7] = [
            Vec::new(),
            b"\"SECRET\"".to_vec(),
            whole[..whole.len() / 2].to_vec(),
            b"\xff\xfe".to_vec(),
            other.replace("\"version\": 1", "\"version\": 2").into_bytes(),
            other.replace("alice", "mallory").into_bytes(),
            other.replace("07070707", "0707").into_bytes(),
        ];
        for damage in damages {
            fs::write(&path, &damage).unwrap();
            let error = store.load("alice").unwrap_err().to_string();
            assert!(error.contains("damaged") && error.contains("run `chat login alice`"), "{error}");
            assert!(!error.contains("SECRET"), "{error}");
        }
    }

    #[test]
    fn every_name_has_a_valid_file_name() {
        assert_eq!(file_name("al-ice_1.b"), "al-ice_1.b");
        assert_eq!(file_name("../x"), "%2e.%2fx");
        assert_eq!(file_name("é%"), "%c3%a9%25");
        assert_ne!(file_name("a%2f"), file_name("a/"));
    }

    #[tokio::test]
    async fn commands_of_one_account_wait_for_each_other() {
        let (_folder, store) = store();
        let held = store.lock("alice").await.unwrap();
        store.lock("bob").await.unwrap();
        let second = tokio::time::timeout(Duration::from_millis(30), store.lock("alice")).await;
        assert!(second.is_err(), "two commands held the lock");
        drop(held);
        store.lock("alice").await.unwrap();
    }
}
