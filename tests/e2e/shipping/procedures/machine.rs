//! A Debian machine in small: a root directory, ports and users of its own, and the terminal of its administrator.
//!
//! Commands run as a page has them, but for [`Machine::substitutions`]. Their PATH has `hourhand`, [`PROGRAMS`] and the scripts in
//! `stand_ins`, and nothing else. If the test runs as root, the services run as other users, so that owners of files matter.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

use super::manual::Manual;
use hourhand_harness::guests::guest;
use hourhand_harness::not_tried::not_tried;
use hourhand_harness::output::text;
use hourhand_harness::waiting::eventually;

/// The programs of the real machine that a page may use.
const PROGRAMS: &str =
    "cat chmod cp date grep install jq mkdir mktemp mv redis-cli redis-server rm sed sqlite3";

/// The versions of the packages: the one to go back to, the installed one, and the one to upgrade to.
pub(super) const EARLIER: u32 = 1;
pub(super) const INSTALLED: u32 = 2;
pub(super) const NEWER: u32 = 3;

/// A machine has the ports above its first one: three for the servers that a page starts, then that of its Redis.
const REDIS: u16 = 4;

pub(super) struct Machine<'a> {
    manual: &'a Manual,
    root: TempDir,
    /// Keeps other machines off this one's ports.
    first_port: TcpListener,
    /// `UID:GID` of the test, and of the users `hourhand` and `redis`.
    owners: [String; 3],
}

impl<'a> Machine<'a> {
    /// A machine with the package and the handler `ledger`. No service runs yet.
    pub(super) fn new(manual: &'a Manual) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let owners = owners(root.path());
        let this = Self {
            manual,
            root,
            first_port: reserve_ports(),
            owners,
        };
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let [_, hourhand, redis] = this.owners.each_ref().map(|owner| install_flags(owner));
        this.prepare(&format!(
            r#"mkdir -p etc/hourhand etc/systemd/system usr/bin usr/local/bin usr/lib/systemd/system var/backups run opt/1 opt/2 opt/3 programs
            install -d -m 700 root tmp
            install -d -m 755 var/lib var/cache srv
            install -d {hourhand} -m 2770 var/lib/hourhand var/lib/hourhand/handlers srv/ledger
            install -d {hourhand} -m 700 var/cache/hourhand
            install -d {redis} -m 750 var/lib/redis etc/redis
            install {redis} -m 640 /dev/null etc/redis/redis.conf
            install -m 644 '{ledger}' var/lib/hourhand/handlers
            for program in {PROGRAMS}; do ln -s "$(command -v $program || echo "$program is missing: make setup" >&2)" programs/$program; done
            ln '{binary}' opt/1/hourhand 2>/dev/null || cp '{binary}' opt/1/hourhand
            ln opt/1/hourhand opt/2 && ln opt/1/hourhand opt/3
            cp '{unit}' opt
            echo {EARLIER} >opt/earlier.deb; echo {INSTALLED} >opt/installed.deb; echo {NEWER} >root/hourhand_{version}_amd64.deb
            mkdir -p root/bin && ln -s "$ROOT/opt/3/hourhand" root/bin
            install -D /dev/null root/lib/hourhand/engines/engine.code
            echo 'cd "$ROOT/root"' >run/terminal; echo 0 >run/version; : >etc/hourhand/env"#,
            ledger = guest("ledger").display(),
            binary = env!("CARGO_BIN_EXE_hourhand"),
            unit = source.join("packaging/hourhand.service").display(),
            version = env!("CARGO_PKG_VERSION"),
        ));
        let stand_ins = source.join("../tests/e2e/shipping/procedures/stand_ins");
        symlink(stand_ins, this.path("/stand_ins")).expect("a link");
        let ledger = this.path("/srv/ledger");
        this.write(
            "/etc/hourhand/hourhand.toml",
            &format!("http = 'off'\n[ceiling]\ndirs = [{ledger:?}]\n"),
        );
        let grant = format!(
            "[allow]\ndirs = [{{ host = {ledger:?}, guest = '/ledger', writable = true }}]\n"
        );
        this.write("/var/lib/hourhand/handlers/ledger.toml", &grant);
        this.prepare("chmod 644 etc/hourhand/* var/lib/hourhand/handlers/*");
        this.types(
            "systemctl disable --now hourhand; apt install /opt/installed.deb; rm /run/hourhand.disabled",
        );
        this
    }

    /// What a page has, and what this machine has in its place.
    fn substitutions(&self) -> Vec<(&'static str, String)> {
        let redis = format!("127.0.0.1:{}", self.redis_port());
        let below_root = ["/etc/", "/opt/", "/run/", "/usr/", "/var/"];
        let mut all =
            Vec::from(below_root.map(|path| (path, self.path(path).display().to_string())));
        all.extend([
            (
                "DIRECTORY/FILE.deb",
                self.path("/opt/earlier.deb").display().to_string(),
            ),
            ("redis.example.com:6379", redis.clone()),
            ("127.0.0.1:6379", redis),
            ("redis.example.com", "127.0.0.1".to_owned()),
            ("redis-cli", format!("redis-cli -p {}", self.redis_port())),
            ("7000", self.port(0).to_string()),
            ("7001", self.port(1).to_string()),
            ("-o hourhand -g hourhand", install_flags(&self.owners[1])),
            ("-o redis -g redis", install_flags(&self.owners[2])),
        ]);
        all
    }

    /// The command for this machine. Fails if it still names a path or a server of another one.
    fn substituted(&self, command: &str) -> String {
        let substitutions = self.substitutions();
        let (mut line, mut rest) = (String::new(), command);
        while let Some(first) = rest.chars().next() {
            let found = substitutions
                .iter()
                .find(|(shown, _)| rest.starts_with(shown));
            line += found.map_or(&rest[..first.len_utf8()], |(_, used)| used);
            rest = &rest[found.map_or(first.len_utf8(), |(shown, _)| shown.len())..];
        }
        for word in line.split(|c: char| c.is_whitespace() || "'\"=<>()".contains(c)) {
            let is_ours = match word.trim_start_matches("sqlite://").split_once("://") {
                Some((_, "$node")) => true,
                Some((_, server)) => {
                    (1..=REDIS).any(|n| server == format!("127.0.0.1:{}", self.port(n)))
                }
                None => {
                    let path = Path::new(word.trim_start_matches("sqlite://"));
                    // `//` is an operator of jq.
                    path.is_relative() || path.starts_with(self.root.path()) || word == "//"
                }
            };
            assert!(
                is_ours,
                "{word} is not of the test's machine, and needs a substitution: {command}"
            );
        }
        line
    }

    /// Where a path of this machine really is.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    pub(super) fn write(&self, path: &str, content: &str) {
        fs::write(self.path(path), content).unwrap_or_else(|error| panic!("{path}: {error}"));
    }

    pub(super) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn port(&self, above_first: u16) -> u16 {
        self.first_port.local_addr().expect("an address").port() + above_first
    }

    pub(super) fn redis_port(&self) -> u16 {
        self.port(REDIS)
    }

    /// The URL of the embedded store.
    pub(super) fn file_url(&self) -> String {
        format!(
            "sqlite://{}",
            self.path("/var/lib/hourhand/hourhand.db").display()
        )
    }

    /// Starts Redis with an append-only file and these further settings. Returns its URL.
    pub(super) fn starts_redis(&self, settings: &str) -> String {
        let (port, directory) = (self.redis_port(), self.path("/var/lib/redis"));
        let usual = format!(
            "bind 127.0.0.1\nport {port}\ndir {directory:?}\nappendonly yes\nrepl-diskless-sync-delay 0"
        );
        self.write("/etc/redis/redis.conf", &format!("{usual}\n{settings}\n"));
        self.types("systemctl start redis-server");
        format!("redis://127.0.0.1:{port}")
    }

    /// Starts the runner on this store.
    pub(super) fn starts_runner_on(&self, url: &str) {
        self.write("/etc/hourhand/env", &format!("HOURHAND_STORE={url}\n"));
        self.types("systemctl start hourhand");
    }

    /// The binary of the runner that runs now.
    pub(super) fn running_binary(&self) -> PathBuf {
        let binary = fs::read_link(format!(
            "/proc/{}/exe",
            self.read("/run/hourhand.pid").trim()
        ));
        let root = self.root.path().canonicalize().expect("a path");
        Path::new("/").join(
            binary
                .expect("a runner")
                .strip_prefix(root)
                .expect("a binary of this machine"),
        )
    }

    pub(super) fn assert_runs_package(&self, version: u32) {
        assert_eq!(
            self.running_binary(),
            Path::new(&format!("/opt/{version}/hourhand"))
        );
    }

    fn shell(&self, script: &str) -> Command {
        let path =
            ["/stand_ins", "/usr/local/bin", "/usr/bin", "/programs"].map(|path| self.path(path));
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-ec", &format!("umask 022\n{script}")])
            .current_dir(self.root.path())
            .env_clear()
            .env("PATH", std::env::join_paths(path).expect("paths"))
            .env("REAL_PATH", real_path())
            .env("ROOT", self.root.path())
            .env("HOME", self.path("/root"))
            .env("TMPDIR", self.path("/tmp"))
            .envs(
                ["OWNER_TEST", "OWNER_HOURHAND", "OWNER_REDIS"]
                    .into_iter()
                    .zip(&self.owners),
            )
            .stdin(Stdio::null());
        shell
    }

    /// Runs a script of the test in the root directory, with all programs of the real machine.
    #[track_caller]
    pub(super) fn prepare(&self, script: &str) {
        succeeded(
            script,
            &self
                .shell(script)
                .env("PATH", real_path())
                .output()
                .expect("run a shell"),
        );
    }

    /// Runs a command in the terminal, which keeps its variables and its directory.
    pub(super) fn tries(&self, command: &str) -> Output {
        const KEEP: &str = r#"{ export -p; echo "cd '$PWD'"; } >"$ROOT/run/terminal""#;
        let script = format!(
            ". \"$ROOT/run/terminal\"\nset -a\n{}\n{KEEP}",
            self.substituted(command)
        );
        self.shell(&script).output().expect("run a shell")
    }

    /// Runs a command that must succeed. Returns its output.
    #[track_caller]
    pub(super) fn types(&self, command: &str) -> String {
        succeeded(command, &self.tries(command))
    }

    /// Runs all blocks of a section.
    #[track_caller]
    pub(super) fn follows(&self, section: &str) {
        for block in 0..self.manual.blocks_in(section) {
            self.follows_block(section, block);
        }
    }

    /// Runs a block, counted from 0, and compares the output that it shows. Returns all output.
    #[track_caller]
    pub(super) fn follows_block(&self, section: &str, block: usize) -> String {
        let mut all = String::new();
        for (command, shown) in self.manual.take(section, block) {
            let printed = self.types(command);
            // Only on a terminal does redis-cli put quotes around text.
            assert!(
                shown.is_empty() || printed.trim() == shown.trim_matches('"'),
                "{command}: {printed}"
            );
            all += &printed;
        }
        all
    }

    /// Runs a block, and repeats its commands from `first` on until they succeed, and the last one prints what is `wanted`.
    #[track_caller]
    pub(super) fn repeats(
        &self,
        section: &str,
        block: usize,
        first: usize,
        wanted: impl Fn(&str) -> bool,
    ) {
        let (once, repeated) = self.manual.take(section, block).split_at(first);
        for (command, _) in once {
            self.types(command);
        }
        eventually(&format!("{repeated:?} print what the page says"), || {
            let outputs: Vec<Output> = repeated
                .iter()
                .map(|(command, _)| self.tries(command))
                .collect();
            let printed = text(&outputs.last()?.stdout);
            (outputs.iter().all(|output| output.status.success()) && wanted(&printed)).then_some(())
        });
    }
}

impl Drop for Machine<'_> {
    #[allow(clippy::print_stderr, reason = "a failed test's evidence")]
    fn drop(&mut self) {
        // These files exist while their processes do: those of the services, and of servers that a page has started.
        let script = r#"for file in run/*.pid tmp/*/*/redis.pid; do [ ! -e "$file" ] || kill -9 "$(cat "$file")" || :; done; tail -v -n 10 run/*.log"#;
        let logs = self
            .shell(script)
            .env("PATH", real_path())
            .output()
            .expect("run a shell")
            .stdout;
        if std::thread::panicking() {
            eprintln!("--- logs of the services ---\n{}", text(&logs));
        }
    }
}

#[track_caller]
fn succeeded(command: &str, output: &Output) -> String {
    let printed = text(&output.stdout);
    assert!(
        output.status.success(),
        "{command}: {}\n{printed}{}",
        output.status,
        text(&output.stderr)
    );
    printed
}

fn real_path() -> std::ffi::OsString {
    std::env::var_os("PATH").unwrap_or_default()
}

/// The owners for [`Machine::owners`]: those of `nobody` and of no account if the test can become them, else its own.
fn owners(root: &Path) -> [String; 3] {
    fs::set_permissions(root, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("a mode");
    let own = fs::metadata(root)
        .map(|root| format!("{}:{}", root.uid(), root.gid()))
        .expect("a directory");
    let mut probe = Command::new("setpriv");
    probe
        .args([
            "--reuid",
            "65534",
            "--regid",
            "65534",
            "--clear-groups",
            "test",
            "-x",
        ])
        .arg(root);
    if probe.output().is_ok_and(|output| output.status.success()) {
        return [own, "65534:65534".to_owned(), "61002:61002".to_owned()];
    }
    not_tried("the procedures ran with one user for all files and services: other users need root");
    [own.clone(), own.clone(), own]
}

/// The flags of `install` for an owner.
fn install_flags(owner: &str) -> String {
    format!("-o {}", owner.replace(':', " -g "))
}

/// Binds the first of several free ports. A node of a cluster also uses its port plus 10,000. The system gives none of them to other
/// tests, so they stay free while a server restarts.
fn reserve_ports() -> TcpListener {
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    let are_free = |first: u16| {
        (first + 1..=first + REDIS).all(|port| bind(port).and(bind(port + 10_000)).is_some())
    };
    let mut firsts = (20_000..22_700).step_by(usize::from(REDIS) + 1);
    firsts
        .find_map(|first| bind(first).filter(|_| are_free(first)))
        .expect("free ports")
}

#[test]
fn a_path_or_a_server_without_a_substitution_is_refused() {
    let manual = Manual::read();
    let machine = Machine::new(&manual);
    // Only the text is made. Nothing runs.
    let is_refused = |command| {
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            machine.substituted(command)
        }))
        .is_err()
    };
    for command in [
        "cat /elsewhere/a",
        "a --to sqlite:///elsewhere/a",
        "a >/elsewhere",
        "a --to redis://host.invalid:1",
    ] {
        assert!(is_refused(command), "{command}");
    }
    assert!(!is_refused(
        "a --from sqlite:///var/a --to redis://redis.example.com:6379"
    ));
}
