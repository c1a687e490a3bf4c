//! `vacuum` without a second copy of the database in memory, so that it also works when the memory is full.
//!
//! SQLite's `vacuum into` writes a compact copy that keeps all rowids, and needs no journal. It reads each page of a
//! table or an index exactly once. So the VFS stores the copy's pages in the *slots* of the source's pages that SQLite
//! has read, and moves them into their order at the end:
//!
//! ```text
//! source     a b . . c d      (. is a free page)
//! copying    a 1 . . 0 d      (0 and 1 are pages of the copy)
//! result     0 1 2
//! ```
//!
//! The exception is a table with two equal indexes, which SQLite copies both from the first. Then no slot is reused.
//!
//! If SQLite reads an overwritten page again, that read fails. After any error the source is lost, so the call must be
//! rolled back.

use std::{cell::RefCell, collections::VecDeque, mem};

use super::{
    pages::{MemoryFull, PAGE_BYTES, Page, Pages},
    vfs::File,
};
use crate::sql::{Error, Result, call, database::Database, statements::rules::Author};

/// Reads every page of the schema table, which is the only table that SQLite reads repeatedly during a vacuum. The
/// cache is emptied first, so that these reads reach the VFS.
const READ_SCHEMA: &str =
    "pragma shrink_memory; select count(type || name || tbl_name || rootpage || sql) from sqlite_schema";

/// Returns a row if two indexes of a table may be equal. All expressions and all `where` clauses count as equal.
const FIND_EQUAL_INDEXES: &str = r#"select 1 from sqlite_schema as t, pragma_index_list(t.name) as i
    where t.type = 'table' and t.rootpage > 0
    group by t.name, i."unique", i.partial,
        (select group_concat(cid || ' ' || "desc" || lower(coll)) from pragma_index_xinfo(i.name))
    having count(*) > 1"#;

thread_local! {
    static RUNNING: RefCell<Option<Vacuum>> = const { RefCell::new(None) };
}

/// Moves the content of `database` into a compact file. The connection must run no statement afterwards.
pub(crate) fn run(database: &Database) -> Result<File> {
    let has_equal_indexes =
        call::written_by(Author::Framework, || database.connection.prepare(FIND_EQUAL_INDEXES)?.exists([]))?;
    RUNNING.set(Some(Vacuum::new(database.file.clone())));
    let copied = database.execute_own(READ_SCHEMA).and_then(|()| {
        with_running(|vacuum| vacuum.reuses_slots = !has_equal_indexes);
        database.execute_own("vacuum into 'compact'")
    });
    let vacuum = RUNNING.take().expect("it was set above");
    copied?;
    let compact = vacuum.finish().map_err(|MemoryFull| Error::memory_full())?;
    Ok(File::new(compact.into()))
}

/// Calls `access` on the running vacuum. Returns `None` if no vacuum runs.
pub(crate) fn with_running<T>(access: impl FnOnce(&mut Vacuum) -> T) -> Option<T> {
    RUNNING.with_borrow_mut(|running| running.as_mut().map(access))
}

/// The source and the copy of a vacuum, which share one file. A *slot* is the index of a page in that file.
pub(crate) struct Vacuum {
    file: File,
    /// The state of each page of the source.
    source: Vec<SourcePage>,
    /// True if the pages that SQLite reads from now on are read only once.
    reuses_slots: bool,
    /// The slots whose state is [`SourcePage::Read`], oldest first.
    reusable: VecDeque<u32>,
    /// The slot of each page of the copy. `None` if SQLite hasn't written the page.
    copy: Vec<Option<u32>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SourcePage {
    Unread,
    /// SQLite may read the page again, or the page has no memory. Its slot is never reused.
    Kept,
    Read,
    Overwritten,
}

impl Vacuum {
    fn new(file: File) -> Self {
        let source = vec![SourcePage::Unread; file.borrow().len() / PAGE_BYTES];
        Self { file, source, reuses_slots: false, reusable: VecDeque::new(), copy: Vec::new() }
    }

    /// Records that SQLite reads the source's page at `offset`. Returns false if that page is overwritten.
    pub(crate) fn record_source_read(&mut self, offset: usize) -> bool {
        let slot = offset / PAGE_BYTES;
        let Some(state) = self.source.get_mut(slot) else { return true };
        match *state {
            SourcePage::Unread if self.reuses_slots && slot > 0 && self.file.borrow().page(slot).is_some() => {
                *state = SourcePage::Read;
                self.reusable.push_back(slot as u32);
            }
            SourcePage::Unread => *state = SourcePage::Kept,
            SourcePage::Kept | SourcePage::Read | SourcePage::Overwritten => {}
        }
        *state != SourcePage::Overwritten
    }

    pub(crate) fn copy_len(&self) -> usize {
        self.copy.len() * PAGE_BYTES
    }

    pub(crate) fn resize_copy(&mut self, len: usize) {
        self.copy.resize(len / PAGE_BYTES, None);
    }

    /// Fills `buffer` from the copy, within one page. Returns the number of bytes read, which is 0 for a page that
    /// wasn't written.
    pub(crate) fn read_copy(&self, offset: usize, buffer: &mut [u8]) -> usize {
        let Some(Some(slot)) = self.copy.get(offset / PAGE_BYTES) else { return 0 };
        self.file.borrow().read(*slot as usize * PAGE_BYTES + offset % PAGE_BYTES, buffer)
    }

    /// Writes the copy's page `index`, into a reusable slot if there is one, and otherwise at the end of the file.
    pub(crate) fn write_copy(&mut self, index: usize, page: &Page) -> Result<(), MemoryFull> {
        self.copy.resize(self.copy.len().max(index + 1), None);
        let mut file = self.file.borrow_mut();
        let slot = *self.copy[index].get_or_insert_with(|| match self.reusable.pop_front() {
            Some(slot) => {
                self.source[slot as usize] = SourcePage::Overwritten;
                slot
            }
            None => (file.len() / PAGE_BYTES) as u32,
        });
        file.write(slot as usize * PAGE_BYTES, page)
    }

    /// Returns the copy as an ordinary file, and leaves the source's file empty.
    fn finish(mut self) -> Result<Pages, MemoryFull> {
        // SQLite never writes the page at 1 GiB, which it reserves for file locks.
        for index in 0..self.copy.len() {
            if self.copy[index].is_none() {
                self.write_copy(index, &[0; PAGE_BYTES])?;
            }
        }
        let mut file = mem::take(&mut *self.file.borrow_mut());
        file.keep_in_order(self.copy.into_iter().flatten());
        Ok(file)
    }
}
