//! Programs that have a copy of the `enqueue.lua` of a release.

use hourhand_harness::released::{FIFTH, FIRST, FOURTH, ReleaseFixture, SECOND, THIRD};
use hourhand_harness::servers::redis_server::RedisServer;
use serde_json::json;

const PAYLOAD: &str = r#"{"from":"outside"}"#;
const ORDERING_KEY: &str = "hourhand.ordering_key";
const DEADLINE: &str = "hourhand.deadline";

/// A key of a job's metadata, and its value.
type Pair<'a> = (&'a str, &'a str);

/// Enqueues one job of the kind `echo`, as docs/reference/protocol.md describes it.
fn enqueue_by_script(
    store: &RedisServer,
    release: ReleaseFixture,
    id: &str,
    pair: Option<Pair<'_>>,
) {
    let has_key = matches!(pair, Some((ORDERING_KEY, _)));
    let protocol = if has_key { "2" } else { "1" };
    let lane = if has_key { "echo.-" } else { "echo" };
    let meta = pair.map_or_else(String::new, |pair| json!([pair]).to_string());

    let script = redis::Script::new(&release.text("enqueue.lua"));
    let mut call = script.prepare_invoke();
    for name in [
        "seq", "jobs", "past", "running", "ids", "lanes", "totals", "meta", "logs", "once:",
    ] {
        call.key(format!("hourhand:{{0}}:{name}"));
    }
    if has_key {
        for name in ["lines", "open", "gates", "rests", "places", "members"] {
            call.key(format!("hourhand:keyed:{{0}}:{name}"));
        }
    }
    for part in ["h", "n", "l", "s"] {
        call.key(format!("hourhand:{{0}}:due:echo:{lane}:{part}"));
    }
    call.arg(&[protocol, "ab3de", "", "1", "echo", lane]);
    call.arg(&["1", id, "", "", "", "", "", &meta, "a program", "", PAYLOAD]);

    let answer: Vec<String> = call
        .invoke(&mut store.client())
        .expect("the script accepts the job");
    assert_eq!(answer[..2], ["created", id]);
}

#[test]
fn programs_with_the_released_scripts_enqueue() {
    let store = RedisServer::start();
    let here = FIRST.deployment(&store.url());
    let key = Some((ORDERING_KEY, "k"));
    let jobs = [
        (FIRST, "a", None, "ready"),
        (SECOND, "b", None, "ready"),
        (SECOND, "c", key, "ready"),
        (SECOND, "d", key, "blocked"),
        (THIRD, "e", None, "ready"),
        (THIRD, "f", key, "blocked"),
        (FOURTH, "g", None, "ready"),
        (FOURTH, "h", key, "blocked"),
        (FOURTH, "in-time", Some((DEADLINE, "86400000")), "ready"),
        (FIFTH, "i", None, "ready"),
        (FIFTH, "j", key, "blocked"),
    ];

    for (release, id, pair, state) in jobs {
        enqueue_by_script(&store, release, id, pair);
        assert_eq!(here.job(id)["state"], state, "{id}");
    }
    enqueue_by_script(&store, FOURTH, "too-late", Some((DEADLINE, "@1")));

    let _runner = here.runner(&[]);
    for (_, id, ..) in jobs {
        assert_eq!(here.job_in(id, "completed")["result"], PAYLOAD);
    }
    assert!(here.job("in-time")["deadline"].is_string());

    let too_late = here.job_in("too-late", "cancelled");
    assert_eq!(too_late["error"]["reason"], "expired");
}
