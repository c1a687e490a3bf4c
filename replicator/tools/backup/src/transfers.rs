//! Downloads modules and saved snapshots from a node.

use std::{fs::File, io::Write as _, os::fd::AsRawFd as _};

use anyhow::ensure;
use bytes::{Bytes, BytesMut};
use replicator_client::{
    CallChannel,
    proto::{self as pb, admin_service_client::AdminServiceClient},
};
use replicator_machine::load::MODULE_BYTES_MAX;
use replicator_offline::OfflineError;
use replicator_storage::{SavedSnapshot, StorageError};
use ring::digest::{SHA256, digest};
use tonic::Status;

use crate::Progress;

type Admin = AdminServiceClient<CallChannel>;

/// Downloads a module from one node.
///
/// # Errors
/// The node's error, or `UNAVAILABLE` if the bytes don't match `hash`, so that the caller tries the next node.
pub async fn download_module(admin: &mut Admin, hash: &[u8]) -> Result<Bytes, Status> {
    let request = pb::DownloadModuleRequest { sha256: hash.to_vec().into() };
    let mut chunks = admin.download_module(request).await?.into_inner();
    let mut module = BytesMut::new();
    while let Some(pb::DownloadModuleResponse { chunk }) = chunks.message().await? {
        if module.len() + chunk.len() > MODULE_BYTES_MAX {
            return Err(Status::unavailable("the node sent more than a module may have"));
        }
        module.extend_from_slice(&chunk);
    }
    match digest(&SHA256, &module).as_ref() == hash {
        true => Ok(module.freeze()),
        false => Err(Status::unavailable("the node sent another module")),
    }
}

/// Downloads a saved snapshot into a temporary file. The file has no name, so no copy of the data is left, however this
/// process ends.
///
/// # Errors
/// If the node or the file fails.
pub async fn download_snapshot(
    admin: &mut Admin,
    request: pb::SaveSnapshotRequest,
    progress: Progress<'_>,
) -> anyhow::Result<SavedSnapshot> {
    let mut file = tempfile::tempfile().map_err(OfflineError::Scratch)?;
    let mut pieces = admin.save_snapshot(request).await?.into_inner();
    let (mut received, mut total) = (0, 0);
    while let Some(pb::SaveSnapshotResponse { total_bytes, piece, .. }) = pieces.message().await? {
        file.write_all(&piece).map_err(OfflineError::Scratch)?;
        (received, total) = (received + piece.len() as u64, total + total_bytes);
        progress(received, total);
    }
    ensure!(received == total, "the node ended the transfer early");
    Ok(open_nameless(&file)?)
}

pub(crate) fn open_nameless(file: &File) -> Result<SavedSnapshot, StorageError> {
    SavedSnapshot::open(format!("/dev/fd/{}", file.as_raw_fd()))
}
