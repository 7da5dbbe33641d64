//! Secrets and the store's password change under a runner. `outbox/rotation.rs` does the same for databases.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;

use hourhand_harness::api::api_of_unready;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::output::text;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::servers::sentinel::SentinelGroup;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const KEYS: [&str; 2] = ["the key of last year", "the key of this year"];

/// Waits until the runner has taken this many new values of a setting.
#[track_caller]
pub(crate) fn takes(runner: &Runner, setting: &str, times: usize) {
    let is_it = |line: &&str| line.contains("new value in use") && line.contains(setting);
    eventually(setting, || {
        (runner.log().lines().filter(is_it).count() >= times).then_some(())
    });
}

/// Waits until the problem `secrets` has this text, or with `None` until it is over.
#[track_caller]
pub(crate) fn reports(here: &Hourhand, part: Option<&str>) {
    eventually(&format!("the problem has {part:?}"), || {
        let stats = here.json(&["stats"]);
        let problem = stats["problems"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["name"] == "secrets");
        match part {
            Some(part) => problem?.to_string().contains(part).then_some(()),
            None => problem.is_none().then_some(()),
        }
    });
}

/// Replaces both files at once, as Kubernetes does.
fn mount(dir: &Path, key: &str, token: &str) {
    let version = dir.join(format!("..{token}"));
    fs::create_dir(&version).unwrap();
    fs::write(
        version.join("key"),
        format!("whsec_{}\n", BASE64_STANDARD.encode(key)),
    )
    .unwrap();
    fs::write(version.join("token"), token).unwrap();
    symlink(version, dir.join("..next")).unwrap();
    fs::rename(dir.join("..next"), dir.join("..data")).unwrap();
}

fn signature(seen: &ReceivedRequest, key: &str) -> String {
    let [id, time] = ["webhook-id", "webhook-timestamp"].map(|name| seen.header(name).unwrap());
    let signed = format!("{id}.{time}.{}", text(&seen.body));
    let mac = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
        signed.as_bytes(),
    );
    format!("v1,{}", BASE64_STANDARD.encode(mac))
}

#[test]
fn handlers_of_a_directory_get_new_secrets_and_no_bad_ones() {
    secrets_rotate(StoreKind::Sqlite, "directory");
}

#[test]
fn handlers_of_a_release_get_new_secrets_and_no_bad_ones() {
    secrets_rotate(StoreKind::Redis, "store");
}

fn secrets_rotate(store: StoreKind, handlers_from: &str) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let web = MockHttpServer::start(|_| {
        MockReply::Plain(400, Vec::new(), b"first-token second-token".to_vec())
    });
    let (dir, url) = (here.dir.path(), web.url(""));
    let configure = |names: &[&str]| {
        let line = |name| format!("{name} = {{ file = '{}/..data/{name}' }}\n", dir.display());
        let secrets: String = names.iter().map(line).collect();
        fs::write(
            dir.join("hourhand.toml"),
            format!("ceiling.private = ['127.0.0.0/8']\n[secrets]\n{secrets}"),
        )
        .unwrap();
    };
    let sends = |id: &str, key: &str, token: &str| {
        here.ok(&["enqueue", "hook", "1", "--id", id]);
        let job = here.job_in(id, "dead");
        let seen = web.requests().pop().unwrap();
        assert_eq!(seen.header("x-token"), Some(token), "{id}");
        assert_eq!(
            seen.header("webhook-signature"),
            Some(&*signature(&seen, key)),
            "{id}"
        );
        job["error"].to_string()
    };
    let grant = format!("allow.secrets.token = {{ to = '{url}', header = 'x-token' }}");
    here.manifest(
        "hook",
        &format!("{grant}\n[webhook]\nrequire_outcome = false\nurl = '{url}'\nsecret = 'key'"),
    );
    mount(dir, KEYS[0], "first-token");
    configure(&["key"]);
    if handlers_from == "store" {
        here.ok(&["deploy", "handlers"]);
    }
    let runner = here.spawn_logged(
        here.command(&["run", "--handlers-from", handlers_from]),
        |_| (),
    );
    runner.logs("the runner serves");
    configure(&["key", "token"]);
    runner.signal(libc::SIGHUP);
    sends("added", KEYS[0], "first-token");

    mount(dir, KEYS[1], "second-token");
    takes(&runner, "secrets.key", 1);
    let error = sends("swapped", KEYS[1], "second-token");
    assert!(error.contains("(secret token) (secret token)"), "{error}");

    configure(&["token"]);
    runner.signal(libc::SIGHUP);
    runner.logs("the settings are invalid: nothing was changed");
    mount(dir, "short", "third-token");
    reports(&here, Some("a shorter key"));
    let mut half = File::create(dir.join("..data/token")).unwrap();
    runner.logs("it is empty");
    half.write_all(b"fourth").unwrap();
    runner.logs("still open for writing");
    sends("kept", KEYS[1], "third-token");

    mount(dir, KEYS[1], "fourth-token");
    takes(&runner, "secrets.token", 4);
    reports(&here, None);
    sends("repaired", KEYS[1], "fourth-token");
}

#[test]
fn pipes_are_read_only_at_the_start() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let [key, url, file] = ["key", "url", "hourhand.toml"].map(|name| here.dir.path().join(name));
    let settings = format!("secrets.key.file = {key:?}\ndatabases.shop.url.file = {url:?}\n");
    fs::write(&file, &settings).unwrap();
    for pipe in [key.clone(), url] {
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        std::thread::spawn(move || fs::write(pipe, "sqlite:shop.db"));
    }
    let runner = here.runner(&[]);
    fs::write(
        &file,
        format!("{settings}databases.shop.connections = 2\nsecrets.late.file = {key:?}"),
    )
    .unwrap();
    runner.signal(libc::SIGHUP);
    takes(&runner, "databases.shop", 1);
    reports(&here, Some("secrets.late: expected a regular file"));

    let refused = here
        .command(&["stats", "--store", "@/dev/null"])
        .output()
        .unwrap();
    assert!(
        text(&refused.stderr).contains("expected a regular file"),
        "{refused:?}"
    );
}

#[test]
fn the_login_of_a_server_rotates() {
    let redis = RedisServer::start();
    login_rotates(&redis.url(), "", &[redis.port()]);
}

#[test]
fn a_dashboard_without_a_runner_reads_the_new_password() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    let change_to = |password: &str| {
        redis.ask(&[
            "ACL",
            "SETUSER",
            "blue",
            "reset",
            "on",
            &format!(">{password}"),
            "~*",
            "&*",
            "+@all",
        ]);
        let url = redis.url().replace("://", &format!("://blue:{password}@"));
        fs::write(here.dir.path().join("url"), url).unwrap();
        redis.ask(&["CLIENT", "KILL", "USER", "blue"]);
    };
    change_to("first");
    let command = here.command(&[
        "dashboard",
        "--store",
        "@url",
        "--http",
        "127.0.0.1:0",
        "--log",
        "info",
    ]);
    let dashboard = here.spawn_logged(command, |_| ());
    let api = api_of_unready(&dashboard, &here);
    change_to("second");
    here.ok(&["enqueue", "echo", "1", "--id", "afterwards"]);
    eventually("the job is listed", || {
        api.get("/v1/jobs")
            .text
            .contains("afterwards")
            .then_some(())
    });
}

#[test]
fn the_logins_of_a_primary_and_its_sentinel_rotate() {
    let redis = SentinelGroup::start(0);
    let ports = [redis.servers[0].port(), redis.sentinel_port()];
    login_rotates(
        &redis.url(None),
        "?sentinel_user=USER&sentinel_password=USER-hushword-guide",
        &ports,
    );
}

#[test]
fn the_login_of_a_cluster_rotates() {
    let redis = Cluster::start();
    login_rotates(
        &redis.url(),
        "",
        &redis
            .nodes
            .iter()
            .map(RedisServer::port)
            .collect::<Vec<_>>(),
    );
}

/// With a `query`, the last port is that of a sentinel.
fn login_rotates(url: &str, query: &str, ports: &[u16]) {
    let here = Hourhand::patient(url, &["echo"]);
    let on_all = |command: &str| {
        for port in ports {
            let end = if !query.is_empty() && Some(port) == ports.last() {
                "hushword-guide"
            } else {
                "hushword"
            };
            let mut client = redis::Client::open(("127.0.0.1", *port)).unwrap();
            let command = command.replace("hushword", end);
            redis::Cmd::new()
                .arg(Vec::from_iter(command.split(' ')))
                .exec(&mut client)
                .unwrap();
        }
    };
    let file = here.dir.path().join("url");
    let url_of =
        |user| (url.replace("://", "://USER:USER-hushword@") + query).replace("USER", user);
    let runs = |id: &str| {
        here.ok(&["enqueue", "echo", "1", "--id", id]);
        assert_eq!(here.job_in(id, "completed")["attempt"], 1);
    };
    on_all("ACL SETUSER blue on >blue-hushword ~* &* +@all");
    fs::write(&file, url_of("blue")).unwrap();
    let runner = here.runner(&["--store", "@url"]);

    fs::write(&file, url_of("green")).unwrap();
    reports(&here, Some("store: "));
    on_all("CLIENT KILL USER blue");
    runs("the file is ahead of the server");
    on_all("ACL SETUSER green on >green-hushword &* +@all");
    reports(&here, Some("lacks a permission"));
    on_all("CLIENT KILL USER blue");
    runs("the new user has no keys");
    on_all("ACL SETUSER green ~*");
    takes(&runner, "store", 1);
    reports(&here, None);

    // As after a restart of a Redis that hasn't saved its users.
    on_all("CLIENT KILL USER blue");
    on_all("ACL SETUSER green off");
    on_all("CLIENT KILL USER green");
    runs("only the old login works");
    reports(&here, Some("store: "));
    on_all("ACL SETUSER green on");
    reports(&here, None);

    fs::write(&file, "redis://:red-hushword").unwrap();
    reports(&here, Some("expected a whole URL"));
    on_all("ACL DELUSER blue");
    runs("the file is cut short");
    assert!(!runner.log().contains("hushword"), "{}", runner.log());
}
