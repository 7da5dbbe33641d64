//! How this binary is started again, as a compiler, a runner or a step of a build.

use std::path::PathBuf;

use hourhand_sandbox as sandbox;

/// The program that starts this binary again, even if its file has been replaced since the start.
pub fn this_binary() -> PathBuf {
    launcher().unwrap_or_else(|| "/proc/self/exe".into())
}

/// The user's script that starts this binary where the kernel alone can't, as under an emulator.
pub fn launcher() -> Option<PathBuf> {
    let path = std::env::var_os("HOURHAND_LAUNCHER")?;
    std::path::absolute(path).ok()
}

/// Makes the sandbox compile modules in child processes of this binary.
pub fn compile_in_child_processes() {
    if launcher().is_some() || this_binary().exists() {
        sandbox::set_compiler_binary(this_binary());
    }
}
