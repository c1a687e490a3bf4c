//! A *base* is a full snapshot in a backup store. It is split into parts, so that it needs neither much memory nor a
//! multipart upload.
//!
//! Parts are uploaded in order. So a base without its last part is unfinished, and a base that lacks any other part is
//! corrupt.

use std::{collections::BTreeSet, io::Write as _};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use replicator_machine::image_time_us;
use replicator_offline::OfflineError;
use replicator_storage::{SavedSnapshot, StorageError};

use crate::{
    BackupError, HistoryId, Moment, Store,
    names::{BaseName, ObjectName, engine_id},
    transfers::open_nameless,
};

const PART_BYTES: u64 = 4 << 20;

/// A base snapshot, as far as a listing of the store describes it.
#[derive(Debug, Clone)]
pub(crate) struct Base {
    pub(crate) name: BaseName,
    /// The numbers of the parts that exist.
    pub(crate) parts: BTreeSet<u32>,
    pub(crate) bytes: u64,
    /// When the oldest part was written, in microseconds since 1970. A lifecycle rule counts from then.
    pub(crate) uploaded_us: i64,
    /// The number of a zero-length part, if any. A crash or a full disk can leave such a part.
    pub(crate) empty_part: Option<u32>,
}

impl Base {
    pub(crate) fn new(name: BaseName, bytes: u64, uploaded_us: i64) -> Self {
        Self { name, parts: [].into(), bytes, uploaded_us, empty_part: None }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.parts.contains(&self.name.parts)
    }

    /// Returns a part that is missing or empty.
    pub(crate) fn missing_part(&self) -> Option<ObjectName> {
        let missing = (1..=self.name.parts).find(|part| !self.parts.contains(part));
        missing.or(self.empty_part).map(|part| ObjectName::Part(self.name, part))
    }
}

impl BaseName {
    pub(crate) fn of(saved: &SavedSnapshot) -> Result<Self, StorageError> {
        let info = &saved.head().manifest.info;
        Ok(Self {
            index: info.position.index.0,
            // Fall back to the creation time, so that backups continue if upgraded nodes write a newer image format.
            time_us: image_time_us(&mut saved.image()?).unwrap_or(info.created_us).max(0),
            digest: info.digest as u64,
            engine: engine_id(&info.engine),
            seal: u64::from_be_bytes(*saved.seal().first_chunk().expect("a seal has 32 bytes")),
            parts: saved.bytes().div_ceil(PART_BYTES) as u32,
        })
    }

    pub(crate) const fn moment(self) -> Moment {
        Moment { log_index: self.index, time_us: self.time_us }
    }

    pub(crate) const fn last_part(self) -> ObjectName {
        ObjectName::Part(self, self.parts)
    }

    /// Reads all parts of the base snapshot, and fails if any is missing or corrupt.
    pub(crate) async fn check(self, store: &Store, history: HistoryId) -> Result<(), BackupError> {
        for part in 1..=self.parts {
            store.get(history, ObjectName::Part(self, part)).await?;
        }
        Ok(())
    }

    /// Returns the last of `bases` that is intact, if any.
    pub(crate) async fn find_intact(bases: &[Self], store: &Store, id: HistoryId) -> Result<Option<Self>, BackupError> {
        for base in bases.iter().rev() {
            match base.check(store, id).await {
                Err(BackupError::Damaged(_)) => {}
                checked => return checked.map(|()| Some(*base)),
            }
        }
        Ok(None)
    }

    /// Downloads the base snapshot into a temporary file. Calls `received` with the size of each part.
    pub(crate) async fn get(
        self,
        store: &Store,
        history: HistoryId,
        mut received: impl FnMut(u64),
    ) -> anyhow::Result<SavedSnapshot> {
        let mut file = tempfile::tempfile().map_err(OfflineError::Scratch)?;
        let mut parts =
            stream::iter(1..=self.parts).map(|part| store.get(history, ObjectName::Part(self, part))).buffered(6);
        while let Some(part) = parts.try_next().await? {
            file.write_all(&part).map_err(OfflineError::Scratch)?;
            received(part.len() as u64);
        }
        Ok(open_nameless(&file)?)
    }
}

/// Returns the content of a part, counted from 1.
pub(crate) fn read_part(saved: &SavedSnapshot, part: u32) -> Result<Vec<u8>, StorageError> {
    let offset = u64::from(part - 1) * PART_BYTES;
    saved.read_at(offset, PART_BYTES.min(saved.bytes() - offset) as usize)
}
