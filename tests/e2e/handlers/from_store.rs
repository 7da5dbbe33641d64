//! Runners and commands with `handlers_from = "store"`, on machines whose disks have no handlers.

use std::fs;

use hourhand_core::names::Name;
use hourhand_handlers::sha256_of;
use serde_json::{Value, json};

use hourhand_harness::calendar::yearly_at;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::output::text;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;

mod crossings;

const PAYLOAD: &str = r#"{"n":7,"text":"abc"}"#;

on_both_stores! {
    an_empty_disk_serves_rolls_back_promotes_and_replays
    lost_releases_come_back_but_never_over_a_later_deploy
    signatures_and_operator_limits_apply_to_direct_store_writes
}

/// A machine without a handlers directory, with these further settings.
fn machine(store: &TestStore, settings: &str) -> Hourhand {
    let here = Hourhand::patient(&store.url(), &[]);
    fs::remove_dir(here.handlers()).unwrap();
    configure(&here, settings);
    here
}

fn configure(here: &Hourhand, settings: &str) {
    fs::write(
        here.dir.path().join("hourhand.toml"),
        format!("handlers_from = 'store'\n{settings}"),
    )
    .unwrap();
}

/// Makes these files the directory `set`.
fn set(here: &Hourhand, files: &[(&str, &[u8])]) {
    let dir = here.dir.path().join("set");
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir(&dir).unwrap();
    for (name, bytes) in files {
        fs::write(dir.join(name), bytes).unwrap();
    }
}

fn runner(here: &Hourhand, args: &[&str]) -> Runner {
    let runner = here.spawn_logged(here.command(&[&["run"], args].concat()), |_| ());
    logs(&runner, "the runner serves", 1);
    runner
}

#[track_caller]
fn logs(runner: &Runner, line: &str, times: usize) {
    eventually(line, || {
        (runner.log().matches(line).count() >= times).then_some(())
    });
}

#[track_caller]
fn fails(here: &Hourhand, args: &[&str], code: i32, words: &str) {
    let output = here.run(args);
    let said = text(&output.stderr);
    assert!(
        output.status.code() == Some(code) && said.contains(words),
        "{args:?}: {}\n{said}",
        output.status
    );
}

/// The hash of the module on which a new job completes.
#[track_caller]
fn runs_on(here: &Hourhand, kind: &str, id: &str) -> String {
    here.ok(&["enqueue", kind, PAYLOAD, "--id", id]);
    here.job_in(id, "completed")["handler"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// These keys of each item of a list.
#[track_caller]
fn rows(here: &Hourhand, args: &[&str], keys: &[&str]) -> Value {
    let row = |item: &Value| Value::from_iter(keys.iter().map(|key| item.pointer(key).cloned()));
    here.json(args)["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(row)
        .collect()
}

#[track_caller]
fn schedules_become(here: &Hourhand, expected: &Value) {
    let is_so = || rows(here, &["cron", "list"], &["/name", "/cron"]) == *expected;
    eventually(&format!("the schedules are {expected}"), || {
        is_so().then_some(())
    });
}

fn schedules(all: &[(&str, String)]) -> Vec<u8> {
    let table =
        |(name, cron): &(&str, String)| format!("[{name}]\nkind = 'versioned'\ncron = '{cron}'\n");
    all.iter().map(table).collect::<String>().into()
}

fn an_empty_disk_serves_rolls_back_promotes_and_replays(on: StoreKind) {
    let store = on.start();
    let (ci, one, two) = (
        machine(&store, ""),
        machine(&store, ""),
        machine(&store, ""),
    );
    let modules = [
        fs::read(guest("versioned")).unwrap(),
        marked("versioned", "next", 0),
        marked("versioned", "third", 0),
    ];
    let [v1, v2, v3] = modules.each_ref().map(|module| sha256_of(module));
    let old = [("both", yearly_at(1)), ("old", yearly_at(2))];
    let new = [("both", yearly_at(3)), ("new", yearly_at(4))];
    // The result of a job shows whether its replay has this manifest.
    let tells = b"record = 'all'\n[retry]\nattempts = 1\n[allow.env]\nDOES = 'tells'\n";
    set(
        &ci,
        &[
            ("versioned.wasm", &modules[0]),
            ("schedules.toml", &schedules(&old)),
        ],
    );
    ci.ok(&["deploy", "set"]);
    set(
        &ci,
        &[
            ("versioned.wasm", &modules[1]),
            ("versioned.toml", tells),
            ("schedules.toml", &schedules(&new)),
        ],
    );
    ci.ok(&["deploy", "set", "--yes"]);

    let versions = || {
        let keys = ["/sha256", "/serves", "/pinned", "/in_folder", "/before"];
        rows(&one, &["handler", "versions", "versioned"], &keys)
    };
    let listed = || {
        rows(
            &one,
            &["handler", "list"],
            &["/status", "/sha256", "/pin/sha256", "/pin/folder_sha256"],
        )
    };
    assert_eq!(
        versions(),
        json!([
            [v2, true, false, true, false],
            [v1, false, false, false, true]
        ])
    );
    let pinned = one.json(&["handler", "rollback", "versioned"]);
    assert_eq!(
        [&pinned["pin"], &pinned["was"], &pinned["folder_sha256"]],
        [&json!(v1), &json!(null), &json!(v2)]
    );
    assert_eq!(listed(), json!([["active", v1, v1, v2]]));
    fails(
        &one,
        &["handler", "rollback", "versioned"],
        3,
        "no earlier release",
    );
    fails(
        &one,
        &["handler", "pin", "versioned", &v3],
        3,
        "no release has a version",
    );
    fails(
        &one,
        &["handler", "versions", "other"],
        3,
        "served kinds: versioned",
    );
    assert_eq!(
        one.json(&["handler", "rollback", "versioned", "--to", &v2[..12]])["pin"],
        v2
    );
    assert_eq!(one.json(&["handler", "unpin", "versioned"])["was"], v2);
    assert_eq!(listed(), json!([["active", v2, null, null]]));

    one.ok(&["enqueue", "versioned", PAYLOAD, "--id", "recorded"]);
    let mut both = [runner(&one, &[]), runner(&two, &[])];
    assert_eq!(one.job_in("recorded", "dead")["handler"], v2[..12]);
    schedules_become(&one, &json!(new));
    two.ok(&["deploy", "rollback", "--to", "1"]);
    assert_eq!(runs_on(&one, "versioned", "rolled-back"), v1[..12]);
    schedules_become(&one, &json!(old));

    set(&ci, &[("versioned.wasm", &modules[2])]);
    ci.ok(&["deploy", "set", "--candidate"]);
    assert_eq!(
        listed(),
        json!([["candidate", v3, null, null], ["active", v1, null, null]])
    );
    assert_eq!(runs_on(&one, "versioned", "beside-a-candidate"), v1[..12]);
    ci.ok(&["handler", "canary", "versioned", "promote"]);
    assert_eq!(runs_on(&one, "versioned", "promoted"), v3[..12]);
    assert_eq!(versions()[0], json!([v3, true, false, false, false]));
    assert_eq!(
        one.json(&["handler", "rollback", "versioned"])["folder_sha256"],
        v3
    );
    assert!(
        one.ok(&["handler", "unpin", "versioned"])
            .contains(&format!("without a pin, {}", &v3[..12]))
    );
    fails(
        &one,
        &["handler", "canary", "versioned", "restart"],
        0,
        "the canary is forgotten\n",
    );
    for runner in &mut both {
        assert!(runner.stop().success());
        assert!(
            !runner.log().contains("WARN hourhand_engine::schedules"),
            "{}",
            runner.log()
        );
    }
    schedules_become(&one, &json!(old));

    let late = machine(&store, "");
    let replayed = late.json(&["job", "replay", "recorded"]);
    assert_eq!(
        (&replayed["replayed_on"], &replayed["same"]),
        (&json!(v2), &json!(true)),
        "{replayed}"
    );
    let observer = late.spawn_logged(late.command(&["run", "--observe"]), |_| ());
    logs(&observer, "claims no jobs kinds=\"versioned\"", 1);
    // A runner with a directory runs nothing from the store.
    let plain = Hourhand::patient(&store.url(), &[]);
    plain.ok(&["enqueue", "versioned", PAYLOAD, "--id", "last"]);
    plain.ok(&["run", "--until-idle"]);
    assert_eq!(plain.job("last")["state"], "ready");
    fails(
        &plain,
        &["job", "replay", "recorded"],
        3,
        "HOURHAND_HANDLERS_FROM=store",
    );
    late.ok(&["run", "--until-idle"]);
    assert_eq!(late.job("last")["handler"], v3[..12]);
}

fn lost_releases_come_back_but_never_over_a_later_deploy(on: StoreKind) {
    const RESTORED: &str = "store lost releases: they were restored";
    let store = on.start();
    let (in_memory, on_disk) = (machine(&store, ""), machine(&store, ""));
    let module = fs::read(guest("noop")).unwrap();
    let hash = sha256_of(&module);
    let deploy = |timeout: &str| {
        set(
            &on_disk,
            &[
                ("noop.wasm", &module),
                ("noop.toml", format!("timeout = '{timeout}'").as_bytes()),
            ],
        );
        on_disk.ok(&["deploy", "set"]);
    };
    let listed = || {
        rows(
            &in_memory,
            &["handler", "list"],
            &["/status", "/limits/timeout_ms"],
        )
    };
    deploy("1m");
    let mut first = runner(&in_memory, &["--cache-dir", "off"]);
    store.wipe();
    logs(&first, RESTORED, 1);
    assert_eq!(listed(), json!([["active", 60_000]]));

    // Only a piece of a file is lost. A new runner finds that out, and the old one has the file.
    let (bucket, piece) = (Name::new("hourhand.releases").unwrap(), format!("{hash}/0"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // The old one may still be checking all files, and would repair this one first.
    in_memory.freeze(&first);
    assert!(
        runtime
            .block_on(async { store.open().delete_state(&bucket, &piece).await })
            .unwrap()
    );
    let mut second = runner(&on_disk, &["--cache-dir", "cache"]);
    assert!(
        second.log().contains("noop.wasm is missing or damaged"),
        "{}",
        second.log()
    );
    first.signal(libc::SIGCONT);
    logs(&first, RESTORED, 2);
    second.signal(libc::SIGHUP);
    logs(&second, "release serves", 1);
    assert!(first.stop().success());
    assert_eq!(runs_on(&on_disk, "noop", "mended"), hash[..12]);
    assert!(second.stop().success());

    store.wipe();
    let mut third = runner(&on_disk, &["--cache-dir", "cache"]);
    logs(&third, RESTORED, 1);
    assert_eq!(listed(), json!([["active", 60_000]]));
    assert!(third.stop().success());

    store.wipe();
    deploy("2m");
    let mut fourth = runner(&on_disk, &["--cache-dir", "cache"]);
    assert!(
        fourth.stop().success() && !fourth.log().contains(RESTORED),
        "{}",
        fourth.log()
    );
    assert_eq!(listed(), json!([["active", 120_000]]));
    // The copy has dropped the files of the release that was lost: the list, an index, a module and a manifest are left.
    let copy = fs::read_dir(on_disk.dir.path().join("cache/releases"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    assert_eq!(fs::read_dir(copy.path()).unwrap().count(), 4);
}

fn signatures_and_operator_limits_apply_to_direct_store_writes(on: StoreKind) {
    let (store, web) = (
        on.start(),
        MockHttpServer::start(|_| MockReply::status(200)),
    );
    let (writer, guarded) = (machine(&store, ""), machine(&store, ""));
    let key = |file| {
        writer.json(&["deploy", "key", file])["public_key"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let (trusted, _) = (key("trusted.pem"), key("other.pem"));
    let secret = guarded.dir.path().join("secret");
    fs::write(&secret, "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI").unwrap();
    let secrets = format!("[secrets]\nkey = {{ file = '{}' }}\n", secret.display());
    let keys = format!("deploy_keys = ['{trusted}']\n{secrets}");
    configure(&writer, &secrets);
    configure(&guarded, &keys);

    let greedy = format!(
        "record = 'all'\n[allow]\nenv = ['HOME']\nstate = 'hourhand.releases'\ndirs = [{{ host = '{}', guest = '/data' }}]\n",
        guarded.dir.path().display()
    );
    let hook = format!(
        "[retry]\nattempts = 1\n[webhook]\nrequire_outcome = false\nurl = '{}'\nsecret = 'key'\n",
        web.url("/hook")
    );
    // The address of a name is known only at each request.
    let (by_address, hook) = (hook.clone(), hook.replace("127.0.0.1", "localhost"));
    let module = fs::read(guest("noop")).unwrap();
    set(
        &writer,
        &[
            ("noop.wasm", &module),
            ("noop.toml", greedy.as_bytes()),
            ("hook.toml", hook.as_bytes()),
        ],
    );
    let yearly = [("yearly", yearly_at(1))];
    fs::write(
        writer.dir.path().join("set/schedules.toml"),
        schedules(&yearly),
    )
    .unwrap();
    writer.ok(&["deploy", "set"]);
    let mut lax = runner(&writer, &[]);
    runs_on(&writer, "noop", "unsigned");
    schedules_become(&writer, &json!(yearly));
    assert!(lax.stop().success());
    let mut strict = runner(&guarded, &["--name", "strict"]);
    assert!(
        strict.log().contains("has no signature") && strict.log().contains("kinds=\"\""),
        "{}",
        strict.log()
    );
    fails(&guarded, &["handler", "list"], 1, "has no signature");
    fails(
        &guarded,
        &["job", "replay", "unsigned"],
        1,
        "has no signature",
    );
    fails(
        &writer,
        &["deploy", "set", "--sign", "other.pem"],
        1,
        "is signed by another key",
    );
    // A runner that lacks the current release leaves its schedules alone.
    assert_eq!(
        rows(&writer, &["cron", "list"], &["/name", "/cron"]),
        json!(yearly)
    );

    let signed = ["deploy", "set", "--sign", "trusted.pem"];
    fs::write(writer.dir.path().join("set/hook.toml"), by_address).unwrap();
    fails(
        &writer,
        &["handler", "check", "set/hook.toml"],
        2,
        "127.0.0.1 is not public",
    );
    fails(
        &writer,
        &signed,
        1,
        "strict cannot load the release: hook.toml: webhook.url",
    );
    fs::write(writer.dir.path().join("set/hook.toml"), hook).unwrap();
    fails(
        &writer,
        &signed,
        0,
        "warning: runner strict: hook.toml: webhook.url: unless localhost has a public",
    );
    fails(
        &writer,
        &signed,
        0,
        "warning: runner strict: noop.toml: allow.dirs: ",
    );
    runs_on(&guarded, "noop", "signed");
    guarded.ok(&["job", "replay", "signed"]);
    let grants = |here| {
        rows(
            here,
            &["handler", "list"],
            &["/kind", "/grants/env", "/grants/dirs", "/grants/state"],
        )
    };
    assert_eq!(grants(&guarded)[1], json!(["noop", [], [], null]));
    guarded.ok(&["enqueue", "hook", PAYLOAD, "--id", "denied"]);
    assert!(
        guarded
            .job_in("denied", "dead")
            .to_string()
            .contains("denied")
    );
    assert!(web.requests().is_empty() && strict.stop().success());
    configure(
        &guarded,
        &format!("{keys}[ceiling]\nprivate = ['127.0.0.0/8']\n"),
    );
    guarded.ok(&["enqueue", "hook", PAYLOAD, "--id", "allowed"]);
    guarded.ok(&["run", "--until-idle"]);
    assert_eq!(guarded.job("allowed")["state"], "completed");
}

#[test]
fn no_setting_of_the_other_source_is_ignored_and_the_doctor_reads_the_release() {
    let store = StoreKind::Sqlite.start();
    let database = |name: &str| format!("[databases.{name}]\nurl = 'sqlite:shop.db'\n");
    let here = machine(&store, &database("shop"));
    fs::write(here.dir.path().join("shop.db"), "").unwrap();
    set(
        &here,
        &[
            ("close.sql", b"select 1;"),
            ("close.toml", b"[allow]\nsql = { shop = 'read' }"),
        ],
    );
    here.ok(&["deploy", "set"]);
    fails(
        &here,
        &["run", "--until-idle", "--handlers", "set"],
        2,
        "--handlers: expected no setting",
    );
    fails(
        &here,
        &["handler", "list", "--handlers", "set"],
        2,
        "--handlers: expected no setting",
    );
    let packaged = here
        .command(&["run", "--until-idle"])
        .env("HOURHAND_DEFAULT_HANDLERS", "missing")
        .output();
    assert!(text(&packaged.unwrap().stderr).contains("kinds=\"close\""));
    here.ok(&["doctor", "--smoke"]);

    configure(&here, &database("other"));
    let found = here.run(&["doctor"]);
    assert!(
        text(&found.stdout).contains("close.toml of release 1 names this database"),
        "{found:?}"
    );

    let key = here.ok(&["deploy", "key", "key.pem"]);
    let plain = Hourhand::new(&store.url(), &[]);
    let args = ["run", "--until-idle", "--deploy-keys", key.trim()];
    fails(&plain, &args, 2, "--deploy-keys: expected handlers_from");
    plain.ok(&[&args[..], &["--handlers-from", "directory"]].concat());
}
