//! Who may import whom (ARCHITECTURE.md). The compiler keeps each crate to its dependencies: these tests check the
//! dependencies, and the rules inside a crate.

use std::fs;
use std::path::Path;
use std::process::Command;

mod engine;

/// Every source file, with its name and its code without comments.
fn sources() -> Vec<(String, String)> {
    let without_comments = |text: &str| {
        text.lines()
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect::<Vec<_>>()
            .join("\n")
    };
    hourhand_harness::inputs::sources::all()
        .into_iter()
        .map(|(name, text)| (name, without_comments(&text)))
        .collect()
}

/// The names of the packages that `cargo tree` lists with these arguments, sorted.
fn tree(arguments: &str) -> Vec<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix", "none"])
        .args(arguments.split(' '))
        .output()
        .expect("run cargo");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout).expect("text");
    let mut names: Vec<String> = text
        .lines()
        .filter_map(|l| l.split(' ').next())
        .map(str::to_owned)
        .collect();
    names.sort();
    names.dedup();
    names
}

fn is_test(name: &str) -> bool {
    name.ends_with("tests.rs") || name.contains("/tests/") || name.contains("/model/")
}

/// Fails when `word` stands in a file, other than tests, whose path starts with none of `allowed`.
#[track_caller]
fn only_in(word: &str, allowed: &[&str]) {
    let strays: Vec<String> = sources()
        .into_iter()
        .filter(|(name, code)| {
            !is_test(name) && !allowed.iter().any(|a| name.starts_with(a)) && code.contains(word)
        })
        .map(|(name, _)| name)
        .collect();
    assert!(
        strays.is_empty(),
        "{word:?} belongs in {allowed:?}, and stands in {strays:?}"
    );
}

#[test]
fn each_crate_uses_only_the_crates_below_it() {
    for (name, uses) in [
        ("core", "core"),
        ("util", "core util"),
        ("store", "core store"),
        ("redis", "core redis store"),
        ("sqlite", "core sqlite store"),
        ("sql", "core sql util"),
        ("sandbox", "core sandbox sql util"),
        ("handlers", "core handlers sandbox sql store util"),
        ("client", "client core sqlite store"),
        ("input", "core input store util"),
        ("fleet", "core fleet handlers sandbox sql store util"),
        (
            "config",
            "client config core handlers redis sandbox sql sqlite store util",
        ),
        (
            "telemetry",
            "client config core fleet handlers redis sandbox sql sqlite store telemetry util",
        ),
        (
            "engine",
            "client config core engine fleet handlers input redis sandbox sql sqlite store telemetry util",
        ),
        (
            "admin",
            "admin client config core fleet handlers input redis sandbox sql sqlite store util",
        ),
        (
            "monitor",
            "admin client config core fleet handlers input monitor redis sandbox sql sqlite store telemetry util",
        ),
        (
            "web",
            "admin client config core fleet handlers input monitor redis sandbox sql sqlite store telemetry util web",
        ),
        (
            "commands",
            "admin client commands config core engine fleet handlers input monitor redis sandbox sql sqlite store telemetry util web",
        ),
    ] {
        let all = tree(&format!("--package hourhand-{name} --edges no-dev"));
        let own: Vec<&str> = all
            .iter()
            .filter_map(|name| name.strip_prefix("hourhand-"))
            .collect();
        assert_eq!(own.join(" "), uses, "hourhand-{name}");
    }
}

#[test]
fn each_driver_and_wasmtime_are_used_only_by_their_crates() {
    for (library, user) in [
        ("redis", "redis"),
        ("rusqlite", "sql sqlite"),
        ("mysql_async", "sql"),
        ("postgres-protocol", "sql"),
        ("wasmtime", "sandbox"),
    ] {
        let mut users = tree(&format!(
            "--package hourhand --edges normal --depth 1 --invert {library}"
        ));
        users.retain(|name| name.starts_with("hourhand"));
        assert_eq!(users.join(" ").replace("hourhand-", ""), user, "{library}");
    }
}

#[test]
fn the_library_and_the_tests_of_the_stores_link_no_sandbox() {
    for package in [
        "hourhand --no-default-features --edges normal",
        "hourhand-store-tests",
    ] {
        let all = tree(&format!("--package {package}"));
        assert!(
            all.iter().any(|name| name == "hourhand-redis"),
            "{package}: {all:?}"
        );
        assert!(
            !all.iter().any(|name| name.contains("wasm")),
            "{package}: {all:?}"
        );
    }
}

#[test]
fn the_library_is_built_with_the_dependencies_that_programs_get() {
    let mut real = tree("--package hourhand --no-default-features --edges normal --depth 1");
    let mut built = tree("--package hourhand-without-runner --depth 1");
    real.retain(|name| name != "hourhand");
    built.retain(|name| name != "hourhand-without-runner");
    assert_eq!(built, real, "tests/library/Cargo.toml");
}

#[test]
fn only_the_set_up_and_commands_choose_a_store() {
    let choosers = ["queue.rs", "config/", "commands/", "tools/"];
    only_in("hourhand_redis", &choosers);
    only_in("SqliteStore", &[&choosers[..], &["sqlite/"]].concat());
}

/// Each crate must build from its own directory, as `cargo package` packs it: links in it lead to what others need too.
#[test]
fn nothing_outside_of_a_crate_is_included() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates");
    for (name, code) in sources().into_iter().filter(|(name, _)| !is_test(name)) {
        let code = code.split("#[cfg(test)]").next().unwrap_or_default();
        for path in code.split("\"../").skip(1) {
            let path = format!("../{}", path.split('"').next().unwrap_or_default());
            // The name of a file of the top crate has no directory that stands for `src/`.
            let is_top = !crates
                .join(name.split('/').next().unwrap_or_default())
                .is_dir();
            let (ups, depth) = (
                path.matches("../").count(),
                name.matches('/').count() + usize::from(is_top),
            );
            assert!(
                ups <= depth,
                "{name}: {path} is outside of the crate: add a link to it"
            );
        }
    }
}

#[test]
fn only_the_dashboard_makes_html() {
    only_in("maud", &["web/dashboard"]);
    only_in("crate::dashboard", &["web/dashboard"]);
}

#[test]
fn only_the_clock_reads_time() {
    only_in("Instant::now", &["core/clock.rs"]);
    only_in("SystemTime::now", &["core/clock.rs"]);
    only_in("Timestamp::now", &["core/clock.rs"]);
    only_in("Zoned::now", &["core/clock.rs"]);
}

#[test]
fn the_domain_does_no_io() {
    let sources = sources();
    for file in [
        "core/job.rs",
        "core/job/view.rs",
        "core/outcome.rs",
        "core/backoff.rs",
        "core/names.rs",
    ] {
        let (_, code) = sources.iter().find(|(name, _)| name == file).expect(file);
        for word in ["std::fs", "std::net", "tokio::", "std::io", "std::env"] {
            assert!(!code.contains(word), "{file} uses {word}");
        }
    }
}

/// Text without line breaks, and without what Rust joins lines with.
fn joined(text: &str) -> String {
    text.replace("\\\n", "")
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn every_deliberate_fault_has_its_place() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read = |path: &str| fs::read_to_string(root.join(path)).expect("a file");
    let faults =
        |path: &str| -> Vec<serde_json::Value> { serde_json::from_str(&read(path)).expect("JSON") };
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
        let (file, find) = (
            fault["file"].as_str().expect("a file"),
            fault["find"].as_str().expect("a text"),
        );
        let paths = ["work/", "operate/", "records/", "maintain/", "shards/", ""]
            .map(|dir| format!("lua/{dir}{file}.lua"));
        let path = paths
            .iter()
            .find(|path| root.join(path).exists())
            .expect(file);
        assert!(read(path).contains(find), "{find:?} is not in {path}");
    }
    let source_faults = ["tests/mutants/crossings.json", "tests/mutants/rust.json"];
    for fault in source_faults.into_iter().flat_map(faults) {
        for edit in fault["edits"].as_array().expect("edits") {
            let [path, find] = ["file", "find"].map(|name| edit[name].as_str().expect("a text"));
            assert_eq!(read(path).matches(find).count(), 1, "{find:?} in {path}");
        }
    }
}
