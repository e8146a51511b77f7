//! The program `flotilla`: a node with the built-in applications only.

use std::process::ExitCode;

/// Where a node handles many small packets, this allocator needs a tenth less CPU time than the
/// system's, for the same memory.
#[cfg(all(feature = "jemalloc", unix))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    flotilla::Program::new().with_try().main(|_io| {})
}
