//! The keys of the `--json` answers are those that the manual lists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::Value;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::SqliteFile;

/// A documented key.
#[derive(Clone)]
struct Key {
    kind: String,
    /// Whether answers can be without it.
    is_optional: bool,
}

type Keys = BTreeMap<String, Key>;

fn page(name: &str) -> String {
    fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../docs/reference")
            .join(name),
    )
    .expect("a page")
}

fn in_backticks(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn keys(names: &str, kind: &str, meaning: &str) -> Keys {
    let is_optional = meaning.trim().to_lowercase().starts_with("only ");
    let key = Key {
        kind: kind.trim().to_owned(),
        is_optional,
    };
    in_backticks(names)
        .map(|name| (name.to_owned(), key.clone()))
        .collect()
}

/// The table of an object in docs/reference/routes.md.
fn keys_of_object(routes: &str, anchor: &str) -> Keys {
    let is_it = |section: &&str| section.to_lowercase().lines().next() == Some(anchor);
    let section = routes
        .split("\n### ")
        .find(is_it)
        .unwrap_or_else(|| panic!("routes.md lacks {anchor}"));
    let rows = section
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|row| Vec::from_iter(row.split('|')));
    rows.flat_map(|cells| keys(cells[1], cells[2], cells[3]))
        .collect()
}

/// The keys in docs/reference/json-output.md, by command. A row of its table links commands to an object of the API. The section
/// of a command has lines such as ``- `a`, `b` (text?), `c` (time): meaning``.
fn key_tables() -> BTreeMap<String, Keys> {
    let (page, routes) = (page("json-output.md"), page("routes.md"));
    let mut tables = BTreeMap::<String, Keys>::new();
    for (commands, answer) in page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split_once('|'))
    {
        let Some((_, link)) = answer.split_once("(routes.md#") else {
            continue;
        };
        let keys = keys_of_object(&routes, link.split(')').next().unwrap_or_default());
        tables.extend(
            in_backticks(commands).map(|command| (format!("hourhand {command}"), keys.clone())),
        );
    }
    for section in page.split("\n## ").skip(1) {
        let (heading, body) = section.split_once('\n').expect("a heading");
        for line in body.lines().filter_map(|line| line.strip_prefix("- ")) {
            let (groups, meaning) = line.split_once(": ").unwrap_or((line, ""));
            for (names, kind) in groups.split(')').filter_map(|group| group.split_once(" (")) {
                for command in heading.split(", ") {
                    tables
                        .entry(command.to_owned())
                        .or_default()
                        .extend(keys(names, kind, meaning));
                }
            }
        }
    }
    tables
}

/// How an object differs from its table: keys more or less, or `null` where the table doesn't allow it.
fn differences(table: &Keys, answer: &Value) -> Vec<String> {
    let Some(given) = answer.as_object() else {
        return vec![format!("expected an object, got {answer}")];
    };
    let missing = table.iter().filter(|(name, key)| {
        !name.contains('.') && !key.is_optional && !given.contains_key(name.as_str())
    });
    let missing = missing.map(|(name, _)| format!("{name} is not in the answer"));
    let given = given
        .iter()
        .filter_map(|(name, value)| match table.get(name) {
            None => Some(format!("{name} is not in the table")),
            Some(key) if value.is_null() && !key.kind.ends_with('?') => {
                Some(format!("{name} is null, not {}", key.kind))
            }
            Some(_) => None,
        });
    missing.chain(given).collect()
}

#[test]
fn the_keys_of_json_answers_are_those_of_the_page() {
    let tables = key_tables();
    let file = SqliteFile::new();
    let here = Hourhand::new(&file.url(), &["echo", "boom"]);
    here.ok(&["enqueue", "boom", "--id", "dead", "--max-attempts", "1"]);
    here.ok(&["enqueue", "echo", "1", "--id", "done"]);
    here.ok(&["run", "--until-idle"]);
    let mut problems = BTreeSet::new();
    for command in [
        "enqueue echo 1 --id new --delay 1h",
        "job show done",
        "job list",
        "job logs done",
        "job edit new 2",
        "job cancel new",
        "enqueue echo 1 --batch b --then echo --delay 1h",
        "batch list",
        "cron add nightly @daily echo",
        "cron list",
        "dead list",
        "dead list --by error",
        "dead retry --all",
        "queue list",
        "queue pause default",
        "queue purge default --yes",
        "runner list",
        "stats",
        "token add shop --role enqueue",
        "token list",
        "token revoke shop",
        "events",
        "spool list",
        "handler list",
        "handler check handlers/echo.wasm",
        "handler versions echo",
        "handler run handlers/echo.wasm",
        "handler new fresh",
        "handler upgrade fresh",
        "handler build handlers/echo.wasm",
        "init --lang js --client-only",
        "deploy handlers",
        "deploy list",
        "deploy key key.pem",
        "database schema sqlite",
        "doctor",
    ] {
        let answer = here.json(&command.split(' ').collect::<Vec<_>>());
        // The longest heading that begins the command line.
        let headings = tables.keys().filter(|heading| {
            heading
                .strip_prefix("hourhand ")
                .is_some_and(|words| format!("{command} ").starts_with(&format!("{words} ")))
        });
        let heading = headings.max_by_key(|heading| heading.len());
        let table = &tables[heading
            .unwrap_or_else(|| panic!("docs/reference/json-output.md lacks hourhand {command}"))];
        let items = answer
            .get("items")
            .and_then(Value::as_array)
            .filter(|_| !table.contains_key("items"));
        let items = items.map_or(std::slice::from_ref(&answer), Vec::as_slice);
        let differences = items.iter().flat_map(|item| self::differences(table, item));
        problems.extend(differences.map(|difference| format!("hourhand {command}: {difference}")));
    }
    assert!(
        problems.is_empty(),
        "answers and docs/reference/json-output.md differ:\n{}",
        Vec::from_iter(problems).join("\n")
    );
}
