//! The files that are generated from the code, one in each submodule: pages of docs/reference, and SQLite's schema. `make reference` writes them.

use std::path::Path;
use std::{env, fs};

mod commands;
mod lua;
mod markdown;
mod metrics;
mod routes;
mod schema;
mod settings;

const NOTICE: &str = "<!-- Generated from the code by `make reference`. Don't edit this page. -->";

/// Fails unless the page `name` of docs/reference has this body.
fn matches_page(name: &str, body: &str) {
    matches_file(
        &format!("docs/reference/{name}"),
        &format!("{NOTICE}\n\n{}\n", body.trim()),
    );
}

/// Fails unless the file `name` of the repository has this text. With `UPDATE_REFERENCE=1`, writes the file instead.
fn matches_file(name: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
    let found = fs::read_to_string(&path).unwrap_or_default();
    // Writing an unchanged script would make cargo build the runner again.
    if found != expected && env::var_os("UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        return fs::write(path, expected).expect("write the file");
    }

    let equal = found
        .lines()
        .zip(expected.lines())
        .take_while(|(found, expected)| found == expected)
        .count();
    assert!(
        found == expected,
        "{name} differs from the code in line {}: run `make reference`\nfile: {}\ncode: {}",
        equal + 1,
        found.lines().nth(equal).unwrap_or_default(),
        expected.lines().nth(equal).unwrap_or_default(),
    );
}
