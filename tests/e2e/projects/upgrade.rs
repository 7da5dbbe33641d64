//! `handler upgrade`, on the Rust projects of releases and on new ones.

use std::fs;
use std::process::Command;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::paths::repository;
use hourhand_harness::released::{FIFTH, ReleaseFixture, SIXTH};

use super::dev::{Session, edit};
use super::handler_new::run_in;

fn project_of(release: ReleaseFixture) -> Hourhand {
    let here = Session::folder();
    let mut unpack = Command::new("tar");
    unpack
        .arg("-xmzf")
        .arg(release.path("rust-project.tar.gz"))
        .current_dir(here.dir.path());
    check(&unpack.output().unwrap(), 0, "");
    here
}

/// Before 0.6, a copy of the SDK had no file with its checksums.
#[test]
fn a_copy_without_checksums_is_replaced_unless_it_has_edits() {
    let here = project_of(FIFTH);
    let source = here.dir.path().join("hourhand-sdk/src/lib.rs");
    edit(&source, "mod context;", "pub mod context;");
    check(&here.run(&["handler", "upgrade"]), 4, "local edits");

    edit(&source, "pub mod context;", "mod context;");
    edit(&source, "\n", "\r\n");
    assert_eq!(here.json(&["handler", "upgrade", "src"])["changed"], true);
    assert_eq!(here.json(&["handler", "upgrade"])["changed"], false);
}

#[test]
fn the_project_of_the_last_release_passes_its_cases_with_todays_sdk() {
    let here = project_of(SIXTH);
    here.ok(&["handler", "upgrade"]);

    check(&run_in(&here, ".", &["handler", "test"]), 0, "3 passed");
}

#[test]
fn a_project_without_a_copy_of_the_sdk_is_refused() {
    let here = Session::folder();
    let sdk = repository().join("sdk");
    here.ok(&["handler", "new", "linked", "--sdk", sdk.to_str().unwrap()]);

    let upgrade = here.run(&["handler", "upgrade", "linked"]);
    check(&upgrade, 2, "git or a checkout");
}

#[test]
fn edits_of_a_new_copy_are_named_and_only_force_drops_them() {
    let here = Session::folder();
    here.ok(&["handler", "new", "edited"]);
    let sources = here.dir.path().join("edited/hourhand-sdk/src");
    edit(
        &sources.join("lib.rs"),
        "mod context;",
        "mod context; mod mine;",
    );
    fs::write(sources.join("mine.rs"), "").unwrap();

    for command in [
        &["handler", "upgrade"][..],
        &["init", "--lang=rust", "--client-only"],
    ] {
        check(
            &run_in(&here, "edited", command),
            4,
            "changed or added: src/lib.rs, src/mine.rs)",
        );
    }

    edit(
        &sources.join("../Cargo.toml"),
        env!("CARGO_PKG_VERSION"),
        "0.100.0",
    );
    check(
        &here.run(&["handler", "upgrade", "edited"]),
        4,
        "has version 0.100.0",
    );

    here.ok(&["handler", "upgrade", "edited", "--force"]);
    assert!(!sources.join("mine.rs").exists());
}
