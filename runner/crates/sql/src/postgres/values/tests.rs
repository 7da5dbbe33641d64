use super::*;

fn texts(items: &[Option<&str>]) -> SqlValue {
    SqlValue::Texts(items.iter().map(|item| item.map(str::to_owned)).collect())
}

#[test]
fn times_with_a_zone_become_utc_across_days_months_and_years() {
    for (text, expected) in [
        (
            "2024-06-15 12:00:00.000123+00",
            "2024-06-15T12:00:00.000123Z",
        ),
        ("2024-01-01 07:30:00.5+08", "2023-12-31T23:30:00.5Z"),
        ("2024-03-01 05:00:00+05:45", "2024-02-29T23:15:00Z"),
        ("2100-02-28 21:00:00-03:30", "2100-03-01T00:30:00Z"),
        ("1899-12-31 23:59:59-00:44:30", "1900-01-01T00:44:29Z"),
    ] {
        assert_eq!(
            decode(TIMESTAMPTZ, text.as_bytes()),
            SqlValue::Text(expected.to_owned())
        );
    }
}

#[test]
fn a_timestamp_that_rfc3339_cannot_express_keeps_its_text() {
    for text in [
        "infinity",
        "0044-03-15 12:00:00+00 BC",
        "12024-01-01 00:00:00+00",
        "1-1-1 65535:65535+é",
        "",
    ] {
        assert_eq!(
            decode(TIMESTAMPTZ, text.as_bytes()),
            SqlValue::Text(text.to_owned())
        );
    }
}

#[test]
fn an_array_is_read_as_it_is_written() {
    let read = |text: &str| parse_array(text, 25, |_| Ok(())).unwrap();
    for array in [
        texts(&[]),
        texts(&[Some("")]),
        texts(&[Some("NULL"), None, Some("{a,\"b\"} \\"), Some("é")]),
    ] {
        assert_eq!(
            read(str::from_utf8(&encode(&array).unwrap()).unwrap()),
            Some(array)
        );
    }

    assert_eq!(
        read("{1,NULL,x}"),
        Some(texts(&[Some("1"), None, Some("x")]))
    );
    assert_eq!(
        [read("{{1},{2}}"), read("[0:1]={1,2}"), read("{")],
        [None, None, None]
    );
}

#[test]
fn a_list_takes_the_form_of_its_placeholder() {
    let adapt =
        |value: &SqlValue, wanted: &PostgresType| adapt_list(value, wanted).map(Result::unwrap);
    let array = |element| PostgresType {
        element: Some(element),
        ..PostgresType::default()
    };
    let jsonb = PostgresType {
        base: 3802,
        ..PostgresType::default()
    };
    let list = SqlValue::Json(r#"[0.10000000000000000000001, null, "a\"b"]"#.to_owned());
    let long = Some("0.10000000000000000000001");

    assert_eq!(
        adapt(&list, &array(25)),
        Some(texts(&[long, None, Some("a\"b")]))
    );
    assert_eq!(
        adapt(&list, &array(3802)),
        Some(texts(&[long, None, Some(r#""a\"b""#)]))
    );
    assert_eq!(adapt(&list, &jsonb), None);
    assert_eq!(
        adapt(&texts(&[Some("a"), None]), &jsonb),
        Some(SqlValue::Json(r#"["a",null]"#.to_owned()))
    );
}
