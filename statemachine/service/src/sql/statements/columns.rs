//! Finds the column for each field of a row, by the same rules in Rust and in TypeScript.

use std::borrow::Cow;

use serde::Deserialize;
use statemachine_wire::surrogates::replace_halves;

use crate::sql::{Error, Result, with_statement};

/// How a statement's rows are read, as far as the build knows.
#[doc(hidden)]
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowUse {
    #[default]
    Unknown,
    /// Each column becomes a property.
    AllColumns,
    /// Rows are read into a struct. Holds each field's name, and whether the field is known to be required.
    Fields(Vec<(String, bool)>),
}

impl RowUse {
    /// Checks that rows with these `columns` can be read in this way.
    ///
    /// # Errors
    /// As [`find_column`].
    pub fn check(&self, columns: &[&str]) -> Result<()> {
        let find = |field, is_required| find_column(columns, field, is_required).map(drop);
        match self {
            Self::Unknown => Ok(()),
            Self::AllColumns => columns.iter().try_for_each(|column| find(*column, true)),
            Self::Fields(fields) => fields.iter().try_for_each(|(field, is_required)| find(field, *is_required)),
        }
    }
}

/// Returns the index of the column for `field`. Tries an exact match, then a case-insensitive match, then
/// [`is_similar`].
///
/// # Errors
/// If two columns match equally well, or if no column matches a required field.
#[doc(hidden)]
pub fn find_column(columns: &[&str], field: &str, is_required: bool) -> Result<Option<usize>> {
    for fits in [<str as PartialEq>::eq, str::eq_ignore_ascii_case, is_similar] {
        let mut fitting = (0..columns.len()).filter(|at| fits(columns[*at], field));
        match (fitting.next(), fitting.next()) {
            (None, _) => {}
            (found, None) => return Ok(found),
            _ => {
                return Err(Error::new(format!("the row has two columns {field}: select one, or rename it with `as`")));
            }
        }
    }
    match is_required {
        true => Err(Error::new(format!("the row has no column {field}, but {}", columns.join(", ")))),
        false => Ok(None),
    }
}

/// Whether two names differ only in letter case and inner underscores, like `dueAt` and `due_at`, but not `_id` and `id`.
#[doc(hidden)]
#[must_use]
pub fn is_similar(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    let leading_underscores = |name: &str| name.bytes().take_while(|byte| *byte == b'_').count();
    leading_underscores(one) == leading_underscores(other) && letters(one).eq(letters(other))
}

/// Returns the JSON text of a text value or JSONB blob, with lone surrogates replaced so that serde accepts it. None
/// for other values.
#[doc(hidden)]
#[must_use]
pub fn json_text(value: rusqlite::types::ValueRef<'_>) -> Option<Cow<'_, [u8]>> {
    if let rusqlite::types::ValueRef::Text(text) = value {
        return Some(replace_halves(text));
    }
    let (blob, select) = (value.as_blob().ok()?, "select json(?1) where json_valid(?1, 8)");
    let text: String = with_statement(select, |select| Ok(select.query_row([blob], |row| row.get(0))?)).ok()?;
    Some(replace_halves(text.as_bytes()).into_owned().into())
}
