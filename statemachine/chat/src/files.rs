//! Stores the contents of attachments and of uploads in progress. The oldest attachments are evicted when space runs
//! out.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use replicator_proto::chat::v1::{
    FileData, ListExpiringFiles, Message, Messages, ReadFile, Upload, Uploaded, chat_response,
};
use statemachine::{Output, SessionId};

use crate::{Chat, encode::reply, refusal::Refusal};

/// Maximum size of the chunk that one request uploads or one query reads.
pub(crate) const PART_BYTES_MAX: usize = 256 << 10;
const FILE_BYTES_MAX: usize = 4 << 20;
/// Overhead of a file, in bytes, which is counted in addition to its content.
const FILE_OVERHEAD_BYTES: u64 = 1_024;

/// Base capacity for files if `max_file_bytes` isn't set. Files may also use the unused part of `max_stored_bytes`.
pub(crate) const CAPACITY_BYTES_MIN: u64 = 128 << 20;
/// Maximum number of files per page of `ListExpiringFiles`.
const EXPIRING_PAGE: usize = 100;
/// Maximum number of files scanned per page of `ListExpiringFiles`.
const EXPIRING_CHECKED_MAX: usize = 2_000;
/// Memory that must remain allocatable while files exceed `CAPACITY_BYTES_MIN`. Without this headroom, files could
/// fill the module's memory, and every new message would fail.
const FREE_BYTES: usize = 1 << 20;

/// The contents of all files. *Invariant:* `bytes` is their total size, and `uploading_bytes` the size of `uploads`.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// Contents of the files that were sent, by the ids of their messages.
    sent: BTreeMap<u64, Vec<u8>>,
    uploads: BTreeMap<SessionId, Vec<u8>>,
    bytes: u64,
    uploading_bytes: u64,
    /// Limit on the total size of all files.
    bytes_max: u64,
    /// Files of messages up to this id are next to be evicted: removing them would free an eighth of `bytes_max`.
    expiring_id: u64,
    /// Size of all files of messages up to `expiring_id`.
    expiring_bytes: u64,
}

fn counted(data: &[u8]) -> u64 {
    data.len() as u64 + FILE_OVERHEAD_BYTES
}

/// Whether the module can allocate `FREE_BYTES`. The cluster's memory limit decides that, so all replicas agree.
fn has_free_memory() -> bool {
    let mut trial: Vec<u8> = Vec::new();
    let is_free = trial.try_reserve_exact(FREE_BYTES).is_ok();
    std::hint::black_box(&trial); // The compiler could leave out an unused allocation.
    is_free
}

impl Files {
    /// Total size of all files, limited by [`Chat::file_capacity`].
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn sent(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.sent.iter().map(|(id, data)| (*id, &data[..]))
    }

    pub(crate) fn uploads(&self) -> impl Iterator<Item = (SessionId, &[u8])> {
        self.uploads.iter().map(|(session, data)| (*session, &data[..]))
    }

    /// Size of the file that the session has uploaded.
    pub(crate) fn uploaded(&self, session: SessionId) -> Option<u64> {
        self.uploads.get(&session).map(|data| data.len() as u64)
    }

    /// Appends a part to the session's upload, or starts a new upload. Removes the oldest sent files until all files
    /// fit into `bytes_max`. If the uploads alone don't fit, changes nothing and returns false.
    fn add(&mut self, session: SessionId, part: &[u8], is_begin: bool, bytes_max: u64) -> bool {
        let before = self.uploads.get(&session).map_or(0, |data| counted(data));
        let after = part.len() as u64 + if is_begin { FILE_OVERHEAD_BYTES } else { before };
        if self.uploading_bytes - before + after > bytes_max {
            return false;
        }
        if is_begin {
            self.drop_upload(session);
        }
        self.insert_upload(session, part);
        self.fit(bytes_max);
        true
    }

    /// Deletes the oldest sent files until all files fit into `bytes_max`, and into the cluster's memory limit.
    pub(crate) fn fit(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
        while (self.bytes > bytes_max || (self.bytes > CAPACITY_BYTES_MIN && !has_free_memory()))
            && let Some(id) = self.sent.keys().next().copied()
        {
            self.remove(id);
        }
        self.mark_expiring();
    }

    /// Whether the file of a message will soon be deleted.
    pub(crate) fn is_expiring(&self, id: u64) -> bool {
        id <= self.expiring_id && self.sent.contains_key(&id)
    }

    /// Whether any file is marked for eviction, because files take more than 7/8 of `bytes_max`.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.expiring(0).next().is_some()
    }

    /// Returns the ids after `id` of the messages whose files are marked for eviction.
    fn expiring(&self, id: u64) -> impl Iterator<Item = u64> {
        self.sent.range((Excluded(id), Unbounded)).map(|(id, _)| *id).take_while(|id| *id <= self.expiring_id)
    }

    /// Moves `expiring_id` so that it marks the fewest old files whose removal leaves at most 7/8 of `bytes_max` in
    /// use.
    fn mark_expiring(&mut self) {
        let kept_max = self.bytes_max - self.bytes_max / 8;
        while self.bytes - self.expiring_bytes > kept_max
            && let Some((id, data)) = self.sent.range((Excluded(self.expiring_id), Unbounded)).next()
        {
            (self.expiring_id, self.expiring_bytes) = (*id, self.expiring_bytes + counted(data));
        }
        while let Some((id, data)) = self.sent.range(..=self.expiring_id).next_back()
            && self.bytes - self.expiring_bytes + counted(data) <= kept_max
        {
            (self.expiring_id, self.expiring_bytes) = (*id - 1, self.expiring_bytes - counted(data));
        }
    }

    /// Appends a part to the session's upload, and starts the upload if there is none.
    pub(crate) fn insert_upload(&mut self, session: SessionId, part: &[u8]) {
        let data = self.uploads.entry(session).or_default();
        let added = part.len() as u64 + if data.is_empty() { FILE_OVERHEAD_BYTES } else { 0 };
        data.extend_from_slice(part);
        self.bytes += added;
        self.uploading_bytes += added;
    }

    pub(crate) fn drop_upload(&mut self, session: SessionId) {
        let bytes = self.uploads.remove(&session).map_or(0, |data| counted(&data));
        self.bytes -= bytes;
        self.uploading_bytes -= bytes;
        self.mark_expiring();
    }

    /// Attaches the session's uploaded file to a message.
    pub(crate) fn attach(&mut self, session: SessionId, id: u64) {
        let mut data = self.uploads.remove(&session).expect("the file was uploaded");
        self.uploading_bytes -= counted(&data);
        data.shrink_to_fit();
        self.sent.insert(id, data);
        self.mark_expiring();
    }

    /// Inserts the file of a message. Returns false if the message already had a file.
    pub(crate) fn insert(&mut self, id: u64, data: Vec<u8>) -> bool {
        let bytes = counted(&data);
        let is_new = self.sent.insert(id, data).is_none();
        if is_new {
            self.bytes += bytes;
            self.expiring_bytes += if id <= self.expiring_id { bytes } else { 0 };
        }
        is_new
    }

    pub(crate) fn remove(&mut self, id: u64) {
        let bytes = self.sent.remove(&id).map_or(0, |data| counted(&data));
        self.bytes -= bytes;
        if id <= self.expiring_id {
            self.expiring_bytes -= bytes;
        }
        self.mark_expiring();
    }
}

impl Chat {
    /// Returns the current limit on the total size of all files.
    pub(crate) fn file_capacity(&self) -> u64 {
        self.config.file_capacity(self.messages.bytes())
    }

    pub(crate) fn upload(&mut self, session: SessionId, upload: &Upload, output: &mut Output) -> Result<(), Refusal> {
        self.own(session)?;
        let before = if upload.offset == 0 { 0 } else { self.files.uploaded(session).unwrap_or(0) };
        if upload.offset != before {
            return Err(Refusal::invalid(format!("the next part of the file begins at {before}")));
        }
        if upload.data.is_empty() || upload.data.len() > PART_BYTES_MAX {
            return Err(Refusal::invalid("a part of a file has 1 to 262144 bytes"));
        }
        let bytes = before + upload.data.len() as u64;
        if bytes > FILE_BYTES_MAX as u64 {
            return Err(Refusal::invalid("a file has at most 4 MiB; make the picture smaller, or send a link"));
        }
        if !self.files.add(session, &upload.data, upload.offset == 0, self.file_capacity()) {
            return Err(Refusal::limit_reached("too many files are being uploaded; try again later"));
        }
        reply(output, chat_response::Result::Uploaded(Uploaded { bytes }));
        Ok(())
    }

    pub(crate) fn list_expiring_files(
        &self,
        session: SessionId,
        list: &ListExpiringFiles,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let mut page = Messages::default();
        for (checked, id) in self.files.expiring(list.after_id).enumerate() {
            if page.messages.len() == EXPIRING_PAGE || checked == EXPIRING_CHECKED_MAX {
                page.more = true;
                break;
            }
            page.next_id = id;
            if let Ok(message) = self.visible(own, id) {
                let view = self.view(own.identity.id, id, message, false);
                page.messages.push(Message { text: String::new(), ..view });
            }
        }
        reply(output, chat_response::Result::Messages(page));
        Ok(())
    }

    pub(crate) fn read_file(&self, session: SessionId, read: &ReadFile, output: &mut Output) -> Result<(), Refusal> {
        self.visible(self.own(session)?, read.message_id)?;
        let data = self.files.sent.get(&read.message_id).ok_or(Refusal::NO_SUCH_FILE)?;
        let offset = usize::try_from(read.offset).unwrap_or(usize::MAX).min(data.len());
        let part = &data[offset..data.len().min(offset + PART_BYTES_MAX)];
        let answer = FileData { data: part.to_vec(), bytes: data.len() as u64 };
        reply(output, chat_response::Result::FileData(answer));
        Ok(())
    }
}
