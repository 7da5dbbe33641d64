use super::*;
use SqlDialect::{Mysql, Postgres, Sqlite};

fn json(text: &str) -> SqlValue {
    SqlValue::Json(text.to_owned())
}

fn bound(
    dialect: SqlDialect,
    text: &str,
    parameters: &[SqlValue],
) -> Result<(String, Vec<SqlValue>), String> {
    let statement = Statement {
        parameters,
        ..Statement::new(text)
    };
    let bound = statement.bind(dialect)?;

    Ok((bound.text.into_owned(), bound.parameters.into_owned()))
}

#[test]
fn each_element_of_a_list_becomes_a_parameter_with_its_type() {
    let text = "a NOT IN/**/( $1 ) and b = $2";
    let parameters = [json(r#"[1, "x", null]"#), SqlValue::Integer(7)];
    let elements = [
        SqlValue::Integer(1),
        SqlValue::Text("x".into()),
        SqlValue::Null,
    ];

    for dialect in [Mysql, Sqlite] {
        let (text, sent) = bound(dialect, text, &parameters).unwrap();
        assert_eq!(text, "a NOT IN/**/( ?, ?, ? ) and b = ?");
        assert_eq!(sent, [&elements[..], &parameters[1..]].concat());
    }

    let (text, sent) = bound(Postgres, text, &parameters).unwrap();
    assert_eq!(text, "a NOT IN/**/( $3, $4, $5 ) and b = $2");
    assert_eq!(sent[1..], [&parameters[1..], &elements[..]].concat());
}

#[test]
fn an_empty_list_has_a_form_in_each_dialect() {
    for (dialect, expected) in [
        (Postgres, "a  = any('{}') or b  <> all('{}')"),
        (
            Mysql,
            "a in (select null from dual where false) or b not in (select null from dual where false)",
        ),
        (Sqlite, "a in () or b not in ()"),
    ] {
        for list in [json("[]"), SqlValue::Texts(Vec::new())] {
            let (text, _) = bound(dialect, "a in ($1) or b not in ($1)", &[list]).unwrap();
            assert_eq!(text, expected);
        }
    }
}

#[test]
fn a_list_outside_of_in_stays_one_parameter() {
    for (dialect, text) in [
        (Postgres, "b = any($1) and c in ($1::jsonb) -- in ($1)"),
        (Sqlite, "b in (select value from json_each($1))"),
        (
            Sqlite,
            "a in (f($1)) and (b, c) in (select 1, $1) and 'in ($1)'",
        ),
        (Mysql, "insert into t values (1, ?))"),
    ] {
        let list = vec![json(" [1]")];
        assert_eq!(bound(dialect, text, &list), Ok((text.to_owned(), list)));
    }
}

#[test]
fn a_list_that_cannot_be_expanded_is_refused() {
    let too_long = SqlValue::Texts(vec![None; ELEMENTS_MAX / 2 + 1]);

    for (text, list, expected) in [
        ("a in (0, $1)", json("[1]"), "an IN of its own"),
        ("a in (f(1), ($1))", json("[1]"), "an IN of its own"),
        ("a in ($1)", json("[[1]]"), "pass a flat list"),
        ("a in ($1)", json(r#"{"a": 1}"#), "got an object"),
        ("a in ($1) or b in ($1)", too_long, "split the list"),
    ] {
        for dialect in SqlDialect::ALL {
            let refusal = bound(dialect, text, std::slice::from_ref(&list)).unwrap_err();
            assert!(refusal.contains(expected), "{text}: {refusal}");
        }
    }
}

#[test]
fn a_value_gets_the_type_of_its_literal() {
    let object = json(r#"{"a": 1}"#);
    let time = SqlValue::Text("2026-01-02 03:04:05".into());

    for (dialect, text, value, expected) in [
        (Mysql, "f(?)", &SqlValue::Boolean(false), "f( false )"),
        (
            Mysql,
            "subtime(?, '1:00')",
            &time,
            "subtime(concat(?), '1:00')",
        ),
        (
            Mysql,
            "json_array(f(1), ?)",
            &object,
            "json_array(f(1), json_extract(?, '$'))",
        ),
        (
            Sqlite,
            "update t set a = json_array(?)",
            &SqlValue::Decimal("12.50".into()),
            "update t set a = json_array((? + 0.0))",
        ),
        (Sqlite, "a + 0 in (?)", &json("[1.0]"), "a + 0 in (?, 1.0)"),
        (
            Sqlite,
            "a + 0 in (?)",
            &SqlValue::Texts(vec![Some("7".into()), Some("07".into())]),
            "a + 0 in (?, 7, ?)",
        ),
        (Sqlite, "json_array(?)", &object, "json_array(json(?))"),
        (
            Sqlite,
            "json_array($1 || '')",
            &object,
            "json_array($1 || '')",
        ),
        (Postgres, "to_jsonb($1)", &object, "to_jsonb($1::json)"),
    ] {
        let (sent, _) = bound(dialect, text, std::slice::from_ref(value)).unwrap();
        assert_eq!(sent, expected);
    }
}

#[test]
fn copies_of_a_large_parameter_are_bounded() {
    let large = SqlValue::Text("x".repeat(1 << 20));
    let refusal = bound(Mysql, &"$1, ".repeat(100), &[large]).unwrap_err();

    assert!(refusal.contains("may have 67108864 bytes"), "{refusal}");
}

#[test]
fn a_decimal_that_sqlite_compares_as_text_is_reported() {
    for (text, digits, expected) in [
        ("select 1 from v where total = ?", "2.50", true),
        ("select 1 from v where total in (1, ?)", "2.50", true),
        ("select 1 from v where total = ?", "2.5", false),
        (
            "select 1 from v where total = cast(? as text)",
            "2.50",
            false,
        ),
        ("update t set total = ?", "2.50", false),
    ] {
        let statement = Statement {
            parameters: &[SqlValue::Decimal(digits.into())],
            ..Statement::new(text)
        };
        let bound = statement.bind(Sqlite).unwrap();

        assert_eq!(bound.compares_decimal_as_text, expected, "{text}");
    }
}
