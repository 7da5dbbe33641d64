//! A `.sql` file has the effect that it has in the database's own client, or is refused before its first statement. And
//! `handler run` ends like the job, or says that it can't.
//!
//! Each file of scripts has sections that begin with `--- NAME GRANT PAYLOAD`. The first one resets the database.

use std::collections::HashMap;
use std::fs;
use std::io::Write;

use hourhand_core::clock::wall_ms;
use hourhand_sql::SqlDialect;
use serde_json::Value;

use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::size::small_or_full;

/// The offset for MariaDB, and the zone in POSIX's spelling.
const ZONES: [(&str, &str); 3] = [
    ("+00:00", "UTC0"),
    ("+08:00", "<+08>-8"),
    ("-05:00", "<-05>5"),
];

/// How often a script runs in the client alone.
const REPEATS: usize = 20;

struct Script {
    name: &'static str,
    grant: &'static str,
    payload: &'static str,
    text: &'static str,
}

/// The fixture, and the scripts.
fn scripts(dialect: SqlDialect) -> (&'static str, Vec<Script>) {
    let file = match dialect {
        SqlDialect::Postgres => include_str!("differential/postgres.sql"),
        SqlDialect::Mysql => include_str!("differential/mysql.sql"),
        SqlDialect::Sqlite => include_str!("differential/sqlite.sql"),
    };
    let mut sections = file
        .split("\n--- ")
        .map(|section| section.split_once('\n').unwrap());
    let fixture = sections.next().unwrap().1;
    let script = |(head, text): (&'static str, _)| {
        let mut words = head.splitn(3, ' ');
        Script {
            name: words.next().unwrap(),
            grant: words.next().unwrap(),
            payload: words.next().unwrap_or("{}"),
            text,
        }
    };
    (fixture, sections.map(script).collect())
}

#[test]
fn there_are_sixty_scripts() {
    assert!(
        SqlDialect::ALL
            .into_iter()
            .map(|dialect| scripts(dialect).1.len())
            .sum::<usize>()
            >= 60
    );
}

#[test]
fn like_psql() {
    compare(DatabaseKind::Postgres);
}

#[test]
fn like_mariadb() {
    compare(DatabaseKind::MariaDb);
}

#[test]
fn like_sqlite3() {
    compare(DatabaseKind::Sqlite);
}

#[test]
fn like_psql_behind_a_pooler() {
    let (fixture, scripts) = scripts(SqlDialect::Postgres);
    let scripts: Vec<_> = scripts
        .iter()
        .filter(|script| small_or_full(script.grant != "write", true))
        .collect();
    let refused = compare_in(DatabaseKind::PgBouncer, ZONES[1], fixture, &scripts);
    assert!(
        refused.iter().any(|(_, why)| why.contains("a pooler")) && refused.len() < scripts.len(),
        "{refused:#?}"
    );
}

/// A script whose output or effect varies in the client alone would fail the comparison by chance. Typical causes are
/// estimates, statistics and unordered rows. `HOURHAND_TEST_SCRIPT` selects scripts by a part of their names.
#[test]
#[ignore = "run it after you add a script"]
fn scripts_repeat_in_the_client_alone() {
    let name_part = std::env::var("HOURHAND_TEST_SCRIPT").unwrap_or_default();
    let (offset, zone) = ZONES[0];

    for kind in [
        DatabaseKind::Postgres,
        DatabaseKind::MariaDb,
        DatabaseKind::Sqlite,
    ] {
        let site = site_in(kind, (offset, zone));
        let (fixture, mut scripts) = scripts(kind.dialect());
        scripts.retain(|script| script.name.contains(&name_part));

        for script in &scripts {
            // The output and the dump have the hour, so each hour has its own first run.
            let mut first_runs = HashMap::new();
            for _ in 0..REPEATS {
                let hour = wall_ms() / 3_600_000;
                client(&site, zone, fixture).unwrap();
                let output = client(&site, zone, &for_client(script)).ok();
                let run = (output.as_deref().map(to_the_hour), dump_of(&site));

                if hour == wall_ms() / 3_600_000 {
                    let first_run = first_runs.entry(hour).or_insert_with(|| run.clone());
                    assert_eq!(*first_run, run, "{} on {kind:?}", script.name);
                }
            }
        }
    }
}

/// At the small size, a script that doesn't depend on the time runs in one zone.
fn compare(kind: DatabaseKind) {
    let (fixture, scripts) = scripts(kind.dialect());
    let mut refused = Vec::new();
    for (turn, zone) in ZONES.into_iter().enumerate() {
        let is_due = |(index, script): &(usize, &Script)| {
            small_or_full(
                index % ZONES.len() == turn || script.name.contains("_time"),
                true,
            )
        };
        let due: Vec<_> = scripts
            .iter()
            .enumerate()
            .filter(is_due)
            .map(|(_, script)| script)
            .collect();
        refused.extend(compare_in(kind, zone, fixture, &due));
    }
    refused.sort();
    refused.dedup();
    println!("refused: {refused:#?}");
    assert!(refused.len() * 10 <= scripts.len() + 2, "{refused:#?}");
}

/// Returns the scripts that were refused, and why.
fn compare_in(
    kind: DatabaseKind,
    (offset, zone): (&str, &str),
    fixture: &str,
    scripts: &[&Script],
) -> Vec<(String, String)> {
    let site = site_in(kind, (offset, zone));
    for script in scripts {
        site.put_with(script.name, script.grant, script.text);
    }
    let _runner = site.here.runner_with(&[], &[("TZ", zone)]);
    let mut refused = Vec::new();
    for script in scripts {
        // The dumps have the hour.
        let (seen, _) = std::iter::repeat_with(|| {
            let hour = wall_ms() / 3_600_000;
            (
                Seen::of(&site, zone, fixture, script),
                hour == wall_ms() / 3_600_000,
            )
        })
        .find(|(_, is_same_hour)| *is_same_hour)
        .unwrap();
        let what = format!("{} at {offset}", script.name);
        refused.extend(
            seen.judge(script, &what)
                .map(|why| (script.name.to_owned(), why)),
        );
    }
    refused
}

/// A new database whose server is in this zone.
fn site_in(kind: DatabaseKind, (offset, zone): (&str, &str)) -> Site {
    let mut db = kind.prepare();
    db.set(&if kind == DatabaseKind::MariaDb {
        format!("default-time-zone={offset}")
    } else {
        format!("timezone={zone}")
    });
    db.start();
    db.create_receipts();
    if kind == DatabaseKind::MariaDb {
        db.admin("grant all on archive.* to shop");
    }
    Site::on(db, "time_zone = 'server'")
}

/// The sorted lines of a dump, without minutes and seconds.
fn dump_of(site: &Site) -> Vec<String> {
    let mut lines: Vec<String> = site.db.dump().lines().map(to_the_hour).collect();
    lines.sort();
    lines
}

/// What a script has done. The dumps have no minutes and seconds.
struct Seen {
    before: Vec<String>,
    /// The answer of `handler run`, or why the file doesn't load.
    trial: Result<Value, String>,
    after_trial: Vec<String>,
    job: Value,
    after_job: Vec<String>,
    client: Result<String, String>,
    after_client: Vec<String>,
}

impl Seen {
    fn of(site: &Site, zone: &str, fixture: &str, script: &Script) -> Self {
        let dump = || dump_of(site);
        let reset = || client(site, zone, fixture).unwrap();
        reset();
        let (before, file) = (dump(), format!("handlers/{}.sql", script.name));
        let mut trial = site.here.command(&[
            "handler",
            "run",
            &file,
            "--database",
            "shop",
            "--payload",
            script.payload,
        ]);
        let trial = trial.arg("--json").env("TZ", zone).output().unwrap();
        let check = site.here.run(&["handler", "check", &file]);
        let trial = match check.status.success() {
            true => Ok(serde_json::from_slice(&trial.stdout).unwrap()),
            false => Err(String::from_utf8_lossy(&check.stderr).into_owned()),
        };
        let after_trial = dump();
        reset();
        let job = if trial.is_ok() {
            site.job(script.name, script.payload)
        } else {
            Value::Null
        };
        let after_job = dump();
        reset();
        let client = client(site, zone, &for_client(script));
        Self {
            before,
            trial,
            after_trial,
            job,
            after_job,
            client,
            after_client: dump(),
        }
    }

    /// Returns why the script was refused, if it was.
    fn judge(self, script: &Script, what: &str) -> Option<String> {
        let differences = |one: &[String], other: &[String]| {
            let only = |one: &[String], other: &[String]| {
                one.iter()
                    .filter(|line| !other.contains(line))
                    .cloned()
                    .collect()
            };
            (one != other).then(|| -> [Vec<String>; 2] { [only(one, other), only(other, one)] })
        };
        assert_eq!(
            self.client.is_err(),
            script.name.ends_with("_fails"),
            "{what}: {:?}",
            self.client
        );
        // No rollback returns the ids.
        let without_ids = |dump: &[String]| -> Vec<String> {
            let is_kept =
                |line: &&String| !line.contains("setval") && !line.starts_with(") ENGINE=");
            dump.iter().filter(is_kept).cloned().collect()
        };
        assert_eq!(
            differences(&without_ids(&self.before), &without_ids(&self.after_trial)),
            None,
            "{what}: the trial wrote"
        );
        let trial = match self.trial {
            Ok(trial) => trial,
            Err(why) => return Some(why),
        };
        let (job, error) = (
            &self.job,
            self.job["error"]["message"].as_str().unwrap_or_default(),
        );
        if error.contains("a pooler") {
            assert_eq!(
                differences(&self.before, &self.after_job),
                None,
                "{what}: refused too late"
            );
            assert!(trial.to_string().contains("a pooler"), "{what}: {trial:#}");
            return Some(error.to_owned());
        }
        assert_eq!(
            job["state"] == "completed",
            self.client.is_ok(),
            "{what}: {job:#}"
        );
        assert_eq!(
            differences(&self.after_client, &self.after_job),
            None,
            "{what}: client and job"
        );
        if !trial.to_string().contains("a trial cannot run this") {
            let result = |of: &Value| to_the_hour(&of["result"].to_string());
            assert_eq!(
                trial["outcome"] == "completed",
                job["state"] == "completed",
                "{what}: {trial:#}"
            );
            assert_eq!(result(&trial), result(job), "{what}: trial and job");
        } else {
            assert_eq!(script.grant, "autocommit", "{what}: {trial:#}");
        }
        None
    }
}

/// The script with literals in place of its names, and in one transaction for the grant `write`.
fn for_client(script: &Script) -> String {
    let payload: serde_json::Map<String, Value> = serde_json::from_str(script.payload).unwrap();
    let text = payload
        .iter()
        .fold(script.text.to_owned(), |text, (key, value)| {
            let literal = value.as_str().map_or_else(
                || value.to_string(),
                |text| format!("'{}'", text.replace('\'', "''")),
            );
            text.replace(&format!(":{key}"), &literal)
        });
    if script.grant == "write" {
        format!("begin;\n{text}\n;commit;")
    } else {
        text
    }
}

/// Runs a script in the database's own client, which stops at the first error. Returns its stdout, or after an error its stderr.
fn client(site: &Site, zone: &str, text: &str) -> Result<String, String> {
    let is_sqlite = site.db.kind == DatabaseKind::Sqlite;
    let input = site.here.dir.path().join("input.sql");
    write!(
        fs::File::create(&input).unwrap(),
        "{}\n{text}\n",
        if is_sqlite {
            "pragma foreign_keys = on;"
        } else {
            ""
        }
    )
    .unwrap();
    let mut client = site.db.client();
    client
        .env_remove("PGTZ")
        .env("TZ", zone)
        .stdin(fs::File::open(input).unwrap());
    client.args((site.db.kind == DatabaseKind::MariaDb).then_some("--comments"));
    let output = client.output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Removes minutes, seconds and fractions from times.
fn to_the_hour(text: &str) -> String {
    let (mut short, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(':') {
        let is_time = matches!(
            after.as_bytes(),
            [b'0'..=b'5', b'0'..=b'9', b':', b'0'..=b'5', b'0'..=b'9', ..]
        );
        short.extend([before, ":"]);
        rest = if is_time {
            after[5..].trim_start_matches(|c: char| c == '.' || c.is_ascii_digit())
        } else {
            after
        };
    }
    short + rest
}
