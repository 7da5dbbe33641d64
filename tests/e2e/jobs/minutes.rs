//! Counts of runs by minute, as runners report them for charts.

use hourhand_store::KindMinuteCounts;
use hourhand_store::store_view::StoreStatsCache;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, TestStore, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        each_run_is_counted_once_also_that_of_a_runner_that_stops;
}

/// The counts of the last hour for each kind: the outcomes, then those that ran.
fn last_hour(store: &TestStore) -> Vec<(String, [u64; 7], u64)> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let hour = runtime
        .block_on(StoreStatsCache::new(store.open()).last_hour())
        .expect("an answer");
    let mut kinds: Vec<KindMinuteCounts> = Vec::new();
    for counts in &hour.counts {
        assert!(counts.minute <= hour.minute, "{hour:?}");
        assert_eq!(counts.handler.find('+'), Some(12), "{hour:?}");
        assert_eq!(
            counts.start_delay.iter().sum::<u64>(),
            counts.runs(),
            "{hour:?}"
        );
        match kinds.iter_mut().find(|kind| kind.kind == counts.kind) {
            Some(kind) => kind.add(counts),
            None => kinds.push(counts.clone()),
        }
    }
    kinds.sort_by(|a, b| a.kind.cmp(&b.kind));
    kinds
        .into_iter()
        .map(|kind| (kind.kind.clone(), kind.outcomes, kind.runs()))
        .collect()
}

fn each_run_is_counted_once_also_that_of_a_runner_that_stops(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    let mut runner = here.runner(&[]);
    let run = |id: &str, kind: &str, end: &str| {
        here.ok(&[
            "enqueue",
            kind,
            r#"{"msg":"no"}"#,
            "--id",
            id,
            "--max-attempts",
            "1",
        ]);
        here.job_in(id, end);
    };
    for id in ["e1", "e2", "e3"] {
        run(id, "echo", "completed");
    }
    run("b1", "boom", "dead");
    let counted =
        |kind: &str, outcomes: [u64; 7]| (kind.to_owned(), outcomes, outcomes.iter().sum());
    let first = [
        counted("boom", [0, 0, 1, 0, 0, 0, 0]),
        counted("echo", [3, 0, 0, 0, 0, 0, 0]),
    ];
    eventually("the counts of a runner that works", || {
        (last_hour(&store) == first).then_some(())
    });

    run("e4", "echo", "completed");
    run("b2", "boom", "dead");
    assert!(runner.stop().success());
    let all = [
        counted("boom", [0, 0, 2, 0, 0, 0, 0]),
        counted("echo", [4, 0, 0, 0, 0, 0, 0]),
    ];
    assert_eq!(last_hour(&store), all);
}
