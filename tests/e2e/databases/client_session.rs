//! A job's session is that of the database's client, apart from the table in the manual.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use serde_json::Value;

use super::shop::result;
use super::site::Site;
use hourhand_harness::paths;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};
use hourhand_harness::servers::database::PASSWORD;

type Settings = BTreeMap<String, String>;

/// These report on one session or one statement, and set nothing.
const REPORTS: [&str; 8] = [
    "external_user",
    "in_transaction",
    "last_gtid",
    "pseudo_thread_id",
    "rand_seed1",
    "rand_seed2",
    "statement_id",
    "timestamp",
];

/// The words in backticks of the manual's table, in lower case.
fn documented() -> BTreeSet<String> {
    let page =
        fs::read_to_string(paths::repository().join("docs/handlers/database-sessions.md")).unwrap();
    let table_lines = page.lines().filter(|line| line.starts_with('|'));

    table_lines
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .map(str::to_lowercase)
        .collect()
}

/// The rows of a job's result, each with a name and a value.
fn settings_of(job: &Value) -> Settings {
    let rows = result(job)["rows"].take();
    let rows: Vec<BTreeMap<String, Value>> = serde_json::from_value(rows).unwrap();

    let setting = |mut row: BTreeMap<String, Value>| {
        let name = row.remove("name").or(row.remove("Variable_name")).unwrap();
        let (_, value) = row.pop_first().unwrap();
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        (name.as_str().unwrap().to_lowercase(), value)
    };
    rows.into_iter().map(setting).collect()
}

fn settings_in(client: &mut Command, query: &str) -> Settings {
    let output = client.arg(query).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let printed = String::from_utf8(output.stdout).unwrap();
    let rows = printed.lines().filter_map(|line| line.split_once('\t'));
    rows.map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        .collect()
}

/// `query` selects names and values. Each grant has a first job on its connection, and one after a job with `changes`.
fn compare(site: &Site, client: &Settings, query: &str, changes: &str) {
    let documented = documented();
    let mut undocumented = BTreeSet::new();
    assert!(client.len() > 20, "{client:?}");

    site.put_with("changes", "write", changes);
    for grant in ["write", "autocommit", "read"] {
        site.put_with("settings", grant, query);
        let _runner = site.here.runner(&[]);

        let first = settings_of(&site.job("settings", ""));
        result(&site.job("changes", ""));
        let later = settings_of(&site.job("settings", ""));

        for (name, expected) in client {
            let is_explained = documented.contains(name) || REPORTS.contains(&name.as_str());
            let seen = [&first[name], &later[name]];
            if !is_explained && seen != [expected; 2] {
                undocumented.insert(format!(
                    "{name} with {grant}: {expected} in the client, {seen:?} in jobs"
                ));
            }
        }
    }
    assert!(undocumented.is_empty(), "{undocumented:#?}");
}

#[test]
fn on_postgres() {
    let site = Site::on(Postgres.start(), "connections = 1");
    site.db.admin(
        "alter role shop set work_mem = '7MB'; alter role shop set datestyle = 'German';
        alter database shop set timezone = 'Asia/Tokyo'; alter database shop set search_path = public, other",
    );

    let query = "select name, setting from pg_settings";
    let mut psql = site.db.client();
    psql.env_remove("PGOPTIONS").env_remove("PGTZ");
    psql.env("PGPASSWORD", PASSWORD)
        .args(["-h", "127.0.0.1", "-U", "shop", "-c"]);

    let client = settings_in(&mut psql, query);
    compare(
        &site,
        &client,
        query,
        "set work_mem = '9MB'; set timezone = 'UTC'",
    );
}

#[test]
fn on_mariadb() {
    let mut db = MariaDb.prepare();
    db.set("init-connect=set sql_mode = 'ANSI_QUOTES', div_precision_increment = 7, names utf8mb4 collate utf8mb4_bin");
    db.start();
    db.create_receipts();
    let site = Site::on(db, "connections = 1");

    let query = "show session variables";
    let mut mariadb = site.db.client();
    mariadb.args([
        "--user=shop",
        &format!("--password={PASSWORD}"),
        "--execute",
    ]);

    let client = settings_in(&mut mariadb, query);
    assert_eq!(client["div_precision_increment"], "7");
    compare(
        &site,
        &client,
        query,
        "set sql_mode = '', sql_safe_updates = 1",
    );
}

#[test]
fn on_sqlite() {
    let site = Site::on(Sqlite.start(), "connections = 1");
    // The runner rejects the other pragmas, which have the library's defaults.
    let pragmas = "analysis_limit application_id auto_vacuum cache_size defer_foreign_keys encoding foreign_keys \
                   journal_mode page_size recursive_triggers secure_delete synchronous temp_store user_version";
    let expressions = [
        "'a' like 'A'",
        "x'61' like 'a'",
        "\"no column\"",
        "soundex('Ada')",
        "cast(0.1 + 0.2 as text)",
        "(select count(*) from generate_series(1, 9, 2))",
        "'é' regexp '^\\w$'",
        "'a1 b' regexp '^[a-z]\\d\\s\\bb$'",
        "12 regexp '^1'",
        "null regexp 'a'",
    ];

    let mut selects = Vec::new();
    for pragma in pragmas.split(' ') {
        selects.push(format!("select '{pragma}' as name, * from pragma_{pragma}"));
    }
    for expression in expressions {
        selects.push(format!(
            "select '{}', quote({expression})",
            expression.replace('\'', "''")
        ));
    }
    let query = selects.join(" union all ");

    let client = settings_in(&mut site.db.client(), &query);
    compare(
        &site,
        &client,
        &query,
        "pragma recursive_triggers = 1; pragma cache_size = 7",
    );
}

#[test]
fn sqlite_has_the_mathematical_functions_of_its_client() {
    let site = Site::on(Sqlite.start(), "");
    let unary = "acos acosh asin asinh atan atanh ceil ceiling cos cosh degrees exp floor ln log log10 log2 radians \
                 sin sinh sqrt tan tanh trunc";
    let values = "values (null), (0), (1), (-1), (2), (-2.5), (0.5), (100), (' 3 '), ('1e1'), ('3a'), ('inf'), (x'31')";

    let mut calls = vec!["pi()".to_owned()];
    calls.extend(unary.split(' ').map(|name| format!("{name}(a.x)")));
    calls.extend(["atan2", "log", "mod", "pow", "power"].map(|name| format!("{name}(a.x, b.x)")));
    // The last digits depend on the version.
    let shown = |call: &String| format!("typeof({call}) || printf('%.9e', {call} + 0)");
    let columns: Vec<String> = calls.iter().map(shown).collect();
    let query = format!(
        "with v (x) as ({values}) select quote(a.x) || quote(b.x) as name, {} as value from v a, v b \
         where b.x is null or typeof(b.x) in ('integer', 'real')",
        columns.join(" || ' ' || ")
    );

    site.put_with("calls", "read", &query);
    let _runner = site.here.runner(&[]);
    let job = settings_of(&site.job("calls", ""));

    for (arguments, expected) in settings_in(&mut site.db.client(), &query) {
        assert_eq!(job[&arguments], expected, "{arguments} in {calls:?}");
    }
}
