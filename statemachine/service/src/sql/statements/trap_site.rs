//! Reports where a call ran out of fuel, for the export `rsm_where` (docs/reference/guest-abi.md).
//!
//! The call may have trapped anywhere, even inside the allocator or with a `RefCell` borrowed. So this code doesn't
//! allocate. It reads only data that SQLite keeps anyway, and so adds no cost to other calls.

use std::{
    cell::Cell,
    fmt::{self, Write},
    iter, ptr, slice,
};

use rusqlite::ffi::{self, sqlite3_stmt};

use super::script;
use crate::sql::call;

/// Maximum length of the trap site's description.
const TEXT_BYTES_MAX: usize = 700;
/// Maximum total number of SQL characters shown for the running statements.
const SQL_CHARS_MAX: usize = 300;
/// Maximum number of bytes read from a statement's text, as `rsm_where` has little fuel.
const READ_BYTES_MAX: usize = 2_000;

/// A one-line description of where a call trapped, appended to the message "out of fuel". The guest ABI fixes its
/// layout.
#[doc(hidden)]
#[derive(Debug)]
#[repr(C)]
pub struct TrapSite {
    len: u32,
    bytes: [u8; TEXT_BYTES_MAX],
}

impl TrapSite {
    const EMPTY: Self = Self { len: 0, bytes: [0; TEXT_BYTES_MAX] };

    /// Describes the source location `code`, if known, and the running SQL statement, if any.
    #[must_use]
    pub fn current(code: Option<&dyn fmt::Display>) -> Self {
        let mut site = Self::EMPTY;
        // An error means that the text was truncated.
        let _ = code.map_or(Ok(()), |code| write!(site, "in {code}")).and_then(|()| site.write_statements());
        site
    }

    #[must_use]
    pub fn text(&self) -> &str {
        valid_prefix(&self.bytes[..self.len as usize])
    }

    /// Returns the result of `rsm_where`: the address of a copy that outlasts the export's call.
    #[must_use]
    pub fn into_address(self) -> i32 {
        thread_local!(static LAST: Cell<TrapSite> = const { Cell::new(TrapSite::EMPTY) });
        LAST.set(self);
        LAST.with(|last| last.as_ptr().expose_provenance() as i32)
    }

    /// Writes the running statement. An open statement without a current row is the innermost, as `for_each` nests
    /// statements only while it has a row. If all open statements have rows, the running statement is unknown, so all
    /// are listed.
    fn write_statements(&mut self) -> fmt::Result {
        let all_have_rows = open_statements().all(|open| open.has_row);
        let candidates = || open_statements().filter(|open| all_have_rows || !open.has_row);
        let count = candidates().count();
        if count > 0 && self.len > 0 {
            self.write_str(", ")?;
        }
        let mut prefix = if count == 1 { "in the statement: " } else { "in one of the statements: " };
        for open in candidates() {
            self.write_str(prefix)?;
            self.write_sql(open.sql, SQL_CHARS_MAX / count)?;
            prefix = "; ";
        }
        Ok(())
    }

    /// Writes `sql` without comments and with string literals redacted, to keep the data in an operator's SQL out of
    /// logs.
    fn write_sql(&mut self, sql: &str, chars_max: usize) -> fmt::Result {
        let (mut end, mut count) = (0, 0);
        for (start, token) in script::tokens(sql) {
            let space = (count > 0 && start > end).then_some(' ');
            end = start + token.len();
            for character in space.into_iter().chain(if token.starts_with('\'') { "'…'" } else { token }.chars()) {
                if count == chars_max {
                    return self.write_char('…');
                }
                self.write_char(character)?;
                count += 1;
            }
        }
        Ok(())
    }
}

impl Write for TrapSite {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars().map(|character| if character.is_control() { ' ' } else { character }) {
            let room = self.bytes[self.len as usize..].get_mut(..character.len_utf8()).ok_or(fmt::Error)?;
            self.len += character.encode_utf8(room).len() as u32;
        }
        Ok(())
    }
}

/// A statement that has begun, and has neither ended nor been reset.
struct OpenStatement<'a> {
    sql: &'a str,
    has_row: bool,
}

/// Returns the open statements of the current call. Their texts are valid until other SQL runs.
fn open_statements<'a>() -> impl Iterator<Item = OpenStatement<'a>> {
    let connection = call::raw_connection();
    // SAFETY, here and below: the connection is open, and its list has only statements that aren't finalised.
    let after = move |statement: *mut sqlite3_stmt| {
        Some(unsafe { ffi::sqlite3_next_stmt(connection?, statement) }).filter(|next| !next.is_null())
    };
    iter::successors(after(ptr::null_mut()), move |&statement| after(statement)).filter_map(|statement| unsafe {
        let text = ffi::sqlite3_sql(statement).cast::<u8>();
        if text.is_null() || ffi::sqlite3_stmt_busy(statement) == 0 {
            return None;
        }
        let len = (0..READ_BYTES_MAX).take_while(|&at| *text.add(at) != 0).count();
        let sql = valid_prefix(slice::from_raw_parts(text, len));
        (!is_internal(sql)).then(|| OpenStatement { sql, has_row: ffi::sqlite3_data_count(statement) > 0 })
    })
}

/// Whether SQLite generated `sql` for a virtual table, such as a full-text index. Such a statement would mean nothing
/// to the service's author, and may contain a bound value.
fn is_internal(sql: &str) -> bool {
    sql.contains("'main'.") || sql.contains("\"main\".") || sql.starts_with("PRAGMA ")
}

fn valid_prefix(bytes: &[u8]) -> &str {
    bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}
