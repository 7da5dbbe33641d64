//! The tutorial for SQL, TypeScript and Python, followed without a checkout.
//! Where the page tells its reader to wait, the test waits for the event.

use std::fs;
use std::path::Path;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::{Block, blocks};
use super::terminals::Dev;
use crate::web::dashboard::Browser;
use hourhand_harness::api::ApiClient;
use hourhand_harness::output::text;
use hourhand_harness::paths;
use hourhand_harness::waiting::eventually_within;

const PAGE: &str = "docs/guide/tutorial-languages.md";

struct Language {
    /// As in the page's headings and tables.
    name: &'static str,
    /// The file with the handler's code.
    source: &'static str,
    /// Stands before the database's error. The page leaves it out.
    error_prefix: &'static str,
    has_client: bool,
}

impl Language {
    /// Whether the block is in the section of another language.
    fn skips(&self, block: &Block) -> bool {
        match block.heading.split_once(' ') {
            Some(("In" | "From", name)) => name != self.name,
            _ => false,
        }
    }

    /// The command in this language's row of the page's table.
    fn test_command(&self) -> String {
        let page = fs::read_to_string(paths::repository().join(PAGE)).expect(PAGE);
        let row_start = format!("| {} | `", self.name);
        let command = page
            .lines()
            .find_map(|line| line.strip_prefix(&row_start)?.strip_suffix("` |"));

        command.expect("a row").to_owned()
    }
}

fn follows_the_tutorial(language: &Language) {
    let test = language.test_command();
    let error = format!("error: {}", language.error_prefix);
    let mut reader = Newcomer::new();
    let mut dev: Option<Dev> = None;

    for block in blocks(PAGE, None) {
        if language.skips(&block) {
            continue;
        }
        if block.heading.ends_with("Test it") && dev.is_some() {
            // The retry for order 9 prints the same lines as the job for order 10.
            waits_for_closed_orders(&reader, "8\n10\n");
            dev = None;
        }

        let code = block.text();
        match block.language.as_str() {
            "sh" if code == "hourhand dev" => dev = Some(Dev::start(&reader, &code)),
            "text" => dev
                .as_mut()
                .expect("dev runs")
                .follows(&code.replace("error: ", &error)),
            "diff" => edits(&mut reader, language.source, &code),
            "sh" if code == "hourhand dashboard" => finds_in_the_dashboard(&reader, "order-7"),
            "console" => waits_for_the_rows(&reader, &block),
            "sh" => reader.follows(&[block]),
            _ => saves(&mut reader, &code),
        }

        // The table follows this block.
        if code.starts_with("# fixtures/") {
            passes_one_case(&mut reader, &test);
        }
    }

    let closed = if language.has_client {
        "7\n8\n10\n11\n"
    } else {
        "7\n8\n10\n"
    };
    waits_for_closed_orders(&reader, closed);
}

pub(super) fn passes_one_case(reader: &mut Newcomer, command: &str) {
    let printed = reader.types(&format!("{command} 2>&1"));
    assert!(
        printed.contains("1 passed, 0 failed"),
        "no case ran in the sandbox:\n{printed}"
    );
}

/// Stands in for `hourhand dashboard`, which prints its link only in a terminal.
pub(super) fn finds_in_the_dashboard(reader: &Newcomer, id: &str) {
    let browser = Browser::sign_in(&api(reader));
    eventually_within("the dashboard lists the job", WITHIN, || {
        let page = browser.get("/jobs?state=completed");
        page.text.contains(id).then_some(())
    });
}

/// Ignores order 9, whose retry may come before or after `dev` stops.
fn waits_for_closed_orders(reader: &Newcomer, ids: &str) {
    let closed =
        "sqlite3 shop.db \"select id from orders where state = 'closed' and id <> 9 order by id\"";
    eventually_within(ids, WITHIN, || {
        (text(&reader.runs(closed).stdout) == ids).then_some(())
    });
}

/// Applies a diff of one line. With a rename, `dev` never builds half of the file.
pub(super) fn edits(reader: &mut Newcomer, name: &str, diff: &str) {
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
fn api(reader: &Newcomer) -> ApiClient {
    let token = fs::read_to_string(reader.home.path().join(".local/state/hourhand/api-token"))
        .expect("a token");
    ApiClient {
        address: format!("127.0.0.1:{}", reader.ports[0].1),
        token: Some(token.trim().to_owned()),
    }
}

/// Repeats each query until it prints the rows on the page.
pub(super) fn waits_for_the_rows(reader: &Newcomer, block: &Block) {
    for (query, rows) in block.transcript() {
        eventually_within(&format!("{query} prints {rows}"), WITHIN, || {
            (text(&reader.runs(&query).stdout).trim_end() == rows).then_some(())
        });
    }
}

#[test]
fn the_tutorial_for_sql_does_what_it_shows() {
    follows_the_tutorial(&Language {
        name: "SQL",
        source: "order_close.sql",
        error_prefix: "order_close.sql:2: ",
        has_client: false,
    });
}

#[test]
fn the_tutorial_for_typescript_does_what_it_shows() {
    follows_the_tutorial(&Language {
        name: "TypeScript",
        source: "handler.ts",
        error_prefix: "",
        has_client: true,
    });
}

#[test]
fn the_tutorial_for_python_does_what_it_shows() {
    follows_the_tutorial(&Language {
        name: "Python",
        source: "handlers.py",
        error_prefix: "SqlError: ",
        has_client: true,
    });
}
