//! Stores the contents of attachments and of uploads in progress.

use std::collections::{BTreeMap, TryReserveError};

use replicator_proto::chat::v1::{FileData, ReadFile, Upload, Uploaded, chat_response};
use statemachine::{Output, SessionId};

use crate::{Chat, encode::reply, refusal::Refusal};

/// Maximum size of the chunk that one request uploads or one query reads.
pub(crate) const PART_BYTES_MAX: usize = 256 << 10;
pub(crate) const FILE_BYTES_MAX: usize = 4 << 20;
/// Bytes that `max_file_bytes` counts for a file, in addition to its content.
const FILE_OVERHEAD_BYTES: u64 = 1_024;

/// The contents of all files. *Invariant:* `bytes` is their total size.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// Contents of the files that were sent, by the ids of their messages.
    sent: BTreeMap<u64, Vec<u8>>,
    uploads: BTreeMap<SessionId, Vec<u8>>,
    bytes: u64,
    /// Total size of the sent files that were ever removed, in this instance of the module.
    pub(crate) freed_bytes: u64,
}

fn counted(data: &[u8]) -> u64 {
    data.len() as u64 + FILE_OVERHEAD_BYTES
}

impl Files {
    /// Total size of all files and uploads, as `max_file_bytes` counts it.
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

    /// Begins the session's upload, in place of an earlier one.
    pub(crate) fn begin_upload(&mut self, session: SessionId, part: &[u8]) {
        self.drop_upload(session);
        self.bytes += counted(part);
        self.uploads.insert(session, part.to_vec());
    }

    /// Appends a part to the session's upload. Fails if no free block of the heap fits the whole file.
    fn extend_upload(&mut self, session: SessionId, part: &[u8]) -> Result<(), TryReserveError> {
        let data = self.uploads.get_mut(&session).expect("the upload has begun");
        data.try_reserve_exact(part.len())?;
        data.extend_from_slice(part);
        self.bytes += part.len() as u64;
        Ok(())
    }

    pub(crate) fn drop_upload(&mut self, session: SessionId) {
        self.bytes -= self.uploads.remove(&session).map_or(0, |data| counted(&data));
    }

    /// Attaches the session's uploaded file to a message.
    pub(crate) fn attach(&mut self, session: SessionId, id: u64) {
        self.sent.insert(id, self.uploads.remove(&session).expect("the file was uploaded"));
    }

    /// Inserts the file of a message. Returns false if the message already had a file.
    pub(crate) fn insert(&mut self, id: u64, data: Vec<u8>) -> bool {
        self.bytes += counted(&data);
        self.sent.insert(id, data).is_none()
    }

    pub(crate) fn remove(&mut self, id: u64) {
        let Some(data) = self.sent.remove(&id) else { return };
        self.bytes -= counted(&data);
        self.freed_bytes += data.len() as u64;
    }

    /// Iterates over the contents of all sent files, for a [compaction](crate::compaction).
    pub(crate) fn buffers(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        self.sent.values_mut()
    }
}

impl Chat {
    pub(crate) fn upload(&mut self, session: SessionId, upload: &Upload, output: &mut Output) -> Result<(), Refusal> {
        self.own(session)?;
        let uploaded = self.files.uploaded(session);
        let before = if upload.offset == 0 { 0 } else { uploaded.unwrap_or(0) };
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
        let others = self.files.bytes - uploaded.map_or(0, |uploaded| uploaded + FILE_OVERHEAD_BYTES);
        self.check_file_capacity(others + bytes + FILE_OVERHEAD_BYTES)?;
        match upload.offset {
            0 => self.files.begin_upload(session, &upload.data),
            _ => self.files.extend_upload(session, &upload.data).map_err(|_| Refusal::FULL_FOR_FILES)?,
        }
        reply(output, chat_response::Result::Uploaded(Uploaded { bytes }));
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
