//! Stores a picture, to test bytes in generated clients. `tests/e2e/tests/clients/album` has it in TypeScript.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Context, service};

#[derive(Default, Serialize, Deserialize)]
struct Album {
    picture: Vec<u8>,
}

/// Bytes within each kind of type.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Page {
    cover: Option<Vec<u8>>,
    photos: Vec<Vec<u8>>,
    stamps: BTreeMap<String, Vec<u8>>,
    notes: Vec<Note>,
    labels: Vec<Label>,
}

/// Only the tag says whether `data` is base64.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Note {
    Text { data: String },
    File { data: Vec<u8> },
}

/// Nothing would say whether a string is base64.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Label {
    Bytes(Vec<u8>),
    Text(String),
}

#[derive(Serialize, JsonSchema)]
struct TooShort {
    picture: Vec<u8>,
}

#[derive(Serialize, JsonSchema)]
struct Uploaded {
    head: Vec<u8>,
}

#[service(app = "album", schema = 1, events(Uploaded))]
impl Album {
    fn upload(&mut self, cx: &mut Context, picture: Vec<u8>) -> Result<(), TooShort> {
        let Some(head) = picture.get(..2) else { return Err(TooShort { picture }) };
        cx.emit("uploads", &Uploaded { head: head.to_vec() });
        self.picture = picture;
        Ok(())
    }

    fn picture(&self) -> &[u8] {
        &self.picture
    }

    fn echo(&self, page: Page) -> Page {
        page
    }

    /// Everybody may follow the uploads.
    #[topics]
    fn may_follow(&self, topic: String) -> bool {
        topic == "uploads"
    }
}
