//! The `replicator` program.

mod allocator;

use std::process::ExitCode;

use replicator_environment::Environment;

/// mimalloc is faster here than the allocator of glibc, because each entry causes about ten allocations that are freed
/// on another thread.
#[global_allocator]
static ALLOCATOR: allocator::PatientAllocator = allocator::PatientAllocator;

fn main() -> ExitCode {
    // mimalloc asks for huge pages, most of which stay empty: an idle node would take 85 MB instead of 50. They only
    // speed up large writes to the disk, for which `storage` gets its own. If the system refuses this, the program only
    // needs more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    replicator::main(Environment::real())
}
