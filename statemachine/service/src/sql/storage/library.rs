//! Sets up the SQLite library, once for each module or process.

use std::{
    ffi::{c_int, c_void},
    sync::Once,
};

use rusqlite::ffi;

use super::vfs;

pub(crate) fn initialize() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        #[cfg(target_arch = "wasm32")]
        allocator::install();
        // SAFETY: this test control, the only way to replace the C library's `localtime`, expects a function of this
        // type.
        let code = unsafe {
            let replacement: unsafe extern "C" fn(*const c_void, *mut c_void) -> c_int = utc;
            ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, 2 as c_int, replacement);
            ffi::sqlite3_initialize()
        };
        assert_eq!(code, ffi::SQLITE_OK, "SQLite can't be initialised");
        assert_eq!(vfs::register(), ffi::SQLITE_OK, "SQLite refuses the file system");
    });
}

/// Converts a `time_t` to a `struct tm`. SQLite only asks for times from 1970 to 2037, and reads the first six fields.
unsafe extern "C" fn utc(time: *const c_void, fields: *mut c_void) -> c_int {
    // SAFETY: `time_t` has 64 bits in modules, and on the platforms of tests.
    let seconds = unsafe { time.cast::<i64>().read_unaligned() };
    let (mut day, second) = (seconds.div_euclid(86_400) as c_int, seconds.rem_euclid(86_400) as c_int);
    let (mut year, mut month) = (70, 0);
    loop {
        let days = [31, if year % 4 == 0 { 29 } else { 28 }, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month as usize];
        if day < days {
            break;
        }
        day -= days;
        (year, month) = if month == 11 { (year + 1, 0) } else { (year, month + 1) };
    }
    // SAFETY: every `struct tm` begins with these fields.
    unsafe { fields.cast::<[c_int; 6]>().write([second % 60, second / 60 % 60, second / 3_600, day + 1, month, year]) };
    0
}

/// Lets SQLite use Rust's allocator, so that the module has a single heap and a single count of allocated bytes.
#[cfg(target_arch = "wasm32")]
mod allocator {
    use std::{
        alloc::{self, Layout},
        ffi::{c_int, c_void},
        ptr,
    };

    use rusqlite::ffi;

    /// Size of the header before each allocation, which contains its size. Also the alignment that SQLite needs.
    const HEADER_BYTES: usize = 8;

    pub(super) fn install() {
        let methods = ffi::sqlite3_mem_methods {
            xMalloc: Some(allocate),
            xFree: Some(free),
            xRealloc: Some(resize),
            xSize: Some(size),
            xRoundup: Some(round_up),
            xInit: Some(init),
            xShutdown: None,
            pAppData: ptr::null_mut(),
        };
        // SAFETY: SQLite isn't initialised yet, and copies the structure.
        let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) };
        assert_eq!(code, ffi::SQLITE_OK, "SQLite refuses the allocator");
    }

    // SAFETY of all functions below: SQLite asks for 1 to 0x7fffff00 bytes, and passes only pointers from
    // `with_header`.

    unsafe fn layout(bytes: c_int) -> Layout {
        unsafe { Layout::from_size_align_unchecked(bytes as usize + HEADER_BYTES, HEADER_BYTES) }
    }

    unsafe fn with_header(block: *mut u8, bytes: c_int) -> *mut c_void {
        if block.is_null() {
            return ptr::null_mut();
        }
        unsafe {
            block.cast::<c_int>().write(bytes);
            block.add(HEADER_BYTES).cast()
        }
    }

    unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
        unsafe { with_header(alloc::alloc(layout(bytes)), bytes) }
    }

    unsafe extern "C" fn free(pointer: *mut c_void) {
        unsafe { alloc::dealloc(pointer.byte_sub(HEADER_BYTES).cast(), layout(size(pointer))) }
    }

    unsafe extern "C" fn resize(pointer: *mut c_void, bytes: c_int) -> *mut c_void {
        unsafe {
            let block = pointer.byte_sub(HEADER_BYTES).cast();
            with_header(alloc::realloc(block, layout(size(pointer)), layout(bytes).size()), bytes)
        }
    }

    unsafe extern "C" fn size(pointer: *mut c_void) -> c_int {
        unsafe { pointer.byte_sub(HEADER_BYTES).cast::<c_int>().read() }
    }

    extern "C" fn round_up(bytes: c_int) -> c_int {
        (bytes + 7) & !7
    }

    extern "C" fn init(_: *mut c_void) -> c_int {
        ffi::SQLITE_OK
    }
}
