//! docs/reference/routes.md, from the OpenAPI document that a runner serves.

use serde_json::Value;

use super::markdown::table;
use super::matches_page;
use crate::shipping::pages::anchor;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::SqliteFile;

const INTRODUCTION: &str = "# HTTP routes

This page lists every route of the [HTTP API](http-api.md), and the [objects](#objects) in its requests and answers. `GET /openapi.json` has the same content.
Any route can also answer with [an error](http-api.md#errors). The role `admin` includes all other [roles](http-api.md#tokens) except `deploy`.";

const OBJECTS: &str = "## Objects

- A `?` after a type means that the value can be `null`.
- `error.reason` is a key of the object `error`. `history[].at` is a key of each object in the list `history`, and `*` stands for any name.
- An answer has every key, unless the table says otherwise. A request needs only the keys that are marked as required.";

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The items of a list, or a single value.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The text with a full stop, unless it is empty or ends with a table.
fn sentence(value: &Value) -> String {
    let text = text(value);
    if text.is_empty() || text.ends_with(['.', '|']) {
        text.to_owned()
    } else {
        format!("{text}.")
    }
}

fn join(parts: impl IntoIterator<Item = String>, between: &str) -> String {
    let parts = parts.into_iter().map(|part| part.trim_end().to_owned());
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join(between)
}

fn link(heading: &str) -> String {
    format!("[{heading}](#{})", anchor(heading))
}

fn choices(schema: &Value) -> impl Iterator<Item = &Value> {
    items(&schema["oneOf"])
        .iter()
        .chain(items(&schema["anyOf"]))
}

fn type_of(schema: &Value) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        return link(name);
    }
    let named = |name| match text(name) {
        "string" if schema["format"] == "date-time" => link("Time"),
        "string" => "text".to_owned(),
        "array" => format!("list of {}", type_of(&schema["items"])),
        "object" if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_of(&schema["additionalProperties"]))
        }
        other => other.to_owned(),
    };
    let types: Vec<String> = match items(&schema["enum"]) {
        [] => items(&schema["type"])
            .iter()
            .map(named)
            .chain(choices(schema).map(type_of))
            .collect(),
        values if values.contains(&Value::Null) => return "text?".to_owned(),
        _ => return "text".to_owned(),
    };
    match &types[..] {
        [] => "any JSON".to_owned(),
        [only, null] if null == "null" => format!("{only}?"),
        _ => types.join(" or "),
    }
}

/// The allowed values and the default, in sentences.
fn constraints(schema: &Value) -> String {
    let values = Vec::from_iter(items(&schema["enum"]).iter().filter_map(Value::as_str));
    let values = match values.split_last() {
        None => String::new(),
        Some((only, [])) => format!("Always `{only}`."),
        Some((last, others)) => format!("One of `{}` or `{last}`.", others.join("`, `")),
    };
    let range = schema
        .get("maximum")
        .map(|most| format!("From {} to {most}.", schema["minimum"]));
    let default = schema
        .get("default")
        .map(|value| format!("The default is `{value}`."));
    join([values].into_iter().chain(range).chain(default), " ")
}

fn row(name: &str, schema: &Value, description: &Value, is_required: bool) -> [String; 3] {
    let required = if is_required { "Required." } else { "" };
    let mut parts = [
        required.to_owned(),
        sentence(description),
        constraints(schema),
    ];
    // Values come before their explanation, but "Only" marks an optional key and stays first.
    if schema.get("enum").is_some() && !text(description).starts_with("Only ") {
        parts.swap(1, 2);
    }
    [format!("`{name}`"), type_of(schema), join(parts, " ")]
}

/// A row for each key of an object, and of the unnamed objects within it.
fn key_rows(prefix: &str, object: &Value) -> Vec<[String; 3]> {
    let is_request = object["additionalProperties"] == false;
    let mut rows = Vec::from_iter(choices(object).flat_map(|choice| key_rows(prefix, choice)));
    for (key, schema) in entries(&object["properties"]) {
        let is_required = is_request
            && items(&object["required"])
                .iter()
                .any(|required| required == key);
        rows.push(row(
            &format!("{prefix}{key}"),
            schema,
            &schema["description"],
            is_required,
        ));
        for (step, inner) in [
            (".", schema),
            ("[].", &schema["items"]),
            (".*.", &schema["additionalProperties"]),
        ] {
            rows.extend(key_rows(&format!("{prefix}{key}{step}"), inner));
        }
    }
    rows
}

fn object(name: &str, schema: &Value) -> String {
    let kind = match schema.get("properties") {
        Some(_) => String::new(),
        None if type_of(schema) == link(name) => String::new(),
        None => join(
            [format!("Type: {}.", type_of(schema)), constraints(schema)],
            " ",
        ),
    };
    let keys = table(["key", "type", "meaning"], key_rows("", schema));
    join(
        [
            format!("### {name}"),
            sentence(&schema["description"]),
            kind,
            keys,
        ],
        "\n\n",
    )
}

fn role(operation: &Value) -> String {
    let roles = Vec::from_iter(
        ["x-role", "x-other-role"]
            .iter()
            .filter_map(|key| operation[key].as_str()),
    );
    if roles.is_empty() {
        "none".to_owned()
    } else {
        format!("`{}`", roles.join("` or `"))
    }
}

fn route(heading: &str, operation: &Value) -> String {
    let body_of = |message: &Value| {
        join(
            entries(&message["content"]).map(|(_, body)| type_of(&body["schema"])),
            " or ",
        )
    };
    let mut needs = format!("Role: {}.", role(operation));
    if operation["x-all-queues"] == true {
        needs += " [Bound tokens](http-api.md#bound-tokens) are rejected.";
    }
    if let Some(body) = operation.get("requestBody") {
        needs += &format!(" Body: {}.", body_of(body));
    }
    let parameters = items(&operation["parameters"]).iter().map(|it| {
        let [name, kind, meaning] = row(
            text(&it["name"]),
            &it["schema"],
            &it["description"],
            it["required"] == true,
        );
        [format!("{name} ({})", text(&it["in"])), kind, meaning]
    });
    let answers = entries(&operation["responses"]).filter(|(status, _)| *status != "default");
    let answers =
        answers.map(|(status, it)| [status.clone(), body_of(it), sentence(&it["description"])]);
    let parts = [
        format!("### {heading}"),
        sentence(&operation["summary"]),
        needs,
        sentence(&operation["description"]),
        table(["parameter", "type", "meaning"], parameters),
        table(["status", "answer", "meaning"], answers),
    ];
    join(parts, "\n\n")
}

#[test]
fn the_page_of_routes_is_that_of_the_openapi_document() {
    let file = SqliteFile::new();
    let here = Hourhand::new(&file.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let document = api.get("/openapi.json").json();
    let mut routes = Vec::new();
    for (path, methods) in entries(&document["paths"]) {
        routes.extend(
            entries(methods)
                .map(|(method, it)| (format!("`{} {path}`", method.to_uppercase()), it)),
        );
    }
    routes.sort_by_key(|(heading, _)| (!heading.contains("/v1/jobs"), !heading.contains("/v1/")));
    let index = routes
        .iter()
        .map(|(heading, it)| [link(heading), role(it), sentence(&it["summary"])]);
    let mut parts = vec![
        INTRODUCTION.to_owned(),
        "## Routes".to_owned(),
        table(["route", "role", "purpose"], index),
    ];
    parts.extend(
        routes
            .iter()
            .map(|(heading, operation)| route(heading, operation)),
    );
    parts.push(OBJECTS.to_owned());
    parts.extend(
        entries(&document["components"]["schemas"]).map(|(name, schema)| object(name, schema)),
    );
    matches_page("routes.md", &join(parts, "\n\n"));
}
