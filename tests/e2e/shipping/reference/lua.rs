//! The Lua files that are written from other sources, and the other copies of the table of facts.

use hourhand_core::job::META_BYTES_MAX;
use hourhand_core::job::facts::{HIDDEN_BYTES_MAX, MetaKeyAccess, PREFIX, RESERVED_KEYS};

#[test]
fn lua_has_the_hidden_facts_of_the_table() {
    let hidden = RESERVED_KEYS
        .iter()
        .filter(|fact| fact.access == MetaKeyAccess::Hidden);
    let entries: Vec<String> = hidden
        .map(|fact| format!("  ['{}'] = true,\n", fact.key))
        .collect();

    let text = format!(
        "-- `make reference` writes this file from runner/crates/core/src/job/facts.rs.\n\n\
         -- The most bytes of metadata, and the further room for hidden facts in a new job.\n\
         local META_MAX, HIDDEN_META_MAX = {META_BYTES_MAX}, {HIDDEN_BYTES_MAX}\n\
         local HIDDEN_FACTS = {{\n{}}}\n",
        entries.concat()
    );
    super::matches_file("lua/includes/facts.lua", &text);
}

/// The test host in Rust is compared with the runner itself.
#[test]
fn the_test_hosts_drop_the_facts_that_no_job_inherits() {
    let dropped = RESERVED_KEYS
        .iter()
        .filter(|fact| fact.access != MetaKeyAccess::Hidden && !fact.kept_by.inheritance);
    let names: Vec<&str> = dropped
        .map(|fact| fact.key.trim_start_matches(PREFIX))
        .collect();

    let javascript = include_str!("../../../../sdk/js/src/testing/rules.js");
    assert!(
        javascript.contains(&format!("({})", names.join("|"))),
        "{names:?}"
    );
    let python = include_str!("../../../../sdk/python/hourhand/_rules.py");
    assert!(
        python.contains(&format!("(\"{}\")", names.join("\", \""))),
        "{names:?}"
    );
}

#[test]
fn the_released_enqueue_script_is_the_one_that_the_store_runs() {
    const NOTICE: &str = "#!lua\n-- `make reference` writes this file from lua/work/enqueue.lua and its includes.\n--\n";

    let script = &hourhand_redis::script_texts()["enqueue"];
    assert!(script.starts_with("#!lua\n"), "{script}");
    super::matches_file("lua/enqueue.lua", &script.replacen("#!lua\n", NOTICE, 1));
}
