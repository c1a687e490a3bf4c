//! Treats methods that return a plain value and methods that return a `Result` uniformly in generated code.

use schemars::JsonSchema;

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
