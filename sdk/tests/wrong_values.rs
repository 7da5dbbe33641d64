//! A value that would be changed or lost fails the job permanently. Its remedy, and ordinary code, complete.

use std::cell::Cell;
use std::collections::BTreeMap;

use hourhand_sdk::prelude::*;
use hourhand_sdk::sql::Json;
use hourhand_sdk::testing::Outcome;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

thread_local! {
    static WORK: Cell<fn(&Context)> = const { Cell::new(|_| ()) };
}

#[handler]
fn do_work(ctx: &Context) {
    WORK.get()(ctx);
}

/// The permanent failure of some work; empty if it completes. A statement is the list of the columns that it selects.
fn refusal(work: fn(&Context)) -> String {
    let host = TestHost::new().sql(|statement| {
        let columns = Vec::from_iter(statement.text.split(", "));
        let row = Vec::from_iter(columns.iter().map(|column| value_of(column)));
        SqlAnswer::rows(columns, [row])
    });
    WORK.set(work);

    match host.run::<do_work>("").outcome {
        Outcome::Completed(_) => String::new(),
        Outcome::Failed(Failure::Permanent(message)) => message,
        other => panic!("{other:?}"),
    }
}

fn value_of(column: &str) -> hourhand_sdk::sql::Value {
    use hourhand_sdk::sql::Value;

    match column {
        "id" => Value::Integer(7),
        "prefs" | "user_prefs" => Value::Json(r#"{"lang":"de"}"#.to_owned()),
        "prefs_text" => Value::Text(r#"{"lang":"de"}"#.to_owned()),
        "json_null" => Value::Json("null".to_owned()),
        "sql_null" => Value::Null,
        _ => Value::Text("today".to_owned()),
    }
}

fn one<T: DeserializeOwned>(ctx: &Context, columns: &str) -> T {
    ctx.sql("shop").one(columns, ()).unwrap()
}

fn send(ctx: &Context, parameters: impl Serialize) {
    ctx.sql("shop").execute("id", parameters).unwrap();
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Invoice {
    id: i64,
    paid_at: Option<String>,
    user_prefs: Option<Value>,
}

#[test]
fn a_json_column_that_is_read_as_a_row_is_refused() {
    let traps: [fn(&Context); 4] = [
        |ctx| assert_eq!(one::<Value>(ctx, "prefs"), json!({"prefs": {"lang": "de"}})),
        |ctx| drop(one::<Option<Value>>(ctx, "prefs")),
        |ctx| drop(one::<BTreeMap<String, Value>>(ctx, "prefs")),
        |ctx| drop(one::<Value>(ctx, "prefs_text")),
    ];
    for trap in traps {
        assert!(refusal(trap).contains("use scalar"));
    }

    let ordinary = refusal(|ctx| {
        assert_eq!(
            ctx.sql("shop").scalar("prefs", ()),
            Ok(json!({"lang": "de"}))
        );
        one::<(Value,)>(ctx, "prefs");
        one::<Json<Value>>(ctx, "prefs");
        one::<Invoice>(ctx, "prefs");
        one::<Value>(ctx, "id");
        one::<Value>(ctx, "id, prefs");
    });
    assert_eq!(ordinary, "");
}

#[test]
fn json_in_text_that_is_read_as_one_string_is_refused() {
    let traps: [fn(&Context); 2] = [
        |ctx| assert!(one::<(Value,)>(ctx, "prefs_text").0.is_string()),
        |ctx| drop(one::<(i64, Option<Value>)>(ctx, "id, prefs_text")),
    ];
    for trap in traps {
        assert!(refusal(trap).contains("would read as one string"));
    }

    let ordinary = refusal(|ctx| {
        assert_eq!(one::<Json<Value>>(ctx, "prefs_text").0["lang"], "de");
        one::<(String, Value, Value)>(ctx, "prefs_text, note, sql_null");
        one::<Value>(ctx, "id, prefs_text");
        one::<Vec<Value>>(ctx, "id, prefs_text");
    });
    assert_eq!(ordinary, "");
}

#[test]
fn scalar_refuses_a_second_column() {
    refusal(|ctx| {
        let error = ctx
            .sql("shop")
            .scalar::<Value>("id, prefs", ())
            .unwrap_err();
        assert!(
            error.to_string().contains("expected one column, got 2"),
            "{error}"
        );
    });
}

#[test]
fn a_field_without_a_column_is_refused() {
    let unpaid = refusal(|ctx| assert_eq!(one::<Invoice>(ctx, "id, paid_at").paid_at, None));
    assert!(
        unpaid.contains(r#""paidAt""#) && unpaid.contains(r#""paid_at"]"#),
        "{unpaid}"
    );
    assert!(refusal(|ctx| drop(one::<Invoice>(ctx, "user_prefs"))).contains("userPrefs"));

    assert!(refusal(|ctx| drop(one::<Invoice>(ctx, "id, paidAt"))).contains(r#"["userPrefs"]"#));
    assert!(refusal(|ctx| drop(one::<Option<Invoice>>(ctx, "id"))).contains("paidAt"));
    assert!(refusal(|ctx| drop(one::<WithAlias>(ctx, "id, note"))).contains("paidAt"));
}

#[derive(Deserialize)]
struct WithAlias {
    #[serde(rename = "paidAt", alias = "paid_at", alias = "paid")]
    paid_at: Option<String>,
    #[serde(skip)]
    _cached: Option<String>,
}

#[test]
fn ordinary_models_are_read() {
    #[derive(Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        settings: Settings,
    }
    #[derive(Deserialize)]
    struct Settings {
        prefs: Value,
    }

    let ordinary = refusal(|ctx| {
        one::<Invoice>(ctx, "id, paidAt, userPrefs, note");
        for columns in ["id, paid_at", "paidAt", "paid, note"] {
            assert!(one::<WithAlias>(ctx, columns).paid_at.is_some());
        }
        assert_eq!(one::<Flattened>(ctx, "prefs").settings.prefs["lang"], "de");
    });
    assert_eq!(ordinary, "");
}

#[test]
fn one_null_that_would_be_written_back_as_the_other_is_refused() {
    #[derive(Deserialize)]
    struct Schema(#[expect(dead_code, reason = "it is only read")] Value);
    assert!(refusal(|ctx| _ = one::<Option<Schema>>(ctx, "json_null")).contains("without Option"));
    assert!(
        refusal(|ctx| drop(one::<Option<Json<Value>>>(ctx, "json_null")))
            .contains("would be read as None")
    );
    assert!(
        refusal(|ctx| drop(one::<Json<Value>>(ctx, "sql_null"))).contains("read it as an Option")
    );

    let ordinary = refusal(|ctx| {
        one::<(Option<Json<Value>>, Json<Value>)>(ctx, "sql_null, json_null");
        one::<Option<String>>(ctx, "json_null");
    });
    assert_eq!(ordinary, "");
}

#[test]
fn a_bare_json_parameter_is_refused_if_a_json_column_would_change_it() {
    let traps: [fn(&Context); 3] = [
        |ctx| send(ctx, (7, json!("123"))),
        |ctx| send(ctx, (7, &Value::Null)),
        |ctx| send(ctx, (7, Some(json!(true)))),
    ];
    for trap in traps {
        assert!(refusal(trap).starts_with("parameter 2 is a serde_json::Value"));
    }

    let ordinary = refusal(|ctx| {
        send(
            ctx,
            (Json(json!("123")), Json(Value::Null), None::<Value>, "123"),
        );
        send(
            ctx,
            (
                json!("ada"),
                json!(7),
                json!([null, "1"]),
                json!({"a": null}),
            ),
        );
    });
    assert_eq!(ordinary, "");
}

#[test]
fn bytes_that_are_enqueued_as_json_are_refused() {
    let traps: [fn(&Context); 3] = [
        |ctx| drop(ctx.enqueue("k", vec![1_u8, 2, 3]).send()),
        |ctx| drop(ctx.enqueue("k", "abc".as_bytes()).send()),
        |ctx| drop(ctx.enqueue("k", b"abc").send()),
    ];
    for trap in traps {
        assert!(refusal(trap).contains("use enqueue_bytes"));
    }

    let ordinary = refusal(|ctx| {
        ctx.enqueue_bytes("k", vec![1, 2, 3]).send().unwrap();
        ctx.enqueue("k", Json(b"abc")).send().unwrap();
        ctx.enqueue("k", vec![1_u32]).send().unwrap();
        ctx.enqueue("k", vec![vec![1_u8]]).send().unwrap();
        ctx.send("k", "7", "signed", vec![1_u8]).unwrap();
    });
    assert_eq!(ordinary, "");
}
