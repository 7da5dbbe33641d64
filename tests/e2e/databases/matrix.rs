//! A parameter acts like its literal: kinds of value × places in a statement × databases × kinds of handler.
//!
//! Each case changes its own row. The database's client runs it with literals, and the rows must be equal. Where the client
//! rejects the literal of a number, a parameter may still work, as that number in quotes.

mod cases;
mod round_trips;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use hourhand_sql::SqlDialect;
use serde_json::{Value, json};

use self::cases::{Class, PLACES, Place, ROW, Values, all_values};
use super::shop::{PATIENCE, failure, result};
use super::site::Site;
use hourhand_harness::guests::guest;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::paths;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::{eventually, eventually_within};

/// At the small size, only each fifth case runs.
const SAMPLE_STEP: usize = 5;
/// A module sends up to three statements for a case, and an attempt may have 1,000.
const CASES_PER_JOB: usize = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handler {
    Sql,
    Rust,
    JavaScript,
    Python,
}

impl Handler {
    const ALL: [Self; 4] = [Self::Sql, Self::Rust, Self::JavaScript, Self::Python];

    fn module_kind(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

struct Case {
    /// The id of its row.
    id: usize,
    place: Place,
    values: Values,
}

/// The row of a case, or why its statement has failed.
type Outcome = Result<String, String>;

#[test]
fn parameters_act_like_their_literals() {
    let dir = tempfile::tempdir().unwrap();
    let modules = modules(dir.path());
    let mut report = String::new();

    for kind in [
        DatabaseKind::Postgres,
        DatabaseKind::MariaDb,
        DatabaseKind::Sqlite,
    ] {
        report += &compare(kind, &modules);
    }

    fs::write(paths::scratch().join("matrix.tsv"), &report).unwrap();
    let wrong: Vec<&str> = report
        .lines()
        .filter(|line| line.starts_with("wrong"))
        .collect();
    // A mistyped place would fail on both sides.
    let right_count = report
        .lines()
        .filter(|line| line.starts_with("right"))
        .count();
    assert!(
        right_count * 100 > report.lines().count() * 85,
        "{right_count} cases work"
    );
    assert!(
        wrong.is_empty(),
        "{} cases:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// `HOURHAND_TEST_MATRIX` names a directory with other builds, such as those of an earlier SDK.
fn modules(dir: &Path) -> Vec<(Handler, PathBuf)> {
    if let Some(other) = std::env::var_os("HOURHAND_TEST_MATRIX") {
        let module = |handler: Handler| {
            (
                handler,
                Path::new(&other).join(handler.module_kind() + ".wasm"),
            )
        };
        return [Handler::Rust, Handler::JavaScript, Handler::Python]
            .map(module)
            .to_vec();
    }

    let built = |name: &str, source: &str| {
        let file = dir.join(name);
        fs::create_dir(file.parent().unwrap()).unwrap();
        fs::write(&file, source).unwrap();
        build(&file).unwrap_or_else(|error| panic!("{error}"))
    };
    vec![
        (Handler::Rust, guest("sql_matrix")),
        (
            Handler::JavaScript,
            built("js/matrix.js", include_str!("matrix/matrix.js")),
        ),
        (
            Handler::Python,
            built("py/matrix.py", include_str!("matrix/matrix.py")),
        ),
    ]
}

fn all_cases(dialect: SqlDialect) -> Vec<Case> {
    let mut cases = Vec::new();

    for (classes, _, place) in PLACES
        .iter()
        .filter(|(_, dialects, _)| dialects.contains(&dialect))
    {
        for values in all_values()
            .into_iter()
            .filter(|values| classes.contains(&values.class))
        {
            let id = cases.len();
            cases.push(Case {
                id,
                place: *place,
                values,
            });
        }
    }

    cases.retain(|case| small_or_full(case.id % SAMPLE_STEP == 0, true));
    cases
}

/// Returns a line for each case and handler, which begins with its verdict.
fn compare(kind: DatabaseKind, modules: &[(Handler, PathBuf)]) -> String {
    let dialect = kind.dialect();
    let cases = all_cases(dialect);
    let site = Site::on(kind.start(), "");
    site.db.sql(&cases::table(dialect));
    let expected = outcomes(&site, &cases, || in_client(&site, &cases));

    for case in cases
        .iter()
        .filter(|case| case.values.handlers.contains(&Handler::Sql))
    {
        site.put_with(&case.sql_kind(), "write", &case.for_sql_file());
    }
    for (handler, module) in modules {
        let manifest = "timeout = '10m'\nretry = { attempts = 1 }\nretention = { results = true }\n[allow]\nsql = { shop = 'write' }\n";
        site.file(&format!("{}.toml", handler.module_kind()), manifest);
        site.file(
            &format!("{}.wasm", handler.module_kind()),
            fs::read(module).unwrap(),
        );
    }
    let runner = site.here.runner_unready(&[]);
    eventually_within("the runner serves", PATIENCE * 5, || {
        runner.log().contains("the runner serves").then_some(())
    });

    let mut report = String::new();
    for handler in Handler::ALL {
        let own: Vec<&Case> = cases
            .iter()
            .filter(|case| case.values.handlers.contains(&handler))
            .collect();
        let seen = outcomes(&site, &cases, || match handler {
            Handler::Sql => in_sql_files(&site, &own),
            _ => in_module(&site, handler, &own),
        });

        for case in own {
            let client = &expected[&case.id];
            let job = &seen[&case.id];
            let verdict = verdict(dialect, case, client, job);
            let Values {
                kind: type_name,
                pair,
                ..
            } = &case.values;

            report += &format!(
                "{verdict}\t{kind:?}\t{handler:?}\t{:?}\t{type_name} {}\t{job:?}\t{client:?}\n",
                case.place, pair[0]
            );
        }
    }
    report
}

fn verdict(dialect: SqlDialect, case: &Case, client: &Outcome, job: &Outcome) -> &'static str {
    // PostgreSQL gives text and NULL a type only if they are literals. Its error asks for a cast.
    let has_no_type = case.values.class == Class::Text || case.values.kind == "null";
    let asks_for_cast =
        |error: &str| dialect == SqlDialect::Postgres && has_no_type && error.contains("::");
    // Unlike MariaDB, MySQL gives a string the type of the number beside it.
    let is_converted = dialect == SqlDialect::Mysql
        && std::env::var_os("HOURHAND_TEST_MYSQL").is_some()
        && case.values.class == Class::Text
        && matches!(
            case.place,
            Place::Expression("coalesce(@A, 0)" | "@A / 4" | "amount - @A")
        );

    match (client, job) {
        (Ok(expected), Ok(row)) if expected == row => "right",
        // SQLite's literal is a float. A parameter keeps all digits for a column of text.
        (Ok(expected), Ok(row))
            if dialect == SqlDialect::Sqlite && *expected == row.replace("2.50", "2.5") =>
        {
            "digits kept"
        }
        (Err(_), Err(_)) => "both fail",
        (Ok(_), Err(error)) if asks_for_cast(error) => "refused",
        (Ok(_), Err(error)) if error.contains("a value that doesn't fit") => "refused",
        _ if is_converted => "converted",
        _ => "wrong",
    }
}

/// Resets the table, and calls `run`, which returns the error of each case that has failed.
fn outcomes(
    site: &Site,
    cases: &[Case],
    run: impl FnOnce() -> BTreeMap<usize, String>,
) -> BTreeMap<usize, Outcome> {
    let rows: Vec<String> = cases
        .iter()
        .map(|case| format!("({}, {ROW})", case.id))
        .collect();
    site.db.sql(&format!(
        "delete from cells; insert into cells values {}",
        rows.join(", ")
    ));

    let mut errors = run();

    let dump = site.db.sql(&cases::dump(site.db.kind.dialect()));
    assert_eq!(dump.lines().count(), cases.len());
    let outcome = |(case, row): (&Case, &str)| {
        let outcome = errors
            .remove(&case.id)
            .map_or_else(|| Ok(row.replace('\t', "|")), Err);
        (case.id, outcome)
    };
    cases.iter().zip(dump.lines()).map(outcome).collect()
}

fn in_client(site: &Site, cases: &[Case]) -> BTreeMap<usize, String> {
    let dialect = site.db.kind.dialect();
    let mut errors = BTreeMap::new();

    for case in cases {
        let Err(error) = site.db.try_sql(&case.for_client(dialect, Quotes::AsUsual)) else {
            continue;
        };
        // A decimal is stored as its text, which a JSON column of MySQL takes.
        let may_be_quoted = dialect == SqlDialect::Postgres || case.values.kind == "decimal";
        if !may_be_quoted
            || site
                .db
                .try_sql(&case.for_client(dialect, Quotes::Always))
                .is_err()
        {
            errors.insert(case.id, error);
        }
    }
    errors
}

fn in_sql_files(site: &Site, cases: &[&Case]) -> BTreeMap<usize, String> {
    let lines: String = cases.iter().map(|case| case.sql_job() + "\n").collect();
    site.here.enqueue_ndjson(lines);

    let jobs = eventually("all jobs have ended", || {
        let jobs = site.here.all_jobs(&[]);
        let ended_count = jobs
            .iter()
            .filter(|job| !job["finished_at"].is_null())
            .count();
        (ended_count == cases.len()).then_some(jobs)
    });

    let error = |job: &Value| {
        let id = job["id"].as_str().unwrap().parse().unwrap();
        Some((id, job["error"]["message"].as_str()?.to_owned()))
    };
    jobs.iter().filter_map(error).collect()
}

fn in_module(site: &Site, handler: Handler, cases: &[&Case]) -> BTreeMap<usize, String> {
    let mut errors = BTreeMap::new();

    for part in cases.chunks(CASES_PER_JOB) {
        let payload: Vec<Value> = part.iter().map(|case| case.for_module()).collect();
        let job = site.job(&handler.module_kind(), &json!(payload).to_string());
        // A wrong value ends the whole job. Its statements can run again.
        if job["state"] == "dead" {
            if let [case] = part {
                errors.insert(case.id, failure(&job).to_owned());
            } else {
                let (first, second) = part.split_at(part.len() / 2);
                errors.extend(in_module(site, handler, first));
                errors.extend(in_module(site, handler, second));
            }
            continue;
        }

        let answers: Vec<Option<String>> = serde_json::from_value(result(&job)).unwrap();
        assert_eq!(answers.len(), part.len());

        for (case, error) in part.iter().zip(answers) {
            errors.extend(error.map(|error| (case.id, error)));
        }
    }
    errors
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Quotes {
    AsUsual,
    /// Also around numbers and booleans.
    Always,
}

impl Case {
    fn template(&self, id: &str) -> String {
        match self.place {
            Place::Condition(condition) => {
                format!("update cells set result = 'yes' where {condition} and id = {id}")
            }
            Place::Expression(expression) => {
                format!("update cells set result = {expression} where id = {id}")
            }
            Place::Assignment(assignment) => {
                format!("update cells set {assignment} where id = {id}")
            }
            Place::RoundTrip(column) => format!("update cells set {column} = @A where id = {id}"),
        }
    }

    fn with_placeholders(&self, id: &str, first: &str, second: &str) -> String {
        let mut text = self.template(id).replace("@B", second);
        for mark in ["@A", "@I", "@J", "@L"] {
            text = text.replace(mark, first);
        }
        text
    }

    fn for_sql_file(&self) -> String {
        let first = match self.values.class {
            Class::Time => ":hourhand.scheduled_utc",
            Class::Date => ":hourhand.scheduled_day",
            _ => ":a",
        };
        self.with_placeholders(":id", first, ":b")
    }

    /// Cases with the same statement share a file.
    fn sql_kind(&self) -> String {
        let hash = hourhand_handlers::sha256_of(self.for_sql_file().as_bytes());
        format!("file_{}", &hash[..12])
    }

    fn sql_job(&self) -> String {
        // As text, so that a decimal keeps its digits.
        let as_json = |value: &Value| match value {
            Value::String(digits) if self.values.kind == "decimal" => digits.clone(),
            _ => value.to_string(),
        };
        let [first, second] = self.values.pair.each_ref().map(as_json);
        let time = match self.values.class {
            Class::Time => first.clone(),
            _ => json!(cases::NOON).to_string(),
        };

        let id = self.id;
        let kind = self.sql_kind();
        let payload = format!(r#"{{"id": {id}, "a": {first}, "b": {second}}}"#);
        let meta = format!(r#"{{"hourhand.scheduled_for": {time}}}"#);
        format!(r#"{{"kind": "{kind}", "id": "{id}", "payload": {payload}, "meta": {meta}}}"#)
    }

    fn for_module(&self) -> Value {
        let id = self.id.to_string();
        let statement = self.with_placeholders(&id, "$1", "$2");
        let value_count = 1 + usize::from(statement.contains("$2"));
        let read_back = match self.place {
            Place::RoundTrip(column) => Some(format!("select {column} from cells where id = {id}")),
            _ => None,
        };

        json!({
            "statement": statement,
            "kind": self.values.kind,
            "values": self.values.pair[..value_count],
            "read_back": read_back,
        })
    }

    fn for_client(&self, dialect: SqlDialect, quotes: Quotes) -> String {
        let [first, second] = &self.values.pair;
        let literal = |value: &Value| self.literal(value, dialect, quotes);

        let as_json = match dialect {
            SqlDialect::Postgres => format!("{}::json", literal(first)),
            SqlDialect::Mysql => format!("json_extract({}, '$')", literal(first)),
            SqlDialect::Sqlite => format!("json({})", literal(first)),
        };
        let as_iso = format!("strftime('%Y-%m-%dT%H:%M:%fZ', {})", literal(first));
        let elements: Vec<String> = first
            .as_array()
            .into_iter()
            .flatten()
            .map(literal)
            .collect();
        // No literal is an empty list, and no row has this value.
        let list = if elements.is_empty() {
            "'-1'".to_owned()
        } else {
            elements.join(", ")
        };

        self.template(&self.id.to_string())
            .replace("@A", &literal(first))
            .replace("@B", &literal(second))
            .replace("@J", &as_json)
            .replace("@I", &as_iso)
            .replace("@L", &list)
    }

    fn literal(&self, value: &Value, dialect: SqlDialect, quotes: Quotes) -> String {
        let quoted = |text: &str| match dialect {
            SqlDialect::Mysql => format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''")),
            _ => format!("'{}'", text.replace('\'', "''")),
        };
        let bare = match value {
            Value::Null => return "null".to_owned(),
            Value::String(digits) if self.values.kind == "decimal" => digits.clone(),
            Value::String(time) if self.values.class == Class::Time => {
                return quoted(time.replace('T', " ").trim_end_matches('Z'));
            }
            Value::String(text) => return quoted(text),
            Value::Array(_) | Value::Object(_) => return quoted(&value.to_string()),
            // Without an exponent, MySQL reads a decimal.
            Value::Number(float) if float.is_f64() && dialect == SqlDialect::Mysql => {
                format!("{float}e0")
            }
            Value::Number(_) | Value::Bool(_) => value.to_string(),
        };

        match quotes {
            Quotes::AsUsual => bare,
            Quotes::Always => quoted(&bare),
        }
    }
}
