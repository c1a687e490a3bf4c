//! The `replicator` program.

mod allocator;

use std::process::ExitCode;

use replicator_environment::Environment;

/// mimalloc is faster here than the allocator of glibc, because each entry causes about ten allocations that are freed
/// on another thread.
#[global_allocator]
static ALLOCATOR: allocator::RetryingAllocator = allocator::RetryingAllocator;

fn main() -> ExitCode {
    // mimalloc requests transparent huge pages, most of which stay empty: an idle node would use 85 MB instead of 50.
    // Huge pages only speed up large disk writes, for which `storage` allocates its own. If this call fails, the
    // program merely uses more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    replicator::main(Environment::real())
}
