//! What tokens may do and see. The routes come from the OpenAPI document, so that a new one is tried too.

use hourhand_core::job::{DueTime, NewJob};
use serde_json::{Value, json};

use super::api::whole_list;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};

on_one_store! {
    Redis:
        a_token_for_one_queue_never_sees_the_name_of_another;
    Sqlite:
        a_reader_changes_nothing;
}

/// A route of the document: method, path with `{…}`, and what it says.
fn routes(api: &ApiClient) -> Vec<(String, String, Value)> {
    let document = api.get("/openapi.json").json();
    let paths = document["paths"].as_object().expect("paths");
    let of_path = |(path, methods): (&String, &Value)| {
        let methods = methods.as_object().expect("methods").clone();
        let path = path.clone();
        methods
            .into_iter()
            .map(move |(method, route)| (method.to_uppercase(), path.clone(), route))
    };
    let routes: Vec<_> = paths.iter().flat_map(of_path).collect();
    assert!(routes.len() >= 19, "{}", routes.len());
    routes
}

fn a_reader_changes_nothing(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    here.ok(&[
        "enqueue", "kind", "--id", "x", "--queue", "q", "--delay", "1h",
    ]);
    let read = local.with_token(&here, "read", &["--role", "read", "--payloads"]);
    let enqueue = local.with_token(&here, "enqueue", &["--role", "enqueue"]);
    let before = (whole_list(&local, "/v1/jobs"), local.get("/v1/queues").text);
    let mut changing = 0;
    for (method, path, route) in routes(&local) {
        let path = path.replace("{id}", "x").replace("{queue}", "q");
        let send = |api: &ApiClient| {
            let headers = [("Content-Type", "application/json")];
            api.send(
                &method,
                &path,
                &headers,
                route.get("requestBody").map(|_| r#"{"kind":"k"}"#),
            )
            .status
        };
        // A link to the dashboard has the same rights as the token, and changes no job.
        if method == "GET" || path == "/v1/sign-in" {
            assert_ne!(send(&read), 403, "{path}");
            continue;
        }
        changing += 1;
        assert_eq!(send(&read), 403, "{method} {path}");
        if route["x-role"] != "enqueue" {
            assert_eq!(send(&enqueue), 403, "{method} {path}");
        }
    }
    assert!(changing >= 7, "{changing}");
    assert_eq!(
        (whole_list(&local, "/v1/jobs"), local.get("/v1/queues").text),
        before
    );
    assert_eq!(enqueue.get("/v1/jobs").status, 403);
}

/// A job that a job of the queue `salaries` has enqueued.
pub(super) fn child_of_salaries(kind: &str, queue: &str, id: &str) -> NewJob {
    NewJob {
        id: Some(id.parse().expect("an id")),
        queue: queue.parse().expect("a name"),
        meta: vec![("hourhand.parent".to_owned(), "salaries/x".to_owned())],
        ..NewJob::new(kind.parse().expect("a name"))
    }
}

fn a_token_for_one_queue_never_sees_the_name_of_another(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let new = |queue: &str, id: String| NewJob {
        due: DueTime::In(3_600_000),
        payload: "hidden".into(),
        ..child_of_salaries("work", queue, &id)
    };
    let jobs: Vec<NewJob> = (0..6)
        .flat_map(|n| {
            [("own", "own"), ("salaries", "other"), ("salaries", "own")]
                .map(|(queue, id)| new(queue, format!("{id}-{n}")))
        })
        .collect();
    store.enqueue(&jobs);
    let own = local.with_token(&here, "own", &["--role", "admin", "--queues", "own"]);
    let mut seen = 0;
    for (method, path, route) in routes(&local) {
        for (id, queue) in [("other-1", "none"), ("own-1", "own"), ("none", "own")] {
            let path = path.replace("{id}", id).replace("{queue}", queue);
            let takes_limit = route["parameters"].to_string().contains(r#""limit""#);
            let mut path = if takes_limit {
                format!("{path}?limit=1")
            } else {
                path
            };
            let body = route
                .get("requestBody")
                .map(|_| r#"{"kind":"work","queue":"none"}"#);
            // As far as the pages go.
            loop {
                let answer = own.send(
                    &method,
                    &path,
                    &[("Content-Type", "application/json")],
                    body,
                );
                assert!(
                    !format!("{answer:?}").contains("salaries"),
                    "{method} {path}: {answer:?}"
                );
                seen += 1;
                let cursor =
                    serde_json::from_str::<Value>(&answer.text).unwrap_or_default()["cursor"]
                        .clone();
                let Some(cursor) = cursor.as_str() else { break };
                path = format!(
                    "{}&cursor={cursor}",
                    path.split("&cursor").next().unwrap_or(&path)
                );
            }
        }
    }
    assert!(seen > 60, "{seen}");
    // The other queue has all its jobs.
    assert_eq!(here.all_jobs(&["--queue", "salaries"]).len(), 12);
    for (method, path) in [
        ("GET", "/v1/jobs/own-2?queue=salaries"),
        ("GET", "/v1/jobs?queue=salaries"),
        ("POST", "/v1/queues/salaries/pause"),
    ] {
        assert_eq!(own.send(method, path, &[], None).status, 403, "{path}");
    }
    assert_eq!(
        own.post("/v1/jobs", r#"{"kind":"work","queue":"salaries"}"#)
            .status,
        403
    );

    let reader = local.with_token(&here, "reader", &["--role", "read"]);
    let job = reader.get("/v1/jobs/other-2").json();
    assert_eq!(
        (&job["queue"], &job["payload"]),
        (&json!("salaries"), &Value::Null),
        "{job:#}"
    );
    assert!(
        !reader.get("/v1/jobs").text.contains("hidden"),
        "without --payloads"
    );
    assert_eq!(reader.get("/v1/jobs/other-2/logs").status, 403);
    assert_eq!(reader.get("/v1/jobs?error=hidden").status, 403);
}
