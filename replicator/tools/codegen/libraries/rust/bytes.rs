//! Lets bytes travel as base64. Serde writes and reads a `Vec<u8>` as a list of numbers, so this module rewrites the
//! JSON text of arguments and results.

mod base64;
mod outline;
#[allow(dead_code, reason = "a client only reads the shapes that were generated for it")]
mod shapes;
mod translation;

use std::{collections::BTreeMap, sync::LazyLock};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};

use self::{
    shapes::{BASE64_ARGUMENT, Shapes},
    translation::{Form, translate},
};

/// The members of a JSON object.
type Members = BTreeMap<String, Box<RawValue>>;

static SHAPES: LazyLock<Shapes> =
    LazyLock::new(|| serde_json::from_str(include_str!("bytes/shapes.json")).expect("the generator has written them"));

/// Returns the arguments of `method` with their bytes in base64. If `wants_base64`, they ask for base64 in the result.
/// None if they have no JSON form, which the service then rejects.
pub(crate) fn encode(method: &str, arguments: &impl Serialize, wants_base64: bool) -> Option<Members> {
    let shapes = &SHAPES.methods[method];
    let json = translate(&SHAPES, shapes.arguments, &serde_json::to_string(arguments).ok()?, Form::Base64).ok()?;
    let mut arguments: Members = serde_json::from_str(&json).ok()?;
    if wants_base64 && SHAPES.table[shapes.result].has_bytes {
        arguments.insert(BASE64_ARGUMENT.to_owned(), to_raw_value(&true).ok()?);
    }
    Some(arguments)
}

/// Deserialises a result of `method`, whose bytes may be base64.
pub(crate) fn decode<T: DeserializeOwned>(method: &str, result: Box<RawValue>) -> Result<T, String> {
    let json = translate(&SHAPES, SHAPES.methods[method].result, result.get(), Form::List);
    serde_json::from_str(&json.map_err(|why| format!("{method}{why}"))?).map_err(|error| format!("{method}: {error}"))
}
