//! The order in which a runner with an empty cache compiles its modules.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::StoreKind;
use hourhand_test_guests as guests;

use super::deploy_fleet::module;

/// The runner compiles in name order until the store answers. These modules keep it busy until then.
const IDLE_KINDS: usize = 50;

#[test]
fn the_last_module_by_name_is_not_compiled_last_if_it_has_due_jobs() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);

    let idle_files = (1..=IDLE_KINDS).map(|number| format!("idle_{number:02}.wasm"));
    for file in idle_files.chain(["urgent.wasm".to_owned()]) {
        here.install_backdated(&file, module(&guests::echo(), &file, 0));
    }

    let id = here.ok(&["enqueue", "urgent", "1"]);
    here.counts("urgent", "the job is overdue", |queue| {
        queue["overdue"] == 1
    });

    let runner = here.runner_unready(&["--cache-dir", "empty-cache"]);
    here.job_in(id.trim(), "completed");
    runner.logs("the runner serves");

    let log = runner.log();
    let loads: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("handler loaded"))
        .collect();
    assert_eq!(loads.len(), IDLE_KINDS + 1, "{log}");
    assert!(loads[IDLE_KINDS].contains("idle_"), "{log}");
}
