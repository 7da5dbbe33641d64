//! The documentation explains every warning and error that the program logs, and every check of the doctor.
//!
//! The texts are read from the source: the string literals in the calls that log.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::delay::ProblemCause;

/// Calls with a text for the log, and the files in which they count. The notes about manifests are logged as they are.
const CALLS: [(&str, &str); 7] = [
    ("warn!(", ""),
    ("error!(", ""),
    ("note(", "handlers/manifest/"),
    ("notes.push(", "handlers/"),
    ("narrower.note(", "sandbox/"),
    ("self.note(", "sandbox/grants/"),
    ("notes.push(", "sandbox/grants/"),
];
/// Texts that are made elsewhere: notes about manifests, findings of the doctor, and panics. The page lists what they
/// can hold.
const MADE_ELSEWHERE: [&str; 5] = [
    "{note}",
    "{name}: {warning}",
    "{warning}",
    "{text}",
    "{file}: {text}",
];

/// A source file without comments and tests. In the code, the number of each string literal stands for its text.
struct Source {
    name: String,
    code: String,
    literals: Vec<String>,
}

impl Source {
    fn read(name: String, text: &str) -> Self {
        let (mut code, mut literals, mut rest) = (String::new(), Vec::new(), text);
        while let Some(first) = rest.chars().next() {
            let ends_name = first == 'r' && code.ends_with(is_part_of_word);
            let mut length = first.len_utf8();
            if rest.starts_with("//") {
                length = rest.find('\n').unwrap_or(rest.len());
            } else if let Some((start, end)) = string(rest).filter(|_| !ends_name) {
                code += &format!("\"{}\"", literals.len());
                literals.push(rest[start..end].to_owned());
                length = end + start - usize::from(first == 'r');
            } else if let Some(character) = character(rest) {
                // It may be a bracket.
                code += "' '";
                length = character;
            } else {
                code.push(first);
            }
            rest = &rest[length..];
        }
        while let Some(at) = code.find("#[cfg(test)]") {
            let opens = at + code[at..].find(['{', ';']).expect("an item");
            let end = if code[opens..].starts_with(';') {
                opens + 1
            } else {
                end_of(&code, opens)
            };
            code.replace_range(at..end, "");
        }
        Self {
            name,
            code,
            literals,
        }
    }

    /// The string literals in a part of the code, without the values of fields.
    fn literals_in(&self, part: &str) -> Vec<&str> {
        let pieces: Vec<&str> = part.split('"').collect();
        let (pairs, _) = pieces.as_chunks();
        pairs
            .iter()
            .filter(|[before, _]| !before.trim_end().ends_with('='))
            .map(|[_, number]| &*self.literals[number.parse::<usize>().expect("a number")])
            .collect()
    }

    /// The arguments of each call.
    fn arguments(&self, call: &str) -> Vec<&str> {
        let calls = self.code.match_indices(call).map(|(at, _)| at);
        let calls = calls.filter(|at| !self.code[..*at].ends_with(is_part_of_word));
        calls
            .map(|at| &self.code[at + call.len()..end_of(&self.code, at + call.len() - 1)])
            .collect()
    }
}

fn is_part_of_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Where the text of a string literal starts and ends, if one is here.
fn string(code: &str) -> Option<(usize, usize)> {
    if let Some(text) = code.strip_prefix('"') {
        let mut is_escaped = false;
        let end = text.find(|c| {
            let ends = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            ends
        });
        return Some((1, 1 + end?));
    }
    let marks = code.strip_prefix('r')?;
    let text = marks.trim_start_matches('#').strip_prefix('"')?;
    let start = code.len() - text.len();
    let end = format!("\"{}", "#".repeat(start - 2));
    Some((start, start + text.find(&end)?))
}

/// The length of a character literal, if one is here and not a lifetime.
fn character(code: &str) -> Option<usize> {
    let text = code.strip_prefix('\'')?;
    let length = match text.strip_prefix('\\') {
        Some(escaped) => 2 + escaped[1..].find('\'')?,
        None => text.chars().next()?.len_utf8(),
    };
    text[length..].starts_with('\'').then_some(length + 2)
}

/// The place after the bracket that closes the one at `opens`.
fn end_of(code: &str, opens: usize) -> usize {
    let mut depth = 0;
    let closes = code[opens..].char_indices().find(|(_, c)| {
        depth += i32::from("([{".contains(*c)) - i32::from(")]}".contains(*c));
        depth == 0
    });
    opens + closes.expect("a closing bracket").0 + 1
}

fn sources() -> Vec<Source> {
    let files = hourhand_harness::inputs::sources::all()
        .into_iter()
        .filter(|(name, _)| !name.contains("tests"));
    files
        .map(|(name, text)| Source::read(name, &text))
        .collect()
}

/// A text of the source as the log shows it, with `…` for each value.
fn shown(literal: &str) -> String {
    let (mut text, mut rest) = (String::new(), literal);
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        match c {
            '\\' if rest.starts_with('\n') => rest = rest.trim_start(),
            '\\' => {}
            '{' if !rest.starts_with('{') => {
                rest = rest.split_once('}').map_or("", |(_, after)| after);
                text.push_str(if text.ends_with('…') { "" } else { "…" });
            }
            '{' | '}' => {
                rest = rest.strip_prefix(c).unwrap_or(rest);
                text.push(c);
            }
            // The page has each line between backticks.
            '`' => text.push('\''),
            c => text.push(c),
        }
    }
    text
}

fn page(name: &str) -> String {
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "docs", name]
        .iter()
        .collect();
    fs::read_to_string(path).expect("a page of the documentation")
}

/// What stands in backticks in the first column of the tables with this heading.
fn first_column(page: &str, heading: &str) -> BTreeSet<String> {
    let (mut found, mut is_in) = (BTreeSet::new(), false);
    for line in page.lines() {
        let cell = line
            .strip_prefix("| ")
            .and_then(|row| row.split(" |").next());
        match cell {
            None => is_in = is_in && line.starts_with("|--"),
            Some(cell) if !is_in => is_in = cell == heading,
            Some(cell) => found.extend(cell.split('`').skip(1).step_by(2).map(str::to_owned)),
        }
    }
    assert!(
        !found.is_empty(),
        "there is no table with the heading {heading:?}"
    );
    found
}

/// The texts, one a line.
fn listed(texts: &BTreeSet<String>) -> String {
    texts.iter().map(|text| format!("  `{text}`\n")).collect()
}

#[test]
fn every_warning_and_error_of_the_log_is_explained() {
    let mut logged = BTreeSet::new();
    for source in sources() {
        for (call, _) in CALLS
            .iter()
            .filter(|(_, files)| source.name.starts_with(files))
        {
            for arguments in source.arguments(call) {
                let mut texts = source.literals_in(arguments);
                texts.retain(|text| {
                    text.contains(char::is_alphabetic) && !MADE_ELSEWHERE.contains(text)
                });
                logged.extend(
                    texts
                        .into_iter()
                        .map(|text| (shown(text), source.name.clone())),
                );
            }
        }
    }
    for (text, file) in &logged {
        assert!(
            text.contains(char::is_alphabetic),
            "{file} logs a text that is made elsewhere: list what it can hold in docs/reference/log-lines.md, and add it to \
             MADE_ELSEWHERE here"
        );
    }
    let logged: BTreeSet<String> = logged.into_iter().map(|(text, _)| text).collect();
    assert!(logged.len() > 60, "found only {logged:#?}");
    let explained = first_column(&page("reference/log-lines.md"), "line");
    let missing: BTreeSet<String> = logged.difference(&explained).cloned().collect();
    assert!(
        missing.is_empty(),
        "docs/reference/log-lines.md does not explain these lines of the log. Add a row for each to the table of its subject \
         (| line | what to do | problem |), with the text as it is here:\n{}",
        listed(&missing)
    );
}

#[test]
fn every_line_passes_or_names_its_problem() {
    let (lines, mut named) = (page("reference/log-lines.md"), BTreeSet::new());
    let troubles = BTreeSet::from(RunnerProblemKind::ALL.map(|trouble| trouble.to_string()));
    let tables = lines
        .split("\n\n")
        .filter(|part| part.starts_with("| line |") || part.starts_with("| message |"));
    for row in tables.flat_map(|table| table.lines().skip(2)) {
        for word in row.split('|').nth(3).unwrap_or_default().split(',') {
            let word = word.trim_matches([' ', '`']);
            let is_problem = troubles.contains(word)
                || ProblemCause::ALL.map(ProblemCause::as_str).contains(&word);
            assert!(
                is_problem || ["passes", "advice"].contains(&word),
                "expected a cause, a trouble, `passes` or `advice` in the third column of\n{row}"
            );
            named.insert(word.to_owned());
        }
    }
    assert_eq!(
        &troubles - &named,
        BTreeSet::new(),
        "no line leads to these troubles"
    );
    assert_eq!(
        first_column(&page("operate/problems.md"), "trouble"),
        troubles
    );
    let sources = sources();
    let code: String = sources
        .iter()
        .flat_map(|source| source.code.split_whitespace())
        .collect();
    for trouble in RunnerProblemKind::ALL {
        let calls =
            ["begin", "recur", "set"].map(|verb| format!("RunnerProblemKind::{trouble:?}.{verb}("));
        let is_raised = calls.iter().any(|call| code.contains(call));
        assert!(is_raised, "no code reports the trouble {trouble}");
    }
}

#[test]
fn every_text_that_is_explained_is_in_the_source() {
    let sources = sources();
    let texts: Vec<String> = sources
        .iter()
        .flat_map(|s| &s.literals)
        .map(|text| shown(text))
        .collect();
    let is_there = |part: &str| texts.iter().any(|text| text.contains(part));
    let name = "reference/log-lines.md";
    for heading in ["line", "message", "`why`"] {
        let mut stale = first_column(&page(name), heading);
        stale.retain(|text| {
            !text
                .split('…')
                .all(|part| is_there(part.trim_matches([' ', ':'])))
        });
        assert!(
            stale.is_empty(),
            "docs/{name} explains texts that the program no longer has. Correct or delete their rows:\n{}",
            listed(&stale)
        );
    }
}

#[test]
fn every_check_of_the_doctor_is_explained() {
    let sources = sources();
    let mut checks = BTreeSet::new();
    for name in [
        "maintain/finding.rs",
        "doctor/databases.rs",
        "doctor/directories.rs",
        "doctor/outboxes.rs",
        "doctor/releases.rs",
        "doctor/upgrade.rs",
    ] {
        let source = sources
            .iter()
            .find(|source| source.name.ends_with(name))
            .expect("a file with checks");
        let lists = source
            .code
            .split("CHECKS: [&str;")
            .skip(1)
            .filter_map(|list| list.split("];").next());
        checks.extend(
            lists
                .flat_map(|list| source.literals_in(list))
                .map(str::to_owned),
        );
    }
    assert!(checks.len() > 40, "found only {checks:?}");
    let explained = first_column(&page("operate/doctor.md"), "check");
    let differ: BTreeSet<String> = checks.symmetric_difference(&explained).cloned().collect();
    assert!(
        differ.is_empty(),
        "these checks are only in docs/operate/doctor.md or only in a list CHECKS of the source. Add a row for each new check to the page, and delete those \
         of checks that are gone:\n{}",
        listed(&differ)
    );
}
