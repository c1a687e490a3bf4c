//! Reads, writes, lists and deletes the objects of a bucket or a folder, by their [names](crate::names).

use std::{
    error::Error,
    fmt, fs, io, iter,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, future::ready, stream};
use object_store::{
    ObjectStore, ObjectStoreExt as _, local::LocalFileSystem, path::Path as ObjectPath, prefix::PrefixStore,
};
use replicator_environment::Environment;

use crate::{
    BackupError, HistoryId,
    envelope::{self, Key},
    error::describe,
    names::ObjectName,
    s3,
};

/// More than any object or its content has: a full piece, one more entry, and a module.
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

/// A place with the backups of one or more histories. Clones share their connections.
#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The URL or the path, as the operator has given it.
    location: String,
    folder: Option<PathBuf>,
    key: Option<Arc<Key>>,
}

/// An object with its size, or the path of something that is no object of a backup.
pub(crate) type Listed = Result<(ObjectName, u64), String>;

impl Store {
    /// Whether `location` means a store, and not a saved snapshot or a node's folder.
    #[must_use]
    pub fn is_at(location: &Path) -> bool {
        let is_history = |entry: fs::DirEntry| HistoryId::parse(&entry.file_name().to_string_lossy()).is_some();
        location.to_string_lossy().contains("://")
            || fs::read_dir(location).is_ok_and(|all| all.flatten().any(is_history))
    }

    /// Opens `s3://BUCKET/PATH` or a folder. Sends no request yet.
    ///
    /// # Errors
    /// If the location or the secrets can't be used.
    pub fn open(location: &Path, access: &Access, creates_folder: bool) -> Result<Self, BackupError> {
        let key = access.key_file.as_deref().map(Key::read).transpose()?.map(Arc::new);
        let text = location.to_string_lossy();
        let unusable = |why: String| BackupError::Usage(format!("can't use {text} as a store: {why}"));
        let folder = match text.split_once("://").map(|(scheme, rest)| (scheme.trim().to_ascii_lowercase(), rest)) {
            Some((scheme, rest)) if scheme == "s3" => {
                let (bucket, path) = rest.trim().split_once('/').unwrap_or((rest.trim(), ""));
                if bucket.is_empty() || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
                    return Err(unusable(
                        "the name of a bucket must follow s3://; AWS_ENDPOINT_URL names the server".into(),
                    ));
                }
                let path = ObjectPath::parse(path).map_err(|error| unusable(error.to_string()))?;
                let objects = Arc::new(PrefixStore::new(s3::connect(bucket, access)?, path));
                return Ok(Self { objects, location: text.into_owned(), folder: None, key });
            }
            Some((scheme, rest)) if scheme == "file" => Path::new(rest),
            // A mistyped URL must not become a folder on this machine.
            None if !text.to_ascii_lowercase().starts_with("s3:") && !text.is_empty() => location,
            _ => return Err(unusable("write s3://BUCKET/PATH or a folder; AWS_ENDPOINT_URL names the server".into())),
        };
        let created = if creates_folder { fs::create_dir_all(folder) } else { Ok(()) };
        created.and_then(|()| fs::read_dir(folder)).map_err(|error| unusable(error.to_string()))?;
        let files = LocalFileSystem::new_with_prefix(folder).map_err(|error| unusable(describe(&error)))?;
        let (objects, folder) = (Arc::new(files.with_fsync(true)), Some(folder.to_owned()));
        Ok(Self { objects, location: text.into_owned(), folder, key })
    }

    /// Lists the histories that have a folder in the store.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn histories(&self) -> Result<Vec<HistoryId>, BackupError> {
        let listed = self.objects.list_with_delimiter(None).await.map_err(|error| self.failed("list", &error))?;
        let mut histories =
            Vec::from_iter(listed.common_prefixes.iter().filter_map(|path| HistoryId::parse(path.as_ref())));
        histories.sort();
        Ok(histories)
    }

    /// Lists the objects of one `kind` (`base`, `gap` or `log`) whose last index is at least `from`, in any order.
    pub(crate) fn list(
        &self,
        history: HistoryId,
        kind: &str,
        from: u64,
    ) -> impl Stream<Item = Result<Listed, BackupError>> + Unpin {
        let prefix = ObjectPath::from(format!("{history}/{kind}"));
        let listed = match from {
            0 => self.objects.list(Some(&prefix)),
            _ => self.objects.list_with_offset(Some(&prefix), &format!("{prefix}/{from:020}").into()),
        };
        listed.map_err(|error| self.failed("list", &error)).map_ok(|object| {
            let name = object.location.as_ref().split_once('/').and_then(|(_, name)| ObjectName::parse(name));
            name.map(|name| (name, object.size)).ok_or_else(|| object.location.to_string())
        })
    }

    /// Stores an object, whole or not at all. Durable on return.
    pub(crate) async fn put(&self, history: HistoryId, name: ObjectName, content: &[u8]) -> Result<(), BackupError> {
        let path = path_of(history, name);
        let object = envelope::seal(path.as_ref(), content, self.key.as_deref(), Environment::real().random());
        self.objects.put(&path, object.into()).await.map(drop).map_err(|error| self.failed("write to", &error))
    }

    /// Returns the checked content of an object.
    pub(crate) async fn get(&self, history: HistoryId, name: ObjectName) -> Result<Bytes, BackupError> {
        let path = path_of(history, name);
        let failed = |error| match error {
            object_store::Error::NotFound { .. } => BackupError::Damaged(format!("{path} is missing")),
            error => self.failed(&format!("read {path} from"), &error),
        };
        let object = self.objects.get(&path).await.map_err(failed)?;
        if object.meta.size > OBJECT_BYTES_MAX as u64 {
            return Err(BackupError::Damaged(format!("{path} is larger than any object of a backup")));
        }
        envelope::open(path.as_ref(), object.bytes().await.map_err(failed)?, self.key.as_deref())
    }

    pub(crate) async fn has(&self, history: HistoryId, name: ObjectName) -> Result<bool, BackupError> {
        match self.objects.head(&path_of(history, name)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed("read from", &error)),
        }
    }

    /// Deletes the objects of one `kind` that no state from the base at `floor` on needs.
    pub(crate) async fn delete_before(&self, history: HistoryId, kind: &str, floor: u64) -> Result<(), BackupError> {
        let is_old = move |name: &ObjectName| name.needed_until() < floor;
        let old = self
            .list(history, kind, 0)
            .try_filter_map(|listed| ready(Ok(listed.ok().map(|(name, _)| name).filter(is_old))));
        let mut batches = old.try_chunks(1_000);
        while let Some(batch) = batches.try_next().await.map_err(|error| error.1)? {
            let mut deleted =
                self.objects.delete_stream(stream::iter(batch).map(move |name| Ok(path_of(history, name))).boxed());
            while let Some(result) = deleted.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {} // A second command may prune too.
                    Err(error) => return Err(self.failed("delete from", &error)),
                }
            }
        }
        let (Some(folder), kind) =
            (self.folder.as_ref().map(|folder| folder.join(history.to_string())), kind.to_owned())
        else {
            return Ok(());
        };
        let removed = tokio::task::spawn_blocking(move || remove_unfinished_files(&folder, &kind, is_old)).await;
        removed.unwrap_or(Ok(())).map_err(|error| self.failed("delete from", &error))
    }

    fn failed(&self, action: &str, error: &(dyn Error + 'static)) -> BackupError {
        let message = format!("can't {action} {self}: {}", describe(error));
        match iter::successors(Some(error), |error| (*error).source()).any(|cause| cause.is::<s3::Refusal>()) {
            true => BackupError::Refused(message),
            false => BackupError::Unavailable(message),
        }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

fn path_of(history: HistoryId, name: ObjectName) -> ObjectPath {
    format!("{history}/{name}").into()
}

/// Removes the files `NAME#1` that a killed writer leaves in a folder. `object_store` neither lists nor deletes them.
fn remove_unfinished_files(history: &Path, kind: &str, is_old: impl Fn(&ObjectName) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(history.join(kind)).into_iter().flatten().flatten() {
        let name = format!("{kind}/{}", entry.file_name().to_string_lossy());
        if name.split_once('#').and_then(|(name, _)| ObjectName::parse(name)).is_some_and(|name| is_old(&name)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
