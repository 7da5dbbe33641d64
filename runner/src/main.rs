//! The binary `hourhand`: everything is in the library.

/// Jobs allocate on one thread and free on another, which is slow with glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    hourhand::cli::main()
}
