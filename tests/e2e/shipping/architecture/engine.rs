//! Inside the engine, the path of a job stands alone: features import the core, and never the reverse.

use std::collections::BTreeSet;

use super::{is_test, sources};

/// The modules that claim, run and settle a job, and send heartbeats.
const JOB_PATH: [&str; 4] = ["claim", "run", "settle", "liveness"];
const REST_OF_CORE: [&str; 3] = ["databases", "shared", "upkeep"];
/// The modules that put a runner together.
const ASSEMBLY: [&str; 3] = ["lib", "process", "wiring"];
/// Each feature, with the other features that it imports.
const FEATURES: [(&str, &[&str]); 8] = [
    ("canaries", &[]),
    ("outbox", &[]),
    ("releases", &[]),
    ("schedules", &[]),
    ("stand_ins", &[]),
    ("steps", &[]),
    ("stopped_jobs", &["steps"]),
    ("webhooks", &[]),
];
/// In lower case. `step` and `schedule` alone also have their everyday meanings.
const FEATURE_WORDS: [&str; 15] = [
    "canar",
    "shadow",
    "is_trial",
    "outbox",
    "webhook",
    "origins",
    "workflow",
    "steps",
    "stepped",
    "is_step",
    "outcome::step",
    ".event()",
    "cron",
    "schedules",
    "schedule_",
];

/// The engine's files without their tests, each with its path below `src`.
fn engine_sources() -> Vec<(String, String)> {
    let mut files = Vec::new();
    for (name, code) in sources() {
        if let Some(path) = name.strip_prefix("engine/")
            && !is_test(&name)
        {
            let product_code = code.split("mod tests {").next().unwrap_or_default();
            files.push((path.to_owned(), product_code.to_owned()));
        }
    }
    files
}

fn first_word(text: &str) -> &str {
    let mut words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.next().unwrap_or_default()
}

/// The items of the crate's root that a file names. A group such as `crate::{a, b}` gives an empty name.
fn imported_modules<'a>(path: &str, code: &'a str) -> BTreeSet<&'a str> {
    let up_to_root = "super::".repeat(path.split('/').count());

    let mut modules = BTreeSet::new();
    for prefix in ["crate::", &up_to_root] {
        modules.extend(code.split(prefix).skip(1).map(first_word));
    }
    modules
}

#[test]
fn imports_are_found_through_crate_and_through_super() {
    let code = "use super::attempt; use super::super::steps::call; crate::outbox::plan()";
    assert_eq!(
        imported_modules("run/run_job.rs", code),
        ["outbox", "steps"].into()
    );
}

#[test]
fn no_circle_of_imports_joins_the_core_with_a_feature() {
    let core = [&JOB_PATH[..], &REST_OF_CORE].concat();

    for (path, code) in engine_sources() {
        let module = first_word(&path);
        if ASSEMBLY.contains(&module) {
            continue;
        }

        let mut allowed = core.clone();
        if let Some((feature, others)) = FEATURES.iter().find(|(feature, _)| *feature == module) {
            allowed.push(feature);
            allowed.extend_from_slice(others);
        }
        assert!(
            allowed.contains(&module),
            "add {module} to a list of this test"
        );

        for import in imported_modules(&path, &code) {
            assert!(
                allowed.contains(&import),
                "{path} imports {import:?}, and may import only {allowed:?}"
            );
        }
    }
}

#[test]
fn the_path_of_a_job_names_no_optional_feature() {
    let mut checked = BTreeSet::new();
    let files = engine_sources();

    for (path, code) in &files {
        let module = first_word(path);
        if !JOB_PATH.contains(&module) {
            continue;
        }
        checked.insert(module);

        let code = code.to_lowercase();
        for word in FEATURE_WORDS {
            assert!(
                !code.contains(word),
                "{path} has {word:?}: use a start check or a listener"
            );
        }
    }
    assert_eq!(checked, JOB_PATH.into());
}
