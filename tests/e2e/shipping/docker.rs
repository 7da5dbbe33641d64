//! The Dockerfile and its build context. No test runs Docker: they assemble the context as Docker does, and look into it.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use hourhand_harness::paths::repository;
use serde_json::Value;
use tempfile::TempDir;

fn from_root(name: &str) -> String {
    fs::read_to_string(repository().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The instructions of the Dockerfile, each as its words.
fn instructions() -> Vec<Vec<String>> {
    let text = from_root("Dockerfile").replace("\\\n", " ");
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| line.split_whitespace().map(str::to_owned).collect())
        .collect()
}

/// The rules of a `.dockerignore`: whether each is an exception, and its pattern.
struct Ignore<'a>(Vec<(bool, &'a str)>);

impl<'a> Ignore<'a> {
    fn read(text: &'a str) -> Self {
        let lines = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(str::trim);
        let rules = lines.filter(|line| !line.is_empty()).map(|line| {
            let pattern = line.trim_start_matches('!').trim_matches('/');
            let is_plain =
                |part: &str| !part.contains(['*', '?', '[', '\\']) && part != "." && part != "..";
            let is_known = pattern
                .split('/')
                .all(|part| part == "*" || part == "**" || is_plain(part));
            assert!(
                is_known,
                "this test knows only names, * and ** between slashes: {line}"
            );
            (line.starts_with('!'), pattern)
        });
        Self(rules.collect())
    }

    /// The last rule that matches the path, or a directory above it, decides.
    fn excludes(&self, path: &str) -> bool {
        let path: Vec<&str> = path.split('/').collect();
        let matches = |pattern: &str| begins_with(&path, &pattern.split('/').collect::<Vec<_>>());
        self.0
            .iter()
            .rfind(|(_, pattern)| matches(pattern))
            .is_some_and(|(is_exception, _)| !is_exception)
    }

    /// Docker enters an excluded directory only if an exception begins with its path.
    fn enters(&self, directory: &str) -> bool {
        let inside = format!("{directory}/");
        !self.excludes(directory)
            || self
                .0
                .iter()
                .any(|(is_exception, pattern)| *is_exception && pattern.starts_with(&inside))
    }

    /// Copies what Docker would send of a directory of the source. A link stays a link.
    fn copy(&self, directory: &Path, context: &Path) {
        fs::create_dir_all(context.join(directory)).expect("a directory");
        for entry in fs::read_dir(repository().join(directory)).expect("a directory") {
            let entry = entry.expect("an entry");
            let (path, kind) = (
                directory.join(entry.file_name()),
                entry.file_type().expect("a type"),
            );
            let name = path.to_str().expect("UTF-8");
            if kind.is_dir() {
                if self.enters(name) {
                    self.copy(&path, context);
                }
            } else if self.excludes(name) {
                continue;
            } else if kind.is_symlink() {
                symlink(
                    fs::read_link(entry.path()).expect("a link"),
                    context.join(path),
                )
                .expect("a link");
            } else {
                fs::copy(entry.path(), context.join(path)).expect("a copy");
            }
        }
    }
}

fn begins_with(path: &[&str], pattern: &[&str]) -> bool {
    match (path, pattern) {
        (_, []) => true,
        ([], _) => false,
        ([_, below @ ..], ["**", rest @ ..]) => {
            begins_with(path, rest) || begins_with(below, pattern)
        }
        ([name, below @ ..], [part, rest @ ..]) => {
            (*part == "*" || part == name) && begins_with(below, rest)
        }
    }
}

/// The build context that these rules give.
fn context(dockerignore: &str) -> TempDir {
    let context = tempfile::tempdir().expect("a directory");
    Ignore::read(dockerignore).copy(Path::new(""), context.path());
    context
}

/// Runs cargo offline in a directory, and returns what it printed.
fn cargo(directory: &Path, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO"));
    let output = command
        .args(arguments.split(' '))
        .arg("--frozen")
        .current_dir(directory)
        .output();
    let output = output.expect("run cargo");
    assert!(
        output.status.success(),
        "cargo {arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// The packages that the Dockerfile compiles, as cargo finds them in this directory.
fn packages(directory: &Path) -> BTreeSet<String> {
    let words = instructions().concat();
    let package = &words
        .windows(2)
        .find(|pair| pair[0] == "-p")
        .expect("cargo build -p")[1];
    let tree = cargo(
        directory,
        &format!("tree --package {package} --edges normal,build --prefix none"),
    );
    tree.lines()
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect()
}

/// The files that the compiler has read for the newest build of a library, by its dep-info file.
fn read_by_compiler(package: &str, library: &str) -> Vec<String> {
    let all_builds = Path::new(env!("CARGO_BIN_EXE_hourhand")).with_file_name("build");
    let builds = fs::read_dir(all_builds.join(package))
        .expect("a directory")
        .filter_map(|entry| {
            let entry = entry.expect("an entry");
            let hash = entry.file_name().into_string().ok()?;
            let out = entry.path().join("out");
            let compiled = out.join(format!("lib{library}-{hash}.rlib"));
            Some((
                compiled.metadata().ok()?.modified().ok()?,
                out.join(format!("{library}-{hash}.d")),
            ))
        });
    let (_, file) = builds
        .max()
        .unwrap_or_else(|| panic!("{} has no build of {library}", all_builds.display()));
    let rules =
        fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    // Each file has a rule of its own, without prerequisites. Only the lints read clippy.toml.
    let files = rules
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.strip_suffix(':'));
    let files = files
        .filter(|file| !file.ends_with("clippy.toml"))
        .map(|file| file.replace("\\ ", " "));
    // Build scripts write these during the build.
    files
        .filter(|file| !Path::new(file).starts_with(&all_builds))
        .collect()
}

/// The files of the source that the Dockerfile's build reads, by the paths under which it opens them.
fn needed() -> BTreeSet<PathBuf> {
    let root = repository();
    let mut files = vec!["Cargo.toml".to_owned(), "Cargo.lock".to_owned()];
    for words in instructions()
        .iter()
        .filter(|words| ["COPY", "ADD"].contains(&&*words[0]))
    {
        if !words.iter().any(|word| word.starts_with("--from=")) {
            files.extend(
                words[1..words.len() - 1]
                    .iter()
                    .filter(|word| !word.starts_with("--"))
                    .cloned(),
            );
        }
    }
    let compiled = packages(&root);
    let workspace: Value =
        serde_json::from_str(&cargo(&root, "metadata --no-deps --format-version 1")).expect("JSON");
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    for member in workspace["packages"].as_array().expect("members") {
        files.push(text(&member["manifest_path"]));
        if !compiled.contains(&text(&member["name"])) {
            continue;
        }
        for target in member["targets"].as_array().expect("targets") {
            match &*text(&target["kind"][0]) {
                "lib" => files.extend(read_by_compiler(
                    &text(&member["name"]),
                    &text(&target["name"]),
                )),
                "test" | "bench" | "example" => {}
                _ => files.push(text(&target["src_path"])),
            }
        }
    }
    files
        .iter()
        .filter_map(|file| Some(root.join(file).strip_prefix(&root).ok()?.to_owned()))
        .collect()
}

/// The needed files that a context lacks, by their real paths. A link must lead to a file inside the context.
fn missing(context: &Path) -> BTreeSet<String> {
    let (root, context) = (repository(), context.canonicalize().expect("the context"));
    let is_there = |file: &PathBuf| {
        context
            .join(file)
            .canonicalize()
            .is_ok_and(|real| real.starts_with(&context))
    };
    let real = |file: PathBuf| {
        let real = root.join(&file).canonicalize().unwrap_or(file);
        real.strip_prefix(&root)
            .unwrap_or(&real)
            .display()
            .to_string()
    };
    needed()
        .into_iter()
        .filter(|file| !is_there(file))
        .map(real)
        .collect()
}

#[test]
fn the_context_has_every_file_that_the_build_reads() {
    let context = context(&from_root(".dockerignore"));
    let missing = missing(context.path());
    assert!(missing.is_empty(), ".dockerignore leaves out {missing:#?}");
    assert_eq!(packages(context.path()), packages(&repository()));
}

#[test]
fn the_notices_can_be_made_from_the_context() {
    let context = context(&from_root(".dockerignore"));
    let commands = instructions()
        .iter()
        .map(|words| words.join(" "))
        .collect::<Vec<_>>()
        .join(" && ");
    let is_for_notices =
        |command: &&str| command.contains("/out/doc") && !command.starts_with("COPY");
    for command in commands.split(" && ").filter(is_for_notices) {
        let mut shell = Command::new("sh");
        let output = shell
            .args(["-c", &command.replace("/out/", "out/")])
            .current_dir(&context)
            .output();
        assert!(
            output.as_ref().is_ok_and(|output| output.status.success()),
            "{command}: {output:?}"
        );
    }
    for (file, text) in [
        ("LICENSE", "Apache License"),
        ("THIRD-PARTY.txt", "\nwasmtime v"),
    ] {
        let written = fs::read_to_string(context.path().join("out/doc").join(file)).expect(file);
        assert!(written.contains(text), "{file}");
    }
}

#[test]
fn a_link_that_leads_out_of_the_context_and_a_missing_manifest_are_found() {
    // The rules of the second release, whose image did not build.
    let context = context("*\n!Cargo.toml\n!Cargo.lock\n!lua\n!runner\n!sdk\n!wit\n**/target\n");
    assert!(
        context
            .path()
            .join("runner/crates/tools/templates/python/build.sh")
            .is_symlink()
    );
    let missing = missing(context.path());
    for file in [
        "examples/typescript/tsconfig.json",
        "examples/python/build.sh",
        "tests/stores/Cargo.toml",
    ] {
        assert!(missing.contains(file), "{file} is not in {missing:#?}");
    }
}

#[test]
fn the_context_has_no_builds_downloads_or_stores() {
    let text = from_root(".dockerignore");
    for path in [
        ".git/config",
        "hourhand.db",
        "target/release/hourhand",
        "sdk/target/debug/build",
        "examples/typescript/node_modules/esbuild/package.json",
        "examples/python/venv/bin/python",
        "sdk/python/hourhand/__pycache__/_job.cpython-311.pyc",
    ] {
        assert!(Ignore::read(&text).excludes(path), "{path}");
    }
}

/// Whoever may install handlers must not write the settings that bind them.
#[test]
fn the_directory_of_the_settings_belongs_to_root() {
    let instructions = instructions();
    let last = |name: &str| {
        instructions
            .iter()
            .rposition(|words| words[0] == name)
            .expect(name)
    };
    assert_eq!(instructions[last("WORKDIR")][1], "/etc/hourhand");
    assert!(
        last("WORKDIR") < last("USER"),
        "Docker gives a new working directory to the current user"
    );
}
