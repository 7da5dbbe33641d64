//! The Lua files that are written from other sources.

#[test]
fn the_released_enqueue_script_is_the_one_that_the_store_runs() {
    const NOTICE: &str = "#!lua\n-- `make reference` writes this file from lua/work/enqueue.lua and its includes.\n--\n";

    let script = &hourhand_redis::script_texts()["enqueue"];
    super::matches_file("lua/enqueue.lua", &script.replacen("#!lua\n", NOTICE, 1));
}
