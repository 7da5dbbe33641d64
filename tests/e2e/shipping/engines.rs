//! The compiled engines that packages install with the binary, tried with a tiny engine.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use hourhand_test_guests::{TEXT, as_component, guest, ok};
use serde_json::Value;
use wasm_encoder::{Instruction, ValType};

/// A module with enough code to count as an engine. `code` tells engines apart, and `text` is only data.
pub(super) fn module(code: i64, text: &str) -> Vec<u8> {
    let filler = [Instruction::I64Const(i64::MAX - code), Instruction::Drop];
    // Unreachable code costs the compiler next to nothing.
    let ballast = || {
        let unreachable = std::iter::repeat_n(filler.clone(), 100_000).flatten();
        std::iter::once(Instruction::Return).chain(unreachable)
    };

    let guest = guest(ok(TEXT, 1))
        .import(
            "hourhand:job/host@0.1.0",
            "is-cancelled",
            &[],
            &[ValType::I32],
        )
        .start(ballast())
        .post_return(ballast())
        .text(text);
    as_component(&guest.build())
}

/// How a binary without a cache has loaded a module.
pub(super) struct FirstLoad {
    pub(super) has_compiled: bool,
    pub(super) log: String,
}

/// Runs a job on a new runner, whose settings are not the defaults.
pub(super) fn first_load(binary: &Path, module: &[u8]) -> FirstLoad {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("handlers")).unwrap();
    fs::write(dir.path().join("handlers/tiny.wasm"), module).unwrap();
    let settings = "cache_dir = 'off'\nstate_dir = 'state'\nhttp = 'off'\nconcurrency = 3\n[ceiling]\nmemory = '300MiB'\n";
    fs::write(dir.path().join("hourhand.toml"), settings).unwrap();

    let run = |line: &str| {
        let mut command = Command::new(binary);
        command.args(line.split(' ')).current_dir(&dir).env_clear();
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        output
    };
    run("enqueue tiny null --id one");
    let log = String::from_utf8(run("run --until-idle").stderr).unwrap();
    let job: Value = serde_json::from_slice(&run("job show one --json").stdout).unwrap();
    assert_eq!(job["state"], "completed", "{log}");

    FirstLoad {
        has_compiled: !log.contains("cached=true"),
        log,
    }
}

/// Installs the binary with one engine, and returns the path of the binary.
fn install(prefix: &Path, engine: &[u8]) -> PathBuf {
    let binary = prefix.join("bin/hourhand");
    fs::create_dir(prefix.join("bin")).unwrap();
    fs::hard_link(env!("CARGO_BIN_EXE_hourhand"), &binary).unwrap();

    fs::write(prefix.join("engine.wasm"), engine).unwrap();
    let compiled = Command::new(&binary)
        .args(["__compile-engines", "engine.wasm"])
        .current_dir(prefix)
        .status();
    assert!(compiled.unwrap().success());
    binary
}

#[test]
fn a_shipped_engine_is_used_only_if_it_fits_and_is_intact_and_protected() {
    let prefix = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let binary = install(prefix.path(), &module(0, "the engine"));
    let handler = module(0, "a handler");

    let link = prefix.path().join("link");
    symlink(&binary, &link).unwrap();
    let load = first_load(&link, &handler);
    assert!(!load.has_compiled, "{}", load.log);

    let load = first_load(&binary, &module(1, "another engine"));
    assert!(load.has_compiled);
    assert!(!load.log.contains("compiled engine"), "{}", load.log);

    let lib = prefix.path().join("lib");
    fs::set_permissions(&lib, Permissions::from_mode(0o775)).unwrap();
    let load = first_load(&binary, &handler);
    assert!(load.has_compiled);
    assert!(load.log.contains("got mode 775"), "{}", load.log);
    fs::set_permissions(&lib, Permissions::from_mode(0o755)).unwrap();

    let mut files = fs::read_dir(lib.join("hourhand/engines")).unwrap();
    let file = files.next().unwrap().unwrap().path();
    let mut bytes = fs::read(&file).unwrap();
    bytes[5_000] ^= 1;
    fs::write(&file, bytes).unwrap();
    let load = first_load(&binary, &handler);
    assert!(load.has_compiled);
    assert!(load.log.contains("the file is damaged"), "{}", load.log);
}
