//! What the operator sees when one runner fails, a job is retrying, or one kind fills the runners.

use super::origins::enqueue;
use super::*;

on_both_stores! {
    a_runner_that_fails_alone_is_named
    a_retry_behind_a_backlog_of_another_kind_is_counted
    the_headline_counts_retries_and_a_full_runner_names_the_kind_that_fills_it
}

fn machine(store: &str, manifest: String) -> Hourhand {
    let machine = Hourhand::patient(store, &[]);
    settings(&machine, "");
    put(&machine, "hook.toml", manifest);
    machine
}

/// The text of `stats`, if it has these words.
fn stats_with(here: &Hourhand, words: &str) -> Option<String> {
    Some(here.ok(&["stats"])).filter(|text| text.contains(words))
}

fn a_runner_that_fails_alone_is_named(on: StoreKind) {
    let store = on.start();
    let web = MockHttpServer::start(|seen| {
        MockReply::status(if job_of(seen)["queue"] == "b" {
            401
        } else {
            204
        })
    });
    let here = machine(
        &store.url(),
        format!("retry.base = '1h'\n{}", table(&web.url("/"))),
    );
    let _runners = [("r1", "a"), ("r2", "b")]
        .map(|(name, queue)| here.runner(&["--name", name, "--queues", queue]));
    // Too few fail for a problem of the whole fleet. Only a slow machine sees the later waves.
    let job = |n: u32| json!({"kind": "hook", "queue": if n % 10 < 3 { "b" } else { "a" }, "delay": format!("{}s", n / 10 * 50)});
    enqueue(&here, (0..50).map(job));
    let text = eventually("r2 stands out", || {
        stats_with(&here, "commonest error: ")
            .filter(|text| text.contains("reason is error; 100 % fail on r2\n"))
    });
    assert!(
        text.contains("401") && !text.contains("All on time"),
        "{text}"
    );
    eventually("the list shows it", || {
        let runners = here.json(&["runner", "list"]);
        let failed = |at: usize| runners["items"][at]["work"]["runs"]["failed"].as_u64();
        (failed(0)? == 0 && failed(1)? >= 3).then_some(())
    });
}

fn a_retry_behind_a_backlog_of_another_kind_is_counted(on: StoreKind) {
    let store = on.start();
    let web = MockHttpServer::start(|_| MockReply::status(500));
    let here = machine(
        &store.url(),
        format!("retry.base = '1h'\n{}", table(&web.url("/"))),
    );
    enqueue(
        &here,
        vec![json!({"kind": "close", "queue": "hook", "delay": "20m"}); 2_100],
    );
    here.ok(&["enqueue", "hook"]);
    let _runner = here.runner(&[]);
    let is_counted = || here.json(&["stats"])["retrying"] == json!({"jobs": 1, "partial": false});
    eventually("one retry", || is_counted().then_some(()));
}

fn the_headline_counts_retries_and_a_full_runner_names_the_kind_that_fills_it(on: StoreKind) {
    let store = on.start_with_free_space();
    let web = MockHttpServer::start(|seen| {
        job_of(seen)["payload"]
            .as_u64()
            .map_or(MockReply::Stall(Vec::new()), |status| {
                MockReply::status(status as u16)
            })
    });
    let keys = "kinds = ['notify', 'close']\ntimeout = '1h'\nretry.base = '1h'";
    let here = machine(
        &store.url(),
        format!("{keys}\n{}parallel = 8", table(&web.url("/"))),
    );
    let _runner = here.runner(&["--concurrency", "2"]);
    enqueue(
        &here,
        [204, 204, 500].map(|status| json!({"kind": "notify", "payload": status})),
    );
    eventually("one retry", || {
        stats_with(&here, "\nAll on time, but 1 job is retrying\n")
    });
    eventually("the doctor counts it", || {
        String::from_utf8_lossy(&here.run(&["doctor"]).stdout)
            .contains("1 job is retrying")
            .then_some(())
    });

    enqueue(&here, vec![json!({"kind": "close"}); 2]);
    web.wait_for_requests(5);
    here.ok(&["enqueue", "notify", "204", "--id", "late"]);
    let words = "are busy, 2 of them with jobs of close, the oldest for ";
    let stats = eventually("the advice", || {
        stats_with(&here, "--state running --kind close` hang")
    });
    assert!(stats.contains(words), "{stats}");
    eventually("the same cause", || {
        here.ok(&["job", "show", "late"])
            .contains(words)
            .then_some(())
    });
}
