//! Treats methods that return a plain value and methods that return a `Result` uniformly in generated code.

use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::de::DeserializeOwned;

use crate::interface::Describing;

/// Wraps a method's return value for specialisation: a `Result` resolves to the inherent functions, and other types
/// fall back to [`Plain`]. Unlike a syntactic check in the macro, this recognises type aliases of `Result`.
pub struct Returned<T>(pub T);

impl<T, E> Returned<Result<T, E>> {
    /// Whether the method returns a `Result`.
    pub const IS_RESULT: bool = true;

    /// Returns the method's result.
    pub fn result(self) -> Result<T, E> {
        self.0
    }

    /// Describes the types of a method's result and error.
    pub fn describe(method: Describing<'_>)
    where
        T: JsonSchema,
        E: JsonSchema,
    {
        method.returns::<T>().fails::<E>();
    }
}

/// Functions for return values that aren't a `Result`.
pub trait Plain<T>: Sized {
    /// Whether the method returns a `Result`.
    const IS_RESULT: bool = false;

    /// Wraps the value in `Ok`.
    fn result(self) -> Result<T, String>;

    /// Describes the type of a method's result.
    fn describe(method: Describing<'_>)
    where
        T: JsonSchema,
    {
        method.returns::<T>();
    }
}

impl<T> Plain<T> for Returned<T> {
    fn result(self) -> Result<T, String> {
        Ok(self.0)
    }
}

/// The owned form of a type that a method returns by reference.
pub trait Owned {
    /// Such as `String` for `str`.
    type Owned;
}

impl<T> Owned for T {
    type Owned = T;
}

impl<T> Owned for [T] {
    type Owned = Vec<T>;
}

impl Owned for str {
    type Owned = String;
}

impl Owned for Path {
    type Owned = PathBuf;
}

/// Decodes the `reply` to a call of `method` as the method's return type.
///
/// # Panics
/// If the call has failed, or the type can't be read back from its JSON.
pub(crate) fn decode_reply<T: DeserializeOwned>(method: &str, reply: &str, returns_result: bool) -> T {
    // The reply is `{"ok":VALUE}` or `{"error":VALUE}`. Serde reads a `Result` from `{"Ok":VALUE}`.
    let value = |outcome: &str| reply.strip_prefix(outcome)?.strip_suffix('}');
    let result = match (value(r#"{"ok":"#), value(r#"{"error":"#)) {
        (Some(value), _) if returns_result => format!(r#"{{"Ok":{value}}}"#),
        (_, Some(error)) if returns_result => format!(r#"{{"Err":{error}}}"#),
        (Some(value), _) => value.to_owned(),
        _ => panic!("{method} has failed: {reply}"),
    };
    serde_json::from_str(&result)
        .unwrap_or_else(|why| panic!("the result of {method} can't be read back from JSON: {why}"))
}
