//! Databases in the settings and in manifests, as the commands and the doctor show them.

use std::fs;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::{DatabaseKind, PASSWORD};
use hourhand_harness::test_store::SqliteFile;

/// The exit code of a command and all that it printed, which never has a password.
#[track_caller]
fn ran(here: &Hourhand, args: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let args: Vec<&str> = args.split(' ').collect();
    let output = here
        .command(&args)
        .envs(variables.iter().copied())
        .output()
        .expect("run the binary");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert!(
        !text.contains(PASSWORD) && !text.contains("s3cret"),
        "{args:?}: {text}"
    );
    (output.status.code().expect("an exit code"), text)
}

fn settings(here: &Hourhand, text: &str) {
    fs::write(here.dir.path().join("hourhand.toml"), text).expect("write the settings");
}

#[test]
fn commands_show_grants_and_schemas_and_explain_wrong_settings() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["sql_steps"]);
    let expect = |args: &str, variables: &[(&str, &str)], code: i32, part: &str| {
        let (got, text) = ran(&here, args, variables);
        assert!(got == code && text.contains(part), "{args}: {got}: {text}");
    };
    here.manifest("sql_steps", "allow.sql = { shop = 'write' }");
    expect(
        "database schema postgres",
        &[],
        0,
        "job_key    bytea primary key",
    );
    expect("database schema mariadb", &[], 0, "engine = InnoDB");
    expect(
        "database schema shop",
        &[],
        2,
        "(it has none) or a dialect (postgres, mysql, mariadb, sqlite), got shop",
    );
    expect(
        "database schema mysql://shop:s3cret@db",
        &[],
        2,
        "got another text",
    );
    expect(
        "handler check handlers/sql_steps.wasm",
        &[],
        0,
        "a runner needs [databases.shop] in hourhand.toml",
    );
    expect(
        "handler list",
        &[],
        0,
        "expected one of the operator's databases",
    );

    let shop = "[databases.shop]\nurl = { env = 'SHOP_URL' }\n";
    let url = [("SHOP_URL", "mysql://shop:s3cret@db.invalid/shop")];
    settings(&here, shop);
    expect("database schema shop", &url, 0, "engine = InnoDB");
    expect("handler list", &url, 0, "sql shop (write)");
    let listed = here.json(&["handler", "list"]);
    assert_eq!(
        listed["items"][0]["grants"]["sql"],
        json!([{"database": "shop", "access": "write"}])
    );
    let unset = "databases.shop.url: cannot get the URL: the variable SHOP_URL is not set";
    expect("database schema shop", &[], 2, unset);
    expect("run --until-idle", &[], 2, unset);
    expect(
        "run --until-idle",
        &[("SHOP_URL", "shop:s3cret@db")],
        2,
        "the variable SHOP_URL: expected a URL that",
    );

    settings(
        &here,
        &format!("{shop}[ceiling.allow]\nsql = {{ shop = 'autocommit' }}\n"),
    );
    expect("handler list", &[], 0, "sql shop (read)");
    settings(
        &here,
        &format!("{shop}[ceiling]\nenv = ['TZ', 'SHOP_URL']\n"),
    );
    expect(
        "run --until-idle",
        &url,
        2,
        "ceiling.env: expected no variable with the URL of a database, got SHOP_URL",
    );
    settings(
        &here,
        "[databases.shop]\nurl = 'mysql://shop:s3cret@db.invalid/shop'\n",
    );
    expect(
        "run --until-idle",
        &[],
        2,
        "hourhand.toml:2: databases.shop.url: expected a URL without a password",
    );
}

/// The doctor's exit code, its entry for the first database, and the level and message of its finding about that.
fn doctor(here: &Hourhand, args: &str) -> (i32, Value, String) {
    let (code, text) = ran(here, format!("doctor --json {args}").trim(), &[]);
    let answer: Value =
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    let found = answer["items"]
        .as_array()
        .expect("items")
        .iter()
        .filter(|item| item["check"] == "database");
    let found =
        found.map(|item| format!("{} {} {}", item["severity"], item["place"], item["message"]));
    (
        code,
        answer["databases"][0].clone(),
        found.collect::<String>().replace(['"', '\\'], ""),
    )
}

#[test]
fn the_doctor_checks_login_and_receipts() {
    let (store, db) = (SqliteFile::new(), DatabaseKind::Postgres.start());
    let here = Hourhand::new(&store.url(), &[]);
    settings(&here, &db.settings());
    let url = format!("postgres://shop@127.0.0.1:{}/shop", db.port());
    let (code, text) = ran(&here, "doctor --store sqlite://missing.db", &[]);
    assert!(
        code == 5 && text.contains(&url) && !text.contains("nothing is wrong"),
        "{text}"
    );
    here.ok(&["enqueue", "later", "--delay", "1h"]);
    let well = json!({"database": "shop", "url": url, "tls": "prefer", "access": "write"});
    assert_eq!(doctor(&here, ""), (0, well, String::new()));
    assert!(ran(&here, "doctor", &[]).1.contains(&url));

    here.manifest("order_close", "allow.sql.shp = 'read'");
    let (code, _, found) = doctor(&here, "");
    assert!(
        code == 1 && found.starts_with("error shp ") && found.ends_with("only shop"),
        "{found}"
    );

    db.sql("drop table hourhand_receipts");
    for (manifest, receipts, code, start) in [
        (
            "",
            true,
            0,
            "warning shop handlers with write would wait: cannot use the table hourhand_receipts",
        ),
        ("allow.sql.shop = 'autocommit'", true, 0, ""),
        ("allow.sql.shop = 'write'", false, 0, ""),
        (
            "allow.sql.shop = 'write'",
            true,
            1,
            "error shop cannot use the table hourhand_receipts",
        ),
    ] {
        settings(&here, &format!("{}receipts = {receipts}\n", db.settings()));
        here.manifest("order_close", manifest);
        let (got, database, found) = doctor(&here, "");
        assert!(
            got == code && found.starts_with(start) && found.is_empty() == start.is_empty(),
            "{manifest}: {found}"
        );
        assert_eq!(
            database["access"],
            if receipts { "autocommit" } else { "write" }
        );
    }
    db.sql(&here.ok(&["database", "schema", "shop"]));
    assert_eq!(
        doctor(&here, "").2,
        "",
        "the printed table is the right one"
    );
    db.sql("revoke delete on hourhand_receipts from shop");
    assert!(
        doctor(&here, "")
            .2
            .starts_with("error shop cannot use the table hourhand_receipts")
    );

    settings(
        &here,
        &db.settings_with("shop", &db.url().replace(PASSWORD, "s3cret")),
    );
    let (code, database, found) = doctor(&here, "");
    assert!(
        code == 1 && database["access"].is_null() && found.contains("password"),
        "{found}"
    );
    settings(
        &here,
        &db.settings_with("shop", &format!("{}?sslmode=require", db.url())),
    );
    let (code, database, found) = doctor(&here, "");
    assert!(
        code == 1 && database["tls"] == "require" && found.contains("TLS"),
        "{found}"
    );
    settings(&here, &db.settings_with("shop", "shop:s3cret@db"));
    let (code, _, found) = doctor(&here, "");
    assert!(
        code == 1 && found.starts_with("error shop ") && found.contains("expected a URL"),
        "{found}"
    );
    settings(&here, "[databases.shop]\nurl = { env = 'SHOP_URL' }\n");
    let (code, _, found) = doctor(&here, "");
    assert!(
        code == 0 && found.starts_with("warning shop not checked: "),
        "{found}"
    );

    // A relative path starts beside the settings file.
    let other = here.dir.path().join("etc");
    fs::create_dir(&other).expect("a directory");
    fs::write(
        other.join("h.toml"),
        "[databases.shop]\nurl = 'sqlite:shop.db'\n",
    )
    .expect("a file");
    let file = rusqlite::Connection::open(other.join("shop.db")).expect("a database");
    file.execute_batch(&here.ok(&["database", "schema", "sqlite"]))
        .expect("the table");
    let (code, database, _) = doctor(&here, "--config etc/h.toml");
    assert_eq!(
        (code, &database["access"], &database["tls"]),
        (0, &json!("write"), &Value::Null)
    );
}
