//! Modules in other languages, and the tools that build them. `scripts/build/languages.sh` installs the tools on first use.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::output::text;
use crate::paths;

/// The module of `examples/<language>`, built if it is missing or older than its source.
pub fn language(language: &str) -> PathBuf {
    expect_script(&[language.as_ref()]);
    paths::repository()
        .join("target/languages")
        .join(language)
        .with_extension("wasm")
}

/// The directory of a language's tools, once something of that language was built.
pub fn tools(language: &str) -> PathBuf {
    all_tools().join(language)
}

/// A Python that has the packages of the examples, but not `hourhand`.
pub fn python() -> PathBuf {
    Path::new(expect_script(&["--tools".as_ref(), "pip".as_ref()]).trim_end()).join("bin/python")
}

/// Builds a `.ts`, `.js` or `.py` file in a temporary directory into a module beside it. The source can import
/// `hourhand`, its neighbours, and the packages of the examples. Python needs those in a `requirements.txt` there.
///
/// # Errors
/// The output of the build, if it failed.
pub fn build(source: &Path) -> Result<PathBuf, String> {
    try_script(&["--build".as_ref(), source.as_ref()]).map(|_| source.with_extension("wasm"))
}

/// Like [`build`], for a source that must build. Returns the warnings.
pub fn build_warnings(source: &Path) -> Vec<String> {
    let output = run_script(&["--build".as_ref(), source.as_ref()]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}");

    printed
        .lines()
        .filter_map(|line| line.strip_prefix("warning: "))
        .map(str::to_owned)
        .collect()
}

/// Does the work of `npm ci`, or the downloads of `build.sh`, with links to the packages that all tests share.
pub fn link_packages(project: &Path) {
    expect_script(&["--lend".as_ref(), project.as_ref()]);
}

/// Gives a process the engines that all tests share, and lets its pip work without downloads.
pub fn with_engines(command: &mut Command) -> &mut Command {
    // pip reads this variable the wrong way round: 0 turns the isolation off.
    command
        .env("XDG_CACHE_HOME", all_tools())
        .env("PIP_NO_INDEX", "1")
        .env("PIP_NO_BUILD_ISOLATION", "0")
}

/// The directory of an npm package, which is installed on the first call.
pub fn npm_package(name: &str, version: &str) -> PathBuf {
    let script = paths::repository().join("scripts/build/npm-package.sh");
    let output = Command::new(script)
        .args([name, version])
        .output()
        .expect("run the script");
    assert!(
        output.status.success(),
        "{name}:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );

    text(&output.stdout).trim_end().into()
}

fn all_tools() -> PathBuf {
    expect_script(&["--tools".as_ref()]).trim_end().into()
}

fn expect_script(arguments: &[&OsStr]) -> String {
    try_script(arguments).unwrap_or_else(|error| panic!("{arguments:?}:\n{error}"))
}

fn run_script(arguments: &[&OsStr]) -> Output {
    Command::new(paths::repository().join("scripts/build/languages.sh"))
        .args(arguments)
        .env("HOURHAND_BIN", paths::binary())
        .env("HOURHAND_CACHE_DIR", crate::cache_dir::shared_code())
        .output()
        .expect("run scripts/build/languages.sh")
}

fn try_script(arguments: &[&OsStr]) -> Result<String, String> {
    let output = run_script(arguments);
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}
