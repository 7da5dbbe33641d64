//! A canary belongs to a module with its manifest, and follows the files of all runners.

use std::fs;

use serde_json::{Value, json};

use super::canaries::{deployment, does};
use super::promotions::put_stable;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const RAMP: &str = "[canary]\nramp = [50, 100]\ndwell = \"1h\"\n";

fn canary(here: &Hourhand, words: &str) -> Value {
    here.json(&[vec!["handler", "canary"], words.split(' ').collect()].concat())
}

/// Waits until the canary of a kind has these events.
#[track_caller]
fn with_events(here: &Hourhand, kind: &str, events: &[&str]) -> Value {
    eventually(
        &format!("the canary of {kind} has the events {events:?}"),
        || {
            let shown = here.run(&["handler", "canary", kind, "--json"]);
            let canary: Value = serde_json::from_slice(&shown.stdout).ok()?;
            canary["events"]
                .as_array()?
                .iter()
                .map(|event| &event["event"])
                .eq(events)
                .then_some(canary)
        },
    )
}

#[test]
fn one_decision_holds_for_all_kinds_of_a_module_also_if_only_its_manifest_is_new() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let manifest = |kinds: &str, edition: &str| {
        format!("kinds = [{kinds}]\n[allow.env]\nEDITION = '{edition}'\n")
    };
    here.install("command", "shop");
    here.install("command", "shop.next");
    here.manifest("shop", &manifest("'buy', 'sell'", "first"));
    here.manifest("shop.next", &manifest("'buy', 'sell', 'lend'", "second"));
    let _runner = here.runner(&[]);
    let assert_runs = |kinds: &[&str], edition: &str| {
        for kind in kinds {
            let id = here.json(&["enqueue", kind, "do variables"])["id"].clone();
            let result = here.job_in(id.as_str().unwrap(), "completed")["result"].to_string();
            assert!(
                result.contains(edition),
                "{kind} does not run on the {edition} manifest: {result}"
            );
        }
    };

    let shadow = canary(&here, "sell --shadow");
    assert_eq!(
        (&shadow["module"], &shadow["kinds"]),
        (&json!("shop"), &json!(["buy", "sell"]))
    );
    assert_eq!(shadow["candidate"], shadow["stable"]);
    let text = |key: &str| shadow[key].as_str().unwrap();
    let (module, new, old) = (
        text("stable"),
        text("candidate_manifest"),
        text("stable_manifest"),
    );
    let shown = here.ok(&["handler", "canary", "shop"]);
    assert!(shown.starts_with("shop (buy, sell): shadow"), "{shown}");
    assert!(
        shown.contains(&format!(
            "candidate {module}+{new} beside {module}+{old}, on 1 of 1"
        )),
        "{shown}"
    );
    assert_runs(&["buy", "sell"], "first");
    eventually("the shadows of both kinds differ", || {
        (canary(&here, "buy")["shadow"]["different"] == 2).then_some(())
    });

    canary(&here, "buy --percent 100");
    assert_runs(&["buy", "sell"], "second");
    eventually("the runs of both kinds are counted together", || {
        (canary(&here, "sell")["runs"][0]["runs"] == 2).then_some(())
    });

    assert_eq!(canary(&here, "buy promote")["runners_with_it"], 1);
    assert_runs(&["buy", "sell", "lend"], "second");
    assert_eq!(canary(&here, "sell abort")["state"], "aborted");
    assert_runs(&["buy", "sell"], "first");
    assert_eq!(canary(&here, "buy")["state"], "aborted");

    // Another manifest is another candidate, which needs no restart.
    here.manifest("shop.next", &(manifest("'buy', 'sell'", "third") + RAMP));
    let third = with_events(
        &here,
        "sell",
        &["shadowed", "started", "promoted", "aborted", "started"],
    );
    assert!(
        third["state"] == "running" && third["candidate_manifest"] != new,
        "{third}"
    );
}

#[test]
fn a_canary_begins_again_beside_a_hotfix_and_ends_without_its_candidate() {
    let store = StoreKind::Sqlite.start();
    let ramp = does("") + RAMP;
    let [one, other] = [(); 2].map(|()| deployment(&store.url(), &ramp, &ramp));
    let file = |here: &Hourhand, name: &str| here.handlers().join(name);
    let put_candidate = |here: &Hourhand, name: &str| {
        here.install("command", &format!("{name}.next"));
        here.manifest(&format!("{name}.next"), RAMP);
    };
    for here in [&one, &other] {
        fs::remove_file(file(here, "versioned.next.toml")).unwrap();
        here.install("command", "gone");
        here.install("command", "kept");
        put_candidate(here, "gone");
    }
    put_candidate(&other, "kept");
    let (runner, mut other_runner) = (one.runner(&[]), other.runner(&[]));
    let [first, ..] =
        ["versioned", "gone", "kept"].map(|kind| with_events(&one, kind, &["started"]));

    // Neither an edit of the shared manifest nor a hotfix on one machine restarts the canary.
    other.manifest("versioned", &format!("timeout = '9s'\n{ramp}"));
    let hotfix = put_stable(&one, &marked("versioned", "hotfix", 0));
    eventually("the hotfix serves", || {
        runner
            .log()
            .contains(&format!("hash=\"{hotfix}\" was="))
            .then_some(())
    });
    for here in [&one, &other] {
        fs::remove_file(file(here, "gone.next.wasm")).unwrap();
        fs::remove_file(file(here, "gone.next.toml")).unwrap();
    }
    let ended = with_events(&one, "gone", &["started", "ended"]);
    assert_eq!(
        (&ended["state"], &ended["percent"]),
        (&json!("aborted"), &json!(0))
    );
    let same = canary(&one, "versioned");
    assert_eq!(
        (&same["events"], &same["runners_with_it"]),
        (&first["events"], &json!(1)),
        "{same}"
    );

    // Now all live runners have the hotfix, and none has the candidate of `kept`.
    assert!(other_runner.stop().success());
    put_candidate(&one, "gone");
    let again = with_events(&one, "versioned", &["started", "started"]);
    assert_eq!(
        (&again["stable"], &again["candidate"]),
        (&json!(hotfix), &first["candidate"])
    );
    assert_eq!(
        [
            &again["percent"],
            &again["steps"],
            &again["runners_with_it"]
        ],
        [50, 2, 1]
    );
    assert!(
        again["events"][1]["why"]
            .as_str()
            .unwrap()
            .contains("has replaced the stable version"),
        "{again}"
    );
    assert_eq!(
        canary(&one, "kept")["state"],
        "running",
        "its runner may come back"
    );
    with_events(&one, "gone", &["started", "ended", "started"]);
}
