//! Finds and marks archived objects in the XML of a listing, because `object_store` drops their storage class.

use std::ops::Range;

use bytes::Bytes;
use quick_xml::{DeError, Reader, escape::escape, events::Event};
use serde::Deserialize;

use super::ARCHIVED_TAG;

/// An element `Contents` of a listing.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedObject {
    pub(super) key: String,
    pub(super) size: u64,
    last_modified: String,
    storage_class: String,
    restore_status: RestoreStatus,
    /// The position of the element in the listing, in bytes.
    #[serde(skip)]
    span: Range<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestoreStatus {
    /// `None` if no restore from the archive was requested, or the listing omits the status.
    is_restore_in_progress: Option<bool>,
}

/// Returns the objects with an archive storage class, except those that `listing` reports as restored.
pub(super) fn find_archived(listing: &[u8]) -> Result<Vec<ListedObject>, DeError> {
    let listing = without_bom(listing);
    let (mut reader, mut archived) = (Reader::from_reader(listing), Vec::new());
    loop {
        let start = reader.buffer_position() as usize;
        match reader.read_event()? {
            Event::Start(tag) if tag.local_name().as_ref() == "Contents" => {
                reader.read_to_end(tag.name())?;
                let span = start..reader.buffer_position() as usize;
                let object: ListedObject = quick_xml::de::from_reader(&listing[span.clone()])?;
                let is_thawed = object.restore_status.is_restore_in_progress == Some(false);
                if matches!(object.storage_class.as_str(), "GLACIER" | "DEEP_ARCHIVE") && !is_thawed {
                    archived.push(ListedObject { span, ..object });
                }
            }
            Event::Eof => return Ok(archived),
            _ => {}
        }
    }
}

/// Gives the ETag [`ARCHIVED_TAG`] to `objects`, which must come from `listing`, in its order.
pub(super) fn mark_archived(listing: &[u8], objects: Vec<ListedObject>) -> Bytes {
    let (listing, mut marked, mut copied) = (without_bom(listing), Vec::new(), 0);
    for ListedObject { key, size, last_modified, span, .. } in objects {
        let (key, time) = (escape(key), escape(last_modified));
        let fields = format!("<Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified>");
        marked.extend_from_slice(&listing[copied..span.start]);
        marked.extend_from_slice(format!("<Contents>{fields}<ETag>{ARCHIVED_TAG}</ETag></Contents>").as_bytes());
        copied = span.end;
    }
    marked.extend_from_slice(&listing[copied..]);
    marked.into()
}

/// Drops a byte order mark, so that the reader's positions are indexes into the text.
fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}
