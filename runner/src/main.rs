//! The binary `hourhand`: everything is in the library.

use hourhand::cli::SwitchingAllocator;

#[global_allocator]
static ALLOCATOR: SwitchingAllocator = SwitchingAllocator;

fn main() -> std::process::ExitCode {
    hourhand::cli::main()
}
