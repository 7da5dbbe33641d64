//! What is shipped: one binary that needs no files beside it, the systemd unit, the Dockerfile.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use hourhand_config::settings;
use hourhand_util::units::parse_duration_ms;
use serde_json::Value;
use tempfile::TempDir;

use hourhand_harness::guests::guest;
use hourhand_harness::servers::redis_server::RedisServer;

use super::engines;

const BINARY: &str = env!("CARGO_BIN_EXE_hourhand");

fn from_root(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Runs a binary that stands alone: nothing beside it, and nothing in its environment but where temporary files go.
fn alone(dir: &Path, store: Option<&str>, args: &[&str]) -> Output {
    let output = Command::new(dir.join("hourhand"))
        .args(args)
        .args(store.map(|store| ["--store", store]).into_iter().flatten())
        .current_dir(dir)
        .env_clear()
        .env("TMPDIR", dir.join("tmp"))
        .stdin(Stdio::null())
        .output()
        .expect("run the binary");
    assert!(
        output.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output
}

#[test]
fn the_binary_alone_in_an_empty_folder_with_an_empty_environment_is_enough() {
    let redis = RedisServer::start();
    for store in [None, Some(redis.url().as_str())] {
        a_binary_alone_does_its_work(store);
    }
}

/// On the store that is named, or on the embedded one that it makes.
fn a_binary_alone_does_its_work(store: Option<&str>) {
    let dir = tempfile::tempdir().expect("a directory");
    fs::copy(BINARY, dir.path().join("hourhand")).expect("copy the binary");
    fs::create_dir(dir.path().join("tmp")).expect("a directory for temporary files");
    fs::create_dir(dir.path().join("handlers")).expect("a handlers directory");
    let handler = dir.path().join("handlers/echo.wasm");
    fs::copy(guest("echo"), &handler).expect("copy a handler");

    let run = |args: &[&str]| alone(dir.path(), store, args);
    run(&["handler", "check", "handlers/echo.wasm"]);
    run(&["enqueue", "echo", "[1]", "--id", "one"]);
    run(&["run", "--until-idle"]);
    let shown = run(&["job", "show", "one", "--json"]);
    let job: Value = serde_json::from_slice(&shown.stdout).expect("JSON");
    assert_eq!(
        (&job["state"], &job["result"]),
        (&"completed".into(), &"[1]".into()),
        "{job:#}"
    );
    assert_eq!(dir.path().join("hourhand.db").exists(), store.is_none());
}

#[test]
fn new_store_is_accessible_to_users_who_share_its_directory() {
    let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    for (directory, umask, wanted) in [
        (0o700, "007", 0o660),
        (0o700, "022", 0o640),
        (0o700, "077", 0o600),
        (0o2770, "022", 0o660),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        set_mode(dir.path(), directory).expect("a mode");
        // Only root may give a directory away.
        let _ = chown(dir.path(), Some(10_001), None);
        let line =
            format!("umask {umask}; exec {BINARY} enqueue echo 1 --store sqlite://hourhand.db");
        let output = Command::new("sh")
            .args(["-c", &line])
            .current_dir(&dir)
            .env_clear()
            .output();
        assert!(
            output.expect("run a shell").status.success(),
            "umask {umask}"
        );
        let metadata = fs::metadata(dir.path().join("hourhand.db")).expect("a store");
        assert_eq!(metadata.mode() & 0o777, wanted, "umask {umask}");
        assert_eq!(
            metadata.uid(),
            fs::metadata(dir.path()).expect("a directory").uid()
        );
    }
}

/// A package as it is installed, below a root of its own.
struct Package {
    root: TempDir,
    defaults: Vec<(String, String)>,
}

impl Package {
    /// `directories` have their modes, `defaults` are `NAME=value`.
    fn install<'a>(
        directories: &[(String, &str)],
        defaults: impl Iterator<Item = &'a str>,
        handler: &str,
    ) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let place = root
            .path()
            .canonicalize()
            .expect("a path")
            .display()
            .to_string();
        for (directory, mode) in directories {
            let path = format!("{place}{directory}");
            fs::create_dir_all(&path).expect("a directory");
            let mode = u32::from_str_radix(mode, 8).expect("a mode");
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("a mode");
        }
        fs::create_dir_all(format!("{place}/etc/hourhand")).expect("a directory");
        fs::copy(
            guest(handler),
            format!("{place}/var/lib/hourhand/handlers/{handler}.wasm"),
        )
        .expect("copy");
        let default = |text: &str| {
            let (name, value) = text.split_once('=').expect("a value");
            (
                name.to_owned(),
                value.replace("/var/", &format!("{place}/var/")),
            )
        };
        Self {
            defaults: defaults.map(default).collect(),
            root,
        }
    }

    fn run(&self, args: &[&str]) -> Output {
        let output = Command::new(BINARY)
            .args(args)
            .current_dir(self.root.path().join("etc/hourhand"))
            .env_clear()
            .envs(self.defaults.iter().cloned())
            .output()
            .expect("run the binary");
        assert!(
            output.status.success(),
            "{args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        output
    }
}

#[test]
fn each_package_keeps_versions_and_leaves_the_last_word_to_the_settings_file() {
    let (unit, dockerfile) = (unit(), from_root("Dockerfile"));
    let of_unit = |base: &str, key: &str| {
        let mode = &*unit[&format!("{key}Mode")][0];
        unit[key][0]
            .split(' ')
            .map(|name| (format!("{base}/{name}"), mode))
            .collect::<Vec<_>>()
    };
    let install = dockerfile
        .lines()
        .find_map(|line| line.split_once("install -d ")?.1.split_once("-m "));
    let (mode, paths) = install
        .expect("directories")
        .1
        .split_once(' ')
        .expect("a mode and paths");
    let of_image: Vec<_> = paths
        .split(' ')
        .map(|path| (path.to_owned(), mode))
        .collect();
    let words = dockerfile
        .split_whitespace()
        .filter(|word| word.starts_with("HOURHAND_"));
    for package in [
        Package::install(
            &[
                of_unit("/var/lib", "StateDirectory"),
                of_unit("/var/cache", "CacheDirectory"),
            ]
            .concat(),
            unit["Environment"].iter().map(String::as_str),
            "echo",
        ),
        Package::install(&of_image, words, "echo"),
    ] {
        package.run(&["enqueue", "echo", "1"]);
        package.run(&["run", "--until-idle"]);
        let versions = package.run(&["handler", "versions", "echo", "--json"]);
        let versions: Value = serde_json::from_slice(&versions.stdout).expect("JSON");
        assert_eq!(versions["items"][0]["kept"], true, "{versions:#}");
        let root = package.root.path();
        assert!(root.join("var/lib/hourhand/hourhand.db").exists());
        let own = format!("store = 'sqlite://{}/own.db'\n", root.display());
        fs::write(root.join("etc/hourhand/hourhand.toml"), own).expect("a file");
        package.run(&["enqueue", "echo", "1"]);
        assert!(
            root.join("own.db").exists(),
            "the settings file names the store"
        );
    }
}

#[test]
fn the_binary_needs_no_library_but_those_of_every_debian() {
    let output = Command::new("ldd")
        .arg(BINARY)
        .output()
        .expect("ldd is there");
    let text = String::from_utf8_lossy(&output.stdout);
    let allowed = [
        "linux-vdso",
        "libc.so",
        "libm.so",
        "libgcc_s.so",
        "libdl.so",
        "libpthread.so",
        "librt.so",
    ];
    for line in text.lines() {
        let name = line.trim().split(' ').next().unwrap_or_default();
        let known =
            allowed.iter().any(|known| name.starts_with(known)) || name.contains("/ld-linux");
        assert!(known, "{name} is none of {allowed:?}:\n{text}");
    }
    assert!(text.contains("libc.so"), "{text}");
}

/// The keys of a unit's section, each with its values in order.
fn unit() -> BTreeMap<String, Vec<String>> {
    let mut keys: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in from_root("runner/packaging/hourhand.service").lines() {
        if let Some((key, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) {
            keys.entry(key.to_owned())
                .or_default()
                .push(value.to_owned());
        }
    }
    keys
}

#[track_caller]
fn is_setting(variable: &str) {
    // Anything else would count before the operator's settings file.
    let key = variable
        .strip_prefix("HOURHAND_DEFAULT_")
        .unwrap_or_default()
        .to_lowercase();
    assert!(settings::find(&key).is_some(), "{variable} is no setting");
}

#[test]
fn systemd_unit_uses_valid_settings_and_allows_a_graceful_stop() {
    let unit = unit();
    for setting in &unit["Environment"] {
        is_setting(setting.split_once('=').expect("a value").0);
    }
    let time_of = |key: &str| {
        let text = unit[key].last().expect("a value");
        Duration::from_millis(parse_duration_ms(text).unwrap_or_else(|e| panic!("{key}: {e}")))
    };
    // The default grace, the last words of guests and outcomes, and one call to the store.
    assert!(time_of("TimeoutStopSec") >= Duration::from_secs(35 + 2 + 2 + 10));
    // A step of a loop ends within a call to the store and a second, and three looks of four may be missed.
    assert!(time_of("WatchdogSec") >= Duration::from_secs(30));
    assert_eq!(unit["Type"], ["notify"]);
    // The start lasts while the store is unavailable. Neither a boot nor dpkg may wait for it, and a shutdown still stops it.
    assert_eq!(unit["DefaultDependencies"], ["no"]);
    assert_eq!(
        [&unit["Conflicts"], &unit["Before"]],
        [&["shutdown.target"]; 2]
    );
    assert!(
        from_root("runner/packaging/debian/postinst")
            .contains("\ntimeout 90 deb-systemd-invoke restart")
    );
    // Whoever may install handlers must not write the file that binds them.
    assert_eq!(unit["WorkingDirectory"], ["/etc/hourhand"]);
}

#[test]
fn the_dockerfile_builds_with_the_rust_that_the_workspace_names() {
    let manifest: toml::Table = from_root("Cargo.toml").parse().expect("TOML");
    let rust = manifest["workspace"]["package"]["rust-version"]
        .as_str()
        .expect("a version")
        .to_owned();
    let dockerfile = from_root("Dockerfile");
    assert!(
        dockerfile
            .lines()
            .any(|line| line.starts_with(&format!("FROM rust:{rust}-"))),
        "not {rust}"
    );
    for line in dockerfile.lines() {
        for word in line
            .split_whitespace()
            .filter(|word| word.starts_with("HOURHAND_"))
        {
            is_setting(word.split_once('=').expect("a value").0);
        }
    }
}

#[test]
fn a_binary_that_cannot_start_itself_compiles_through_its_launcher() {
    let dir = tempfile::tempdir().expect("a directory");
    // A shell writes the script: a file that this process had open for writing may be busy in another test's child.
    let compile = |line: &str| {
        let script = r#"printf '#!/bin/sh\n%s\n' "$1" >launcher && chmod +x launcher && exec "$2" handler run "$3" --payload 1"#;
        let mut shell = Command::new("sh");
        shell
            .args(["-c", script, "sh", line, BINARY])
            .arg(guest("echo"))
            .current_dir(&dir);
        let out = shell
            .envs([
                ("HOURHAND_LAUNCHER", "launcher"),
                ("HOURHAND_CACHE_DIR", "off"),
            ])
            .output();
        let out = out.expect("run it");
        (
            out.status.success(),
            String::from_utf8_lossy(&out.stderr).into_owned(),
        )
    };
    let (has_run, error) = compile("exit 127");
    assert!(
        !has_run && error.contains("did not start") && error.contains("HOURHAND_LAUNCHER"),
        "{error}"
    );
    let (has_run, error) = compile(&format!("exec '{BINARY}' \"$@\""));
    assert!(has_run, "{error}");
}

#[test]
fn the_debian_package_has_all_that_a_service_needs_and_deletes_nothing() {
    let out = tempfile::tempdir().expect("a directory");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/build/package.sh");
    // The real engines would take minutes.
    let engine = out.path().join("engine.wasm");
    fs::write(&engine, engines::module(0, "the engine")).expect("a file");
    let built = Command::new(script)
        .env("PACKAGE_ENGINES", &engine)
        .arg(out.path())
        .envs([("HOURHAND_BIN", BINARY), ("PACKAGE_COMPRESSION", "fast")])
        .output()
        .expect("run it");
    assert!(
        built.status.success(),
        "{}",
        String::from_utf8_lossy(&built.stderr)
    );
    let sums = Command::new("sha256sum")
        .args(["--check", "SHA256SUMS"])
        .current_dir(&out)
        .output();
    assert!(sums.expect("run sha256sum").status.success());
    let package = fs::read_dir(&out)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path());
    let package = package
        .into_iter()
        .find(|path| path.extension().is_some_and(|end| end == "deb"))
        .expect("a .deb");
    let unpacked = tempfile::tempdir().expect("a directory");
    let unpack = Command::new("dpkg-deb")
        .arg("--raw-extract")
        .args([&package, unpacked.path()])
        .status();
    assert!(unpack.expect("run dpkg-deb").success());
    let at = |path: &str| unpacked.path().join(path);
    for path in [
        "usr/bin/hourhand",
        "usr/share/man/man1/hourhand.1.gz",
        "usr/share/man/man1/hourhand-enqueue.1.gz",
        "usr/share/bash-completion/completions/hourhand",
        "usr/share/doc/hourhand/docs/operate/deploy.md",
        "usr/share/doc/hourhand/html/operate/deploy.html",
        "usr/share/doc/hourhand/html/examples/shop/orders.sql",
        "usr/share/doc/hourhand/examples/shop/orders.sql",
        "usr/share/doc/hourhand/examples/typescript/vendor/hourhand/build/job.wit",
        "usr/share/doc/hourhand/monitoring/rules.yml",
        "usr/share/doc/hourhand/lua/enqueue.lua",
        "usr/share/doc/hourhand/wit/job.wit",
        "usr/share/doc/hourhand/THIRD-PARTY-RUST.html",
    ] {
        assert!(
            at(path).metadata().is_ok_and(|file| file.len() > 0),
            "{path}"
        );
    }
    let load = engines::first_load(&at("usr/bin/hourhand"), &engines::module(0, "a handler"));
    assert!(!load.has_compiled, "{}", load.log);

    let notices =
        fs::read_to_string(at("usr/share/doc/hourhand/THIRD-PARTY.txt")).expect("the notices");
    // A crate, the text of another one, a crate without a licence file, data, and an engine.
    for part in [
        "\nwasmtime v",
        "Tokio Contributors",
        "Copyright (c) Chris Wong",
        "Unicode CLDR",
        "PYTHON SOFTWARE FOUNDATION LICENSE",
    ] {
        assert!(notices.contains(part), "{part}");
    }
    assert!(!notices.contains("\nwasm-smith v"), "only tests use it");
    let unit = fs::read_to_string(at("usr/lib/systemd/system/hourhand.service")).expect("a unit");
    assert!(
        unit.contains("\nExecStart=/usr/bin/hourhand run\n"),
        "{unit}"
    );
    for script in ["postinst", "prerm", "postrm"] {
        let script = at(&format!("DEBIAN/{script}"));
        let text = fs::read_to_string(&script).expect("a script");
        assert!(
            !text.contains("rm -") && !text.contains("userdel"),
            "{text}"
        );
        assert!(
            Command::new("sh")
                .arg("-n")
                .arg(&script)
                .status()
                .expect("run a shell")
                .success()
        );
    }
}
