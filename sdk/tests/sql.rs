//! Parameters and rows by serde, run natively.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use hourhand_sdk::prelude::*;
use hourhand_sdk::sql::{Column, Json, Rows, Value};
use serde::de::DeserializeOwned;
use serde_json::json;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Paid,
    Refunded { cents: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    name: String,
    count: u8,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Id(u64);

fn tea() -> Item {
    Item {
        name: "tea".to_owned(),
        count: 2,
    }
}

const TEA: &str = r#"{"name":"tea","count":2}"#;

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

fn document(text: &str) -> Value {
    Value::Json(text.to_owned())
}

fn texts(texts: &[Option<&str>]) -> Value {
    Value::Texts(texts.iter().map(|text| text.map(str::to_owned)).collect())
}

fn sent(parameters: impl Serialize) -> Result<Vec<Value>, SqlError> {
    let host = TestHost::new().sql(|_| SqlAnswer::changed(3));
    assert_eq!(
        host.enter(|ctx| ctx.sql("shop").execute("statement", parameters))?,
        3
    );
    let [statement] = host.statements().try_into().expect("one statement");
    assert_eq!(
        (&*statement.database, &*statement.text),
        ("shop", "statement")
    );
    Ok(statement.parameters)
}

#[track_caller]
fn is_sent_as(parameter: impl Serialize, value: Value) {
    assert_eq!(sent((parameter,)), Ok(vec![value.clone()]));
    assert_eq!(sent([&value]), Ok(vec![value]));
}

#[test]
fn parameters_keep_their_values() {
    assert_eq!(sent(()), Ok(Vec::new()));
    let two = Ok(vec![Value::Integer(1), Value::Integer(2)]);
    assert_eq!(
        (
            &sent((1_u8, 2_u8)),
            &sent(&[1, 2][..]),
            &sent(vec![Id(1), Id(2)])
        ),
        (&two, &two, &two)
    );
    assert_eq!(sent("alone"), Ok(vec![text("alone")]));

    is_sent_as(None::<i32>, Value::Null);
    is_sent_as(Some(true), Value::Boolean(true));
    is_sent_as(0.5, Value::Real(0.5));
    is_sent_as(i64::MAX as u64, Value::Integer(i64::MAX));
    is_sent_as(u64::MAX, text("18446744073709551615"));
    is_sent_as(i128::from(i64::MIN) - 1, text("-9223372036854775809"));
    is_sent_as(Status::Paid, text("paid"));
    is_sent_as(vec![0_u8, 255], Value::Bytes(vec![0, 255]));
    is_sent_as(b"a\0", Value::Bytes(vec![97, 0]));
    is_sent_as(Some(&b""[..]), Value::Bytes(Vec::new()));
    is_sent_as(Vec::<i64>::new(), texts(&[]));
    is_sent_as([Some(1), None], texts(&[Some("1"), None]));
    is_sent_as(tea(), document(TEA));
    is_sent_as([tea()], document(&format!("[{TEA}]")));
    is_sent_as(
        Status::Refunded { cents: 5 },
        document(r#"{"refunded":{"cents":5}}"#),
    );
    is_sent_as([[1], [2]], document("[[1],[2]]"));
    is_sent_as(Json([1, 2]), document("[1,2]"));
    is_sent_as(Json("a"), document(r#""a""#));
    for (micros, written) in [
        (0, "1970-01-01T00:00:00.000000Z"),
        (951_868_799_000_001, "2000-02-29T23:59:59.000001Z"),
        (4_107_542_400_000_000, "2100-03-01T00:00:00.000000Z"),
    ] {
        is_sent_as(
            SystemTime::UNIX_EPOCH + Duration::from_micros(micros),
            text(written),
        );
    }

    let error = sent(tea()).expect_err("no list").to_string();
    assert!(
        error.contains("expected a tuple") && !error.contains("tea"),
        "{error}"
    );
    let error = sent((BTreeMap::from([([1], 1)]),))
        .expect_err("no JSON")
        .to_string();
    assert!(
        error.contains("cannot write this") && error.contains("BTreeMap"),
        "{error}"
    );
}

/// Reads two rows alike, with the columns `a`, `b`, ... of this type.
fn read<T: DeserializeOwned + PartialEq + Debug>(
    type_name: &str,
    values: &[Value],
) -> Result<T, String> {
    let column = |(name, _): (char, _)| Column {
        name: name.to_string(),
        type_name: type_name.to_owned(),
    };
    let mut rows = Rows::default();
    (rows.columns, rows.values) = (
        ('a'..).zip(values).map(column).collect(),
        [values, values].concat(),
    );
    let [first, second]: [T; 2] = rows
        .read()
        .map_err(|error| error.to_string())?
        .try_into()
        .expect("two");
    assert_eq!(first, second);
    Ok(first)
}

/// Alone, and as a part of a row.
#[track_caller]
fn is_read_as<T: DeserializeOwned + PartialEq + Debug>(value: Value, expected: T) {
    assert_eq!(
        read::<T>("t", std::slice::from_ref(&value)).as_ref(),
        Ok(&expected)
    );
    assert_eq!(read("t", &[Value::Null, value]), Ok(((), expected)));
}

#[test]
fn columns_are_read_where_that_is_exact() {
    is_read_as(Value::Null, None::<i64>);
    is_read_as(Value::Integer(1), Some(true));
    is_read_as(Value::Integer(7), Id(7));
    is_read_as(Value::Integer(7), 7.0);
    is_read_as(Value::Integer(7), "7".to_owned());
    is_read_as(text("-12.00"), -12_i8);
    is_read_as(text("18446744073709551615"), u64::MAX);
    is_read_as(text(&i128::MIN.to_string()), i128::MIN);
    is_read_as(text("paid"), Status::Paid);
    is_read_as(Value::Bytes(vec![0, 255]), vec![0_u8, 255]);
    is_read_as(Value::Bytes(vec![0, 1, 255]), [0_u8, 1, 255]);
    is_read_as(texts(&[Some("1"), Some("-2")]), vec![1_i64, -2]);
    is_read_as(texts(&[Some("t"), Some("false")]), vec![true, false]);
    is_read_as(texts(&[Some("0.5")]), vec![0.5]);
    is_read_as(texts(&[Some("a"), None]), vec![Some("a".to_owned()), None]);
    for json in [document, text] {
        is_read_as(json(TEA), tea());
        is_read_as(json(TEA), TEA.to_owned());
        is_read_as(json(TEA), Json(json!({"name": "tea", "count": 2})));
        is_read_as(json(&format!("[{TEA}]")), vec![tea()]);
        is_read_as(json(r#"["1",null]"#), vec![Some(1), None]);
        is_read_as(json("[1,null]"), vec![Some(1), None]);
        is_read_as(
            json(r#"{"refunded":{"cents":5}}"#),
            Status::Refunded { cents: 5 },
        );
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Row {
        c: Item,
        a: u8,
    }
    let values = [
        Value::Integer(1),
        text("1.10"),
        document(TEA),
        texts(&[None]),
        Value::Bytes(vec![0]),
    ];
    assert_eq!(read("t", &values), Ok(Row { c: tea(), a: 1 }));
    let all = json!({"a": 1, "b": "1.10", "c": {"name": "tea", "count": 2}, "d": [null], "e": [0]});
    assert_eq!(read("numeric", &values), Ok(all));
}

#[track_caller]
fn is_not_read_as<T: DeserializeOwned + PartialEq + Debug>(
    type_name: &str,
    value: Value,
    words: &str,
) {
    let alone = read::<T>(type_name, std::slice::from_ref(&value)).expect_err("alone");
    let second = read::<((), T)>(type_name, &[Value::Null, value]).expect_err("second");
    for (error, column) in [(alone, "a"), (second, "b")] {
        assert!(
            error.starts_with(&format!(
                "cannot read the column {column:?} ({type_name}): "
            )),
            "{error}"
        );
        assert!(error.contains(words) && !error.contains("777"), "{error}");
    }
}

#[test]
fn errors_name_the_column_and_not_its_value() {
    is_not_read_as::<f64>("numeric", text("777.5"), "got a decimal");
    is_not_read_as::<Vec<f64>>("numeric[]", texts(&[Some("777.5")]), "got a decimal");
    is_not_read_as::<f64>("int8", Value::Integer(777 << 50), "does not fit");
    is_not_read_as::<i64>("numeric", text("777.5"), "expected i64");
    is_not_read_as::<u8>("int4", Value::Integer(777), "expected u8");
    is_not_read_as::<bool>("int4", Value::Integer(777), "got an integer");
    is_not_read_as::<String>("text", Value::Null, "read it as an Option");
    is_not_read_as::<Status>("text", text("777"), r#"["paid", "refunded"]"#);
    is_not_read_as::<Item>("json", document(r#"{"name":777}"#), "another type or value");
    is_not_read_as::<Item>(
        "json",
        document(r#"{"name":"777"}"#),
        "missing field `count`",
    );
    is_not_read_as::<Item>("text", text("x777"), "expected JSON");
    is_not_read_as::<std::net::IpAddr>("text", text("777"), "does not take this value");

    let two = [Value::Integer(1), Value::Integer(2)];
    for (error, words) in [
        (
            read::<Item>("t", &two).expect_err("no name"),
            r#""name" is missing"#,
        ),
        (
            read::<i64>("t", &two).expect_err("two"),
            "expected one column, got 2",
        ),
        (
            read::<(u8, u8, u8)>("t", &two).expect_err("two"),
            "size 3, got 2",
        ),
    ] {
        assert!(
            error.starts_with(r#"cannot read the columns ["a", "b"] as "#) && error.contains(words),
            "{error}"
        );
    }
}

#[handler]
fn count(ctx: &Context, statement: String) -> Result<u8, Failure> {
    Ok(ctx.sql("shop").one(&statement, ())?)
}

#[test]
fn a_test_host_answers_statements_and_errors_are_retries() {
    let failed = SqlError::Failed {
        sqlstate: "23000".to_owned(),
        code: 1062,
        message: "it is there".to_owned(),
        constraint: Some("email".to_owned()),
    };
    assert_eq!(
        (failed.sqlstate(), failed.code(), failed.constraint()),
        (Some("23000"), Some(1062), Some("email"))
    );
    let host = TestHost::new().sql(move |sent| match sent.text.parse::<u8>() {
        Ok(rows) => SqlAnswer::rows(["n"], 0..rows).last_id(9),
        Err(_) => SqlAnswer::failed(failed.clone()),
    });
    host.enter(|ctx| {
        let shop = ctx.sql("shop");
        assert_eq!(
            (shop.query("2", ()), shop.one("1", ())),
            (Ok(vec![0, 1]), Ok(0))
        );
        assert_eq!(
            (shop.optional::<u8>("0", ()), shop.optional("1", ())),
            (Ok(None), Ok(Some(())))
        );
        assert_eq!(shop.one::<u8>("0", ()), Err(SqlError::RowCount(0)));
        assert_eq!(shop.optional::<u8>("2", ()), Err(SqlError::RowCount(2)));
        assert_eq!(
            shop.run("0", ())
                .map(|rows| (rows.columns.len(), rows.last_id)),
            Ok((1, Some(9)))
        );
    });
    let outcome = host.run::<count>(r#""x""#).outcome;
    assert_eq!(
        outcome,
        Outcome::Failed(Failure::retry("it is there (SQLSTATE 23000, code 1062)"))
    );
    assert_eq!(host.statements().len(), 1);
    let unanswered = TestHost::new().enter(|ctx| ctx.sql("shop").execute("1", ()));
    assert!(
        matches!(unanswered, Err(SqlError::Refused(Refused::Denied(_)))),
        "{unanswered:?}"
    );
}

fn one_row(columns: &[(&str, Value)]) -> Rows {
    let mut rows = Rows::default();
    for (name, value) in columns {
        rows.columns.push(Column {
            name: (*name).to_owned(),
            type_name: "json".to_owned(),
        });
        rows.values.push(value.clone());
    }
    rows
}

#[test]
fn a_json_column_reads_as_raw_value() {
    let rows = one_row(&[("item", document(TEA))]);

    let raw: Vec<Box<serde_json::value::RawValue>> = rows.read().expect("JSON");
    assert_eq!(raw[0].get(), TEA);
}

#[test]
fn a_map_rejects_two_columns_of_one_name_and_names_them() {
    let rows = one_row(&[("id", Value::Integer(1)), ("id", Value::Integer(2))]);

    let error = rows.read::<BTreeMap<String, i64>>().expect_err("a clash");
    assert!(
        error
            .to_string()
            .contains(r#"two columns have the name "id""#),
        "{error}"
    );
}
