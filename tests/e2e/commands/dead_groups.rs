//! The groups of `dead list --by error` are filters for `--error`.

use serde_json::json;

use crate::web::actions::actions;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    the_text_of_a_group_selects_its_dead_letters
}

fn the_text_of_a_group_selects_its_dead_letters(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["boom"]);
    let ids = [
        "0b9e1c1e-abcd-4f6a-9d1e-5a7c2e8f0a11",
        "f3a1d2c4-1234-4bcd-8e2f-aa7c2e8f0b22",
    ];
    let message = |status, id| {
        format!("POST https://shop.example.com/hourhand/jobs: status {status}: no user {id}")
    };
    for (status, id) in [("410", ids[0]), ("410", ids[1]), ("422", ids[0])] {
        here.ok(&[
            "enqueue",
            "boom",
            &json!({"msg": message(status, id)}).to_string(),
            "--max-attempts",
            "1",
        ]);
    }
    here.ok(&["run", "--until-idle"]);
    let [gone, any] = ["410", "#"].map(|status| format!("error: {}", message(status, "#")));
    let shown = here.on_terminal(&["dead", "list", "--by", "error"]);
    assert!(shown.contains(&gone), "{shown}");
    let group = &here.json(&["dead", "list", "--by", "error", "--error", &any])["items"][0];
    assert_eq!((&group["error"], &group["count"]), (&json!(any), &json!(3)));
    assert_eq!(
        here.json(&["dead", "delete", "--error", "error: no user #"])["deleted"],
        0
    );
    assert_eq!(
        here.json(&["dead", "retry", "--error", &gone])["requeued"],
        2
    );
    assert_eq!(
        here.json(&["dead", "delete", "--error", &any])["deleted"],
        1
    );
    assert_eq!(
        json!(actions(&here, "@")),
        json!({"dead letters requeued": 2, "dead letters deleted": 1})
    );
}
