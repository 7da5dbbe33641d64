//! The four tutorials, followed without a checkout. Where a page tells its reader to wait, the test waits for the event.

use std::fs;
use std::path::Path;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::{Block, blocks};
use crate::commands::cli::text;
use crate::harness::api::Api;
use crate::harness::waiting::eventually;
use crate::web::dashboard::Browser;

fn follows_the_tutorial(language: &str) {
    let mut reader = Newcomer::new();
    let mut saw_the_failure = false;
    for block in blocks(&format!("docs/guide/tutorial-{language}.md"), None) {
        let code = block.text();
        match block.language.as_str() {
            // This command prints its link only in a terminal.
            "sh" if code == "hourhand dashboard" => {
                let page = Browser::sign_in(&api(&reader)).get("/dead").text;
                assert!(page.contains("coupon_released"), "{page}");
                saw_the_failure = true;
            }
            "sh" if code.starts_with("hourhand dead retry") => {
                waits_for_the_new_version(&mut reader);
                reader.follows(&[block]);
            }
            "sh" if matches!(&*code, "npm test" | "sh build.sh test") => {
                let printed = reader.types(&format!("{code} 2>&1"));
                assert!(printed.contains("2 passed, 0 failed"), "no case ran in the sandbox:\n{printed}");
            }
            "console" if code.starts_with("$ sqlite3") => waits_for_the_rows(&reader, &block),
            "sh" | "console" => reader.follows(&[block]),
            _ => saves(&mut reader, &code),
        }
    }
    assert!(saw_the_failure, "the page doesn't open the dashboard");
}

/// Saves a block under the name in the comment that is its first line.
pub(super) fn saves(reader: &mut Newcomer, code: &str) {
    let Some(("#" | "//" | "--", name)) = code.lines().next().and_then(|line| line.split_once(' ')) else {
        panic!("the first line names no file:\n{code}");
    };
    let path = Path::new(reader.types("pwd").trim_end()).join(name);
    fs::write(path, format!("{code}\n")).expect("a file");
}

/// The runner's API, with the token that `hourhand dashboard` uses.
fn api(reader: &Newcomer) -> Api {
    let token =
        fs::read_to_string(reader.home.path().join(".local/state/hourhand/api-token")).expect("a token");
    Api { address: format!("127.0.0.1:{}", reader.ports[0].1), token: Some(token.trim().to_owned()) }
}

fn waits_for_the_new_version(reader: &mut Newcomer) {
    let hash = reader.reads_in_the_log("another version serves", "hash");
    // The runner logs that line just before it switches, and a test is quicker than a reader.
    let api = api(reader);
    eventually("the new version is listed", WITHIN, || {
        api.get("/v1/handlers").text.contains(&hash).then_some(())
    });
}

/// Repeats each query until it prints the rows on the page.
pub(super) fn waits_for_the_rows(reader: &Newcomer, block: &Block) {
    for (query, rows) in block.transcript() {
        eventually(&format!("{query} prints {rows}"), WITHIN, || {
            (text(&reader.runs(&query).stdout).trim_end() == rows).then_some(())
        });
    }
}

#[test]
fn the_tutorial_for_sql_does_what_it_shows() {
    follows_the_tutorial("sql");
}

#[test]
fn the_tutorial_for_typescript_does_what_it_shows() {
    follows_the_tutorial("typescript");
}

#[test]
fn the_tutorial_for_python_does_what_it_shows() {
    follows_the_tutorial("python");
}

#[test]
fn the_tutorial_for_rust_does_what_it_shows() {
    follows_the_tutorial("rust");
}
