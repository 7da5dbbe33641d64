//! The filters of `job list`, `job cancel` and `job retry`. No runner is needed for any of them.

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores!(
    the_three_commands_select_the_same_jobs
    a_retry_of_a_large_cancelled_batch_makes_its_last_job_wait_for_all_jobs
    a_last_job_is_not_retried_once_its_batch_is_gone
);

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn ids(jobs: &[Value]) -> Vec<&str> {
    Vec::from_iter(jobs.iter().filter_map(|job| job["id"].as_str()))
}

fn the_three_commands_select_the_same_jobs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    // The customer 7 has one job on each of three pages of the store.
    here.enqueue_all((0..2_100).map(|n| {
        json!({
            "kind": if n < 2_000 { "close" } else { "remind" },
            "id": format!("order-{n}"),
            "delay": format!("{}s", 3_600 + n),
            "meta": {"customer": (n % 1_000).to_string()},
        })
    }));
    let listed = |filters: &str| here.all_jobs(&words(filters));
    assert_eq!(
        ids(&listed("--meta customer=7")),
        ["order-7", "order-1007", "order-2007"]
    );

    let first = here.json(&words("job list --meta customer=7 --limit 1"));
    let cursor = first["cursor"].as_str().expect("a cursor");
    let rest = here.json(&["job", "list", "--meta", "customer=7", "--cursor", cursor]);
    assert_eq!(ids(first["items"].as_array().expect("items")), ["order-7"]);
    assert_eq!(
        ids(rest["items"].as_array().expect("items")),
        ["order-1007", "order-2007"]
    );

    let cancel = "job cancel --all --meta customer=7 --kind close";
    let preview = here.ok(&words(&format!("{cancel} --dry-run")));
    assert!(
        preview.contains("order-1007") && preview.ends_with("\n2 jobs would be cancelled\n"),
        "{preview}"
    );
    assert_eq!(listed("--state cancelled").len(), 0);

    assert_eq!(
        here.json(&words(cancel)),
        json!({"dry_run": false, "done": 2, "asked": 0, "skipped": 0})
    );
    assert_eq!(
        ids(&listed("--meta customer=7 --state scheduled")),
        ["order-2007"]
    );
    assert!(
        here.ok(&["events"])
            .contains("jobs of kind close cancelled")
    );

    // A newer job takes the id of one of them.
    here.ok(&words(
        "enqueue close --id order-7 --delay 1h --on-conflict replace",
    ));
    let retry = "job retry --all --state cancelled --meta customer=7";
    let preview = here.json(&words(&format!("{retry} --dry-run")));
    let mut answer = here.json(&words(retry));
    answer["dry_run"] = true.into();
    assert_eq!(preview, answer);
    assert_eq!(ids(&listed("--state ready")), ["order-1007"]);

    let run_now = here.ok(&words("job retry --all --state scheduled --kind remind"));
    assert_eq!(run_now, "100 jobs made due now\n");
    assert_eq!(here.ok(&words("job cancel --all")), "2100 jobs cancelled\n");
    assert_eq!(listed("--state scheduled,ready").len(), 0);
}

fn a_retry_of_a_large_cancelled_batch_makes_its_last_job_wait_for_all_jobs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.enqueue_all((0..1_200).map(|_| json!({"kind": "row", "batch": "import"})));
    here.enqueue_all([json!({"kind": "report", "id": "last", "after_batch": "import"})]);

    here.ok(&words("job cancel --all"));
    here.ok(&words("job retry --all --state cancelled"));

    let batch = here.json(&words("batch show import"));
    assert_eq!(
        json!([batch["state"], batch["open"], batch["cancelled"]]),
        json!(["open", 1_200, 0])
    );

    // Otherwise a quick runner could finish the first jobs, and start the last one too early.
    let requeued_at = |id: &str| {
        let job = here.json(&["job", "show", id]);
        let history = job["history"].as_array().expect("a history");
        history.last().expect("an entry")["at"]
            .as_str()
            .expect("a time")
            .to_owned()
    };
    let rows = here.all_jobs(&words("--kind row"));
    let newest_row = ids(&rows).pop().expect("a job");
    assert!(requeued_at("last") >= requeued_at(newest_row));
}

fn a_last_job_is_not_retried_once_its_batch_is_gone(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    for batch in ["deleted", "kept"] {
        here.enqueue_all([
            json!({"kind": "row", "id": format!("row-{batch}"), "batch": batch}),
            json!({"kind": "report", "id": format!("last-{batch}"), "after_batch": batch}),
        ]);
    }
    // In this order, the last jobs get counts in their payloads before they are cancelled.
    here.ok(&words("job cancel --all --kind row"));
    here.ok(&words("job cancel --all --kind report"));
    here.ok(&words("batch delete deleted"));

    for line in [
        "job retry last-deleted",
        "job edit last-deleted --deadline 1h --retry",
    ] {
        let output = here.run(&words(line));
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(4), "{line}: {said}");
        assert!(said.contains("has ended or was deleted"), "{line}: {said}");
    }

    for line in [
        "job retry --all --state cancelled --dry-run",
        "job retry --all --state cancelled",
    ] {
        let answer = here.json(&words(line));
        let warning = answer["warning"].as_str().expect("a warning");
        assert_eq!(answer["done"], 3, "{line}");
        assert!(warning.starts_with("1 left out, because the batches"));
    }

    let cancelled = here.all_jobs(&words("--state cancelled"));
    assert_eq!(ids(&cancelled), ["last-deleted"]);
}

#[test]
fn an_empty_variable_changes_no_job() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&words(
        "enqueue close --id one --delay 1h --meta customer=7",
    ));

    for (line, message) in [
        ("job cancel", "expected ids or --all"),
        ("job cancel --queue close", "expected ids or --all"),
        ("job retry --state scheduled", "expected ids or --all"),
        ("job retry --all --kind close", "expected --state"),
        ("job retry --all --state blocked", "got blocked"),
        ("job cancel --all --kind=", "an empty filter"),
        ("job cancel --all --meta customer=", "an empty filter"),
        ("job cancel --kind --all", "a value is required"),
        ("job cancel one --all", "cannot be used with"),
        ("job cancel one --dry-run", "cannot be used with"),
        ("job cancel one --kind other", "cannot be used with"),
        (
            "job cancel --all --state scheduled,dead",
            "got scheduled,dead",
        ),
    ] {
        let (code, printed) = here.code_and_output(&words(line));
        assert!(
            code == Some(2) && printed.contains(message),
            "{line}: {printed}"
        );
    }
    assert_eq!(here.job("one")["state"], "scheduled");
}
