//! `handler build` changes all files or none. The projects' scripts only copy modules that are built already.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;

fn project(here: &Hourhand, name: &str, script: &str, manifest: &str) {
    let dir = here.dir.path().join(name);
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("build.sh"), format!("{script} >{name}.wasm")).unwrap();
    fs::write(dir.join(format!("{name}.toml")), manifest).unwrap();
}

fn module(name: &str) -> String {
    format!("cat {:?}", guest(name))
}

/// The inode of each file in the handlers directory.
fn installed(here: &Hourhand) -> BTreeMap<PathBuf, u64> {
    let entries = fs::read_dir(here.handlers()).unwrap().map(Result::unwrap);
    entries
        .map(|entry| (entry.path(), entry.metadata().unwrap().ino()))
        .collect()
}

#[test]
fn only_changed_files_are_replaced_and_a_failure_changes_nothing() {
    let here = Hourhand::new("", &[]);
    project(&here, "greet", &module("greet_v1"), "");
    let build = ["handler", "build", "greet", "--handlers=handlers"];
    assert_eq!(
        here.ok(&build),
        "added    handlers/greet.toml\nadded    handlers/greet.wasm\n"
    );

    here.manifest(
        "app",
        "[webhook]\nrequire_outcome = false\nurl = 'https://shop.example'\nsecret = 'webhook'",
    );
    let before = installed(&here);
    check(&here.run(&build), 0, "nothing has changed");

    project(&here, "greet", &module("greet_v2"), "");
    for (name, script, manifest, code, error) in [
        ("fails", "false", "", 1, "sh failed"),
        ("text", "echo hello", "", 2, "text.wasm: "),
        ("typo", &module("echo"), "timout = '1s'", 2, "timout"),
        (
            "twin",
            &module("greet_v1"),
            "",
            4,
            "both have the kind greet",
        ),
        ("app", &module("echo"), "", 4, "both have the same name"),
    ] {
        project(&here, name, script, manifest);
        check(&here.run(&["handler", "build", "greet", name]), code, error);
        assert_eq!(installed(&here), before, "{name}");
    }

    let file = here.handlers().join("greet.wasm");
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    assert_eq!(here.ok(&build), "replaced handlers/greet.wasm\n");
    assert!(fs::read(&file).unwrap() == fs::read(guest("greet_v2")).unwrap());
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o640);
}

#[test]
fn a_renamed_module_cannot_escape_its_pin() {
    let here = Hourhand::new("", &[]);
    here.install("greet_v1", "old");
    here.ok(&["handler", "pin", "greet"]);
    fs::remove_file(here.handlers().join("old.wasm")).unwrap();

    project(&here, "new", &module("greet_v2"), "");
    check(
        &here.run(&["handler", "build", "new", "--take-over"]),
        4,
        "old.wasm is pinned",
    );
}
