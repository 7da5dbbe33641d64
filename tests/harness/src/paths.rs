//! Paths in the repository and in the build directory.

use std::env;
use std::path::{Path, PathBuf};

/// The root of the repository.
pub fn repository() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    root.canonicalize().expect("the repository")
}

/// The binary that cargo has built for the running test.
pub fn binary() -> PathBuf {
    match env::var_os("CARGO_BIN_EXE_hourhand") {
        Some(path) => path.into(),
        None => profile_directory().join("hourhand"),
    }
}

/// A directory that all tests share, and that outlasts them: `target/tmp`.
pub fn scratch() -> PathBuf {
    profile_directory().with_file_name("tmp")
}

/// Such as `target/debug`. The test programs are in its subdirectories `build/PACKAGE/HASH/out`.
fn profile_directory() -> PathBuf {
    let test_program = env::current_exe().expect("the path of this program");
    let directory = test_program.ancestors().nth(5);
    directory
        .expect("a program that cargo has built")
        .to_owned()
}
