//! Deadlines of jobs that fail, snooze or are turned away.

use super::origins::{enqueue, marked};
use super::*;
use crate::databases::deadlines::with_enough_time;

on_both_stores! {
    a_job_that_waits_holds_its_key_until_it_expires
}

fn a_job_that_waits_holds_its_key_until_it_expires(on: StoreKind) {
    let cases = [
        ("retry", "deadline"),
        ("snooze", "deadline"),
        ("unavailable", "expires_in"),
    ];
    with_enough_time(|ms| {
        let store = on.start();
        let here = Hourhand::patient(&store.url(), &[]);
        settings(&here, "");
        let webs = cases.map(|(kind, _)| {
            let web = MockHttpServer::start(move |seen| match job_of(seen)["id"] == kind {
                true => marked(503, kind),
                false => MockReply::status(204),
            });
            put(
                &here,
                &format!("{kind}.toml"),
                format!("retry.base = '1h'\n{}", table(&web.url("/"))),
            );
            web
        });
        let _runner = here.runner(&[]);
        let first = |(kind, key): (&str, &str)| json!({"kind": kind, "id": kind, "ordering_key": "k", key: format!("{ms}ms")});
        let next =
            |(kind, _)| json!({"kind": kind, "id": format!("after-{kind}"), "ordering_key": "k"});
        enqueue(&here, [cases.map(first), cases.map(next)].concat());
        cases.iter().zip(&webs).all(|((kind, key), web)| {
            let next = here.job_in(&format!("after-{kind}"), "completed");
            let first = here.job(kind);
            assert_eq!(first["error"]["reason"], "expired", "{first:#}");
            let limit = first["deadline"].as_str().or(first["expires_at"].as_str());
            assert!(next["started_at"].as_str() >= limit, "{first:#} {next:#}");
            assert!(*key != "deadline" || web.requests().len() <= 2, "{first:#}");
            web.requests().len() > 1
        })
    });
}
