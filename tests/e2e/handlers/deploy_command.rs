//! What `hourhand deploy` prints and refuses, and who may use its routes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use hourhand_handlers::sha256_of;
use serde_json::{Value, json};

use super::deploy_fleet::{
    behind_proxy, ends, held_upload, module, over_http, prints, store_runner, unloadable, write_set,
};
use hourhand_harness::api::ApiClient;
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::proxy::RequestAction;
use hourhand_harness::test_store::{SqliteFile, StoreKind};
use hourhand_test_guests as guests;

fn version(mark: &str) -> Vec<u8> {
    module(&guests::echo(), mark, 0)
}

#[test]
fn deploy_without_a_runner_validates_locally_and_prints_the_changes() {
    let file = SqliteFile::new();
    let here = Hourhand::new(&file.url(), &[]);
    let run = |line: &str, code: i32, words: &[&str]| {
        ends(
            here.spawn_logged(here.command(&Vec::from_iter(line.split(' '))), |_| ()),
            code,
            words,
        )
    };
    write_set(
        &here,
        "one",
        &[("kept.wasm", &version("1")), ("old.wasm", &version("1"))],
    );
    write_set(
        &here,
        "two",
        &[("kept.wasm", &version("2")), ("new.wasm", &version("1"))],
    );
    write_set(
        &here,
        "manifest",
        &[
            ("kept.wasm", &version("1")),
            ("kept.toml", b"timeot = '1s'"),
        ],
    );
    write_set(&here, "module", &[("kept.wasm", &unloadable())]);
    write_set(&here, "lone", &[("kept.toml", b"timeout = '1s'")]);
    write_set(
        &here,
        "upper",
        &[
            ("kept.wasm", &version("1")),
            ("kept.TOML", b"timeout = '1s'"),
        ],
    );
    write_set(&here, "script", &[("close.sql", b"select 2;")]);
    for (line, words) in [
        (
            "deploy lone --candidate",
            "put the module that serves beside it",
        ),
        (
            "deploy upper",
            "kept.TOML: expected the extension in lower case",
        ),
        ("deploy script", "needs a database"),
        (
            "handler list --handlers nowhere",
            "HOURHAND_HANDLERS_FROM=store",
        ),
        ("deploy nowhere", "nowhere: cannot read it"),
        ("deploy handlers", "expected 1 to"),
        ("deploy manifest", "timeot"),
        ("deploy one --within 0", "above 0"),
        (
            "deploy one --sign one/kept.wasm",
            "--sign: expected an Ed25519",
        ),
        ("deploy --candidate list", "before its options"),
        ("deploy one --url http://127.0.0.1:1", "HOURHAND_TOKEN"),
        (
            "deploy one --url http://127.0.0.1:1 --namespace other",
            "--namespace: ",
        ),
        (
            "deploy one --url http://ada:hush@127.0.0.1:1",
            "http://***@127.0.0.1:1",
        ),
        (
            "token add ci --role deploy --queues a",
            "leave out --kinds and --queues",
        ),
        (
            "token add ci --role read,deploy --kinds a",
            "leave out --kinds and --queues",
        ),
    ] {
        run(line, 2, &[words]);
    }
    let mut forgotten = here.command(&["deploy", "one"]);
    forgotten
        .env_remove("HOURHAND_STORE")
        .env("HOURHAND_TOKEN", "unused");
    ends(
        here.spawn_logged(forgotten, |_| ()),
        5,
        &["no such file", "only with --url"],
    );
    assert!(!file.path().exists());

    run(
        "deploy module",
        2,
        &[
            "compiling here",
            "kept.wasm: ",
            "nowhere",
            "no switch was made",
        ],
    );
    run("deploy rollback", 3, &["there is no release yet"]);
    run("doctor", 0, &["files of a deploy, but no release"]);
    run(
        "deploy one",
        0,
        &[
            "added: kept, old\nrelease 1 is current\n",
            "warning: no live runner",
        ],
    );
    assert!(
        !run(
            "deploy one",
            0,
            &["nothing has changed\nrelease 1 is current\n"]
        )
        .contains("uploading")
    );
    run(
        "deploy two --yes",
        0,
        &["added: new\nchanged: kept\nREMOVED: old\nrelease 2 is current\n"],
    );
    run("deploy rollback --to 7", 3, &["expected one of 1, 2"]);
    run(
        "deploy rollback",
        0,
        &["added: old\nchanged: kept\nREMOVED: new\nrelease 3 is current\n"],
    );
    run(
        "deploy list",
        0,
        &[
            "3        current",
            "rollback to release 1",
            "2        rolled back",
            "old ",
        ],
    );
    write_set(&here, "next", &[("kept.wasm", &version("2"))]);
    run(
        "deploy next --candidate",
        0,
        &["candidates: kept\nrelease 4 is current\n"],
    );
    assert!(
        !run(
            "deploy rollback",
            0,
            &["candidates ended: kept\nrelease 5 is current\n"]
        )
        .contains("changed")
    );
    run("handler pin kept --handlers-from store", 0, &[]);
    run(
        "deploy two --yes",
        0,
        &[
            "REMOVED: old\nheld by a pin: kept\n",
            "warning: a pin holds back this version of kept",
        ],
    );

    let key = here.dir.path().join("key.pem");
    let public = here.ok(&["deploy", "key", "key.pem"]);
    let private = fs::read_to_string(&key).expect("a key");
    assert_eq!(
        fs::metadata(&key).expect("a file").permissions().mode() & 0o777,
        0o600
    );
    run("deploy key key.pem", 4, &["key.pem exists"]);
    assert_eq!(fs::read_to_string(&key).expect("a key"), private);
    let mistaken = here.run(&["deploy", "one", "--sign", &private]);
    let secret = private.lines().nth(1).expect("a line of base64");
    assert!(
        mistaken.status.code() == Some(2) && !text(&mistaken.stderr).contains(secret),
        "{mistaken:?}"
    );
    fs::write(
        here.dir.path().join("hourhand.toml"),
        format!("deploy_keys = ['{}']", public.trim()),
    )
    .expect("a file");
    run("deploy one", 2, &["has no signature"]);
    let shown = here.on_terminal(&["deploy", "one", "--yes", "--sign", "key.pem"]);
    assert!(
        shown.contains("release 8 is current") && !shown.contains(" in all\r\n"),
        "{shown}"
    );

    here.settings("");
    let (manifest, hook) = (
        b"[allow]\nsql = { shop = 'read' }",
        b"[webhook]\nrequire_outcome = false\nurl = 'http://127.0.0.1:1/'\nsecret = 'key'",
    );
    let schedule =
        |name: &str| format!("[{name}]\ncron = '{}'\nkind = 'close'\n", yearly()).into_bytes();
    let both: [(&str, &[u8]); 4] = [
        ("close.sql", b"select 1;"),
        ("close.toml", manifest),
        ("hook.toml", hook),
        ("old.wasm", &version("1")),
    ];
    let (first, second) = (schedule("first"), schedule("second"));
    write_set(
        &here,
        "one",
        &[
            &both[..],
            &[("old.toml", b"timeout = '1s'"), ("schedules.toml", &first)],
        ]
        .concat(),
    );
    write_set(
        &here,
        "two",
        &[&both[..], &[("schedules.toml", &second)]].concat(),
    );
    run(
        "deploy one --yes",
        0,
        &["this machine: hook.toml: webhook.url: 127.0.0.1 is not public"],
    );
    run(
        "deploy two --yes",
        0,
        &[
            "manifests REMOVED: old\n",
            "schedules added: second\nschedules REMOVED: first\n",
        ],
    );
    run("deploy script --candidate", 0, &["candidates: close\n"]);
}

#[test]
fn a_rollback_from_a_release_is_safe_to_repeat() {
    let file = SqliteFile::new();
    let here = Hourhand::new(&file.url(), &[]);
    for name in ["one", "two", "three"] {
        write_set(&here, name, &[("shop.wasm", &version(name))]);
        here.ok(&["deploy", name]);
    }
    let roll_back =
        || here.spawn_logged(here.command(&["deploy", "rollback", "--from", "3"]), |_| ());
    ends(roll_back(), 0, &["release 4 is current"]);
    let listed = here.json(&["deploy", "list"]);
    ends(
        roll_back(),
        4,
        &["the current release is 4 (rollback to release 2), not 3"],
    );
    assert_eq!(here.json(&["deploy", "list"]), listed);

    // A second person reacts to the same alert.
    let bare = here.spawn_logged(here.command(&["deploy", "rollback"]), |_| ());
    ends(bare, 4, &["nothing was done", "add --from 4"]);
    assert_eq!(here.json(&["deploy", "list"]), listed);

    here.ok(&["deploy", "rollback", "--from", "4"]);
    assert_eq!(
        here.json(&["deploy", "list"])["items"][0]["what"],
        "rollback to release 1"
    );
}

#[test]
fn over_http_only_the_role_deploys_and_outages_are_bridged() {
    let mut store = StoreKind::Redis.start_durable();
    let here = Hourhand::patient(&store.url(), &[]);
    let (runner, local) = store_runner(&here, "only");
    let api = local.with_token(&here, "ci", &["--role", "deploy"]);
    let start = |command: Command| here.spawn_logged(command, |_| ());
    let json = |api: &ApiClient, args: &[&str]| -> Value {
        let output = over_http(&here, api, &[args, &["--json"]].concat())
            .output()
            .expect("run the binary");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
    };

    // The right is checked before the body is read: this one never comes.
    let others = local.with_token(
        &here,
        "others",
        &["--role", "admin,enqueue,cancel,result,read"],
    );
    let head = [
        ("Content-Type", "application/json"),
        ("Content-Length", "100000000"),
    ];
    assert_eq!(
        others
            .send("POST", "/v1/deploys/1/parts", &head, None)
            .status,
        403
    );
    for (path, operations) in local.get("/openapi.json").json()["paths"]
        .as_object()
        .expect("paths")
    {
        for (method, operation) in operations.as_object().expect("operations") {
            let is_refused = |api: &ApiClient| {
                api.send(
                    &method.to_uppercase(),
                    &path.replace(['{', '}'], ""),
                    &[],
                    None,
                )
                .status
                    == 403
            };
            let is_of_deploy = operation["x-role"] == "deploy";
            let is_open = is_of_deploy
                || [
                    "/v1/releases",
                    "/v1/canaries",
                    "/v1/canaries/{kind}/abort",
                    "/openapi.json",
                ]
                .contains(&path.as_str())
                || operation.get("security").is_none();
            assert_eq!(is_refused(&api), !is_open, "{method} {path}");
            assert!(
                !is_of_deploy || (is_refused(&local) && is_refused(&others)),
                "{method} {path}"
            );
        }
    }
    let bound = local.with_token(&here, "bound", &["--role", "admin", "--queues", "a"]);
    assert_eq!(
        [&local, &bound].map(|api| api.get("/v1/releases").status),
        [200, 403]
    );

    // Redis is killed during an upload.
    let (links, proxied) = behind_proxy(&api);
    let stable = module(&guests::echo(), "1", 800_000);
    write_set(&here, "one", &[("shop.wasm", &stable)]);
    let deploy = held_upload(&here, links.proxy(0), over_http(&here, &proxied, &["one"]));
    store.begin_outage();
    links.proxy(0).hold(false, false);
    prints(&deploy, "waiting: ");
    store.end_outage();
    ends(deploy, 0, &["release 1 serves on 1 runner"]);

    // Every other answer is lost. A plain deploy finishes a candidate.
    links.proxy(0).lose_every(2);
    write_set(&here, "two", &[("shop.wasm", &version("2"))]);
    let made = json(&proxied, &["two", "--candidate"]);
    assert_eq!(
        (&made["release"], &made["changes"]["candidates"]),
        (&json!(2), &json!(["shop"])),
        "{made}"
    );
    let listed = json(&api, &["list"]);
    assert_eq!(listed, here.json(&["deploy", "list"]));
    let candidate = listed["items"][0]["modules"][0]["candidate"]
        .as_str()
        .expect("a candidate");
    assert!(
        candidate.starts_with(&sha256_of(&version("2"))[..12])
            && listed["items"][0]["by"] == "http:ci"
    );
    let changes = json(&api, &["two"])["changes"].take();
    assert_eq!(
        [&changes["changed"], &changes["candidates_ended"]],
        [&json!(["shop"]), &json!(["shop"])],
        "{changes}"
    );

    // A rollback gets no answer to its steps, and is interrupted after they have made the switch.
    links.proxy(0).lose_every(0);
    links.proxy(0).filter_requests(|piece| {
        if text(piece).contains("/advance") {
            RequestAction::LoseReply
        } else {
            RequestAction::Forward
        }
    });
    let rollback = start(over_http(
        &here,
        &proxied,
        &["rollback", "--from", "3", "--to", "1"],
    ));
    prints(&runner, "release serves release=4");
    rollback.signal(libc::SIGINT);
    ends(
        rollback,
        1,
        &[
            "interrupted",
            "release 4 is current, but not every live runner is known to serve it",
            "rollback --to 4",
        ],
    );
    here.ok(&["enqueue", "shop", "--id", "back"]);
    assert_eq!(
        here.job_in("back", "completed")["handler"],
        sha256_of(&stable)[..12]
    );

    runner.signal(libc::SIGSTOP);
    let late = start(here.command(&["deploy", "two", "--within", "1s"]));
    ends(
        late,
        1,
        &["not done within 1s: still ", "no switch was made"],
    );
    assert_eq!(here.json(&["deploy", "list"])["pending"], Value::Null);
}
