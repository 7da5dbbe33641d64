//! Reports of commands that must not mislead their reader.

use std::fs;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::test_store::StoreKind;

#[test]
fn an_admin_token_is_listed_as_reading_payloads() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    store.initialize();
    for (role, shown) in [("admin", " yes "), ("read", " no ")] {
        here.ok(&["token", "add", role, "--role", role]);
        let list = here.ok(&["token", "list"]);
        assert!(
            list.lines()
                .any(|line| line.starts_with(role) && line.contains(shown)),
            "{list}"
        );
    }
}

#[test]
fn a_piped_deploy_escapes_file_names_and_counts_its_modules_once() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let dir = here.dir.path().join("set");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("a\u{1b}[2J\u{202e}.sql"), "select 1").unwrap();
    let errors = || text(&here.run(&["deploy", "set"]).stderr).to_string();
    let named = errors();
    assert!(
        named.contains(r"a\u{1b}[2J\u{202e}") && !named.contains(['\u{1b}', '\u{202e}']),
        "{named:?}"
    );
    for n in 1..600 {
        fs::write(dir.join(format!("m{n}.sql")), "select 1").unwrap();
    }
    fs::write(dir.join("m1.toml"), "").unwrap();
    let counted = errors();
    assert!(
        counted.contains("got 600") && counted.matches("got ").count() == 1,
        "{counted}"
    );
}
