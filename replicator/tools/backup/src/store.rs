//! Reads, writes, lists and deletes the objects of a bucket or a folder, by their [names](crate::names).

use std::{
    error::Error,
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use object_store::{
    ObjectStore, ObjectStoreExt as _, local::LocalFileSystem, path::Path as ObjectPath, prefix::PrefixStore,
};
use replicator_environment::Environment;
use tokio::time::{Instant, sleep};

use crate::{
    BackupError, HistoryId, Notes,
    envelope::{self, Key},
    error::{IS_ARCHIVED, describe, has_cause},
    folder,
    location::{Location, unusable},
    s3,
};

/// How long a failing read or listing is retried, if [`Store::patient`] has enabled retries.
const RETRY_TIMEOUT: Duration = Duration::from_hours(1);
/// How long a command's first request is retried. A persistent failure there suggests a wrong endpoint.
const FIRST_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PERIOD: Duration = Duration::from_secs(1);
/// Upper bound on an object's size, compressed or not. It exceeds a full log piece plus one entry and a wasm module.
pub(crate) const OBJECT_BYTES_MAX: usize = 64 << 20;

/// The secrets for a store.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// The file with the key that encrypts the objects.
    pub key_file: Option<PathBuf>,
    /// A file with the credentials for S3.
    pub credentials_file: Option<PathBuf>,
    /// Whether the cloud's metadata service may be asked for credentials.
    pub uses_metadata_service: bool,
}

/// A bucket or directory that holds one or more backup histories. Clones share their connections.
#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The normalised URL or absolute path.
    location: String,
    folder: Option<PathBuf>,
    key: Option<Arc<Key>>,
    /// Callback that logs retried failures. `None` if retries are disabled.
    retry_notes: Option<Notes>,
}

/// An object in a listing.
pub(crate) struct Listed {
    /// The path below the history's folder.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// When the object was written, in microseconds since 1970 by the store's clock.
    pub(crate) uploaded_us: i64,
}

impl Store {
    /// Whether `location` is a backup store, as opposed to a snapshot file or a node's data directory.
    #[must_use]
    pub fn is_at(location: &Path) -> bool {
        let is_history = |entry: fs::DirEntry| HistoryId::parse(&entry.file_name().to_string_lossy()).is_some();
        location.to_string_lossy().contains("://")
            || fs::read_dir(location).is_ok_and(|all| all.flatten().any(is_history))
    }

    /// Opens `s3://BUCKET/PATH` or a folder. Sends no request yet, and creates nothing.
    ///
    /// # Errors
    /// If the location or the secrets can't be used.
    pub fn open(location: &Path, access: &Access, may_be_missing: bool) -> Result<Self, BackupError> {
        let key = access.key_file.as_deref().map(Key::read).transpose()?.map(Arc::new);
        let place = Location::parse(location)?;
        let name = place.to_string();
        match place {
            Location::Bucket(bucket, path) => {
                Ok(Self { key, ..Self::with_objects(PrefixStore::new(s3::connect(&bucket, access)?, path), name) })
            }
            Location::Folder(folder) => {
                if !may_be_missing {
                    fs::read_dir(&folder).map_err(|error| unusable(location, error))?;
                }
                let prefix = ObjectPath::from_absolute_path(&folder).map_err(|error| unusable(location, error))?;
                let files = PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix);
                Ok(Self { key, folder: Some(folder), ..Self::with_objects(files, name) })
            }
        }
    }

    /// Returns the normalised form of `location`, which identifies the store in the cluster's records.
    ///
    /// # Errors
    /// If `location` is neither a bucket nor a folder.
    pub fn name_of(location: &Path) -> Result<String, BackupError> {
        Location::parse(location).map(|place| place.to_string())
    }

    pub(crate) fn with_objects(objects: impl ObjectStore, location: String) -> Self {
        Self { objects: Arc::new(objects), location, folder: None, key: None, retry_notes: None }
    }

    /// Enables retries of reads and listings in a bucket, so that a brief outage doesn't abort a long restore. `notes`
    /// logs each retry.
    #[must_use]
    pub fn patient(self, notes: Notes) -> Self {
        Self { retry_notes: (!self.is_folder()).then_some(notes), ..self }
    }

    pub(crate) const fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Lists the histories that have a folder in the store.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn histories(&self) -> Result<Vec<HistoryId>, BackupError> {
        let mut failing_since = None;
        let listed = loop {
            match self.objects.list_with_delimiter(None).await {
                Ok(listed) => break listed,
                // This is a command's first request, so a persistent failure probably means a wrong endpoint.
                Err(error) if failing_since.is_some_and(|since: Instant| since.elapsed() >= FIRST_RETRY_TIMEOUT) => {
                    return Err(self.failed("list", &error));
                }
                Err(error) => self.wait_to_retry(self.failed("list", &error), &mut failing_since).await?,
            }
        };
        let mut histories =
            Vec::from_iter(listed.common_prefixes.iter().filter_map(|path| HistoryId::parse(path.as_ref())));
        histories.sort();
        Ok(histories)
    }

    /// Calls `each` for the objects of one `kind` whose last index is at least `from`, in any order and possibly more
    /// than once.
    pub(crate) async fn list(
        &self,
        history: HistoryId,
        kind: &str,
        from: u64,
        mut each: impl FnMut(Listed),
    ) -> Result<(), BackupError> {
        let offset = if from == 0 { String::new() } else { format!("{from:020}") };
        if let Some(folder) = self.folder_of(history) {
            return folder::list(&folder, kind, &offset, each).await.map_err(|error| self.failed("list", &error));
        }
        let prefix = path_of(history, kind);
        let list_after = |after: Option<&ObjectPath>| match after {
            Some(after) => self.objects.list_with_offset(Some(&prefix), after),
            None => self.objects.list(Some(&prefix)),
        };
        let start = (from > 0).then(|| ObjectPath::from(format!("{prefix}/{offset}")));
        let (mut objects, mut last) = (list_after(start.as_ref()), start.clone());
        let (mut is_sorted, mut failing_since) = (true, None);
        while let Some(object) = objects.next().await {
            match object {
                Ok(object) => {
                    let name = object.location.as_ref().split_once('/').map_or("", |(_, name)| name).to_owned();
                    each(Listed { name, bytes: object.size, uploaded_us: object.last_modified.timestamp_micros() });
                    is_sorted &= last.as_ref() < Some(&object.location);
                    last = Some(object.location);
                }
                Err(error) => {
                    self.wait_to_retry(self.failed("list", &error), &mut failing_since).await?;
                    // S3 lists in order, except for directory buckets.
                    objects = list_after(if is_sorted { last.as_ref() } else { start.as_ref() });
                }
            }
        }
        Ok(())
    }

    /// Creates the directory of a new history. No other operation creates the store's directory, so an unmounted mount
    /// point stays empty.
    pub(crate) async fn create_folder(&self, history: HistoryId) -> Result<(), BackupError> {
        self.in_folder(history, "write to", folder::create).await
    }

    /// Removes the folder of a history, as far as it is empty.
    pub(crate) async fn remove_folder(&self, history: HistoryId) -> Result<(), BackupError> {
        let remove = |folder: &Path| {
            for kind in ["base", "log", "gap", "label", ""] {
                let _ = fs::remove_dir(folder.join(kind)); // A folder with somebody else's files stays.
            }
            Ok(())
        };
        self.in_folder(history, "delete from", remove).await
    }

    /// Stores an object atomically. Durable on return. A missing history directory is [`BackupError::Damaged`].
    pub(crate) async fn put(&self, history: HistoryId, name: impl ToString, content: &[u8]) -> Result<(), BackupError> {
        let path = path_of(history, &name.to_string());
        let is_missing = self.in_folder(history, "write to", |folder| Ok(!fs::exists(folder)?)).await?;
        if is_missing {
            return Err(BackupError::Damaged(format!("can't write to {self}: the folder {history} is gone")));
        }
        let object = envelope::seal(path.as_ref(), content, self.key.as_deref(), Environment::real().random());
        self.objects.put(&path, object.into()).await.map(drop).map_err(|error| self.failed("write to", &error))
    }

    /// Reads an object, verifies its checksum, and returns its decrypted content.
    pub(crate) async fn get(&self, history: HistoryId, name: impl ToString) -> Result<Bytes, BackupError> {
        let (path, mut failing_since) = (path_of(history, &name.to_string()), None);
        loop {
            match self.get_once(&path).await {
                Err(error) => self.wait_to_retry(error, &mut failing_since).await?,
                content => return content,
            }
        }
    }

    async fn get_once(&self, path: &ObjectPath) -> Result<Bytes, BackupError> {
        let failed = |error| match error {
            object_store::Error::NotFound { .. } => BackupError::Damaged(format!("{path} is missing")),
            error if has_cause::<s3::Archived>(&error) => BackupError::Damaged(format!("{path} {IS_ARCHIVED}")),
            error => self.failed(&format!("read {path} from"), &error),
        };
        let object = self.objects.get(path).await.map_err(failed)?;
        if object.meta.size > OBJECT_BYTES_MAX as u64 {
            return Err(BackupError::Damaged(format!("{path} is larger than any object of a backup")));
        }
        envelope::open(path.as_ref(), object.bytes().await.map_err(failed)?, self.key.as_deref())
    }

    /// Deletes the objects of one `kind` whose names `is_old` selects, the oldest first.
    pub(crate) async fn delete(
        &self,
        history: HistoryId,
        kind: &'static str,
        is_old: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Result<(), BackupError> {
        let mut old = Vec::new();
        self.list(history, kind, 0, |listed| old.extend(Some(listed.name).filter(|name| is_old(name)))).await?;
        old.sort_unstable();
        let paths = stream::iter(old).map(move |name| Ok(path_of(history, &name)));
        let mut deleted = self.objects.delete_stream(paths.boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {} // Another process may be pruning too.
                Err(error) => return Err(self.failed("delete from", &error)),
            }
        }
        self.in_folder(history, "delete from", move |folder| folder::remove_unfinished(folder, kind, is_old)).await
    }

    fn folder_of(&self, history: HistoryId) -> Option<PathBuf> {
        self.folder.as_ref().map(|folder| folder.join(history.to_string()))
    }

    /// Runs `work` on a blocking thread with the directory of `history`. For a bucket, returns `T::default()` instead.
    async fn in_folder<T: Default + Send + 'static>(
        &self,
        history: HistoryId,
        action: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let Some(folder) = self.folder_of(history) else { return Ok(T::default()) };
        let done = tokio::task::spawn_blocking(move || work(&folder)).await;
        done.unwrap_or_else(|error| Err(error.into())).map_err(|error| self.failed(action, &error))
    }

    /// Sleeps before a retry if `error` is transient and retries are enabled and not exhausted. Otherwise returns
    /// `error`.
    async fn wait_to_retry(&self, error: BackupError, failing_since: &mut Option<Instant>) -> Result<(), BackupError> {
        let (BackupError::Unavailable(why), Some(notes)) = (&error, &self.retry_notes) else { return Err(error) };
        if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
            return Err(error);
        }
        notes(&format!("{why}; trying again"));
        sleep(RETRY_PERIOD).await;
        Ok(())
    }

    fn failed(&self, action: &str, error: &(dyn Error + 'static)) -> BackupError {
        let message = format!("can't {action} {self}: {}", describe(error));
        if has_cause::<s3::Refusal>(error) { BackupError::Refused(message) } else { BackupError::Unavailable(message) }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

fn path_of(history: HistoryId, name: &str) -> ObjectPath {
    format!("{history}/{name}").into()
}
