//! The restrictions of managed services, each on a stand-in: a real server behind a proxy, an ACL or a certificate.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use crate::stores::tls::certificates_for;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::sources;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::fake_redis::{FakeRedis, RedisCommand};
use hourhand_harness::servers::redis_server::{RedisServer, free_port};

/// A server that is no node of a cluster, also with `HOURHAND_TEST_CLUSTER`.
fn single(args: &[&str]) -> RedisServer {
    RedisServer::start_with(&[&["--cluster-enabled", "no"], args].concat())
}

fn cluster_of_one(args: &[&str]) -> RedisServer {
    let node = RedisServer::start_with(
        &[&["--cluster-enabled", "yes", "--cluster-port", ""], args].concat(),
    );
    node.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    // A node that has met no other one doesn't know its address.
    node.ask(&["CONFIG", "SET", "cluster-announce-ip", "127.0.0.1"]);
    node.wait_for_slots();
    node
}

/// A command that the server answers with this error.
fn error(text: &str) -> RedisCommand {
    ["EVAL", "return redis.error_reply(ARGV[1])", "0", text]
        .map(Vec::from)
        .to_vec()
}

/// The limits that ElastiCache Serverless documents. The texts of its errors are not documented.
fn serverless(words: RedisCommand) -> RedisCommand {
    match &*words[0] {
        _ if words.len() > 3_999 => error("ERR too many words"),
        b"EVAL" | b"EVALSHA" if words[2] == b"0" => error("ERR a script needs a key"),
        b"CONFIG" | b"WAIT" | b"SLOWLOG" => error("ERR unknown command"),
        _ => words,
    }
}

/// The doctor's findings of one check.
fn findings(output: &Output, check: &str) -> Vec<Value> {
    let found: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {output:?}"));
    found["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter(|item| item["check"] == check)
        .cloned()
        .collect()
}

#[test]
fn the_largest_calls_and_the_doctor_work_within_the_limits_of_a_serverless_cache() {
    const KINDS: usize = 600;
    let node = cluster_of_one(&[]);
    let service = FakeRedis::rewriting(node.port(), serverless);
    node.ask(&[
        "CONFIG",
        "SET",
        "cluster-announce-port",
        &service.port().to_string(),
    ]);
    let here = Hourhand::patient(
        &format!("redis+cluster://127.0.0.1:{}", service.port()),
        &["reach"],
    );
    here.ok(&["doctor", "--smoke"]);

    here.manifest(
        "reach",
        "[allow]\nenqueue = { kinds = ['child'], jobs = 2000 }",
    );
    let mut runner = here.runner(&[]);
    let steps = json!([
        {"do": "enqueue", "kind": "child", "times": 1_998},
        {"do": "enqueue", "kind": "child", "id": "empty", "text": ""},
        {"do": "enqueue", "kind": "child", "id": "odd", "text": "\0é\r\n"},
    ]);
    here.ok(&[
        "enqueue",
        "reach",
        &json!({"strict": true, "steps": steps}).to_string(),
        "--id",
        "parent",
    ]);
    here.job_in("parent", "completed");
    here.counts("child", "the children wait", |queue| {
        queue["ready"] == 2_000
    });
    assert_eq!(here.job("odd")["payload"], "\0é\r\n");
    assert!(runner.stop().success());
    here.ok(&["queue", "purge", "child", "--yes"]);

    // Each kind of a queue has keys of its own.
    let lines =
        (0..KINDS).map(|n| format!("{}\n", json!({"kind": format!("k{n}"), "queue": "wide"})));
    here.enqueue_ndjson(lines.collect::<String>());
    here.ok(&["queue", "pause", "wide"]);
    here.ok(&["queue", "resume", "wide"]);
    here.counts("wide", "all wait", |queue| {
        queue["ready"] == KINDS && queue["paused"] == false
    });
    here.ok(&["queue", "purge", "wide", "--yes"]);
    here.counts("wide", "none is left", |queue| queue["ready"] == 0);

    let waiting = |args: &[&str]| {
        here.command(args)
            .env("HOURHAND_WAIT_REPLICAS", "1")
            .output()
            .expect("it ran")
    };
    check(&waiting(&["enqueue", "k0"]), 1, "set wait_replicas to 0");
    let found = findings(&waiting(&["doctor", "--json"]), "replication");
    assert!(
        found
            .iter()
            .any(|finding| finding["fix"] == "set wait_replicas to 0"),
        "{found:?}"
    );
}

#[test]
fn a_job_whose_writes_are_too_large_for_the_server_is_a_dead_letter_that_names_the_cause() {
    let redis = single(&[]);
    let service = FakeRedis::rewriting(redis.port(), |words| {
        match words.iter().map(Vec::len).sum() {
            ..200_000_usize => words,
            _ => error("ERR max request size exceeded"),
        }
    });
    let here = Hourhand::patient(&service.url(), &["reach"]);
    here.manifest("reach", "[allow]\nenqueue = ['child']");
    let _runner = here.runner(&[]);
    let steps =
        json!([{"do": "enqueue", "kind": "child", "times": 30, "text": "x".repeat(10_000)}]);
    here.ok(&[
        "enqueue",
        "reach",
        &json!({"strict": true, "steps": steps}).to_string(),
        "--id",
        "parent",
    ]);
    let dead = here.job_in("parent", "dead");
    assert!(
        dead["error"]["message"]
            .to_string()
            .contains("accepts no call of this size"),
        "{dead:#}"
    );
}

#[test]
fn a_second_database_number_is_refused_where_it_leads_to_the_same_jobs() {
    let redis = single(&[]);
    let service = FakeRedis::rewriting(redis.port(), |words| match &*words[0] {
        b"SELECT" => vec![b"SELECT".to_vec(), b"0".to_vec()],
        _ => words,
    });
    let url = |number: u8| format!("redis://127.0.0.1:{}/{number}", service.port());
    let here = Hourhand::patient(&url(1), &["echo"]);
    here.ok(&["stats", "--store", &url(3)]);
    assert_eq!(
        redis.ask(&["DBSIZE"]),
        redis::Value::Int(0),
        "reading takes no number"
    );
    here.ok(&["enqueue", "echo", "--id", "mine", "--delay", "1h"]);
    for other in [0, 2] {
        check(
            &here.run(&["job", "list", "--store", &url(other)]),
            1,
            "belongs to database 1",
        );
    }
    let refused = here.run(&["run", "--until-idle", "--store", &url(2)]);
    check(&refused, 1, "`redis-cli HDEL 'hourhand:{0}:meta' database`");

    // A test that fails, or that needs memory, lets no other number take over.
    redis.ask(&[
        "ACL", "SETUSER", "plain", "on", ">pw", "~*", "&*", "+@all", "-select",
    ]);
    here.ok(&[
        "enqueue",
        "echo",
        "--store",
        &format!("redis://plain:pw@127.0.0.1:{}", service.port()),
    ]);
    redis.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    check(
        &here.run(&["run", "--until-idle", "--store", &url(2)]),
        1,
        "belongs to database 1",
    );
    redis.ask(&[
        "CONFIG",
        "SET",
        "maxmemory",
        "0",
        "min-replicas-to-write",
        "1",
    ]);
    assert!(
        !here
            .run(&["job", "list", "--store", &url(2)])
            .status
            .success()
    );
    redis.ask(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    here.ok(&["job", "show", "mine"]);

    // The ways on that the error names. A runner takes a number too.
    here.ok(&[
        "enqueue",
        "echo",
        "--store",
        &url(2),
        "--namespace",
        "staging",
    ]);
    redis.ask(&["HDEL", "hourhand:{0}:meta", "database"]);
    here.ok(&["job", "show", "mine", "--store", &url(0)]);
    assert!(here.runner(&[]).stop().success());
    check(
        &here.run(&["job", "show", "mine", "--store", &url(0)]),
        1,
        "belongs to database 1",
    );
}

#[test]
fn data_that_was_moved_or_copied_to_another_database_number_is_used_there() {
    let redis = single(&[]);
    let url = |number: u8| format!("redis://127.0.0.1:{}/{number}", redis.port());
    let here = Hourhand::patient(&url(0), &[]);
    here.ok(&["enqueue", "k", "--id", "old", "--delay", "1h"]);
    let keys: Vec<String> = redis::from_redis_value(redis.ask(&["KEYS", "*"])).expect("keys");
    for key in &keys {
        redis.ask(&["COPY", key, key, "DB", "1"]);
    }
    here.ok(&["job", "show", "old", "--store", &url(1)]);
    redis.ask(&[
        "ACL", "SETUSER", "reader", "on", ">pw", "~*", "&*", "+@all", "-@write",
    ]);
    here.ok(&[
        "job",
        "show",
        "old",
        "--store",
        &url(1).replace("://", "://reader:pw@"),
    ]);
    redis.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    here.ok(&["job", "show", "old", "--store", &url(1)]);
    redis.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    redis.ask(&["SWAPDB", "0", "2"]);
    here.ok(&["enqueue", "k", "--store", &url(2)]);
    let stored = redis::Client::open(url(2)).and_then(|mut client| {
        redis::Cmd::hget("hourhand:{0}:meta", "database").query(&mut client)
    });
    assert_eq!(stored, Ok(2));
    here.ok(&["job", "show", "old", "--store", &url(2)]);
}

#[test]
fn a_node_that_is_announced_by_its_ip_address_may_have_the_certificate_of_the_url() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).display().to_string();
    certificates_for(dir.path(), "DNS:other.invalid");
    let other = [at("other.pem"), at("other.key")];
    std::fs::rename(at("redis.pem"), &other[0]).expect("renamed");
    std::fs::rename(at("redis.key"), &other[1]).expect("renamed");
    let other_authority = std::fs::read(at("ca.pem")).expect("an authority");
    certificates_for(dir.path(), "DNS:localhost");
    let both = [
        other_authority,
        std::fs::read(at("ca.pem")).expect("an authority"),
    ]
    .concat();
    std::fs::write(at("ca.pem"), both).expect("written");

    let tls = |[cert, key]: &[String; 2], port: u16| {
        let files = [
            "--tls-cert-file",
            cert,
            "--tls-key-file",
            key,
            "--tls-ca-cert-file",
            &at("ca.pem"),
        ];
        let rest = [
            "--tls-port",
            &port.to_string(),
            "--tls-auth-clients",
            "no",
            "--tls-cluster",
            "yes",
        ];
        files
            .iter()
            .chain(&rest)
            .map(|word| (*word).to_owned())
            .collect::<Vec<_>>()
    };
    let port = free_port();
    let args = tls(&[at("redis.pem"), at("redis.key")], port);
    let node = cluster_of_one(&args.iter().map(String::as_str).collect::<Vec<_>>());
    let here = Hourhand::patient(&format!("rediss+cluster://localhost:{port}"), &["echo"]);
    let trusting = |args: &[&str]| {
        here.command(args)
            .env("SSL_CERT_FILE", at("ca.pem"))
            .output()
            .expect("it ran")
    };
    let mut runner = here.runner_with(&[], &[("SSL_CERT_FILE", &at("ca.pem"))]);
    check(&trusting(&["enqueue", "echo", "1", "--wait"]), 0, "");
    hourhand_harness::waiting::eventually("the runner subscribes to wake-ups", || {
        (node.ask(&["PUBSUB", "CHANNELS"]) != redis::Value::Array(Vec::new())).then_some(())
    });
    assert!(runner.stop().success());
    let plain = trusting(&["stats", "--store", &format!("rediss://localhost:{port}")]);
    check(&plain, 1, "with rediss+cluster instead of rediss");

    // The announced node has a trusted certificate for a name that the URL doesn't give.
    let port = free_port();
    let _stranger = single(
        &tls(&other, port)
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>(),
    );
    node.ask(&[
        "CONFIG",
        "SET",
        "cluster-announce-tls-port",
        &port.to_string(),
    ]);
    check(
        &trusting(&["stats"]),
        5,
        "certificate not valid for name \"localhost\"",
    );
}

#[test]
fn a_server_that_denies_config_gets_only_advice_that_can_be_followed() {
    let redis = single(&["--appendonly", "yes"]);
    redis.ask(&[
        "ACL", "SETUSER", "tenant", "on", ">pw", "~*", "&*", "+@all", "-config", "-acl", "-slowlog",
    ]);
    let here = Hourhand::patient(
        &format!("redis://tenant:pw@127.0.0.1:{}", redis.port()),
        &[],
    );
    let output = here.run(&["doctor", "--json"]);
    assert_eq!(
        (
            findings(&output, "access"),
            findings(&output, "persistence")
        ),
        (vec![], vec![])
    );
    assert_eq!(here.json(&["doctor"])["server"]["settings"], "hidden");
    redis.ask(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    let advice = text(&here.run(&["doctor"]).stdout);
    assert!(
        advice.contains("in the settings of the service") && !advice.contains("redis-cli CONFIG"),
        "{advice}"
    );
}

/// The words in capitals that stand alone between these quotes.
fn quoted(code: &str, quote: char) -> impl Iterator<Item = String> {
    let is_word =
        |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_uppercase());
    code.split(quote).filter(is_word).map(str::to_lowercase)
}

fn words_of_scripts(directory: &Path, words: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => words_of_scripts(&path, words),
            false => words.extend(quoted(
                &std::fs::read_to_string(&path).expect("a script"),
                '\'',
            )),
        }
    }
}

/// A command counts as used wherever its name is quoted, also in a variable or a condition.
#[test]
fn the_doctor_checks_the_permission_for_exactly_the_commands_that_the_store_uses() {
    // The handshake, scripts themselves, facts that the doctor can do without, the clean-up of `hourhand bench`, and
    // an error code.
    const OTHERS: &str = "auth client cluster select ping exists eval evalsha acl config dbsize info slowlog unlink readonly";
    let mut used = BTreeSet::new();
    words_of_scripts(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../lua"),
        &mut used,
    );
    for (name, code) in sources::all() {
        if name.starts_with("redis/") && !name.ends_with("/permissions.rs") {
            used.extend(quoted(
                code.split("#[cfg(test)]\nmod ").next().unwrap_or_default(),
                '"',
            ));
        }
    }
    // The client library sends this one.
    used.insert("subscribe".to_owned());
    let redis = single(&[]);
    let commands: Vec<String> =
        redis::from_redis_value(redis.ask(&["COMMAND", "LIST"])).expect("names");
    used.retain(|word| commands.contains(word) && !OTHERS.split(' ').any(|other| other == word));

    let here = Hourhand::patient(&format!("redis://127.0.0.1:{}", redis.port()), &[]);
    let url = format!("redis://few:pw@127.0.0.1:{}", redis.port());
    let mut asked = BTreeSet::new();
    // A user without any command on keys gets one finding about those alone.
    for one in ["+get", "+set"] {
        redis.ask(&[
            "ACL", "SETUSER", "few", "reset", "on", ">pw", "~*", "&*", "+eval", "+evalsha",
            "+info", one,
        ]);
        let mut doctor = here.command(&["doctor", "--json", "--store", &url]);
        let output = doctor
            .env("HOURHAND_WAIT_REPLICAS", "1")
            .output()
            .expect("it ran");
        for finding in findings(&output, "access") {
            let fix = finding["fix"].as_str().expect("a fix").split(' ');
            asked.extend(
                fix.filter_map(|word| word.strip_prefix('+'))
                    .map(str::to_owned),
            );
        }
    }
    let differing: Vec<_> = used.symmetric_difference(&asked).collect();
    assert!(
        differing.is_empty(),
        "correct the lists in maintain/examine/permissions.rs: {differing:?}"
    );
}
