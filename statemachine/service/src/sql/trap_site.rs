//! Says where a call has run out of fuel, for the export `rsm_where` (docs/reference/guest-abi.md).
//!
//! The call has stopped anywhere, perhaps inside of the allocator or with a `RefCell` borrowed. So this code allocates
//! nothing, and reads only what SQLite keeps anyway: other calls pay nothing for it.

use std::{
    cell::Cell,
    fmt::{self, Write},
    iter, ptr, slice,
};

use rusqlite::ffi::{self, sqlite3_stmt};

use super::{call, script};

/// Maximum length of the whole text.
const TEXT_BYTES_MAX: usize = 700;
/// How many characters of the open statements are shown, together.
const SQL_CHARS_MAX: usize = 300;
/// How much of a statement is read. The export has little fuel.
const READ_BYTES_MAX: usize = 2_000;

/// One line that completes "out of fuel …", in the layout of the ABI.
#[doc(hidden)]
#[derive(Debug)]
#[repr(C)]
pub struct TrapSite {
    len: u32,
    bytes: [u8; TEXT_BYTES_MAX],
}

impl TrapSite {
    const EMPTY: Self = Self { len: 0, bytes: [0; TEXT_BYTES_MAX] };

    /// Names the place in the author's `code`, if it is known, and the statement that is running, if any.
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

    /// A statement that has no row yet is the innermost, as `for_each` runs others only for a row. If all have rows,
    /// SQLite doesn't tell which of them is running.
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

    /// Leaves out comments and the content of strings. An operator's SQL has data in them, which logs shouldn't get.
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

/// Whether SQLite has written this statement for a virtual table, such as a full-text index. Its text would mean
/// nothing to the author, and may contain a bound value.
fn is_internal(sql: &str) -> bool {
    sql.contains("'main'.") || sql.contains("\"main\".") || sql.starts_with("PRAGMA ")
}

fn valid_prefix(bytes: &[u8]) -> &str {
    bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}
