//! New projects in TypeScript, JavaScript and Python: they pass their own tests, take packages, and can be moved.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::dev::edit;
use hourhand_harness::cache_dir::shared_code;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::{link_packages, with_engines};
use hourhand_harness::output::{check, text};

/// Runs a line of the shell in a project, as its README has it.
pub(super) fn types(project: &Path, line: &str) -> Output {
    let mut command = Command::new("sh");
    command.env("HOURHAND_BIN", env!("CARGO_BIN_EXE_hourhand"));
    command.env("HOURHAND_CACHE_DIR", shared_code());
    with_engines(command.args(["-c", line]).current_dir(project))
        .output()
        .expect("run a shell")
}

/// Runs a line that succeeds and prints these words.
#[track_caller]
pub(super) fn prints(project: &Path, line: &str, words: &str) {
    let output = types(project, line);
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert!(
        output.status.success() && printed.contains(words),
        "{line}: expected {words:?}:\n{printed}"
    );
}

/// Runs `handler test`, which has to name itself to the build: it is not on the PATH.
fn handler_test(here: &Hourhand, project: &Path) -> Output {
    let mut command = here.command(&["handler", "test"]);
    with_engines(&mut command)
        .current_dir(project)
        .output()
        .expect("run the binary")
}

/// A new project for the kind `new.greet`.
fn new(language: &str) -> (Hourhand, PathBuf) {
    let here = Hourhand::new("", &[]);
    here.ok(&["handler", "new", "new.greet", "--lang", language]);
    let project = here.dir.path().join("new.greet");
    (here, project)
}

fn moved(project: &Path) -> PathBuf {
    let elsewhere = project.with_file_name("another place");
    fs::rename(project, &elsewhere).expect("moved");
    elsewhere
}

#[test]
fn a_new_project_in_typescript_passes_its_tests_and_imports_a_package() {
    let (here, project) = new("typescript");
    check(
        &handler_test(&here, &project),
        1,
        "new.greet has no node_modules: run `npm ci` there",
    );
    // It fails if the lock file doesn't fit package.json and the package in vendor/.
    prints(&project, "npm ci --dry-run --offline", "added");
    link_packages(&project);
    let project = moved(&project);
    let source = project.join("handler.ts");
    edit(
        &source,
        "interface",
        "import { z } from \"zod\";\ninterface",
    );
    edit(
        &source,
        "(person",
        "{ payload: z.object({ name: z.string() }) }, (person",
    );
    prints(&project, "npm test --ignore-scripts", "pass 2");
    prints(&project, "npm run check", "");
    check(&handler_test(&here, &project), 0, "2 passed, 0 failed");
    edit(&source, "name: z.string()", "name: z.number()");
    let wrong = types(&project, "npm run check");
    assert!(
        !wrong.status.success() && text(&wrong.stdout).contains("handler.ts("),
        "{wrong:?}"
    );
}

#[test]
fn a_new_project_in_javascript_passes_its_tests() {
    let (_here, project) = new("javascript");
    link_packages(&project);
    prints(&project, "npm test", "2 passed, 0 failed");
    prints(&project, "npm run check", "");
}

#[test]
fn a_new_project_in_python_passes_its_tests_and_imports_a_package() {
    let (here, project) = new("python");
    let without_venv = here.dir.path().join("python3");
    fs::write(&without_venv, "#!/bin/sh\nexit 1\n").expect("a script");
    fs::set_permissions(&without_venv, fs::Permissions::from_mode(0o755)).expect("a mode");
    check(
        &types(&project, "PATH=..:$PATH sh build.sh"),
        1,
        "python3-venv",
    );

    link_packages(&project);
    edit(
        &project.join("requirements.txt"),
        "imports:\n",
        "imports:\njinja2\n",
    );
    // Only the sandbox applies the manifest.
    edit(
        &project.join("new.greet.toml"),
        "# [retry]",
        "retry.attempts = 3",
    );
    check(
        &types(&project, "sh build.sh test"),
        1,
        "1 passed, 1 failed",
    );
    edit(&project.join("new.greet.toml"), "retry.attempts = 3", "");
    let project = moved(&project);
    let source = project.join("handlers.py");
    edit(&source, "from hourhand", "import jinja2\nfrom hourhand");
    edit(
        &source,
        "f\"hello, {person['name']}\"",
        "jinja2.Template('hello, {{name}}').render(person)",
    );
    check(&handler_test(&here, &project), 0, "2 passed, 0 failed");
}

/// Copies the files of a directory, without its directories.
pub(super) fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from)
        .expect("a directory")
        .map(|entry| entry.expect("an entry"))
    {
        if entry.path().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy");
        }
    }
}
