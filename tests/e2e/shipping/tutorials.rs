//! The four tutorials, followed without a checkout. Where a page tells its reader to wait, the test waits for the event.

use std::fs;
use std::path::Path;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::{Block, blocks};
use super::terminals::Dev;
use crate::web::dashboard::Browser;
use hourhand_harness::api::Api;
use hourhand_harness::output::text;
use hourhand_harness::waiting::eventually;

/// `source` is the file with the handler's code.
fn follows_the_tutorial(language: &str, source: &str) {
    let mut reader = Newcomer::new();
    let mut dev: Option<Dev> = None;
    for block in blocks(&format!("docs/guide/tutorial-{language}.md"), None) {
        let code = block.text();
        if block.heading.ends_with("Test it") && dev.is_some() {
            // The retry for order 9 prints the same lines as the job for order 10.
            waits_for_closed_orders(&reader, "8\n10\n");
            dev = None;
        }
        match block.language.as_str() {
            "sh" if code == "hourhand dev" => dev = Some(Dev::start(&reader, &code)),
            "text" => dev.as_mut().expect("dev runs").follows(&code),
            "diff" => edits(&mut reader, source, &code),
            // This command prints its link only in a terminal.
            "sh" if code == "hourhand dashboard" => {
                let browser = Browser::sign_in(&api(&reader));
                eventually("the dashboard lists the job", WITHIN, || {
                    browser
                        .get("/jobs?state=completed")
                        .text
                        .contains("order-7")
                        .then_some(())
                });
            }
            "sh" if code.ends_with(" test") => {
                let printed = reader.types(&format!("{code} 2>&1"));
                assert!(
                    printed.contains("1 passed, 0 failed"),
                    "no case ran in the sandbox:\n{printed}"
                );
            }
            "console" => waits_for_the_rows(&reader, &block),
            "sh" => reader.follows(&[block]),
            _ => saves(&mut reader, &code),
        }
    }
    waits_for_closed_orders(&reader, "7\n8\n10\n");
}

/// Ignores order 9, whose retry may come before or after `dev` stops.
fn waits_for_closed_orders(reader: &Newcomer, ids: &str) {
    let closed =
        "sqlite3 shop.db \"select id from orders where state = 'closed' and id <> 9 order by id\"";
    eventually(ids, WITHIN, || {
        (text(&reader.runs(closed).stdout) == ids).then_some(())
    });
}

/// Applies a diff of one line. With a rename, `dev` never builds half of the file.
fn edits(reader: &mut Newcomer, name: &str, diff: &str) {
    let (old, new) = diff
        .strip_prefix('-')
        .and_then(|diff| diff.split_once("\n+"))
        .expect("two lines");
    let path = Path::new(reader.types("pwd").trim_end()).join(name);
    let (code, staged) = (
        fs::read_to_string(&path).expect(name),
        path.with_extension("tmp"),
    );
    assert!(code.contains(old), "{name} lacks {old}");
    fs::write(&staged, code.replace(old, new)).expect(name);
    fs::rename(staged, path).expect(name);
}

/// Saves a block under the name in the comment that is its first line.
pub(super) fn saves(reader: &mut Newcomer, code: &str) {
    let Some(("#" | "//" | "--", name)) = code.lines().next().and_then(|line| line.split_once(' '))
    else {
        panic!("the first line names no file:\n{code}");
    };
    let path = Path::new(reader.types("pwd").trim_end()).join(name);
    fs::write(path, format!("{code}\n")).expect("a file");
}

/// The runner's API, with the token that `hourhand dashboard` uses.
fn api(reader: &Newcomer) -> Api {
    let token = fs::read_to_string(reader.home.path().join(".local/state/hourhand/api-token"))
        .expect("a token");
    Api {
        address: format!("127.0.0.1:{}", reader.ports[0].1),
        token: Some(token.trim().to_owned()),
    }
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
    follows_the_tutorial("sql", "order_close.sql");
}

#[test]
fn the_tutorial_for_typescript_does_what_it_shows() {
    follows_the_tutorial("typescript", "handler.ts");
}

#[test]
fn the_tutorial_for_python_does_what_it_shows() {
    follows_the_tutorial("python", "handlers.py");
}

#[test]
fn the_tutorial_for_rust_does_what_it_shows() {
    follows_the_tutorial("rust", "src/lib.rs");
}
