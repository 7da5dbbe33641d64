//! Attempts that are run again with what they were given.

use std::fs;

use serde_json::json;

use super::canaries::with_candidates;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Sqlite:
        recorded_failures_replay_to_the_same_failure_without_any_effect;
}

const SECRET: &str = "s3cret/of the operator";

fn recorded_failures_replay_to_the_same_failure_without_any_effect(on: StoreKind) {
    let jobs = small_or_full(3, 100);
    let web = MockHttpServer::start(|seen| {
        let secret = seen.header("x-key").unwrap_or_default().to_owned();
        let fields = vec![("Set-Cookie", "session=s3cret-cookie".to_owned())];
        MockReply::Plain(
            200,
            fields,
            format!("{} has {secret}", seen.target).into_bytes(),
        )
    });
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["versioned"]);
    let settings = "[ceiling]\nprivate = [\"127.0.0.0/8\"]\n[secrets]\nkey = { env = \"KEY\" }\n";
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    let manifest = |does: &str| {
        format!(
            "record = \"failures\"\nrecord_without = [\"/card/number\"]\n[retry]\nattempts = 2\nbase = \"1ms\"\n[allow]\nstate = true\n\
             enqueue = [\"after\"]\nhttp = [\"{0}\"]\nenv.DOES = \"{does}\"\nsecrets.key = {{ to = \"{0}\", header = \"x-key\" }}\n",
            web.url("")
        )
    };
    here.manifest("versioned", &manifest("ms 2 tells"));
    let runner = here.runner_with(&[], &[("KEY", SECRET)]);
    for n in 0..jobs {
        let payload = json!({"url": web.url(&format!("/{n}")), "key": format!("k{n}"), "card": {"number": "s3cret-card"}});
        here.ok(&[
            "enqueue",
            "versioned",
            &payload.to_string(),
            "--id",
            &format!("j{n}"),
        ]);
    }
    here.counts("versioned", "all fail", |q| q["dead"] == jobs);
    let requests = web.requests().len();
    assert_eq!(requests, 4 * jobs, "two attempts with two requests each");

    let replay = |args: &[&str]| {
        let mut command = here.command(&[&["--json", "job", "replay"], args].concat());
        let out = command.env("KEY", SECRET).output().expect("it runs");
        let text = String::from_utf8_lossy(&out.stdout).into_owned();
        let error = String::from_utf8_lossy(&out.stderr).into_owned();
        let answer: serde_json::Value =
            serde_json::from_str(&text).unwrap_or_else(|_| panic!("{text}{error}"));
        (out.status.code(), answer)
    };
    for n in 0..jobs {
        let id = format!("j{n}");
        let (code, answer) = replay(&[&id]);
        assert_eq!((code, &answer["same"]), (Some(0), &json!(true)), "{answer}");
        assert_eq!(answer["attempt"], 2, "the last one");
        let recorded = answer["recorded"]["message"].as_str().unwrap();
        assert_eq!(here.job(&id)["error"]["message"], recorded);
        assert!(recorded.contains("has (secret key)"), "{recorded}");
        let left_out = answer["left_out"].to_string();
        for what in [
            "header authorization",
            "header set-cookie",
            "/card/number of the payload",
        ] {
            assert!(left_out.contains(what), "{left_out}");
        }
    }
    assert_eq!(replay(&["j0", "--attempt", "1"]).1["same"], true);
    // Would a fix have worked?
    fs::write(
        here.dir.path().join("fixed.wasm"),
        marked("versioned", "fixed", 0),
    )
    .unwrap();
    fs::write(here.dir.path().join("fixed.toml"), manifest("ms 1")).unwrap();
    let (code, fixed) = replay(&["j0", "--handler", "fixed.wasm"]);
    assert_eq!(
        (code, &fixed["replayed"]["outcome"], &fixed["same"]),
        (Some(0), &json!("completed"), &json!(false))
    );
    assert!(
        fixed["difference"]
            .as_str()
            .unwrap()
            .starts_with("outcome: failed: error: "),
        "{fixed}"
    );

    assert_eq!(web.requests().len(), requests, "no request leaves a replay");
    assert!(
        here.all_jobs(&["--queue", "after"]).is_empty(),
        "no job comes of it"
    );
    assert_eq!(
        here.run(&["state", "list", "versioned"]).status.code(),
        Some(3),
        "nor state"
    );
    drop(runner);
    nothing_has_it(&store, &here, &["s3cret-cookie", "of-the-handler", SECRET]);

    here.ok(&["job", "delete", "j0"]);
    assert_eq!(
        here.run(&["job", "replay", "j0"]).status.code(),
        Some(3),
        "it goes with its job"
    );
    // A machine that knows neither the secrets nor the limits of the operator.
    let other = Hourhand::patient(&store.url(), &[]);
    for file in ["fixed.wasm", "fixed.toml"] {
        fs::copy(here.dir.path().join(file), other.dir.path().join(file)).unwrap();
    }
    other.ok(&["job", "replay", "j1", "--handler", "fixed.wasm"]);
    let elsewhere = other.run(&["--handlers", "handlers", "job", "replay", "j1"]);
    assert_eq!(elsewhere.status.code(), Some(2), "there is no such flag");
}

#[test]
fn timeouts_replay_as_such_and_a_better_manifest_is_a_fix() {
    let web = MockHttpServer::start(|seen| {
        MockReply::Stall(match &*seen.target {
            "/half" => b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n0123456789".to_vec(),
            _ => Vec::new(),
        })
    });
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["versioned"]);
    fs::write(
        here.dir.path().join("hourhand.toml"),
        "[ceiling]\nprivate = [\"127.0.0.0/8\"]\n",
    )
    .unwrap();
    let manifest = |timeout: &str| {
        let reach = format!(
            "[allow]\nhttp = [\"{}\"]\nenv.DOES = \"ms 200\"\n",
            web.url("")
        );
        format!("record = \"failures\"\ntimeout = \"{timeout}\"\n[retry]\nattempts = 1\n{reach}")
    };
    // Long enough that the timeout comes during the request.
    here.manifest("versioned", &manifest("10s"));
    let mut runner = here.runner(&[]);
    for id in ["/silent", "/half"] {
        here.ok(&[
            "enqueue",
            "versioned",
            &json!({"url": web.url(id)}).to_string(),
            "--id",
            id,
        ]);
    }
    for id in ["/silent", "/half"] {
        here.job_in(id, "dead");
        let answer = here.json(&["job", "replay", id]);
        assert_eq!(
            (&answer["same"], &answer["recorded"]["reason"]),
            (&json!(true), &json!("timeout")),
            "{answer}"
        );
    }
    here.manifest("versioned", &manifest("100ms"));
    assert!(runner.stop().success());
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "versioned", "{}", "--id", "slow"]);
    here.job_in("slow", "dead");
    fs::copy(
        here.handlers().join("versioned.wasm"),
        here.dir.path().join("versioned.wasm"),
    )
    .unwrap();
    for (timeout, code) in [("100ms", 1), ("10s", 0)] {
        fs::write(here.dir.path().join("versioned.toml"), manifest(timeout)).unwrap();
        let out = here.run(&["job", "replay", "slow", "--handler", "versioned.wasm"]);
        assert_eq!(
            out.status.code(),
            Some(code),
            "{}",
            String::from_utf8_lossy(&out.stdout)
        );
    }
}

#[test]
fn a_replay_has_typed_values_for_hidden_ones_and_finds_the_manifest_of_a_fix() {
    const CUSTOMER: &str = r#"{"a":null,"email":"ada@example.test","id":90817,"other":90817}"#;
    let web = MockHttpServer::start(|_| MockReply::Plain(200, Vec::new(), CUSTOMER.into()));
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["versioned", "nap"]);
    fs::write(
        here.dir.path().join("hourhand.toml"),
        "[ceiling]\nprivate = [\"127.0.0.0/8\"]\n",
    )
    .unwrap();
    let record = "record = \"all\"\nrecord_without = [\"/ms\", \"/url\", \"/email\", \"/id\"]\n";
    let allow = format!("[allow]\nhttp = [\"{}\"]\n", web.url(""));
    here.manifest("nap", record);
    here.manifest(
        "versioned",
        &format!("{record}[retry]\nattempts = 1\n{allow}env.DOES = \"fails 100\"\n"),
    );
    let mut runner = here.runner(&[]);
    here.ok(&["enqueue", "nap", r#"{"ms": 2}"#, "--id", "nap", "--wait"]);
    here.ok(&[
        "enqueue",
        "versioned",
        &json!({"url": web.url("/private")}).to_string(),
        "--id",
        "asks",
    ]);
    here.job_in("asks", "dead");
    assert!(runner.stop().success());
    // The real number of the payload, and its real URL.
    assert!(here.ok(&["job", "replay", "nap"]).contains("naps 2 ms"));
    assert!(
        here.ok(&["job", "replay", "asks"])
            .contains("both did the same")
    );

    let (project, fix) = (
        here.dir.path().join("shop"),
        "shop/target/wasm32-wasip1/release/versioned.wasm",
    );
    fs::create_dir_all(project.join("target/wasm32-wasip1/release")).unwrap();
    fs::copy(
        here.handlers().join("versioned.wasm"),
        here.dir.path().join(fix),
    )
    .unwrap();
    fs::write(project.join("Cargo.toml"), "").unwrap();
    let try_fix = |fix: &str, manifest: &str, outcome: &str| {
        let out = here.run(&["job", "replay", "asks", "--handler", fix]);
        let all = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
        assert!(
            all.contains(manifest) && all.contains(&format!("replayed  {outcome}")),
            "{all}"
        );
        assert!(!all.contains("/private"), "{all}");
        all
    };
    let still_fails = "failed: error: as its manifest says";
    let unchanged = try_fix(fix, "handlers/versioned.toml", still_fails);
    assert!(!unchanged.contains("DOES differs"), "{unchanged}");
    fs::copy(here.dir.path().join(fix), project.join("other.wasm")).unwrap();
    try_fix(
        "shop/other.wasm",
        "manifest of the version that ran",
        still_fails,
    );
    // This manifest hides nothing, and the replay still does.
    fs::write(project.join("versioned.toml"), &allow).unwrap();
    try_fix(fix, "shop/versioned.toml", "completed");
    fs::write(
        project.join("versioned.toml"),
        format!("{allow}env.DOES = \"tells\"\n"),
    )
    .unwrap();
    let told = try_fix(fix, "shop/versioned.toml", "failed").replace('\\', "");
    assert!(
        told.contains("DOES differs from the recorded attempt"),
        "{told}"
    );
    assert!(
        told.contains(r#"{"a":null,"email":"(hidden)","id":(hidden),"other":(hidden)}"#),
        "{told}"
    );

    // An edited payload is not the attempt's.
    here.ok(&[
        "job",
        "edit",
        "asks",
        r#"{"url": "http://edited.test/", "key": "k"}"#,
    ]);
    let answer = here.run(&["--json", "job", "replay", "asks"]).stdout;
    let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap();
    assert_eq!(
        answer["difference"], "request 1: GET (hidden), then none",
        "the stand-in is no URL"
    );
    assert_eq!(answer["replayed"]["reason"], "error", "{answer}");
}

#[test]
fn a_replay_finds_state_under_a_hidden_key_and_takes_no_hidden_value_from_an_edit() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["versioned"]);
    let record = "record = \"all\"\nrecord_without = [\"/key\"]\n";
    let allow = "[allow]\nstate = true\nenqueue = [\"after\"]\n";
    here.manifest("versioned", &format!("{record}{allow}"));
    let runner = here.runner(&[]);
    let enqueue = |id: &str| {
        here.run(&[
            "enqueue",
            "versioned",
            r#"{"key": "ada@example.test"}"#,
            "--id",
            id,
            "--wait",
        ]);
    };
    enqueue("first");
    enqueue("second");
    for id in ["first", "second"] {
        let answer = here.json(&["job", "replay", id]);
        assert_eq!(
            (&answer["same"], &answer["missing"]),
            (&json!(true), &json!([])),
            "{answer}"
        );
    }

    drop(runner);
    here.manifest(
        "versioned",
        &format!("{record}[retry]\nattempts = 1\n{allow}env.DOES = \"tells\"\n"),
    );
    let _runner = here.runner(&[]);
    enqueue("dead");
    // The handler would refuse this key.
    here.ok(&["job", "edit", "dead", r#"{"key": ""}"#]);
    let answer = here.json(&["job", "replay", "dead"]);
    assert_eq!(answer["same"], true, "{answer}");
    assert!(
        answer["missing"][0]
            .as_str()
            .unwrap()
            .contains("edited since"),
        "{answer}"
    );
}

#[test]
fn a_candidate_has_the_name_of_its_stable_version_and_denials_name_its_manifest() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["command", "versioned"]);
    let manifest = "[retry]\nattempts = 1\n";
    for name in ["command", "versioned"] {
        here.manifest(name, manifest);
        fs::write(
            here.handlers().join(format!("{name}.next.wasm")),
            marked(name, "next", 0),
        )
        .unwrap();
    }
    let _runner = with_candidates(&here, here.runner(&[]));
    let compare = |kind: &str, payload: &str| {
        here.ok(&["handler", "canary", kind, "--shadow"]);
        let shadow = eventually("a shadow is compared", || {
            here.ok(&["enqueue", kind, payload]);
            let shadow = here.json(&["handler", "canary", kind])["shadow"].clone();
            (shadow["compared"].as_u64()? > 0).then_some(shadow)
        });
        assert_eq!(shadow["different"], 0, "{shadow}");
    };
    compare("command", "do variables");

    let denied = r#"{"key": "k"}"#;
    let message_of_candidate = |id: &mut u32| {
        *id += 1;
        here.ok(&["enqueue", "versioned", denied, "--id", &id.to_string()]);
        // The stable version retries a candidate's failure, after a pause.
        let job = eventually("it fails", || {
            Some(here.job(&id.to_string())).filter(|job| job["error"].is_object())
        });
        let next = hourhand_handlers::sha256_of(&marked("versioned", "next", 0));
        next.starts_with(job["handler"].as_str()?)
            .then(|| job["error"]["message"].to_string())
    };
    let mut id = 0;
    here.ok(&["handler", "canary", "versioned", "--percent", "99"]);
    let message = eventually("the candidate runs a job", || message_of_candidate(&mut id));
    assert!(message.contains("state needs versioned.toml"), "{message}");

    here.manifest("versioned.next", manifest);
    eventually("the candidate has its own manifest", || {
        here.ok(&["handler", "canary", "versioned", "--percent", "99"]);
        message_of_candidate(&mut id)
            .filter(|message| message.contains("state needs versioned.next.toml"))
    });
    compare("versioned", denied);
}

#[test]
fn a_shadow_shows_differences_without_secrets() {
    let web = MockHttpServer::start(|seen| {
        let secret = seen.header("x-key").unwrap_or_default().to_owned();
        MockReply::Plain(200, Vec::new(), format!("it has {secret}").into_bytes())
    });
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["versioned"]);
    let settings = "[ceiling]\nprivate = [\"127.0.0.0/8\"]\n[secrets]\nkey = { env = \"KEY\" }\n";
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    for (name, does) in [("versioned", ""), ("versioned.next", "tells")] {
        let to = web.url("");
        let reach = format!("http = [\"{to}\"]\nenv.DOES = \"{does}\"\n");
        let secret = format!("secrets.key = {{ to = \"{to}\", header = \"x-key\" }}\n");
        here.manifest(name, &format!("[allow]\n{reach}{secret}"));
    }
    fs::write(
        here.handlers().join("versioned.next.wasm"),
        marked("versioned", "next", 0),
    )
    .unwrap();
    let _runner = with_candidates(&here, here.runner_with(&[], &[("KEY", SECRET)]));
    here.ok(&["handler", "canary", "versioned", "--shadow"]);
    let shown = eventually("a shadow did something else", || {
        here.ok(&[
            "enqueue",
            "versioned",
            &json!({"url": web.url("/x")}).to_string(),
        ]);
        let canary = here.ok(&["handler", "canary", "versioned", "--json"]);
        canary.contains("then failed").then_some(canary)
    });
    assert!(
        shown.contains("it has (secret key)") && !shown.contains("s3cret"),
        "{shown}"
    );
}

/// The store has none of these texts.
fn nothing_has_it(
    store: &hourhand_harness::test_store::TestStore,
    here: &Hourhand,
    texts: &[&str],
) {
    if let Some(path) = store.url().strip_prefix("sqlite://") {
        for end in ["", "-wal"] {
            let bytes = fs::read(format!("{path}{end}")).unwrap_or_default();
            for text in texts {
                assert!(
                    !bytes
                        .windows(text.len())
                        .any(|part| part == text.as_bytes()),
                    "{text} is in {path}{end}"
                );
            }
        }
    }
    // `job show` has what the attempt has said itself, and nothing else.
    assert!(here.job("j1").to_string().contains("/1 has"));
}
