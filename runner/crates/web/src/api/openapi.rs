//! The OpenAPI document, made from the routes.

use http::StatusCode;
use serde_json::{Map, Value, json};

use super::access::tokens::Role;
use super::call::{Answer, Call};
use super::routes::{Needs, ROUTES, Route};
use super::{Problem, idempotency};

/// Descriptions of routes and their statuses, parameters, and schemas of bodies and answers. The description of a key that
/// answers can lack begins with "Only". After a change, `make reference` writes docs/reference/routes.md.
const PARTS: &str = include_str!("openapi.json");
/// Answers that are pages of these schemas.
const LISTS: [(&str, &str); 7] = [
    ("Batches", "Batch"),
    ("Canaries", "Canary"),
    ("Jobs", "Job"),
    ("Logs", "Log"),
    ("Queues", "Queue"),
    ("Schedules", "ScheduleListed"),
    ("Handlers", "Handler"),
];

pub(super) async fn show(_: Call) -> Result<Answer, Problem> {
    Answer::json(StatusCode::OK, &document())
}

fn document() -> Value {
    let mut parts: Value =
        serde_json::from_str(PARTS).expect("it is part of this program, and a test reads it");
    join_descriptions(&mut parts["routes"]);
    join_descriptions(&mut parts["schemas"]);
    let mut paths: Map<String, Value> = Map::new();
    for route in ROUTES {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.as_str().to_lowercase()] =
            operation(route, &parts["routes"][route.id], &parts["parameters"]);
    }
    let schemas = &mut parts["schemas"];
    // Not `allOf`, which many generators of clients turn into clumsy types.
    let mut schedule = schemas["ScheduleListed"].clone();
    schedule["description"] = json!("A schedule with its next times");
    schedule["properties"]["next"] = json!({"type": "array", "items": reference("Slot")});
    schedule["required"].as_array_mut().into_iter().for_each(|keys| keys.push(json!("next")));
    schemas["Schedule"] = schedule;
    for (list, item) in LISTS {
        schemas[list] = json!({
            "type": "object",
            "required": ["items", "cursor"],
            "properties": {
                "items": {"type": "array", "items": reference(item)},
                "cursor": {"type": ["string", "null"], "description": "Pass it to get the next page, even if this one is empty; `null` on the last page"},
            },
        });
    }
    for (name, which) in
        [("Schedule", "The errors that concern this schedule"), ("Schedules", "All broken schedules")]
    {
        schemas[name]["properties"]["broken"] =
            json!({"type": "array", "items": reference("BrokenSchedule"), "description": which});
        schemas[name]["required"].as_array_mut().into_iter().for_each(|keys| keys.push(json!("broken")));
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Hourhand",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Enqueue jobs, and see what became of them",
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

/// JSON has no strings of several lines, so the file has long descriptions as lists of lines.
fn join_descriptions(named: &mut Value) {
    for part in named.as_object_mut().into_iter().flat_map(Map::values_mut) {
        if let Some(lines) = part["description"].as_array() {
            part["description"] = json!(Vec::from_iter(lines.iter().filter_map(Value::as_str)).join("\n"));
        }
    }
}

fn operation(route: &Route, texts: &Value, parameters: &Value) -> Value {
    let in_path = route.path.split(['{', '}']).nth(1).map(|name| {
        let schema = match name {
            "id" => "JobId",
            "batch" => "BatchName",
            "deploy" => "DeployId",
            _ => "Name",
        };
        json!({"name": name, "in": "path", "required": true, "schema": reference(schema)})
    });
    let named = |name: &str, place: &str| {
        let Value::Object(mut parameter) = parameters[name].clone() else { return Value::Null };
        parameter.insert("name".to_owned(), json!(name));
        parameter.insert("in".to_owned(), json!(place));
        Value::Object(parameter)
    };
    let in_query = route.query.iter().map(|name| named(name, "query"));
    let in_head = (route.needs == Needs::Role(Role::Enqueue)).then(|| named(idempotency::HEADER, "header"));
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.summary,
        "parameters": in_path.into_iter().chain(in_query).chain(in_head).collect::<Vec<_>>(),
        "responses": {"default": answer("An error. After a 503, the change may still have been made", "application/problem+json", reference("Problem"))},
    });
    if let Some(description) = texts.get("description") {
        operation["description"] = description.clone();
    }
    for (status, schema) in route.answers {
        let meaning = texts[status.to_string()].as_str().unwrap_or("Success");
        operation["responses"][status.to_string()] = match *schema {
            "text" => answer(meaning, "text/plain", json!({"type": "string"})),
            schema => answer(meaning, "application/json", reference(schema)),
        };
    }
    if route.path.ends_with('z') {
        operation["responses"]["503"] = answer("The check fails", "application/json", reference("Health"));
    }
    if let Some(schema) = route.body {
        let content = json!({"application/json": {"schema": reference(schema)}});
        operation["requestBody"] = json!({"required": true, "content": content});
    }
    let role = match route.needs {
        Needs::Nothing => return operation,
        Needs::Role(role) => role.to_string(),
        Needs::ReadOrDeploy => Role::Read.to_string(),
        Needs::AllQueues | Needs::AllQueuesOrDeploy | Needs::AdminOrDeploy => {
            operation["x-all-queues"] = json!(true);
            if route.needs == Needs::AdminOrDeploy { Role::Admin } else { Role::Read }.to_string()
        }
    };
    operation["x-role"] = json!(role);
    if matches!(route.needs, Needs::AllQueuesOrDeploy | Needs::ReadOrDeploy | Needs::AdminOrDeploy) {
        operation["x-other-role"] = json!(Role::Deploy);
    }
    operation["security"] = json!([{"token": []}]);
    operation
}

fn answer(description: &str, content_type: &str, schema: Value) -> Value {
    json!({"description": description, "content": {content_type: {"schema": schema}}})
}

fn reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_of_the_document_leads_somewhere() {
        let document = document();
        let text = document.to_string();
        let mut references = 0;
        for part in text.split("#/components/schemas/").skip(1) {
            let name = part.split('"').next().expect("a name");
            assert!(document["components"]["schemas"].get(name).is_some(), "{name}");
            references += 1;
        }
        assert!(references > 50);
        assert!(!text.contains("null,\"parameters\"") && !text.contains("[null"), "an unknown parameter");
    }

    #[test]
    fn every_description_belongs_to_a_route_and_one_of_its_statuses() {
        let parts: Value = serde_json::from_str(PARTS).expect("JSON");
        for (id, texts) in parts["routes"].as_object().expect("routes") {
            let route = ROUTES.iter().find(|route| route.id == id).expect(id);
            for key in texts.as_object().expect("texts").keys().filter(|key| *key != "description") {
                assert!(route.answers.iter().any(|(status, _)| status.to_string() == *key), "{id}: {key}");
            }
        }
    }
}
