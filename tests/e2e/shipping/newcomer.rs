//! Types the commands of a page as a newcomer does: in an empty directory, with an empty home and no settings.
//!
//! The commands of each `sh` block run in order. The `text` block after it must be what they print, except for numbers and
//! generated ids. A `console` block has both, and its commands may fail. SQL and TOML must be those of the example shop.
//! Commands in [`DONE_ALREADY`] are skipped. Only at full size does a project in TypeScript or Python download its
//! packages and build its own engine.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::pages::Block;
use hourhand_harness::cache_dir::CacheDir;
use hourhand_harness::inputs::languages::{link_packages, with_engines};
use hourhand_harness::machine::toolchain::with_toolchain;
use hourhand_harness::output::text;
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually_within;

/// Beginnings of commands whose work is done before the test. The binary of the tests is on the PATH, and Rust's
/// target for handlers is installed. demo.rs tests the demo.
const DONE_ALREADY: [&str; 3] = ["make ", "cargo install ", "rustup target add "];

/// The file with what a terminal keeps from one command to the next: its variables and its directory.
const TERMINAL: &str = ".terminal";

/// The runner's log, in the home directory.
const LOG: &str = "run.log";

/// The longest wait for the runner. On a busy machine, a handler can take minutes to compile.
pub(super) const WITHIN: Duration = Duration::from_secs(600);

/// A new machine, with Hourhand installed.
pub(super) struct Newcomer {
    pub(super) home: TempDir,
    cache: CacheDir,
    /// The runner that has a terminal of its own.
    runner: Option<Child>,
    /// Ports on the pages, and those that stand in for them: other tests would want the same.
    pub(super) ports: Vec<(u16, u16)>,
}

impl Newcomer {
    pub(super) fn new() -> Self {
        let home = tempfile::tempdir().expect("a home");
        fs::create_dir(home.path().join("target")).expect("a directory");
        fs::write(home.path().join(TERMINAL), "").expect("a file");
        Self {
            home,
            cache: CacheDir::new(),
            runner: None,
            ports: vec![(7676, free_port())],
        }
    }

    /// A newcomer with Hourhand's source as well: those directories of it that the pages name.
    pub(super) fn with_the_source() -> Self {
        let this = Self::new();
        for file in files_below(&source(), &["examples"]) {
            let copy = this.home.path().join(&file);
            fs::create_dir_all(copy.parent().expect("a directory")).expect("a directory");
            fs::copy(source().join(&file), copy).expect("copy a file");
        }
        this
    }

    /// Opens another terminal in the same directory. It has none of the variables that were exported in the last one.
    fn opens_a_terminal(&self) {
        let terminal = self.home.path().join(TERMINAL);
        let kept = fs::read_to_string(&terminal).expect("a file");
        let directory = kept
            .lines()
            .find(|line| line.starts_with("cd "))
            .unwrap_or_default();
        fs::write(terminal, directory).expect("a file");
    }

    /// A shell that runs this script in the terminal.
    pub(super) fn shell(&self, script: &str) -> Command {
        let installed = Path::new(env!("CARGO_BIN_EXE_hourhand"))
            .parent()
            .expect("a directory");
        let http = format!("127.0.0.1:{}", self.ports[0].1);
        let mut command = Command::new("sh");
        command
            .args(["-euc", &format!(". \"$TERMINAL\"\n{script}")])
            .current_dir(self.home.path())
            .env_clear()
            .env("TERMINAL", self.home.path().join(TERMINAL))
            .env(
                "PATH",
                format!(
                    "{}:{}:/usr/local/bin:/usr/bin:/bin",
                    installed.display(),
                    machine("PATH")
                ),
            )
            .env("HOME", self.home.path())
            .env("HOURHAND_CACHE_DIR", self.cache.updated_path())
            .env("HOURHAND_URL", format!("http://{http}"))
            .env("HOURHAND_HTTP", http)
            .stdin(Stdio::null());
        // Where this machine gets packages from, and what it has of them already.
        let own = Path::new(&machine("HOME")).to_owned();
        command
            .env("NPM_CONFIG_USERCONFIG", own.join(".npmrc"))
            .env("NPM_CONFIG_CACHE", own.join(".npm"));
        command.envs(std::env::vars().filter(|(name, _)| name.starts_with("PIP_")));
        if shares_packages() {
            with_engines(&mut command);
        }
        // The pages name a module by its path in the project.
        with_toolchain(&mut command).env_remove("CARGO_TARGET_DIR");
        command
    }

    /// Runs a command to its end.
    pub(super) fn runs(&self, line: &str) -> Output {
        const KEEP: &str = r#"{ export -p; echo "cd '$PWD'"; } >"$TERMINAL""#;
        let mut line = line.to_owned();
        for (shown, used) in &self.ports {
            line = line.replace(&format!(":{shown}"), &format!(":{used}"));
        }
        let output = self
            .shell(&format!("{line}\n{KEEP}"))
            .output()
            .expect("run a shell");
        if let Some(project) = line.strip_prefix("hourhand handler new ") {
            Self::shares_builds(
                &self
                    .home
                    .path()
                    .join(project.split(' ').next().expect("a name")),
            );
        }
        output
    }

    /// Types a command that succeeds; what it prints.
    pub(super) fn types(&mut self, line: &str) -> String {
        if DONE_ALREADY
            .iter()
            .any(|beginning| line.starts_with(beginning))
            || line.starts_with("npm ci") && shares_packages()
        {
            return String::new();
        }
        if line.starts_with("hourhand run") {
            self.starts(line);
            return String::new();
        }
        let output = self.runs(line);
        assert!(
            output.status.success(),
            "{line}: {}\n{}",
            output.status,
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    /// Starts a runner, which keeps its terminal. The page has let the reader stop the one before.
    fn starts(&mut self, line: &str) {
        self.stops();
        let log = fs::File::create(self.home.path().join(LOG)).expect("a log");
        // With `exec`, the shell's process is the runner's. With port 0, no other test can take its port first.
        let script = format!("export HOURHAND_HTTP=127.0.0.1:0\nexec {line}");
        self.runner = Some(
            self.shell(&script)
                .stderr(log)
                .spawn()
                .expect("run a shell"),
        );
        self.reads_in_the_log("the runner serves", "kinds");
        let address = self.reads_in_the_log("the HTTP API is open", "address");
        self.ports[0].1 = address.parse::<SocketAddr>().expect("an address").port();
        self.opens_a_terminal();
    }

    /// Waits until the runner logs this message, and returns a field of that line.
    pub(super) fn reads_in_the_log(&mut self, message: &str, field: &str) -> String {
        let (path, runner) = (
            self.home.path().join(LOG),
            self.runner.as_mut().expect("a runner"),
        );
        eventually_within(message, WITHIN, || {
            let log = fs::read_to_string(&path).ok()?;
            assert_eq!(
                runner.try_wait().expect("its status"),
                None,
                "the runner has ended:\n{log}"
            );
            let line = log
                .split_inclusive('\n')
                .find(|line| line.contains(message) && line.ends_with('\n'))?;
            let value = line
                .split_whitespace()
                .find_map(|word| word.strip_prefix(field)?.strip_prefix('='));
            Some(
                value
                    .unwrap_or_else(|| panic!("no {field} in {line}"))
                    .trim_matches('"')
                    .to_owned(),
            )
        })
    }

    pub(super) fn stops(&mut self) {
        if let Some(mut runner) = self.runner.take() {
            let _ = runner.kill();
            let _ = runner.wait();
        }
    }

    /// Lets a new project use the dependencies that other tests have compiled or installed.
    fn shares_builds(project: &Path) {
        if project.join("Cargo.toml").is_file() {
            let shared = Path::new(env!("CARGO_TARGET_TMPDIR")).join("new-handlers");
            fs::create_dir_all(&shared).expect("a directory");
            symlink(shared, project.join("target")).expect("a link");
        } else if project.join("vendor").is_dir() && shares_packages() {
            link_packages(project);
        }
    }

    /// Follows a page: types its commands, and compares what they print where the page shows that.
    pub(super) fn follows(&mut self, blocks: &[Block]) {
        let mut printed = String::new();
        for block in blocks {
            match block.language.as_str() {
                "sh" => {
                    printed = block
                        .commands()
                        .iter()
                        .map(|line| self.types(line))
                        .collect()
                }
                "text" => assert_eq!(shape(&printed), shape(&block.text()), "got:\n{printed}"),
                "console" => {
                    for (command, shown) in block.transcript() {
                        let output = self.runs(&command);
                        let printed = text(&output.stdout);
                        let errors = text(&output.stderr);
                        assert_eq!(
                            shape(&printed),
                            shape(&shown),
                            "{command}:\n{printed}{errors}"
                        );
                    }
                }
                "sql" => is_the_example(block, "shop/handlers/order_close.sql"),
                "toml" => is_the_example(block, "shop/handlers/order_close.toml"),
                other => panic!("no test follows a block of {other:?}: {block:?}"),
            }
        }
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        self.stops();
    }
}

fn source() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn shares_packages() -> bool {
    small_or_full(true, false)
}

fn machine(variable: &str) -> String {
    std::env::var(variable).unwrap_or_default()
}

/// The files of these directories as a fresh checkout has them, by their paths below `root`.
fn files_below(root: &Path, folders: &[&str]) -> Vec<PathBuf> {
    let built = ["node_modules", "venv", "target", "__pycache__"];
    let mut folders: Vec<PathBuf> = folders.iter().map(PathBuf::from).collect();
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder)).expect("a directory of the source") {
            let entry = entry.expect("an entry");
            let path = folder.join(entry.file_name());
            if !entry.path().is_dir() {
                files.push(path);
            } else if !built.iter().any(|built| entry.file_name() == *built) {
                folders.push(path);
            }
        }
    }
    files
}

/// What a page shows of an example is the example.
#[track_caller]
fn is_the_example(block: &Block, file: &str) {
    let text = fs::read_to_string(source().join("examples").join(file)).expect("an example");
    assert_eq!(block.text(), text.trim_end(), "examples/{file}");
}

/// What of an output is the same each time: words, in lines, with numbers, hashes and generated ids left out.
pub(super) fn shape(output: &str) -> Vec<String> {
    let lines = output.lines().filter(|line| !line.trim().is_empty());
    lines
        .map(|line| {
            without_uuids(line)
                .split_whitespace()
                .map(shape_of_word)
                .collect::<Vec<_>>()
                .join(" ")
        })
        .collect()
}

/// The line with `<uuid>` for each identifier of the form 8-4-4-4-12.
fn without_uuids(line: &str) -> String {
    const DASHES: [usize; 4] = [8, 13, 18, 23];
    const LENGTH: usize = 36;
    let is_uuid = |text: &str| {
        text.bytes().enumerate().all(|(at, b)| {
            if DASHES.contains(&at) {
                b == b'-'
            } else {
                b.is_ascii_hexdigit()
            }
        })
    };
    let (mut shown, mut rest) = (String::new(), line);
    while let Some(first) = rest.chars().next() {
        let taken = match rest.get(..LENGTH) {
            Some(uuid) if is_uuid(uuid) => {
                shown.push_str("<uuid>");
                LENGTH
            }
            _ => {
                shown.push(first);
                first.len_utf8()
            }
        };
        rest = &rest[taken..];
    }
    shown
}

fn shape_of_word(word: &str) -> String {
    let is_id = word.split_once('-').is_some_and(|(number, random)| {
        !number.is_empty()
            && number.bytes().all(|b| b.is_ascii_digit())
            && random.len() == 5
            && random
                .bytes()
                .all(|b| b.is_ascii_digit() || b.is_ascii_lowercase())
    });
    if is_id {
        return "<id>".to_owned();
    }
    let digits = word.trim_end_matches([';', ',']);
    if digits.len() == 12 && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return "<hash>".to_owned();
    }
    let mut shape = String::new();
    let mut in_number = false;
    for c in word.chars() {
        // A point within a number belongs to it, and so does the sign of an offset or the T of an instant to neither.
        in_number = c.is_ascii_digit() || (in_number && c == '.');
        if !in_number {
            shape.push(c);
        } else if !shape.ends_with('#') {
            shape.push('#');
        }
    }
    shape
}

#[test]
fn only_numbers_and_generated_ids_differ() {
    assert_eq!(
        shape("42-ab3de\ncompleted in 1.25 ms"),
        shape("7-zzzzz\ncompleted in 20 ms")
    );
    assert_ne!(shape("order-7 completed"), shape("order-7 dead"));
    assert_eq!(
        shape("\"a2f84b23-58e4-4116-acf1-acef0914f31a\""),
        shape("\"00000000-0000-0000-0000-000000000000\"")
    );
    assert_ne!(shape("7-abcd"), shape("7-abcde"));
}
