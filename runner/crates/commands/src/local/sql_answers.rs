//! Answers to statements from a test case, in place of a database.

use hourhand_core::names::Name;
use hourhand_sql::{DatabaseGrant, DbError, ResultSet, SqlValue, Statement};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::TrialInputError;
use super::content::{self, BASE64_KEY};

/// TOML has no null, so it is written as a table with this key.
const NULL_KEY: &str = "$null";
/// The key of a table with an array of the database. Other arrays are JSON.
const ARRAY_KEY: &str = "$array";
/// The private key under which the crate `toml` passes a date or a time. If an upgrade changes it,
/// the test `a_toml_date_becomes_text` fails and prints the new key.
const TOML_TIME: &str = "$__toml_private_datetime";
/// The SQLSTATEs of a serialization failure and a deadlock, after which a runner reruns the job.
const RERUN_SQLSTATES: [&str; 2] = ["40001", "40P01"];

/// A table `[[sql]]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct AnswerTable")]
struct SqlMockSpec {
    database: Option<Name>,
    statement: String,
    parameters: Option<Vec<Json>>,
    columns: Option<Vec<String>>,
    rows: Option<Vec<Vec<Json>>>,
    changed: Option<u64>,
    last_id: Option<u64>,
    error: Option<MockSqlErrorSpec>,
    times: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct ErrorTable")]
struct MockSqlErrorSpec {
    sqlstate: String,
    message: String,
    #[serde(default)]
    code: u32,
    constraint: Option<String>,
}

impl MockSqlErrorSpec {
    fn into_error(self) -> Result<DbError, String> {
        let sqlstate = self.sqlstate;
        if sqlstate.len() != 5 {
            return Err(format!(
                "sqlstate: expected five characters, such as 23505, got {sqlstate:?}"
            ));
        }
        if RERUN_SQLSTATES.contains(&sqlstate.as_str()) {
            return Err(format!(
                "sqlstate: expected an error that handlers see, got {sqlstate}: the runner reruns such a job"
            ));
        }

        Ok(DbError {
            sqlstate,
            code: self.code,
            message: self.message,
            constraint: self.constraint,
        })
    }
}

/// A validated mock: the statements that it matches, and its reply.
#[derive(Debug, Clone)]
pub struct SqlMockRule {
    /// Any database if `None`.
    database: Option<Name>,
    statement: String,
    /// Any parameters if `None`.
    parameters: Option<Vec<SqlValue>>,
    pub(super) reply: Result<ResultSet, DbError>,
    /// How many more statements get this answer; all if `None`.
    remaining_uses: Option<u32>,
}

/// Checks the tables `[[sql]]` of a case.
///
/// # Errors
/// When an answer is wrong.
pub fn parse_mocks(tables: &[Json]) -> Result<Vec<SqlMockRule>, TrialInputError> {
    let read = |(index, table): (usize, &Json)| {
        let table = SqlMockSpec::deserialize(table).map_err(|error| error.to_string());
        table
            .and_then(SqlMockRule::new)
            .map_err(|error| TrialInputError(format!("sql answer {}: {error}", index + 1)))
    };
    tables.iter().enumerate().map(read).collect()
}

/// Returns the first mock that matches the statement and is not used up, and counts the use.
///
/// # Errors
/// Why none matches. The message quotes no parameter.
pub(super) fn use_matching_mock<'a>(
    mocks: &'a mut [SqlMockRule],
    grant: &DatabaseGrant,
    statement: Statement<'_>,
) -> Result<&'a SqlMockRule, String> {
    let text = collapse_whitespace(statement.text);
    let mut first_near_miss = None;

    for (number, mock) in (1..).zip(mocks) {
        let database_matches = mock
            .database
            .as_ref()
            .is_none_or(|name| *name == grant.name);
        if !database_matches || !statement_matches(&mock.statement, &text) {
            continue;
        }

        let mismatch = match mock.first_differing_parameter(statement.parameters) {
            Some(index) => format!(
                "parameter {} differs from that of answer {number}",
                index + 1
            ),
            None if mock.remaining_uses == Some(0) => format!("answer {number} is used up"),
            None => {
                mock.remaining_uses = mock.remaining_uses.map(|left| left - 1);
                return Ok(mock);
            }
        };
        first_near_miss.get_or_insert(mismatch);
    }

    Err(first_near_miss
        .unwrap_or_else(|| format!("add an answer [[sql]], or --database {}=URL", grant.name)))
}

/// A statement with one space in place of each run of white space.
pub fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether a statement is the expected one, whose `*` at the end matches any text. Both come from [`collapse_whitespace`].
pub fn statement_matches(expected: &str, statement: &str) -> bool {
    match expected.strip_suffix('*') {
        Some(prefix) => statement.starts_with(prefix),
        None => statement == expected,
    }
}

impl SqlMockRule {
    fn new(spec: SqlMockSpec) -> Result<Self, String> {
        let SqlMockSpec {
            database,
            statement,
            parameters,
            columns,
            rows,
            changed,
            last_id,
            error,
            times,
        } = spec;

        let has_answer =
            columns.is_some() || rows.is_some() || changed.is_some() || last_id.is_some();
        let reply = match error {
            None if has_answer => {
                let columns = columns.unwrap_or_default();
                let rows = rows.unwrap_or_default();
                if let Some(row) = rows.iter().find(|row| row.len() != columns.len()) {
                    let expected = columns.len();
                    let got = row.len();
                    return Err(format!(
                        "rows: expected a value for each of the {expected} columns, got {got}"
                    ));
                }

                let values = parse_values("rows", &rows.concat())?;
                let columns = columns
                    .into_iter()
                    .map(|name| (name, String::new()))
                    .collect();
                Ok(ResultSet {
                    columns,
                    values,
                    changed: changed.unwrap_or(0),
                    last_id,
                    ..ResultSet::default()
                })
            }
            Some(error) if !has_answer => Err(error.into_error()?),
            _ => {
                return Err(
                    "expected either error, or some of columns, rows, changed and last_id"
                        .to_owned(),
                );
            }
        };

        let parameters = parameters
            .map(|parameters| parse_values("parameters", &parameters))
            .transpose()?;
        Ok(Self {
            database,
            statement: collapse_whitespace(&statement),
            parameters,
            reply,
            remaining_uses: times,
        })
    }

    /// The index of the first parameter that differs.
    fn first_differing_parameter(&self, got: &[SqlValue]) -> Option<usize> {
        let expected = self.parameters.as_ref()?;
        (0..expected.len().max(got.len())).find(|index| {
            match (expected.get(*index), got.get(*index)) {
                (Some(expected), Some(got)) => !values_equal(expected, got),
                _ => true,
            }
        })
    }
}

/// Whether two values are equal, whatever their types in the database: 1 and 1.0 are, and so are two arrays.
fn values_equal(expected: &SqlValue, got: &SqlValue) -> bool {
    let equals = |got: Option<Json>| {
        let both = as_json(expected).zip(got);
        both.is_some_and(|(expected, got)| content::json_equals(&expected, &got))
    };

    expected == got || equals(as_json(got)) || equals(with_numbers_as_text(got))
}

fn as_json(value: &SqlValue) -> Option<Json> {
    match value {
        SqlValue::Integer(number) | SqlValue::Milliseconds(number) => Some(json!(number)),
        SqlValue::Real(number) => Some(json!(number)),
        SqlValue::Json(text) | SqlValue::Decimal(text) => serde_json::from_str(text).ok(),
        SqlValue::Texts(texts) => Some(json!(texts)),
        SqlValue::Text(text) | SqlValue::Time(text) => Some(json!(text)),
        SqlValue::Null | SqlValue::Boolean(_) | SqlValue::Bytes(_) => None,
    }
}

/// A case may write a number as text, which keeps the digits of a decimal. The same holds for the elements of a list.
fn with_numbers_as_text(value: &SqlValue) -> Option<Json> {
    let as_text = |element: &RawValue| match serde_json::from_str(element.get()) {
        Ok(Json::Number(_) | Json::Bool(_)) | Err(_) => json!(element.get()),
        Ok(other) => other,
    };

    match value {
        SqlValue::Decimal(digits) => Some(json!(digits)),
        SqlValue::Integer(number) | SqlValue::Milliseconds(number) => {
            Some(json!(number.to_string()))
        }
        SqlValue::Json(text) => {
            let elements: Vec<&RawValue> = serde_json::from_str(text).ok()?;
            Some(elements.into_iter().map(as_text).collect())
        }
        _ => None,
    }
}

fn parse_values(key: &str, values: &[Json]) -> Result<Vec<SqlValue>, String> {
    values
        .iter()
        .map(parse_value)
        .collect::<Result<_, _>>()
        .map_err(|error| format!("{key}: {error}"))
}

fn parse_value(json: &Json) -> Result<SqlValue, String> {
    let element = |json: &Json| match parse_value(json)? {
        SqlValue::Null => Ok(None),
        SqlValue::Text(text) => Ok(Some(text)),
        _ => Err(format!("expected texts in {ARRAY_KEY}, got {json}")),
    };
    let only_entry = content::only_entry(json).map(|(key, value)| (key.as_str(), value));

    let parsed = match (json, only_entry) {
        (_, Some((NULL_KEY, Json::Bool(true)))) => SqlValue::Null,
        (_, Some((BASE64_KEY, Json::String(text)))) => {
            SqlValue::Bytes(content::from_base64(text)?.into())
        }
        (_, Some((ARRAY_KEY, Json::Array(all)))) => {
            SqlValue::Texts(all.iter().map(element).collect::<Result<_, _>>()?)
        }
        (Json::String(text), _) | (_, Some((TOML_TIME, Json::String(text)))) => {
            SqlValue::Text(text.clone())
        }
        (_, Some((NULL_KEY | BASE64_KEY | ARRAY_KEY, _))) | (Json::Null, _) => {
            return Err(format!(
                "expected a value, {{ \"{NULL_KEY}\" = true }}, {{ \"{BASE64_KEY}\" = \"...\" }} or {{ \"{ARRAY_KEY}\" = [...] }}, got {json}"
            ));
        }
        (Json::Bool(value), _) => SqlValue::Boolean(*value),
        (Json::Number(number), _) => match number.as_i64() {
            Some(integer) => SqlValue::Integer(integer),
            None => SqlValue::Real(number.as_f64().unwrap_or_default()),
        },
        (Json::Array(_) | Json::Object(_), _) => SqlValue::Json(json.to_string()),
    };
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_toml_date_becomes_text() {
        let table: Json = toml::from_str("day = 2026-12-01").expect("valid TOML");
        assert_eq!(
            parse_value(&table["day"]),
            Ok(SqlValue::Text("2026-12-01".into())),
            "{table}"
        );
    }

    #[test]
    fn a_case_may_write_the_numbers_of_a_module_as_text() {
        let list = SqlValue::Json(r#"[1.50, true, null, "a"]"#.into());

        for (written, got, expected) in [
            (json!("1.50"), &SqlValue::Decimal("1.50".into()), true),
            (json!(1.5), &SqlValue::Decimal("1.50".into()), true),
            (json!("1.5"), &SqlValue::Decimal("1.50".into()), false),
            (
                json!({ARRAY_KEY: ["1.50", "true", {NULL_KEY: true}, "a"]}),
                &list,
                true,
            ),
            (json!([1.5, true, null, "a"]), &list, true),
            (json!([1.5]), &list, false),
        ] {
            assert_eq!(
                values_equal(&parse_value(&written).unwrap(), got),
                expected,
                "{written}"
            );
        }
    }
}
