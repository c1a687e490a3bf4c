//! SQLite's VFS (operating system interface): files live in the module's memory, and the clock is the log time.
//!
//! A database has one connection, so locks and syncs are no-ops. `xFetch` lets SQLite read pages in place, so a query
//! doesn't write to the page cache. That matters because the host must restore each memory page that a query dirties.

use std::{
    cell::{Cell, RefCell},
    ffi::{CStr, c_char, c_int, c_void},
    mem, ptr,
    rc::Rc,
    slice,
};

use rusqlite::{
    Connection, OpenFlags,
    ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_vfs},
};

use super::{
    journal::Journal,
    pages::{PAGE_BYTES, Pages},
    vacuum::{self, Vacuum},
};
use crate::sql::call;

const NAME: &CStr = c"replicator";
/// The Unix epoch as a Julian day, in milliseconds.
const UNIX_EPOCH_MS: i64 = 210_866_760_000_000;

/// The file of a database. It outlives the connections to it.
pub(crate) type File = Rc<RefCell<Pages>>;

thread_local! {
    /// The file of the next database that SQLite opens.
    static OPENING: Cell<Option<File>> = const { Cell::new(None) };
}

#[repr(C)]
struct OpenFile {
    base: sqlite3_file,
    content: Content,
}

enum Content {
    Database(File),
    /// The compact copy that the running [`Vacuum`] writes.
    VacuumCopy,
    Journal(Journal),
    /// Sorted runs, intermediate results, or the journal of one statement.
    Temporary(Pages),
}

pub(crate) fn connect(file: &File) -> rusqlite::Result<Connection> {
    OPENING.set(Some(file.clone()));
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    Connection::open_with_flags_and_vfs("tables", flags, NAME)
}

/// Registers the VFS with SQLite. Call this once.
pub(crate) fn register() -> c_int {
    let vfs = sqlite3_vfs {
        iVersion: 2,
        szOsFile: size_of::<OpenFile>() as c_int,
        mxPathname: 64,
        zName: NAME.as_ptr(),
        xOpen: Some(open),
        xDelete: Some(delete),
        xAccess: Some(access),
        xFullPathname: Some(full_path),
        xRandomness: Some(randomness),
        xCurrentTimeInt64: Some(current_time),
        // SAFETY: the other fields are pointers that may be null.
        ..unsafe { mem::zeroed() }
    };
    // SAFETY: the structure is never freed.
    unsafe { ffi::sqlite3_vfs_register(Box::leak(Box::new(vfs)), 0) }
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 3,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(do_nothing),
    xFileSize: Some(size),
    xLock: Some(do_nothing),
    xUnlock: Some(do_nothing),
    xCheckReservedLock: Some(is_locked),
    xFileControl: Some(control),
    xSectorSize: None,
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: Some(fetch),
    xUnfetch: Some(unfetch),
};

// SAFETY of all functions below: SQLite passes pointers that are valid for the given sizes. A file has `szOsFile`
// bytes, is aligned to 8, was initialised by `open`, and is used by one call at a time.

unsafe fn content<'a>(file: *mut sqlite3_file) -> &'a mut Content {
    unsafe { &mut (*file.cast::<OpenFile>()).content }
}

fn is_vacuuming() -> bool {
    vacuum::with_running(|_| ()).is_some()
}

fn with_vacuum<T>(access: impl FnOnce(&mut Vacuum) -> T) -> T {
    vacuum::with_running(access).expect("the copy is open only during its vacuum")
}

/// Converts a file offset to `usize`. An unrepresentable offset becomes `usize::MAX`, which is beyond the end of every
/// file.
fn position(offset: i64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    _: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    granted_flags: *mut c_int,
) -> c_int {
    let content = if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        match OPENING.take() {
            Some(database) => Content::Database(database),
            None if is_vacuuming() => Content::VacuumCopy,
            None => return ffi::SQLITE_CANTOPEN,
        }
    } else if flags & ffi::SQLITE_OPEN_MAIN_JOURNAL != 0 {
        Content::Journal(Journal::default())
    } else {
        Content::Temporary(Pages::default())
    };
    unsafe {
        file.cast::<OpenFile>().write(OpenFile { base: sqlite3_file { pMethods: &raw const METHODS }, content });
        if !granted_flags.is_null() {
            *granted_flags = flags;
        }
    }
    SQLITE_OK
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    unsafe { file.cast::<OpenFile>().drop_in_place() };
    SQLITE_OK
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, len: c_int, offset: i64) -> c_int {
    let buffer = unsafe { slice::from_raw_parts_mut(buffer.cast(), len as usize) };
    let read = match unsafe { content(file) } {
        Content::Database(pages) => match vacuum::with_running(|vacuum| vacuum.record_source_read(position(offset))) {
            Some(false) => return ffi::SQLITE_IOERR_READ,
            Some(true) | None => pages.borrow().read(position(offset), buffer),
        },
        Content::VacuumCopy => with_vacuum(|vacuum| vacuum.read_copy(position(offset), buffer)),
        Content::Journal(journal) => journal.read(offset as u64, buffer),
        Content::Temporary(pages) => pages.read(position(offset), buffer),
    };
    if read == buffer.len() {
        return SQLITE_OK;
    }
    buffer[read..].fill(0);
    ffi::SQLITE_IOERR_SHORT_READ
}

unsafe extern "C" fn write(file: *mut sqlite3_file, bytes: *const c_void, len: c_int, offset: i64) -> c_int {
    let bytes = unsafe { slice::from_raw_parts(bytes.cast(), len as usize) };
    let written = match unsafe { content(file) } {
        Content::Database(pages) if pages.borrow().is_at(position(offset), bytes) => Ok(()),
        Content::Database(pages) => pages.borrow_mut().write_with_headroom(position(offset), bytes),
        Content::VacuumCopy => match bytes.try_into() {
            Ok(page) => with_vacuum(|vacuum| vacuum.write_copy(position(offset) / PAGE_BYTES, page)),
            Err(_) => return ffi::SQLITE_IOERR_WRITE,
        },
        Content::Journal(journal) => journal.write(offset as u64, bytes),
        Content::Temporary(pages) => pages.write(position(offset), bytes),
    };
    written.map_or(ffi::SQLITE_FULL, |()| SQLITE_OK)
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, len: i64) -> c_int {
    match unsafe { content(file) } {
        Content::Database(pages) => pages.borrow_mut().resize(position(len)),
        Content::VacuumCopy => with_vacuum(|vacuum| vacuum.resize_copy(position(len))),
        Content::Journal(journal) => *journal = Journal::default(),
        Content::Temporary(pages) => pages.resize(position(len)),
    }
    SQLITE_OK
}

unsafe extern "C" fn size(file: *mut sqlite3_file, len: *mut i64) -> c_int {
    unsafe {
        *len = match content(file) {
            Content::Database(pages) => pages.borrow().len() as i64,
            Content::VacuumCopy => with_vacuum(|vacuum| vacuum.copy_len()) as i64,
            Content::Journal(journal) => journal.len() as i64,
            Content::Temporary(pages) => pages.len() as i64,
        };
    }
    SQLITE_OK
}

unsafe extern "C" fn fetch(file: *mut sqlite3_file, offset: i64, len: c_int, address: *mut *mut c_void) -> c_int {
    let found = match unsafe { content(file) } {
        // A vacuum overwrites the pages that were read, so SQLite must copy them.
        Content::Database(pages) if !is_vacuuming() => pages.borrow().address(position(offset), len as usize),
        _ => None,
    };
    unsafe { *address = found.unwrap_or(ptr::null_mut()).cast() };
    SQLITE_OK
}

extern "C" fn unfetch(_: *mut sqlite3_file, _: i64, _: *mut c_void) -> c_int {
    SQLITE_OK
}

extern "C" fn do_nothing(_: *mut sqlite3_file, _: c_int) -> c_int {
    SQLITE_OK
}

unsafe extern "C" fn is_locked(_: *mut sqlite3_file, answer: *mut c_int) -> c_int {
    unsafe { *answer = 0 };
    SQLITE_OK
}

extern "C" fn control(_: *mut sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn characteristics(_: *mut sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE | ffi::SQLITE_IOCAP_SAFE_APPEND | ffi::SQLITE_IOCAP_SEQUENTIAL
}

extern "C" fn delete(_: *mut sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    SQLITE_OK
}

/// Reports that no file exists: a journal never outlives its connection.
unsafe extern "C" fn access(_: *mut sqlite3_vfs, _: *const c_char, _: c_int, exists: *mut c_int) -> c_int {
    unsafe { *exists = 0 };
    SQLITE_OK
}

unsafe extern "C" fn full_path(_: *mut sqlite3_vfs, name: *const c_char, len: c_int, path: *mut c_char) -> c_int {
    let name = unsafe { CStr::from_ptr(name) }.to_bytes_with_nul();
    if name.len() > len as usize {
        return ffi::SQLITE_CANTOPEN;
    }
    unsafe { ptr::copy_nonoverlapping(name.as_ptr(), path.cast(), name.len()) };
    SQLITE_OK
}

/// Returns zeros as the seed of SQLite's internal generator, used for journal checksums. SQL's `random()` has a
/// separate generator.
unsafe extern "C" fn randomness(_: *mut sqlite3_vfs, len: c_int, bytes: *mut c_char) -> c_int {
    unsafe { bytes.write_bytes(0, len as usize) };
    len
}

unsafe extern "C" fn current_time(_: *mut sqlite3_vfs, julian_ms: *mut i64) -> c_int {
    statemachine::parts::depends_on_time();
    unsafe { *julian_ms = UNIX_EPOCH_MS + call::time_us().div_euclid(1_000) };
    SQLITE_OK
}
