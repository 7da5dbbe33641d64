//! Messages name the real cause.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::fake_redis::{FakeRedis, RedisCommand};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn a_renamed_command_is_not_blamed_on_the_version_of_redis() {
    // The harness runs the doctor on its own store, so that one has all commands.
    let intact = RedisServer::start();
    let here = Hourhand::new(&intact.url(), &[]);

    // The second one is called only inside scripts.
    for command in ["EVALSHA", "ZADD"] {
        let server = RedisServer::start_with(&["--rename-command", command, "hidden"]);
        let output = here.run(&["enqueue", "k", "--store", &server.url()]);

        check(&output, 1, "`rename-command`");
        assert!(!text(&output.stderr).contains(" 7.0"), "{output:?}");
    }
}

#[test]
fn a_flushed_database_is_named_among_the_causes_of_lost_data() {
    let server = RedisServer::start();
    let here = Hourhand::patient(&server.url(), &[]);
    let _runner = here.runner(&[]);

    server.ask(&["FLUSHDB"]);
    eventually("the loss is a problem", || {
        here.ok(&["stats"]).contains("FLUSHDB").then_some(())
    });
}

#[test]
fn the_doctor_finds_no_fault_in_a_schedule_that_a_scan_returns_twice() {
    fn repeat_schedules(words: RedisCommand) -> RedisCommand {
        const TWICE: &str = "local all = redis.call('HGETALL', KEYS[1]) return { '0', { all[1], all[2], all[1], all[2] } }";

        if words[0] != b"HSCAN" || !words[1].ends_with(b":all") {
            return words;
        }
        vec!["EVAL".into(), TWICE.into(), "1".into(), words[1].clone()]
    }

    let server = RedisServer::start();
    let repeating = FakeRedis::rewriting(server.port(), repeat_schedules);
    let here = Hourhand::new(&server.url(), &[]);
    here.ok(&["cron", "add", "nightly", "@daily", "report"]);

    let found = here.run(&["doctor", "--json", "--store", &repeating.url()]);
    assert!(text(&found.stdout).contains("items"), "{found:?}");
    assert!(!text(&found.stdout).contains("bad-schedule"), "{found:?}");
}

#[test]
fn an_id_or_a_step_cannot_reverse_the_text_in_a_pipe() {
    const REVERSING: &str = "a\u{202e}b";
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["saga"]);
    let _runner = here.runner(&[]);

    let payload = format!(r#"[{{"step": "{REVERSING}", "log": "hello"}}]"#);
    here.ok(&["enqueue", "saga", &payload, "--id", REVERSING]);
    here.job_in(REVERSING, "completed");

    for verb in ["show", "logs"] {
        let printed = here.ok(&["job", verb, REVERSING]);
        assert!(
            printed.contains("a\\u{202e}b") && !printed.contains(REVERSING),
            "{printed}"
        );
    }
}
