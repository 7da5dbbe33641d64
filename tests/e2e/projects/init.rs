//! `init` in an existing application, and `dev` in its directory.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::json;

use super::dev::Session;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};

fn shell(here: &Hourhand, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(here.dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).to_string()
}

fn variable(here: &Hourhand, name: &str) -> String {
    shell(here, &format!(". ./hourhand.env; printenv {name}"))
        .trim()
        .to_owned()
}

#[track_caller]
fn fails_without_a_change(here: &Hourhand, flags: &str, code: i32, message: &str) {
    let all = || shell(here, "find . -print -type f -exec cksum {} + | sort");
    let before = all();
    let output = here.run(&Vec::from_iter(
        ["init"].into_iter().chain(flags.split(' ')),
    ));
    assert!(
        output.status.code() == Some(code) && text(&output.stderr).contains(message),
        "{output:?}"
    );
    assert_eq!(all(), before);
}

#[test]
fn init_keeps_secrets_private_and_gives_a_fresh_clone_its_own() {
    let here = Session::folder();
    shell(&here, "printf dist > .gitignore");
    let url = "sqlite:it's $HOME.db";
    let args = [
        "init",
        "--lang",
        "python",
        "--database",
        url,
        "--kinds",
        "shop.*,mail",
    ];
    assert_eq!(
        here.json(&args)["files"],
        json!([
            "hourhand.toml",
            "handlers/app.toml",
            "hourhand.env",
            "vendor/hourhand"
        ])
    );
    assert_eq!(variable(&here, "HOURHAND_DATABASE_URL"), url);
    assert_eq!(variable(&here, "HOURHAND_HARD_LIMIT"), "10m");
    assert!(shell(&here, "cat handlers/app.toml").contains("\nparallel = 64 "));
    assert_eq!(
        shell(&here, "cat hourhand.toml handlers/app.toml")
            .matches(r#"["shop.*", "mail"]"#)
            .count(),
        2
    );
    let (file, secret) = (
        here.dir.path().join("hourhand.env"),
        variable(&here, "HOURHAND_WEBHOOK_SECRET"),
    );
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    shell(
        &here,
        "rm hourhand.env; echo '# edited' >> handlers/app.toml",
    );
    assert_eq!(here.json(&args)["files"], json!(["hourhand.env"]));
    assert_ne!(variable(&here, "HOURHAND_WEBHOOK_SECRET"), secret);
    assert_eq!(
        shell(&here, "cat .gitignore"),
        "dist\nhourhand.env\nhourhand.db*\n.hourhand/\n*-outbox-lock\n"
    );
}

#[test]
fn the_next_steps_of_a_django_project_are_those_of_its_tutorial() {
    let here = Session::folder();
    shell(&here, "touch manage.py");

    let answer = here.json(&["init", "--lang", "python", "--database", "sqlite:db"]);
    let steps = answer["next"].to_string();
    assert!(steps.contains("manage.py hourhand_serve"), "{steps}");
    assert!(
        !steps.contains("jobs.py") && !steps.contains("database schema"),
        "{steps}"
    );
}

#[test]
fn init_writes_all_files_or_none() {
    let here = Session::folder();
    fails_without_a_change(&here, "--lang js --kinds a*b", 2, "--kinds: invalid name");
    fails_without_a_change(
        &here,
        "--lang js --database shop",
        2,
        "--database: expected",
    );
    fails_without_a_change(&here, "--lang sql", 2, "rust, python, ts, js");
    shell(&here, "echo '# mine' > hourhand.toml");
    fails_without_a_change(&here, "--lang js", 4, "hourhand.toml exists");
    shell(&here, "rmdir handlers; mv hourhand.toml vendor");
    fails_without_a_change(&here, "--lang js", 1, "cannot write vendor/");
    shell(&here, "rm vendor; mkdir .gitignore");
    fails_without_a_change(&here, "--lang js", 1, "cannot write .gitignore");
}

#[test]
fn client_only_replaces_the_package_and_nothing_else() {
    let here = Session::folder();
    assert_eq!(
        here.ok(&["init", "--lang", "ts", "--client-only"]).trim(),
        "vendor/hourhand"
    );
    let all = "find . -type f -exec cksum {} + | sort";
    let fresh = shell(&here, all);
    assert!(
        fresh
            .lines()
            .all(|line| line.contains(" ./vendor/hourhand/")),
        "{fresh}"
    );
    assert!(shell(&here, "cat vendor/hourhand/LICENSE").contains("Apache License"));
    let ignored = "git init -q; echo build/ > .gitignore; git ls-files --others --ignored --exclude-standard; \
                   rm -r .git .gitignore";
    assert_eq!(shell(&here, ignored), "");
    shell(
        &here,
        "cd vendor/hourhand/src; echo old > index.js; touch old.js",
    );
    fails_without_a_change(&here, "--lang python --client-only", 4, "check --lang");
    here.ok(&["init", "--lang", "ts", "--client-only"]);
    assert_eq!(shell(&here, all), fresh);
}

#[test]
fn dev_runs_the_rows_of_an_application_unless_another_store_drains_its_table() {
    let (here, db) = (Session::folder(), DatabaseKind::Sqlite.start());
    let web = MockHttpServer::start(|_| {
        MockReply::Plain(
            200,
            vec![("Hourhand-Outcome", "completed".to_owned())],
            Vec::new(),
        )
    });
    shell(
        &here,
        r#"echo '{"scripts": {"build": "false"}}' > package.json; touch pyproject.toml"#,
    );
    here.ok(&["init", "--lang", "js", "--database", &db.url()]);
    shell(
        &here,
        "mv handlers/app.toml handlers/shop.toml; mkdir module; touch module/build.sh",
    );
    let command = |args: &[&str]| {
        let mut command = here.command(args);
        command.envs(
            ["HOURHAND_WEBHOOK_SECRET", "HOURHAND_DATABASE_URL"]
                .map(|name| (name, variable(&here, name))),
        );
        command.env("HOURHAND_WEBHOOK_URL", web.url(""));
        command
    };
    for table in ["outbox", "received"] {
        let output = command(&["database", "schema", "app", "--table", table])
            .output()
            .unwrap();
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{output:?}"
        );
        db.sql(&text(&output.stdout));
    }
    db.sql("insert into hourhand_received (id, received_ms) values ('a', 1)");
    let start = |id: &str, args: &[&str]| {
        db.sql(&format!(
            "insert into hourhand_outbox (job) values ('{}')",
            json!({"kind": "app.close", "id": id})
        ));
        here.spawn_logged(command(args), |_| {})
    };
    for (before, (id, args)) in [
        ("first", &["dev"][..]),
        ("as-a-project", &["dev", "handlers"]),
    ]
    .into_iter()
    .enumerate()
    {
        let mut dev = start(id, args);
        dev.logs("draining the outbox table of the database app");
        web.wait_for_requests(before + 1);
        here.job_in(id, "completed");
        assert!(dev.stop().success());
    }

    let mut dev = start("waits", &["dev", "module"]);
    dev.logs("dev doesn't drain the outbox table");
    dev.stop();
    shell(&here, "rm -r .hourhand");
    let mut dev = here.spawn_logged(command(&["dev"]), |_| {});
    dev.logs("--take-outbox");
    dev.stop();
    assert_eq!(
        (
            db.sql("select state from hourhand_outbox order by seq")
                .as_str(),
            web.requests().len()
        ),
        ("1\n1\n0", 2)
    );
    let _dev = start("taken", &["dev", "module", "handlers", "--take-outbox"]);
    web.wait_for_requests(5);
    here.job_in("waits", "completed");
}
