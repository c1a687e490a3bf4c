//! File-backed linear memories: the live instance's memory, and copy-on-write views of it for queries and swaps.
//!
//! A new memory is a `MAP_SHARED` mapping of a memfd, the *memory file*. Once the memory has its initial state, the
//! file becomes the rollback copy ([`crate::shadow`]), and the live memory is remapped `MAP_PRIVATE`. A *view* is
//! another private mapping of the same file, so no query can change the state. If a view grows beyond the live memory,
//! its additional pages are anonymous.
//!
//! ```text
//! base                     size                     capacity (4 GiB)         + guard
//! | read, write            | no access              | no access              |
//! | file, shared or private                         | reserved               |
//! ```
//!
//! *Invariant:* compiled code can address 4 GiB from `base`, plus an offset that is limited by the guard. All of that
//! is reserved, and only `[base, base + size)` is accessible.
//!
//! A view sees later changes of the file in every page that it hasn't written, so it is valid only between log entries.
//! A *pinned* view ([`pinned`]) keeps its content, and may be used on another thread while entries are applied.

use std::{
    cell::RefCell,
    ops::Range,
    os::fd::OwnedFd,
    ptr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use rustix::{
    fs::{FallocateFlags, MemfdFlags, SeekFrom, fallocate, ftruncate, memfd_create, seek},
    io,
    mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap, mmap_anonymous, mprotect, munmap},
    process::{Resource, getrlimit},
};
use wasmtime::{LinearMemory, MemoryCreator, MemoryType};

use self::pinned::PinnedView;
use crate::{
    halt::HostMemoryError,
    host_memory::{HostMemory, Rank},
    marks::WriteMarks,
    patience::retry_shortage,
};

mod pinned;

thread_local! {
    /// The arguments and results of `new_memory`, which wasmtime calls on the same thread inside of `Instance::new`.
    static CREATION: RefCell<Creation> = RefCell::default();
}

/// Requests that a new instance's memory be a copy-on-write view of `file`.
#[derive(Clone)]
pub(crate) struct ViewOf {
    pub(crate) file: Arc<MemoryFile>,
    /// True if a recycled mapping may be reused. The view must then be pinned before guest code runs, because bytes
    /// beyond its size may be accessible until then.
    pub(crate) may_be_spare: bool,
}

/// The memories of an instance that is being created.
#[derive(Default)]
struct Creation {
    /// The file to map as a view, or `None` to create a live memory.
    view_of: Option<ViewOf>,
    /// The file behind the module's memory. Once this is set, the next `new_memory` call creates the marks.
    file: Option<Arc<MemoryFile>>,
    marks: Option<WriteMarks>,
}

/// Runs `make`, which instantiates a module. The instance's memory is a view of `view_of`, or else a new live memory.
/// Also returns the memory file and the dirty-page marks, if both were created.
pub(crate) fn with_memory<T>(
    view_of: Option<ViewOf>,
    make: impl FnOnce() -> T,
) -> (T, Option<(Arc<MemoryFile>, WriteMarks)>) {
    CREATION.set(Creation { view_of, ..Creation::default() });
    let made = make();
    let Creation { file, marks, .. } = CREATION.take();
    (made, file.zip(marks))
}

/// The memfd behind a live memory, and the addresses of its mappings. Methods that change the file or the live mapping
/// are only for the thread that owns the live instance. Any thread may [`read`](Self::read) and
/// [`recycle_view`](Self::recycle_view).
#[derive(Debug)]
pub(crate) struct MemoryFile {
    fd: OwnedFd,
    /// Size of the file, and so the limit of the live memory. Less than `capacity` only under `ulimit -f`.
    bytes: usize,
    /// Maximum size of the live memory in bytes.
    pub(crate) capacity: usize,
    /// Base address of the live memory.
    live: AtomicUsize,
    live_bytes: AtomicUsize,
    /// Base address of the newest copy-on-write view of the file, or 0 if there is none.
    view: AtomicUsize,
    pinned: Mutex<Vec<PinnedView>>,
    /// Recycled views without an instance or private pages. They keep their page tables, which saves page faults.
    spare_views: Mutex<Vec<AddressSpace>>,
    pub(crate) budget: Arc<HostMemory>,
}

impl MemoryFile {
    pub(crate) fn new(capacity: usize) -> io::Result<Self> {
        let fd = memfd_create("replicator-memory", MemfdFlags::CLOEXEC)?;
        // The process's limit on file sizes (`ulimit -f`) applies to this file too.
        let files_max = getrlimit(Resource::Fsize).current.and_then(|max| usize::try_from(max).ok());
        let bytes = files_max.map_or(capacity, |max| max.min(capacity));
        ftruncate(&fd, bytes as u64)?; // the file is sparse: pages exist once they are written
        let [live, live_bytes, view] = [const { AtomicUsize::new(0) }; 3];
        let (pinned, spare_views, budget) = (Mutex::default(), Mutex::default(), HostMemory::current());
        Ok(Self { fd, bytes, capacity, live, live_bytes, view, pinned, spare_views, budget })
    }

    /// Remaps the live memory, of `bytes` bytes, as private. Later writes to it no longer reach the file.
    ///
    /// The caller holds the store that owns the live instance.
    pub(crate) fn make_live_private(&self, bytes: usize) -> Result<(), HostMemoryError> {
        self.map(self.live(), bytes, MapFlags::PRIVATE)
    }

    /// Turns the newest view into the live memory: drops its private pages, and makes its first `bytes` bytes
    /// accessible. The previous live memory maps the same file until it is dropped, and must not be used again.
    ///
    /// The caller holds the store that owns the view's instance.
    pub(crate) fn make_view_live(&self, bytes: usize) -> Result<(), HostMemoryError> {
        let base = self.view();
        self.view.store(0, Ordering::Relaxed);
        self.map(base, bytes, MapFlags::PRIVATE)?;
        self.live.store(base, Ordering::Relaxed);
        self.live_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Maps the file at `base`, in reserved space or over an earlier mapping, and makes its first `bytes` bytes
    /// accessible.
    fn map(&self, base: usize, bytes: usize, sharing: MapFlags) -> Result<(), HostMemoryError> {
        let start = ptr::with_exposed_provenance_mut(base);
        // SAFETY: this replaces an existing mapping of the same size that nobody else uses. Wasm memory is plain bytes,
        // so any content is valid.
        unsafe {
            let flags = sharing | MapFlags::FIXED | MapFlags::NORESERVE;
            mmap(start, self.capacity, ProtFlags::empty(), flags, &self.fd, 0)?;
            // Dirty pages are copied individually, so disable huge pages. A kernel without them rejects this call,
            // which is fine.
            let _ = madvise(start, self.capacity, Advice::LinuxNoHugepage);
            mprotect(start, bytes, MprotectFlags::READ | MprotectFlags::WRITE)?;
        }
        Ok(())
    }

    fn live(&self) -> usize {
        self.live.load(Ordering::Relaxed)
    }

    fn view(&self) -> usize {
        let base = self.view.load(Ordering::Relaxed);
        assert_ne!(base, 0, "there is a view");
        base
    }

    /// Fills `bytes` from the file, beginning at `at`.
    pub(crate) fn read(&self, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        let length = bytes.len();
        transfer_all(length, |done| io::pread(&self.fd, &mut bytes[done..], (at + done) as u64))
    }

    /// Writes `bytes` to the file, beginning at `at`.
    pub(crate) fn write(&self, at: usize, bytes: &[u8]) -> io::Result<()> {
        self.copy_to_pinned_views(at..at + bytes.len());
        transfer_all(bytes.len(), |done| io::pwrite(&self.fd, &bytes[done..], (at + done) as u64))
    }

    /// Returns the allocated ranges of the sparse file within `bytes`. The holes read as zeros, and use no memory.
    pub(crate) fn pages(&self, bytes: Range<usize>) -> Result<Vec<Range<usize>>, HostMemoryError> {
        let (mut ranges, mut at) = (Vec::new(), bytes.start as u64);
        while at < bytes.end as u64 {
            let start = match seek(&self.fd, SeekFrom::Data(at)) {
                Ok(start) if start < bytes.end as u64 => start,
                Ok(_) | Err(io::Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            at = seek(&self.fd, SeekFrom::Hole(start))?.min(bytes.end as u64);
            ranges.push(start as usize..at as usize);
        }
        Ok(ranges)
    }

    /// Zeroes a range of the file by punching a hole, which frees its memory.
    pub(crate) fn clear(&self, bytes: Range<usize>) -> Result<(), HostMemoryError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.fd, flags, bytes.start as u64, bytes.len() as u64)?)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Repeats a read or write until it has transferred `bytes` bytes. `transfer` gets the number transferred so far.
fn transfer_all(bytes: usize, mut transfer: impl FnMut(usize) -> io::Result<usize>) -> io::Result<()> {
    let mut done = 0;
    while done < bytes {
        match io::retry_on_intr(|| transfer(done))? {
            0 => return Err(io::Errno::IO),
            more => done += more,
        }
    }
    Ok(())
}

/// Cap on the host memory requested for one `memory.grow`, because a module may grow its memory far beyond what it ever
/// writes. Dirty pages are accounted for at each rollback copy.
const GROWTH_RESERVE_BYTES_MAX: usize = 32 << 20;

/// Creates an instance's two memories for wasmtime: first the module's memory, then the dirty-page marks.
pub(crate) struct HostMemoryCreator;

// SAFETY: a `Mapping` is zero at first (a new file, or a view that the caller asked for), reserves the requested size
// with its guard, and never moves. The same holds for the marks.
unsafe impl MemoryCreator for HostMemoryCreator {
    fn new_memory(
        &self,
        _: MemoryType,
        minimum: usize,
        _: Option<usize>,
        reserved: Option<usize>,
        guard: usize,
    ) -> Result<Box<dyn LinearMemory>, String> {
        let capacity = reserved.ok_or("a reservation is always set")?;
        CREATION.with_borrow_mut(|creation| -> Result<Box<dyn LinearMemory>, String> {
            if creation.file.is_some() {
                let created = retry_shortage(|| WriteMarks::new(capacity + guard), |_| true);
                let (marks, memory) = created.map_err(|error| HostMemoryError::from(error).to_string())?;
                creation.marks = Some(marks);
                return Ok(memory);
            }
            let mapping = retry_shortage(|| Mapping::new(creation.view_of.clone(), minimum, capacity, guard), |_| true);
            let mapping = mapping.map_err(|error| error.to_string())?;
            creation.file = Some(Arc::clone(&mapping.file));
            Ok(Box::new(mapping))
        })
    }
}

/// A reserved range of virtual addresses, which is unmapped on drop.
#[derive(Debug)]
struct AddressSpace(Range<usize>);

impl AddressSpace {
    fn reserve(bytes: usize) -> io::Result<Self> {
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: this creates a new mapping at an address that the kernel chooses.
        let base = unsafe { mmap_anonymous(ptr::null_mut(), bytes, ProtFlags::empty(), flags) }?.expose_provenance();
        Ok(Self(base..base + bytes))
    }
}

impl Drop for AddressSpace {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and nobody can access it any more.
        let unmapped = unsafe { munmap(ptr::with_exposed_provenance_mut(self.0.start), self.0.len()) };
        debug_assert!(unmapped.is_ok(), "our own mapping can be unmapped");
    }
}

struct Mapping {
    base: *mut u8,
    /// The reservation that starts at `base`, including the guard region. `None` only during `drop`.
    space: Option<AddressSpace>,
    /// Size of the accessible part of the mapping. Invariant: at most `capacity`.
    size: usize,
    capacity: usize,
    file: Arc<MemoryFile>,
    is_view: bool,
}

// SAFETY: this value owns the mapping, and all methods that change it take `&mut self`.
unsafe impl Send for Mapping {}
// SAFETY: `&self` only gives access to plain fields.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Creates a view of the live memory `view_of`, or a live memory with a new file.
    fn new(view_of: Option<ViewOf>, size: usize, capacity: usize, guard: usize) -> Result<Self, HostMemoryError> {
        let is_view = view_of.is_some();
        let spare =
            view_of.as_ref().filter(|view| view.may_be_spare).and_then(|view| lock(&view.file.spare_views).pop());
        let file = view_of.map_or_else(|| MemoryFile::new(capacity).map(Arc::new), |view| Ok(view.file))?;
        let space = match spare {
            Some(spare) => spare,
            None => {
                let space = AddressSpace::reserve(capacity + guard)?;
                file.map(space.0.start, 0, if is_view { MapFlags::PRIVATE } else { MapFlags::SHARED })?;
                space
            }
        };
        let base = ptr::with_exposed_provenance_mut(space.0.start);
        let mut mapping = Self { base, space: Some(space), size: 0, capacity, file, is_view };
        mapping.make_accessible(size)?;
        let place = if is_view { &mapping.file.view } else { &mapping.file.live };
        place.store(base.expose_provenance(), Ordering::Relaxed);
        Ok(mapping)
    }

    fn make_accessible(&mut self, size: usize) -> Result<(), HostMemoryError> {
        assert!(size >= self.size && size <= self.capacity, "a memory of {} grows to {size}", self.size);
        if size > self.size {
            if !self.is_view || self.file.live() == self.base.addr() {
                if size > self.file.bytes {
                    return Err(HostMemoryError(format!(
                        "the module needs more memory than this process may have in one file (`ulimit -f`), which is {} KiB",
                        self.file.bytes >> 10
                    )));
                }
                self.file.budget.grant(Rank::Log, (size - self.size).min(GROWTH_RESERVE_BYTES_MAX))?;
                self.file.live_bytes.store(size, Ordering::Relaxed);
            } else {
                self.map_beyond_file(size)?;
            }
            // SAFETY: the range is within this mapping, as just asserted. Nothing refers to these bytes, which weren't
            // accessible.
            let open = || unsafe {
                let start = self.base.add(self.size).cast();
                mprotect(start, size - self.size, MprotectFlags::READ | MprotectFlags::WRITE)
            };
            retry_shortage(open, |_| true)?;
            self.size = size;
        }
        Ok(())
    }

    /// When an unpinned view grows beyond the live memory, maps the excess anonymously. Otherwise each page written
    /// there would also be allocated in the file, and remain there.
    fn map_beyond_file(&self, size: usize) -> Result<(), HostMemoryError> {
        let shared = self.file.live_bytes.load(Ordering::Relaxed);
        if (self.size..size).contains(&shared) && !self.file.is_pinned(self.base.addr()) {
            let flags = MapFlags::PRIVATE | MapFlags::FIXED | MapFlags::NORESERVE;
            // SAFETY: the range is within this mapping. Nothing refers to these bytes, which weren't accessible.
            unsafe { mmap_anonymous(self.base.add(shared).cast(), self.capacity - shared, ProtFlags::empty(), flags) }?;
        }
        Ok(())
    }
}

// SAFETY: `as_ptr` is valid for `byte_size` bytes, and growing never moves it.
unsafe impl LinearMemory for Mapping {
    fn byte_size(&self) -> usize {
        self.size
    }

    fn byte_capacity(&self) -> usize {
        self.capacity
    }

    fn grow_to(&mut self, size: usize) -> wasmtime::Result<()> {
        Ok(self.make_accessible(size)?)
    }

    fn as_ptr(&self) -> *mut u8 {
        self.base
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        if self.is_view {
            // Reset the address of the newest view, unless another view has replaced this one.
            let base = self.base.expose_provenance();
            let _ = self.file.view.compare_exchange(base, 0, Ordering::Relaxed, Ordering::Relaxed);
            self.file.release_view(self.space.take().expect("a mapping is dropped once"));
        }
    }
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
