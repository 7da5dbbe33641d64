//! A collector of OTLP over HTTP, which is stricter than real ones: it knows only the fields and encodings of the specification.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use hourhand_harness::servers::mock_http::{MockHttpServer, ReceivedRequest};

/// All spans that were posted to this server, as [`spans_in`] returns them.
pub(super) fn spans(collector: &MockHttpServer) -> Vec<Value> {
    let spans: Vec<Value> = collector.requests().iter().flat_map(spans_in).collect();
    let ids: BTreeSet<String> = spans
        .iter()
        .map(|span| span["spanId"].to_string())
        .collect();
    assert_eq!(ids.len(), spans.len(), "a span came twice");
    spans
}

/// The spans of a request. The attributes of each, and those of its resource, are further keys of it.
pub(super) fn spans_in(seen: &ReceivedRequest) -> Vec<Value> {
    assert_eq!(
        (&*seen.method, seen.header("content-type")),
        ("POST", Some("application/json"))
    );
    assert_eq!(seen.header("traceparent"), None);
    let request: Value = serde_json::from_slice(&seen.body).expect("JSON");
    let of_resource = only(&fields(&request, "resourceSpans", "")["resourceSpans"]);
    let resource = fields(
        &fields(of_resource, "resource scopeSpans", "")["resource"],
        "attributes",
        "",
    );
    let of_scope = fields(only(&of_resource["scopeSpans"]), "scope spans", "");
    assert_eq!(
        fields(&of_scope["scope"], "name version", "")["name"],
        "hourhand"
    );
    let spans = of_scope["spans"]
        .as_array()
        .filter(|spans| !spans.is_empty())
        .expect("spans");
    let checked = |span: &Value| {
        let required = "traceId spanId name kind startTimeUnixNano endTimeUnixNano attributes";
        let mut flat = fields(span, required, "parentSpanId links status").clone();
        let links = flat
            .get("links")
            .map(|links| fields(only(links), "traceId spanId", ""));
        for (key, id) in flat
            .iter()
            .chain(links.into_iter().flatten())
            .filter(|(key, _)| key.ends_with("Id"))
        {
            let (id, digits) = (
                id.as_str().expect("text"),
                if key == "traceId" { 32 } else { 16 },
            );
            assert!(
                id.len() == digits && u128::from_str_radix(id, 16).is_ok_and(|id| id > 0),
                "{span}"
            );
        }
        assert!(
            span["name"].is_string() && span["kind"].as_u64().is_some_and(|kind| kind <= 5),
            "{span}"
        );
        let (start, end) = times(span);
        assert!(
            1_700_000_000 * 10_u64.pow(9) < start && start <= end,
            "{span}"
        );
        let has_failed = flat
            .get("status")
            .inspect(|it| assert_eq!(fields(it, "code", "")["code"], 2))
            .is_some();
        for attribute in [&resource["attributes"], &span["attributes"]]
            .map(|all| all.as_array().unwrap().clone())
            .concat()
        {
            let value = fields(
                &fields(&attribute, "key value", "")["value"],
                "",
                "stringValue intValue",
            );
            let value: Value = match value.iter().collect::<Vec<_>>()[..] {
                [(name, Value::String(text))] if name == "intValue" => {
                    text.parse::<i64>().unwrap().into()
                }
                [(_, Value::String(text))] => text.clone().into(),
                _ => panic!("{attribute}"),
            };
            assert_eq!(
                flat.insert(attribute["key"].as_str().unwrap().to_owned(), value),
                None,
                "{span}"
            );
        }
        assert_eq!(has_failed, flat.contains_key("error.type"), "{span}");
        flat.remove("attributes");
        Value::Object(flat)
    };
    spans.iter().map(checked).collect()
}

/// The start and the end of a span. 64-bit numbers are text.
pub(super) fn times(span: &Value) -> (u64, u64) {
    ["startTimeUnixNano", "endTimeUnixNano"]
        .map(|key| span[key].as_str().unwrap().parse().unwrap())
        .into()
}

#[track_caller]
fn fields<'a>(object: &'a Value, required: &str, optional: &str) -> &'a Map<String, Value> {
    let fields = object.as_object().expect("an object");
    let is_known = |key: &String| {
        required
            .split(' ')
            .chain(optional.split(' '))
            .any(|known| known == key)
    };
    assert!(
        required
            .split_whitespace()
            .all(|key| fields.contains_key(key)),
        "{object}"
    );
    assert!(fields.keys().all(is_known), "{object}");
    fields
}

#[track_caller]
fn only(list: &Value) -> &Value {
    assert_eq!(list.as_array().map(Vec::len), Some(1), "{list}");
    &list[0]
}
