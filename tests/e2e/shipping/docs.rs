//! The documentation beside the program: links, command lines, settings and exit codes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hourhand_config::settings;

use super::pages::anchor;
use hourhand_harness::output::text;
use hourhand_harness::paths::repository;

/// Pages that messages and the systemd unit name.
const PRINTED_PAGES: [&str; 3] = ["handlers/wasi.md", "operate/backup.md", "operate/deploy.md"];

/// Every page for users, by its path.
fn pages() -> BTreeMap<PathBuf, String> {
    let mut paths: Vec<PathBuf> = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
    ]
    .map(|name| repository().join(name))
    .into();
    let mut folders = vec![repository().join("docs")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a directory of pages") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|end| end == "md") {
                paths.push(path);
            }
        }
    }
    paths
        .into_iter()
        .map(|path| (path.clone(), fs::read_to_string(path).expect("a page")))
        .collect()
}

/// The lines outside of fenced blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut fenced = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

/// The anchors of a page's headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = prose(page).filter(|line| line.starts_with('#'));
    headings
        .map(|line| anchor(line.trim_start_matches('#').trim()))
        .collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let pages = pages();
    let mut broken = Vec::new();
    for (path, page) in &pages {
        for target in prose(page).flat_map(|line| line.split("](").skip(1)) {
            let target = target.split(')').next().unwrap_or_default();
            if target.starts_with("http") {
                continue;
            }
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let to = if file.is_empty() {
                path.clone()
            } else {
                path.parent().expect("a folder").join(file)
            };
            let known = to.canonicalize().ok().filter(|to| {
                anchor.is_empty()
                    || pages
                        .get(to)
                        .is_some_and(|page| anchors(page).contains(anchor))
            });
            if known.is_none() {
                broken.push(format!("{}: {target}", path.display()));
            }
        }
    }
    assert!(
        broken.is_empty(),
        "links that lead nowhere:\n{}",
        broken.join("\n")
    );
}

#[test]
fn the_contents_list_every_page() {
    let docs = repository().join("docs");
    let contents = fs::read_to_string(docs.join("SUMMARY.md")).expect("the contents");
    for page in pages()
        .keys()
        .filter_map(|path| path.strip_prefix(&docs).ok()?.to_str())
    {
        assert!(
            page == "SUMMARY.md" || contents.contains(&format!("]({page})")),
            "docs/SUMMARY.md lacks {page}"
        );
    }
}

#[test]
fn the_pages_that_messages_name_exist() {
    for page in PRINTED_PAGES {
        assert!(
            repository().join("docs").join(page).is_file(),
            "docs/{page}"
        );
    }
}

/// The words of a shell line, without quotes. Operators are words of their own.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = line.chars().peekable();
    while let Some(c) = characters.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(characters.next()),
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (None, '|' | '&' | ';' | '<' | '>' | '(' | ')') => {
                words.extend(word.take());
                words.push(c.to_string());
            }
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// The arguments of each call of `hourhand` in a line.
fn calls(line: &str) -> Vec<Vec<String>> {
    let is_operator =
        |word: &String| matches!(word.as_str(), "|" | "&" | ";" | "<" | ">" | "(" | ")" | "#");
    let begins_command = |before: &str| {
        matches!(
            before,
            "" | "|" | "&" | ";" | "(" | "exec" | "do" | "then" | "--" | "!" | "time"
        ) || before.contains('=')
    };
    // The number of a redirected stream is no argument.
    let words = words(&line.replace(" 2>", " >"));
    let mut found = Vec::new();
    for (at, word) in words.iter().enumerate() {
        let before = at.checked_sub(1).map_or("", |at| words[at].as_str());
        // A container can have this name too.
        let is_name = words[..at].ends_with(&["docker".to_owned(), "exec".to_owned()]);
        if word == "hourhand" && begins_command(before) && !is_name {
            let arguments = words[at + 1..]
                .iter()
                .take_while(|word| !is_operator(word))
                .cloned();
            found.push(arguments.collect());
        }
    }
    found
}

/// All lines of shell code: those of `sh` blocks, those after a prompt in `console` blocks, and inline code.
fn shell_lines(page: &str) -> Vec<String> {
    let (mut lines, mut language, mut open) = (Vec::new(), None, String::new());
    for line in page.lines().map(str::trim_start) {
        if let Some(named) = line.strip_prefix("```") {
            language = if language.is_none() {
                Some(named.to_owned())
            } else {
                None
            };
            continue;
        }
        let code = match language.as_deref() {
            Some("sh") => Some(line),
            Some("console") if open.is_empty() => {
                line.strip_prefix("$ ").or_else(|| line.strip_prefix("# "))
            }
            Some("console") => Some(line),
            Some(_) => None,
            None => {
                let inline = line
                    .split('`')
                    .skip(1)
                    .step_by(2)
                    .filter(|code| code.starts_with("hourhand "));
                lines.extend(inline.map(|code| code.replace(['[', ']', '…'], "")));
                None
            }
        };
        if let Some(code) = code {
            match code.strip_suffix('\\') {
                Some(part) => open += part,
                None => lines.push(std::mem::take(&mut open) + code),
            }
        }
    }
    lines
}

#[test]
fn every_command_line_is_one_that_the_program_takes() {
    let mut calls: BTreeMap<Vec<String>, &Path> = BTreeMap::new();
    let pages = pages();
    for (path, page) in &pages {
        calls.extend(
            shell_lines(page)
                .iter()
                .flat_map(|line| self::calls(line))
                .map(|call| (call, path.as_path())),
        );
    }
    assert!(calls.len() > 100, "{} command lines", calls.len());
    let mut wrong = Vec::new();
    for (call, path) in &calls {
        // Help comes after everything else was read. A value such as DURATION stands for one.
        let answer = Command::new(env!("CARGO_BIN_EXE_hourhand"))
            .args(call)
            .arg("--help")
            .env_clear()
            .output();
        let answer = answer.expect("run the binary");
        let error = text(&answer.stderr);
        let is_placeholder = error.contains("invalid value '") && {
            let value = error.split('\'').nth(1).unwrap_or_default();
            !value.is_empty()
                && value
                    .chars()
                    .all(|c| c.is_ascii_uppercase() || "$_-~/.:".contains(c))
        };
        if !answer.status.success() && !is_placeholder {
            let error = error.lines().next().unwrap_or_default();
            wrong.push(format!(
                "{}: hourhand {}: {error}",
                path.display(),
                call.join(" ")
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        calls.len(),
        wrong.join("\n")
    );
}

#[test]
fn every_variable_exists() {
    let known: BTreeSet<String> = settings::all()
        .map(settings::SettingDeclaration::variable)
        .collect();
    let mut sources = String::new();
    let mut folders = [
        "runner/src",
        "runner/crates",
        "lua",
        "scripts",
        "examples",
        "tests/e2e",
    ]
    .map(|name| repository().join(name))
    .to_vec();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a directory") {
            let path = entry.expect("an entry").path();
            let skipped = ["node_modules", "venv", "target"]
                .iter()
                .any(|name| path.ends_with(name));
            if path.is_dir() && !skipped {
                folders.push(path);
            } else if !skipped {
                sources += &fs::read_to_string(&path).unwrap_or_default();
            }
        }
    }
    let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    for (path, page) in pages() {
        for name in page
            .split("HOURHAND_")
            .skip(1)
            .map(|rest| rest.split(|c| !is_name(c)).next().unwrap_or_default())
        {
            let variable = format!("HOURHAND_{name}");
            let setting = variable.replace("HOURHAND_DEFAULT_", "HOURHAND_");
            // A WASI program gets each key of its metadata and each fact as a variable.
            let is_example =
                ["HOURHAND_META_NAME", "HOURHAND_IDEMPOTENCY_KEY"].contains(&variable.as_str());
            let exists = name.is_empty()
                || is_example
                || known.contains(&setting)
                || sources.contains(&variable);
            assert!(exists, "{}: there is no {variable}", path.display());
        }
    }
}

#[test]
fn the_exit_codes_are_those_of_the_help() {
    let page =
        fs::read_to_string(repository().join("docs/reference/configuration.md")).expect("a page");
    let table = page
        .split_once("| code | meaning |\n")
        .expect("a table of exit codes")
        .1;
    let rows = table
        .lines()
        .skip(1)
        .take_while(|line| line.starts_with('|'));
    let documented: Vec<&str> = rows
        .map(|row| row.split('|').nth(1).unwrap_or_default().trim())
        .collect();
    let help = Command::new(env!("CARGO_BIN_EXE_hourhand"))
        .arg("--help")
        .output()
        .expect("run the binary");
    let help = text(&help.stdout)
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    let codes = help
        .split_once("Exit codes: ")
        .expect("exit codes in the help")
        .1;
    let codes: Vec<&str> = codes
        .split([' ', ','])
        .filter(|word| word.parse::<u8>().is_ok())
        .collect();
    assert_eq!(documented, codes);
}
