//! Who may import whom (ARCHITECTURE.md), by grep.

use std::fs;
use std::path::{Path, PathBuf};

/// Every source file of the runner, with its path below `runner/src` and its code without comments.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    let mut folders: Vec<PathBuf> = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a source directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = fs::read_to_string(&path).expect("a source file");
                let code: Vec<&str> = text.lines().filter(|l| !l.trim_start().starts_with("//")).collect();
                let name = path.strip_prefix(&root).expect("below the root").display().to_string();
                found.push((name, code.join("\n")));
            }
        }
    }
    assert!(found.len() > 30, "found only {} files", found.len());
    found
}

/// Fails when `word` stands in a file whose path starts with none of `allowed`.
#[track_caller]
fn only_in(word: &str, allowed: &[&str]) {
    let strays: Vec<String> = sources()
        .into_iter()
        .filter(|(name, code)| !allowed.iter().any(|a| name.starts_with(a)) && code.contains(word))
        .map(|(name, _)| name)
        .collect();
    assert!(strays.is_empty(), "{word:?} belongs in {allowed:?}, and stands in {strays:?}");
}

#[test]
fn only_the_redis_store_knows_redis() {
    only_in("::redis::", &["queue/redis", "setup.rs", "cli"]);
    only_in("use redis", &["queue/redis"]);
    only_in("redis::cmd", &["queue/redis"]);
}

#[test]
fn only_the_embedded_store_knows_sqlite() {
    only_in("rusqlite", &["queue/sqlite"]);
    for verb in ["SELECT ", "INSERT INTO ", "DELETE FROM ", "BEGIN IMMEDIATE"] {
        only_in(verb, &["queue/sqlite"]);
    }
}

/// The crate must build from its own directory, as `cargo package` packs it: links in it lead to what others need too.
#[test]
fn nothing_outside_of_the_crate_is_included() {
    let is_test = |name: &str| name.ends_with("tests.rs") || name.contains("/tests/");
    for (name, code) in sources().into_iter().filter(|(name, _)| !is_test(name)) {
        let code = code.split("#[cfg(test)]").next().unwrap_or_default();
        for path in code.split("\"../").skip(1) {
            let path = format!("../{}", path.split('"').next().unwrap_or_default());
            // `src/` is one directory more than the name has.
            let (ups, depth) = (path.matches("../").count(), name.matches('/').count() + 1);
            assert!(ups <= depth, "{name}: {path} is outside of the crate: add a link to runner/");
            assert!(!path.starts_with("../wit"), "{name}: paths of WIT begin at the crate: wit");
        }
    }
}

#[test]
fn only_the_sandbox_knows_wasmtime() {
    only_in("wasmtime", &["sandbox"]);
    only_in("wit_component", &["sandbox"]);
}

#[test]
fn only_the_dashboard_makes_html() {
    only_in("maud", &["dashboard"]);
    only_in("crate::dashboard", &["cli"]);
}

#[test]
fn only_the_clock_reads_time() {
    only_in("Instant::now", &["clock.rs"]);
    only_in("SystemTime::now", &["clock.rs"]);
    only_in("Timestamp::now", &["clock.rs"]);
    only_in("Zoned::now", &["clock.rs"]);
}

#[test]
fn runners_are_started_by_the_command_line_alone() {
    only_in("crate::runner", &["cli", "main.rs", "runner"]);
}

#[test]
fn the_runner_knows_the_store_contract_and_no_store() {
    for (name, code) in sources() {
        if name.starts_with("runner") && !name.ends_with("tests.rs") {
            assert!(
                !code.contains("queue::redis") && !code.contains("queue::sqlite"),
                "{name} names a store"
            );
        }
        if name.starts_with("queue") {
            assert!(!code.contains("crate::handlers") && !code.contains("crate::sandbox"), "{name} looks up");
        }
        if name.starts_with("sandbox") {
            assert!(!code.contains("crate::queue") && !code.contains("crate::runner"), "{name} looks up");
        }
    }
}

#[test]
fn the_domain_does_no_io() {
    for (name, code) in sources() {
        if ["job.rs", "outcome.rs", "backoff.rs", "names.rs"].contains(&name.as_str()) {
            for word in ["std::fs", "std::net", "tokio::", "std::io", "std::env"] {
                assert!(!code.contains(word), "{name} uses {word}");
            }
        }
    }
}

/// Text without line breaks, and without what Rust joins lines with.
fn joined(text: &str) -> String {
    text.replace("\\\n", "").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn every_deliberate_fault_has_its_place() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read = |path: &str| fs::read_to_string(root.join(path)).expect("a file");
    let faults = |path: &str| -> Vec<serde_json::Value> { serde_json::from_str(&read(path)).expect("JSON") };
    let sql: String = sources()
        .into_iter()
        .filter(|(name, _)| name.contains("sqlite"))
        .map(|(_, code)| joined(&code))
        .collect();
    for fault in faults("tests/mutants/sql_mutants.json") {
        let find = fault["find"].as_str().expect("a text");
        assert!(sql.contains(&joined(find)), "{find:?} is in no statement");
    }
    for fault in faults("tests/mutants/mutants.json") {
        let (file, find) = (fault["file"].as_str().expect("a file"), fault["find"].as_str().expect("a text"));
        assert!(read(&format!("lua/{file}.lua")).contains(find), "{find:?} is not in lua/{file}.lua");
    }
}
